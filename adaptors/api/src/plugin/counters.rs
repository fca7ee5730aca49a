//! Protocol counters, exported as `framegate_<protocol>_<counter>_total`.

use super::state::ServerState;

/// Monotonic counters that a protocol keeps for the whole process. Prefer [`ServerCounterPlugin`].
pub struct CounterPlugin {
    /// The registry name of the protocol.
    pub name: &'static str,
    /// Returns the name and value of every counter.
    pub read: fn() -> Vec<(&'static str, u64)>,
}

type ReadCounters = fn(&ServerState) -> Vec<(&'static str, u64)>;

/// Monotonic counters that a protocol keeps in the [`ServerState`].
pub struct ServerCounterPlugin {
    protocol: &'static str,
    read: ReadCounters,
}

impl ServerCounterPlugin {
    /// Creates the descriptor. `read` returns the name and value of every counter.
    #[must_use]
    pub const fn new(protocol: &'static str, read: ReadCounters) -> Self {
        Self { protocol, read }
    }
}

inventory::collect!(CounterPlugin);
inventory::collect!(ServerCounterPlugin);

/// Returns the counters of every [`CounterPlugin`] as sorted `(protocol, counter, value)`.
#[must_use]
pub fn counters() -> Vec<(&'static str, &'static str, u64)> {
    let mut all: Vec<_> = inventory::iter::<CounterPlugin>
        .into_iter()
        .flat_map(|plugin| (plugin.read)().into_iter().map(|(name, value)| (plugin.name, name, value)))
        .collect();
    all.sort_unstable();
    all
}

/// Returns [`counters`] together with one server's values of every [`ServerCounterPlugin`].
#[must_use]
pub fn server_counters(state: &ServerState) -> Vec<(&'static str, &'static str, u64)> {
    let mut all = counters();
    for plugin in inventory::iter::<ServerCounterPlugin> {
        all.extend((plugin.read)(state).into_iter().map(|(name, value)| (plugin.protocol, name, value)));
    }
    all.sort_unstable();
    all
}
