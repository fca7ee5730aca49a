//! Converts a TOML table to a [`Config`], with errors that name the invalid key and never show a secret.

use serde_path_to_error::Segment;
use toml::{Table, Value};

use super::any_case::AnyCase;
use super::error::ConfigError;
use super::layers::{Origins, one_line};
use super::normalize::normalize;
use super::secrets;
use super::sections::Config;

/// Values in error messages are truncated to this length.
const VALUE_CHARS_MAX: usize = 120;
/// The lists of tables that are easily mistaken for lists of secrets, with their right form.
const LIST_FORMS: [(&str, &str); 3] = [
    ("auth.jwt.keys", r#"keys = [{ algorithm = "HS256", secret = "..." }]"#),
    ("auth.tokens", r#"tokens = [{ name = "...", token = "..." }]"#),
    ("auth.users", r#"users = [{ name = "...", password = "..." }]"#),
];

pub(super) fn deserialize(table: &Table, origins: &Origins) -> Result<Config, ConfigError> {
    let mut normalized = table.clone();
    normalize(&mut normalized, origins)?;
    let root = Value::Table(table.clone());
    serde_path_to_error::deserialize(AnyCase(Value::Table(normalized))).map_err(|error| {
        let mut key = String::new();
        let mut value = &root;
        for segment in error.path() {
            let (separator, child) = match segment {
                Segment::Seq { index } => ("", value.get(*index)),
                Segment::Map { key: name } => (if key.is_empty() { "" } else { "." }, value.get(name)),
                Segment::Enum { .. } | Segment::Unknown => break,
            };
            let Some(child) = child else { break };
            key = format!("{key}{separator}{segment}");
            value = child;
        }
        let detail = replace_type_names(&one_line(error.inner().message()));
        // Report the first key of an unknown section, because origins are tracked only for keys.
        while let Some((name, child)) = value.as_table().and_then(|table| table.iter().next()) {
            key = format!("{key}.{name}");
            value = child;
        }
        describe(&key, value, detail, origins)
    })
}

fn describe(key: &str, value: &Value, detail: String, origins: &Origins) -> ConfigError {
    // Strip any array index, so that the elements of a secret array are masked too.
    let name = key.trim_end_matches(|c: char| c.is_ascii_digit() || c == '[' || c == ']');
    let json = serde_json::to_value(value).unwrap_or_default();
    let masked = secrets::masked(name, &json);
    let text = if secrets::is_secret(name) || (is_misplaced(&detail) && secrets::may_be_secret(key, value)) {
        secrets::MASK.to_owned()
    } else if masked == json {
        return origins.error(key, truncate(&value.to_string()), detail);
    } else {
        truncate(&Value::try_from(masked).unwrap_or_else(|_| secrets::MASK.into()).to_string())
    };
    let mut detail = secrets::without_value(&detail);
    if let Some((_, form)) = LIST_FORMS.iter().find(|(list, _)| *list == name) {
        detail += &format!("; write {form}");
    }
    origins.error(key, text, detail)
}

/// Returns whether serde's message is about a value in the wrong place, whose key says nothing about its content.
fn is_misplaced(message: &str) -> bool {
    let expected = message.rsplit_once(", expected ").map_or("", |(_, expected)| expected);
    message.starts_with("unknown field")
        || ["a table", "a sequence", "a string"].iter().any(|shape| expected.starts_with(shape))
}

fn truncate(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).collect()
}

/// Replaces the Rust type names in serde's message.
fn replace_type_names(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, "u8" | "u16" | "u32" | "u64" | "usize")) => {
            format!("{found}, expected a non-negative integer")
        }
        Some(("invalid type: map", "a sequence")) => format!("{message}; start each entry with [[SECTION]]"),
        Some((found, "a map")) => format!("{found}, expected a table"),
        Some((found, "path string")) => format!("{found}, expected a string"),
        _ => message.to_owned(),
    }
}
