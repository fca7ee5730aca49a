//! Finds the keywords of a schema that have no effect. JSON Schema ignores them, so a misspelt one checks nothing.

use framegate_adaptor_api::Warnings;
use jsonschema::Draft;
use serde_json::Value;

/// Keywords of JSON Schema, OpenAPI and editors that describe a value, and are not meant to check it.
const ANNOTATIONS: [&str; 17] = [
    "$comment",
    "$vocabulary",
    "contentEncoding",
    "contentMediaType",
    "contentSchema",
    "default",
    "deprecated",
    "description",
    "discriminator",
    "example",
    "examples",
    "externalDocs",
    "markdownDescription",
    "readOnly",
    "title",
    "writeOnly",
    "xml",
];

/// A keyword that the draft of its schema does not define.
struct Unknown<'a> {
    keyword: &'a str,
    /// The JSON pointer of the subschema that has it.
    pointer: String,
}

impl Unknown<'_> {
    fn is_from_newer_draft(&self) -> bool {
        Draft::Draft202012.is_known_keyword(self.keyword)
    }

    fn advice(&self) -> &'static str {
        if self.keyword == "nullable" {
            r#"to allow null, write "type": ["string", "null"], for example"#
        } else if self.is_from_newer_draft() {
            r#"it needs a newer draft in "$schema""#
        } else {
            r#"check its spelling, list a payload's members under "properties", or start an extension with "x-""#
        }
    }
}

/// Returns a warning for each keyword of a JSON Schema that has no effect, except annotations and extensions.
#[must_use]
pub fn schema_warnings(document: &Value) -> Warnings {
    let mut warnings = Warnings::default();
    // A reference can point into `$defs` in any draft.
    for unknown in find_unknown(document).iter().filter(|unknown| unknown.keyword != "$defs") {
        let place = match unknown.pointer.as_str() {
            "" => "the top level".to_owned(),
            pointer => format!("'{}'", pointer.escape_debug()),
        };
        let keyword = unknown.keyword;
        let advice = unknown.advice();
        warnings
            .push(format_args!("unknown keyword {keyword:?} at {place} of the schema is ignored; {advice}"));
    }
    warnings
}

/// Returns whether the draft in `$schema` would ignore a keyword that draft 2020-12 applies.
pub(super) fn needs_newer_draft(document: &Value) -> bool {
    find_unknown(document).iter().any(Unknown::is_from_newer_draft)
}

fn find_unknown(document: &Value) -> Vec<Unknown<'_>> {
    let mut found = Vec::new();
    visit(document, Draft::Draft202012, "", &mut found);
    found
}

fn visit<'a>(schema: &'a Value, outer_draft: Draft, pointer: &str, found: &mut Vec<Unknown<'a>>) {
    let draft = outer_draft.detect(schema);
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        let keyword = keyword.as_str();
        // Zod writes the name of a registered schema as `id`.
        let is_annotation = ANNOTATIONS.contains(&keyword) || (keyword == "id" && value.is_string());
        if !is_annotation && !keyword.starts_with("x-") && !draft.is_known_keyword(keyword) {
            found.push(Unknown { keyword, pointer: pointer.to_owned() });
        }
    }
    for (subschema, path) in draft.subresource_locations(schema) {
        visit(subschema, draft, &format!("{pointer}{path}"), found);
    }
}
