//! Protocol counters, exported as `framegate_<protocol>_<counter>_total`.

use framegate_broker::contain;

use super::state::ServerState;
use super::table::registered;

/// Monotonic counters that a protocol keeps for the whole process. Superseded by [`Protocol::counters`](crate::Protocol::counters).
pub struct CounterPlugin {
    /// The registry name of the protocol.
    pub name: &'static str,
    /// Returns the name and value of every counter.
    pub read: fn() -> Vec<(&'static str, u64)>,
}

type ReadCounters = fn(&ServerState) -> Vec<(&'static str, u64)>;

/// Monotonic counters that a protocol keeps in the [`ServerState`]. Superseded by [`Protocol::counters`](crate::Protocol::counters).
pub struct ServerCounterPlugin {
    protocol: &'static str,
    read: ReadCounters,
    help: &'static [(&'static str, &'static str)],
}

impl ServerCounterPlugin {
    /// Creates the descriptor. `read` returns the name and value of every counter.
    #[must_use]
    pub const fn new(protocol: &'static str, read: ReadCounters) -> Self {
        Self { protocol, read, help: &[] }
    }

    /// Sets the help text of each counter, by name. A text is one line without quotes or backslashes.
    #[must_use]
    pub const fn with_help(self, help: &'static [(&'static str, &'static str)]) -> Self {
        Self { help, ..self }
    }

    /// Returns the help text that a protocol registered for a counter.
    #[must_use]
    pub fn help(protocol: &str, counter: &str) -> Option<&'static str> {
        let plugins = registered::<Self>().filter(|plugin| plugin.protocol == protocol);
        plugins.flat_map(|plugin| plugin.help).find(|(name, _)| *name == counter).map(|(_, help)| *help)
    }
}

type Sample = (&'static str, &'static str, u64);

/// Returns the counters of one server, and of every [`CounterPlugin`], as sorted
/// `(protocol, counter, value)`.
#[must_use]
pub fn server_counters(state: &ServerState) -> Vec<Sample> {
    let mut samples: Vec<_> = process_counters().chain(state_counters(state)).collect();
    samples.sort();
    samples
}

pub(crate) fn process_counters() -> impl Iterator<Item = Sample> {
    inventory::iter::<CounterPlugin>.into_iter().flat_map(|plugin| {
        contain("counter", plugin.read)
            .unwrap_or_default()
            .into_iter()
            .map(|(name, value)| (plugin.name, name, value))
    })
}

/// Returns the counters of one server alone, in no order.
pub fn state_counters(state: &ServerState) -> impl Iterator<Item = Sample> {
    registered::<ServerCounterPlugin>().flat_map(|plugin| {
        let counters = contain("counter", || (plugin.read)(state)).unwrap_or_default();
        counters.into_iter().map(|(name, value)| (plugin.protocol, name, value))
    })
}
