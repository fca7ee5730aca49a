//! Clients that wait for a job to finish.

use std::collections::HashMap;

use super::flows::job_key;
use crate::access::Principal;
use crate::shard::ids::AnswerTo;
use crate::state::{JobEntry, JobKey};
use crate::types::error::BrokerError;

/// A pending `JobRequest::Wait` or `JobRequest::WaitOutcome`.
pub(crate) struct CompletionWait {
    pub(crate) to: AnswerTo,
    pub(crate) job: JobKey,
    pub(crate) principal: Principal,
    pub(crate) ends_at_failure: bool,
}

/// Pending waits, indexed by wait id and by job.
#[derive(Default)]
pub(crate) struct CompletionWaits {
    by_id: HashMap<u64, CompletionWait>,
    by_job: HashMap<JobKey, Vec<u64>>,
    last_id: u64,
}

impl CompletionWaits {
    /// Registers a wait and returns its id. Fails if `max` waits are already pending.
    pub(crate) fn insert(&mut self, wait: CompletionWait, max: usize) -> Result<u64, BrokerError> {
        if self.by_id.len() >= max {
            return Err(BrokerError::Limit { what: "pending job waits", max: max as u64 });
        }
        self.last_id += 1;
        self.by_job.entry(wait.job.clone()).or_default().push(self.last_id);
        self.by_id.insert(self.last_id, wait);
        Ok(self.last_id)
    }

    /// Removes and returns all waits for a job.
    pub(crate) fn take_for_job(&mut self, entry: &JobEntry) -> Vec<CompletionWait> {
        if self.by_job.is_empty() {
            return Vec::new();
        }
        let ids = self.by_job.remove(&job_key(entry)).unwrap_or_default();
        ids.iter().filter_map(|id| self.by_id.remove(id)).collect()
    }

    /// Removes and returns the waits that a job's failure or cancellation ends.
    pub(crate) fn take_for_failed_job(&mut self, entry: &JobEntry) -> Vec<CompletionWait> {
        let key = job_key(entry);
        let Some(ids) = self.by_job.get_mut(&key) else { return Vec::new() };
        let ends = |id: &mut u64| self.by_id.get(id).is_some_and(|wait| wait.ends_at_failure);
        let ended: Vec<u64> = ids.extract_if(.., ends).collect();
        if ids.is_empty() {
            self.by_job.remove(&key);
        }
        ended.iter().filter_map(|id| self.by_id.remove(id)).collect()
    }

    /// Returns the ids of the waits whose reply destination matches `predicate`.
    pub(crate) fn find(&self, predicate: impl Fn(AnswerTo) -> bool) -> Vec<u64> {
        self.by_id.iter().filter(|(_, wait)| predicate(wait.to)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<CompletionWait> {
        let wait = self.by_id.remove(&id)?;
        if let Some(ids) = self.by_job.get_mut(&wait.job) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_job.remove(&wait.job);
            }
        }
        Some(wait)
    }
}
