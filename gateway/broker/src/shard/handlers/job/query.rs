//! Looks up and lists jobs. Bodies that are not cached are read by the reader pool before the reply is sent.
//!
//! A *plain message* was published to the queue and has no job entry. Queries present it as a job with
//! `is_plain_message` set.

use framegate_frame::Frame;

use super::queues::find_queue;
use super::response::{respond, send_error};
use super::stats::count_jobs;
use crate::shard::command::JobHead;
use crate::shard::handlers::{Shard, browse};
use crate::shard::ids::AnswerTo;
use crate::shard::job::{dlq, flows, messages, paging};
use crate::state::{JobEntry, State};
use crate::types::ids::Token;
use crate::types::job::{Job, JobId, JobState};
use crate::types::name::Name;
use crate::types::request::{Browsed, DlqList, JobError, JobInfo, JobList, JobReply};

pub(super) fn find_job(shard: &Shard, vhost: &Name, id: &JobId) -> Result<JobEntry, JobError> {
    shard.log.logged().jobs.get(vhost, id).ok_or_else(|| JobError::Unknown(JobId::clone(id)))
}

/// Like `find_job`, but also finds a plain message. Its entry is not stored, so it must not be updated.
fn view_job(shard: &Shard, vhost: &Name, id: &JobId) -> Result<JobEntry, JobError> {
    let state = shard.log.logged();
    let message = || messages::entry(state, messages::find(state, vhost, id)?.0);
    find_job(shard, vhost, id).or_else(|error| message().ok_or(error))
}

/// Returns a job's state as clients see it.
pub(super) fn job_state(shard: &Shard, entry: &JobEntry) -> JobState {
    let state = shard.log.logged();
    let (queue, seq) = entry.location;
    if entry.job.is_plain_message && !state.jobs.is_job(queue, seq.0) {
        return messages::job_state(state, &shard.queues, entry.location);
    }
    shard
        .jobs
        .attempts
        .job_state(&shard.queues, entry.job.phase, entry.location, || entry.job.options.priority)
}

/// Describes a job whose frame is in memory.
#[inline(always)]
pub(super) fn describe_job(shard: &Shard, entry: JobEntry, frame: Frame, token: Option<Token>) -> JobInfo {
    to_info(shard.log.logged(), capture_head(shard, entry), frame, token)
}

/// Captures the in-memory state of a job, which may change while its body is read.
#[inline(always)]
fn capture_head(shard: &Shard, entry: JobEntry) -> JobHead {
    let attempt = shard.jobs.attempts.get(entry.location);
    JobHead {
        state: job_state(shard, &entry),
        active_ms: attempt.map(|attempt| attempt.started_ms),
        heartbeat_ms: attempt.map(|attempt| attempt.heartbeat_ms),
        entry,
    }
}

#[inline(always)]
fn to_info(state: &State, head: JobHead, frame: Frame, token: Option<Token>) -> JobInfo {
    JobInfo {
        state: head.state,
        active_ms: head.active_ms,
        heartbeat_ms: head.heartbeat_ms,
        token,
        queue_policy: state.jobs.policy(head.entry.home),
        dependencies: flows::describe_links(state, &head.entry),
        job: head.entry.job,
        frame,
    }
}

/// Returns a job without its data.
pub(super) fn peek_job(shard: &Shard, vhost: &Name, id: &JobId) -> Option<Box<(Job, JobState)>> {
    let entry = view_job(shard, vhost, id).ok()?;
    let state = job_state(shard, &entry);
    Some(Box::new((entry.job, state)))
}

/// Replies with one job and its data.
pub(super) fn get_job(shard: &mut Shard, to: AnswerTo, vhost: &Name, id: &JobId) {
    match view_job(shard, vhost, id) {
        Ok(entry) => send_jobs(shard, to, vec![entry]),
        Err(error) => send_error(shard, to, error),
    }
}

/// Replies with one page of a queue's jobs, ordered by creation.
pub(super) fn list_jobs(shard: &mut Shard, to: AnswerTo, vhost: &Name, list: &JobList) {
    let page = find_queue(shard, vhost, &list.queue).map(|queue| {
        let source = paging::PageSource {
            state: shard.log.logged(),
            queues: &shard.queues,
            attempts: &shard.jobs.attempts,
        };
        let counts = count_jobs(shard, queue);
        let has_only_jobs_leased = || source.attempts.in_queue(queue).len() as u64 >= counts.active;
        if !list.include_paused && list.states == [JobState::Active] && has_only_jobs_leased() {
            return source.active_page(queue, list);
        }
        shard.jobs.pages.read_page(source, queue, list, counts)
    });
    send_jobs(shard, to, page.unwrap_or_default());
}

/// Replies with one page of a dead-letter queue, oldest failure first.
pub(super) fn list_dlq(shard: &mut Shard, to: AnswerTo, vhost: &Name, list: &DlqList) {
    let state = shard.log.logged();
    let now = shard.ctx.now;
    let page = find_queue(shard, vhost, &list.queue)
        .map(|queue| paging::take_page(state, dlq::matching(state, queue, list, now), list.max));
    send_jobs(shard, to, page.unwrap_or_default());
}

fn send_jobs(shard: &mut Shard, to: AnswerTo, entries: Vec<JobEntry>) {
    let select = |entry: JobEntry| {
        let (queue, seq) = entry.location;
        Some((browse::select(shard, to, queue, seq)?, capture_head(shard, entry)))
    };
    let (items, heads) = entries.into_iter().filter_map(select).unzip();
    browse::read(shard, to, items, false, Some(heads));
}

/// Sends the reply to a query. Jobs whose body could not be read are omitted.
pub(crate) fn on_bodies_read(shard: &mut Shard, to: AnswerTo, heads: Vec<JobHead>, messages: Vec<Browsed>) {
    let mut messages = messages.into_iter().peekable();
    let mut jobs = Vec::with_capacity(heads.len());
    for head in heads {
        let (queue, seq) = head.entry.location;
        if let Some(message) = messages.next_if(|message| message.origin.id == queue.0 && message.seq == seq)
        {
            jobs.push(to_info(shard.log.logged(), head, message.frame, None));
        }
    }
    respond(shard, to, JobReply::Jobs(jobs));
}
