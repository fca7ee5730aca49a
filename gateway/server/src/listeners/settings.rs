//! Checks the tables `[protocols.NAME.LISTENER]` of a protocol whose listeners each have their own settings.

use std::collections::BTreeMap;

use framegate_adaptor_api::{DefaultListener, Protocol};
use serde_json::Value;

use crate::config::{Config, ConfigError, Origins, masked_section};

/// Checks that each table belongs to a listener, and that each listener that is on has valid settings.
pub(super) fn check(plugin: &Protocol, config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let Some(check_listener) = plugin.listener_check() else { return Ok(()) };
    let section = config.protocols.get(plugin.name).unwrap_or(&Value::Null);
    let section_key = format!("protocols.{}", plugin.name);
    let listeners = listeners_of(plugin, config);
    let no_table = |key: &str| {
        let listener = listeners.keys().next().copied().unwrap_or("LISTENER");
        let detail = format!("each listener has its own settings; write them in [{section_key}.{listener}]");
        // The value may be a secret.
        origins.error(key, "..", detail)
    };
    if !section.is_null() && !section.is_object() {
        return Err(no_table(&section_key));
    }
    for (name, table) in section.as_object().into_iter().flatten() {
        let key = format!("{section_key}.{name}");
        if !table.is_object() {
            return Err(no_table(&key));
        }
        if !listeners.contains_key(name.as_str()) {
            let kinds: Vec<_> = plugin.mounts.iter().map(|mount| mount.name).collect();
            let detail = format!(
                "no such listener; add [listeners.{name}] with an addr, and with one of the kinds {}",
                kinds.join(", ")
            );
            return Err(origins.error(&key, "{..}", detail));
        }
    }
    for (name, (kind, is_on)) in listeners {
        let table = &section[name];
        if is_on || !table.is_null() {
            let key = format!("{section_key}.{name}");
            check_listener(kind, table).map_err(|message| match table {
                Value::Null => origins.error(&key, "(unset)", message),
                _ => origins.section_error(&key, masked_section(&key, table, &message), message),
            })?;
        }
    }
    Ok(())
}

/// Returns the kind of each of the protocol's listeners, and whether it is on. One with `addr = "off"` is included, so that
/// a node can turn off a listener of a shared configuration.
fn listeners_of<'a>(plugin: &Protocol, config: &'a Config) -> BTreeMap<&'a str, (&'static str, bool)> {
    let mut listeners = BTreeMap::new();
    for mount in plugin.mounts {
        if matches!(mount.default, DefaultListener::Port(_)) {
            listeners.insert(mount.name, (mount.name, true));
        }
        for (name, section) in &config.listeners {
            if section.kind.as_deref().unwrap_or(name) == mount.name
                && let Some(addr) = &section.addr
            {
                listeners.insert(name.as_str(), (mount.name, addr != "off"));
            }
        }
    }
    listeners
}
