//! Masks secrets in printed configuration. Plugins define their own keys and a misspelt key has no type,
//! so secrets are recognised by the name of their key.

use serde_json::Value;

pub(super) const MASK: &str = "***";

/// Whether the last part of a dotted key names a secret.
pub(super) fn is_secret(key: &str) -> bool {
    let name = key.rsplit('.').next().unwrap_or(key).to_ascii_lowercase();
    let last_word = name.rsplit(['_', '-']).next().unwrap_or_default();
    matches!(last_word, "pass" | "passwd" | "pwd" | "hash")
        || ["password", "secret", "token"].iter().any(|word| strsim::osa_distance(last_word, word) <= 1)
}

/// A copy of `value`, which is stored under `key`, with every secret masked.
pub(crate) fn masked(key: &str, value: &Value) -> Value {
    match value {
        Value::Object(table) => table.iter().map(|(key, value)| (key.clone(), masked(key, value))).collect(),
        Value::Array(items) => items.iter().map(|item| masked(key, item)).collect(),
        _ if is_secret(key) => MASK.into(),
        other => other.clone(),
    }
}
