//! Routes rejected, expired and overflowing messages to their queue's dead-letter exchange.

use std::cell::Cell;

use smallvec::SmallVec;

use super::{Shard, bodies, enqueue, group, job, overflow, publish, removal, restrictions, undeliverable};
use crate::metrics::Metrics;
use crate::record::SeqSet;
use crate::routing::{RoutingInput, Targets};
use crate::shard::queue::death_history::{is_cycle, is_death_header, visit_death_headers};
use crate::shard::queue::{AcceptedTargets, DeadLetter};
use crate::state::{QueueState, TopicState, is_group};
use crate::types::arguments::{DEAD_LETTERS_TO_QUEUE, RETAINS_EXHAUSTED};
use crate::types::definition::HeaderValue;
use crate::types::headers;
use crate::types::ids::{QueueId, Seq, TopicId};
use crate::types::message::DeathReason;
use crate::types::properties::{Overflow, QueueProperties, RETAINING_DELIVERY_LIMIT};
use crate::types::removal::RemovalReason;

/// The error for a dead letter that cannot be routed or stored until its frame is read into memory.
struct NeedsFrame;

/// Dead-letters messages that are no longer in the delivery order, or discards them if there is no target.
///
/// A message leaves its queue in the same block that stores its copies. If its body must be read first,
/// both happen later.
pub(super) fn handle(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: DeathReason) {
    if is_group(id) {
        return group::dead_letter(shard, id, seqs, reason);
    }
    let Some(properties) = shard.log.properties(id) else { return };
    let retains = || restrictions::applies(shard, id, RETAINS_EXHAUSTED);
    let is_retained = reason == DeathReason::DeliveryLimit && retains();
    if properties.dead_letter_exchange.is_none() {
        return if is_retained { retain(shard, id, seqs) } else { discard(shard, id, seqs, reason) };
    }
    // The declared target of such a queue is only for exhausted messages, but a policy's is for rejected ones too.
    let declares_target = |state: &QueueState| state.spec.properties.dead_letter_exchange.is_some();
    if reason == DeathReason::Rejected && shard.log.queue(id).is_some_and(declares_target) && retains() {
        return discard(shard, id, seqs, reason);
    }
    let is_undeliverable = reason == DeathReason::Undeliverable;
    let at_least_once = is_retained || (properties.dead_letters_at_least_once() && !is_undeliverable);
    let now_ms = shard.ctx.now.wall_ms;
    let mut finished = Vec::new();
    for seq in seqs.iter() {
        let Some(mut dead_letter) = DeadLetter::stored(id, seq, reason, &shard.log, &shard.bodies, now_ms)
        else {
            continue;
        };
        if is_retained
            && let Some(slot) = shard.log.queue(id).and_then(|state| state.slots.get(seq.0))
            && let Some(death) = dead_letter.envelope.deaths.first_mut()
        {
            death.count += u64::from(slot.attempts).saturating_sub(1);
        }
        let mut accepted =
            shard.queues.get(id).filter(|_| at_least_once).map(|queue| queue.accepted_targets(seq));
        match (send(shard, dead_letter, accepted.as_mut()), accepted) {
            (Err(NeedsFrame), _) => {
                if let Some(queue) = shard.queues.get_mut(id) {
                    queue.await_body(seq, reason);
                }
                bodies::load(shard, id);
            }
            (Ok(RemovalReason::DeadLettered), _) => finished.push((RemovalReason::DeadLettered, seq)),
            (Ok(_), Some(accepted)) => {
                if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) {
                    queue.defer_dead_letter(state, seq, reason, accepted, &mut shard.ctx);
                }
            }
            (Ok(_), None) if is_undeliverable => {
                undeliverable::requeue_for_others(shard, id, &SeqSet::one(seq));
            }
            (Ok(failure), None) => finished.push((failure, seq)),
        }
    }
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, finished.len() as u64);
    for run in finished.chunk_by(|a, b| a.0 == b.0) {
        let seqs = SeqSet::from_unsorted(run.iter().map(|(_, seq)| *seq).collect());
        job::note_dropped(shard, id, &seqs, reason);
        removal::remove(shard, id, &seqs, run[0].0);
    }
}

/// Returns the default delivery limit of a queue that retains exhausted messages, if one of `seqs` exceeds it.
pub(super) fn default_limit(shard: &Shard, state: &QueueState, seqs: &SeqSet) -> Option<u32> {
    let exceeds = |seq: Seq| {
        state.slots.get(seq.0).is_some_and(|slot| u32::from(slot.attempts) > RETAINING_DELIVERY_LIMIT)
    };
    // The mark is slower to look up, so it is checked last.
    (seqs.iter().any(exceeds) && restrictions::applies(shard, state.id, RETAINS_EXHAUSTED))
        .then_some(RETAINING_DELIVERY_LIMIT)
}

/// Withholds exhausted messages until a policy gives their queue a dead-letter exchange.
fn retain(shard: &mut Shard, id: QueueId, seqs: &SeqSet) {
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) else { return };
    for seq in seqs.iter() {
        let accepted = queue.accepted_targets(seq);
        queue.defer_dead_letter(state, seq, DeathReason::DeliveryLimit, accepted, &mut shard.ctx);
    }
}

/// Removes messages that have no dead-letter target. Undeliverable ones are requeued instead.
fn discard(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let counted_as = match reason {
        DeathReason::Rejected => RemovalReason::Rejected,
        DeathReason::Expired => RemovalReason::Expired,
        DeathReason::MaxLen => RemovalReason::MaxLength,
        DeathReason::DeliveryLimit => RemovalReason::DeliveryLimit,
        DeathReason::Undeliverable => return undeliverable::requeue_for_others(shard, queue, seqs),
    };
    job::note_dropped(shard, queue, seqs, reason);
    removal::remove(shard, queue, seqs, counted_as);
}

/// Continues with the dead letters that were waiting for their bodies.
pub(super) fn on_bodies_read(shard: &mut Shard, id: QueueId) {
    let Some(queue) = shard.queues.get_mut(id) else { return };
    for (seq, reason) in queue.take_loaded_dead_letters(&shard.bodies) {
        handle(shard, id, &SeqSet::one(Seq(seq)), reason);
    }
}

/// Retries the dead letters that a target has not accepted yet, if a retry is due.
pub(super) fn retry_deferred(shard: &mut Shard, id: QueueId) {
    let Some(round) = shard.queues.get_mut(id).and_then(|queue| queue.take_retry_round(&mut shard.ctx))
    else {
        return;
    };
    for (seq, reason) in round {
        if let Some(queue) = shard.queues.get_mut(id) {
            queue.end_withholding(1);
        }
        handle(shard, id, &SeqSet::one(Seq(seq)), reason);
    }
    shard.queues.mark_dirty(id);
}

/// Dead-letters a publish that a full queue rejected. Its frame is always in memory.
pub(super) fn send_rejected(shard: &mut Shard, dead_letter: DeadLetter) {
    let _ = send(shard, dead_letter, None);
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, 1);
}

/// Returns the targets of a dead letter, or `None` if its exchange does not exist.
fn route(shard: &Shard, dead_letter: &DeadLetter) -> Result<Option<Targets>, NeedsFrame> {
    let DeadLetter { vhost, envelope, frame, .. } = dead_letter;
    if envelope.exchange.is_empty()
        && shard.topology.current().queue(vhost, envelope.key()).is_none()
        && restrictions::applies(shard, dead_letter.source, DEAD_LETTERS_TO_QUEUE)
    {
        return Ok(None);
    }
    let is_frame_missing = Cell::new(false);
    let frame = || {
        is_frame_missing.set(frame.is_none());
        frame.as_ref()
    };
    let visit_headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
        let Some(frame) = frame() else { return };
        shard.ctx.shared.headers.read_on_shard(frame, &mut |name, value| {
            if !is_death_header(name) {
                visit(name, value);
            }
        });
        visit_death_headers(&envelope.deaths, visit);
    };
    let property = |property| headers::property(frame()?, property);
    let input = RoutingInput {
        keys: &envelope.keys,
        headers: &visit_headers,
        property: &property,
        delayed: false,
        from_engine: false,
    };
    let mut targets = Targets::default();
    match shard.topology.current().route_message(vhost, &envelope.exchange, &input, &mut targets) {
        Err(_) => Ok(None),
        Ok(_) if is_frame_missing.get() => Err(NeedsFrame),
        Ok(_) => Ok(Some(targets)),
    }
}

/// Sends a dead letter. Returns `DeadLettered`, or the reason why that failed.
///
/// Without `accepted`, one target is enough. With it, every target must accept the message, and those that do
/// are recorded there.
fn send(
    shard: &mut Shard,
    dead_letter: DeadLetter,
    accepted: Option<&mut AcceptedTargets>,
) -> Result<RemovalReason, NeedsFrame> {
    let Some(mut targets) = route(shard, &dead_letter)? else { return Ok(RemovalReason::NoRoute) };
    let had_queues = !targets.queues.is_empty();
    targets.queues.retain(|id| {
        shard.log.queue(*id).is_some_and(|state| !is_cycle(&state.spec.name, &dead_letter.envelope.deaths))
    });
    if dead_letter.frame.is_none() && dead_letter.needs_frame(&targets, &shard.log) {
        return Err(NeedsFrame);
    }
    // Record the gap for subscribers that resume later. `distribute` does this too, but not every dead letter
    // reaches it.
    if targets.watches.is_empty() {
        shard.topics.note_unretained(&dead_letter.vhost, &dead_letter.envelope, &targets, &mut shard.log);
    }
    // Live subscribers (`watches`) store nothing and sessions may not, so they do not satisfy at-least-once.
    let has_subscribers = !targets.watches.is_empty() || !targets.sessions.is_empty();
    let has_other_target = !targets.topics.is_empty() || (accepted.is_none() && has_subscribers);
    if targets.queues.is_empty() && !has_other_target {
        Metrics::add(&shard.ctx.shared.metrics.unroutable, u64::from(accepted.is_none()));
        return Ok(if had_queues { RemovalReason::DeadLetterCycle } else { RemovalReason::NoRoute });
    }
    let is_done = match accepted {
        Some(accepted) => store_in_remaining(shard, dead_letter, targets, accepted),
        None => store(shard, dead_letter, &targets).len() < targets.queues.len() || has_other_target,
    };
    Ok(if is_done { RemovalReason::DeadLettered } else { RemovalReason::TargetFull })
}

/// Stores a dead letter in the targets that lack it. Returns whether all of them now have it.
///
/// An implicit topic that the default exchange falls back to receives a copy, but cannot replace the missing
/// queue: any reader can create one.
fn store_in_remaining(
    shard: &mut Shard,
    dead_letter: DeadLetter,
    mut targets: Targets,
    accepted: &mut AcceptedTargets,
) -> bool {
    let is_implicit = |id: &TopicId| {
        let topic = shard.log.logged().topic(*id);
        dead_letter.envelope.exchange.is_empty() && topic.is_some_and(TopicState::is_implicit)
    };
    if targets.queues.is_empty() && targets.topics.iter().all(is_implicit) {
        if !accepted.implicit_topics && !accepted.topics {
            store(shard, dead_letter, &targets);
        }
        // A topic that is declared or bound later needs its own copy.
        (accepted.implicit_topics, accepted.topics) = (true, false);
        return false;
    }
    targets.queues.retain(|queue| !accepted.queues.contains(queue));
    if accepted.topics || accepted.implicit_topics {
        targets.topics.retain(|id| !accepted.topics && !is_implicit(id));
        targets.watches.clear();
        targets.sessions.clear();
    }
    let mut to_retry = store(shard, dead_letter, &targets);
    // A queue that dead-letters what it rejects would do so again on every retry.
    let forwards = |p: &QueueProperties| {
        p.overflow == Overflow::RejectPublishDeadLetter && p.dead_letter_exchange.is_some()
    };
    to_retry.retain(|queue| !shard.log.properties(*queue).is_some_and(forwards));
    accepted.queues.extend(targets.queues.iter().filter(|queue| !to_retry.contains(queue)));
    accepted.topics |=
        !targets.topics.is_empty() || !targets.watches.is_empty() || !targets.sessions.is_empty();
    to_retry.is_empty()
}

/// Stores a dead letter in its targets, and returns the queues that rejected it.
fn store(shard: &mut Shard, dead_letter: DeadLetter, targets: &Targets) -> SmallVec<[QueueId; 2]> {
    let DeadLetter { vhost, envelope, frame, mut body, len, .. } = dead_letter;
    if let Some(frame) = frame {
        return publish::distribute(shard, &vhost, envelope, &frame, body, targets).rejected_by;
    }
    let mut rejected_by = SmallVec::new();
    for &queue in &targets.queues {
        if overflow::rejects_by_length(shard, queue) {
            rejected_by.push(queue);
        } else {
            (_, _, body) = enqueue::enqueue(shard, queue, &mut envelope.clone(), None, body, len);
        }
    }
    rejected_by
}
