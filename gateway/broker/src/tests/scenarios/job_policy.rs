//! Stall detection, and the limits and automatic retries of the dead-letter queue.

use super::jobs::{
    ack, assert_replay_matches, call, counts, fail, get, ids, new_job, pull, pull_with, push, setup, state,
};
use super::rig::{Peer, Rig, name};
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::types::job::{JobQueuePolicy, JobReason, JobState};
use crate::types::request::{DlqFilter, JobExtend, JobQueuePolicyChange, JobReply, JobRequest, NewJob};

fn set_policy(rig: &mut Rig, peer: &mut Peer, change: JobQueuePolicyChange) {
    call(rig, peer, JobRequest::SetQueuePolicy(name("q"), change)).expect("update failed");
}

fn policy(rig: &mut Rig, peer: &mut Peer) -> JobQueuePolicy {
    match call(rig, peer, JobRequest::QueuePolicy(name("q"))) {
        Ok(JobReply::QueuePolicy(policy)) => policy,
        other => panic!("unexpected result: {other:?}"),
    }
}

fn stall_policy(heartbeat_timeout_ms: u64, stalls_max: u32) -> JobQueuePolicyChange {
    let heartbeat_timeout_ms = Some(heartbeat_timeout_ms);
    let stalls_max = Some(stalls_max);
    JobQueuePolicyChange {
        heartbeat_timeout_ms,
        stalls_max,
        grace_ms: Some(0),
        ..JobQueuePolicyChange::default()
    }
}

fn single_attempt(id: &str) -> NewJob {
    let mut job = new_job(id);
    job.options.max_attempts = 1;
    job
}

/// Pushes jobs and fails each one permanently, in order.
fn fill_dlq(rig: &mut Rig, peer: &mut Peer, ids: &[&str]) {
    for id in ids {
        push(rig, peer, vec![single_attempt(id)]);
        let pulled = pull(rig, peer);
        call(rig, peer, fail(id, pulled[0].token)).expect("failure report refused");
        rig.wait(10);
    }
    rig.run_until_idle();
}

fn advance(rig: &mut Rig, ms: u64) {
    rig.wait(ms);
    rig.run_until_idle();
}

#[test]
fn unlocked_job_stalls_after_missed_heartbeats() {
    let (mut rig, mut peer) = setup();
    set_policy(&mut rig, &mut peer, stall_policy(500, 2));
    push(&mut rig, &mut peer, vec![new_job("a")]);
    assert_eq!(pull_with(&mut rig, &mut peer, 1, None).len(), 1);
    advance(&mut rig, 400);
    let heartbeat = JobExtend { id: "a".into(), token: None, lock_ms: None, needs_lock: false };
    call(&mut rig, &mut peer, JobRequest::Extend(vec![heartbeat])).expect("heartbeat failed");
    advance(&mut rig, 500);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active), "last heartbeat 500 ms ago");
    advance(&mut rig, 1);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed), "the job awaits a retry");
    advance(&mut rig, 1200);
    assert_eq!(pull_with(&mut rig, &mut peer, 1, None).len(), 1);
    advance(&mut rig, 501);
    let job = get(&mut rig, &mut peer, "a");
    assert_eq!((job.state, job.job.stalls, job.job.attempts), (JobState::Failed, 2, 2));
    assert_eq!(job.job.failures.last().map(|failure| failure.reason), Some(JobReason::Stalled));
    assert_replay_matches(&mut rig);
}

#[test]
fn locked_job_ignores_missed_heartbeats() {
    let (mut rig, mut peer) = setup();
    set_policy(&mut rig, &mut peer, stall_policy(100, 1));
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let pulled = pull_with(&mut rig, &mut peer, 1, Some(1000));
    advance(&mut rig, 900);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", pulled[0].token)])).expect("ack failed");
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Completed));
}

#[test]
fn stall_policy_changes_apply_to_active_jobs_and_respect_overrides() {
    let (mut rig, mut peer) = setup();
    let mut custom = new_job("own");
    custom.options.stall_ms = Some(5000);
    push(&mut rig, &mut peer, vec![new_job("a"), custom]);
    assert_eq!(pull_with(&mut rig, &mut peer, 1, None).len(), 2);
    set_policy(&mut rig, &mut peer, JobQueuePolicyChange { grace_ms: Some(300), ..stall_policy(100, 1) });
    advance(&mut rig, 300);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    advance(&mut rig, 1);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
    assert_eq!(state(&mut rig, &mut peer, "own"), Some(JobState::Active));
    set_policy(
        &mut rig,
        &mut peer,
        JobQueuePolicyChange { detects_stalls: Some(false), ..JobQueuePolicyChange::default() },
    );
    advance(&mut rig, 10_000);
    assert_eq!(state(&mut rig, &mut peer, "own"), Some(JobState::Active), "stall detection is off");
    assert_replay_matches(&mut rig);
}

#[test]
fn full_dlq_evicts_the_oldest_job() {
    let (mut rig, mut peer) = setup();
    fill_dlq(&mut rig, &mut peer, &["a", "b", "c"]);
    set_policy(
        &mut rig,
        &mut peer,
        JobQueuePolicyChange { dlq_capacity: Some(2), ..JobQueuePolicyChange::default() },
    );
    advance(&mut rig, 1);
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(counts(&mut rig, &mut peer).failed, 2);
    fill_dlq(&mut rig, &mut peer, &["d"]);
    assert_eq!(state(&mut rig, &mut peer, "b"), None);
    assert_eq!(counts(&mut rig, &mut peer).failed, 2);
    assert_replay_matches(&mut rig);
}

#[test]
fn dlq_jobs_expire_across_a_restart() {
    let (mut rig, mut peer) = setup();
    set_policy(
        &mut rig,
        &mut peer,
        JobQueuePolicyChange { dlq_retention_ms: Some(Some(1000)), ..JobQueuePolicyChange::default() },
    );
    fill_dlq(&mut rig, &mut peer, &["a"]);
    advance(&mut rig, 500);
    fill_dlq(&mut rig, &mut peer, &["b"]);
    advance(&mut rig, 470);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
    let store = rig.store.clone();
    let mut now = rig.now;
    drop(rig);
    now.wall_ms += 20;
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    advance(&mut rig, 10);
    assert_eq!(policy(&mut rig, &mut peer).dlq_retention_ms, Some(1000), "a setting survives a restart");
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Failed));
    advance(&mut rig, 1000);
    assert_eq!(state(&mut rig, &mut peer, "b"), None);
    let stored = rig.shard.logged();
    let loaded = load_pages(Export::new(stored.freeze(), 0)).expect("invalid snapshot");
    assert_eq!(loaded.state.content_hash(), stored.content_hash(), "the snapshot matches");
    set_policy(
        &mut rig,
        &mut peer,
        JobQueuePolicyChange { dlq_retention_ms: Some(None), ..JobQueuePolicyChange::default() },
    );
    fill_dlq(&mut rig, &mut peer, &["c"]);
    advance(&mut rig, 30 * 86_400_000);
    assert_eq!(state(&mut rig, &mut peer, "c"), Some(JobState::Failed), "expiry is disabled");
}

#[test]
fn dlq_auto_retry_backs_off_and_stops_at_its_limit() {
    let (mut rig, mut peer) = setup();
    let change = JobQueuePolicyChange {
        auto_retry: Some(true),
        auto_retry_delay_ms: Some(1000),
        auto_retries_max: Some(2),
        ..JobQueuePolicyChange::default()
    };
    set_policy(&mut rig, &mut peer, change);
    fill_dlq(&mut rig, &mut peer, &["a"]);
    advance(&mut rig, 980);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
    advance(&mut rig, 10);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Waiting));
    let fail_now = |rig: &mut Rig, peer: &mut Peer| {
        let pulled = pull(rig, peer);
        assert_eq!(ids(&pulled), ["a"]);
        call(rig, peer, fail("a", pulled[0].token)).expect("failure report refused");
        rig.run_until_idle();
    };
    fail_now(&mut rig, &mut peer);
    assert_eq!(get(&mut rig, &mut peer, "a").job.auto_retries, 1);
    advance(&mut rig, 1000);
    advance(&mut rig, 999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed), "the backoff should double");
    advance(&mut rig, 1);
    fail_now(&mut rig, &mut peer);
    advance(&mut rig, 100_000);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed), "at most two automatic retries");
    let retry =
        JobRequest::RetryDlq { queue: name("q"), id: Some("a".into()), filter: DlqFilter::default(), max: 1 };
    call(&mut rig, &mut peer, retry).expect("retry failed");
    fail_now(&mut rig, &mut peer);
    assert_eq!(get(&mut rig, &mut peer, "a").job.auto_retries, 0, "a manual retry resets the count");
    assert_replay_matches(&mut rig);
}
