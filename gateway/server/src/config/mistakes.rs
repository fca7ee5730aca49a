//! Refuses values that have the right type, but cannot mean what their author intended.

use std::path::Path;

use framegate_adaptor_api::Warnings;
use framegate_adaptor_api::internal::read_text;
use framegate_broker::routes::Endpoint;
use framegate_management::internal::check_tag;
use toml::{Table, Value};

use super::error::ConfigError;
use super::layers::Origins;
use super::secrets::{MASK, is_secret};
use super::sections::Config;

/// Checks the settings as they were written, before secrets are masked. Reads the files of secrets.
pub(super) fn check_texts(settings: &Table, origins: &Origins) -> Result<(), ConfigError> {
    settings.iter().try_for_each(|(key, value)| check_value(key, value, origins))
}

fn check_value(key: &str, value: &Value, origins: &Origins) -> Result<(), ConfigError> {
    match value {
        Value::Table(table) => {
            table.iter().try_for_each(|(name, value)| check_value(&format!("{key}.{name}"), value, origins))
        }
        Value::Array(items) => {
            let mut items = items.iter().enumerate();
            items.try_for_each(|(index, item)| check_value(&format!("{key}[{index}]"), item, origins))
        }
        // Any value may hold a secret, such as a URL with a password.
        Value::String(text) => {
            mistake(key, text).map_or(Ok(()), |detail| Err(origins.error(key, MASK, detail)))
        }
        _ => Ok(()),
    }
}

fn mistake(key: &str, text: &str) -> Option<&'static str> {
    let is_path = key.ends_with("_dir") || key.ends_with("_file") || key.ends_with(".path");
    let start = text.split_once('/').filter(|_| is_path).map_or(text, |(start, _)| start);
    if is_secret(key) && text == MASK {
        Some("this is how --check hides a secret; write the secret itself")
    } else if has_braced_variable(text) || ((is_path || is_secret(key)) && is_bare_variable(start)) {
        Some(
            "variables are not expanded; write the value itself, set the key's FRAMEGATE_ variable, or put a secret \
             into a file such as password_file",
        )
    } else if is_path && start == "~" {
        Some("~ is not expanded; write an absolute path, or ./~ for a directory of that name")
    } else if key.strip_suffix("_file").is_some_and(is_secret) && has_padded_secret(Path::new(text)) {
        Some("the file's first line starts or ends with white space; remove it")
    } else {
        None
    }
}

/// Finds `${NAME}`, also with a default as in `${NAME:-text}`.
fn has_braced_variable(text: &str) -> bool {
    text.split("${").skip(1).filter_map(|rest| rest.split_once('}')).any(|(inner, _)| {
        let name = inner.split([':', '-', '?', '.']).next().unwrap_or_default();
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    })
}

/// Recognizes `$NAME`, and the `$(NAME)` that Kubernetes leaves in place if it cannot resolve it.
fn is_bare_variable(text: &str) -> bool {
    let Some(rest) = text.strip_prefix('$') else { return false };
    let is_name = rest.starts_with(|c: char| c.is_ascii_uppercase())
        && rest.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
    is_name || (rest.starts_with('(') && rest.ends_with(')'))
}

fn has_padded_secret(path: &Path) -> bool {
    // A pipe can be read only once.
    let content = path.is_file().then(|| read_text(path).ok()).flatten().unwrap_or_default();
    content.lines().next().is_some_and(|secret| secret.trim() != secret && !secret.contains("-----BEGIN"))
}

/// Checks the sections of protocols, the tags and the topic patterns.
pub(super) fn check(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    // A protocol's own deserializer would assign the elements to its keys in order.
    if let Some((name, _)) = config.protocols.iter().find(|(_, section)| section.is_array()) {
        return Err(origins.error(
            &format!("protocols.{name}"),
            "[..]",
            "invalid type: array, expected a table",
        ));
    }
    for (index, user) in config.auth.users.iter().enumerate() {
        check_tags(&format!("auth.users[{index}].tags"), &user.tags, origins)?;
    }
    for (index, token) in config.auth.tokens.iter().enumerate() {
        check_tags(&format!("auth.tokens[{index}].tags"), &token.tags, origins)?;
    }
    for entry in &config.auth.anonymous_read {
        let pattern = entry.split('@').next().unwrap_or_default();
        if has_foreign_wildcard(pattern) {
            return Err(pattern_error("auth.anonymous_read", pattern, origins));
        }
    }
    for (index, route) in config.routes.iter().enumerate() {
        if let Endpoint::Topic(pattern) = &route.from
            && has_foreign_wildcard(pattern)
        {
            return Err(pattern_error(&format!("routes[{index}].from"), pattern, origins));
        }
    }
    Ok(())
}

fn check_tags(key: &str, tags: &[String], origins: &Origins) -> Result<(), ConfigError> {
    tags.iter()
        .try_for_each(|tag| check_tag(tag).map_err(|detail| origins.error(key, format!("{tag:?}"), detail)))
}

/// Finds the wildcards of MQTT and NATS, which are ordinary characters here.
fn has_foreign_wildcard(pattern: &str) -> bool {
    pattern.ends_with("/#") || pattern.split(['.', '/']).any(|word| matches!(word, "+" | ">"))
}

fn pattern_error(key: &str, pattern: &str, origins: &Origins) -> ConfigError {
    let mut explanation = Warnings::default();
    explanation.check_pattern(pattern);
    origins.error(key, format!("{pattern:?}"), explanation.as_slice().concat())
}
