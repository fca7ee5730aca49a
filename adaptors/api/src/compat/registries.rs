//! The registries of the descriptors that [`Protocol`] supersedes.
//!
//! Plugins still submit these descriptors one by one, and programs still list four of the types with `inventory::iter`.
//! The macros therefore submit a copy of each such part of a protocol, which the server ignores. A descriptor has no
//! field that could mark a copy, so a copy is recognized by the address of its name.

use std::any::Any;

use crate::codec::PrivateFilterPlugin;
use crate::plugin::counters::{CounterPlugin, ServerCounterPlugin};
use crate::plugin::import::ImportPlugin;
use crate::plugin::preview::PreviewPlugin;
use crate::plugin::protocol::{Part, Protocol};
use crate::plugin::registry::{AdaptorPlugin, ProtocolPlugin, TaskPlugin};
use crate::plugin::retention::RetentionPlugin;
use crate::plugin::table;
use crate::sharding::PathVhost;

inventory::collect!(AdaptorPlugin);
inventory::collect!(CounterPlugin);
inventory::collect!(ImportPlugin);
inventory::collect!(PathVhost);
inventory::collect!(PreviewPlugin);
inventory::collect!(PrivateFilterPlugin);
inventory::collect!(ProtocolPlugin);
inventory::collect!(RetentionPlugin);
inventory::collect!(ServerCounterPlugin);
inventory::collect!(TaskPlugin);

/// Iterates over the descriptors that pass `filter` and were submitted directly, without the copies.
pub(crate) fn submitted<T: inventory::Collect>(
    filter: impl Fn(&T) -> bool,
) -> impl Iterator<Item = &'static T> {
    inventory::iter::<T>.into_iter().filter(move |descriptor| filter(descriptor) && !is_copy(*descriptor))
}

/// Iterates over the single descriptors that were passed to `submit_bundled!`, each with its package.
pub(crate) fn wrapped() -> impl Iterator<Item = (&'static str, Part)> {
    inventory::iter::<Bundled>.into_iter().map(|bundled| (bundled.package, bundled.descriptor))
}

fn is_copy(descriptor: &dyn Any) -> bool {
    inventory::iter::<ListedCopy>.into_iter().any(|copy| (copy.0)(descriptor))
}

/// A descriptor, and the package that submitted it.
#[doc(hidden)]
pub struct Bundled {
    package: &'static str,
    descriptor: Part,
}

inventory::collect!(Bundled);

impl Bundled {
    #[must_use]
    pub const fn new(package: &'static str, descriptor: &'static (dyn Any + Sync)) -> Self {
        Self { package, descriptor }
    }

    /// Returns whether the protocol of `package` is in effect.
    #[must_use]
    pub fn is_active(package: &str) -> bool {
        table::is_active(package)
    }
}

/// The test that recognizes one copy.
#[doc(hidden)]
pub struct ListedCopy(pub fn(&dyn Any) -> bool);

inventory::collect!(ListedCopy);

/// A name whose address no string literal shares, because its last byte is not valid UTF-8.
#[doc(hidden)]
pub struct CopyName<const BYTES: usize>([u8; BYTES]);

impl<const BYTES: usize> CopyName<BYTES> {
    /// `BYTES` must be one more than the length of `name`.
    #[must_use]
    pub const fn new(name: &str) -> Self {
        let mut bytes = [0xff; BYTES];
        bytes.split_at_mut(BYTES - 1).0.copy_from_slice(name.as_bytes());
        Self(bytes)
    }

    #[must_use]
    pub const fn as_str(&self) -> &str {
        match std::str::from_utf8(self.0.split_at(BYTES - 1).0) {
            Ok(name) => name,
            Err(_) => "",
        }
    }
}

/// The parts of a protocol that `inventory::iter` lists.
#[doc(hidden)]
pub struct ListedParts {
    pub listeners: ProtocolPlugin,
    pub adaptor: Option<AdaptorPlugin>,
    pub task: Option<TaskPlugin>,
    pub import: Option<ImportPlugin>,
}

impl ListedParts {
    #[must_use]
    pub const fn of(protocol: Protocol) -> Self {
        let Protocol { listeners, adaptor, task, import, .. } = protocol;
        Self { listeners, adaptor, task, import }
    }
}

/// Submits a [`Protocol`], and a copy of each part that `inventory::iter` lists.
#[doc(hidden)]
#[macro_export]
macro_rules! submit_listed {
    (@hook adaptor, $parts:ident) => { $crate::submit_listed!(@copy AdaptorPlugin.name, $parts.adaptor.unwrap()); };
    (@hook named_adaptor, $parts:ident) => { $crate::submit_listed!(@hook adaptor, $parts); };
    (@hook task, $parts:ident) => { $crate::submit_listed!(@copy TaskPlugin.protocol, $parts.task.unwrap()); };
    (@hook import, $parts:ident) => { $crate::submit_listed!(@copy ImportPlugin.protocol, $parts.import.unwrap()); };
    (@hook $other:ident, $parts:ident) => {};
    (@single $type:ident.$name:ident, $descriptor:expr) => {
        const _: () = {
            const BUNDLED: $crate::$type = $descriptor;
            $crate::submit_listed!(@wrap BUNDLED);
            $crate::submit_listed!(@copy $type.$name, BUNDLED);
        };
    };
    (@wrap $descriptor:expr) => {
        $crate::inventory::submit! { $crate::host::Bundled::new(env!("CARGO_PKG_NAME"), &$descriptor) }
    };
    (@copy $type:ident.$name:ident, $descriptor:expr) => {
        const _: () = {
            use $crate::host::{CopyName, ListedCopy};

            const ORIGINAL: $crate::$type = $descriptor;
            static COPY_NAME: CopyName<{ ORIGINAL.$name.len() + 1 }> = CopyName::new(ORIGINAL.$name);
            $crate::inventory::submit! { $crate::$type { $name: COPY_NAME.as_str(), ..ORIGINAL } }
            $crate::inventory::submit! {
                ListedCopy(|entry| {
                    let entry = entry.downcast_ref::<$crate::$type>();
                    entry.is_some_and(|entry| ::std::ptr::eq(entry.$name, COPY_NAME.as_str()))
                })
            }
        };
    };
    ($protocol:expr, hooks: $($hook:ident)*) => {
        const _: () = {
            const DECLARED: $crate::Protocol = $protocol;
            const LISTED: $crate::host::ListedParts = $crate::host::ListedParts::of(DECLARED);
            $crate::inventory::submit! { DECLARED }
            $crate::submit_listed!(@copy ProtocolPlugin.name, LISTED.listeners);
            $($crate::submit_listed!(@hook $hook, LISTED);)*
        };
    };
}
