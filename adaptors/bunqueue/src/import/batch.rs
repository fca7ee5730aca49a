//! Imports jobs in atomic batches. A rejected batch is retried job by job, so only the invalid jobs are
//! skipped.

use framegate_adaptor_api::AskBroker;
use framegate_broker::{BrokerError, JobReply, JobRequest, Reply, Request, RestoredJob};

use super::database::Database;
use super::needs;
use super::tally::Tally;
use crate::commands::Refusal;
use crate::limits::{IMPORT_BATCH_BYTES, IMPORT_BATCH_JOBS};

pub(super) struct Batch {
    /// The bunqueue state of these jobs.
    pub(super) state: &'static str,
    jobs: Vec<RestoredJob>,
    bytes: usize,
}

impl Batch {
    pub(super) fn new(state: &'static str) -> Self {
        Self { state, jobs: Vec::new(), bytes: 0 }
    }

    /// Adds a parsed job, or records why it is skipped. Flushes the batch when it is full.
    pub(super) fn add(
        &mut self,
        database: &Database,
        id: &str,
        found: Result<RestoredJob, Refusal>,
        ask: &mut AskBroker<'_>,
        tally: &mut Tally,
    ) -> Result<(), String> {
        let mut job = match found {
            Ok(job) => job,
            Err(Refusal(reason)) => {
                tally.refuse(self.state, id, &reason);
                return Ok(());
            }
        };
        needs::look_up(database, &mut job)?;
        self.bytes += job.frame.as_bytes().len();
        self.jobs.push(job);
        let is_full = self.jobs.len() >= IMPORT_BATCH_JOBS || self.bytes >= IMPORT_BATCH_BYTES;
        if is_full { self.end(ask, tally) } else { Ok(()) }
    }

    /// Submits the buffered jobs.
    pub(super) fn end(&mut self, ask: &mut AskBroker<'_>, tally: &mut Tally) -> Result<(), String> {
        self.bytes = 0;
        let jobs = std::mem::take(&mut self.jobs);
        if jobs.is_empty() || self.restore(jobs.clone(), ask, tally)?.is_none() {
            return Ok(());
        }
        for job in jobs {
            let id = job.job.id.clone();
            if let Some(reason) = self.restore(vec![job], ask, tally)? {
                tally.refuse(self.state, &id, &reason.to_string());
            }
        }
        Ok(())
    }

    /// Submits `jobs` and returns the broker's error if it rejects them.
    fn restore(
        &self,
        jobs: Vec<RestoredJob>,
        ask: &mut AskBroker<'_>,
        tally: &mut Tally,
    ) -> Result<Option<BrokerError>, String> {
        let count = jobs.len();
        match ask(Request::Job(Box::new(JobRequest::Restore(jobs)))) {
            Ok(Reply::Job(JobReply::Ignored(known))) => {
                tally.add(self.state, count - known.len(), known.len());
                Ok(None)
            }
            Ok(other) => Err(format!("unexpected broker reply: {other:?}")),
            Err(error) => passing(error).map(Some),
        }
    }
}

/// Returns `Ok` for an error that affects only one request, and `Err` for one that aborts the import.
pub(super) fn passing(error: BrokerError) -> Result<BrokerError, String> {
    match error {
        BrokerError::StorageFailed | BrokerError::Stopping | BrokerError::Held { .. } => {
            Err(error.to_string())
        }
        error => Ok(error),
    }
}
