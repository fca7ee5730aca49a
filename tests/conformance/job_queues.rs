//! The job parts of Q5 and Q9: ordering and queue-wide operations.

use framegate_broker::{
    BrokerError, ConsumerId, DlqFilter, JobChange, JobError, JobId, JobPull, JobReply, JobRequest, JobState,
};

use crate::fixture::Fixture;
use crate::job_client::{LONG_MS, ack, call, counts, fail, get, new_job, pull, push, state};
use crate::support::{Client, name};

async fn change(client: &mut Client, id: &str, change: JobChange) {
    call(client, JobRequest::Change(JobId::from(id), None, change)).await.expect("change failed");
}

async fn count(client: &mut Client, request: JobRequest) -> u64 {
    match call(client, request).await {
        Ok(JobReply::Count(count)) => count,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Promotion, delays and priority changes reorder jobs and survive a kill.
pub(crate) async fn q5_job_order(fixture: &mut Fixture) {
    let mut client = Client::new(&fixture.fresh().await);
    for (id, delay_ms) in
        [("promoted", 365 * 86_400_000), ("low", 0), ("plain", 0), ("high", 0), ("postponed", 0)]
    {
        push(&mut client, new_job(Some(id), delay_ms)).await;
    }
    change(&mut client, "promoted", JobChange::Promote).await;
    change(&mut client, "low", JobChange::Priority { priority: -1_000_000, newest_first: None }).await;
    change(&mut client, "high", JobChange::Priority { priority: 1_000_000, newest_first: None }).await;
    change(&mut client, "postponed", JobChange::Delay(LONG_MS)).await;
    drop(client);
    let mut client = Client::new(&fixture.crash().await);
    let mut pulled = Vec::new();
    for _ in 0..4 {
        pulled.push(pull(&mut client, LONG_MS).await.0.job.id);
    }
    // A promoted job is queued after the jobs of its priority that were already ready.
    assert_eq!(pulled.iter().map(|id| &**id).collect::<Vec<_>>(), ["high", "plain", "promoted", "low"]);
    assert_eq!(state(&mut client, "postponed").await, JobState::Delayed);
}

/// Covers pause, drain, clean, retrying dead jobs and obliterate.
pub(crate) async fn q9_job_queue_operations(fixture: &mut Fixture) {
    let mut client = Client::new(&fixture.fresh().await);
    for id in ["done", "dead", "active", "waiting", "waiting-2"] {
        let mut job = new_job(Some(id), 0);
        job.options.max_attempts = 1;
        push(&mut client, job).await;
    }
    push(&mut client, new_job(Some("later"), LONG_MS)).await;
    let (_, token) = pull(&mut client, LONG_MS).await;
    ack(&mut client, "done", token, b"1").await.expect("ack failed");
    let (_, token) = pull(&mut client, LONG_MS).await;
    fail(&mut client, "dead", token).await.expect("failure report refused");
    let (_, active_token) = pull(&mut client, LONG_MS).await;
    call(&mut client, JobRequest::Pause(name("q"), true)).await.expect("pause failed");
    drop(client);
    let mut client = Client::new(&fixture.crash().await);
    let immediate_pull = JobPull {
        consumer: ConsumerId(1),
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        lock_ms: Some(LONG_MS),
        detach: true,
        selector: Default::default(),
    };
    match call(&mut client, JobRequest::Pull(immediate_pull)).await {
        Ok(JobReply::Pulled(jobs)) => assert!(jobs.is_empty(), "the queue is still paused: {jobs:?}"),
        other => panic!("unexpected result: {other:?}"),
    }
    assert_eq!(count(&mut client, JobRequest::Drain(name("q"))).await, 3, "waiting and delayed jobs");
    let totals = counts(&mut client).await;
    assert_eq!(
        (totals.waiting, totals.delayed, totals.active, totals.completed, totals.failed),
        (0, 0, 1, 1, 1),
        "{totals:?}"
    );
    let retry = JobRequest::RetryDlq { queue: name("q"), id: None, filter: DlqFilter::default(), max: 10 };
    assert_eq!(count(&mut client, retry).await, 1);
    let clean =
        JobRequest::Clean { queue: name("q"), grace_ms: 0, state: Some(JobState::Completed), max: 10 };
    match call(&mut client, clean).await {
        Ok(JobReply::Removed(ids)) => assert_eq!(ids, [JobId::from("done")]),
        other => panic!("unexpected result: {other:?}"),
    }
    call(&mut client, JobRequest::Pause(name("q"), false)).await.expect("resume failed");
    assert_eq!(&*pull(&mut client, LONG_MS).await.0.job.id, "dead", "the dead job is retried");
    call(&mut client, JobRequest::Obliterate(name("q"))).await.expect("obliterate failed");
    drop(client);
    let mut client = Client::new(&fixture.crash().await);
    for id in ["done", "dead", "active", "waiting", "waiting-2", "later"] {
        assert!(get(&mut client, id).await.is_none(), "{id} reappeared after a kill");
    }
    let late = ack(&mut client, "active", active_token, b"1").await;
    assert!(matches!(late, Err(BrokerError::Job(JobError::Unknown(_)))), "{late:?}");
}
