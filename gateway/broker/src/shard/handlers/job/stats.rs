//! Job counts and statistics of queues and vhosts.

use std::collections::HashSet;

use super::schedules::list_schedules;
use super::throttle::job_groups;
use crate::access::Principal;
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::Finish;
use crate::shard::queue::RoundRobin;
use crate::state::{QueueState, VOLATILE_BIT};
use crate::types::error::{Access, Kind};
use crate::types::ids::QueueId;
use crate::types::job::JobPhase;
use crate::types::name::Name;
use crate::types::request::{JobCounts, JobQueueStats, JobStats, JobWorker};

/// Counts a queue's jobs by state. Messages from other protocols count as jobs, which they become when
/// pulled.
pub(crate) fn count_jobs(shard: &Shard, id: QueueId) -> JobCounts {
    let Some(queue) = shard.queues.get(id) else { return JobCounts::default() };
    let jobs = &shard.log.logged().jobs;
    let prioritized = queue.ready().prioritized_count();
    JobCounts {
        is_paused: jobs.is_paused(id),
        waiting: shard.queues.ready_count(id, &shard.log).saturating_sub(prioritized),
        prioritized,
        delayed: queue.withheld(),
        active: queue.leased(),
        dependent: jobs.count(id, JobPhase::Dependent),
        completed: jobs.count(id, JobPhase::Completed),
        failed: jobs.count(id, JobPhase::Failed),
    }
}

/// Counts ready and delayed jobs by ascending priority. The cost is linear in priorities and delayed jobs.
pub(super) fn count_by_priority(shard: &Shard, id: QueueId) -> Vec<(i32, u64)> {
    let (Some(queue), Some(state)) = (shard.queues.get(id), shard.log.queue(id)) else { return Vec::new() };
    queue.ready().by_priority(state, shard.queues.ready_count(id, &shard.log))
}

/// Counts the ready and delayed jobs that belong to a group.
pub(super) fn count_grouped(shard: &Shard, queue: QueueId) -> u64 {
    job_groups(shard, queue).map_or(0, RoundRobin::count_all)
}

/// Returns the queues of a vhost that have been used for jobs.
fn job_queues<'a>(shard: &'a Shard, vhost: &Name) -> impl Iterator<Item = &'a QueueState> {
    let state = shard.log.logged();
    let has_jobs = move |queue: &&QueueState| {
        state.jobs.has_queue(queue.id)
            || (queue.spec.properties.is_job_queue
                && (queue.count > 0 || shard.jobs.stats.is_used(state, queue.id)))
    };
    state.queues().filter(has_jobs).filter(|queue| queue.vhost == *vhost)
}

fn may_read(principal: &Principal, queue: &QueueState) -> bool {
    principal.check(Access::Read, Kind::Queue, &queue.spec.name, &queue.vhost).is_ok()
}

pub(super) fn list_queues(shard: &Shard, vhost: &Name, principal: &Principal) -> Vec<Name> {
    let readable = job_queues(shard, vhost).filter(|queue| may_read(principal, queue));
    readable.map(|queue| queue.spec.name.clone()).collect()
}

pub(super) fn list_workers(shard: &mut Shard, vhost: &Name, principal: &Principal) -> Vec<JobWorker> {
    shard.jobs.workers.list(vhost, principal, &shard.ctx)
}

/// Collects a vhost's statistics. Queues, workers, schedules and locks are filtered by read permission. The tag
/// `monitoring` also shows the queues, so that a scraper needs no permission that could take jobs.
pub(super) fn vhost_stats(shard: &mut Shard, vhost: &Name, principal: &Principal) -> JobStats {
    let [totals, per_second] = shard.jobs.stats.totals_and_rates(vhost, shard.ctx.now);
    let workers = list_workers(shard, vhost, principal);
    let state = shard.log.logged();
    let is_monitor = principal.has_tag("monitoring");
    let is_shown = |queue: &&QueueState| {
        may_read(principal, queue) || (is_monitor && principal.may_see(Kind::Queue, &queue.spec.name, vhost))
    };
    let mut queues: Vec<_> = job_queues(shard, vhost).filter(is_shown).collect();
    queues.sort_by(|a, b| a.spec.name.cmp(&b.spec.name));
    let visible: HashSet<QueueId> = queues.iter().map(|queue| queue.id).collect();
    JobStats {
        uptime_ms: shard.ctx.now.mono_ms,
        totals,
        per_second,
        queues: queues.into_iter().map(|queue| queue_stats(shard, queue)).collect(),
        workers,
        schedules: list_schedules(state, vhost, None, principal),
        locks: state.jobs.locks().filter(|((queue, _), _)| visible.contains(queue)).count() as u64,
        full_since_ms: shard.flow_control.disk_full_since_ms(),
    }
}

fn queue_stats(shard: &Shard, queue: &QueueState) -> JobQueueStats {
    let total = |finish| shard.jobs.stats.history(shard.log.logged(), queue.id, finish).total;
    JobQueueStats {
        name: queue.spec.name.clone(),
        counts: count_jobs(shard, queue.id),
        pushed: shard.jobs.stats.pushed(queue.id),
        ended: [Finish::Completed, Finish::Failed].map(total),
    }
}

/// Counts the plain messages that a consumer is about to acknowledge in a job queue as completed jobs. Those
/// that have a job entry are counted when they complete.
pub(crate) fn count_acked_messages(shard: &mut Shard, id: QueueId, seqs: &SeqSet) {
    let is_counted = |queue: &QueueState| {
        queue.spec.properties.is_job_queue && id.0 & VOLATILE_BIT == 0 && !queue.role.is_internal()
    };
    if !shard.log.queue(id).is_some_and(is_counted) {
        return;
    }
    for seq in seqs.iter() {
        if !shard.log.logged().jobs.is_job(id, seq.0) {
            shard.jobs.stats.count_finished(id, Finish::Completed, &mut shard.log, &mut shard.ctx);
        }
    }
}

/// Logs the history of the minute that has just ended.
pub(crate) fn on_history_timer(shard: &mut Shard) {
    shard.jobs.stats.on_timer(&mut shard.log, &mut shard.ctx);
}

/// Logs the history of the current minute before shutdown.
pub(crate) fn flush_history(shard: &mut Shard) {
    shard.jobs.stats.flush(&mut shard.log);
}
