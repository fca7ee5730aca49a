//! Counts the messages that the adaptor drops, or does not send to a subscriber whose filter they match.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use framegate_adaptor_api::ServerState;

pub(crate) const HELP: &[(&str, &str)] = &[
    ("skipped_too_large", "Messages above the Maximum Packet Size of a subscriber."),
    ("skipped_unnamed", "Messages of other protocols whose key is not a valid MQTT topic."),
    ("skipped_forbidden", "Messages that matched a wildcard of a subscriber who may not read their topic."),
    ("skipped_refused", "Messages that a subscriber refused with an error code in PUBACK or PUBREC."),
    ("dropped_forbidden", "Forbidden publishes and wills that were dropped without telling the client."),
];

/// The reason for skipping a message, in the order of [`HELP`].
#[derive(Clone, Copy)]
pub(crate) enum Skipped {
    TooLarge,
    Unnamed,
    Forbidden,
    Refused,
    ForbiddenPublish,
}

#[derive(Default)]
pub(crate) struct Counters([AtomicU64; HELP.len()]);

impl Counters {
    pub(crate) fn count(&self, reason: Skipped) {
        self.0[reason as usize].fetch_add(1, Relaxed);
    }
}

pub(crate) fn read(state: &ServerState) -> Vec<(&'static str, u64)> {
    let counters = state.get::<Counters>();
    HELP.iter().zip(&counters.0).map(|((name, _), count)| (*name, count.load(Relaxed))).collect()
}
