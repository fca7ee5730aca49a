//! Moves a group's failed events to its dead-letter topic.
//!
//! An event that is itself a dead letter (a *nested* one) is dropped rather than moved again. A group with a
//! [store](super::dead_letter_store) keeps such an event there, and all others if it has no dead-letter topic.

use framegate_frame::{Frame, Limits};

use super::bodies::load_bodies;
use super::dead_letter_store::{self, store_of};
use super::settlement::settle;
use crate::access::webhook_of_group;
use crate::invariant::Invariant as _;
use crate::metrics::Metrics;
use crate::record::{Body, SeqSet, Settled};
use crate::shard::group::{Group, GroupView};
use crate::shard::handlers::{Shard, publish, topic};
use crate::shard::queue::death_history::record_death;
use crate::types::backlog::{is_backlog, with_source_topic};
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::message::DeathReason;
use crate::types::name::Name;

/// The delay before an event is delivered again because its dead-letter topic could not be created.
const NO_TARGET_RETRY_MS: u64 = 5000;

/// Schedules events for dead-lettering. Each moves once its body is cached, because the target topic's
/// subscribers need the frame.
pub(crate) fn dead_letter(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let Some(stored) = shard.log.logged().group(id) else { return };
    let Some((group, queue)) =
        shard.groups.get_mut(id).zip(shard.queues.get_mut(id)).invariant("a stored group is active")
    else {
        return;
    };
    for seq in seqs.iter().filter(|seq| stored.is_unsettled(seq.0)) {
        queue.withhold(group.add_dead_letter(seq.0, reason).into());
    }
    flush_dead_letters(shard, id);
}

/// Handles one batch of pending dead letters. Each copy is in the same block as the settlement of its
/// original.
pub(super) fn flush_dead_letters(shard: &mut Shard, id: QueueId) {
    let Some(pending) = shard.groups.get(id).map(Group::pending_dead_letters) else { return };
    if pending.is_empty() {
        return;
    }
    let store = shard.log.logged().group(id).and_then(store_of);
    let mut moved = SeqSet::default();
    let mut nested = SeqSet::default();
    let mut dropped = SeqSet::default();
    let mut needs_bodies = false;
    for (offset, reason) in pending {
        let Some(view) = GroupView::new(shard.log.logged(), id) else { return };
        let is_nested = shard.groups.is_dead_letter(view.topic, offset);
        let has_topic = view.group.spec.dead_letter_topic.is_some();
        let store = store.as_ref().filter(|_| is_nested || !has_topic);
        if is_nested && store.is_none() {
            nested.push(Seq(offset));
        } else if (has_topic || store.is_some()) && !shard.bodies.contains(id, offset) {
            needs_bodies = true;
            continue;
        } else {
            let copied = match store {
                Some(store) => dead_letter_store::append(shard, id, offset, reason, store),
                None => publish_copy(shard, id, offset, reason),
            };
            match copied {
                Some(Ok(())) => _ = moved.push(Seq(offset)),
                Some(Err(error)) => retry_later(shard, id, offset, &error),
                None => _ = dropped.push(Seq(offset)),
            }
        }
        if let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) {
            queue.end_withholding(group.remove_dead_letter(offset).into());
        }
    }
    settle(shard, id, &moved, Settled::DeadLettered);
    settle(shard, id, &nested, Settled::DroppedNested);
    settle(shard, id, &dropped, Settled::Dropped);
    if let Some(store) = &store {
        dead_letter_store::trim(shard, id, store);
    }
    if needs_bodies {
        load_bodies(shard, id, None);
    }
}

/// Dead-letters the unsettled events below `first`, which have reached their topic's age limit. Each uses one unit of
/// `budget`. Returns the offset below which the topic may be truncated.
///
/// The caller must then call `on_retention`, which ends the retries of these events.
pub(crate) fn dead_letter_expired(
    shard: &mut Shard,
    topic: TopicId,
    first: Offset,
    budget: &mut usize,
) -> Offset {
    let ids = shard.groups.of_topic(topic).to_vec();
    ids.into_iter().filter_map(|id| expire_below(shard, id, first.0, budget)).min().map_or(first, Offset)
}

/// Settles a group's events below `end`, oldest first. Returns the offset at which the next sweep must continue.
fn expire_below(shard: &mut Shard, id: QueueId, end: u64, budget: &mut usize) -> Option<u64> {
    loop {
        let GroupView { group, topic } = GroupView::new(shard.log.logged(), id)?;
        let offset = group.floor();
        // A topic that is over its own size limits cannot wait for reads, and loses the events.
        if offset >= end
            || group.spec.dead_letter_topic.is_none()
            || topic.own_retention().is_too_large(topic.bytes, topic.count)
        {
            return None;
        }
        let unsettled = (offset..end).filter(|offset| group.is_unsettled(*offset));
        if *budget == 0
            || (!shard.bodies.contains(id, offset) && shard.bodies.read(id, unsettled, &shard.log))
        {
            return Some(offset);
        }
        *budget -= 1;
        let frame = shard.bodies.frame(id, offset)?;
        let outcome = if shard.groups.get(id)?.is_filtered_out(&topic.envelope(Offset(offset)), frame) {
            Settled::Skipped
        } else if shard.groups.is_dead_letter(topic, offset) {
            Settled::DroppedNested
        } else {
            // If the dead-letter topic cannot be created, retention reports the events as lost.
            publish_copy(shard, id, offset, DeathReason::Expired)?.ok()?;
            Settled::DeadLettered
        };
        settle(shard, id, &SeqSet::one(Seq(offset)), outcome);
    }
}

/// Keeps an event in its group, where it can fail again once there is room for the dead-letter topic.
fn retry_later(shard: &mut Shard, id: QueueId, offset: u64, error: &BrokerError) {
    if let BrokerError::Limit { what, max } = *error {
        shard.ctx.shared.refusals.record(what, max);
    }
    if let (Some(group), Some(queue)) = (shard.groups.get_mut(id), shard.queues.get_mut(id)) {
        let due_ms = shard.ctx.now.wall_ms + NO_TARGET_RETRY_MS;
        queue.withhold(group.retry_at(offset, due_ms, &mut shard.ctx).into());
    }
}

/// Publishes an event to the group's dead-letter topic, creating the topic if necessary. Returns `None` if
/// the group has no such topic, and an error if it cannot be created.
fn publish_copy(
    shard: &mut Shard,
    id: QueueId,
    offset: u64,
    reason: DeathReason,
) -> Option<Result<(), BrokerError>> {
    let GroupView { group, topic: source } = GroupView::new(shard.log.logged(), id)?;
    let target_name = group.spec.dead_letter_topic.clone()?;
    let vhost = group.vhost.clone();
    let group_name = group.spec.name.clone();
    let mut body = Some(Body::At(source.entries.get(offset)?.body()));
    let mut frame = shard.bodies.frame(id, offset)?.clone();

    let mut envelope = source.envelope(Offset(offset));
    if is_backlog(&source.spec.name)
        && let Some(named) = with_source_topic(&frame, envelope.key())
        && shard.ctx.shared.check_body(&named).is_ok()
    {
        frame = named;
        body = None;
    }
    if let Some(named) = with_webhook(&frame, &group_name, reason)
        && shard.ctx.shared.check_body(&named).is_ok()
    {
        frame = named;
        body = None;
    }
    let stored_reason = if reason == DeathReason::Disabled { DeathReason::Rejected } else { reason };
    record_death(&mut envelope, &group_name, stored_reason, shard.ctx.now.wall_ms);
    envelope.exchange = Name::from_static(crate::AMQ_TOPIC);
    envelope.keys = smallvec::smallvec![target_name.clone()];
    envelope.attempts = group.attempts(offset).saturating_add(1);

    let spec = TopicSpec { name: target_name, age_ms_max: None, bytes_max: None };
    let target = match topic::find_or_create_for_dead_letter(shard, &vhost, spec) {
        Ok(target) => target,
        Err(error) => return Some(Err(error)),
    };
    // If the exchange does not exist, only the topic receives the event.
    let mut targets = publish::route(shard, &vhost, &envelope, &frame).unwrap_or_default();
    if targets.external.is_empty() && !targets.topics.contains(&target) {
        targets.topics.insert(0, target);
    }
    let outer = shard.traces.enter((id, Seq(offset)));
    publish::distribute_own(shard, &vhost, envelope, &frame, body, &targets, "a dead letter");
    shard.traces.leave(outer);
    shard.traces.on_dead_lettered((id, Seq(offset)), Some(reason.as_str()), &shard.ctx);
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, 1);
    Some(Ok(()))
}

/// Names the webhook that has given up on an event, and the reason, because several can share a dead-letter topic.
/// Returns `None` for another group, or if the frame has no room.
fn with_webhook(frame: &Frame, group: &str, reason: DeathReason) -> Option<Frame> {
    let attributes =
        [("framegatewebhook", Some(webhook_of_group(group)?)), ("framegatereason", Some(reason.as_str()))];
    frame.with_attributes(&attributes, &Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING)).ok()
}
