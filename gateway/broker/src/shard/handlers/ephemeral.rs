//! Delivers ephemeral events, which reach only the current subscribers and are never logged.
//!
//! Most subscribers read them from their watch's ring buffer, within the budget of all rings. Others subscribe
//! through a session or a transient queue, which takes an event as a transient message while its consumer keeps up.

use framegate_frame::Frame;

use super::publish::{PublishOutcome, build_envelope};
use super::{Shard, enqueue, overflow, session, trace};
use crate::limits::{EPHEMERAL_BACKLOG_BYTES_MAX, EPHEMERAL_BACKLOG_MAX};
use crate::metrics::add_in_pass;
use crate::topology::Targets;
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::request::Publish;

pub(super) fn publish(
    shard: &mut Shard,
    vhost: &Name,
    publish: &Publish,
    targets: &mut Targets,
) -> PublishOutcome {
    let envelope = build_envelope(publish, shard.ctx.now.wall_ms);
    let frame = &publish.frame;
    add_in_pass(&shard.ctx.shared.metrics.published, 1);
    add_in_pass(&shard.ctx.shared.metrics.published_bytes, frame.as_bytes().len() as u64);

    shard.queues.remove_stale_targets(targets);
    targets.queues.retain(|queue| shard.consumers.active_count(*queue) > 0 && has_room(shard, *queue, frame));
    targets.sessions.retain(|queue| has_room(shard, *queue, frame));

    let mut outcome = PublishOutcome::default();
    outcome.published.routed = !targets.is_empty();
    for &queue in &targets.queues {
        enqueue::deliver_or_enqueue(shard, queue, &mut envelope.clone(), frame, None);
        outcome.published.queues += 1;
    }
    session::distribute(shard, &envelope, frame, None, targets, &mut outcome);
    trace::on_broadcast(shard, &envelope, targets);
    shard.topics.push_ephemeral(vhost.clone(), envelope, frame.clone(), &shard.topology, &shard.ctx.shared);
    outcome
}

/// Returns whether a queue's backlog is short, and the event would displace no other message.
fn has_room(shard: &Shard, queue: QueueId, frame: &Frame) -> bool {
    let Some(state) = shard.log.queue(queue) else { return false };
    state.count < EPHEMERAL_BACKLOG_MAX
        && state.bytes < EPHEMERAL_BACKLOG_BYTES_MAX
        && !shard.queues.exceeds_limit(queue, 1, overflow::data_bytes(frame).into(), &shard.log)
}
