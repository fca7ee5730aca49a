//! Routes each job request to its handler.

use framegate_storage::StoredBody;

use super::bulk::start_bulk;
use super::change::{
    append_log, cancel_removed, change_job, clear_log, purge_failed, retry_finished, set_progress,
};
use super::children::{attach_child, detach_child, remove_pending_children};
use super::complete::{ack_jobs, wait_for_job};
use super::dedup::{key_holder, release_key, release_key_of};
use super::events::set_watch;
use super::fail::fail_job;
use super::flows::end_foreign_links;
use super::locks::renew_locks;
use super::messages::convert_referenced;
use super::pull::start_pull;
use super::push::{push_batch, push_flow};
use super::query::{get_job, list_dlq, list_jobs, peek_job};
use super::queues::find_queue;
use super::quota::admit_request;
use super::response::{respond, send_error};
use super::restore::restore_jobs;
use super::schedules::{list_schedules, remove_schedule, restore_schedule, upsert_schedule};
use super::settings::{set_paused, set_rate, update_group, update_limits, update_policy};
use super::stats::{count_by_priority, count_grouped, count_jobs, list_queues, list_workers, vhost_stats};
use super::throttle::{describe_group, describe_limits};
use crate::access::Principal;
use crate::destination::{Forwarding, Validation, Verdicts};
use crate::shard::handlers::{Shard, problems, reply};
use crate::shard::ids::AnswerTo;
use crate::shard::job::bulk::BulkSpec;
use crate::shard::job::{Finish, authorize, dlq, flows, messages, validate};
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::internal::check_publisher;
use crate::types::job::JobPhase;
use crate::types::name::Name;
use crate::types::request::{JobChange, JobReply, JobRequest, Reply};

/// Authorizes, validates and executes a job request. `blobs` has the large bodies that are already stored.
pub(crate) fn handle_request(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    request: JobRequest,
    principal: &Principal,
    blobs: &[Option<StoredBody>],
) {
    let state = shard.log.logged();
    let now = shard.ctx.now;
    let owner = |name: &Name| shard.queues.get(find_queue(shard, vhost, name)?)?.owner();
    let is_locked = |name: &Name| owner(name).is_some_and(|owner| owner != connection);
    let authorized = authorize(state, &shard.jobs.workers, vhost, &request, principal, is_locked)
        .and_then(|()| authorize_new_data(shard, vhost, &request, principal));
    if let Err(error) = authorized.and_then(|()| validate::check_request(state, vhost, &request)) {
        problems::on_refused(shard, vhost, &error, None);
        return send_error(shard, to, error);
    }
    let before = shard.log.last_lsn();
    convert_referenced(shard, vhost, &request);
    if let Err(error) = admit_request(shard, vhost, &request) {
        problems::on_refused(shard, vhost, &error, None);
        return send_error(shard, to, error);
    }
    end_foreign_links(shard, vhost, &request, principal);
    let state = shard.log.logged();
    let result = match request {
        // Producers.
        JobRequest::Push(jobs) => push_batch(shard, connection, vhost, jobs, blobs, principal),
        JobRequest::PushFlow(jobs) => push_flow(shard, connection, vhost, jobs, blobs, principal),
        JobRequest::Restore(jobs) => restore_jobs(shard, connection, vhost, jobs),
        JobRequest::Wait(id, ms) => return wait_for_job(shard, to, vhost, id, ms, false, principal),
        JobRequest::WaitOutcome(id, ms) => return wait_for_job(shard, to, vhost, id, ms, true, principal),

        // Workers.
        JobRequest::Pull(request) => return start_pull(shard, to, connection, vhost, request, principal),
        JobRequest::Ack(acks) => ack_jobs(shard, vhost, acks, principal),
        JobRequest::Fail(request) => fail_job(shard, vhost, request, principal),
        // A renewal does not need to survive a power loss, so it is not synced.
        JobRequest::Extend(requests) => {
            let renewed = renew_locks(shard, vhost, &requests);
            return respond(shard, to, renewed);
        }
        JobRequest::Progress { id, progress, message } => set_progress(shard, vhost, &id, progress, message),
        JobRequest::Log { id, level, text } => append_log(shard, vhost, &id, level, text),
        JobRequest::Register(worker) => {
            let registered = shard.jobs.workers.register(connection, vhost, worker, principal, &shard.ctx);
            registered.map(|worker| JobReply::Workers(vec![worker]))
        }
        JobRequest::WorkerHeartbeat(id, counts) => {
            Ok(JobReply::Count(shard.jobs.workers.heartbeat(vhost, id, counts, now).into()))
        }
        JobRequest::Unregister(id) => Ok(JobReply::Count(shard.jobs.workers.unregister(vhost, id).into())),

        // Changes to one job.
        JobRequest::Change(id, _, JobChange::Cancel) if state.jobs.find(vhost, &id).is_none() => {
            cancel_removed(shard, vhost, id, principal)
        }
        JobRequest::Change(id, token, change) => change_job(shard, vhost, &id, token, change, blobs),
        JobRequest::ClearLog { id, keep } => Ok(clear_log(shard, vhost, &id, keep)),
        JobRequest::SetParent { child, parent } => attach_child(shard, vhost, &child, &parent),
        JobRequest::RemoveParent(child) => detach_child(shard, vhost, &child),
        JobRequest::RemoveChildren(parent) => Ok(remove_pending_children(shard, vhost, &parent)),
        JobRequest::ReleaseDeduplicationKey(queue, key) => {
            Ok(release_key(shard, key_holder(shard, vhost, &queue, &key)))
        }
        JobRequest::ReleaseDeduplicationKeyOf(id) => Ok(release_key_of(shard, vhost, &id)),
        JobRequest::RetryDlq { queue, id: Some(id), .. } => {
            Ok(retry_finished(shard, vhost, &queue, JobPhase::Failed, &id))
        }
        JobRequest::RetryCompleted { queue, id: Some(id), .. } => {
            Ok(retry_finished(shard, vhost, &queue, JobPhase::Completed, &id))
        }
        JobRequest::PurgeDlq { queue, id: Some(id) } => Ok(purge_failed(shard, vhost, &queue, &id)),

        // Bulk operations.
        JobRequest::Drain(queue) => return start_bulk(shard, to, vhost, &queue, BulkSpec::drain()),
        JobRequest::Obliterate(queue) => return start_bulk(shard, to, vhost, &queue, BulkSpec::obliterate()),
        JobRequest::PromoteAll(queue, max) => {
            return start_bulk(shard, to, vhost, &queue, BulkSpec::promote(max));
        }
        JobRequest::Clean { queue, grace_ms, state, max } => {
            let cutoff_ms = now.wall_ms.saturating_sub(grace_ms);
            return start_bulk(shard, to, vhost, &queue, BulkSpec::clean(state, cutoff_ms, max));
        }
        JobRequest::RetryDlq { queue, id: None, max, filter } => {
            return start_bulk(shard, to, vhost, &queue, BulkSpec::retry_failed(filter, max));
        }
        JobRequest::RetryCompleted { queue, id: None, until_ms, max } => {
            return start_bulk(shard, to, vhost, &queue, BulkSpec::retry_completed(until_ms, max));
        }
        JobRequest::PurgeDlq { queue, id: None } => {
            return start_bulk(shard, to, vhost, &queue, BulkSpec::purge_dlq());
        }
        JobRequest::Compact => {
            shard.log.compact_job_indexes();
            Ok(JobReply::Done)
        }

        // Queue settings.
        JobRequest::Pause(queue, paused) => set_paused(shard, connection, vhost, &queue, paused),
        JobRequest::SetRate(queue, rate) => set_rate(shard, connection, vhost, &queue, rate),
        JobRequest::SetConcurrency(queue, max) => {
            update_limits(shard, connection, vhost, &queue, |rules| rules.concurrency = max)
        }
        JobRequest::SetQueuePolicy(queue, change) => update_policy(shard, connection, vhost, &queue, &change),
        JobRequest::ChangeGroup(queue, group, change) => {
            update_group(shard, connection, vhost, &queue, group, change)
        }

        // Schedules.
        JobRequest::Schedule { name, what: spec, at_once } => {
            upsert_schedule(shard, vhost, name, *spec, at_once)
        }
        JobRequest::RestoreSchedule(schedule) => restore_schedule(shard, vhost, *schedule),
        JobRequest::DeleteSchedule(name) => Ok(remove_schedule(shard, vhost, name)),
        JobRequest::Schedules(name) => Ok(JobReply::Schedules(list_schedules(state, vhost, name, principal))),

        // Events.
        JobRequest::Watch(watch) => return set_watch(shard, to, connection, vhost, watch, principal),
        JobRequest::TrimEvents(queue, max) => Ok(JobReply::Count(shard.jobs.events.trim(vhost, &queue, max))),

        // Queries.
        JobRequest::Get(id) => return get_job(shard, to, vhost, &id),
        JobRequest::List(list) => return list_jobs(shard, to, vhost, &list),
        JobRequest::ListDlq(list) => return list_dlq(shard, to, vhost, &list),
        JobRequest::Peek(id) => Ok(JobReply::Job(peek_job(shard, vhost, &id))),
        JobRequest::Children(id) => {
            Ok(JobReply::Children(flows::child_outcomes(state, vhost, &id, principal)))
        }
        JobRequest::FindDeduplicationKey(queue, key) => Ok(JobReply::DeduplicationKeyOwner(
            key_holder(shard, vhost, &queue, &key).map(|entry| entry.job.id),
        )),
        JobRequest::Queues => Ok(JobReply::Queues(list_queues(shard, vhost, principal))),
        JobRequest::Workers => Ok(JobReply::Workers(list_workers(shard, vhost, principal))),
        // Health checks and metrics read these statistics, and must answer while the disk is stalled.
        JobRequest::Stats => {
            let stats = JobReply::Stats(Box::new(vhost_stats(shard, vhost, principal)));
            return reply::ungated(shard, to, Ok(Reply::Job(stats)));
        }
        JobRequest::Counts(queue) => Ok(JobReply::Counts(inspect(shard, vhost, &queue, count_jobs))),
        JobRequest::Priorities(queue) => {
            Ok(JobReply::Priorities(inspect(shard, vhost, &queue, count_by_priority)))
        }
        JobRequest::CountGrouped(queue) => Ok(JobReply::Count(inspect(shard, vhost, &queue, count_grouped))),
        JobRequest::Limits(queue) => Ok(JobReply::Limits(inspect(shard, vhost, &queue, describe_limits))),
        JobRequest::QueuePolicy(queue) => {
            Ok(JobReply::QueuePolicy(inspect(shard, vhost, &queue, |_, id| state.jobs.policy(id))))
        }
        JobRequest::Group(queue, group) => {
            let info = inspect(shard, vhost, &queue, |shard, id| describe_group(shard, id, group));
            Ok(JobReply::Group(info))
        }
        JobRequest::DlqStats(queue) => {
            let stats = inspect(shard, vhost, &queue, |_, id| dlq::summarize(state, id, now));
            Ok(JobReply::DlqStats(stats))
        }
        JobRequest::History(queue, completed) => {
            let finish = if completed { Finish::Completed } else { Finish::Failed };
            let history = inspect(shard, vhost, &queue, |_, id| shard.jobs.stats.history(state, id, finish));
            Ok(JobReply::History(history))
        }
    };
    // Removals alone would not be synced.
    if shard.log.last_lsn() != before {
        shard.log.request_sync();
    }
    reply::gated(shard, to, result.map(Reply::Job));
}

/// Checks the publisher that a job keeps, and the keys with which it would be dead-lettered, if the request replaces its data.
fn authorize_new_data(
    shard: &Shard,
    vhost: &Name,
    request: &JobRequest,
    principal: &Principal,
) -> Result<(), BrokerError> {
    let state = shard.log.logged();
    let topology = shard.topology.current();
    if let JobRequest::Change(id, _, JobChange::Message(_)) = request
        && let Some(((queue, seq), home)) =
            state.jobs.find(vhost, id).or_else(|| messages::find(state, vhost, id))
        && let Some(envelope) = state.queue(queue).and_then(|queue| queue.envelope(seq))
    {
        check_publisher(principal, envelope.publisher.as_ref())?;
        Forwarding { shared: &shard.ctx.shared, topology, principal, vhost }
            .check_queue(&envelope.keys, topology.queue(vhost, home))?;
    }
    Ok(())
}

/// Refuses a job's new data if the client's task has found that it violates a schema of the job's queue.
pub(crate) fn check_verdicts(
    shard: &Shard,
    vhost: &Name,
    request: &JobRequest,
    principal: &Principal,
    verdicts: Verdicts,
) -> Result<(), BrokerError> {
    let state = shard.log.logged();
    if !verdicts.is_empty()
        && let JobRequest::Change(id, ..) = request
        && let Some((_, queue)) = state.jobs.find(vhost, id).or_else(|| messages::find(state, vhost, id))
    {
        Validation { shared: &shard.ctx.shared, principal, vhost }.check_verdicts(queue, verdicts)?;
    }
    Ok(())
}

/// Runs a query on a queue. A queue that does not exist is reported like an empty one.
fn inspect<T: Default>(
    shard: &Shard,
    vhost: &Name,
    name: &Name,
    query: impl FnOnce(&Shard, QueueId) -> T,
) -> T {
    find_queue(shard, vhost, name).map(|queue| query(shard, queue)).unwrap_or_default()
}
