//! Rewrites sizes, durations, `localhost` and plugin names in their canonical form.
//!
//! The rules depend on the name of a key rather than its type, so they also cover the sections of plugins.

use toml::{Table, Value};

use super::any_case::parse_bool;
use super::error::ConfigError;
use super::layers::Origins;
use super::secrets::is_secret;
use super::units::Unit;

const LOCALHOST: &str = "localhost";

/// Normalizes a whole configuration. Fails for an invalid size or duration.
pub(super) fn normalize(config: &mut Table, origins: &Origins) -> Result<(), ConfigError> {
    config.iter_mut().try_for_each(|(key, value)| visit(&[key], key, value, origins))
}

/// Normalizes one value. `path` holds its keys, and `label` also the array indices.
fn visit(path: &[&str], label: &str, value: &mut Value, origins: &Origins) -> Result<(), ConfigError> {
    match (path, value) {
        // The keys of these tables are chosen by the user or a client library, and imply no unit.
        (
            ["placement"]
            | ["auth", "jwt", "scope_aliases"]
            | ["storage", "options"]
            | ["engines", _, "client"],
            _,
        ) => {}
        (["protocols", name], section) if is_accepted_by_plugin(name, section) => {}
        (_, Value::Table(table)) => {
            for (key, value) in table {
                visit(&[path, &[key.as_str()]].concat(), &format!("{label}.{key}"), value, origins)?;
            }
        }
        ([.., key], Value::Array(items)) if key.ends_with("_addresses") || key.ends_with("_proxies") => {
            *items = std::mem::take(items).into_iter().flat_map(expand_localhost).collect();
        }
        (_, Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate().filter(|(_, item)| item.is_table()) {
                visit(path, &format!("{label}[{index}]"), item, origins)?;
            }
        }
        (_, value) => {
            let Some(text) = value.as_str().filter(|_| !is_secret(label)) else { return Ok(()) };
            let canonical = canonical(path, text).map_err(|detail| origins.error(label, &*value, detail))?;
            *value = canonical;
        }
    }
    Ok(())
}

/// Returns whether a protocol accepts its section as written. Such a section is left alone, because a plugin
/// may have a string key whose name looks like that of a size.
pub(super) fn is_accepted_by_plugin(name: &str, section: &Value) -> bool {
    let plugins = framegate_adaptor_api::internal::protocols().unwrap_or_default();
    let plugin = plugins.iter().find(|plugin| plugin.name == name);
    plugin
        .zip(serde_json::to_value(section).ok())
        .is_some_and(|(plugin, json)| plugin.validate(&json).is_ok())
}

fn canonical(path: &[&str], text: &str) -> Result<Value, String> {
    if let Some(unit) = path.last().and_then(|key| Unit::of_key(key)) {
        return unit.parse(text).map(|number| Value::Integer(number.cast_signed()));
    }
    Ok(match (path, text.split_once(':')) {
        (["listeners", _, "addr"], Some((host, port))) if host.eq_ignore_ascii_case(LOCALHOST) => {
            format!("127.0.0.1:{port}").into()
        }
        (["listeners", _, "addr"], _) if text.eq_ignore_ascii_case("off") => "off".into(),
        (["listeners" | "engines", _, "kind"] | ["storage" | "engines", .., "wire_codec"], _) => {
            text.to_ascii_lowercase().into()
        }
        (["routes", "from" | "to"], Some((kind, name))) => {
            format!("{}:{name}", kind.to_ascii_lowercase()).into()
        }
        (["protocols", ..], _) => parse_bool(text).map_or_else(|| text.into(), Value::Boolean),
        _ => text.into(),
    })
}

fn expand_localhost(address: Value) -> Vec<Value> {
    if address.as_str().is_some_and(|text| text.eq_ignore_ascii_case(LOCALHOST)) {
        return vec!["127.0.0.1".into(), "::1".into()];
    }
    vec![address]
}
