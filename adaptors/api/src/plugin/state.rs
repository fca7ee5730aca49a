//! State shared by all listeners and connections of one server.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, CalendarClock, contain};

use crate::time::SteadyClock;

/// The maximum number of logged names per scope. Clients choose the names, so both their number and their
/// length are bounded.
const WARNINGS_MAX: usize = 256;
const NAME_CHARS_MAX: usize = 80;

/// Holds one value per type for the lifetime of a server. Cheap to clone.
///
/// A lookup takes a lock, so get a value once per listener or connection and keep the `Arc`.
///
/// ```
/// use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
/// use framegate_adaptor_api::ServerState;
///
/// #[derive(Default)]
/// struct Logins(AtomicU64);
///
/// let state = ServerState::default();
/// state.get::<Logins>().0.fetch_add(1, Relaxed);
/// assert_eq!(state.get::<Logins>().0.load(Relaxed), 1);
/// ```
#[derive(Clone, Default)]
pub struct ServerState(Arc<Inner>);

#[derive(Default)]
struct Inner {
    values: Mutex<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    warnings: Mutex<BTreeMap<&'static str, BTreeSet<String>>>,
    clock: SteadyClock,
    /// Broker time minus `clock`. Neither follows steps of the system clock, so this is constant.
    broker_offset_ms: AtomicI64,
    calendar: OnceLock<CalendarClock>,
}

impl Drop for Inner {
    /// A shard that moves drops its state, and the server continues.
    fn drop(&mut self) {
        for value in std::mem::take(&mut *self.values.locked()).into_values() {
            contain("destructor", || drop(value));
        }
    }
}

impl ServerState {
    /// Returns the server's `T`, creating the default on first use.
    #[must_use]
    pub fn get<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.get_or_init(T::default)
    }

    /// Returns the server's `T`, calling `init` on first use. `init` may look up other types.
    ///
    /// A value that holds a context would form a reference cycle. Use
    /// [`HttpContext::per_vhost`](crate::HttpContext::per_vhost) for those.
    pub fn get_or_init<T: Send + Sync + 'static>(&self, init: impl FnOnce() -> T) -> Arc<T> {
        Arc::clone(self.slot().get_or_init(|| Arc::new(init())))
    }

    /// Returns the server's `T` if it has been created.
    pub(crate) fn existing<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.slot().get().cloned()
    }

    fn slot<T: Send + Sync + 'static>(&self) -> Arc<OnceLock<Arc<T>>> {
        let mut values = self.0.values.locked();
        let existing = values.get(&TypeId::of::<T>()).and_then(|slot| Arc::clone(slot).downcast().ok());
        existing.unwrap_or_else(|| {
            let slot = Arc::new(OnceLock::new());
            values.insert(TypeId::of::<T>(), Arc::clone(&slot) as _);
            slot
        })
    }

    /// Returns the server's clock for deadlines and ages.
    #[must_use]
    pub fn clock(&self) -> SteadyClock {
        self.0.clock
    }

    /// Returns a clock in broker time, for comparison with the times in envelopes.
    #[must_use]
    pub fn broker_clock(&self) -> SteadyClock {
        self.0.clock.shifted(self.0.broker_offset_ms.load(Ordering::Relaxed))
    }

    /// Returns the time in ms since the Unix epoch, for comparison with a deadline that a client supplies.
    ///
    /// This is the system time, unless the server took its shard over with a clock that is ahead. On a node
    /// that does not own the shard, it is the owner's time.
    #[must_use]
    pub fn calendar_now_ms(&self) -> u64 {
        self.0.calendar.get().map_or_else(crate::time::now_ms, CalendarClock::now_ms)
    }

    /// Aligns the clocks with a broker. The server calls this once, before it serves a shard.
    pub fn align_broker_clock(&self, broker: &Broker) {
        self.0.calendar.get_or_init(|| broker.calendar().clone());
        let broker_ms = crate::time::now_ms().cast_signed() + broker.clock_offset_ms();
        self.0.broker_offset_ms.store(broker_ms - self.0.clock.now_ms().cast_signed(), Ordering::Relaxed);
    }

    /// Returns `true` the first time that `name` occurs in `scope`, for at most 256 names per scope.
    #[must_use]
    pub fn should_warn(&self, scope: &'static str, name: &str) -> bool {
        let name = truncate(name);
        let mut warnings = self.0.warnings.locked();
        let names = warnings.entry(scope).or_default();
        names.len() < WARNINGS_MAX && !names.contains(name) && names.insert(name.to_owned())
    }

    /// Logs, once per option and reason, that `option` is accepted but has no effect.
    pub fn warn_ignored(&self, protocol: &'static str, option: &str, reason: &'static str) {
        if self.should_warn(protocol, &format!("{} {reason}", truncate(option))) {
            tracing::warn!(protocol, option = ?truncate(option), reason, "ignoring option");
        }
    }
}

impl fmt::Debug for ServerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerState").finish_non_exhaustive()
    }
}

fn truncate(name: &str) -> &str {
    name.char_indices().nth(NAME_CHARS_MAX).and_then(|(end, _)| name.get(..end)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_values_but_servers_do_not() {
        let state = ServerState::default();
        assert_eq!(*state.clone().get_or_init(|| u32::from(*state.get::<u8>()) + 7), 7);
        assert_eq!(*state.get::<u32>(), 7);
        assert_eq!(*ServerState::default().get::<u32>(), 0);
    }

    #[test]
    fn warnings_are_deduplicated_and_bounded_per_scope() {
        let state = ServerState::default();
        assert!(state.should_warn("a", "x"));
        assert!(!state.should_warn("a", "x"));
        assert_eq!((0..1000).filter(|n| state.should_warn("b", &n.to_string())).count(), WARNINGS_MAX);
        assert!(state.should_warn("a", "y"));
    }
}
