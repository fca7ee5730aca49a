//! Rewrites the unions of a schema, so that a violation is located in linear time.
//!
//! To explain an `anyOf` or `oneOf`, `jsonschema` collects every error of every alternative. With a recursive schema,
//! that takes time and memory that are exponential in the depth of the payload. The rewritten schema explains at most
//! one alternative. It only words a refusal: the original schema decides whether a payload is valid.

use serde_json::{Value, json};

/// Replaces each `anyOf` and `oneOf` in `schema` with conditions. References are looked up in `root`.
pub(super) fn simplify(schema: &mut Value, root: &Value) {
    match schema {
        Value::Array(items) => items.iter_mut().for_each(|item| simplify(item, root)),
        Value::Object(members) => {
            members.values_mut().for_each(|member| simplify(member, root));
            for keyword in ["anyOf", "oneOf"] {
                if members.get(keyword).is_some_and(Value::is_array)
                    && let Some(Value::Array(alternatives)) = members.remove(keyword)
                    && let Value::Array(all) = members.entry("allOf").or_insert_with(|| json!([]))
                {
                    let condition = nullable(keyword, &alternatives)
                        .or_else(|| tagged(keyword, &alternatives, root))
                        .unwrap_or_else(|| unexplained(keyword, &alternatives));
                    all.push(condition);
                }
            }
        }
        _ => {}
    }
}

/// The condition of an `if` is tested, but not explained.
fn unexplained(keyword: &str, alternatives: &[Value]) -> Value {
    json!({ "if": { keyword: alternatives }, "else": false })
}

/// A nullable value, as Pydantic and Zod describe it, has only one alternative to explain.
fn nullable(keyword: &str, alternatives: &[Value]) -> Option<Value> {
    let only_null = json!({ "type": "null" });
    match alternatives {
        [first, second] if keyword == "anyOf" && (*first == only_null || *second == only_null) => {
            let other = if *first == only_null { second } else { first };
            Some(json!({ "if": only_null, "else": other }))
        }
        _ => None,
    }
}

/// In a tagged union, one member of an object, such as `kind`, selects the alternative to explain.
fn tagged(keyword: &str, alternatives: &[Value], root: &Value) -> Option<Value> {
    let properties = alternatives.iter().find_map(|first| resolve(first, root)["properties"].as_object())?;
    properties.keys().find_map(|tag| select_by(tag, keyword, alternatives, root))
}

/// Returns `None` unless each alternative that can be an object has its own values for `tag`.
fn select_by(tag: &str, keyword: &str, alternatives: &[Value], root: &Value) -> Option<Value> {
    let mut known: Vec<&Value> = Vec::new();
    let mut cases = Vec::new();
    // The alternatives that a value without the tag can match.
    let mut untagged = Vec::new();
    for alternative in alternatives {
        let target = resolve(alternative, root);
        if target["type"].as_str().is_some_and(|name| name != "object") {
            untagged.push(alternative.clone());
            continue;
        }
        let values = allowed_values(resolve(&target["properties"][tag], root))?;
        if values.iter().any(|value| known.contains(&value)) {
            return None;
        }
        known.extend(values);
        cases.push(json!({ "if": { "properties": { tag: { "enum": values } } }, "then": alternative }));
        if !target["required"].as_array().is_some_and(|names| names.iter().any(|name| name == tag)) {
            // Only a reference may appear twice, since copies of nested unions would double at each level.
            untagged.push(json!({ "$ref": alternative.get("$ref")? }));
        }
    }
    let has_tag = json!({ "type": "object", "required": [tag] });
    let otherwise = if untagged.is_empty() { has_tag.clone() } else { unexplained(keyword, &untagged) };
    let selected = json!({ "properties": { tag: { "enum": known } }, "allOf": cases });
    (!cases.is_empty()).then(|| json!({ "if": has_tag, "then": selected, "else": otherwise }))
}

fn allowed_values(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or_else(|| schema["enum"].as_array().map(Vec::as_slice))
}

/// Follows one reference that is a JSON pointer, such as Pydantic's `#/$defs/Paid`.
fn resolve<'a>(schema: &'a Value, root: &'a Value) -> &'a Value {
    let pointer = schema["$ref"].as_str().and_then(|uri| uri.strip_prefix('#'));
    pointer.and_then(|pointer| root.pointer(pointer)).unwrap_or(schema)
}
