//! Imports jobs from another server in the state that they had there. Existing jobs are not changed, and no
//! events are emitted.

use super::complete::evict_excess_completed;
use super::dedup::expire_key_if_held;
use super::dlq::on_dlq_insert;
use super::flows::{resume_if_ready, write_links};
use super::queues::{ensure_archive, ensure_queue};
use super::response::JobResult;
use super::storage::{JobMessage, insert_new_job};
use crate::limits::JOB_DEPENDENCIES_MAX;
use crate::shard::handlers::Shard;
use crate::shard::job::flows::job_key;
use crate::shard::job::{flows, lifecycle};
use crate::state::{Dependency, JobEntry, JobLinks};
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::job::JobPhase;
use crate::types::job_group::JobGroup;
use crate::types::name::Name;
use crate::types::request::{JobReply, RestoredJob};

/// Imports a batch atomically. The reply lists the indexes of jobs that were skipped because their id exists.
pub(super) fn restore_jobs(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    jobs: Vec<RestoredJob>,
) -> JobResult {
    // Everything that can fail happens before the first job is written.
    if jobs.iter().any(|restored| restored.needs.len() > JOB_DEPENDENCIES_MAX) {
        return Err(flows::TOO_MANY_DEPENDENCIES);
    }
    let archive = ensure_archive(shard, vhost)?;
    for restored in &jobs {
        ensure_queue(shard, connection, vhost, &restored.job.queue)?;
    }

    let mut skipped = Vec::new();
    for (index, restored) in jobs.into_iter().enumerate() {
        if shard.log.logged().jobs.find(vhost, &restored.job.id).is_some() {
            skipped.push(index);
            continue;
        }
        let queue = ensure_queue(shard, connection, vhost, &restored.job.queue)?;
        restore_job(shard, vhost, queue, archive, restored);
    }
    Ok(JobReply::Ignored(skipped))
}

/// Stores one job in `queue` if it is queued, and otherwise in `archive`, the vhost's hidden job queue.
fn restore_job(shard: &mut Shard, vhost: &Name, queue: QueueId, archive: QueueId, restored: RestoredJob) {
    let RestoredJob { mut job, frame, group, parent, on_death: failure_policy, needs: dependencies } =
        restored;
    let phase = job.phase;
    let now_ms = shard.ctx.now.wall_ms;
    lifecycle::trim_history(&mut job);
    if phase.is_unfinished() {
        expire_key_if_held(shard.log.logged(), queue, &mut job);
    }
    let group = group.map(|group| JobGroup::named(&group));
    let mut envelope =
        lifecycle::envelope(&job.queue, &job.options, group, job.created_ms, job.run_ms, now_ms);
    let target = if phase == JobPhase::Queued { queue } else { archive };
    if target == archive {
        envelope.deliver_at_ms = 0;
        envelope.expires_at_ms = 0;
        envelope.ttl_ms = None;
    }
    let max_backoff = lifecycle::max_backoff(&frame);
    let location = JobMessage::new(envelope, frame, None).enqueue(shard, target);
    let entry = JobEntry { vhost: vhost.clone(), home: queue, location, job, reply_to: None, max_backoff };
    insert_new_job(shard, &entry);

    // A dependency that was pending on the other server may have completed on this one.
    let mut completed_locally = false;
    if parent.is_some() || !dependencies.is_empty() {
        let mut links = JobLinks::new(parent, failure_policy);
        for (index, imported) in (0..).zip(dependencies) {
            let local = shard.jobs.dependencies.resolve(shard.log.logged(), vhost, &imported.id);
            completed_locally |= local.is_resolved && !imported.is_over;
            let link = Dependency {
                index,
                is_child: imported.is_child,
                is_awaited: imported.is_awaited,
                is_resolved: imported.is_over || local.is_resolved,
                // A finished job does not keep the results of its children.
                outcome: imported.end.or(local.outcome).filter(|_| phase.is_unfinished()),
            };
            links.put(imported.id, Some(link));
        }
        write_links(&mut shard.log, &entry, links);
    }

    match phase {
        JobPhase::Failed => {
            on_dlq_insert(shard, queue);
            // The job may already be due for expiry or a retry.
            shard.jobs.dlq.schedule(queue, 0, &mut shard.ctx);
        }
        JobPhase::Completed => evict_excess_completed(shard, vhost),
        JobPhase::Dependent if completed_locally => resume_if_ready(shard, &job_key(&entry)),
        JobPhase::Queued | JobPhase::Dependent => {}
    }
}
