//! Deduplication keys. At most one unfinished job of a queue holds a key.

use super::events::emit;
use super::query::job_state;
use super::queues::find_queue;
use super::storage::{remove_job, update_job};
use crate::clock::Now;
use crate::shard::handlers::Shard;
use crate::shard::job::flows::job_key;
use crate::state::{JobEntry, State};
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobId, JobState, JobUnique};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobEventKind, JobReply};

/// Resolves a conflict between a new job and the holder of its key. Returns the holder's id if the new job is
/// a duplicate and must not be created.
pub(super) fn deduplicate(
    shard: &mut Shard,
    queue: QueueId,
    options: &JobUnique,
    dependencies: &[JobId],
) -> Result<Option<JobId>, JobError> {
    let Some(holder) = shard.log.logged().jobs.key_holder(queue, &options.key) else { return Ok(None) };
    let is_active = job_state(shard, &holder) == JobState::Active;
    let is_expired = is_key_expired(&holder.job, shard.ctx.now);
    if options.replace && !is_active && !is_expired {
        // A job that depends on the replaced one would wait forever.
        let dependents = shard.log.logged().jobs.flows.dependents_of(&job_key(&holder));
        if dependencies.contains(&holder.job.id) || !dependents.is_empty() {
            return Err(JobError::Needed(holder.job.id));
        }
        remove_job(shard, &holder, RemovalReason::JobReplaced);
        return Ok(None);
    }
    if options.replace || is_expired {
        // The old job must not regain the key if it is retried.
        update_job(&mut shard.log, &holder, expire_key);
        return Ok(None);
    }
    if options.extend
        && let Some(ttl_ms) = options.ttl_ms
    {
        if is_active {
            return Err(JobError::KeyHeld);
        }
        let until_ms = shard.ctx.now.wall_ms.saturating_add(ttl_ms);
        update_job(&mut shard.log, &holder, |job| {
            if let Some(unique) = &mut job.options.unique {
                unique.until_ms = Some(until_ms);
                unique.ttl_ms = Some(ttl_ms);
            }
        });
    }
    emit(shard, &holder, JobEventKind::Duplicated);
    Ok(Some(holder.job.id))
}

/// Expires the key of a retried, repeated or imported job if another job holds it.
pub(super) fn expire_key_if_held(state: &State, queue: QueueId, job: &mut Job) {
    if current_holder(state, queue, job).is_some() {
        expire_key(job);
    }
}

/// Returns the job that holds a key, unless the key has expired.
pub(super) fn key_holder(shard: &Shard, vhost: &Name, queue: &Name, key: &str) -> Option<JobEntry> {
    let holder = shard.log.logged().jobs.key_holder(find_queue(shard, vhost, queue)?, key)?;
    (!is_key_expired(&holder.job, shard.ctx.now)).then_some(holder)
}

/// Removes the key from its holder. The reply is the number of keys released.
pub(super) fn release_key(shard: &mut Shard, holder: Option<JobEntry>) -> JobReply {
    let Some(holder) = holder else { return JobReply::Count(0) };
    update_job(&mut shard.log, &holder, |job| job.options.unique = None);
    JobReply::Count(1)
}

/// Releases a job's key if the job still holds it.
pub(super) fn release_key_of(shard: &mut Shard, vhost: &Name, id: &JobId) -> JobReply {
    let state = shard.log.logged();
    let holder = state.jobs.get(vhost, id).and_then(|entry| current_holder(state, entry.home, &entry.job));
    release_key(shard, holder.filter(|holder| holder.job.id == *id))
}

fn current_holder(state: &State, queue: QueueId, job: &Job) -> Option<JobEntry> {
    state.jobs.key_holder(queue, &job.options.unique.as_ref()?.key)
}

fn is_key_expired(job: &Job, now: Now) -> bool {
    job.options.unique.as_ref().and_then(|unique| unique.until_ms).is_some_and(|ms| ms <= now.wall_ms)
}

fn expire_key(job: &mut Job) {
    if let Some(unique) = &mut job.options.unique {
        unique.until_ms = Some(0);
    }
}
