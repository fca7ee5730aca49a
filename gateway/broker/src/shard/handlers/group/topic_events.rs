//! Updates a topic's groups when events are appended, become durable, or are removed.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::ordering::release_keys;
use crate::metrics::Metrics;
use crate::record::SeqSet;
use crate::shard::handlers::{Shard, problems};
use crate::state::GroupState;
use crate::types::ids::{Offset, Seq, TopicId};
use crate::types::problem::Reason;
use crate::types::removal::RemovalReason;

/// Caches a new event for the groups that will deliver it soon. The others read it back from the log.
pub(crate) fn on_append(shard: &mut Shard, topic: TopicId, offset: Offset, lsn: Lsn, frame: &Frame) {
    let ids = shard.groups.of_topic(topic);
    if ids.is_empty() {
        return;
    }
    for &id in ids {
        // A resent copy is settled for all groups but one.
        if !shard.log.logged().group(id).is_some_and(|group| group.is_unsettled(offset.0)) {
            continue;
        }
        if let Some(queue) = shard.queues.get_mut(id) {
            queue.activity.count_published(&shard.ctx);
        }
        if shard.groups.get(id).is_some_and(|group| group.should_cache(offset.0)) {
            shard.bodies.insert(id, Seq(offset.0), frame.clone());
        }
    }
    shard.groups.await_durable(topic, lsn, shard.log.open_lsn());
}

/// Schedules dispatch for the groups whose new events are now durable.
pub(crate) fn on_durable(shard: &mut Shard, lsn: Lsn) {
    while let Some(ids) = shard.groups.pop_durable(lsn) {
        for &id in ids {
            shard.queues.mark_dirty(id);
        }
    }
}

/// Advances a topic's groups past the events that retention has removed, and reports the unsettled ones as
/// lost.
pub(crate) fn on_retention(shard: &mut Shard, topic: TopicId) {
    let ids = shard.groups.of_topic(topic).to_vec();
    for id in ids {
        let Some(stored) = shard.log.logged().group(id) else { continue };
        let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) else {
            continue;
        };
        queue.end_withholding(group.discard_below(stored.floor()));
        group.release_keys(0..stored.floor(), stored);
        shard.bodies.remove_below(id, stored.floor());
        shard.traces.discard_below(id, stored.floor(), "retention", &shard.ctx);
        let lost = group.take_unreported_losses(stored);
        if lost > 0 {
            Metrics::add(&shard.ctx.shared.metrics.group_lost, lost);
            problems::on_group_loss(shard, stored, Reason::Retention, None, lost);
            tracing::warn!(group = %stored.spec.name, events = lost, "retention removed unsettled events");
        }
        shard.queues.mark_dirty(id);
    }
}

/// Ends the deliveries and retries of removed events. The record of the removal has settled them.
pub(crate) fn on_removal(shard: &mut Shard, topic: TopicId, offsets: &SeqSet) {
    let ids = shard.groups.of_topic(topic).to_vec();
    for id in ids {
        let Some(floor) = shard.log.logged().group(id).map(GroupState::floor) else { continue };
        let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) else {
            continue;
        };
        queue.end_withholding(group.discard_below(floor));
        shard.bodies.remove_below(id, floor);
        for offset in offsets.runs().iter().flat_map(|(first, len)| floor.max(*first)..first + len) {
            queue.end_withholding(group.discard(offset).into());
            queue.forget_message(offset);
            shard.bodies.remove(id, Seq(offset));
        }
        release_keys(shard, id, offsets);
        shard.traces.remove(id, offsets, Some(RemovalReason::Deleted.as_str()), &shard.ctx);
        shard.queues.mark_dirty(id);
    }
}
