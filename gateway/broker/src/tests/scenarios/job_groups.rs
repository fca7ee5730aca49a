//! Groups of jobs: whose turn it is, what holds one back, and what of it outlives a restart.

use super::jobs::{ack, ask, check, ids, new, push, started, terms};
use super::rig::{Peer, Rig, name};
use crate::limits::Limits;
use crate::types::ids::ConsumerId;
use crate::types::job::JobTerms;
use crate::types::job_group::{JobChoice, JobGroup, JobGroupChange, JobGroupInfo, JobSource, NewGroup};
use crate::types::request::{Effect, JobInfo, JobPull, JobReply, JobRequest, NewJob, Reply, Request};

/// A job of the group that its id begins with; "-": of none.
fn job(id: &str) -> NewJob {
    let group = id.get(..1).filter(|group| *group != "-");
    NewJob { group: group.map(|group| NewGroup { name: group.into(), max: None }), ..new(id) }
}

fn jobs(rig: &mut Rig, peer: &mut Peer, ids: &[&str]) {
    push(rig, peer, ids.iter().map(|id| job(id)).collect());
}

fn request(max: u32, wait_ms: u64, choice: JobChoice) -> Request {
    let (consumer, queue) = (ConsumerId(7), name("q"));
    let pull = JobPull { consumer, queue, max, wait_ms, lock_ms: Some(30_000), detach: false, choice };
    Request::Job(Box::new(JobRequest::Pull(pull)))
}

fn take(rig: &mut Rig, peer: &mut Peer, max: u32, choice: JobChoice) -> Vec<JobInfo> {
    match rig.call(peer, request(max, 0, choice)) {
        Ok(Reply::Job(JobReply::Pulled(jobs))) => jobs,
        other => panic!("{other:?}"),
    }
}

fn change(rig: &mut Rig, peer: &mut Peer, group: &str, change: JobGroupChange) -> u64 {
    match ask(rig, peer, JobRequest::ChangeGroup(name("q"), JobGroup::named(group), change)) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("{other:?}"),
    }
}

fn info(rig: &mut Rig, peer: &mut Peer, group: &str) -> JobGroupInfo {
    match ask(rig, peer, JobRequest::Group(name("q"), JobGroup::named(group))) {
        Ok(JobReply::Group(info)) => info,
        other => panic!("{other:?}"),
    }
}

/// What pulls got that have been answered.
fn answered(peer: &mut Peer) -> Vec<String> {
    let mut got = Vec::new();
    for effect in peer.effects() {
        if let Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs)))) = effect {
            got.extend(ids(&jobs).into_iter().map(str::to_owned));
        }
    }
    got
}

#[test]
fn groups_take_turns_after_jobs_without_one() {
    let (mut rig, mut peer) = started();
    jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1", "b2", "-1"]);
    let urgent = NewJob { terms: JobTerms { priority: 2, ..terms() }, ..job("b0") };
    push(&mut rig, &mut peer, vec![urgent]);
    let got = take(&mut rig, &mut peer, 10, JobChoice::default());
    assert_eq!(ids(&got), ["-1", "a1", "b1", "a2", "b2", "a3", "b0"], "the lowest priority goes first");
    check(&mut rig);
}

#[test]
fn group_that_is_paused_keeps_nobody_else_waiting() {
    let (mut rig, mut peer) = started();
    jobs(&mut rig, &mut peer, &["a1", "a2", "b1"]);
    assert_eq!(change(&mut rig, &mut peer, "a", JobGroupChange::Pause(true)), 1);
    assert_eq!(change(&mut rig, &mut peer, "a", JobGroupChange::Pause(true)), 0);
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let mut peer = rig.connect();
    assert!(info(&mut rig, &mut peer, "a").rules.is_paused, "it survives a restart");
    rig.send(&mut peer, vec![request(10, 60_000, JobChoice::default())]);
    rig.send(&mut peer, vec![request(10, 60_000, JobChoice::default())]);
    rig.settle();
    while rig.load() {
        rig.settle();
    }
    assert_eq!(answered(&mut peer), ["b1"]);
    assert_eq!(change(&mut rig, &mut peer, "a", JobGroupChange::Pause(false)), 1);
    rig.settle();
    assert_eq!(answered(&mut peer), ["a1", "a2"], "whoever waited gets them");
    check(&mut rig);
}

#[test]
fn concurrency_counts_jobs_that_are_worked_on() {
    let (mut rig, mut peer) = started();
    jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1", "b2"]);
    let one = JobChoice { concurrency: Some(1), ..JobChoice::default() };
    let got = take(&mut rig, &mut peer, 10, one);
    assert_eq!(ids(&got), ["a1", "b1"]);
    assert_eq!((info(&mut rig, &mut peer, "a").active, info(&mut rig, &mut peer, "a").queued), (1, 2));
    rig.send(&mut peer, vec![request(10, 60_000, one)]);
    rig.settle();
    assert!(answered(&mut peer).is_empty());
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b1", got[1].token)])).expect("acked");
    assert_eq!(answered(&mut peer), ["b2"], "whoever waits gets the next one of the group");
    change(&mut rig, &mut peer, "a", JobGroupChange::Concurrency(Some(2)));
    assert_eq!(
        ids(&take(&mut rig, &mut peer, 10, one)),
        ["a2"],
        "its own limit counts in place of the pull's"
    );
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, JobChoice::default())), ["a3"], "for pulls that have one");
    check(&mut rig);
}

#[test]
fn rate_of_a_group_holds_it_back_until_its_time_is_over() {
    let (mut rig, mut peer) = started();
    jobs(&mut rig, &mut peer, &["a1", "a2", "a3", "b1"]);
    let rate = JobChoice { rate: Some((2, 1000)), ..JobChoice::default() };
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, rate)), ["a1", "b1", "a2"]);
    assert_eq!(info(&mut rig, &mut peer, "a").window, Some((2, 1000)));
    rig.send(&mut peer, vec![request(10, 60_000, rate)]);
    rig.wait(999);
    rig.settle();
    assert!(answered(&mut peer).is_empty());
    rig.wait(1);
    rig.settle();
    assert_eq!(answered(&mut peer), ["a3"]);
    jobs(&mut rig, &mut peer, &["a4"]);
    change(&mut rig, &mut peer, "a", JobGroupChange::Rest(500));
    assert!(take(&mut rig, &mut peer, 10, JobChoice::default()).is_empty(), "for every pull");
    assert_eq!(info(&mut rig, &mut peer, "a").rest_ms, Some(500));
    rig.wait(500);
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, JobChoice::default())), ["a4"]);
    check(&mut rig);
}

#[test]
fn pull_may_want_one_group_or_none() {
    let (mut rig, mut peer) = started();
    let from = |from| JobChoice { from, ..JobChoice::default() };
    let of = |group: &str| from(JobSource::Group(JobGroup::named(group)));
    rig.send(&mut peer, vec![request(1, 60_000, of("b"))]);
    jobs(&mut rig, &mut peer, &["-1", "a1"]);
    assert!(answered(&mut peer).is_empty());
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, from(JobSource::NoGroup))), ["-1"]);
    jobs(&mut rig, &mut peer, &["b1", "b2"]);
    assert_eq!(answered(&mut peer), ["b1"]);
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, of("b"))), ["b2"]);
    check(&mut rig);
}

#[test]
fn group_whose_messages_left_memory_gets_its_turn_behind_a_long_one() {
    let now = crate::shard::Now { wall_ms: 1_000_000, mono_ms: 10 };
    let limits = Limits { cache_bytes_max: 0, ..Limits::default() };
    let mut rig = Rig::start(&framegate_storage_memory::MemoryStore::paused(), now, limits);
    rig.settle();
    let mut peer = rig.connect();
    push(&mut rig, &mut peer, (0..6000).map(|n| job(&format!("a{n}"))).collect());
    jobs(&mut rig, &mut peer, &["b1", "b2"]);
    change(&mut rig, &mut peer, "a", JobGroupChange::Pause(true));
    let mut got = Vec::new();
    for _ in 0..2 {
        rig.send(&mut peer, vec![request(1, 60_000, JobChoice::default())]);
        while got.is_empty() || got.len() % 2 == 1 && got.len() < 2 {
            rig.settle();
            let more = answered(&mut peer);
            let has_some = !more.is_empty();
            got.extend(more);
            if has_some {
                break;
            }
        }
    }
    assert_eq!(got, ["b1", "b2"]);
}

#[test]
fn jobs_of_a_group_count_while_they_are_delayed() {
    let (mut rig, mut peer) = started();
    jobs(&mut rig, &mut peer, &["a1", "-1"]);
    push(&mut rig, &mut peer, vec![NewJob { delay_ms: 1000, ..job("a2") }]);
    assert_eq!(info(&mut rig, &mut peer, "a").queued, 2);
    let grouped = ask(&mut rig, &mut peer, JobRequest::CountGrouped(name("q")));
    assert!(matches!(grouped, Ok(JobReply::Count(2))), "{grouped:?}");
    rig.wait(1000);
    rig.settle();
    assert_eq!(ids(&take(&mut rig, &mut peer, 10, JobChoice::default())), ["-1", "a1", "a2"]);
    assert_eq!(info(&mut rig, &mut peer, "a").queued, 0);
    check(&mut rig);
}
