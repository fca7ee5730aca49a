//! Reads secrets, and masks them in printed configuration. Plugins define their own keys and a misspelt key
//! has no type, so secrets are recognised by the name of their key. A value under an unknown key, or in place of a
//! table or list, is masked whatever its name, unless its section has no secrets.

use std::path::Path;

use framegate_adaptor_api::internal::read_text;
use framegate_broker::routes::RemoteUrl;
use serde_json::Value;

use super::error::ConfigError;
use super::layers::Origins;

pub(super) const MASK: &str = "***";
const SECRET_BYTES_MAX: usize = 4096;
/// The endings of the client options of engines that hold a secret, although their last word does not say so.
const SECRET_OPTIONS: [&str; 7] =
    ["access_key", "secret_key", "ssl_key", "key.pem", "passphrase", "jaas.config", "oauthbearer.config"];
/// The top-level keys below which no setting is a secret.
const PUBLIC_SECTIONS: [&str; 13] = [
    "conversion",
    "data_dir",
    "definitions",
    "http",
    "limits",
    "listeners",
    "log",
    "metrics",
    "placement",
    "presence",
    "shards",
    "shutdown",
    "vhosts",
];

/// Reads a secret from the first line of `file`, or else `text`. Errors name the setting `file_key`.
pub(crate) fn read_secret(
    text: &str,
    file: Option<&Path>,
    file_key: &str,
    origins: &Origins,
) -> Result<String, ConfigError> {
    let secret = match file {
        None => text.to_owned(),
        Some(path) => {
            let invalid = |detail: &str| origins.error(file_key, format!("{path:?}"), detail);
            let content = read_text(path).map_err(|e| {
                let hint =
                    if path.is_relative() { "; the path is relative to the working directory" } else { "" };
                invalid(&format!("cannot be read: {e}{hint}"))
            })?;
            let line = content.lines().next().filter(|line| !line.is_empty());
            line.ok_or_else(|| invalid("has an empty first line"))?.to_owned()
        }
    };
    if secret.len() > SECRET_BYTES_MAX {
        let key = if file.is_some() { file_key } else { file_key.trim_end_matches("_file") };
        return Err(origins.error(key, MASK, format!("must be at most {SECRET_BYTES_MAX} bytes")));
    }
    Ok(secret)
}

/// Describes what probably makes the secret in a file differ from the intended one. The secret is not changed,
/// because white space may be part of it.
pub(crate) fn secret_file_warning(path: &Path) -> Option<String> {
    // A pipe can be read only once.
    let content = path.is_file().then(|| read_text(path))?.ok()?;
    secret_warning(&content, &path.display().to_string())
}

/// Like [`secret_file_warning`], for the `content` that was read from `source`.
pub(crate) fn secret_warning(content: &str, source: &str) -> Option<String> {
    let mut lines = content.lines();
    let secret = lines.next()?;
    if secret.trim() != secret {
        return Some(format!("the secret in {source} starts or ends with white space, which is part of it"));
    }
    lines
        .any(|line| !line.trim().is_empty())
        .then(|| format!("{source} has several lines, and only the first is the secret"))
}

/// Checks that exactly one of `field` and its `_file` variant is set.
pub(super) fn check_secret_source(
    origins: &Origins,
    path: &str,
    field: &str,
    is_value_empty: bool,
    has_file: bool,
) -> Result<(), ConfigError> {
    if is_value_empty != has_file {
        let value = if is_value_empty { "(unset)" } else { "***" };
        let detail = format!("set either {field} or {field}_file");
        return Err(origins.error(&format!("{path}.{field}"), value, detail));
    }
    Ok(())
}

/// Whether a dotted key names a secret.
pub(super) fn is_secret(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    let last_word = key.rsplit(['.', '_', '-']).next().unwrap_or_default();
    matches!(last_word, "pass" | "passwd" | "pwd" | "hash")
        || ["password", "secret", "token"].iter().any(|word| strsim::osa_distance(last_word, word) <= 1)
        || SECRET_OPTIONS.iter().any(|ending| key.ends_with(ending))
        || ["tracing.header", "storage.options"].iter().any(|section| key.starts_with(section))
}

/// Whether a value could be a secret that was written in the wrong place, at the dotted `key`.
pub(super) fn may_be_secret(key: &str, value: &toml::Value) -> bool {
    let section = key.split(['.', '[']).next().unwrap_or_default();
    let is_trivial = match value {
        toml::Value::Boolean(_) => true,
        toml::Value::Integer(number) => (0..1000).contains(number),
        toml::Value::Array(items) => items.is_empty(),
        _ => false,
    };
    !is_trivial && !PUBLIC_SECTIONS.contains(&section)
}

/// Removes the value that serde quotes, as in `invalid type: string "x", expected a table`.
pub(super) fn without_value(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else { return message.to_owned() };
    match found.split_once(['"', '`']) {
        Some((kind, _)) if kind.starts_with("invalid ") => {
            format!("{}, expected {expected}", kind.trim_end())
        }
        _ => message.to_owned(),
    }
}

/// Whether `text` looks like a URL with credentials.
fn has_login(text: &str) -> bool {
    text.contains("://") && text.contains('@')
}

/// A copy of `value`, which is stored under `key`, with every secret masked.
pub(super) fn masked(key: &str, value: &Value) -> Value {
    match value {
        Value::Object(table) => table.iter().map(|(key, value)| (key.clone(), masked(key, value))).collect(),
        Value::Array(items) => items.iter().map(|item| masked(key, item)).collect(),
        _ if is_secret(key) => MASK.into(),
        Value::String(text) if has_login(text) => RemoteUrl::new(text.as_str()).to_string().into(),
        other => other.clone(),
    }
}

/// Like [`masked`], for a protocol's section that was refused with `problem`. If a key is unknown or a value has the
/// wrong type, any text may be a misplaced secret.
pub(crate) fn masked_section(key: &str, section: &Value, problem: &str) -> Value {
    let section = masked(key, section);
    let is_misplaced = problem.contains("unknown") || problem.contains("invalid type");
    if is_misplaced { without_text(section) } else { section }
}

fn without_text(value: Value) -> Value {
    match value {
        Value::Object(table) => table.into_iter().map(|(key, value)| (key, without_text(value))).collect(),
        Value::Array(items) => items.into_iter().map(without_text).collect(),
        Value::String(_) => MASK.into(),
        other => other,
    }
}
