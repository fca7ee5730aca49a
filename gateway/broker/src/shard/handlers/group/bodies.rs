//! Reads the bodies of a group's events back from the log.

use super::settlement::settle;
use crate::record::{SeqSet, Settled};
use crate::shard::handlers::Shard;
use crate::types::ids::{QueueId, Seq};

/// Requests the bodies that the group needs next. `blocked_on` is an offset that a member is waiting for.
pub(super) fn load_bodies(shard: &mut Shard, id: QueueId, blocked_on: Option<u64>) {
    let (Some(group), Some(stored)) = (shard.groups.get(id), shard.log.logged().group(id)) else { return };
    if !shard.bodies.read(id, group.read_order(stored, blocked_on), &shard.log) {
        shard.bodies.retry_later(id, &mut shard.ctx);
    }
}

/// Settles events whose bodies a repair has discarded.
pub(crate) fn on_bodies_discarded(shard: &mut Shard, id: QueueId, offsets: Vec<Seq>) {
    if let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) {
        for offset in &offsets {
            queue.end_withholding(group.discard(offset.0).into());
        }
    }
    settle(shard, id, &SeqSet::from_unsorted(offsets), Settled::Damaged);
}
