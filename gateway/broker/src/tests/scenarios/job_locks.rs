//! Locks outlive the process: a job is with whoever has its token until the lock has run out, and with nobody else.

use super::jobs::{ack, ask, check, counts, get, ids, new, pull, pull_with, push, started, state, terms};
use super::rig::{Peer, Rig, message, name};
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{JobReason, JobState, JobTerms};
use crate::types::request::{
    Define, Effect, JobChange, JobExtend, JobPull, JobReply, JobRequest, NewJob, Publish, Reply, Request,
};

/// The process dies so many ms before it is there again.
fn killed(rig: Rig, after_ms: u64) -> (Rig, Peer) {
    let (store, mut now) = (rig.store.clone(), rig.now);
    drop(rig);
    (now.wall_ms, now.mono_ms) = (now.wall_ms + after_ms, 10);
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

fn extend(rig: &mut Rig, peer: &mut Peer, id: &str, token: Option<Token>, lock_ms: Option<u64>) -> u64 {
    let extend = JobExtend { id: id.into(), token, lock_ms, needs_lock: true };
    match ask(rig, peer, JobRequest::Extend(vec![extend])) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("{other:?}"),
    }
}

#[test]
fn locked_job_stays_with_its_worker_when_the_process_is_killed() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a"), new("b")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let (mut rig, mut peer) = killed(rig, 1000);
    assert!(pull(&mut rig, &mut peer).is_empty(), "both are with their worker");
    let got = counts(&mut rig, &mut peer);
    assert_eq!((got.active, got.waiting), (2, 0));
    assert_eq!(extend(&mut rig, &mut peer, "b", token, None), 0, "a token is of one job");
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("completed");
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Completed));
    check(&mut rig);
    let (mut rig, mut peer) = killed(rig, 1000);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Completed));
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Active));
}

#[test]
fn lock_runs_out_at_its_time_however_often_the_process_is_killed() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let (rig, _) = killed(rig, 20_000);
    let (mut rig, mut peer) = killed(rig, 9999);
    assert!(pull(&mut rig, &mut peer).is_empty(), "a ms is left");
    rig.wait(1);
    rig.settle();
    let again = pull(&mut rig, &mut peer);
    assert_eq!((ids(&again), again[0].job.attempts, again[0].job.stalls), (vec!["a"], 1, 1));
    let late = ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)]));
    assert!(matches!(&late, Ok(JobReply::Ignored(indices)) if *indices == [0]), "{late:?}");
    check(&mut rig);
}

#[test]
fn lock_that_ran_out_meanwhile_is_noted_before_the_job_is_given_again() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![NewJob { terms: JobTerms { max_attempts: 1, ..terms() }, ..new("a") }]);
    pull(&mut rig, &mut peer);
    let (mut rig, mut peer) = killed(rig, 60_000);
    assert!(pull(&mut rig, &mut peer).is_empty());
    let dead = get(&mut rig, &mut peer, "a");
    assert_eq!((dead.state, dead.job.failures[0].reason), (JobState::Failed, JobReason::Attempts));
}

#[test]
fn renewed_lock_holds_from_its_renewal_on() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    rig.wait(20_000);
    assert_eq!(extend(&mut rig, &mut peer, "a", token, Some(15_000)), 1);
    let (mut rig, mut peer) = killed(rig, 14_999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    assert_eq!(extend(&mut rig, &mut peer, "a", token, None), 1);
    rig.wait(14_999);
    rig.settle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(1);
    rig.settle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Waiting));
}

#[test]
fn job_that_was_given_back_or_came_without_a_lock_is_ready_after_a_kill() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    pull(&mut rig, &mut peer);
    rig.disconnect(peer);
    let mut peer = rig.connect();
    push(&mut rig, &mut peer, vec![new("b")]);
    let jobs = pull_with(&mut rig, &mut peer, 1, None);
    assert_eq!(ids(&jobs), ["a", "b"]);
    check(&mut rig);
    let (mut rig, mut peer) = killed(rig, 10);
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!(ids(&jobs), ["a", "b"]);
    let back = JobRequest::Change("b".into(), jobs[1].token, JobChange::Requeue);
    ask(&mut rig, &mut peer, back).expect("given back");
    let (mut rig, mut peer) = killed(rig, 10);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["b"]);
}

#[test]
fn job_leaves_when_its_lock_is_in_the_log() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    let pull = JobPull {
        consumer: ConsumerId(1),
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        lock_ms: Some(1000),
        detach: false,
        choice: Default::default(),
    };
    rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Pull(pull)))]);
    rig.pass();
    assert!(peer.effects().is_empty());
    rig.settle();
    let effects = peer.effects();
    assert!(
        matches!(&effects[..], [Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs))))] if jobs.len() == 1)
    );
}

#[test]
fn attempt_that_takes_too_long_fails_at_its_time_over_a_kill() {
    let (mut rig, mut peer) = started();
    let slow = JobTerms { timeout_ms: Some(5000), ..terms() };
    push(&mut rig, &mut peer, vec![NewJob { terms: slow, ..new("a") }]);
    pull(&mut rig, &mut peer);
    let (mut rig, mut peer) = killed(rig, 4999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(1);
    rig.settle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed));
}

#[test]
fn locks_stay_where_messages_have_no_order_but_their_own() {
    let (mut rig, mut peer) = started();
    rig.call(&mut peer, super::rig::queue("q", Default::default())).expect("a queue of another protocol");
    push(&mut rig, &mut peer, vec![new("a"), new("b"), new("c")]);
    let jobs = pull(&mut rig, &mut peer);
    for at in [0, 2] {
        let back = JobRequest::Change(jobs[at].job.id.clone(), jobs[at].token, JobChange::Requeue);
        ask(&mut rig, &mut peer, back).expect("given back");
    }
    let (mut rig, mut peer) = killed(rig, 10);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["a", "c"]);
    rig.wait(30_000);
    rig.settle();
    let mut all: Vec<_> = pull(&mut rig, &mut peer).iter().map(|info| info.job.id.to_string()).collect();
    all.sort();
    assert_eq!(all, ["a", "b", "c"]);
    check(&mut rig);
}

#[test]
fn queue_that_is_deleted_takes_what_outlived_its_connection_with_it() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    let mut worker = rig.connect();
    let token = pull(&mut rig, &mut worker)[0].token;
    assert_eq!(extend(&mut rig, &mut worker, "a", token, None), 1);
    rig.disconnect(worker);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    let gone = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(&mut peer, Request::Define(gone)).expect("deleted");
    assert!(
        rig.core.connections[&crate::shard::DETACHED].consumers.is_empty(),
        "nobody holds anything of it"
    );
    check(&mut rig);
}

#[test]
fn lock_of_a_message_that_the_log_does_not_know_ends_with_it() {
    let (mut rig, mut peer) = started();
    push(&mut rig, &mut peer, vec![new("a")]);
    let transient = Publish { persistent: false, ..message("q", "m") };
    rig.put(&mut peer, transient);
    let jobs = pull(&mut rig, &mut peer);
    let acks = jobs.iter().map(|info| ack(&info.job.id, info.token)).collect();
    ask(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("acked");
    check(&mut rig);
    let (mut rig, mut peer) = killed(rig, 10);
    assert_eq!(counts(&mut rig, &mut peer).active, 0, "nobody works on anything");
    // nor when its message is lost with the process
    rig.put(&mut peer, Publish { persistent: false, ..message("q", "n") });
    assert_eq!(pull(&mut rig, &mut peer).len(), 1);
    let (mut rig, mut peer) = killed(rig, 10);
    assert_eq!(counts(&mut rig, &mut peer).active, 0);
}
