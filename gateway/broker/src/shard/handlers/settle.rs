//! Ends leases by acknowledgement, rejection, requeueing or timeout.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Shard, consume, dead_letter, expiry, lifecycle, poison, reply, undeliverable};
use crate::metrics::Metrics;
use crate::record::SeqSet;
use crate::shard::consumer::{Leases, Released};
use crate::shard::ids::{AnswerTo, ConsumerKey, DETACHED};
use crate::types::ids::{ConnectionId, ConsumerId, QueueId, Seq};
use crate::types::message::{DeathReason, SentLease};
use crate::types::request::{Lease, Outcome, Reply, Settle};

/// Settles all the deliveries that a request names, or none if any of them is unknown.
pub(super) fn handle(shard: &mut Shard, to: AnswerTo, connection: ConnectionId, mut request: Settle) {
    if let Some(report) = &request.report
        && let Err(error) = lifecycle::admit_report(shard, report)
    {
        return reply::gated(shard, to, Err(error));
    }
    shard.consumers.settle_orphans(connection, &mut request.lease);
    let (key, seqs) = match shard.consumers.resolve_lease(connection, request.lease) {
        Ok(lease) => lease,
        Err(error) => return reply::gated(shard, to, Err(error)),
    };
    let count = seqs.len() as u64;
    if let Outcome::Extend { lease_ms } = request.outcome {
        shard.consumers.extend_leases(key, &seqs, lease_ms, &mut shard.ctx);
    } else if let Some((queue, seqs)) = release(shard, key, seqs) {
        shard.emit().messages_settled(key, queue, &seqs, request.outcome, request.details);
        let seqs = match &request.report {
            Some(report) => lifecycle::report(shard, queue, seqs, report),
            None => seqs,
        };
        apply_outcome(shard, key, queue, seqs, request.outcome);
        wake_or_remove(shard, key);
    }
    if request.answer {
        let result = Ok(Reply::Settled { count });
        // Waiting would delay all later replies of a consumer's connection, and a lost ack only repeats a delivery.
        // A job's result, however, would be lost.
        if matches!(to, AnswerTo::Request(..)) && request.report.is_none() {
            reply::ungated(shard, to, result);
        } else {
            reply::gated(shard, to, result);
        }
    }
}

fn apply_outcome(shard: &mut Shard, key: ConsumerKey, queue: QueueId, seqs: SeqSet, outcome: Outcome) {
    match outcome {
        Outcome::Ack => {
            Metrics::add(&shard.ctx.shared.metrics.acked, seqs.len());
            lifecycle::acknowledge(shard, queue, shard.log.kind(queue), seqs);
        }
        Outcome::Reject => lifecycle::reject(shard, queue, seqs, DeathReason::Rejected),
        Outcome::GiveUp(reason) => lifecycle::reject(shard, queue, seqs, reason),
        Outcome::Requeue { delay_ms } => lifecycle::requeue(shard, queue, &seqs, delay_ms),
        Outcome::Release => lifecycle::release(shard, queue, &seqs),
        Outcome::Undeliverable => undeliverable::handle(shard, key, queue, &seqs),
        Outcome::Extend { .. } => {}
    }
}

/// Ends leases. The messages are neither leased nor ready until the caller requeues or removes them.
pub(super) fn release(shard: &mut Shard, key: ConsumerKey, seqs: Vec<Seq>) -> Option<(QueueId, SeqSet)> {
    let Released { queue: id, count, pool } = shard.consumers.release(key, &seqs)?;
    if let Some(queue) = shard.queues.get_mut(id) {
        queue.end_leases(count as u64);
        queue.end_empty_leases(seqs.iter().map(|seq| seq.0), &shard.log);
        if count > 0 && queue.unused_ms_max.is_some() {
            expiry::on_leases_ended(shard, id, key.0 == DETACHED);
        }
    }
    lifecycle::end_leases(shard, id, key, &seqs);
    if let Some(pool) = pool {
        consume::wake_pool(shard, key.0, pool);
    }
    Some((id, SeqSet::from_unsorted(seqs)))
}

fn wake_or_remove(shard: &mut Shard, key: ConsumerKey) {
    consume::wake(shard, key);
    shard.consumers.remove_if_idle(key);
}

pub(super) fn on_lease_timer(shard: &mut Shard, key: ConsumerKey) {
    let expired = shard.consumers.expired_leases(key, &mut shard.ctx);
    let (uncounted, expired): (Vec<Seq>, Vec<Seq>) =
        expired.into_iter().partition(|seq| shard.consumers.is_uncounted(key, *seq));
    if !uncounted.is_empty() {
        requeue_uncounted(shard, key, uncounted);
    }
    if !expired.is_empty()
        && let Some((queue, seqs)) = release(shard, key, expired)
    {
        lifecycle::time_out(shard, queue, seqs);
        wake_or_remove(shard, key);
    }
}

/// Marks leases that may not have reached their client. They stay valid, because it may still settle them through
/// another node.
pub(super) fn mark_uncounted(shard: &mut Shard, leases: Vec<SentLease>) {
    for lease in leases {
        let held = match lease {
            SentLease::Message(token) => {
                let lease = shard.consumers.resolve_lease(DETACHED, Lease::Token(token)).ok();
                lease.and_then(|(key, seqs)| Some((key, *seqs.first()?)))
            }
            SentLease::Job { vhost, id, started_ms } => {
                shard.log.logged().jobs.find(&vhost, &id).and_then(|(location, _)| {
                    Some((shard.jobs.attempts.started_at(location, started_ms)?.holder, location.1))
                })
            }
        };
        if let Some((key, seq)) = held {
            shard.consumers.set_uncounted(key, seq, true);
        }
    }
}

/// Ends uncounted leases whose time is up, and requeues their messages without counting an attempt.
pub(super) fn requeue_uncounted(shard: &mut Shard, key: ConsumerKey, seqs: Vec<Seq>) {
    if let Some((queue, seqs)) = release(shard, key, seqs) {
        lifecycle::take_back(shard, queue, &seqs);
        wake_or_remove(shard, key);
    }
}

/// Counts a failed delivery, and makes the messages ready again, usually at their original positions.
pub(super) fn retry(shard: &mut Shard, queue: QueueId, seqs: &SeqSet) {
    let seqs = count_failure(shard, queue, seqs);
    let seqs = poison::move_to_back(shard, queue, &seqs);
    shard.queues.requeue(queue, &seqs, &shard.log);
}

/// Marks leases as uncounted if a stop ends their connection, because that is no failure of the consumer.
/// A relay is part of the server, so the same applies whenever its connection ends.
pub(super) fn mark_uncounted_if_ended_by_server(
    shard: &Shard,
    connection: ConnectionId,
    leases: &mut Leases,
) {
    if shard.consumers.is_ended_by_server(connection, &shard.ctx)
        || shard.outboxes.peer(connection).is_some_and(|peer| peer.is_relay)
    {
        leases.values_mut().for_each(|lease| lease.is_uncounted = true);
    }
}

/// Requeues the messages of leases that ended unsettled. A provisional or uncounted lease counts no failed delivery.
pub(super) fn requeue_abandoned(shard: &mut Shard, queue: QueueId, leases: &Leases) {
    let mut unsent = SeqSet::default();
    let mut failed = SeqSet::default();
    for (seq, lease) in leases {
        let seqs = if lease.is_provisional || lease.is_uncounted { &mut unsent } else { &mut failed };
        seqs.push(Seq(*seq));
    }
    if !unsent.is_empty() {
        lifecycle::undo_delivery(shard, queue, &unsent);
    }
    lifecycle::abandon(shard, queue, &failed);
}

/// Like [`retry`], after a delay.
pub(super) fn retry_after(shard: &mut Shard, id: QueueId, seqs: &SeqSet, delay_ms: u64) {
    let seqs = count_failure(shard, id, seqs);
    let Some(queue) = shard.queues.get_mut(id) else { return };
    let due_ms = shard.ctx.now.mono_ms.saturating_add(delay_ms);
    for seq in seqs.iter().filter(|seq| shard.log.contains(id, seq.0)) {
        queue.delay(seq.0, shard.log.delivery_attrs(id, seq), due_ms, &mut shard.ctx);
    }
}

/// Counts a failed delivery, dead-letters the messages that exceed the delivery limit and returns the rest.
fn count_failure<'a>(shard: &mut Shard, queue: QueueId, seqs: &'a SeqSet) -> Cow<'a, SeqSet> {
    lifecycle::unlock(shard, queue, seqs);
    shard.log.record_failed_deliveries(queue, seqs);
    Metrics::add(&shard.ctx.shared.metrics.requeued, seqs.len());
    let Some(state) = shard.log.queue(queue) else { return Cow::Borrowed(seqs) };
    let limit = state.properties().delivery_limit.or_else(|| dead_letter::default_limit(shard, state, seqs));
    let limit = limit.or_else(|| poison::default_limit(shard, state, seqs));
    let Some(limit) = limit else { return Cow::Borrowed(seqs) };
    let mut remaining = SeqSet::default();
    let mut exhausted = SeqSet::default();
    for seq in seqs.iter() {
        if state.slots.get(seq.0).is_some_and(|slot| u32::from(slot.attempts) > limit) {
            exhausted.push(seq);
        } else {
            remaining.push(seq);
        }
    }
    if !exhausted.is_empty() {
        lifecycle::dead_letter(shard, queue, &exhausted, DeathReason::DeliveryLimit);
    }
    Cow::Owned(remaining)
}

/// Requeues all unsettled messages of a connection, or of one of its consumers.
pub(super) fn recover(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    consumer: Option<ConsumerId>,
) {
    shard.consumers.forget_orphans(connection, consumer);
    let keys = consumer.map_or_else(|| shard.consumers.keys(connection), |id| vec![(connection, id)]);
    let count = keys.iter().map(|key| shard.consumers.lease_count(*key) as u64).sum();
    // Leases are not stored.
    reply::ungated(shard, to, Ok(Reply::Settled { count }));
    // Merging the leases keeps messages in order if they exceed a delivery limit and are dead-lettered.
    let mut by_queue = BTreeMap::<QueueId, Leases>::new();
    for &key in &keys {
        let leases: Vec<_> = shard.consumers.leases(key).map(|(seq, lease)| (*seq, *lease)).collect();
        if let Some((queue, _)) = release(shard, key, shard.consumers.leased_seqs(key)) {
            by_queue.entry(queue).or_default().extend(leases);
        }
    }
    for (queue, mut leases) in by_queue {
        mark_uncounted_if_ended_by_server(shard, connection, &mut leases);
        requeue_abandoned(shard, queue, &leases);
    }
    for key in keys {
        wake_or_remove(shard, key);
    }
}

/// Requeues all unsettled messages of a consumer, without counting a failed delivery.
pub(super) fn release_all(shard: &mut Shard, key: ConsumerKey) {
    shard.consumers.forget_orphans(key.0, Some(key.1));
    if let Some((queue, seqs)) = release(shard, key, shard.consumers.leased_seqs(key)) {
        lifecycle::release(shard, queue, &seqs);
        wake_or_remove(shard, key);
    }
}

/// Invalidates all leases of a consumer group, and returns the consumers that held any.
pub(super) fn revoke_all(shard: &mut Shard, id: QueueId) -> Vec<ConsumerKey> {
    shard.work.cancel(id, &mut shard.consumers);
    let mut revoked = shard.consumers.revoke_leases(id);
    revoked.retain(|entry| !entry.leases.is_empty());
    consume::wake_pools(shard, &revoked);
    if let Some(queue) = shard.queues.get_mut(id) {
        queue.reset();
    }
    revoked.iter().map(|entry| entry.key).collect()
}
