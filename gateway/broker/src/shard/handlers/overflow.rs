//! Enforces the length and byte limits of queues. Only ready messages count against them.
//!
//! A byte limit counts the payloads, not the whole frames, because that is what the clients of every protocol
//! expect.

use framegate_frame::Frame;

use super::{Shard, dead_letter, dispatch, lifecycle, session};
use crate::limits::WORK_BATCH_MAX;
use crate::record::{Body, SeqSet};
use crate::shard::ids::IdMap;
use crate::topology::Targets;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::message::{DeathReason, Envelope};
use crate::types::name::Name;
use crate::types::properties::Overflow;

/// What the parts of an atomic request will add to one queue.
#[derive(Default)]
pub(super) struct Reservation {
    messages: u64,
    bytes: u64,
}

/// Returns the payload size, which is what counts against a byte limit.
pub(super) fn data_bytes(frame: &Frame) -> u32 {
    u32::try_from(frame.data().len()).unwrap_or(u32::MAX)
}

/// Returns whether the additions would exceed the queue's limits, even after a dispatch to its consumers.
fn is_full(shard: &mut Shard, queue: QueueId, messages: u64, bytes: u64) -> bool {
    if !shard.queues.exceeds_limit(queue, messages, bytes, &shard.log) {
        return false;
    }
    if shard.queues.begin_drain() {
        dispatch::run(shard, queue);
        shard.queues.end_drain();
    }
    shard.queues.exceeds_limit(queue, messages, bytes, &shard.log)
}

pub(super) fn rejects_when_full(shard: &Shard, queue: QueueId) -> bool {
    shard
        .log
        .queue(queue)
        .is_some_and(|state| state.is_limited() && state.properties().overflow != Overflow::DropHead)
}

/// Returns whether a queue has no room for a message, and makes none.
#[inline]
pub(super) fn would_reject(shard: &mut Shard, queue: QueueId, frame: &Frame) -> bool {
    rejects_when_full(shard, queue) && is_full(shard, queue, 1, data_bytes(frame).into())
}

/// Returns the queue's name if it rejects a message, and dead-letters the message if the policy requires.
/// `body` is set if the frame is already stored.
pub(super) fn rejects(
    shard: &mut Shard,
    queue: QueueId,
    envelope: &Envelope,
    frame: &Frame,
    body: Option<Body>,
) -> Option<Name> {
    if !would_reject(shard, queue, frame) {
        return None;
    }
    let state = shard.log.queue(queue)?;
    if state.properties().overflow == Overflow::RejectPublishDeadLetter {
        // The open block may close before the dead letter is sent, but a body that exceeds a block is never in it.
        let body = body.filter(|_| shard.ctx.shared.check_body(frame).is_err());
        shard.queues.push_rejected(state, envelope, frame, body, shard.ctx.now.wall_ms);
    }
    Some(state.spec.name.clone())
}

/// Returns whether a queue's length limit rejects a message whose frame is not in memory.
pub(super) fn rejects_by_length(shard: &mut Shard, queue: QueueId) -> bool {
    rejects_when_full(shard, queue) && is_full(shard, queue, 1, 0)
}

/// Adds one publish of an atomic request to `reservations`, and fails if a target would reject it.
pub(super) fn reserve(
    shard: &mut Shard,
    targets: &Targets,
    frame: &Frame,
    reservations: &mut IdMap<QueueId, Reservation>,
) -> Result<(), BrokerError> {
    for &queue in &targets.queues {
        if rejects_when_full(shard, queue) {
            let reservation = reservations.entry(queue).or_default();
            reservation.messages += 1;
            reservation.bytes += u64::from(data_bytes(frame));
            if is_full(shard, queue, reservation.messages, reservation.bytes) {
                return Err(full_error(shard, queue));
            }
        }
    }
    Ok(())
}

/// Fails if a target is full. That includes `drop-head` queues, unless `may_drop_head` is set.
///
/// A quorum queue of RabbitMQ rejects publishes only once it exceeds its limit. The same rule applies here, so
/// that the messages of a full one fit.
pub(super) fn require_space(
    shard: &mut Shard,
    targets: &mut Targets,
    frame: &Frame,
    may_drop_head: bool,
) -> Result<(), BrokerError> {
    for &queue in &targets.queues {
        if may_drop_head && !rejects_when_full(shard, queue) {
            continue;
        }
        let may_exceed = rejects_when_full(shard, queue)
            && shard.log.queue(queue).is_some_and(|state| state.properties().is_quorum());
        let (messages, bytes) = if may_exceed { (0, 0) } else { (1, data_bytes(frame).into()) };
        if is_full(shard, queue, messages, bytes) {
            return Err(full_error(shard, queue));
        }
    }
    targets.has_space = true;
    Ok(())
}

pub(super) fn full_error(shard: &Shard, queue: QueueId) -> BrokerError {
    BrokerError::QueueFull {
        name: shard.log.queue(queue).map(|state| state.spec.name.clone()).unwrap_or_default(),
    }
}

/// Dead-letters rejected publishes and trims drop-head queues. Queues that overflow as a result join the
/// same list, so a chain of full queues causes no recursion.
pub(super) fn enforce_limits(shard: &mut Shard) {
    for _ in 0..WORK_BATCH_MAX {
        if let Some(dead_letter) = shard.queues.pop_rejected() {
            dead_letter::send_rejected(shard, dead_letter);
            continue;
        }
        let Some(queue) = shard.queues.pop_overfull() else { return };
        // A policy may have changed the overflow behaviour since the queue was scheduled.
        if !rejects_when_full(shard, queue)
            && is_full(shard, queue, 0, 0)
            && session::unwanted::make_room(shard, queue)
        {
            drop_head(shard, queue);
        }
    }
}

fn drop_head(shard: &mut Shard, id: QueueId) {
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) else { return };
    let sessions = &mut shard.sessions;
    let excess = if let Some(window) = sessions.get(id).map(|session| session.window) {
        let excess = queue.take_unsent_excess(state, window, &|envelope| sessions.can_replay(id, envelope));
        if sessions.has_replays(id) {
            for envelope in excess.iter().filter_map(|seq| state.envelope(*seq)) {
                sessions.on_dropped(id, &envelope);
            }
        }
        excess
    } else {
        queue.take_excess(state)
    };
    if !excess.is_empty() {
        session::count_dropped(shard, id, excess.len() as u64);
        // Dead letters keep the order in which they were dropped. With priorities, that takes several sorted sets.
        for ascending in excess.chunk_by(|a, b| a < b) {
            let mut seqs = SeqSet::default();
            for &seq in ascending {
                seqs.push(seq);
            }
            lifecycle::dead_letter(shard, id, &seqs, DeathReason::MaxLen);
        }
        shard.queues.check_overflow(id, &shard.log);
        // The new head may have expired, or need an expiry timer.
        shard.queues.mark_dirty(id);
    }
}
