//! Constructors with standard terms, for the job requests whose variants have older names.

use std::sync::Arc;

use super::job_stats::{DlqFilter, DlqList};
use super::jobs::{JobQueuePolicyChange, JobRequest};
use crate::types::job::JobId;
use crate::types::name::Name;

impl JobRequest {
    /// Pauses a queue.
    #[must_use]
    pub fn pause(queue: Name) -> Self {
        Self::Pause(queue, true)
    }

    /// Resumes a paused queue.
    #[must_use]
    pub fn resume(queue: Name) -> Self {
        Self::Pause(queue, false)
    }

    /// Gets a queue's stall and dead-letter settings. See [`Self::Care`].
    #[must_use]
    pub fn queue_policy(queue: Name) -> Self {
        Self::Care(queue)
    }

    /// Updates a queue's stall and dead-letter settings.
    #[must_use]
    pub fn set_queue_policy(queue: Name, change: JobQueuePolicyChange) -> Self {
        Self::SetCare(queue, change)
    }

    /// Gets statistics for all queues. See [`Self::Figures`].
    #[must_use]
    pub fn stats() -> Self {
        Self::Figures
    }

    /// Makes one job the child of another.
    #[must_use]
    pub fn set_parent(child: JobId, parent: JobId) -> Self {
        Self::Adopt { child, parent }
    }

    /// Detaches an unfinished job from its parent. See [`Self::Disown`].
    #[must_use]
    pub fn remove_parent(child: JobId) -> Self {
        Self::Disown(child)
    }

    /// Lists a dead-letter queue. See [`Self::Dead`].
    #[must_use]
    pub fn list_dlq(page: DlqList) -> Self {
        Self::Dead(page)
    }

    /// Gets statistics for a dead-letter queue. See [`Self::DeadFigures`].
    #[must_use]
    pub fn dlq_stats(queue: Name) -> Self {
        Self::DeadFigures(queue)
    }

    /// Retries one job from a dead-letter queue. [`Self::RetryDead`] can select several.
    #[must_use]
    pub fn retry_dlq_job(queue: Name, id: JobId) -> Self {
        Self::RetryDead { queue, id: Some(id), filter: DlqFilter::default(), max: 1 }
    }

    /// Removes one job from a dead-letter queue. See [`Self::PurgeDead`].
    #[must_use]
    pub fn remove_dlq_job(queue: Name, id: JobId) -> Self {
        Self::PurgeDead { queue, id: Some(id) }
    }

    /// Removes all jobs from a dead-letter queue. See [`Self::PurgeDead`].
    #[must_use]
    pub fn purge_dlq(queue: Name) -> Self {
        Self::PurgeDead { queue, id: None }
    }

    /// Finds the job that holds a deduplication key. See [`Self::KeyHolder`].
    #[must_use]
    pub fn find_deduplication_key(queue: Name, key: Arc<str>) -> Self {
        Self::KeyHolder(queue, key)
    }

    /// Releases a deduplication key. See [`Self::FreeKey`].
    #[must_use]
    pub fn release_deduplication_key(queue: Name, key: Arc<str>) -> Self {
        Self::FreeKey(queue, key)
    }

    /// Releases the deduplication key that a job holds. See [`Self::FreeKeyOf`].
    #[must_use]
    pub fn release_deduplication_key_of(id: JobId) -> Self {
        Self::FreeKeyOf(id)
    }

    /// Records a worker's heartbeat, optionally with its numbers of active, completed and failed jobs. See
    /// [`Self::Beat`].
    #[must_use]
    pub fn worker_heartbeat(id: Arc<str>, counts: Option<[u64; 3]>) -> Self {
        Self::Beat(id, counts)
    }

    /// Deletes a schedule. See [`Self::Unschedule`].
    #[must_use]
    pub fn delete_schedule(name: Arc<str>) -> Self {
        Self::Unschedule(name)
    }
}
