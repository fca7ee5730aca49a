//! The table of the linked protocols, in which a plugin from outside the repository replaces a bundled protocol.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use super::protocol::{Adaptor, Protocol, ReadRetention};
use super::registry::{DefaultListener, RegistryError, Serve};
use crate::codec::PrivateFilter;
use crate::http::client::HttpContext;

/// The linked plugins cannot change, so replacements are decided once.
static TABLE: LazyLock<ProtocolTable> = LazyLock::new(|| ProtocolTable::new(inventory::iter::<Protocol>));

#[derive(Default)]
struct ProtocolTable {
    active: Vec<&'static Protocol>,
    replaced: Vec<(&'static Protocol, &'static str)>,
}

impl ProtocolTable {
    fn new(protocols: impl IntoIterator<Item = &'static Protocol>) -> Self {
        let mut linked = Vec::from_iter(protocols);
        linked.sort_by_key(|protocol| protocol.name);
        let mut table = Self::default();
        for &protocol in &linked {
            match linked.iter().find(|other| other.replaces(protocol)) {
                Some(outside) => table.replaced.push((protocol, outside.name)),
                None => table.active.push(protocol),
            }
        }
        table
    }
}

impl Protocol {
    /// Returns the registered protocol with this name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        active().find(|protocol| protocol.name == name)
    }

    /// Returns the registered protocol that has the mount `name`.
    pub(crate) fn of_mount(name: &str) -> Option<&'static Self> {
        active().find(|protocol| protocol.mounts.iter().any(|mount| mount.name == name))
    }

    /// A copy of a bundled protocol in another package is an outside plugin.
    fn is_bundled(&self) -> bool {
        self.package.and_then(|package| package.strip_prefix("framegate-")) == Some(self.name)
    }

    fn replaces(&self, bundled: &Self) -> bool {
        if self.is_bundled() || !bundled.is_bundled() {
            return false;
        }
        // A protocol that nobody uses by default also gives up its listener names, its paths and its adaptor's
        // name, so that adding it to the bundle does not break the plugins that have them.
        let is_optional = bundled.mounts.iter().all(|mount| match mount.default {
            DefaultListener::Off(_) | DefaultListener::Secure(_) => true,
            DefaultListener::Shared(host) => bundled.mounts.iter().any(|own| own.name == host),
            DefaultListener::Port(_) => false,
        });
        let conflicts = self.claims().any(|claim| bundled.claims().any(|own| own == claim))
            || self.adaptors.iter().flatten().any(|adaptor| adaptor.name == bundled.name);
        self.name == bundled.name || (is_optional && conflicts)
    }

    /// Iterates over the kind and the text of each name that no other protocol may have.
    fn claims(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let listeners = self.mounts.iter().map(|mount| ("listener", mount.name));
        let paths = self.mounts.iter().filter_map(|mount| match mount.serve {
            Serve::WebSocket { path, .. } => Some(("path", path)),
            _ => None,
        });
        [("protocol", self.name)].into_iter().chain(listeners).chain(paths)
    }
}

/// Iterates over the protocols that are in effect, in name order.
pub(crate) fn active() -> impl Iterator<Item = &'static Protocol> {
    TABLE.active.iter().copied()
}

/// Iterates over the protocols that are in effect, and then over the replaced ones, whose data may still be stored.
pub(crate) fn linked() -> impl Iterator<Item = &'static Protocol> {
    active().chain(TABLE.replaced.iter().map(|(bundled, _)| *bundled))
}

/// Iterates over the adaptors of the protocols that are in effect.
pub(super) fn adaptors() -> impl Iterator<Item = &'static Adaptor> {
    active().flat_map(|protocol| protocol.adaptors.iter().flatten())
}

/// Returns the registered protocols, sorted by name. An outside plugin replaces a bundled one of its name.
///
/// # Errors
/// Fails on a duplicate protocol name, listener name or WebSocket path.
pub fn protocols() -> Result<Vec<&'static Protocol>, RegistryError> {
    let mut seen = BTreeMap::new();
    for protocol in active() {
        for (kind, name) in protocol.claims() {
            if let Some(other) = seen.insert((kind, name), protocol.name) {
                return Err(RegistryError(format!(
                    "{kind} '{name}' is claimed by '{other}' and by '{}'",
                    protocol.name
                )));
            }
        }
    }
    Ok(active().collect())
}

/// Iterates over the protocols that do not come with framegate, in name order.
pub fn outside_protocols() -> impl Iterator<Item = &'static Protocol> {
    active().filter(|protocol| !protocol.is_bundled())
}

/// Returns each bundled protocol that is replaced, with the name of the plugin that replaces it.
pub fn replaced_protocols() -> &'static [(&'static Protocol, &'static str)] {
    &TABLE.replaced
}

/// Returns `false` if an outside plugin replaces the protocol of `package`.
#[must_use]
pub fn is_active(package: &str) -> bool {
    TABLE.replaced.iter().all(|(bundled, _)| bundled.package != Some(package))
}

/// Starts the background task of `protocol`, if it has one.
pub fn start_task(protocol: &str, context: &HttpContext) {
    if let Some(start) = Protocol::find(protocol).and_then(|protocol| protocol.task) {
        start(context);
    }
}

/// Returns the vhost that the `settings` of `protocol` assign to `path`.
#[must_use]
pub fn path_vhost<'a>(protocol: &str, settings: &'a Value, path: &str) -> Option<&'a str> {
    let select = Protocol::find(protocol)?.path_vhost?;
    select(settings, path)
}

/// Returns the filter for the private attribute of the adaptor `name`, if it has one.
#[must_use]
pub fn private_filter(name: &str) -> Option<PrivateFilter> {
    adaptors().find(|adaptor| adaptor.name == name)?.private_filter
}

/// Iterates over the protocols that have retention settings, each with the function that reads them from its section.
pub fn retention_readers() -> impl Iterator<Item = (&'static str, ReadRetention)> {
    active().filter_map(|protocol| Some((protocol.name, protocol.retention?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mount;

    const fn mount(name: &'static str, default: DefaultListener) -> Mount {
        Mount::http(name, default, |_| axum::Router::new())
    }

    const ON: &[Mount] = &[mount("chat", DefaultListener::Port(1))];
    const OFF: &[Mount] = &[mount("chat", DefaultListener::Off(1))];

    #[test]
    fn an_outside_plugin_replaces_a_bundled_protocol_that_it_conflicts_with() {
        let with_adaptor = || Protocol::new("mine", &[]).named_adaptor("chat", || unreachable!());
        for (case, mounts, other, is_replaced) in [
            ("the same name", ON, Protocol::new("chat", &[]), true),
            ("a copy in another package", ON, Protocol::new("chat", ON).bundled("my-chat"), true),
            ("the listener of an optional protocol", OFF, Protocol::new("mine", OFF), true),
            ("the adaptor of an optional protocol", OFF, with_adaptor(), true),
            ("the listener of a default protocol", ON, Protocol::new("mine", OFF), false),
            ("the adaptor of a default protocol", ON, with_adaptor(), false),
            ("another bundled protocol", OFF, Protocol::new("mine", OFF).bundled("framegate-mine"), false),
            ("no conflict", OFF, Protocol::new("mine", &[]), false),
        ] {
            let other_name = other.name;
            let linked: &'static [Protocol] =
                vec![Protocol::new("chat", mounts).bundled("framegate-chat"), other].leak();
            let table = ProtocolTable::new(linked);
            let replaced = table.replaced.iter().map(|(bundled, outside)| (bundled.package, *outside));
            let expected = is_replaced.then_some((Some("framegate-chat"), other_name));
            assert_eq!(Vec::from_iter(replaced), Vec::from_iter(expected), "{case}");
            assert_eq!(table.active.len(), if is_replaced { 1 } else { 2 }, "{case}");
        }
    }

    #[test]
    fn a_hook_belongs_to_the_adaptor_before_it() {
        let protocol = Protocol::new("chat", &[])
            .adaptor(|| unreachable!())
            .private_filter(|_| None)
            .named_adaptor("chat2", || unreachable!())
            .headers(|_, _| {});
        let adaptors = protocol.adaptors.iter().flatten();
        let hooks = adaptors.map(|one| (one.name, one.private_filter.is_some(), one.headers.is_some()));
        assert_eq!(Vec::from_iter(hooks), [("chat2", false, true), ("chat", true, false)]);
    }
}
