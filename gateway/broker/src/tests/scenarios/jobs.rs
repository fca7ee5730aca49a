//! The job lifecycle: durability, locks, retries, restarts and settlement by other protocols. Also the
//! helpers that the other job scenarios share.

use bytes::Bytes;

use super::rig::{Peer, Rig, consumer, frame, message, name, queue, seq, settlement};
use crate::limits::WORK_BATCH_MAX;
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::types::definition::QueueProperties;
use crate::types::error::BrokerError;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{BackoffStrategy, JobBackoff, JobOptions, JobPhase, JobReason, JobState, JobUnique};
use crate::types::request::{
    DlqFilter, Effect, JobAck, JobChange, JobCounts, JobError, JobEventKind, JobExtend, JobFail, JobInfo,
    JobPull, JobReply, JobRequest, JobWatch, NewJob, Outcome, Reply, Request,
};

/// Returns job options with a fixed backoff of one second.
pub(super) fn options() -> JobOptions {
    JobOptions {
        backoff: JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Fixed },
        ..JobOptions::default()
    }
}

/// Creates a job in the queue `q`, with its id as its body.
pub(super) fn new_job(id: &str) -> NewJob {
    NewJob {
        queue: name("q"),
        id: Some(id.into()),
        frame: frame(id),
        delay_ms: 0,
        created_ms: None,
        options: options(),
        dependencies: Default::default(),
        group: None,
        has_custom_id: false,
        position: None,
        dedup: None,
    }
}

pub(super) fn call(rig: &mut Rig, peer: &mut Peer, request: JobRequest) -> Result<JobReply, BrokerError> {
    match rig.call(peer, Request::Job(Box::new(request))) {
        Ok(Reply::Job(reply)) => Ok(reply),
        Ok(other) => panic!("unexpected result: {other:?}"),
        Err(error) => Err(error),
    }
}

pub(super) fn push(rig: &mut Rig, peer: &mut Peer, jobs: Vec<NewJob>) {
    call(rig, peer, JobRequest::Push(jobs)).expect("push failed");
}

/// Pulls up to ten jobs from `q` without waiting. `holder` is the consumer id that leases them.
pub(super) fn pull_with(rig: &mut Rig, peer: &mut Peer, holder: u32, lock_ms: Option<u64>) -> Vec<JobInfo> {
    let consumer = ConsumerId(holder);
    let queue = name("q");
    let pull = JobPull {
        consumer,
        queue,
        max: 10,
        wait_ms: 0,
        lock_ms,
        detach: false,
        selector: Default::default(),
    };
    match call(rig, peer, JobRequest::Pull(pull)) {
        Ok(JobReply::Pulled(jobs)) => jobs,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Pulls up to ten jobs with a 30-second lock.
pub(super) fn pull(rig: &mut Rig, peer: &mut Peer) -> Vec<JobInfo> {
    pull_with(rig, peer, 1, Some(30_000))
}

pub(super) fn ids(jobs: &[JobInfo]) -> Vec<&str> {
    jobs.iter().map(|info| &*info.job.id).collect()
}

pub(super) fn state(rig: &mut Rig, peer: &mut Peer, id: &str) -> Option<JobState> {
    match call(rig, peer, JobRequest::Peek(id.into())) {
        Ok(JobReply::Job(job)) => job.map(|job| job.1),
        other => panic!("unexpected result: {other:?}"),
    }
}

pub(super) fn get(rig: &mut Rig, peer: &mut Peer, id: &str) -> JobInfo {
    let id = rig.send(peer, vec![Request::Job(Box::new(JobRequest::Get(id.into())))])[0];
    loop {
        rig.run_until_idle();
        for effect in peer.effects() {
            if let Effect::Reply(request_id, Ok(Reply::Job(JobReply::Jobs(mut jobs)))) = effect
                && request_id == id
            {
                return jobs.pop().expect("the reply has no job");
            }
        }
    }
}

pub(super) fn counts(rig: &mut Rig, peer: &mut Peer) -> JobCounts {
    match call(rig, peer, JobRequest::Counts(name("q"))) {
        Ok(JobReply::Counts(counts)) => counts,
        other => panic!("unexpected result: {other:?}"),
    }
}

pub(super) fn ack(id: &str, token: Option<Token>) -> JobAck {
    JobAck { id: id.into(), token, result: Some(Bytes::from_static(b"result")), remove: None }
}

pub(super) fn fail(id: &str, token: Option<Token>) -> JobRequest {
    JobRequest::Fail(JobFail {
        id: id.into(),
        token,
        error: Some("boom".into()),
        stack: vec!["line".into(), " ".into()],
        is_final: false,
        remove: None,
    })
}

pub(super) fn setup() -> (Rig, Peer) {
    let mut rig = Rig::new();
    let peer = rig.connect();
    (rig, peer)
}

/// Asserts that replaying the log gives the shard's current state.
pub(super) fn assert_replay_matches(rig: &mut Rig) {
    rig.run_until_idle();
    rig.assert_log_matches_state();
}

#[test]
fn job_is_delivered_once_durable_and_retained_once_completed() {
    let (mut rig, mut peer) = setup();
    rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Push(vec![new_job("a")])))]);
    let pull_now = JobPull {
        consumer: ConsumerId(5),
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        lock_ms: Some(1000),
        detach: false,
        selector: Default::default(),
    };
    rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Pull(pull_now)))]);
    rig.pass();
    assert!(peer.effects().is_empty(), "no reply or delivery before the log is durable");
    rig.run_until_idle();
    rig.wait(5);
    rig.run_until_idle();
    let mut jobs: Vec<JobInfo> = Vec::new();
    for effect in peer.effects() {
        if let Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(pulled)))) = effect {
            jobs.extend(pulled);
        }
    }
    assert_eq!(ids(&jobs), ["a"]);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    let acks = vec![ack("a", jobs[0].token)];
    assert!(
        matches!(call(&mut rig, &mut peer, JobRequest::Ack(acks)), Ok(JobReply::Ignored(i)) if i.is_empty())
    );
    let done = get(&mut rig, &mut peer, "a");
    assert_eq!((done.state, done.job.result.as_deref()), (JobState::Completed, Some(&b"result"[..])));
    assert_eq!(done.frame, frame("a"));
    assert_replay_matches(&mut rig);
}

#[test]
fn priorities_and_delays_decide_the_order() {
    let (mut rig, mut peer) = setup();
    let job_with = |id: &str, priority, delay_ms| NewJob {
        delay_ms,
        options: JobOptions { priority, ..options() },
        ..new_job(id)
    };
    push(
        &mut rig,
        &mut peer,
        vec![
            job_with("low", -1, 0),
            job_with("a", 0, 0),
            job_with("late", 9, 500),
            job_with("high", 9, 0),
            job_with("b", 0, 0),
        ],
    );
    let actual = counts(&mut rig, &mut peer);
    assert_eq!((actual.waiting, actual.prioritized, actual.delayed), (3, 1, 1));
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["high", "a", "b", "low"]);
    rig.wait(499);
    assert!(pull(&mut rig, &mut peer).is_empty());
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["late"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn failed_job_backs_off_and_moves_to_the_dlq_after_its_last_attempt() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { max_attempts: 2, ..options() }, ..new_job("a") }],
    );
    let token = pull(&mut rig, &mut peer)[0].token;
    assert!(call(&mut rig, &mut peer, fail("a", token)).is_ok());
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed));
    rig.wait(799);
    assert!(pull(&mut rig, &mut peer).is_empty(), "the delay is at least 80% of the backoff");
    rig.wait(401);
    rig.run_until_idle();
    let second = pull(&mut rig, &mut peer);
    assert_eq!((ids(&second), second[0].job.attempts), (vec!["a"], 1));
    assert!(call(&mut rig, &mut peer, fail("a", second[0].token)).is_ok());
    let dead = get(&mut rig, &mut peer, "a");
    assert_eq!((dead.state, dead.job.attempts), (JobState::Failed, 2));
    let reasons: Vec<_> = dead.job.failures.iter().map(|failure| failure.reason).collect();
    assert_eq!(reasons, [JobReason::Explicit, JobReason::Attempts]);
    assert_eq!(dead.job.stack.as_deref().map(<[_]>::len), Some(1), "blank lines are left out");
    assert_replay_matches(&mut rig);
    let retry = JobRequest::RetryDlq { queue: name("q"), id: None, filter: DlqFilter::default(), max: 10 };
    assert!(matches!(call(&mut rig, &mut peer, retry), Ok(JobReply::Count(1))));
    let first = pull(&mut rig, &mut peer);
    assert_eq!((ids(&first), first[0].job.attempts), (vec!["a"], 0));
    assert_replay_matches(&mut rig);
}

#[test]
fn data_update_keeps_the_position_and_the_lock() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b"), new_job("c")]);
    let change = |id: &str| JobRequest::Change(id.into(), None, JobChange::Message(frame("another, longer")));
    call(&mut rig, &mut peer, change("a")).expect("updating a waiting job failed");
    assert_replay_matches(&mut rig);
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!((ids(&jobs), &jobs[0].frame), (vec!["a", "b", "c"], &frame("another, longer")));
    call(&mut rig, &mut peer, change("b")).expect("updating an active job failed");
    let acks = vec![ack("b", jobs[1].token)];
    assert!(call(&mut rig, &mut peer, JobRequest::Ack(acks)).is_ok(), "the lock is still valid");
    assert_replay_matches(&mut rig);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert_eq!(get(&mut rig, &mut peer, "a").frame, frame("another, longer"));
    assert_eq!(get(&mut rig, &mut peer, "b").frame, frame("another, longer"));
}

#[test]
fn confirmed_removal_survives_a_power_cut() {
    let (mut rig, mut peer) = setup();
    let options = JobOptions { remove_on_complete: true, ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }, new_job("b")]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("ack failed");
    let store = rig.store.clone();
    let now = rig.now;
    store.cut_unsynced();
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Active));
}

#[test]
fn ack_requires_the_token_of_the_attempt() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    let jobs = pull(&mut rig, &mut peer);
    let is_wrong_token =
        |error: &BrokerError| matches!(error, BrokerError::Job(JobError::WrongToken(id)) if &**id == "b");
    let acks = vec![ack("a", jobs[0].token), ack("b", Some(Token(1)))];
    assert!(call(&mut rig, &mut peer, JobRequest::Ack(acks)).is_err_and(|e| is_wrong_token(&e)));
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active), "the batch should be atomic");
    let without_token = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", None)]));
    assert!(matches!(without_token, Err(BrokerError::Job(JobError::TokenRequired(_)))));
    let mut other = rig.connect();
    let acks = vec![ack("a", jobs[0].token), ack("b", jobs[1].token)];
    assert!(
        call(&mut rig, &mut other, JobRequest::Ack(acks)).is_ok(),
        "the token is valid on any connection"
    );
    let second = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)]));
    assert!(matches!(second, Err(BrokerError::Job(JobError::Unknown(_)))));
    assert_replay_matches(&mut rig);
}

#[test]
fn lock_expiry_counts_as_an_attempt() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { max_attempts: 2, ..options() }, ..new_job("a") }],
    );
    let first = pull_with(&mut rig, &mut peer, 1, Some(100));
    rig.wait(60);
    let extend = JobExtend { id: "a".into(), token: first[0].token, lock_ms: Some(100), needs_lock: true };
    assert!(matches!(call(&mut rig, &mut peer, JobRequest::Extend(vec![extend])), Ok(JobReply::Count(1))));
    rig.wait(99);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active), "the lock was renewed");
    rig.wait(1);
    rig.run_until_idle();
    let second = pull_with(&mut rig, &mut peer, 2, Some(100));
    assert_eq!((second[0].job.attempts, second[0].job.stalls), (1, 1));
    assert_ne!(first[0].token, second[0].token);
    let late = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", first[0].token)]));
    assert!(
        matches!(late, Ok(JobReply::Ignored(indices)) if indices == [0]),
        "a job must not have two workers"
    );
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
    assert_replay_matches(&mut rig);
}

#[test]
fn timed_out_attempt_fails_and_its_late_ack_is_ignored() {
    let (mut rig, mut peer) = setup();
    let timed = JobOptions { timeout_ms: Some(100), max_attempts: 1, ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options: timed, ..new_job("a") }]);
    let token = pull(&mut rig, &mut peer)[0].token;
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
    let late = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)]));
    assert!(matches!(late, Ok(JobReply::Ignored(indices)) if indices == [0]));
}

#[test]
fn disconnect_requeues_jobs_whose_lock_was_not_renewed() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    let mut worker = rig.connect();
    let jobs = pull_with(&mut rig, &mut worker, 1, Some(1000));
    let extend = JobExtend { id: "b".into(), token: jobs[1].token, lock_ms: None, needs_lock: false };
    call(&mut rig, &mut worker, JobRequest::Extend(vec![extend])).expect("renewal failed");
    rig.disconnect(worker);
    let requeued = pull(&mut rig, &mut peer);
    assert_eq!((ids(&requeued), requeued[0].job.attempts), (vec!["a"], 0), "no attempt is counted");
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Active));
    assert!(call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b", jobs[1].token)])).is_ok());
    assert_replay_matches(&mut rig);
}

#[test]
fn restart_keeps_jobs_their_attempts_and_their_messages() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![
            new_job("done"),
            new_job("failed"),
            new_job("held"),
            NewJob { delay_ms: 5000, ..new_job("later") },
        ],
    );
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("done", jobs[0].token)])).expect("ack failed");
    call(&mut rig, &mut peer, fail("failed", jobs[1].token)).expect("failure report refused");
    call(&mut rig, &mut peer, JobRequest::Pause(name("q"), true)).expect("pause failed");
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    let actual = counts(&mut rig, &mut peer);
    assert_eq!((actual.completed, actual.active, actual.delayed, actual.is_paused), (1, 1, 2, true));
    let done = get(&mut rig, &mut peer, "done");
    assert_eq!((done.job.result.as_deref(), &done.frame), (Some(&b"result"[..]), &frame("done")));
    assert!(pull(&mut rig, &mut peer).is_empty(), "the queue is still paused");
    call(&mut rig, &mut peer, JobRequest::Pause(name("q"), false)).expect("resume failed");
    rig.wait(30_000);
    rig.run_until_idle();
    let mut pulled: Vec<String> = Vec::new();
    while pulled.len() < 3 {
        pulled.extend(pull(&mut rig, &mut peer).iter().map(|info| info.job.id.to_string()));
    }
    pulled.sort();
    assert_eq!(pulled, ["failed", "held", "later"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn snapshot_preserves_jobs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b"), new_job("c")]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("ack failed");
    call(&mut rig, &mut peer, fail("b", jobs[1].token)).expect("failure report refused");
    call(&mut rig, &mut peer, JobRequest::Log { id: "c".into(), level: 1, text: "line".into() })
        .expect("log request failed");
    let state = rig.shard.logged();
    let loaded = load_pages(Export::new(state.freeze(), 0)).expect("invalid snapshot");
    assert_eq!(loaded.state.content_hash(), state.content_hash());
}

#[test]
fn consumers_settle_jobs_and_pulled_messages_become_jobs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("acked"), new_job("rejected")]);
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", Some(5)))]);
    rig.run_until_idle();
    let deliveries = reader.deliveries();
    assert_eq!(deliveries.len(), 2);
    assert_eq!(state(&mut rig, &mut peer, "acked"), Some(JobState::Active));
    let settle = |index: usize, outcome| Request::Settle(settlement(3, &[seq(&deliveries[index])], outcome));
    rig.call(&mut reader, settle(0, Outcome::Ack)).expect("ack failed");
    rig.call(&mut reader, settle(1, Outcome::Reject)).expect("reject failed");
    assert_eq!(state(&mut rig, &mut peer, "acked"), Some(JobState::Completed));
    assert_eq!(state(&mut rig, &mut peer, "rejected"), Some(JobState::Delayed), "the job's backoff applies");
    rig.disconnect(reader);
    rig.put(&mut peer, message("q", "plain"));
    let received = pull(&mut rig, &mut peer);
    assert_eq!((received.len(), &received[0].frame), (1, &frame("plain")));
    let id = received[0].job.id.to_string();
    assert!(call(&mut rig, &mut peer, JobRequest::Ack(vec![ack(&id, received[0].token)])).is_ok());
    assert_replay_matches(&mut rig);
}

#[test]
fn message_pulled_as_a_job_is_removed_on_completion() {
    let (mut rig, mut peer) = setup();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, message("q", "forgotten"));
    rig.put(&mut peer, message("q", "kept"));
    rig.put(&mut peer, message("q", "failed"));
    let pulled = pull(&mut rig, &mut peer);
    let id = |index: usize| pulled[index].job.id.to_string();
    let keep = JobAck { remove: Some(false), ..ack(&id(1), pulled[1].token) };
    let acks = vec![ack(&id(0), pulled[0].token), keep];
    call(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("ack failed");
    call(&mut rig, &mut peer, fail(&id(2), pulled[2].token)).expect("failure report refused");
    let states = [0, 1, 2].map(|index| state(&mut rig, &mut peer, &id(index)));
    assert_eq!(states, [None, Some(JobState::Completed), Some(JobState::Delayed)]);
    assert_replay_matches(&mut rig);
}

#[test]
fn attempt_of_a_consumer_starts_at_delivery() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("acked"), new_job("rejected")]);
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", Some(5)))]);
    rig.run_until_idle();
    let started_ms = rig.now.wall_ms;
    rig.wait(40);
    for (delivery, outcome) in reader.deliveries().iter().zip([Outcome::Ack, Outcome::Reject]) {
        rig.call(&mut reader, Request::Settle(settlement(3, &[seq(delivery)], outcome)))
            .expect("settle failed");
    }
    let acked = get(&mut rig, &mut peer, "acked").job;
    assert_eq!((acked.started_ms, acked.finished_ms), (Some(started_ms), Some(started_ms + 40)));
    let steps: Vec<_> = acked.steps.iter().map(|step| step.state).collect();
    assert_eq!(steps, [JobState::Waiting, JobState::Active, JobState::Completed]);
    let rejected = get(&mut rig, &mut peer, "rejected").job;
    assert_eq!(
        (rejected.failures[0].started_ms, rejected.failures[0].failed_ms),
        (started_ms, started_ms + 40)
    );
    assert_replay_matches(&mut rig);
}

#[test]
fn duplicate_key_returns_or_replaces_its_holder() {
    let (mut rig, mut peer) = setup();
    let keyed = |id: &str, replace| {
        let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace };
        NewJob { options: JobOptions { unique: Some(unique), ..options() }, ..new_job(id) }
    };
    let pushed = |rig: &mut Rig, peer: &mut Peer, job| match call(rig, peer, JobRequest::Push(vec![job])) {
        Ok(JobReply::Pushed(ids)) => ids[0].to_string(),
        other => panic!("unexpected result: {other:?}"),
    };
    assert_eq!(pushed(&mut rig, &mut peer, keyed("a", false)), "a");
    assert_eq!(pushed(&mut rig, &mut peer, keyed("b", false)), "a");
    assert_eq!(pushed(&mut rig, &mut peer, keyed("c", true)), "c");
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("c", token)])).expect("ack failed");
    assert_eq!(pushed(&mut rig, &mut peer, keyed("d", false)), "d", "the key is free again");
    assert_replay_matches(&mut rig);
}

#[test]
fn event_precedes_the_reply() {
    let (mut rig, mut peer) = setup();
    call(&mut rig, &mut peer, JobRequest::Watch(Some(JobWatch { queue: Some(name("q")), after: None })))
        .expect("watch failed");
    rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Push(vec![new_job("a")])))]);
    rig.run_until_idle();
    let order: Vec<_> = peer
        .effects()
        .into_iter()
        .map(|effect| match effect {
            Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => match event.kind {
                JobEventKind::Pushed => "event",
                _ => "another event",
            },
            Effect::Reply(_, Ok(Reply::Job(JobReply::Pushed(_)))) => "answer",
            other => panic!("unexpected result: {other:?}"),
        })
        .collect();
    assert_eq!(order, ["event", "answer"]);
}

#[test]
fn job_can_be_promoted_cancelled_reprioritized_and_updated() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![NewJob { delay_ms: 60_000, ..new_job("a") }, new_job("b"), new_job("c")]);
    let mut change =
        |rig: &mut Rig, id: &str, change| call(rig, &mut peer, JobRequest::Change(id.into(), None, change));
    assert!(change(&mut rig, "a", JobChange::Promote).is_ok());
    assert!(change(&mut rig, "a", JobChange::Promote).is_err(), "the job is no longer delayed");
    assert!(change(&mut rig, "b", JobChange::Cancel).is_ok());
    assert!(change(&mut rig, "b", JobChange::Cancel).is_err());
    assert!(change(&mut rig, "c", JobChange::Priority { priority: 5, newest_first: None }).is_ok());
    assert!(change(&mut rig, "a", JobChange::Message(frame("other"))).is_ok());
    let received = pull(&mut rig, &mut peer);
    assert_eq!(ids(&received), ["c", "a"]);
    assert_eq!(received[1].frame, frame("other"));
    assert!(matches!(received[0].job.phase, JobPhase::Queued));
    assert!(matches!(call(&mut rig, &mut peer, JobRequest::Drain(name("q"))), Ok(JobReply::Count(0))));
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("removal failed");
    assert_eq!(counts(&mut rig, &mut peer), JobCounts::default());
    assert_replay_matches(&mut rig);
}

#[test]
fn obliterate_of_several_batches_survives_a_power_cut() {
    let (mut rig, mut peer) = setup();
    let all: Vec<NewJob> = (0..2 * WORK_BATCH_MAX).map(|n| new_job(&n.to_string())).collect();
    push(&mut rig, &mut peer, all);
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("removal failed");
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    store.cut_unsynced();
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert_eq!(counts(&mut rig, &mut peer), JobCounts::default());
}
