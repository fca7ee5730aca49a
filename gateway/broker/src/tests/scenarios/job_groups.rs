//! Job groups: round-robin order, limits, and persistence across restarts.

use super::jobs::{ack, assert_replay_matches, call, ids, new_job, options, push, setup};
use super::rig::{Peer, Rig, name};
use crate::clock::Now;
use crate::limits::Limits;
use crate::types::ids::ConsumerId;
use crate::types::job::JobOptions;
use crate::types::job_group::{JobGroup, JobGroupChange, JobGroupInfo, JobSelector, JobSource, NewGroup};
use crate::types::request::{Effect, JobInfo, JobPull, JobReply, JobRequest, NewJob, Reply, Request};

/// Creates a job whose group is the first character of its id. A leading `-` means no group.
fn job(id: &str) -> NewJob {
    let group = id.get(..1).filter(|group| *group != "-");
    NewJob { group: group.map(|group| NewGroup { name: group.into(), max: None }), ..new_job(id) }
}

fn push_jobs(rig: &mut Rig, peer: &mut Peer, ids: &[&str]) {
    push(rig, peer, ids.iter().map(|id| job(id)).collect());
}

fn pull_request(max: u32, wait_ms: u64, choice: JobSelector) -> Request {
    let consumer = ConsumerId(7);
    let queue = name("q");
    let pull =
        JobPull { consumer, queue, max, wait_ms, lock_ms: Some(30_000), detach: false, selector: choice };
    Request::Job(Box::new(JobRequest::Pull(pull)))
}

fn pull(rig: &mut Rig, peer: &mut Peer, max: u32, choice: JobSelector) -> Vec<JobInfo> {
    match rig.call(peer, pull_request(max, 0, choice)) {
        Ok(Reply::Job(JobReply::Pulled(jobs))) => jobs,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Changes a group's limits. Returns 1 if they changed, and 0 otherwise.
fn change_group(rig: &mut Rig, peer: &mut Peer, group: &str, change: JobGroupChange) -> u64 {
    match call(rig, peer, JobRequest::ChangeGroup(name("q"), JobGroup::named(group), change)) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("unexpected result: {other:?}"),
    }
}

fn info(rig: &mut Rig, peer: &mut Peer, group: &str) -> JobGroupInfo {
    match call(rig, peer, JobRequest::Group(name("q"), JobGroup::named(group))) {
        Ok(JobReply::Group(info)) => info,
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Returns the job ids in the pull replies received so far.
fn pulled_ids(peer: &mut Peer) -> Vec<String> {
    let mut received = Vec::new();
    for effect in peer.effects() {
        if let Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs)))) = effect {
            received.extend(ids(&jobs).into_iter().map(str::to_owned));
        }
    }
    received
}

#[test]
fn groups_are_served_round_robin_after_ungrouped_jobs() {
    let (mut rig, mut peer) = setup();
    push_jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1", "b2", "-1"]);
    let prioritized = NewJob { options: JobOptions { priority: 2, ..options() }, ..job("b0") };
    push(&mut rig, &mut peer, vec![prioritized]);
    let received = pull(&mut rig, &mut peer, 10, JobSelector::default());
    assert_eq!(ids(&received), ["-1", "a1", "b1", "a2", "b2", "a3", "b0"], "the lowest priority goes first");
    assert_replay_matches(&mut rig);
}

#[test]
fn paused_group_does_not_block_others() {
    let (mut rig, mut peer) = setup();
    push_jobs(&mut rig, &mut peer, &["a1", "a2", "b1"]);
    assert_eq!(change_group(&mut rig, &mut peer, "a", JobGroupChange::Pause(true)), 1);
    assert_eq!(change_group(&mut rig, &mut peer, "a", JobGroupChange::Pause(true)), 0);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert!(info(&mut rig, &mut peer, "a").rules.is_paused, "the state should survive a restart");
    rig.send(&mut peer, vec![pull_request(10, 60_000, JobSelector::default())]);
    rig.send(&mut peer, vec![pull_request(10, 60_000, JobSelector::default())]);
    rig.run_until_idle();
    while rig.wait_for_read() {
        rig.run_until_idle();
    }
    assert_eq!(pulled_ids(&mut peer), ["b1"]);
    assert_eq!(change_group(&mut rig, &mut peer, "a", JobGroupChange::Pause(false)), 1);
    rig.run_until_idle();
    assert_eq!(pulled_ids(&mut peer), ["a1", "a2"], "the waiting pull is served");
    assert_replay_matches(&mut rig);
}

#[test]
fn group_concurrency_limits_active_jobs() {
    let (mut rig, mut peer) = setup();
    push_jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1", "b2"]);
    let serial = JobSelector { concurrency: Some(1), ..JobSelector::default() };
    let received = pull(&mut rig, &mut peer, 10, serial);
    assert_eq!(ids(&received), ["a1", "b1"]);
    assert_eq!((info(&mut rig, &mut peer, "a").active, info(&mut rig, &mut peer, "a").queued), (1, 2));
    rig.send(&mut peer, vec![pull_request(10, 60_000, serial)]);
    rig.run_until_idle();
    assert!(pulled_ids(&mut peer).is_empty());
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b1", received[1].token)])).expect("ack failed");
    assert_eq!(pulled_ids(&mut peer), ["b2"], "the waiting pull takes the free slot");
    change_group(&mut rig, &mut peer, "a", JobGroupChange::Concurrency(Some(2)));
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, serial)), ["a2"], "the group's limit overrides the pull's");
    assert_eq!(
        ids(&pull(&mut rig, &mut peer, 10, JobSelector::default())),
        ["a3"],
        "a pull without a limit is unrestricted"
    );
    assert_replay_matches(&mut rig);
}

#[test]
fn rate_limit_and_cooldown_delay_a_group() {
    let (mut rig, mut peer) = setup();
    push_jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1"]);
    let rate = JobSelector { rate: Some((2, 1000)), ..JobSelector::default() };
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, rate)), ["a1", "b1", "a2"]);
    assert_eq!(info(&mut rig, &mut peer, "a").window, Some((2, 1000)));
    rig.send(&mut peer, vec![pull_request(10, 60_000, rate)]);
    rig.wait(999);
    rig.run_until_idle();
    assert!(pulled_ids(&mut peer).is_empty());
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(pulled_ids(&mut peer), ["a3"]);
    push_jobs(&mut rig, &mut peer, &["a4"]);
    change_group(&mut rig, &mut peer, "a", JobGroupChange::Rest(500));
    assert!(
        pull(&mut rig, &mut peer, 10, JobSelector::default()).is_empty(),
        "a cooldown applies to every pull"
    );
    assert_eq!(info(&mut rig, &mut peer, "a").rest_ms, Some(500));
    rig.wait(500);
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, JobSelector::default())), ["a4"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn pull_can_select_one_group_or_ungrouped_jobs() {
    let (mut rig, mut peer) = setup();
    let from = |from| JobSelector { from, ..JobSelector::default() };
    let only_group = |group: &str| from(JobSource::Group(JobGroup::named(group)));
    rig.send(&mut peer, vec![pull_request(1, 60_000, only_group("b"))]);
    push_jobs(&mut rig, &mut peer, &["-1", "a1"]);
    assert!(pulled_ids(&mut peer).is_empty());
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, from(JobSource::NoGroup))), ["-1"]);
    push_jobs(&mut rig, &mut peer, &["b1", "b2"]);
    assert_eq!(pulled_ids(&mut peer), ["b1"]);
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, only_group("b"))), ["b2"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn uncached_group_is_served_behind_a_long_paused_group() {
    let now = Now { wall_ms: 1_000_000, mono_ms: 10 };
    let limits = Limits { cache_bytes_max: 0, ..Limits::default() };
    let mut rig = Rig::start(&framegate_storage_memory::MemoryStore::paused(), now, limits);
    rig.run_until_idle();
    let mut peer = rig.connect();
    push(&mut rig, &mut peer, (0..6000).map(|n| job(&format!("a{n}"))).collect());
    push_jobs(&mut rig, &mut peer, &["b1", "b2"]);
    change_group(&mut rig, &mut peer, "a", JobGroupChange::Pause(true));
    let mut received = Vec::new();
    for _ in 0..2 {
        rig.send(&mut peer, vec![pull_request(1, 60_000, JobSelector::default())]);
        while received.is_empty() || received.len() % 2 == 1 && received.len() < 2 {
            rig.run_until_idle();
            let pulled = pulled_ids(&mut peer);
            let has_reply = !pulled.is_empty();
            received.extend(pulled);
            if has_reply {
                break;
            }
        }
    }
    assert_eq!(received, ["b1", "b2"]);
}

#[test]
fn group_size_includes_delayed_jobs() {
    let (mut rig, mut peer) = setup();
    push_jobs(&mut rig, &mut peer, &["a1", "-1"]);
    push(&mut rig, &mut peer, vec![NewJob { delay_ms: 1000, ..job("a2") }]);
    assert_eq!(info(&mut rig, &mut peer, "a").queued, 2);
    let grouped = call(&mut rig, &mut peer, JobRequest::CountGrouped(name("q")));
    assert!(matches!(grouped, Ok(JobReply::Count(2))), "{grouped:?}");
    rig.wait(1000);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer, 10, JobSelector::default())), ["-1", "a1", "a2"]);
    assert_eq!(info(&mut rig, &mut peer, "a").queued, 0);
    assert_replay_matches(&mut rig);
}
