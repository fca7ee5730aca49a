//! Keeps the marks of a queue: the restrictions of its declarer's topic permission, whether it retains
//! exhausted messages or has a default delivery limit, and whether it is exempt from regular policies.
//!
//! A mark arrives as an entry of the queue's arguments. That of a durable queue becomes the key `MARK/QUEUE` of
//! the key-value store, because release 0.1.1 would compare an argument on redeclaration.

use super::{Shard, kv};
use crate::invariant::Invariant as _;
use crate::shard::ids::is_volatile;
use crate::types::arguments::MARKS;
use crate::types::ids::QueueId;
use crate::types::kv::{ScopedKey, WriteBatch};
use crate::types::name::Name;
use crate::types::properties::QueueProperties;

const NAMESPACE: &str = "framegate.restrictions";

/// Returns whether a queue has a mark.
pub(super) fn applies(shard: &Shard, queue: QueueId, mark: &str) -> bool {
    shard.log.queue(queue).is_some_and(|state| match is_volatile(queue) {
        true => state.spec.properties.argument(mark).is_some(),
        false => is_stored(shard, &state.vhost, &state.spec.name, mark),
    })
}

/// Removes the marks from the properties of a new durable queue, and returns them.
pub(super) fn take(properties: &mut QueueProperties) -> Vec<&'static str> {
    let marks = MARKS.into_iter().filter(|mark| properties.argument(mark).is_some()).collect();
    properties.arguments.retain(|(name, _)| !MARKS.contains(&name.as_str()));
    marks
}

/// Replaces the stored marks of a queue that is created or deleted.
pub(super) fn store(shard: &mut Shard, vhost: &Name, queue: &Name, marks: &[&str]) {
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(NAMESPACE));
    for mark in MARKS {
        match (marks.contains(&mark), is_stored(shard, vhost, queue, mark)) {
            (true, false) => batch.put(&format!("{mark}/{queue}"), b"1".as_slice()),
            (false, true) => batch.delete(&format!("{mark}/{queue}")),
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
