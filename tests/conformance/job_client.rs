//! Request helpers for the job cases.

use std::time::{SystemTime, UNIX_EPOCH};

use framegate_broker::{
    BackoffStrategy, BrokerError, ConsumerId, JobAck, JobBackoff, JobCounts, JobError, JobFail, JobId,
    JobInfo, JobOptions, JobPull, JobReply, JobRequest, JobState, NewJob, Reply, Request, Token,
};

use crate::support::{Client, frame, name};

/// A duration that never elapses during a test.
pub(crate) const LONG_MS: u64 = 600_000;

pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    u64::try_from(now.as_millis()).expect("timestamp fits in u64")
}

pub(crate) fn job_options() -> JobOptions {
    JobOptions {
        max_attempts: 2,
        backoff: JobBackoff { delay_ms: 20, growth: BackoffStrategy::Fixed },
        ..JobOptions::default()
    }
}

pub(crate) fn new_job(id: Option<&str>, delay_ms: u64) -> NewJob {
    let queue = name("q");
    let frame = frame("job");
    NewJob {
        queue,
        id: id.map(JobId::from),
        frame,
        delay_ms,
        created_ms: None,
        options: job_options(),
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}

pub(crate) async fn call(client: &mut Client, request: JobRequest) -> Result<JobReply, BrokerError> {
    match client.call(Request::Job(Box::new(request))).await? {
        Reply::Job(reply) => Ok(reply),
        other => panic!("expected a job reply: {other:?}"),
    }
}

pub(crate) async fn push(client: &mut Client, job: NewJob) -> JobId {
    match call(client, JobRequest::Push(vec![job])).await {
        Ok(JobReply::Pushed(ids)) => ids[0].clone(),
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Waits for a job and locks it.
pub(crate) async fn pull(client: &mut Client, lock_ms: u64) -> (JobInfo, Token) {
    let consumer = ConsumerId(1);
    let queue = name("q");
    let pull = JobPull {
        consumer,
        queue,
        max: 1,
        wait_ms: 60_000,
        lock_ms: Some(lock_ms),
        detach: true,
        selector: Default::default(),
    };
    match call(client, JobRequest::Pull(pull)).await {
        Ok(JobReply::Pulled(mut jobs)) => {
            let job = jobs.pop().expect("pull timed out");
            client.connection.written(job.window_bytes());
            let token = job.token.expect("a lock has a token");
            (job, token)
        }
        other => panic!("unexpected result: {other:?}"),
    }
}

pub(crate) async fn get(client: &mut Client, id: &str) -> Option<JobInfo> {
    match call(client, JobRequest::Get(JobId::from(id))).await {
        Ok(JobReply::Jobs(mut jobs)) => jobs.pop(),
        Err(BrokerError::Job(JobError::Unknown(_))) => None,
        other => panic!("unexpected result: {other:?}"),
    }
}

pub(crate) async fn state(client: &mut Client, id: &str) -> JobState {
    get(client, id).await.expect("job exists").state
}

pub(crate) async fn ack(
    client: &mut Client,
    id: &str,
    token: Token,
    result: &'static [u8],
) -> Result<JobReply, BrokerError> {
    let id = JobId::from(id);
    let result = Some(bytes::Bytes::from_static(result));
    call(client, JobRequest::Ack(vec![JobAck { id, token: Some(token), result, remove: None }])).await
}

pub(crate) async fn fail(client: &mut Client, id: &str, token: Token) -> Result<JobReply, BrokerError> {
    let id = JobId::from(id);
    let error = Some("no".into());
    let token = Some(token);
    let fail = JobFail { id, token, error, stack: Vec::new(), is_final: false, remove: None };
    call(client, JobRequest::Fail(fail)).await
}

pub(crate) async fn counts(client: &mut Client) -> JobCounts {
    match call(client, JobRequest::Counts(name("q"))).await {
        Ok(JobReply::Counts(counts)) => counts,
        other => panic!("unexpected result: {other:?}"),
    }
}
