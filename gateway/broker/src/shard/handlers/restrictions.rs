//! Keeps the [marks](Mark) of queues.
//!
//! A transient queue has them in its properties. Those of a durable queue are not part of its stored definition:
//! each is the key `NAME/QUEUE` of the key-value store.

use super::{Shard, kv};
use crate::invariant::Invariant as _;
use crate::shard::ids::is_volatile;
use crate::types::ids::QueueId;
use crate::types::kv::{ScopedKey, WriteBatch};
use crate::types::marks::{Mark, QueueMarks};
use crate::types::name::Name;

const NAMESPACE: &str = "framegate.restrictions";
/// The marks that are stored, and their names.
const STORED: [(Mark, &str); 6] = [
    (Mark::DeadLettersToQueue, "framegate.dead-letters-to-queue"),
    (Mark::NoTopicEvents, "framegate.no-topic-events"),
    (Mark::PolicyExempt, "framegate.policy-exempt"),
    (Mark::RetainsExhausted, "framegate.retains-exhausted"),
    (Mark::LimitedIfDeadLettering, "framegate.limited-if-dead-lettering"),
    (Mark::LimitedByDefault, "framegate.limited-by-default"),
];

/// Returns whether a queue has a mark.
pub(super) fn applies(shard: &Shard, queue: QueueId, mark: Mark) -> bool {
    shard.log.queue(queue).is_some_and(|state| match is_volatile(queue) {
        true => state.spec.properties.marks.contains(mark),
        false => STORED
            .iter()
            .any(|(stored, name)| *stored == mark && is_stored(shard, &state.vhost, &state.spec.name, name)),
    })
}

/// Replaces the stored marks of a queue that is created or deleted.
pub(super) fn store(shard: &mut Shard, vhost: &Name, queue: &Name, marks: QueueMarks) {
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(NAMESPACE));
    for (mark, name) in STORED {
        match (marks.contains(mark), is_stored(shard, vhost, queue, name)) {
            (true, false) => batch.put(&format!("{name}/{queue}"), b"1".as_slice()),
            (false, true) => batch.delete(&format!("{name}/{queue}")),
            _ => {}
        }
    }
    for write in batch.into_parts().0 {
        if let Some(write) = write.ok().invariant("a queue name fits a key") {
            kv::write(shard, write, None);
        }
    }
}

fn is_stored(shard: &Shard, vhost: &Name, queue: &Name, mark: &str) -> bool {
    let namespace = Name::from_static(NAMESPACE);
    let key = format!("{mark}/{queue}").into();
    shard.log.logged().kv.id(&ScopedKey { vhost: vhost.clone(), namespace, key }).is_some()
}
