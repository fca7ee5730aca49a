//! Remembers the messages that a session had sent when their event was removed, until its client returns.
//!
//! The client may hold state for them, which only the protocol can end.

use super::{Shard, save_with};
use crate::state::QueueState;
use crate::types::definition::QueueSpec;
use crate::types::ids::{QueueId, Seq};
use crate::types::name::Name;

/// The suffix is the version of this argument's format.
const ARGUMENT: &str = "framegate.removed.1";
/// The most messages that a client has in flight.
const POSITIONS_MAX: usize = 4096;

/// Notes those of `seqs` that a session has sent. Must precede their removal.
pub(in crate::shard::handlers) fn note(shard: &mut Shard, id: QueueId, seqs: impl Iterator<Item = Seq>) {
    let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get(id)) else { return };
    let mut positions = list(state);
    positions.extend(seqs.filter(|seq| queue.is_sent_by_session(state, seq.0)));
    save_with(shard, id, &positions[positions.len().saturating_sub(POSITIONS_MAX)..]);
}

pub(super) fn list(state: &QueueState) -> Vec<Seq> {
    decode(&state.spec)
}

fn decode(spec: &QueueSpec) -> Vec<Seq> {
    let text = spec.properties.argument(ARGUMENT);
    let positions: Option<Vec<u64>> = text.and_then(|text| serde_json::from_str(text).ok());
    positions.into_iter().flatten().map(Seq).collect()
}

pub(super) fn encode(positions: &[Seq], spec: &mut QueueSpec) {
    if !positions.is_empty() {
        let list = serde_json::Value::from_iter(positions.iter().map(|seq| seq.0));
        spec.properties.arguments.push((Name::from_static(ARGUMENT), list.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_positions_format_1_loads() {
        let fixture = include_str!("../../../../../../tests/compat/formats/session-removed.json");
        let (name, text): (String, String) = serde_json::from_str(fixture).unwrap();
        let mut stored = QueueSpec::default();
        stored.properties.arguments.push((Name::new(&name).unwrap(), text));
        assert_eq!(decode(&stored), [Seq(7), Seq(9)]);
        let mut written = QueueSpec::default();
        encode(&[Seq(7), Seq(9)], &mut written);
        assert_eq!(written, stored);
    }
}
