//! The table of what the linked protocols provide, in which a plugin from outside the repository replaces a bundled protocol.
//!
//! The broker's descriptors that protect or decode stored data, such as `InternalQueue`, are not in the table, and stay in effect.

use std::any::Any;
use std::sync::LazyLock;

use super::protocol::{Part, Protocol};
use super::registry::{AdaptorPlugin, DefaultListener, ProtocolPlugin};
use crate::compat::registries::{submitted, wrapped};

/// The linked plugins cannot change, so replacements are decided once.
static TABLE: LazyLock<ProtocolTable> = LazyLock::new(ProtocolTable::collect);

struct ProtocolTable {
    /// The parts of the protocols that are in effect.
    parts: Vec<Part>,
    replacements: Vec<Replacement>,
}

struct Replacement {
    package: &'static str,
    bundled: &'static str,
    outside: &'static str,
}

/// A part of a protocol, with the package that submitted it through `submit_bundled!`.
struct Entry {
    package: Option<&'static str>,
    part: Part,
}

impl Entry {
    /// Returns the package and the protocol, if this entry declares a bundled protocol.
    fn bundled(&self) -> Option<(&'static str, &'static ProtocolPlugin)> {
        let package = self.package?;
        let protocol = downcast::<ProtocolPlugin>(self.part)?;
        // A copy of a bundled protocol in another package is an outside plugin.
        (package.strip_prefix("framegate-") == Some(protocol.name)).then_some((package, protocol))
    }
}

impl ProtocolTable {
    fn collect() -> Self {
        let mut entries = Vec::new();
        for protocol in inventory::iter::<Protocol> {
            entries
                .extend(protocol.parts().into_iter().map(|part| Entry { package: protocol.package, part }));
        }
        entries.extend(wrapped().map(|(package, part)| Entry { package: Some(package), part }));

        let mut replacements = Vec::new();
        for (package, bundled) in entries.iter().filter_map(Entry::bundled) {
            if let Some(outside) = replacement(bundled, &entries) {
                replacements.push(Replacement { package, bundled: bundled.name, outside });
            }
        }
        entries.retain(|entry| replacements.iter().all(|replaced| entry.package != Some(replaced.package)));
        Self { parts: entries.iter().map(|entry| entry.part).collect(), replacements }
    }
}

fn downcast<T: Any>(part: Part) -> Option<&'static T> {
    let part: &'static dyn Any = part;
    part.downcast_ref()
}

/// Returns the name of the outside plugin that replaces `bundled`.
fn replacement(bundled: &ProtocolPlugin, entries: &[Entry]) -> Option<&'static str> {
    // A protocol that nobody uses by default also gives up its listener names, its paths and its adaptor's
    // name, so that adding it to the bundle does not break the plugins that have them.
    let is_optional = bundled.mounts.iter().all(|mount| match mount.default {
        DefaultListener::Off(_) | DefaultListener::Secure(_) => true,
        DefaultListener::Shared(host) => bundled.mounts.iter().any(|own| own.name == host),
        DefaultListener::Port(_) => false,
    });
    let conflicts = |outside: &&ProtocolPlugin| {
        outside.name == bundled.name
            || (is_optional && outside.claims().any(|claim| bundled.claims().any(|own| own == claim)))
    };
    let outside = entries.iter().filter(|entry| entry.bundled().is_none());
    let mut protocols = submitted(|_| true).chain(outside.filter_map(|entry| downcast(entry.part)));
    if let Some(protocol) = protocols.find(conflicts) {
        return Some(protocol.name);
    }

    let outside = entries.iter().filter(|entry| entry.package.is_none());
    let mut adaptors =
        submitted::<AdaptorPlugin>(|_| true).chain(outside.filter_map(|entry| downcast(entry.part)));
    adaptors.find(|adaptor| is_optional && adaptor.name == bundled.name).map(|adaptor| adaptor.name)
}

/// Iterates over the descriptors of one type, without those of replaced protocols.
pub fn registered<T: inventory::Collect>() -> impl Iterator<Item = &'static T> {
    matching(|_| true)
}

/// Like [`registered`], but tests `filter` first, which is cheaper.
pub(crate) fn matching<T: inventory::Collect>(
    filter: impl Fn(&T) -> bool + Copy,
) -> impl Iterator<Item = &'static T> {
    let declared = TABLE.parts.iter().filter_map(move |part| downcast(*part).filter(|part| filter(part)));
    submitted(filter).chain(declared)
}

/// Returns the name of each bundled protocol that is replaced, with that of the plugin that replaces it.
#[must_use]
pub fn replaced_protocols() -> Vec<(&'static str, &'static str)> {
    TABLE.replacements.iter().map(|replacement| (replacement.bundled, replacement.outside)).collect()
}

/// Returns whether the protocol of `package` is in effect.
pub(crate) fn is_active(package: &str) -> bool {
    TABLE.replacements.iter().all(|replacement| replacement.package != package)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Bundled;
    use crate::{Mount, RetentionPlugin, protocols};

    const fn mount(name: &'static str, default: DefaultListener) -> Mount {
        Mount::http(name, default, |_| axum::Router::new())
    }

    const fn declare(name: &'static str, mounts: &'static [Mount]) -> Protocol {
        Protocol::new(name, mounts).retention(|_| Vec::new())
    }

    // "one" and "four" lose their names, and "two" and "five" their listeners. The first three use the released descriptors.
    const SAME_NAME: ProtocolPlugin =
        ProtocolPlugin::new("one", &[mount("one-old", DefaultListener::Port(1))]);
    const SAME_LISTENER: ProtocolPlugin =
        ProtocolPlugin::new("two", &[mount("taken", DefaultListener::Off(1))]);
    const KEPT: ProtocolPlugin = ProtocolPlugin::new("three", &[mount("three", DefaultListener::Off(1))]);
    const OUTSIDE: &[Mount] = &[mount("taken", DefaultListener::Off(1))];

    inventory::submit! { Bundled::new("framegate-one", &SAME_NAME) }
    inventory::submit! { Bundled::new("framegate-one", &RetentionPlugin::new("one", |_| Vec::new())) }
    inventory::submit! { Bundled::new("framegate-two", &SAME_LISTENER) }
    inventory::submit! { Bundled::new("framegate-three", &KEPT) }
    inventory::submit! { Bundled::new("framegate-three", &RetentionPlugin::new("three", |_| Vec::new())) }
    inventory::submit! { ProtocolPlugin::new("one", OUTSIDE) }

    const FOUR_OLD: &[Mount] = &[mount("four-old", DefaultListener::Port(1))];
    const FOUR_NEW: &[Mount] = &[mount("four-new", DefaultListener::Off(1))];
    const SIX: &[Mount] = &[mount("six", DefaultListener::Off(1))];

    inventory::submit! { declare("four", FOUR_OLD).bundled("framegate-four") }
    inventory::submit! { declare("five", OUTSIDE).bundled("framegate-five") }
    inventory::submit! { declare("six", SIX).bundled("framegate-six") }
    inventory::submit! { Protocol::new("four", FOUR_NEW) }

    #[test]
    fn an_outside_plugin_replaces_every_descriptor_of_a_bundled_protocol() {
        let mut replaced = replaced_protocols();
        replaced.sort_unstable();
        assert_eq!(replaced, [("five", "one"), ("four", "four"), ("one", "one"), ("two", "one")]);
        let listeners =
            |name| Some(protocols().unwrap().into_iter().find(|plugin| plugin.name == name)?.mounts[0].name);
        assert_eq!(["one", "two", "three"].map(listeners), [Some("taken"), None, Some("three")]);
        assert_eq!(["four", "five", "six"].map(listeners), [Some("four-new"), None, Some("six")]);
        let mut retained: Vec<_> = registered::<RetentionPlugin>().map(RetentionPlugin::protocol).collect();
        retained.sort_unstable();
        assert_eq!(retained, ["six", "three"]);
    }
}
