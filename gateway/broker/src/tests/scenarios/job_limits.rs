//! Rate and concurrency limits of job queues.

use super::jobs::{ack, assert_replay_matches, call, ids, new_job, pull, push, setup};
use super::rig::{Rig, consumer, name};
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::types::job::{JobRate, JobRules};
use crate::types::request::{Fetch, JobLimits, JobReply, JobRequest, Request};
use crate::types::route::{ROUTE_CONSUMER, RouteTask};

fn limits(rig: &mut Rig, peer: &mut super::rig::Peer) -> JobLimits {
    match call(rig, peer, JobRequest::Limits(name("q"))) {
        Ok(JobReply::Limits(limits)) => limits,
        other => panic!("unexpected result: {other:?}"),
    }
}

fn set_rate(max: u32, per_ms: u64, until_ms: Option<u64>) -> JobRequest {
    JobRequest::SetRate(name("q"), Some(JobRate { max, per_ms, until_ms }))
}

#[test]
fn token_bucket_starts_full_and_refills_evenly() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c", "d", "e"].map(new_job).to_vec());
    call(&mut rig, &mut peer, set_rate(2, 1000, None)).expect("update failed");
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["a", "b"]);
    rig.wait(499);
    assert!(pull(&mut rig, &mut peer).is_empty(), "a token takes 500 ms");
    rig.wait(1);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["c"]);
    call(&mut rig, &mut peer, JobRequest::SetRate(name("q"), None)).expect("update failed");
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["d", "e"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn waiting_consumer_receives_one_job_per_token() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c"].map(new_job).to_vec());
    call(&mut rig, &mut peer, set_rate(1, 100, None)).expect("update failed");
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", None))]);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["a"]);
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["b"]);
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["c"]);
}

#[test]
fn rate_limit_expires() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c"].map(new_job).to_vec());
    let end = rig.now.wall_ms + 50;
    call(&mut rig, &mut peer, set_rate(1, 60_000, Some(end))).expect("update failed");
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["a"]);
    assert_eq!(limits(&mut rig, &mut peer).rate_ends_in_ms, Some(end - rig.now.wall_ms));
    rig.wait(50);
    assert_eq!(limits(&mut rig, &mut peer), JobLimits::default());
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["b", "c"]);
}

#[test]
fn concurrency_limit_counts_jobs_that_were_already_active() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b"].map(new_job).to_vec());
    let first = pull(&mut rig, &mut peer);
    push(&mut rig, &mut peer, ["c", "d", "e"].map(new_job).to_vec());
    call(&mut rig, &mut peer, JobRequest::SetConcurrency(name("q"), Some(3))).expect("update failed");
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["c"]);
    assert!(limits(&mut rig, &mut peer).is_maxed);
    assert!(pull(&mut rig, &mut peer).is_empty());
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", first[0].token)])).expect("ack failed");
    assert!(!limits(&mut rig, &mut peer).is_maxed);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["d"]);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(limits(&mut rig, &mut peer).concurrency, Some(3), "a limit survives a restart");
    assert!(pull(&mut rig, &mut peer).is_empty(), "three jobs are still active");
    rig.wait(30_000);
    rig.run_until_idle();
    assert_eq!(pull(&mut rig, &mut peer).len(), 3);
    let state = rig.shard.logged();
    let loaded = load_pages(Export::new(state.freeze(), 0)).expect("invalid snapshot");
    assert_eq!(loaded.state.content_hash(), state.content_hash(), "the snapshot matches");
    let queue = loaded.state.queues().find(|queue| queue.spec.name == *"q").expect("queue not found").id;
    let rules = JobRules { rate: None, concurrency: Some(3) };
    assert_eq!(loaded.state.jobs.rules(queue), Some(&rules));
}

#[test]
fn zero_limits_are_refused() {
    let (mut rig, mut peer) = setup();
    assert!(call(&mut rig, &mut peer, JobRequest::SetConcurrency(name("q"), Some(0))).is_err());
    assert!(call(&mut rig, &mut peer, set_rate(0, 1000, None)).is_err());
    assert!(call(&mut rig, &mut peer, set_rate(1, 0, None)).is_err());
}

#[test]
fn consumer_resumes_when_the_rate_limit_expires_or_is_raised() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c", "d", "e"].map(new_job).to_vec());
    let end = rig.now.wall_ms + 50;
    call(&mut rig, &mut peer, set_rate(1, 60_000, Some(end))).expect("update failed");
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", Some(3)))]);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["a"]);
    rig.wait(50);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["b", "c"]);
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c"].map(new_job).to_vec());
    call(&mut rig, &mut peer, set_rate(1, 60_000, None)).expect("update failed");
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", None))]);
    rig.run_until_idle();
    call(&mut rig, &mut peer, set_rate(1, 100, None)).expect("update failed");
    assert_eq!(reader.texts(), ["a", "b"]);
    rig.wait(100);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["c"], "the old rate no longer applies");
}

#[test]
fn job_that_a_route_is_examining_takes_no_slot_or_token() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b", "c", "d"].map(new_job).to_vec());
    call(&mut rig, &mut peer, JobRequest::SetConcurrency(name("q"), Some(1))).expect("update failed");
    call(&mut rig, &mut peer, set_rate(1, 60_000, None)).expect("update failed");
    let mut route = rig.connect();
    let consumer = ROUTE_CONSUMER;
    let queue = name("q");
    let fetch = Fetch { consumer, queue, max: 2, wait_ms: 0, auto_ack: false, lease_ms: None, tokens: false };
    rig.send_route_task(&mut route, RouteTask::Pull(fetch));
    assert_eq!(rig.wait_for_fetch(&mut route).len(), 2);

    assert!(!limits(&mut rig, &mut peer).is_maxed);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["c"]);
    assert!(limits(&mut rig, &mut peer).is_maxed);
}
