//! Emits job events and notifications, and sends them to watchers.
//!
//! A *watch* is a connection's subscription to the job events of one queue or of a whole vhost. A
//! *notification* (`JobEventKind::Notification`) is an extra event that only the watchers of a whole vhost receive.

use framegate_frame::Frame;

use super::queues::find_queue;
use super::response::respond;
use crate::access::Principal;
use crate::schedule::Schedule;
use crate::shard::handlers::{Shard, reply};
use crate::shard::ids::AnswerTo;
use crate::state::{JobEntry, JobKey};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::internal::is_internal;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{
    JobEvent, JobEventKind, JobNotification, JobReply, JobWatch, Reply, ScheduleOutcome,
};

/// Replaces or removes a connection's watch.
pub(super) fn set_watch(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    watch: Option<JobWatch>,
    principal: &Principal,
) {
    shard.jobs.events.unwatch(connection, shard.ctx.now);
    respond(shard, to, JobReply::Done);
    if let Some(watch) = watch {
        shard.jobs.events.watch(connection, to, vhost.clone(), watch, principal.clone());
        send_events(shard, connection);
    }
}

/// Sends a watcher its pending events while the connection's window has space.
pub(crate) fn send_events(shard: &mut Shard, connection: ConnectionId) {
    while let Some(window) = shard.consumers.window(connection)
        && let Some((to, gate, event)) = shard.jobs.events.next_for(connection, || window.has_space())
    {
        window.take(event.window_bytes());
        reply::send(shard, to, gate, Ok(Reply::Job(JobReply::Event(event))));
    }
}

/// Counts an event and sends it to the queue's watchers, ahead of the reply to the request that caused it.
pub(super) fn emit_for_queue(
    shard: &mut Shard,
    vhost: &Name,
    queue: &Name,
    id: Option<&JobId>,
    kind: JobEventKind,
    frame: Option<Frame>,
) {
    if is_internal(queue) {
        return;
    }
    let now = shard.ctx.now;
    if let Some(finish) = shard.jobs.stats.count_event(vhost, &kind, now)
        && let Some(queue) = find_queue(shard, vhost, queue)
    {
        shard.jobs.stats.count_finished(queue, finish, &mut shard.log, &mut shard.ctx);
    }
    if !shard.jobs.events.is_queue_watched(vhost, queue, now) {
        return shard.jobs.events.expire_disconnected(now);
    }
    // Watchers must not see a change that a crash could undo.
    let gate = shard.log.last_lsn();
    let event =
        JobEvent { number: 0, kind, queue: queue.clone(), id: id.cloned(), at_ms: now.wall_ms, frame };
    for connection in shard.jobs.events.record(vhost, gate, event) {
        send_events(shard, connection);
    }
}

/// Emits an event about a job.
pub(super) fn emit(shard: &mut Shard, entry: &JobEntry, kind: JobEventKind) {
    emit_with_frame(shard, entry, kind, None);
}

pub(super) fn emit_with_frame(shard: &mut Shard, entry: &JobEntry, kind: JobEventKind, frame: Option<Frame>) {
    emit_for_queue(shard, &entry.vhost, &entry.job.queue, Some(&entry.job.id), kind, frame);
}

pub(super) fn emit_pushed(shard: &mut Shard, entry: &JobEntry) {
    shard.jobs.stats.count_pushed(entry.home);
    emit(shard, entry, JobEventKind::Pushed);
}

/// Returns a job's frame if it is cached and an event would carry it. Call this before the job moves.
pub(super) fn frame_if_watched(shard: &Shard, entry: &JobEntry) -> Option<Frame> {
    if !shard.jobs.events.is_queue_watched(&entry.vhost, &entry.job.queue, shard.ctx.now) {
        return None;
    }
    let (queue, seq) = entry.location;
    shard.bodies.frame(queue, seq.0).cloned()
}

/// Emits a notification about a job.
pub(super) fn notify(shard: &mut Shard, entry: &JobEntry, notification: JobNotification) {
    if shard.jobs.events.is_vhost_watched(&entry.vhost, shard.ctx.now) {
        emit(shard, entry, JobEventKind::Notification(notification));
    }
}

pub(super) fn notify_schedule_run(
    shard: &mut Shard,
    vhost: &Name,
    schedule: &Schedule,
    outcome: ScheduleOutcome,
) {
    if shard.jobs.events.is_vhost_watched(vhost, shard.ctx.now) {
        let kind = JobEventKind::Notification(JobNotification::Due(schedule.name.clone(), outcome));
        emit_for_queue(shard, vhost, &schedule.what.queue, None, kind, None);
    }
}

/// Emits `ChildrenDone` for a parent if all of its children are resolved.
pub(super) fn notify_if_children_done(shard: &mut Shard, parent: &JobKey) {
    let jobs = &shard.log.logged().jobs;
    let (vhost, id) = parent;
    if !shard.jobs.events.is_vhost_watched(vhost, shard.ctx.now) {
        return;
    }
    let Some(links) = jobs.flows.get(parent) else { return };
    let children = || links.dependencies.values().filter(|link| link.is_child);
    let count = children().count();
    if count > 0
        && children().all(|child| child.is_resolved)
        && let Some(entry) = jobs.get(vhost, id)
    {
        notify(shard, &entry, JobNotification::ChildrenDone(count));
    }
}

/// Emits a notification for each job among expired messages. Call this before they are removed.
pub(crate) fn on_expired(shard: &mut Shard, queue: QueueId, seqs: &[Seq]) {
    if shard.jobs.events.is_idle() {
        return;
    }
    for seq in seqs {
        let Some(entry) = shard.log.logged().jobs.at(queue, seq.0) else { continue };
        let age_ms = shard.ctx.now.wall_ms.saturating_sub(entry.job.created_ms);
        notify(shard, &entry, JobNotification::Expired(entry.job.options.ttl_ms.unwrap_or(0), age_ms));
    }
}
