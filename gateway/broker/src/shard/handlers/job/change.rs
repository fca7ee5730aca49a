//! Requests that change one job: its state, priority, data, progress or log.

use std::sync::Arc;

use framegate_frame::{Frame, FrameKind, Limits, names};
use framegate_storage::StoredBody;

use super::complete::reply_to_waits;
use super::dlq::rerun_job;
use super::events::{emit, emit_with_frame};
use super::fail::discard_job;
use super::flows::suspend_job;
use super::locks::release_job;
use super::query::{find_job, job_state};
use super::queues::find_queue;
use super::response::JobResult;
use super::storage::{remove_job, replace_data, requeue_job, update_job};
use crate::access::{Action, Principal};
use crate::limits::JOB_LOG_LINES_MAX;
use crate::record::Record;
use crate::shard::handlers::{Shard, publish};
use crate::shard::job::flows::job_key;
use crate::shard::job::{lifecycle, repeat};
use crate::state::JobEntry;
use crate::types::error::{Access, BrokerError};
use crate::types::ids::Token;
use crate::types::job::{Job, JobId, JobLogLine, JobPhase, JobState};
use crate::types::job_message::JOB_COMPLETED_TYPE;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobChange, JobError, JobEventKind, JobReply};

/// All logs together may use this fraction of `Limits::index_bytes_max`, so that they alone never block
/// publishers.
const LOG_INDEX_DIVISOR: u64 = 4;

/// Applies a change if the job's state allows it. A change that ends a locked attempt requires the lock's
/// token.
pub(super) fn change_job(
    shard: &mut Shard,
    vhost: &Name,
    id: &JobId,
    token: Option<Token>,
    change: JobChange,
    blobs: &[Option<StoredBody>],
) -> JobResult {
    let mut entry = find_job(shard, vhost, id)?;
    if matches!(change, JobChange::Message(_)) {
        entry = repeat::update_target(shard.log.logged(), entry);
    }
    let ends_attempt = matches!(
        change,
        JobChange::Requeue | JobChange::Delay(_) | JobChange::Discard | JobChange::AwaitChildren
    );
    if ends_attempt && let Some(attempt) = shard.jobs.attempts.get(entry.location) {
        attempt.check_token(id, token)?;
    }

    let now_ms = shard.ctx.now.wall_ms;
    let state = job_state(shard, &entry);
    let is_ready = matches!(state, JobState::Waiting | JobState::Prioritized);
    let is_queued = entry.job.phase == JobPhase::Queued;
    match change {
        JobChange::Cancel | JobChange::CancelPending if shard.jobs.attempts.is_pending(&entry) => {
            remove_job(shard, &entry, RemovalReason::JobDeleted);
            emit(shard, &entry, JobEventKind::Removed);
            if matches!(change, JobChange::CancelPending) {
                let waits = shard.jobs.waits.take_for_failed_job(&entry);
                reply_to_waits(shard, &entry, waits, || JobReply::Waited(None));
            }
        }
        JobChange::Cancel if state == JobState::Completed => remove_completed(shard, &entry),
        JobChange::Promote if state == JobState::Delayed => {
            requeue_job(shard, &entry, entry.job.clone(), now_ms);
        }
        JobChange::Reschedule(at_ms) if is_ready || state == JobState::Delayed => {
            let run_ms = shard.ctx.calendar_offset().to_broker(at_ms).max(now_ms);
            requeue_job(shard, &entry, entry.job.clone(), run_ms);
        }
        JobChange::Requeue if is_ready => {}
        JobChange::Requeue if state == JobState::Failed => rerun_job(shard, &entry, 0),
        JobChange::Requeue if is_queued => {
            let job = interrupt(shard, &entry);
            requeue_job(shard, &entry, job, now_ms);
        }
        JobChange::Delay(ms) if is_queued => {
            let job = interrupt(shard, &entry);
            requeue_job(shard, &entry, job, now_ms.saturating_add(ms));
            if state == JobState::Active {
                emit(shard, &entry, JobEventKind::Delayed(ms));
            }
        }
        JobChange::Discard if is_queued => discard_job(shard, &entry),
        JobChange::Priority { priority, newest_first } if is_ready || state == JobState::Delayed => {
            let mut job = entry.job.clone();
            job.options.priority = priority;
            job.options.newest_first = newest_first.unwrap_or(job.options.newest_first);
            requeue_job(shard, &entry, job, entry.job.run_ms);
        }
        JobChange::AwaitChildren if state == JobState::Active => {
            let job = interrupt(shard, &entry);
            suspend_job(shard, &entry, job);
            emit(shard, &entry, JobEventKind::Dependent);
        }
        JobChange::Message(frame) if entry.job.phase.is_unfinished() => {
            let body = publish::blob_reference(shard, blobs.first().and_then(Option::as_ref));
            let max_backoff = lifecycle::max_backoff(&frame);
            replace_data(shard, entry.location, frame, body);
            if max_backoff != entry.max_backoff {
                entry.max_backoff = max_backoff;
                update_job(&mut shard.log, &entry, |_| {});
            }
        }
        _ => return Err(JobError::WrongState { id: JobId::clone(id), state }.into()),
    }
    Ok(JobReply::Done)
}

/// Removes a completed job as `remove_on_complete` would have, so that new jobs can still depend on it.
fn remove_completed(shard: &mut Shard, entry: &JobEntry) {
    remove_job(shard, entry, RemovalReason::JobDeleted);
    shard.jobs.dependencies.record_removed(job_key(entry));
    // See `JobEvent::removes_completed_job`.
    let frame = Frame::build(FrameKind::Event, [(names::TYPE, JOB_COMPLETED_TYPE)], &[], &Limits::GATEWAY);
    emit_with_frame(shard, entry, JobEventKind::Removed, frame.ok());
}

/// Refuses to cancel a job that does not exist, but drops the result that it may have left behind.
pub(super) fn cancel_removed(shard: &mut Shard, vhost: &Name, id: JobId, principal: &Principal) -> JobResult {
    let key = (vhost.clone(), JobId::clone(&id));
    if let Some(removed) = shard.jobs.removed_results.get(&key, shard.ctx.now.mono_ms) {
        principal.authorize(Action::UseUnnamedQueue(Access::Write, &removed.queue), vhost)?;
        shard.jobs.removed_results.remove(&key);
    }
    Err(JobError::Unknown(id).into())
}

/// Ends the job's attempt, if any, without counting it as a failure. Returns the updated job.
fn interrupt(shard: &mut Shard, entry: &JobEntry) -> Job {
    let mut job = entry.job.clone();
    lifecycle::record_attempt(&mut job, release_job(shard, entry));
    job
}

/// Queues one completed or failed job again.
pub(super) fn retry_finished(
    shard: &mut Shard,
    vhost: &Name,
    queue: &Name,
    phase: JobPhase,
    id: &JobId,
) -> JobReply {
    let entry = find_in_phase(shard, vhost, queue, phase, id);
    if let Some(entry) = &entry {
        rerun_job(shard, entry, 0);
    }
    JobReply::Count(entry.is_some().into())
}

/// Removes one job from the dead-letter queue.
pub(super) fn purge_failed(shard: &mut Shard, vhost: &Name, queue: &Name, id: &JobId) -> JobReply {
    let entry = find_in_phase(shard, vhost, queue, JobPhase::Failed, id);
    if let Some(entry) = &entry {
        remove_job(shard, entry, RemovalReason::JobDeleted);
    }
    JobReply::Count(entry.is_some().into())
}

fn find_in_phase(shard: &Shard, vhost: &Name, queue: &Name, phase: JobPhase, id: &JobId) -> Option<JobEntry> {
    let queue = find_queue(shard, vhost, queue)?;
    shard.log.logged().jobs.get(vhost, id).filter(|entry| entry.home == queue && entry.job.phase == phase)
}

/// Records the progress of an active job. This also counts as a heartbeat.
pub(super) fn set_progress(
    shard: &mut Shard,
    vhost: &Name,
    id: &JobId,
    progress: f64,
    message: Option<Arc<str>>,
) -> JobResult {
    let entry = find_job(shard, vhost, id)?;
    let state = job_state(shard, &entry);
    if state != JobState::Active {
        return Err(JobError::WrongState { id: JobId::clone(id), state }.into());
    }
    shard.jobs.attempts.heartbeat(entry.location, &shard.ctx);
    update_job(&mut shard.log, &entry, |job| {
        job.progress = progress;
        job.progress_message = message.clone().or(job.progress_message.take());
    });
    emit(shard, &entry, JobEventKind::Progress(progress, message));
    Ok(JobReply::Done)
}

/// Appends a line to a job's log, dropping the oldest line if the log is full.
pub(super) fn append_log(
    shard: &mut Shard,
    vhost: &Name,
    id: &JobId,
    level: u8,
    text: Arc<str>,
) -> JobResult {
    let jobs = &shard.log.logged().jobs;
    let ((queue, seq), _) = jobs.find(vhost, id).ok_or_else(|| JobError::Unknown(JobId::clone(id)))?;
    let max = shard.ctx.shared.limits.index_bytes_max as u64 / LOG_INDEX_DIVISOR;
    if jobs.logs.bytes() + text.len() as u64 > max {
        return Err(BrokerError::Limit { what: "bytes of job logs", max });
    }
    let line = Some(JobLogLine { at_ms: shard.ctx.now.wall_ms, level, text });
    let record = Record::JobLog { queue, seq, keep: JOB_LOG_LINES_MAX as u32 - 1, line };
    shard.log.append_synced(record);
    Ok(JobReply::Done)
}

/// Removes all but the newest `keep` lines of a job's log.
pub(super) fn clear_log(shard: &mut Shard, vhost: &Name, id: &JobId, keep: u32) -> JobReply {
    if let Some(((queue, seq), _)) = shard.log.logged().jobs.find(vhost, id) {
        shard.log.append_synced(Record::JobLog { queue, seq, keep, line: None });
    }
    JobReply::Done
}
