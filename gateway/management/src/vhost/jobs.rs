//! Reads and changes the jobs of a vhost.

use std::sync::Arc;

use framegate_broker::{
    BrokerError, DlqFilter, JobChange, JobError, JobId, JobReply, JobRequest, JobState, Name, NewJob,
    NewSchedule, Reply, Request, Schedule,
};

use super::VhostAdmin;
use crate::{Error, Role};

impl VhostAdmin {
    /// Adds a job, creating its queue if necessary, and returns its id. Like a publish, it is not logged.
    pub async fn add_job(&self, job: NewJob) -> Result<JobId, Error> {
        self.caller.require(Role::Operator)?;
        match self.call_jobs(JobRequest::Push(vec![job])).await? {
            JobReply::Pushed(mut ids) if ids.len() == 1 => Ok(ids.remove(0)),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    /// Returns a job's state, or `None` if the job does not exist.
    pub async fn job_state(&self, id: &JobId) -> Result<Option<JobState>, Error> {
        Ok(self.locate_job(id).await?.map(|(_, state)| state))
    }

    /// Runs a completed or failed job again, with its attempts reset.
    pub async fn retry_job(&self, id: &JobId) -> Result<(), Error> {
        let unknown = || BrokerError::Job(JobError::Unknown(id.clone()));
        let (queue, state) = self.locate_job(id).await?.ok_or_else(unknown)?;
        let request = match state {
            JobState::Failed => JobRequest::retry_dlq_job(queue, id.clone()),
            JobState::Completed => {
                JobRequest::RetryCompleted { queue, id: Some(id.clone()), until_ms: None, max: 1 }
            }
            state => return Err(BrokerError::Job(JobError::WrongState { id: id.clone(), state }).into()),
        };
        self.change_jobs("retry job", id, request).await
    }

    /// Runs all failed jobs of a queue again, and returns their number.
    pub async fn retry_failed_jobs(&self, queue: &Name) -> Result<u64, Error> {
        self.caller.require(Role::Operator)?;
        self.queue(queue).await?;
        let request = JobRequest::RetryDlq {
            queue: queue.clone(),
            id: None,
            filter: DlqFilter::default(),
            max: u32::MAX,
        };
        let admin = self.clone();
        match self.logged("retry failed jobs", queue, async move { admin.call_jobs(request).await }).await? {
            JobReply::Count(count) => Ok(count),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    /// Makes a delayed job ready.
    pub async fn promote_job(&self, id: &JobId) -> Result<(), Error> {
        self.change_jobs("promote job", id, JobRequest::Change(id.clone(), None, JobChange::Promote)).await
    }

    /// Deletes a job that has failed or has not started.
    pub async fn delete_job(&self, id: &JobId) -> Result<(), Error> {
        let request = match self.locate_job(id).await? {
            Some((queue, JobState::Failed)) => JobRequest::PurgeDlq { queue, id: Some(id.clone()) },
            Some((_, state @ JobState::Completed)) => {
                return Err(BrokerError::Job(JobError::WrongState { id: id.clone(), state }).into());
            }
            _ => JobRequest::Change(id.clone(), None, JobChange::Cancel),
        };
        self.change_jobs("delete job", id, request).await
    }

    /// Pauses or resumes the deliveries of an existing job queue.
    pub async fn set_paused(&self, queue: &Name, is_paused: bool) -> Result<(), Error> {
        // The broker would create a missing queue, which would hide a typing error.
        self.queue(queue).await?;
        let action = if is_paused { "pause queue" } else { "resume queue" };
        self.change_jobs(action, queue, JobRequest::Pause(queue.clone(), is_paused)).await
    }

    /// Returns a schedule whose queue the user may read.
    pub async fn schedule(&self, name: &str) -> Result<Arc<Schedule>, Error> {
        match self.call_jobs(JobRequest::Schedules(Some(name.into()))).await? {
            JobReply::Schedules(mut found) => found.pop().ok_or_else(|| self.unknown_schedule(name)),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    /// Creates or replaces a schedule. A replaced one keeps its count of runs, and its next run unless its timing changes.
    pub async fn put_schedule(&self, name: &str, what: NewSchedule) -> Result<Arc<Schedule>, Error> {
        self.caller.require(Role::Operator)?;
        let request = JobRequest::Schedule { name: name.into(), what: Box::new(what), at_once: false };
        let admin = self.clone();
        match self.logged("set schedule", name, async move { admin.call_jobs(request).await }).await? {
            JobReply::Schedules(mut stored) if stored.len() == 1 => Ok(stored.remove(0)),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    fn unknown_schedule(&self, name: &str) -> Error {
        Error::not_found(format!("schedule {name:?} does not exist in vhost '{}'", self.name()))
    }

    /// Deletes a schedule. The jobs that it has created remain.
    pub async fn delete_schedule(&self, name: &str) -> Result<(), Error> {
        self.caller.require(Role::Operator)?;
        let admin = self.clone();
        let schedule = Arc::<str>::from(name);
        let delete = async move {
            match admin.call_jobs(JobRequest::DeleteSchedule(Arc::clone(&schedule))).await? {
                JobReply::Count(0) => Err(admin.unknown_schedule(&schedule)),
                _ => Ok(()),
            }
        };
        self.logged("delete schedule", name, delete).await
    }

    async fn locate_job(&self, id: &JobId) -> Result<Option<(Name, JobState)>, Error> {
        match self.call_jobs(JobRequest::Peek(id.clone())).await? {
            JobReply::Job(entry) => Ok(entry.map(|entry| (entry.0.queue, entry.1))),
            other => Err(Error::unexpected(&Reply::Job(other))),
        }
    }

    async fn change_jobs(
        &self,
        action: &'static str,
        object: &str,
        request: JobRequest,
    ) -> Result<(), Error> {
        self.caller.require(Role::Operator)?;
        let admin = self.clone();
        self.logged(action, object, async move { admin.call_jobs(request).await.map(drop) }).await
    }

    /// Makes a job request with the user's permissions. It requires no role, and is not logged.
    pub async fn call_jobs(&self, request: JobRequest) -> Result<JobReply, Error> {
        match self.client.call(Request::Job(Box::new(request))).await? {
            Reply::Job(reply) => Ok(reply),
            other => Err(Error::unexpected(&other)),
        }
    }
}
