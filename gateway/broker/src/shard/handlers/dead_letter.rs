//! Routes rejected, expired and overflowing messages to their queue's dead-letter exchange.
//!
//! Routing may need a message's headers, so the message stays in its queue until its body has been read. After a
//! crash, a rejected message can therefore be delivered again.

use std::cell::Cell;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{
    Shard, bodies, define, delayed_exchange, enqueue, lifecycle, overflow, problems, publish, quota,
    restrictions, undeliverable,
};
use crate::metrics::Metrics;
use crate::record::{Record, SeqSet};
use crate::shard::ids::is_volatile;
use crate::shard::queue::death_history::{is_cycle, is_death_header, visit_death_headers};
use crate::shard::queue::{AcceptedTargets, DeadLetter, SavedRoute};
use crate::state::{QueueState, TopicState};
use crate::topology::{RoutingInput, Targets, Topology};
use crate::types::definition::{HeaderValue, QueueProperties};
use crate::types::error::BrokerError;
use crate::types::headers;
use crate::types::ids::{QueueId, Seq, TopicId};
use crate::types::marks::Mark;
use crate::types::message::DeathReason;
use crate::types::properties::RETAINING_DELIVERY_LIMIT;
use crate::types::removal::RemovalReason;

/// What a dead letter has to wait for.
enum Needs {
    /// Its frame, without which it cannot be routed or stored.
    Frame,
    /// Room for its copies in the store's quota.
    Space,
}

/// How the dead letters of one call are sent.
enum Mode {
    /// With the route of an earlier attempt, if any.
    AtMostOnce(Option<Arc<SavedRoute>>),
    AtLeastOnce,
    /// At least once, for an exhausted message that its queue retains.
    Retained,
}

/// Dead-letters a queue's messages, or discards them if there is no target.
///
/// A message leaves its queue in the same block that stores its copies. If its body must be read first,
/// both happen later.
pub(super) fn handle(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let Some(properties) = shard.log.properties(id) else { return };
    let retains = || restrictions::applies(shard, id, Mark::RetainsExhausted);
    let is_retained = reason == DeathReason::DeliveryLimit && retains();
    if properties.dead_letter_exchange.is_none() {
        return if is_retained { retain(shard, id, seqs) } else { discard(shard, id, seqs, reason) };
    }
    // The declared target of such a queue is only for exhausted messages, but a policy's is for rejected ones too.
    let declares_target = |state: &QueueState| state.spec.properties.dead_letter_exchange.is_some();
    if reason == DeathReason::Rejected && shard.log.queue(id).is_some_and(declares_target) && retains() {
        return discard(shard, id, seqs, reason);
    }
    let mode = if is_retained {
        Mode::Retained
    } else if properties.dead_letters_at_least_once() && reason != DeathReason::Undeliverable {
        Mode::AtLeastOnce
    } else {
        Mode::AtMostOnce(None)
    };
    send_all(shard, id, seqs, reason, mode);
}

fn send_all(shard: &mut Shard, id: QueueId, seqs: &SeqSet, reason: DeathReason, mode: Mode) {
    let is_retained = matches!(mode, Mode::Retained);
    let is_undeliverable = reason == DeathReason::Undeliverable;
    let (at_least_once, mut route) = match mode {
        Mode::AtMostOnce(route) => (false, route),
        Mode::AtLeastOnce | Mode::Retained => (true, None),
    };
    let mut finished = Vec::new();
    for seq in seqs.iter() {
        let Some(mut dead_letter) = build(shard, id, seq, reason, route.clone()) else { continue };
        if is_retained
            && let Some(slot) = shard.log.queue(id).and_then(|state| state.slots.get(seq.0))
            && let Some(death) = dead_letter.envelope.deaths.first_mut()
        {
            death.count += u64::from(slot.attempts).saturating_sub(1);
        }
        let mut accepted =
            shard.queues.get(id).filter(|_| at_least_once).map(|queue| queue.accepted_targets(seq));
        let outer = shard.traces.enter((id, seq));
        let sent = send(shard, dead_letter, accepted.as_mut(), true);
        shard.traces.leave(outer);
        match (sent, accepted) {
            (Err(Needs::Frame), _) => {
                if !is_retained && route.is_none() {
                    route = save_route(shard, id);
                }
                if let Some(queue) = shard.queues.get_mut(id) {
                    queue.await_body(seq, reason);
                    if let Some(route) = &route {
                        queue.save_route(seq, Arc::clone(route));
                    }
                }
                bodies::load(shard, id);
            }
            (Ok(RemovalReason::DeadLettered), _) => {
                // A forwarded expiry is not an error: clients such as Celery use it to delay messages.
                let error = (reason != DeathReason::Expired).then(|| reason.as_str());
                shard.traces.on_dead_lettered((id, seq), error, &shard.ctx);
                finished.push((RemovalReason::DeadLettered, seq));
            }
            (Ok(_), Some(accepted)) => park(shard, id, seq, reason, accepted),
            (Ok(_) | Err(Needs::Space), None) if is_undeliverable => {
                undeliverable::requeue_for_others(shard, id, &SeqSet::one(seq));
            }
            (Err(Needs::Space), accepted) => {
                // The queue must not expire with its dead letters.
                shard.queues.touch(id, &mut shard.ctx);
                park(shard, id, seq, reason, accepted.unwrap_or_default());
            }
            (Ok(failure), None) => finished.push((failure, seq)),
        }
    }
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, finished.len() as u64);
    for run in finished.chunk_by(|a, b| a.0 == b.0) {
        let seqs = SeqSet::from_unsorted(run.iter().map(|(_, seq)| *seq).collect());
        lifecycle::note_deaths(shard, id, &seqs, reason);
        lifecycle::remove(shard, id, &seqs, run[0].0);
    }
}

fn build(
    shard: &Shard,
    id: QueueId,
    seq: Seq,
    reason: DeathReason,
    route: Option<Arc<SavedRoute>>,
) -> Option<DeadLetter> {
    DeadLetter::stored(id, seq, reason, route, &shard.log, &shard.bodies, shard.ctx.now.wall_ms)
}

/// Returns the current route of a queue's dead letters.
fn save_route(shard: &mut Shard, id: QueueId) -> Option<Arc<SavedRoute>> {
    define::publish_topology(shard);
    let properties = shard.log.properties(id)?;
    let exchange = properties.dead_letter_exchange.clone()?;
    let key = properties.dead_letter_key.clone();
    Some(Arc::new(SavedRoute { topology: shard.topology.snapshot(), exchange, key }))
}

/// Returns the default delivery limit of a queue that retains exhausted messages, if one of `seqs` exceeds it.
pub(super) fn default_limit(shard: &Shard, state: &QueueState, seqs: &SeqSet) -> Option<u32> {
    let exceeds = |seq: Seq| {
        state.slots.get(seq.0).is_some_and(|slot| u32::from(slot.attempts) > RETAINING_DELIVERY_LIMIT)
    };
    // The mark is slower to look up, so it is checked last.
    (seqs.iter().any(exceeds) && restrictions::applies(shard, state.id, Mark::RetainsExhausted))
        .then_some(RETAINING_DELIVERY_LIMIT)
}

/// Withholds exhausted messages until a policy gives their queue a dead-letter exchange.
fn retain(shard: &mut Shard, id: QueueId, seqs: &SeqSet) {
    for seq in seqs.iter() {
        let Some(accepted) = shard.queues.get(id).map(|queue| queue.accepted_targets(seq)) else { return };
        park(shard, id, seq, DeathReason::DeliveryLimit, accepted);
    }
}

/// Withholds a dead letter for a later attempt. The first attempt logs that, so that it outlasts a restart.
fn park(shard: &mut Shard, id: QueueId, seq: Seq, reason: DeathReason, accepted: AcceptedTargets) {
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) else { return };
    queue.defer_dead_letter(state, seq, reason, accepted, &mut shard.ctx);
    let logged = state.slots.get(seq.0).filter(|slot| !is_volatile(id) && !slot.is_transient());
    if logged.is_some_and(|slot| slot.parked_reason().is_none()) {
        shard.log.append(Record::Park { queue: id, seq, reason });
    }
    // A stored lock would make the job active after a restart.
    lifecycle::unlock(shard, id, &SeqSet::one(seq));
}

/// Removes messages that have no dead-letter target. Undeliverable ones are requeued instead.
fn discard(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let counted_as = match reason {
        DeathReason::Rejected | DeathReason::Disabled => RemovalReason::Rejected,
        DeathReason::Expired => RemovalReason::Expired,
        DeathReason::MaxLen => RemovalReason::MaxLength,
        DeathReason::DeliveryLimit => RemovalReason::DeliveryLimit,
        DeathReason::Undeliverable => return undeliverable::requeue_for_others(shard, queue, seqs),
    };
    lifecycle::note_deaths(shard, queue, seqs, reason);
    lifecycle::remove(shard, queue, seqs, counted_as);
}

/// Continues with the dead letters that were waiting for their bodies.
pub(super) fn on_bodies_read(shard: &mut Shard, id: QueueId) {
    let Some(queue) = shard.queues.get_mut(id) else { return };
    for (seq, reason) in queue.take_loaded_dead_letters(&shard.bodies) {
        let seqs = SeqSet::one(Seq(seq));
        let route = shard.queues.get_mut(id).and_then(|queue| queue.take_route(Seq(seq)));
        // At-least-once delivery follows the current definitions, for as long as they provide it.
        let is_retried = shard.log.properties(id).is_some_and(|properties| {
            properties.dead_letters_at_least_once() && properties.dead_letter_exchange.is_some()
        });
        match route.filter(|_| !is_retried) {
            None => handle(shard, id, &seqs, reason),
            route => send_all(shard, id, &seqs, reason, Mode::AtMostOnce(route)),
        }
    }
}

/// Passes the dead letters that wait for their bodies or for space to the vhost's delay queue, because their own is
/// being deleted. Those that wait for a target end with their queue, as in RabbitMQ, but get a last attempt under a
/// quota.
pub(super) fn hand_over(shard: &mut Shard, id: QueueId) {
    let at_least_once = shard.log.properties(id).is_some_and(QueueProperties::dead_letters_at_least_once);
    let is_queue_only = restrictions::applies(shard, id, Mark::DeadLettersToQueue);
    let has_quota = shard.ctx.shared.space.has_quota();
    let retains = restrictions::applies(shard, id, Mark::RetainsExhausted);
    let Some(queue) = shard.queues.get_mut(id) else { return };
    let mut pending = queue.take_pending_dead_letters();
    for (seq, reason) in queue.parked_reasons() {
        // The log does not say whether an at-least-once dead letter waits for space or for its target.
        let may_wait_for_space = !at_least_once || (has_quota && queue.accepted_targets(Seq(seq)).is_empty());
        if may_wait_for_space && !(retains && reason == DeathReason::DeliveryLimit) {
            pending.insert(seq, reason);
        }
    }
    if pending.is_empty() {
        return;
    }
    let current = save_route(shard, id);
    let mut kept = SeqSet::default();
    for (seq, reason) in pending {
        let seq = Seq(seq);
        let was_logged = is_logged(shard, id, seq);
        let route = shard.queues.get(id).and_then(|queue| queue.saved_route(seq)).or_else(|| current.clone());
        if let Some(dead_letter) = build(shard, id, seq, reason, route)
            && !is_barred(shard, &dead_letter)
            && !is_addressed_to_source(shard, &dead_letter)
            && delayed_exchange::keep_dead_letter(shard, dead_letter, was_logged, is_queue_only)
        {
            lifecycle::note_deaths(shard, id, &SeqSet::one(seq), reason);
            kept.push(seq);
        }
    }
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, kept.len());
    lifecycle::remove(shard, id, &kept, RemovalReason::DeadLettered);
}

fn is_logged(shard: &Shard, id: QueueId, seq: Seq) -> bool {
    let slot = shard.log.queue(id).and_then(|state| state.slots.get(seq.0));
    !is_volatile(id) && slot.is_some_and(|slot| !slot.is_transient())
}

/// Sends a dead letter that [`hand_over`] has counted, with its frame. Returns the reason to remove it.
pub(super) fn send_kept(
    shard: &mut Shard,
    dead_letter: DeadLetter,
    is_queue_only: bool,
) -> Result<RemovalReason, BrokerError> {
    if is_queue_only && names_missing_queue(shard, &dead_letter) {
        return Ok(RemovalReason::NoRoute);
    }
    match send(shard, dead_letter, None, true) {
        Ok(RemovalReason::DeadLettered) => Ok(RemovalReason::Moved),
        result => result.map_err(|_| quota::exhausted(shard)),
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

/// Dead-letters a publish that a full queue rejected. Its frame is always in memory, and the quota has admitted it.
pub(super) fn send_rejected(shard: &mut Shard, dead_letter: DeadLetter) {
    let _ = send(shard, dead_letter, None, false);
    Metrics::add(&shard.ctx.shared.metrics.dead_lettered, 1);
}

/// Returns whether a dead letter names its own queue, whose place a topic of that name must not take.
fn is_addressed_to_source(shard: &Shard, DeadLetter { vhost, envelope, source, .. }: &DeadLetter) -> bool {
    envelope.exchange.is_empty() && shard.topology.current().queue(vhost, envelope.key()) == Some(*source)
}

/// Returns whether a dead letter may only go to a queue, which is missing.
fn is_barred(shard: &Shard, dead_letter: &DeadLetter) -> bool {
    names_missing_queue(shard, dead_letter)
        && restrictions::applies(shard, dead_letter.source, Mark::DeadLettersToQueue)
}

fn names_missing_queue(shard: &Shard, dead_letter: &DeadLetter) -> bool {
    let DeadLetter { vhost, envelope, .. } = dead_letter;
    envelope.exchange.is_empty() && topology(shard, dead_letter).queue(vhost, envelope.key()).is_none()
}

fn topology<'a>(shard: &'a Shard, dead_letter: &'a DeadLetter) -> &'a Topology {
    dead_letter.route.as_ref().map_or(shard.topology.current(), |route| &route.topology)
}

/// Returns the targets of a dead letter, or `None` if its exchange does not exist.
fn route(shard: &Shard, dead_letter: &DeadLetter) -> Result<Option<Targets>, Needs> {
    let DeadLetter { vhost, envelope, frame, .. } = dead_letter;
    if is_barred(shard, dead_letter) {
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
    match topology(shard, dead_letter).route_message(vhost, &envelope.exchange, &input, &mut targets) {
        Err(_) => Ok(None),
        Ok(_) if is_frame_missing.get() => Err(Needs::Frame),
        Ok(_) => {
            shard.queues.remove_stale_targets(&mut targets);
            Ok(Some(targets))
        }
    }
}

/// Sends a dead letter. Returns `DeadLettered`, or the reason why that failed.
///
/// Without `accepted`, one target is enough. With it, every target must accept the message, and those that do
/// are recorded there.
fn send(
    shard: &mut Shard,
    dead_letter: DeadLetter,
    mut accepted: Option<&mut AcceptedTargets>,
    is_charged: bool,
) -> Result<RemovalReason, Needs> {
    let Some(mut targets) = route(shard, &dead_letter)? else { return Ok(RemovalReason::NoRoute) };
    let had_queues = !targets.queues.is_empty();
    targets.queues.retain(|id| {
        shard.log.queue(*id).is_some_and(|state| !is_cycle(&state.spec.name, &dead_letter.envelope.deaths))
    });
    if dead_letter.frame.is_none() && dead_letter.needs_frame(&targets, &shard.log) {
        return Err(Needs::Frame);
    }
    // A retry for a full target stores few copies or none, and must not be charged every second.
    let is_first = accepted.as_ref().is_none_or(|accepted| !accepted.is_charged);
    if is_charged && is_first {
        let unstored_bytes = dead_letter.body.is_none().then_some(dead_letter.len);
        let growth_bytes = quota::growth_by_death(&dead_letter.envelope);
        quota::admit_copies(shard, &targets, &dead_letter.envelope, unstored_bytes, growth_bytes)
            .map_err(|_| Needs::Space)?;
        if let Some(accepted) = &mut accepted {
            // Without a queue to store it, the charge is still to come.
            accepted.is_charged = !targets.queues.is_empty() || !targets.topics.is_empty();
        }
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
        None => store_once(shard, dead_letter, &targets, has_other_target),
    };
    Ok(if is_done { RemovalReason::DeadLettered } else { RemovalReason::TargetFull })
}

/// Stores a dead letter in the targets that have room. Returns whether there was one.
fn store_once(shard: &mut Shard, dead_letter: DeadLetter, targets: &Targets, has_other_target: bool) -> bool {
    let key = dead_letter.envelope.keys.first().cloned().unwrap_or_default();
    let frame = dead_letter.frame.clone();
    let rejected_by = store(shard, dead_letter, targets);
    let is_stored = rejected_by.len() < targets.queues.len() || has_other_target;
    // Otherwise its source reports it as `target_full`.
    if is_stored {
        problems::on_own_message_refused(shard, &rejected_by, "a dead letter", &key, frame.as_ref());
    }
    is_stored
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
        accepted.implicit_topics = true;
        accepted.topics = false;
        return false;
    }
    targets.queues.retain(|queue| !accepted.queues.contains(queue));
    if accepted.topics || accepted.implicit_topics {
        targets.topics.retain(|id| !accepted.topics && !is_implicit(id));
        targets.watches.clear();
        targets.sessions.clear();
    }
    // A queue that dead-letters what it rejects would do so on every retry, so it gets the message once it has room.
    let count = targets.queues.len();
    if let Some(frame) = &dead_letter.frame {
        targets.queues.retain(|queue| !overflow::would_reject(shard, *queue, frame));
    }
    let is_refused = targets.queues.len() < count;
    let has_others =
        !targets.topics.is_empty() || !targets.watches.is_empty() || !targets.sessions.is_empty();
    if is_refused && targets.queues.is_empty() && !has_others {
        return false;
    }
    let to_retry = store(shard, dead_letter, &targets);
    accepted.queues.extend(targets.queues.iter().filter(|queue| !to_retry.contains(queue)));
    accepted.topics |= has_others;
    to_retry.is_empty() && !is_refused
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
