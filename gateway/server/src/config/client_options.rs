//! The `[engines.NAME.client]` tables: options that are passed to an engine's client library.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use framegate_adaptor_api::internal::read_text;
use serde::{Deserialize, Serialize, Serializer};
use toml::{Table, Value};

use super::error::ConfigError;
use super::layers::Origins;
use super::secrets::{MASK, check_secret_source, is_secret, read_secret};

const OPTIONS_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Options by their dotted names. `Debug` and `Serialize` mask the secrets.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct ClientOptions(Table);

impl ClientOptions {
    /// Checks the number, types and sizes of the options. Errors name `path`, the key of the table.
    pub(super) fn validate(&self, path: &str, origins: &Origins) -> Result<(), ConfigError> {
        if self.0.len() > OPTIONS_MAX {
            return Err(origins.error(path, "{..}", format!("must have at most {OPTIONS_MAX} options")));
        }
        for (name, value) in &self.0 {
            let invalid = |detail: String| {
                let is_shown = !is_secret(name) && !value.is_str() && !value.is_array();
                let text = if is_shown { value.to_string() } else { MASK.to_owned() };
                Err(origins.error(&format!("{path}.{name}"), text, detail))
            };
            let secret = secret_in_file(name);
            match value {
                Value::String(text) if text.len() > VALUE_BYTES_MAX => {
                    return invalid(format!("must be at most {VALUE_BYTES_MAX} bytes"));
                }
                Value::String(_) => {}
                _ if secret.is_some() => return invalid("must be the path of a file".to_owned()),
                Value::Integer(_) | Value::Boolean(_) => {}
                _ => return invalid("must be a string, an integer or a boolean".to_owned()),
            }
            if let Some(secret) = secret {
                check_secret_source(origins, path, secret, !self.0.contains_key(secret), true)?;
            }
        }
        Ok(())
    }

    /// Returns the options as text, with each `_file` option replaced by the secret in that file.
    pub(super) fn resolve(
        &self,
        path: &str,
        origins: &Origins,
    ) -> Result<BTreeMap<String, String>, ConfigError> {
        let resolve = |(name, value): (&String, &Value)| {
            let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let Some(secret) = secret_in_file(name) else { return Ok((name.clone(), text)) };
            let file = Path::new(&text);
            let key = format!("{path}.{name}");
            let content = if secret.ends_with(".pem") {
                read_pem(file).map_err(|detail| origins.error(&key, format!("{file:?}"), detail))?
            } else {
                read_secret("", Some(file), &key, origins)?
            };
            Ok((secret.to_owned(), content))
        };
        self.0.iter().map(resolve).collect()
    }

    fn masked(&self) -> Table {
        let mask = |name: &str, value: &Value| if is_secret(name) { MASK.into() } else { value.clone() };
        self.0.iter().map(|(name, value)| (name.clone(), mask(name, value))).collect()
    }
}

impl fmt::Debug for ClientOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(&self.masked()).finish()
    }
}

impl Serialize for ClientOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.masked().serialize(serializer)
    }
}

/// Returns the secret that an option such as `sasl.password_file` provides.
fn secret_in_file(name: &str) -> Option<&str> {
    name.strip_suffix("_file").filter(|secret| is_secret(secret))
}

/// Reads a whole PEM file. Unlike other secrets, a PEM key has several lines.
fn read_pem(file: &Path) -> Result<String, String> {
    let text = read_text(file).map_err(|error| format!("cannot be read: {error}"))?;
    if !(1..=VALUE_BYTES_MAX).contains(&text.len()) {
        return Err(format!("must hold 1 to {VALUE_BYTES_MAX} bytes"));
    }
    Ok(text)
}

/// Rewrites the nested tables in every client table as dotted names, so that `a.b` and `"a.b"` are one option.
pub(super) fn flatten(config: &mut Table, origins: &Origins) -> Result<(), ConfigError> {
    let engines = config.get_mut("engines").and_then(Value::as_table_mut);
    for (engine, section) in engines.into_iter().flatten() {
        let Some(client) = section.get_mut("client").and_then(Value::as_table_mut) else { continue };
        let mut pending: Vec<_> = std::mem::take(client).into_iter().collect();
        while let Some((name, value)) = pending.pop() {
            if let Value::Table(table) = value {
                pending.extend(table.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
            } else if client.insert(name.clone(), value).is_some() {
                let key = format!("engines.{engine}.client.{name}");
                return Err(origins.error(&key, MASK, "is set twice, with and without quotes"));
            }
        }
    }
    Ok(())
}
