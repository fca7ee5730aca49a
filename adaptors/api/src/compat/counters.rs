//! The process-wide view of protocol counters.

use std::collections::BTreeMap;
use std::sync::Mutex;

use framegate_broker::lock::LockExt as _;

use crate::plugin::counters::{process_counters, state_counters};
use crate::plugin::state::{ServerState, WeakServerState};

/// The servers of this process. [`counters`] takes no argument, so it can only find them through a static.
/// Nothing else reads it.
static SERVERS: Mutex<Vec<WeakServerState>> = Mutex::new(Vec::new());

pub(crate) fn register_server(state: &ServerState) {
    let mut servers = SERVERS.locked();
    servers.retain(|server| server.upgrade().is_some());
    servers.push(state.downgrade());
}

/// Returns every counter as a sorted `(protocol, counter, value)`, summed over the servers of this process.
#[deprecated(note = "use `server_counters`")]
#[must_use]
pub fn counters() -> Vec<(&'static str, &'static str, u64)> {
    // Start with an empty state, so that every counter is listed even if no server is running.
    let mut states = vec![ServerState::default()];
    states.extend(SERVERS.locked().iter().filter_map(WeakServerState::upgrade));
    let mut totals = BTreeMap::new();
    for (protocol, name, value) in states.iter().flat_map(state_counters).chain(process_counters()) {
        *totals.entry((protocol, name)).or_default() += value;
    }
    totals.into_iter().map(|((protocol, name), value)| (protocol, name, value)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use crate::{Adaptors, ServerCounterPlugin, server_counters};

    #[derive(Default)]
    struct Hits(AtomicU64);

    inventory::submit! { ServerCounterPlugin::new("toy", |state| vec![("hits", state.get::<Hits>().0.load(Relaxed))]) }

    #[test]
    fn counters_are_summed_over_all_servers() {
        let servers = [2, 3].map(|hits| {
            let adaptors = Adaptors::collect().expect("registry");
            adaptors.state().get::<Hits>().0.store(hits, Relaxed);
            adaptors
        });
        assert!(super::counters().contains(&("toy", "hits", 5)));
        assert!(server_counters(servers[0].state()).contains(&("toy", "hits", 2)));
    }
}
