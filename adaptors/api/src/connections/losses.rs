//! Counts and logs what the end of a connection discards.

use super::{Connections, Registration, Severity};
use crate::counter::Counter;
use crate::plugin::counters::Counters;

#[derive(Default)]
pub(super) struct Losses {
    deliveries: Counter,
    wills: Counter,
}

const HELP: &[(&str, &str)] = &[
    (
        "lost_deliveries",
        "Deliveries to a connection with automatic acks that were lost because its session panicked",
    ),
    (
        "dropped_wills",
        "Connections whose last requests, such as a will, were forbidden or never reached the broker",
    ),
];

pub(crate) const LOSS_COUNTERS: Counters = Counters {
    read: |state| {
        // Only the server may create the list, because it sets the range of ids.
        let (deliveries, wills) = state
            .existing::<Connections>()
            .map_or((0, 0), |list| (list.losses.deliveries.get(), list.losses.wills.get()));
        vec![("lost_deliveries", deliveries), ("dropped_wills", wills)]
    },
    help: HELP,
};

impl Registration {
    /// Reports acknowledged deliveries that a session could not encode, because it has panicked.
    pub(crate) fn report_lost_deliveries(&self, count: usize) {
        if count > 0 {
            self.registry.losses.deliveries.add(count as u64);
            let reason = format!("the session panicked, with {count} left to encode");
            let message = "acknowledged deliveries lost";
            self.registry.log.write(Severity::Warning, &self.entry, message, None, Some(&reason));
        }
    }

    /// Reports that a peer has closed, and that its last requests have waited too long for earlier ones.
    pub(crate) fn report_dropped_input(&self) {
        let reason = "the peer closed the connection, and its earlier requests did not finish in time";
        self.registry.log.write(Severity::Warning, &self.entry, "input dropped", None, Some(reason));
    }

    /// Reports that the requests of [`Session::closed`](crate::Session::closed) are discarded.
    pub(crate) fn report_dropped_will(&self, reason: &str) {
        self.registry.losses.wills.increment();
        self.registry.log.write(Severity::Warning, &self.entry, "last will dropped", None, Some(reason));
    }
}
