//! Rewrites a JSON Schema so that it can be part of an AsyncAPI document.
//!
//! AsyncAPI tools resolve each `$ref` against the whole document, and ignore `$id` and `$anchor`. Every reference
//! therefore becomes a JSON pointer from the document's root, and the identifiers are removed.

use std::collections::HashMap;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Map, Value, json};

/// The URI of a schema without `$id`.
const DEFAULT_BASE: &str = "json-schema:///";
const FRAGMENT: &AsciiSet = &CONTROLS.add(b' ').add(b'#').add(b'%');
/// Keywords whose values are data instead of schemas.
const DATA: [&str; 4] = ["const", "default", "enum", "examples"];
/// Keywords whose values map names, which may look like keywords, to schemas.
const MAPS: [&str; 6] =
    ["$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"];

/// Returns the form of `schema` for a place in the document, such as `#/components/schemas/order`.
pub(super) fn embed(schema: &Value, location: &str) -> Value {
    let mut schema = if schema.is_object() { schema.clone() } else { json!({"allOf": [schema]}) };
    let is_draft_4 = schema["$schema"].as_str().is_some_and(|draft| draft.contains("draft-04"));
    let mut index = Index {
        id_keyword: if is_draft_4 { "id" } else { "$id" },
        targets: HashMap::from([(DEFAULT_BASE.to_owned(), String::new())]),
        references: Vec::new(),
    };
    index.visit(&mut schema, "", DEFAULT_BASE);
    for (pointer, uri) in &index.references {
        let (target, path) = uri.find("#/").map_or((uri.as_str(), ""), |at| (&uri[..at], &uri[at + 1..]));
        if let (Some(target), Some(subschema)) = (index.targets.get(target), schema.pointer_mut(pointer)) {
            subschema["$ref"] = format!("{location}{}{path}", utf8_percent_encode(target, FRAGMENT)).into();
        }
    }
    schema
}

/// The identifiers and references that have been taken out of a schema.
struct Index {
    id_keyword: &'static str,
    /// The JSON pointer of each subschema that has a URI.
    targets: HashMap<String, String>,
    /// The JSON pointer of each subschema with a reference, and the URI that it refers to.
    references: Vec<(String, String)>,
}

impl Index {
    fn visit(&mut self, value: &mut Value, pointer: &str, base: &str) {
        for (index, item) in value.as_array_mut().into_iter().flatten().enumerate() {
            self.visit(item, &format!("{pointer}/{index}"), base);
        }
        let Some(keywords) = value.as_object_mut() else { return };
        let mut base = base.to_owned();
        if let Some(Value::String(id)) = keywords.shift_remove(self.id_keyword) {
            base = resolve(&base, &id);
            self.targets.insert(base.clone(), pointer.to_owned());
        }
        for (anchor, reference) in [("$anchor", "$ref"), ("$dynamicAnchor", "$dynamicRef")] {
            if let Some(Value::String(name)) = keywords.shift_remove(anchor) {
                self.targets.insert(resolve(&base, &format!("#{name}")), pointer.to_owned());
            }
            if let Some(Value::String(uri)) = keywords.shift_remove(reference) {
                self.references.push((pointer.to_owned(), resolve(&base, &uri)));
            }
        }
        convert_dialect(keywords);
        for (keyword, member) in keywords {
            let pointer = child(pointer, keyword);
            if MAPS.contains(&keyword.as_str()) {
                for (name, subschema) in member.as_object_mut().into_iter().flatten() {
                    self.visit(subschema, &child(&pointer, name), &base);
                }
            } else if !DATA.contains(&keyword.as_str()) {
                self.visit(member, &pointer, &base);
            }
        }
    }
}

/// Replaces what AsyncAPI refuses: OpenAPI's `discriminator`, which Pydantic writes, and the bounds of draft 4.
fn convert_dialect(keywords: &mut Map<String, Value>) {
    keywords.shift_remove("discriminator");
    for (exclusive, inclusive) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
        let Some(is_exclusive) = keywords.get(exclusive).and_then(Value::as_bool) else { continue };
        keywords.shift_remove(exclusive);
        if is_exclusive && let Some(bound) = keywords.shift_remove(inclusive) {
            keywords.insert(exclusive.to_owned(), bound);
        }
    }
}

fn child(pointer: &str, name: &str) -> String {
    format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Resolves a URI reference against an absolute URI, and drops an empty fragment.
fn resolve(base: &str, reference: &str) -> String {
    let base = base.split('#').next().unwrap_or_default();
    let reference = reference.trim_end_matches('#');
    let (path, fragment) = reference.split_at(reference.find('#').unwrap_or(reference.len()));
    if path.is_empty() {
        return format!("{base}{fragment}");
    }
    if path.contains(':') {
        return reference.to_owned();
    }
    // The first three segments are the scheme and the host.
    let mut segments: Vec<_> = base.split('/').collect();
    segments.truncate(if path.starts_with('/') { 3 } else { segments.len().max(4) - 1 });
    for segment in path.trim_start_matches('/').split('/') {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().max(4) - 1),
            _ => segments.push(segment),
        }
    }
    segments.join("/") + fragment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_become_pointers_into_the_document() {
        for (reference, expected) in [
            ("#", "#/s"),
            ("#/$defs/item", "#/s/$defs/item"),
            ("#price", "#/s/$defs/a~1b%20c"),
            ("https://example.com/shop/order#/$defs/item", "#/s/$defs/item"),
            ("item", "#/s/$defs/item"),
            ("../shop/./item#/items", "#/s/$defs/item/items"),
        ] {
            let schema = json!({
                "$id": "https://example.com/shop/order",
                "properties": {"default": {"$ref": reference}, "$id": {"const": {"$id": "data"}}},
                "$defs": {"item": {"$id": "/shop/item", "items": {"$ref": "#"}}, "a/b c": {"$anchor": "price"}},
            });
            let embedded = json!({
                "properties": {"default": {"$ref": expected}, "$id": {"const": {"$id": "data"}}},
                "$defs": {"item": {"items": {"$ref": "#/s/$defs/item"}}, "a/b c": {}},
            });
            assert_eq!(embed(&schema, "#/s"), embedded, "{reference}");
        }
    }
}
