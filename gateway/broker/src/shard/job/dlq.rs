//! Queries on a queue's dead-letter queue (DLQ), and the timing of the scans that expire and retry its jobs.

use std::collections::BTreeMap;

use crate::clock::Now;
use crate::shard::context::Context;
use crate::shard::timers::Timer;
use crate::state::{JobEntry, JobListKey, State};
use crate::types::ids::QueueId;
use crate::types::job::{Job, JobPhase, JobReason};
use crate::types::request::{DlqFilter, DlqList, DlqStats};

/// The next scan of one DLQ.
#[derive(Clone, Copy)]
pub(crate) struct Scan {
    /// The monotonic deadline, or `u64::MAX` if no scan is scheduled.
    due_ms: u64,
    /// The last job that an unfinished scan visited.
    pub(crate) resume_after: Option<JobListKey>,
}

/// Schedules DLQ scans and remembers their progress.
#[derive(Default)]
pub(crate) struct DlqScanner {
    scans: BTreeMap<QueueId, Scan>,
}

impl DlqScanner {
    /// Schedules a scan in `delay_ms`, unless an earlier one is pending.
    pub(crate) fn schedule(&mut self, queue: QueueId, delay_ms: u64, ctx: &mut Context) {
        let due_ms = ctx.now.mono_ms.saturating_add(delay_ms).max(1);
        let scan = self.scans.entry(queue).or_insert(Scan { due_ms: u64::MAX, resume_after: None });
        if due_ms < scan.due_ms {
            scan.due_ms = due_ms;
            ctx.timers.add(due_ms, Timer::DeadJobs(queue));
        }
    }

    /// Returns the queue's scan if it is due.
    pub(crate) fn due(&self, queue: QueueId, now: Now) -> Option<Scan> {
        self.scans.get(&queue).copied().filter(|scan| scan.due_ms <= now.mono_ms)
    }

    /// Clears the deadline and records where the next scan starts.
    pub(crate) fn finish_batch(&mut self, queue: QueueId, resume_after: Option<JobListKey>) {
        self.scans.insert(queue, Scan { due_ms: u64::MAX, resume_after });
    }

    pub(super) fn remove_queue(&mut self, queue: QueueId) {
        self.scans.remove(&queue);
    }
}

/// Returns the reason for a job's last failure.
pub(crate) fn failure_reason(job: &Job) -> JobReason {
    job.failures.last().map_or(JobReason::Discarded, |failure| failure.reason)
}

/// Iterates over a DLQ, oldest failure first. The queue's policy bounds its length.
pub(crate) fn entries(state: &State, queue: QueueId) -> impl Iterator<Item = JobEntry> {
    state
        .jobs
        .list_finished(queue, JobPhase::Failed, None)
        .filter_map(move |key| state.jobs.get_by_list_key(queue, key))
}

/// Iterates over the jobs that match a query, from its offset. Only a filter needs the skipped jobs decoded.
pub(crate) fn matching(
    state: &State,
    queue: QueueId,
    list: &DlqList,
    now: Now,
) -> impl Iterator<Item = JobEntry> {
    let filter = list.filter;
    let offset = list.offset as usize;
    let (start, skipped) = if filter == DlqFilter::default() { (offset, 0) } else { (0, offset) };
    let keys = state.jobs.list_finished_from(queue, JobPhase::Failed, start);
    let entries = keys.filter_map(move |key| state.jobs.get_by_list_key(queue, key));
    entries.filter(move |entry| matches_filter(state, entry, &filter, now)).skip(skipped)
}

pub(crate) fn matches_filter(state: &State, entry: &JobEntry, filter: &DlqFilter, now: Now) -> bool {
    let job = &entry.job;
    let failed_ms = job.finished_ms.unwrap_or(job.created_ms);
    let policy = state.jobs.policy(entry.home);
    filter.reason.is_none_or(|reason| reason == failure_reason(job))
        && filter.from_ms.is_none_or(|from_ms| failed_ms >= from_ms)
        && filter.until_ms.is_none_or(|until_ms| failed_ms <= until_ms)
        && (!filter.is_due || has_passed(policy.auto_retry_ms(job), now))
        && (!filter.is_expired || has_passed(policy.removal_ms(job), now))
}

/// Computes the statistics of a DLQ.
pub(crate) fn summarize(state: &State, queue: QueueId, now: Now) -> DlqStats {
    let mut stats = DlqStats::default();
    let policy = state.jobs.policy(queue);
    for JobEntry { job, .. } in entries(state, queue) {
        stats.total += 1;
        let reason = failure_reason(&job);
        match stats.by_reason.iter_mut().find(|(other, _)| *other == reason) {
            Some((_, count)) => *count += 1,
            None => stats.by_reason.push((reason, 1)),
        }
        stats.pending_auto_retries += u64::from(policy.auto_retry_ms(&job).is_some());
        stats.expired += u64::from(has_passed(policy.removal_ms(&job), now));
        let failed_ms = job.finished_ms.unwrap_or(job.created_ms);
        let (first, last) = stats.times_ms.unwrap_or((failed_ms, failed_ms));
        stats.times_ms = Some((first.min(failed_ms), last.max(failed_ms)));
    }
    stats
}

fn has_passed(deadline_ms: Option<u64>, now: Now) -> bool {
    deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now.wall_ms)
}
