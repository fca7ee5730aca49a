//! Lets a plugin from outside the repository replace a bundled protocol.
//!
//! Descriptors do not say which crate submitted them, so the bundled protocols wrap theirs in [`Bundled`].
//! Descriptors that protect or decode stored data, such as `InternalQueue`, are not wrapped, and stay in effect.

use std::any::Any;

use super::registry::{AdaptorPlugin, DefaultListener, ProtocolPlugin};

/// A descriptor, and the package that submitted it.
#[doc(hidden)]
pub struct Bundled {
    package: &'static str,
    descriptor: &'static (dyn Any + Sync),
    is_copy: fn(&dyn Any) -> bool,
}

inventory::collect!(Bundled);

/// A name whose address no string literal shares, because its padding is not valid UTF-8.
#[doc(hidden)]
pub struct CopyName {
    bytes: [u8; 64],
    len: usize,
}

impl CopyName {
    #[must_use]
    pub const fn new(name: &str) -> Self {
        let mut bytes = [0xff; 64];
        bytes.split_at_mut(name.len()).0.copy_from_slice(name.as_bytes());
        Self { bytes, len: name.len() }
    }

    #[must_use]
    pub const fn as_str(&self) -> &str {
        match std::str::from_utf8(self.bytes.split_at(self.len).0) {
            Ok(name) => name,
            Err(_) => "",
        }
    }
}

impl Bundled {
    #[must_use]
    pub const fn new(package: &'static str, descriptor: &'static (dyn Any + Sync)) -> Self {
        Self { package, descriptor, is_copy: |_| false }
    }

    /// Sets the test for the unwrapped copy of the descriptor, which the registry ignores.
    #[must_use]
    pub const fn with_copy(self, is_copy: fn(&dyn Any) -> bool) -> Self {
        Self { is_copy, ..self }
    }

    /// Returns whether the descriptors of `package` are in effect.
    #[must_use]
    pub fn is_active(package: &str) -> bool {
        let mut own = wrapped::<ProtocolPlugin>().filter(|(other, _)| *other == package);
        !own.any(|(_, plugin)| is_bundled(package, plugin) && replacement(plugin).is_some())
    }
}

fn wrapped<T: Any>() -> impl Iterator<Item = (&'static str, &'static T)> {
    inventory::iter::<Bundled>.into_iter().filter_map(|entry| {
        let descriptor: &'static dyn Any = entry.descriptor;
        Some((entry.package, descriptor.downcast_ref()?))
    })
}

fn is_copy(descriptor: &dyn Any) -> bool {
    inventory::iter::<Bundled>.into_iter().any(|entry| (entry.is_copy)(descriptor))
}

/// Iterates over the descriptors that were submitted without a wrapper and pass `filter`.
fn unwrapped<T: inventory::Collect>(filter: impl Fn(&T) -> bool) -> impl Iterator<Item = &'static T> {
    inventory::iter::<T>.into_iter().filter(move |entry| filter(entry) && !is_copy(*entry))
}

fn is_bundled(package: &str, plugin: &ProtocolPlugin) -> bool {
    package.strip_prefix("framegate-") == Some(plugin.name)
}

/// Returns the name of the outside plugin that replaces `bundled`.
fn replacement(bundled: &ProtocolPlugin) -> Option<&'static str> {
    // A protocol that nobody uses by default also gives up its listener names, its paths and its adaptor's
    // name, so that adding it to the bundle does not break the plugins that have them.
    let is_optional = bundled.mounts.iter().all(|mount| match mount.default {
        DefaultListener::Off(_) | DefaultListener::Secure(_) => true,
        DefaultListener::Shared(host) => bundled.mounts.iter().any(|own| own.name == host),
        DefaultListener::Port(_) => false,
    });
    let conflicts = |outside: &ProtocolPlugin| {
        outside.name == bundled.name
            || (is_optional && outside.claims().any(|claim| bundled.claims().any(|own| own == claim)))
    };
    let forks = wrapped().filter(|(package, plugin)| !is_bundled(package, plugin)).map(|(_, plugin)| plugin);
    let protocol = unwrapped(conflicts).chain(forks.filter(|fork| conflicts(fork))).next();
    let mut adaptors = unwrapped(|adaptor: &AdaptorPlugin| is_optional && adaptor.name == bundled.name);
    protocol.map(|outside| outside.name).or_else(|| adaptors.next().map(|adaptor| adaptor.name))
}

/// Iterates over the descriptors of one type, without those of replaced protocols.
pub fn registered<T: inventory::Collect>() -> impl Iterator<Item = &'static T> {
    matching(|_| true)
}

/// Like [`registered`], but tests `filter` first, which is cheaper.
pub(crate) fn matching<T: inventory::Collect>(
    filter: impl Fn(&T) -> bool + Copy,
) -> impl Iterator<Item = &'static T> {
    let bundled = wrapped().filter(move |(package, entry)| filter(entry) && Bundled::is_active(package));
    unwrapped(filter).chain(bundled.map(|(_, entry)| entry))
}

/// Returns the name of each bundled protocol that is replaced, with that of the plugin that replaces it.
#[must_use]
pub fn replaced_protocols() -> Vec<(&'static str, &'static str)> {
    let bundled = wrapped().filter(|(package, plugin)| is_bundled(package, plugin));
    bundled.filter_map(|(_, plugin)| Some((plugin.name, replacement(plugin)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Mount, RetentionPlugin, protocols};

    const fn mount(name: &'static str, default: DefaultListener) -> Mount {
        Mount::http(name, default, |_| axum::Router::new())
    }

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

    #[test]
    fn an_outside_plugin_replaces_every_descriptor_of_a_bundled_protocol() {
        let mut replaced = replaced_protocols();
        replaced.sort_unstable();
        assert_eq!(replaced, [("one", "one"), ("two", "one")]);
        let listeners =
            |name| Some(protocols().unwrap().into_iter().find(|plugin| plugin.name == name)?.mounts[0].name);
        assert_eq!(["one", "two", "three"].map(listeners), [Some("taken"), None, Some("three")]);
        let retained: Vec<_> = registered::<RetentionPlugin>().map(RetentionPlugin::protocol).collect();
        assert_eq!(retained, ["three"]);
    }
}
