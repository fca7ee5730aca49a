//! The tracing hooks of the other handlers. Each starts with a test that fails unless a message is traced.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::Shard;
use super::publish::PublishOutcome;
use crate::access::Principal;
use crate::record::{SeqSet, Settled};
use crate::shard::command::RoutedPublish;
use crate::topology::Targets;
use crate::trace::{Destination, Operation, Share, error_type};
use crate::types::backlog::{is_backlog, is_pattern};
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, Offset, QueueId, Seq, TopicId};
use crate::types::internal::QueueRole;
use crate::types::job::JobId;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::problem::Reason;
use crate::types::removal::RemovalReason;
use crate::types::request::NewJob;
use crate::types::route::ROUTE_LABEL_PREFIX;

#[inline]
pub(super) fn begin_publish(shard: &mut Shard, vhost: &Name, routed: &RoutedPublish) {
    if let Some(share) = routed.trace {
        begin(shard, share, vhost, &routed.publish.frame);
    }
}

#[inline]
pub(super) fn end_publish(
    shard: &mut Shard,
    routed: &RoutedPublish,
    result: &Result<PublishOutcome, BrokerError>,
) {
    if shard.traces.is_active() {
        let gate = match result {
            Ok(outcome) if outcome.is_unroutable => Err(Reason::Unroutable.as_str()),
            Ok(outcome) if outcome.rejected_by.is_empty() => Ok(outcome.gate),
            Ok(_) => Err("queue_full"),
            Err(error) => Err(error_type(error)),
        };
        end(shard, Destination::of_publish(&routed.publish), gate);
    }
}

/// Begins the publish span of a job. The caller passes the result to [`end_push`].
#[inline]
pub(super) fn begin_push(
    shard: &mut Shard,
    principal: &Principal,
    vhost: &Name,
    job: &NewJob,
) -> Option<Destination> {
    let share = shard.ctx.shared.admit_trace(principal, &job.frame)?;
    begin(shard, share, vhost, &job.frame);
    Some(Destination::new(&job.queue))
}

#[inline]
pub(super) fn end_push(shard: &mut Shard, traced: Option<Destination>, result: &Result<JobId, BrokerError>) {
    if let Some(queue) = traced {
        if let Ok(id) = result {
            shard.traces.set_job_id(id);
        }
        let gate = result.as_ref().map(|_| shard.log.last_lsn()).map_err(error_type);
        end(shard, queue, gate);
    }
}

#[cold]
fn begin(shard: &mut Shard, share: Share, vhost: &Name, frame: &Frame) {
    if let Some(trace) = shard.ctx.shared.start_trace(share, vhost, frame) {
        shard.traces.enter_new(trace);
    }
}

#[cold]
fn end(shard: &mut Shard, destination: Destination, gate: Result<Lsn, &'static str>) {
    match gate {
        Ok(gate) if gate > shard.log.durable_lsn() => {
            shard.traces.record_until(gate, Operation::Publish, destination, &shard.ctx);
        }
        _ => shard.traces.record(Operation::Publish, &destination, gate.err(), &shard.ctx),
    }
    shard.traces.leave(None);
}

/// Records one span for all live subscribers. It precedes the event's append, for whose sync they wait.
#[inline]
pub(super) fn on_broadcast(shard: &mut Shard, envelope: &Envelope, targets: &Targets) {
    if shard.traces.is_active() && !targets.watches.is_empty() {
        let topic = Destination::new(envelope.key());
        if targets.topics.is_empty() {
            shard.traces.record(Operation::Broadcast, &topic, None, &shard.ctx);
        } else {
            shard.traces.record_until(
                Lsn(shard.log.last_lsn().0 + 1),
                Operation::Broadcast,
                topic,
                &shard.ctx,
            );
        }
    }
}

/// Precedes the enqueueing of a message. Users do not know internal queues, so the routing key stands for those.
#[inline]
pub(super) fn on_enqueue(shard: &mut Shard, queue: QueueId, envelope: &Envelope) {
    if shard.traces.is_active()
        && let Some(state) = shard.log.queue(queue)
    {
        let name = if state.role == QueueRole::Client { state.spec.name.as_str() } else { envelope.key() };
        shard.traces.add_copy((queue, Seq(state.slots.next())), || Destination::new(name), &shard.ctx);
    }
}

/// Starts the wait of an event in each consumer group of its topic.
#[inline]
pub(super) fn on_append(shard: &mut Shard, topic: TopicId, offset: Offset, envelope: &Envelope) {
    if !shard.traces.is_active() {
        return;
    }
    for &id in shard.groups.of_topic(topic) {
        let Some(spec) = shard.log.logged().group(id).map(|group| &group.spec) else { continue };
        let name = if is_pattern(&spec.topic) || is_backlog(&spec.topic) {
            envelope.key()
        } else {
            spec.topic.as_str()
        };
        shard.traces.add_copy((id, Seq(offset.0)), || Destination::of_group(name, &spec.name), &shard.ctx);
    }
}

/// Starts a delivery span. A route may return the message untouched, so its lease is part of the wait.
#[inline]
pub(super) fn on_delivered(shard: &mut Shard, queue: QueueId, seq: Seq, connection: ConnectionId) {
    if shard.traces.has_copies() && !shard.route_pulls.contains(connection) {
        shard.traces.start_delivery((queue, seq), &shard.ctx);
    }
}

/// Records that the route or move with this connection forwards the active message.
#[inline]
pub(super) fn on_forwarded(shard: &Shard, connection: ConnectionId, target: &Name) {
    if shard.traces.is_active() {
        let route =
            shard.outboxes.peer(connection).and_then(|peer| peer.label.strip_prefix(ROUTE_LABEL_PREFIX));
        let operation = route.map_or(Operation::Move, |name| Operation::Route { name });
        shard.traces.record(operation, &Destination::new(target), None, &shard.ctx);
    }
}

/// Ends the deliveries that have failed. An acknowledged one ends when its message is removed.
#[inline]
pub(super) fn on_failed(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, error: &'static str) {
    if shard.traces.has_copies() {
        shard.traces.fail_deliveries(queue, seqs, error, &shard.ctx);
    }
}

#[inline]
pub(super) fn on_removed(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: RemovalReason) {
    if shard.traces.has_copies() {
        let is_discarded =
            !matches!(reason, RemovalReason::Acked | RemovalReason::Moved | RemovalReason::DeadLettered);
        shard.traces.remove(queue, seqs, is_discarded.then(|| reason.as_str()), &shard.ctx);
    }
}

/// Ends the spans of a route's copy of an event that its filter does not match.
#[inline]
pub(super) fn on_filtered(shard: &mut Shard, queue: QueueId, seq: Seq) {
    if shard.traces.has_copies() {
        shard.traces.remove(queue, &SeqSet::one(seq), Some(Reason::Filtered.as_str()), &shard.ctx);
    }
}

#[inline]
pub(super) fn on_group_settled(shard: &mut Shard, group: QueueId, seqs: &SeqSet, outcome: Settled) {
    if shard.traces.has_copies() {
        let error = match outcome {
            Settled::Acked | Settled::Skipped | Settled::DeadLettered => None,
            Settled::Expired => Some("expired"),
            Settled::Dropped | Settled::DroppedNested | Settled::Damaged => Some("dropped"),
        };
        shard.traces.remove(group, seqs, error, &shard.ctx);
    }
}
