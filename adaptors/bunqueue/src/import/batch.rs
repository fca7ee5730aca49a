//! Imports jobs in atomic batches. A rejected batch is retried job by job, so only the invalid jobs are
//! skipped.

use framegate_adaptor_api::import::AskBroker;
use framegate_broker::{BrokerError, JobReply, JobRequest, Reply, Request, RestoredJob};

use super::database::Database;
use super::dependencies;
use super::report::Report;
use crate::commands::CommandError;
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
        parsed: Result<RestoredJob, CommandError>,
        broker: &mut AskBroker<'_>,
        report: &mut Report,
    ) -> Result<(), String> {
        let mut job = match parsed {
            Ok(job) => job,
            Err(CommandError(reason)) => {
                report.skip(self.state, id, &reason);
                return Ok(());
            }
        };
        dependencies::load_outcomes(database, &mut job)?;
        self.bytes += job.frame.as_bytes().len();
        self.jobs.push(job);
        let is_full = self.jobs.len() >= IMPORT_BATCH_JOBS || self.bytes >= IMPORT_BATCH_BYTES;
        if is_full { self.flush(broker, report) } else { Ok(()) }
    }

    /// Submits the buffered jobs.
    pub(super) fn flush(&mut self, broker: &mut AskBroker<'_>, report: &mut Report) -> Result<(), String> {
        self.bytes = 0;
        let jobs = std::mem::take(&mut self.jobs);
        if jobs.is_empty() || self.restore(jobs.clone(), broker, report)?.is_none() {
            return Ok(());
        }
        for job in jobs {
            let id = job.job.id.clone();
            if let Some(reason) = self.restore(vec![job], broker, report)? {
                report.skip(self.state, &id, &reason.to_string());
            }
        }
        Ok(())
    }

    /// Submits `jobs` and returns the broker's error if it rejects them.
    fn restore(
        &self,
        jobs: Vec<RestoredJob>,
        broker: &mut AskBroker<'_>,
        report: &mut Report,
    ) -> Result<Option<BrokerError>, String> {
        let count = jobs.len();
        match broker(Request::Job(Box::new(JobRequest::Restore(jobs)))) {
            Ok(Reply::Job(JobReply::Ignored(existing))) => {
                report.add(self.state, count - existing.len(), existing.len());
                Ok(None)
            }
            Ok(other) => Err(format!("unexpected broker reply: {other:?}")),
            Err(error) => check_recoverable(error).map(Some),
        }
    }
}

/// Returns `Ok` for an error that affects only one request, and `Err` for one that aborts the import.
pub(super) fn check_recoverable(error: BrokerError) -> Result<BrokerError, String> {
    match error {
        BrokerError::StorageFailed | BrokerError::Stopping | BrokerError::Blocked { .. } => {
            Err(error.to_string())
        }
        error => Ok(error),
    }
}
