//! Pulls: requests that wait for messages until a timeout, and receive them in one reply.

use framegate_storage::Lsn;

use super::{Shard, dispatch, lifecycle, memory, reply, reply_copy, settle};
use crate::invariant::Invariant as _;
use crate::shard::consumer::{Pull, Waiter};
use crate::shard::ids::{AnswerTo, ConsumerKey, DETACHED, PullId};
use crate::shard::log::QueueKind;
use crate::shard::timers::Timer;
use crate::shared::BodySource;
use crate::types::group::Member;
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq, Token};
use crate::types::request::{Fetch, JobReply, Lease, Reply};

/// How often a pull that has timed out checks whether its message has been read from disk.
const LOADING_POLL_MS: u64 = 5;

/// Pulls from a queue or, as `member`, from a consumer group.
pub(super) fn start(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    queue: QueueId,
    fetch: Fetch,
    member: Option<Member>,
) {
    shard.queues.touch(queue, &mut shard.ctx);
    // Each route has one pull, which neither takes nor needs a client's place.
    let exempt = if shard.route_pulls.contains(connection) { usize::MAX } else { shard.route_pulls.count() };
    let id = match shard.consumers.add_pull(to, connection, queue, &fetch, exempt, &shard.ctx) {
        Ok(id) => id,
        Err(error) => return reply::gated(shard, to, Err(error)),
    };
    let first = shard.log.queue(queue).map_or(0, |state| state.slots.first());
    shard.consumers.forget_orphans_from((connection, fetch.consumer), Seq(first));
    if let Some(pull) = shard.consumers.pull(id) {
        lifecycle::begin_pull(shard, queue, pull.key, member);
    }
    dispatch::run(shard, queue);
    if fetch.wait_ms == 0 {
        on_timeout(shard, id);
    } else if shard.consumers.pull(id).is_some() {
        shard.ctx.schedule_after(fetch.wait_ms, Timer::Pull(id));
    }
}

/// Replies to a pull with cached ready messages, up to the requested count.
pub(super) fn serve(shard: &mut Shard, id: PullId, kind: QueueKind) {
    let selector = shard.jobs.pulls.selector(id);
    let Some(Pull { to, key, queue, max, mode }) =
        shard.consumers.take_pull(id).invariant("a served pull is waiting")
    else {
        return;
    };
    let mut gate = Lsn(0);
    let ready = usize::try_from(shard.queues.ready_count(queue, &shard.log)).unwrap_or(max);
    let mut messages = Vec::with_capacity(max.min(ready));
    while messages.len() < max
        && let Some(seq) = lifecycle::select(shard, queue, kind, &selector)
        && !shard.log.queue(queue).is_some_and(|state| reply_copy::is_hidden(shard, to, state, Seq(seq)))
        && let message_gate = shard.log.delivery_gate(queue, Seq(seq))
        && lifecycle::may_deliver(shard, queue, kind)
        && (messages.is_empty() || memory::admit_delivery(shard, queue, seq))
        && let Some(frame) = shard.bodies.frame(queue, seq).cloned()
        && let frame = lifecycle::frame_for(shard, queue, kind, Seq(seq), frame, Waiter::Pull(id))
        && let Some(delivery) = dispatch::deliver(shard, queue, kind, Seq(seq), frame, key, Some(mode))
    {
        lifecycle::count_pulled(shard, queue, kind, &delivery, &selector);
        messages.push(delivery);
        gate = gate.max(message_gate);
    }
    shard.queues.touch(queue, &mut shard.ctx);
    finish(shard, key);
    lifecycle::answer_pull(shard, id, (to, key.0), queue, messages, gate);
}

/// Ends a pull that has timed out, unless a ready message is about to become deliverable.
pub(super) fn on_timeout(shard: &mut Shard, id: PullId) {
    let Some(queue) = shard.consumers.pull(id).map(|pull| pull.queue) else { return };
    // A group that settles events in one dispatch needs another, to see whether that has released a key.
    let is_group = shard.log.kind(queue) == QueueKind::Group;
    for _ in 0..if is_group { 2 } else { 1 } {
        if shard.queues.clear_dirty(queue) {
            dispatch::run(shard, queue);
            if shard.consumers.pull(id).is_none() {
                return;
            }
        }
    }
    let is_busy = !shard.queues.can_deliver(queue, &shard.log)
        || shard.bodies.is_loading(queue)
        || shard.queues.is_dirty(queue);
    // A group's count is too low while members hold leases of removed events.
    let has_ready =
        shard.queues.ready_count(queue, &shard.log) > 0 || (is_group && shard.bodies.is_loading(queue));
    if is_busy && has_ready && !shard.ctx.shared.read_alarm.is_raised(BodySource::Queue(queue)) {
        shard.ctx.schedule_after(LOADING_POLL_MS, Timer::Pull(id));
    } else {
        reply_empty(shard, id);
    }
}

pub(super) fn reply_empty(shard: &mut Shard, id: PullId) {
    let Some(Pull { to, key, queue, .. }) = shard.consumers.cancel_pull(id) else { return };
    let remaining = shard.queues.ready_count(queue, &shard.log);
    shard.queues.touch(queue, &mut shard.ctx);
    finish(shard, key);
    let reply = match shard.jobs.pulls.remove(id) {
        Some(_) => Reply::Job(JobReply::Pulled(Vec::new())),
        None => Reply::Fetched { messages: Vec::new(), remaining },
    };
    // Like a delivery, this reports only what the consumer can get now. Polling must not wait for publishers.
    reply::ungated(shard, to, Ok(reply));
}

/// Updates the consumer of an answered pull. It leaves its group unless it still expects messages.
pub(super) fn finish(shard: &mut Shard, key: ConsumerKey) {
    if let Some(queue) = shard.consumers.finish_pull(key) {
        lifecycle::end_pull(shard, queue, key);
    }
}

/// Returns whether a pull can be served now. Ends it if its caller is gone or its connection is closing.
pub(super) fn is_waiting(shard: &mut Shard, id: PullId) -> bool {
    let is_waiting = shard.consumers.pull(id).is_some_and(|pull| {
        shard.outboxes.is_caller_waiting(pull.to) && !shard.consumers.is_stopped(pull.key.0)
    });
    if !is_waiting {
        reply_empty(shard, id);
    }
    is_waiting && !shard.route_pulls.defer(id, &shard.consumers)
}

/// Requeues the messages that a cancelled call never read, without counting a delivery attempt.
pub(super) fn on_call_cancelled(shard: &mut Shard, unread: Vec<Token>) {
    shard.outboxes.note_cancelled_call();
    for token in unread {
        if let Ok((key, seqs)) = shard.consumers.resolve_lease(DETACHED, Lease::Token(token)) {
            requeue_unread(shard, key, seqs);
        }
    }
}

/// Ends the pulls of `consumers`, and requeues what they have leased without counting an attempt.
pub(super) fn on_pulls_unanswered(shard: &mut Shard, connection: ConnectionId, consumers: &[ConsumerId]) {
    let is_abandoned = |key: &ConsumerKey| key.0 == connection && consumers.contains(&key.1);
    for id in shard.consumers.find_pulls(|pull| is_abandoned(&pull.key)) {
        reply_empty(shard, id);
    }
    for key in shard.consumers.keys(connection).into_iter().filter(is_abandoned) {
        let seqs = shard.consumers.leased_seqs(key);
        requeue_unread(shard, key, seqs);
    }
}

fn requeue_unread(shard: &mut Shard, key: ConsumerKey, seqs: Vec<Seq>) {
    if let Some((queue, seqs)) = settle::release(shard, key, seqs) {
        lifecycle::undo_delivery(shard, queue, &seqs);
        shard.consumers.remove_if_idle(key);
    }
}

/// Ends the pulls whose callers have stopped waiting.
pub(super) fn end_abandoned(shard: &mut Shard) {
    for id in shard.consumers.find_pulls(|pull| !shard.outboxes.is_caller_waiting(pull.to)) {
        reply_empty(shard, id);
    }
}
