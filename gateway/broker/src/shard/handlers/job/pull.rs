//! Job pulls, and the start of an attempt when a job is delivered.

use framegate_storage::Lsn;

use super::events::emit_for_queue;
use super::fail::arm_timeout;
use super::locks::write_lock;
use super::messages::convert_to_job;
use super::query::describe_job;
use super::queues::{enable_job_order, find_or_create, find_queue};
use super::response::send_error;
use super::results::reply_to;
use super::stalls::arm_stall_timer;
use super::storage::update_job;
use crate::access::Principal;
use crate::destination::{Usage, check_reader_creation};
use crate::invariant::Invariant as _;
use crate::shard::handlers::{Shard, pull, reply};
use crate::shard::ids::AnswerTo;
use crate::shard::job::{Attempt, Location};
use crate::types::error::{Access, Kind};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::job_group::JobSource;
use crate::types::message::{Delivery, Origin, Position};
use crate::types::name::Name;
use crate::types::request::{Fetch, JobEventKind, JobPull, JobReply, Reply};

/// Starts a pull. The queue is created if necessary, so that a worker can wait for its first job.
pub(super) fn start_pull(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    request: JobPull,
    principal: &Principal,
) {
    if find_queue(shard, vhost, &request.queue).is_none()
        && let Err(error) =
            check_reader_creation(principal, Kind::Queue, &request.queue, vhost, queue_usage(shard, vhost))
    {
        return send_error(shard, to, error);
    }
    let id = match find_or_create(shard, connection, vhost, &request.queue) {
        Ok(id) => id,
        Err(error) => return send_error(shard, to, error),
    };
    // A read-only worker must not change the delivery order for the queue's other consumers.
    let may = |access| principal.check(access, Kind::Queue, &request.queue, vhost).is_ok();
    if shard.log.properties(id).is_some_and(|queue| !queue.is_job_queue)
        && (may(Access::Write) || may(Access::Configure))
    {
        enable_job_order(shard, id);
    }
    let fetch = Fetch {
        consumer: request.consumer,
        queue: request.queue.clone(),
        max: request.max,
        wait_ms: request.wait_ms,
        auto_ack: false,
        lease_ms: request.lock_ms,
        tokens: request.lock_ms.is_some(),
    };
    if let JobSource::Group(_) = request.selector.from
        && let Some(queue) = shard.queues.get_mut(id)
    {
        // Plain dispatch would offer this pull jobs from outside its group.
        queue.enable_job_groups();
    }
    // The options are registered first, because the pull may be served immediately.
    let pull_id = shard.consumers.next_pull_id();
    shard.jobs.pulls.insert(pull_id, request);
    pull::start(shard, to, connection, id, fetch, None);
    if shard.consumers.pull(pull_id).is_none() {
        shard.jobs.pulls.remove(pull_id);
    }
}

fn queue_usage(shard: &Shard, vhost: &Name) -> Usage {
    let shared = &shard.ctx.shared;
    let vhost_max = shared.policies.set(vhost).and_then(|set| set.max_queues).unwrap_or(u64::MAX);
    Usage {
        count: shard.topology.counts(vhost).queues as u64,
        max: vhost_max.min(shared.limits.queues_max as u64),
    }
}

/// Charges a delivery from a job queue to its rate limit, and starts an attempt if the message is a job.
pub(crate) fn on_delivered(
    shard: &mut Shard,
    queue: QueueId,
    seq: Seq,
    connection: ConnectionId,
    delivery: &mut Delivery,
    lock_ms: Option<u64>,
) {
    let now = shard.ctx.now;
    // A retried job is a new message, which always has a due time. Other jobs need no decoding.
    if delivery.envelope.deliver_at_ms != 0
        && let Some(entry) = shard.log.logged().jobs.at(queue, seq.0)
    {
        delivery.attempt = delivery.attempt.saturating_add(entry.job.attempts);
    }
    if !shard.route_pulls.contains(connection) {
        shard.jobs.rate_limits.take_token(queue, now);
        start_attempt(shard, (queue, seq), connection, delivery, lock_ms);
    } else if shard.log.logged().jobs.is_job(queue, seq.0) {
        // A route may skip the job, so it is charged only for what it forwards. The attempt just records the
        // lease, for the requests that change or remove the job meanwhile.
        let mut attempt = Attempt::new(connection, delivery, None, &shard.ctx);
        attempt.group = None;
        shard.jobs.start_attempt((queue, seq), attempt, now);
    }
}

fn start_attempt(
    shard: &mut Shard,
    (queue, seq): Location,
    connection: ConnectionId,
    delivery: &Delivery,
    lock_ms: Option<u64>,
) {
    let jobs = &shard.log.logged().jobs;
    let now = shard.ctx.now;
    let Some(has_timeout) = jobs.has_timeout(queue, seq.0) else { return };
    shard.jobs.start_attempt((queue, seq), Attempt::new(connection, delivery, lock_ms, &shard.ctx), now);
    let Origin { vhost, name, .. } = &delivery.origin;
    // Decoding the job is unnecessary in the common case.
    let needs_entry = has_timeout || shard.jobs.events.is_queue_watched(vhost, name, now);
    let entry = if needs_entry { jobs.at(queue, seq.0) } else { None };
    // A relay does not run the job, and would forward it even after the attempt had failed.
    if let Some(timeout_ms) = entry.as_ref().and_then(|entry| entry.job.options.timeout_ms)
        && !shard.outboxes.peer(connection).is_some_and(|peer| peer.is_relay)
    {
        let due_ms = shard.ctx.served().mono_ms.saturating_add(timeout_ms);
        arm_timeout(shard, (queue, seq), now.wall_ms, due_ms);
    }
    emit_for_queue(shard, vhost, name, entry.as_ref().map(|entry| &entry.job.id), JobEventKind::Pulled, None);
}

/// Sends a job pull its deliveries. A message that another protocol published becomes a job here.
pub(crate) fn reply_to_pull(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    queue: QueueId,
    request: &JobPull,
    deliveries: Vec<Delivery>,
    mut gate: Lsn,
) {
    let mut jobs = Vec::with_capacity(deliveries.len());
    for delivery in deliveries {
        let Position::Queue(seq) = delivery.position else { continue };
        let location = (queue, seq);
        if !shard.log.logged().jobs.is_job(queue, seq.0) {
            convert_to_job(shard, location);
            gate = shard.log.last_lsn();
            start_attempt(shard, location, connection, &delivery, request.lock_ms);
        }
        let Some(mut entry) = shard.log.logged().jobs.at(queue, seq.0).invariant("a pulled message is a job")
        else {
            continue;
        };
        // A job that was published as a message may be a request. Store where to send its result.
        if entry.job.is_plain_message
            && entry.reply_to.is_none()
            && let Some(to) = reply_to(&delivery.frame)
        {
            entry.reply_to = Some(to);
            gate = update_job(&mut shard.log, &entry, |_| ());
        }
        if let Some(attempt) = shard.jobs.attempts.mark_pulled(location, request) {
            arm_stall_timer(shard, location, &attempt);
            gate = gate.max(write_lock(&mut shard.log, location, &attempt));
        }
        jobs.push(describe_job(shard, entry, delivery.frame, delivery.token));
    }
    reply::send(shard, to, gate, Ok(Reply::Job(JobReply::Pulled(jobs))));
}
