//! Size limits of job requests. They apply to new input only: a stored job stays usable whatever its size.

use std::collections::HashMap;

use super::flows::find_link;
use crate::limits::{
    JOB_BATCH_LINKS_MAX, JOB_BATCH_MAX, JOB_COPIED_BYTES_MAX, JOB_ID_BYTES_MAX, JOB_KEY_BYTES_MAX,
    JOB_RESULT_BYTES_MAX, JOB_TEXT_BYTES_MAX, JOB_WORKER_QUEUES_MAX,
};
use crate::schedule::Timing;
use crate::state::State;
use crate::types::error::BrokerError;
use crate::types::job::{JobId, JobOptions};
use crate::types::name::{JOB_QUEUE_NAME_BYTES_MAX, Name};
use crate::types::request::{JobAck, JobError, JobRequest, JobWorker, NewJob};

type CheckResult = Result<(), BrokerError>;

const COPIED_RESULTS: &str = "child results copied to parents";

/// Refuses a request with an oversize field or batch before it changes anything.
pub(crate) fn check_request(state: &State, vhost: &Name, request: &JobRequest) -> CheckResult {
    match request {
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => check_new_jobs(state, vhost, jobs),
        JobRequest::Ack(acks) => check_acks(state, vhost, acks),
        JobRequest::Extend(extends) => check_batch(extends.len()),
        JobRequest::Fail(fail) => {
            check_string("error", fail.error.as_deref(), JOB_TEXT_BYTES_MAX)?;
            let stack_bytes = fail.stack.iter().map(|line| line.len()).sum();
            check_size("stack trace", stack_bytes, "bytes", JOB_TEXT_BYTES_MAX)
        }
        JobRequest::Progress { message, .. } => {
            check_string("progress message", message.as_deref(), JOB_TEXT_BYTES_MAX)
        }
        JobRequest::Log { text, .. } => check_string("log line", Some(text), JOB_TEXT_BYTES_MAX),
        JobRequest::Register(worker) => check_worker(worker),
        JobRequest::Schedule { what: spec, .. } => {
            check_timing(&spec.timing).and(check_options(&spec.options))
        }
        _ => Ok(()),
    }
}

fn check_new_jobs(state: &State, vhost: &Name, jobs: &[NewJob]) -> CheckResult {
    check_batch(jobs.len())?;
    let links = jobs.iter().map(|job| job.dependencies.needs.len() + job.dependencies.children.len()).sum();
    check_size("batch", links, "dependencies and children", JOB_BATCH_LINKS_MAX)?;
    let stored = &state.jobs;
    let mut copied = 0;
    for job in jobs {
        check_options(&job.options)?;
        for id in job.id.iter().chain(&job.dependencies.parent).chain(&job.dependencies.children) {
            // An oversize id is accepted if a stored job already has it.
            check_string("job id", Some(id), JOB_ID_BYTES_MAX)
                .or_else(|error| stored.find(vhost, id).map(drop).ok_or(error))?;
        }
        let children = job.dependencies.children.iter().filter_map(|id| Some(stored.find(vhost, id)?.0));
        let completed = children.filter(|location| stored.is_completed(*location));
        copied += completed.map(|location| stored.record_bytes(location)).sum::<usize>();
    }
    check_size(COPIED_RESULTS, copied, "bytes", JOB_COPIED_BYTES_MAX)
}

/// Checks the size of each result, and the total size of the copies that parent jobs will store.
fn check_acks(state: &State, vhost: &Name, acks: &[JobAck]) -> CheckResult {
    check_batch(acks.len())?;
    let jobs = &state.jobs;
    let mut copied = 0;
    let mut parents = HashMap::new();
    for ack in acks {
        let Some(result) = &ack.result else { continue };
        check_size("job result", result.len(), "bytes", JOB_RESULT_BYTES_MAX)?;
        if !jobs.flows.is_empty() {
            let is_parent =
                |id: &JobId| find_link(state, vhost, id, &ack.id).is_some_and(|link| link.is_child);
            let count = || {
                jobs.flows
                    .dependents_of(&(vhost.clone(), JobId::clone(&ack.id)))
                    .into_iter()
                    .filter(is_parent)
                    .count()
            };
            copied += *parents.entry(&ack.id).or_insert_with(count) * result.len();
        }
    }
    check_size(COPIED_RESULTS, copied, "bytes", JOB_COPIED_BYTES_MAX)
}

fn check_options(options: &JobOptions) -> CheckResult {
    check_string("deduplication key", options.unique.as_ref().map(|unique| &*unique.key), JOB_KEY_BYTES_MAX)?;
    options.repeat.as_ref().map_or(Ok(()), |repeat| check_timing(&repeat.timing))
}

fn check_timing(timing: &Timing) -> CheckResult {
    let Timing::Pattern { text, zone, .. } = timing else { return Ok(()) };
    check_string("cron expression", Some(text), JOB_ID_BYTES_MAX)?;
    check_string("time zone", zone.as_deref(), JOB_ID_BYTES_MAX)
}

fn check_worker(worker: &JobWorker) -> CheckResult {
    check_string("worker id", Some(&worker.id), JOB_ID_BYTES_MAX)?;
    check_string("worker name", Some(&worker.name), JOB_ID_BYTES_MAX)?;
    check_string("worker hostname", worker.host.as_deref(), JOB_ID_BYTES_MAX)?;
    check_size("worker queue list", worker.queues.len(), "queues", JOB_WORKER_QUEUES_MAX)?;
    worker
        .queues
        .iter()
        .try_for_each(|queue| check_string("queue name", Some(queue), JOB_QUEUE_NAME_BYTES_MAX))
}

fn check_batch(jobs: usize) -> CheckResult {
    check_size("batch", jobs, "jobs", JOB_BATCH_MAX)
}

fn check_string(field: &'static str, text: Option<&str>, max: usize) -> CheckResult {
    check_size(field, text.map_or(0, str::len), "bytes", max)
}

pub(crate) fn check_size(field: &'static str, size: usize, unit: &'static str, max: usize) -> CheckResult {
    if size > max { Err(JobError::TooLarge { what: field, size, unit, max }.into()) } else { Ok(()) }
}
