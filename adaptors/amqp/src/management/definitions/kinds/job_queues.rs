//! The limits and other settings of job queues. The queues themselves are planned with the topology.

use framegate_broker::{JobQueuePolicy, JobQueuePolicyChange, JobRate, JobReply, JobRequest, Name, Reply};
use framegate_management::Error;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Kind, Scope};
use crate::management::definitions::{BATCH_SIZE, read_entry, unrestricted};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct JobQueue {
    name: String,
    /// A pause is not lifted unless the entry says so.
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<bool>,
    concurrency: Option<u32>,
    /// A limit that expires is not a definition.
    rate: Option<Rate>,
    detects_stalls: bool,
    heartbeat_timeout_ms: u64,
    grace_ms: u64,
    stalls_max: u32,
    auto_retry: bool,
    auto_retry_delay_ms: u64,
    auto_retries_max: u32,
    dlq_retention_ms: Option<u64>,
    dlq_capacity: u32,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rate {
    max: u32,
    per_ms: u64,
}

impl Default for JobQueue {
    fn default() -> Self {
        Self::with_policy(JobQueuePolicy::default())
    }
}

impl JobQueue {
    fn with_policy(policy: JobQueuePolicy) -> Self {
        let JobQueuePolicy {
            detects_stalls,
            heartbeat_timeout_ms,
            grace_ms,
            stalls_max,
            auto_retry,
            auto_retry_delay_ms,
            auto_retries_max,
            dlq_retention_ms,
            dlq_capacity,
        } = policy;
        Self {
            name: String::new(),
            paused: None,
            concurrency: None,
            rate: None,
            detects_stalls,
            heartbeat_timeout_ms,
            grace_ms,
            stalls_max,
            auto_retry,
            auto_retry_delay_ms,
            auto_retries_max,
            dlq_retention_ms,
            dlq_capacity,
        }
    }

    async fn read(scope: Scope<'_>, name: &Name) -> Result<Self, Error> {
        let requests = [JobRequest::QueuePolicy, JobRequest::Limits, JobRequest::Counts];
        let mut queue = Self::default();
        for reply in try_join_all(requests.map(|request| scope.call_jobs(request(name.clone())))).await? {
            match reply {
                JobReply::QueuePolicy(policy) => queue = Self::with_policy(policy),
                JobReply::Limits(limits) => {
                    let rate = limits.rate.filter(|rate| rate.until_ms.is_none());
                    queue.rate = rate.map(|JobRate { max, per_ms, .. }| Rate { max, per_ms });
                    queue.concurrency = limits.concurrency;
                }
                JobReply::Counts(counts) => queue.paused = counts.is_paused.then_some(true),
                other => return Err(Error::unexpected(&Reply::Job(other))),
            }
        }
        Ok(Self { name: name.to_string(), ..queue })
    }

    async fn put(&self, scope: Scope<'_>) -> Result<(), Error> {
        let name = Name::declared(&self.name)?;
        let rate = self.rate.map(|Rate { max, per_ms }| JobRate { max, per_ms, until_ms: None });
        let policy = JobQueuePolicyChange {
            detects_stalls: Some(self.detects_stalls),
            heartbeat_timeout_ms: Some(self.heartbeat_timeout_ms),
            grace_ms: Some(self.grace_ms),
            stalls_max: Some(self.stalls_max),
            auto_retry: Some(self.auto_retry),
            auto_retry_delay_ms: Some(self.auto_retry_delay_ms),
            auto_retries_max: Some(self.auto_retries_max),
            dlq_retention_ms: Some(self.dlq_retention_ms),
            dlq_capacity: Some(self.dlq_capacity),
        };
        let requests = [
            JobRequest::SetQueuePolicy(name.clone(), policy),
            JobRequest::SetConcurrency(name.clone(), self.concurrency),
            JobRequest::SetRate(name.clone(), rate),
        ];
        let pause = self.paused.map(|paused| JobRequest::Pause(name, paused));
        try_join_all(requests.into_iter().chain(pause).map(|request| scope.call_jobs(request)))
            .await
            .map(drop)
    }
}

impl Kind for JobQueue {
    const SECTION: &'static str = "framegate_job_queues";
    const NOUN: &'static str = "job queue";

    fn from_json(entry: &Value) -> Result<Self, String> {
        read_entry(entry)
    }

    fn to_json(&self, _: bool) -> Value {
        json!(self)
    }

    fn name(&self) -> String {
        self.name.clone()
    }

    async fn list(scope: Scope<'_>) -> Result<Vec<Self>, Error> {
        let mut queues = scope.shard.broker().admin().queries(&unrestricted(), scope.vhost).queues().await?;
        queues.retain(|queue| queue.properties.is_job_queue && !queue.exclusive);
        let mut listed = Vec::new();
        for batch in queues.chunks(BATCH_SIZE) {
            listed.extend(try_join_all(batch.iter().map(|queue| Self::read(scope, &queue.name))).await?);
        }
        Ok(listed)
    }

    fn resolve(&mut self, current: Option<&Self>, _: Scope<'_>) -> Result<(), String> {
        let paused = current.and_then(|current| current.paused);
        self.paused = self.paused.filter(|pauses| *pauses || paused.is_some()).or(paused);
        let counts = [
            ("concurrency", self.concurrency.map(u64::from)),
            ("rate.max", self.rate.map(|rate| rate.max.into())),
            ("rate.per_ms", self.rate.map(|rate| rate.per_ms)),
            ("stalls_max", Some(self.stalls_max.into())),
            ("dlq_capacity", Some(self.dlq_capacity.into())),
        ];
        match counts.into_iter().find(|(_, count)| *count == Some(0)) {
            Some((member, _)) => Err(format!("invalid {member} 0: expected at least 1")),
            None => Ok(()),
        }
    }

    async fn put_all(changed: Vec<Self>, scope: Scope<'_>) -> Result<(), Error> {
        for batch in changed.chunks(BATCH_SIZE) {
            try_join_all(batch.iter().map(|queue| queue.put(scope))).await?;
        }
        Ok(())
    }
}
