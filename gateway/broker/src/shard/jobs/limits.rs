//! Size limits of job requests. They apply to new input only: a stored job stays usable whatever its size.

use std::collections::HashMap;

use super::flows::is_child_of;
use crate::limits::{
    JOB_BATCH_LINKS_MAX, JOB_BATCH_MAX, JOB_COPIED_BYTES_MAX, JOB_ID_BYTES_MAX, JOB_KEY_BYTES_MAX,
    JOB_RESULT_BYTES_MAX, JOB_TEXT_BYTES_MAX, JOB_WORKER_QUEUES_MAX, NAME_BYTES_MAX,
};
use crate::schedule::Timing;
use crate::shard::Shard;
use crate::types::error::BrokerError;
use crate::types::job::{JobId, JobTerms};
use crate::types::name::Name;
use crate::types::request::{JobAck, JobError, JobRequest, JobWorker, NewJob};

type Checked = Result<(), BrokerError>;

const COPIED_RESULTS: &str = "child results copied to parents";

impl Shard {
    /// Refuses a request with an oversize field or batch before it changes anything.
    pub(super) fn check_job_limits(&self, vhost: &Name, request: &JobRequest) -> Checked {
        match request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => self.check_new_jobs(vhost, jobs),
            JobRequest::Ack(acks) => self.check_acks(vhost, acks),
            JobRequest::Extend(extends) => check_batch(extends.len()),
            JobRequest::Fail(fail) => {
                check_text("error", fail.error.as_deref(), JOB_TEXT_BYTES_MAX)?;
                let stack_bytes = fail.stack.iter().map(|line| line.len()).sum();
                check("stack trace", stack_bytes, "bytes", JOB_TEXT_BYTES_MAX)
            }
            JobRequest::Progress { message, .. } => {
                check_text("progress message", message.as_deref(), JOB_TEXT_BYTES_MAX)
            }
            JobRequest::Log { text, .. } => check_text("log line", Some(text), JOB_TEXT_BYTES_MAX),
            JobRequest::Register(worker) => check_worker(worker),
            JobRequest::Schedule { what, .. } => check_timing(&what.timing).and(check_terms(&what.terms)),
            _ => Ok(()),
        }
    }

    fn check_new_jobs(&self, vhost: &Name, jobs: &[NewJob]) -> Checked {
        check_batch(jobs.len())?;
        let links = jobs.iter().map(|job| job.ties.needs.len() + job.ties.children.len()).sum();
        check("batch", links, "dependencies and children", JOB_BATCH_LINKS_MAX)?;
        let stored = &self.durable.jobs;
        let mut copied = 0;
        for job in jobs {
            check_terms(&job.terms)?;
            for id in job.id.iter().chain(&job.ties.parent).chain(&job.ties.children) {
                check_text("job id", Some(id), JOB_ID_BYTES_MAX)
                    .or_else(|error| stored.find(vhost, id).map(drop).ok_or(error))?;
            }
            let children = job.ties.children.iter().filter_map(|id| Some(stored.find(vhost, id)?.0));
            let completed = children.filter(|place| stored.is_completed(*place));
            copied += completed.map(|place| stored.record_bytes(place)).sum::<usize>();
        }
        check(COPIED_RESULTS, copied, "bytes", JOB_COPIED_BYTES_MAX)
    }

    fn check_acks(&self, vhost: &Name, acks: &[JobAck]) -> Checked {
        check_batch(acks.len())?;
        let jobs = &self.durable.jobs;
        let mut copied = 0;
        let mut parents = HashMap::new();
        for ack in acks {
            let Some(result) = &ack.result else { continue };
            check("job result", result.len(), "bytes", JOB_RESULT_BYTES_MAX)?;
            if !jobs.flows.is_empty() {
                let is_parent = |id: &JobId| is_child_of(jobs, &(vhost.clone(), JobId::clone(id)), &ack.id);
                let count = || {
                    jobs.flows
                        .needing(&(vhost.clone(), JobId::clone(&ack.id)))
                        .into_iter()
                        .filter(is_parent)
                        .count()
                };
                copied += *parents.entry(&ack.id).or_insert_with(count) * result.len();
            }
        }
        check(COPIED_RESULTS, copied, "bytes", JOB_COPIED_BYTES_MAX)
    }
}

fn check_terms(terms: &JobTerms) -> Checked {
    check_text("deduplication key", terms.unique.as_ref().map(|unique| &*unique.key), JOB_KEY_BYTES_MAX)?;
    terms.repeat.as_ref().map_or(Ok(()), |repeat| check_timing(&repeat.timing))
}

fn check_timing(timing: &Timing) -> Checked {
    let Timing::Pattern { text, zone } = timing else { return Ok(()) };
    check_text("cron expression", Some(text), JOB_ID_BYTES_MAX)?;
    check_text("time zone", zone.as_deref(), JOB_ID_BYTES_MAX)
}

fn check_worker(worker: &JobWorker) -> Checked {
    check_text("worker id", Some(&worker.id), JOB_ID_BYTES_MAX)?;
    check_text("worker name", Some(&worker.name), JOB_ID_BYTES_MAX)?;
    check_text("worker hostname", worker.host.as_deref(), JOB_ID_BYTES_MAX)?;
    check("worker queue list", worker.queues.len(), "queues", JOB_WORKER_QUEUES_MAX)?;
    worker.queues.iter().try_for_each(|queue| check_text("queue name", Some(queue), NAME_BYTES_MAX))
}

fn check_batch(jobs: usize) -> Checked {
    check("batch", jobs, "jobs", JOB_BATCH_MAX)
}

fn check_text(what: &'static str, text: Option<&str>, max: usize) -> Checked {
    check(what, text.map_or(0, str::len), "bytes", max)
}

pub(super) fn check(what: &'static str, size: usize, unit: &'static str, max: usize) -> Checked {
    if size > max { Err(JobError::TooLarge { what, size, unit, max }.into()) } else { Ok(()) }
}
