//! Starts, wakes and cancels push consumers.
//!
//! A consumer's *credit* is the number of further deliveries that its prefetch limit allows. A *pool* is a
//! prefetch limit that several consumers of one connection share.

use std::collections::BTreeSet;

use framegate_storage::Lsn;

use super::{Shard, define, group, job, lifecycle, pull, query, reply};
use crate::shard::consumer::{Cancelled, Revoked};
use crate::shard::ids::{AnswerTo, ConsumerKey};
use crate::state::is_group;
use crate::types::definition::QueueSpec;
use crate::types::error::BrokerError;
use crate::types::event::EventKind;
use crate::types::ids::{ConnectionId, PoolId, QueueId, Seq};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::reply_address::CONNECTION_REPLY_PREFIX;
use crate::types::request::{CancelReason, Consume, Credit, Effect, Reply};

/// Adds a consumer to a queue or group. Pass the result to [`reply_to_start`].
pub(super) fn start(
    shard: &mut Shard,
    connection: ConnectionId,
    queue: QueueId,
    request: &Consume,
) -> Result<Reply, BrokerError> {
    shard.consumers.add(connection, queue, request, &shard.ctx)?;
    shard.emit().consumer(EventKind::ConsumerCreated, (connection, request.consumer), queue);
    Ok(Reply::Done)
}

/// Creates an exclusive reply queue together with its only consumer, or neither.
pub(super) fn open_reply_queue(
    shard: &mut Shard,
    (connection, consumer): ConsumerKey,
    vhost: &Name,
    prefix: &str,
) -> Result<Reply, BrokerError> {
    let name = shard.ctx.ids.queue_name(prefix)?;
    let spec = QueueSpec { name: name.clone(), exclusive: true, auto_delete: true, ..QueueSpec::default() };
    let queue = if prefix == CONNECTION_REPLY_PREFIX {
        define::create_uncounted_queue(shard, connection, vhost, spec)?
    } else {
        define::create_queue(shard, connection, vhost, spec)?
    };
    let request = Consume { auto_ack: true, ..Consume::new(consumer, name) };
    if let Err(error) = start(shard, connection, queue, &request) {
        define::remove_queue(shard, queue, RemovalReason::QueueAutoDeleted);
        return Err(error);
    }
    Ok(query::queue_reply(shard, queue))
}

/// Replies to a consume request. Deliveries begin only when that reply is sent.
pub(super) fn reply_to_start(
    shard: &mut Shard,
    to: AnswerTo,
    key: ConsumerKey,
    result: Result<Reply, BrokerError>,
) {
    // The reply reports only that the source exists, so a backlog of writes does not delay the first delivery.
    let gate = reply::definition_gate(shard);
    if result.is_ok() && !shard.outboxes.defer_consumer_start(to, key.1, gate > shard.log.durable_lsn()) {
        confirm(shard, key);
    }
    reply::send(shard, to, gate, result);
}

/// Enables deliveries to a consumer, once the reply to its consume request is being sent.
pub(super) fn confirm(shard: &mut Shard, key: ConsumerKey) {
    shard.consumers.confirm(key);
    wake(shard, key);
}

pub(super) fn set_credit(
    shard: &mut Shard,
    connection: ConnectionId,
    credit: Credit,
) -> Result<(), BrokerError> {
    if let Credit::Ahead(consumer, _) = credit
        && let Some(queue) = shard.consumers.queue_of((connection, consumer))
        && !lifecycle::may_deliver_ahead(shard, queue)
    {
        return Err(BrokerError::NotSupported { what: "prefetching jobs, or under a delivery limit" });
    }
    shard.consumers.set_credit(connection, &credit);
    match credit {
        Credit::Consumer(consumer, _) | Credit::Ahead(consumer, _) => wake(shard, (connection, consumer)),
        Credit::Pool(pool, _) => wake_pool(shard, connection, pool),
        Credit::Join(..) => {}
    }
    Ok(())
}

/// Resumes deliveries to a consumer if it has credit.
pub(super) fn wake(shard: &mut Shard, key: ConsumerKey) {
    if let Some(queue) = shard.consumers.wake(key) {
        shard.groups.mark_unblocked(queue, key);
        shard.queues.mark_dirty(queue);
    }
}

/// Offers a pool's credit to its blocked consumers, least recently served first.
pub(super) fn wake_pool(shard: &mut Shard, connection: ConnectionId, pool: PoolId) {
    let members = shard.consumers.pool_wake_order(connection, pool);
    for (consumer, _) in &members {
        wake(shard, (connection, *consumer));
    }
    if members.len() > 1 {
        // Dispatch in the same order. Otherwise a queue that a publish marked dirty earlier in the pass would
        // always get the credit.
        shard.queues.reorder_dirty(members.into_iter().map(|(_, queue)| queue));
    }
}

/// Wakes the pools that regained credit from revoked leases.
pub(super) fn wake_pools(shard: &mut Shard, revoked: &[Revoked]) {
    let pools: BTreeSet<_> = revoked.iter().filter_map(|entry| Some((entry.key.0, entry.pool?))).collect();
    for (connection, pool) in pools {
        wake_pool(shard, connection, pool);
    }
}

/// Stops deliveries to a consumer. Its unsettled messages stay leased.
pub(super) fn cancel(shard: &mut Shard, key: ConsumerKey) {
    let Some(Cancelled { queue, has_pending_pulls, successor }) = shard.consumers.cancel(key) else { return };
    lifecycle::forget_recipient(shard, queue, (key.0, Some(key.1)));
    shard.emit().consumer(EventKind::ConsumerCancelled, key, queue);
    if !has_pending_pulls {
        group::leave(shard, queue, key.0, key.1);
    }
    // A durable queue waits for the consumer that a stop has ended.
    let may_return = shard.consumers.is_ended_by_server(key.0, &shard.ctx);
    if shard
        .log
        .queue(queue)
        .is_some_and(|state| state.spec.auto_delete && !(state.spec.durable && may_return))
        // Like any route, a relay leaves the messages that it has not forwarded in its source.
        && !shard.outboxes.peer(key.0).is_some_and(|peer| peer.is_relay)
        && shard.consumers.active_count(queue) == 0
    {
        return define::remove_queue(shard, queue, RemovalReason::QueueAutoDeleted);
    }
    if let Some(successor) = successor {
        wake(shard, successor);
    }
    if may_return && let Some(entry) = shard.queues.get_mut(queue) {
        entry.expect_late_return(&shard.ctx);
    }
    shard.queues.touch(queue, &mut shard.ctx);
}

/// Ends every consumer, lease and pull of a queue that is being deleted.
pub(super) fn cancel_all(shard: &mut Shard, queue: QueueId) {
    let revoked = shard.consumers.revoke_leases(queue);
    for entry in &revoked {
        for seq in entry.leases.keys() {
            job::end_attempt(shard, queue, Seq(*seq));
        }
        shard.consumers.remove(entry.key);
        // The events of a deleted group stay in their topic, where a new group can receive them.
        if let Some(state) = shard.log.queue(queue).filter(|_| !is_group(queue)) {
            shard.consumers.add_orphans(&state.spec.name, entry);
        }
        if entry.was_active {
            shard.emit().consumer(EventKind::ConsumerCancelled, entry.key, queue);
            let (connection, consumer) = entry.key;
            let effect = Effect::Cancelled { consumer, reason: CancelReason::QueueDeleted };
            // The cancellation must not overtake the reply that confirms the consumer.
            shard.outboxes.push_ordered(connection, Lsn(0), effect, &shard.log);
        }
    }
    wake_pools(shard, &revoked);
    for id in shard.route_pulls.with_deferred(queue, &shard.consumers).collect::<Vec<_>>() {
        pull::reply_empty(shard, id);
    }
}
