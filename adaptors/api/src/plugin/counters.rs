//! Protocol counters, exported as `framegate_<protocol>_<counter>_total`.

use framegate_broker::contain;

use super::state::ServerState;
use super::table;
use crate::connections::LOSS_COUNTERS;

type ReadCounters = fn(&ServerState) -> Vec<(&'static str, u64)>;

/// The arguments of [`Protocol::counters`](crate::Protocol::counters).
#[derive(Clone, Copy)]
pub(crate) struct Counters {
    pub(crate) read: ReadCounters,
    pub(crate) help: &'static [(&'static str, &'static str)],
}

/// Iterates over the counters of each protocol, and over those that the driver keeps for all of them.
fn all() -> impl Iterator<Item = (&'static str, Counters)> {
    let own = table::active().filter_map(|protocol| Some((protocol.name, protocol.counters?)));
    own.chain([("plugin", LOSS_COUNTERS)])
}

/// Returns the counters of one server as sorted `(protocol, counter, value)`.
#[must_use]
pub fn server_counters(state: &ServerState) -> Vec<(&'static str, &'static str, u64)> {
    let mut samples = Vec::new();
    for (protocol, counters) in all() {
        let values = contain("counter", || (counters.read)(state)).unwrap_or_default();
        samples.extend(values.into_iter().map(|(name, value)| (protocol, name, value)));
    }
    samples.sort();
    samples
}

/// Returns the help text that a protocol registered for a counter.
#[must_use]
pub fn counter_help(protocol: &str, counter: &str) -> Option<&'static str> {
    let texts = all().filter(|(name, _)| *name == protocol).flat_map(|(_, counters)| counters.help);
    texts.copied().find_map(|(name, help)| (name == counter).then_some(help))
}
