//! Opens and closes connections, and handles their commands and events.

use std::collections::BTreeMap;
use std::sync::Arc;

use framegate_storage::Lsn;

use super::{Shard, consume, define, expiry, job, lifecycle, pull, session, settle, undeliverable};
use crate::limits::WORK_BATCH_MAX;
use crate::shard::command::{NewConnection, Peer};
use crate::shard::consumer::Leases;
use crate::shard::ids::DETACHED;
use crate::shared::Window;
use crate::types::connection::{ConnectionCommand, ConnectionOptions};
use crate::types::event::{ConnectionEvent, EventKind};
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{Effect, Reply};

pub(super) fn open(shard: &mut Shard, NewConnection { id, peer, outbox, window }: NewConnection) {
    if !shard.ctx.shared.served_vhosts.contains(&peer.vhost) {
        // The vhost was deleted after the caller checked it. Dropping the outbox ends the connection.
        return;
    }
    shard.outboxes.add_connection(id, peer, (!shard.log.has_failed()).then_some(outbox));
    shard.consumers.add_connection(id, window);
    shard.emit().connection_opened(id);
}

/// Registers the [`DETACHED`] pseudo-connection, which holds the leases of requests made without a
/// connection.
pub(super) fn open_detached(shard: &mut Shard) {
    let vhost = shard.ctx.shared.vhosts.first().cloned().unwrap_or(Name::from_static("/"));
    let peer = Peer {
        vhost,
        user: Name::default(),
        account: 0,
        label: "calls".to_owned(),
        is_relay: false,
        principal: None,
    };
    shard.outboxes.add_connection(DETACHED, peer, None);
    shard.consumers.add_connection(DETACHED, Arc::new(Window::new(usize::MAX / 2)));
}

/// Resumes deliveries after the connection's window has drained.
pub(super) fn resume(shard: &mut Shard, id: ConnectionId) {
    for consumer in shard.consumers.take_paused(id) {
        consume::wake(shard, (id, consumer));
    }
    job::send_events(shard, id);
}

pub(super) fn on_command(shard: &mut Shard, id: ConnectionId, command: ConnectionCommand) {
    match command {
        ConnectionCommand::Report(event) => on_event(shard, id, event),
        ConnectionCommand::Configure(options) => configure(shard, id, options),
        ConnectionCommand::Drain => {
            shard.consumers.set_draining(id);
            stop_deliveries(shard, id);
        }
        ConnectionCommand::NodeLost => shard.consumers.set_node_lost(id),
        ConnectionCommand::CancelPulls(consumers) => pull::on_pulls_unanswered(shard, id, &consumers),
        ConnectionCommand::DetachLeases => detach_leases(shard, id),
    }
}

pub(super) fn configure(shard: &mut Shard, id: ConnectionId, options: ConnectionOptions) {
    shard.consumers.configure(id, options);
    if let Some(scope) = options.on_failed_publish.filter(|_| shard.outboxes.peer(id).is_some()) {
        shard.failed_channels.add_connection(id, scope);
    }
}

pub(super) fn on_event(shard: &mut Shard, id: ConnectionId, event: ConnectionEvent) {
    match event {
        ConnectionEvent::ChannelOpened(channel) => {
            if shard.outboxes.peer(id).is_some() {
                shard.ctx.shared.churn.open_channel(id);
            }
            shard.emit().channel(EventKind::ChannelOpen, id, channel.into());
        }
        ConnectionEvent::ChannelClosed(channel) => {
            shard.failed_channels.remove(id, channel);
            shard.ctx.shared.churn.close_channel(id);
            shard.emit().channel(EventKind::ChannelClose, id, channel.into());
        }
        ConnectionEvent::ChannelFlow { channel, active } => {
            shard.emit().channel_flow(id, channel.into(), active);
        }
        ConnectionEvent::Failed(error) => {
            shard.emit().connection_failed(id, &error);
            shard.outboxes.set_close_reason(id, error);
            shard.outboxes.set_lost(id);
        }
        ConnectionEvent::Lost => shard.outboxes.set_lost(id),
        ConnectionEvent::Closing(reason) => {
            if shard.outboxes.close_reason(id).is_none() {
                shard.outboxes.set_close_reason(id, reason);
            }
        }
        ConnectionEvent::EventSkipped { topic } => undeliverable::report(shard, id, &topic, 1),
    }
}

/// Stops all deliveries to a connection, and sends the reply that follows the last one.
pub(super) fn stop_deliveries(shard: &mut Shard, id: ConnectionId) {
    shard.consumers.stop_deliveries(id);
    let drained = Effect::Reply(ConnectionCommand::DRAINED, Ok(Reply::Done));
    shard.outboxes.push_ordered(id, Lsn(0), drained, &shard.log);
}

/// Moves the leases of a closing connection to [`DETACHED`], where they last until their deadline.
fn detach_leases(shard: &mut Shard, id: ConnectionId) {
    if shard.consumers.is_ended_by_server(id, &shard.ctx) {
        return;
    }
    shard.consumers.stop_deliveries(id);
    for key in shard.consumers.keys(id) {
        let seqs = shard.consumers.leased_seqs(key);
        if !seqs.is_empty()
            && let Some((queue, leases)) = shard.consumers.take_leases(key)
        {
            let holder = shard.consumers.adopt_leases(queue, leases, &mut shard.ctx);
            for seq in seqs {
                shard.jobs.attempts.detach((queue, seq), holder);
            }
        }
    }
}

/// Cancels a connection's pulls and consumers, requeues its messages and deletes its exclusive queues.
pub(super) fn close(shard: &mut Shard, id: ConnectionId) {
    shard.claims.release(id);
    if id == DETACHED || shard.outboxes.peer(id).is_none() {
        return;
    }
    shard.route_pulls.unregister(id);
    shard.failed_channels.remove_connection(id);
    for pull in shard.consumers.find_pulls(|pull| pull.key.0 == id) {
        pull::reply_empty(shard, pull);
    }
    if shard.outboxes.is_lost(id) && !shard.consumers.is_ended_by_server(id, &shard.ctx) {
        shard.consumers.stop_deliveries(id);
        job::on_connection_lost(shard, id);
    }
    // Cancel every consumer before requeueing, so that an auto-delete queue is deleted with all its messages.
    // Merging the leases keeps messages in order if they exceed a delivery limit and are dead-lettered.
    let mut by_queue = BTreeMap::<QueueId, Leases>::new();
    for key in shard.consumers.keys(id) {
        let Some((queue, leases)) = shard.consumers.take_leases(key) else { continue };
        by_queue.entry(queue).or_default().extend(job::detach_leases(shard, id, queue, leases));
        consume::cancel(shard, key);
    }
    for (queue, mut leases) in by_queue {
        settle::mark_uncounted_if_ended_by_server(shard, id, &mut leases);
        requeue_leases(shard, queue, leases);
    }
    for queue in shard.queues.take_exclusive(id) {
        define::remove_queue(shard, queue, RemovalReason::QueueAutoDeleted);
    }
    // This concerns pulls, which a session does not make.
    if shard.consumers.has_refused(id) && shard.sessions.of_connection(id).is_none() {
        for queue in shard.queues.ids() {
            lifecycle::forget_recipient(shard, queue, (id, None));
        }
    }
    session::detach(shard, id);
    shard.ctx.shared.churn.close_channels(id);
    shard.emit().connection_closed(id);
    shard.ctx.timers.cancel_connection(id);
    shard.jobs.remove_connection(id, shard.ctx.now);
    shard.consumers.remove_connection(id);
    shard.outboxes.remove_connection(id);
}

/// Requeues one batch of a closed connection's leases, and schedules the rest for later passes.
pub(super) fn requeue_leases(shard: &mut Shard, id: QueueId, mut leases: Leases) {
    job::on_returned(shard, id, leases.keys().copied());
    if shard.queues.contains(id)
        && let Some(&split) = leases.keys().nth(WORK_BATCH_MAX)
    {
        shard.work.push_requeue(id, leases.split_off(&split));
    }
    shard.consumers.revoke_tokens(&leases);
    let Some(queue) = shard.queues.get_mut(id) else { return };
    queue.end_leases(leases.len() as u64);
    queue.end_empty_leases(leases.keys().copied(), &shard.log);
    if !leases.is_empty() {
        expiry::on_leases_ended(shard, id, false);
    }
    settle::requeue_abandoned(shard, id, &leases);
}
