//! Job locks survive a restart: only the token's holder has the job until the lock expires.

use super::jobs::{
    ack, assert_replay_matches, call, counts, get, ids, new_job, options, pull, pull_with, push, setup, state,
};
use super::rig::{Peer, Rig, message, name};
use crate::shard::command::Command;
use crate::shard::ids::DETACHED;
use crate::types::connection::ConnectionCommand;
use crate::types::ids::{ConsumerId, Token};
use crate::types::job::{JobOptions, JobReason, JobState};
use crate::types::job_group::JobSelector;
use crate::types::message::SentLease;
use crate::types::request::{
    Define, Effect, JobChange, JobExtend, JobPull, JobReply, JobRequest, NewJob, Publish, Reply, Request,
};

/// Kills the broker and restarts it `after_ms` later.
fn kill_and_restart(rig: Rig, after_ms: u64) -> (Rig, Peer) {
    let store = rig.store.clone();
    let mut now = rig.now;
    drop(rig);
    now.wall_ms += after_ms;
    now.mono_ms = 10;
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

/// Renews a job's lock. Returns 1 if it was renewed, and 0 otherwise.
fn extend(rig: &mut Rig, peer: &mut Peer, id: &str, token: Option<Token>, lock_ms: Option<u64>) -> u64 {
    let extend = JobExtend { id: id.into(), token, lock_ms, needs_lock: true };
    match call(rig, peer, JobRequest::Extend(vec![extend])) {
        Ok(JobReply::Count(count)) => count,
        other => panic!("unexpected result: {other:?}"),
    }
}

#[test]
fn abandoned_pull_returns_its_job_without_using_an_attempt() {
    for lock_ms in [None, Some(30_000)] {
        let (mut rig, mut peer) = setup();
        let job = NewJob { options: JobOptions { max_attempts: 1, ..options() }, ..new_job("a") };
        push(&mut rig, &mut peer, vec![job]);
        let mut worker = rig.connect();
        let consumer = ConsumerId(1);
        let queue = name("q");
        let choice = JobSelector::default();
        let request =
            JobPull { consumer, queue, max: 1, wait_ms: 0, lock_ms, detach: true, selector: choice };
        call(&mut rig, &mut worker, JobRequest::Pull(request)).expect("pull failed");
        assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));

        let command = ConnectionCommand::CancelPulls(vec![consumer]);
        rig.shard.handle(Command::Connection(worker.id, command), rig.now);
        rig.disconnect(worker);
        assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Waiting));
        assert_replay_matches(&mut rig);

        let (mut rig, mut peer) = kill_and_restart(rig, 60_000);
        let jobs = pull(&mut rig, &mut peer);
        assert_eq!((ids(&jobs), jobs[0].job.attempts, jobs[0].job.stalls), (vec!["a"], 0, 0));
    }
}

#[test]
fn unanswered_pull_returns_its_job_while_an_answered_one_stays_active() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    let mut worker = rig.connect();
    for consumer in [ConsumerId(1), ConsumerId(2)] {
        let queue = name("q");
        let choice = JobSelector::default();
        let lock_ms = Some(30_000);
        let request =
            JobPull { consumer, queue, max: 1, wait_ms: 0, lock_ms, detach: true, selector: choice };
        call(&mut rig, &mut worker, JobRequest::Pull(request)).expect("pull failed");
    }
    let command = ConnectionCommand::CancelPulls(vec![ConsumerId(2)]);
    rig.shard.handle(Command::Connection(worker.id, command), rig.now);
    rig.disconnect(worker);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!((ids(&jobs), jobs[0].job.attempts, jobs[0].job.stalls), (vec!["b"], 0, 0));
    assert_replay_matches(&mut rig);
}

/// Pulls the job `a`, which has one attempt, and reports that its node has failed. Returns its token.
fn pull_uncounted(
    rig: &mut Rig,
    peer: &mut Peer,
    lock_ms: Option<u64>,
    timeout_ms: Option<u64>,
) -> Option<Token> {
    let options = JobOptions { max_attempts: 1, timeout_ms, ..options() };
    push(rig, peer, vec![NewJob { options, ..new_job("a") }]);
    let info = pull_with(rig, peer, 1, lock_ms).remove(0);
    let started_ms = info.active_ms.expect("the job is active");
    let lease = SentLease::Job { vhost: name("/"), id: info.job.id, started_ms };
    rig.shard.handle(Command::MarkUncounted(vec![lease]), rig.now);
    assert_eq!(state(rig, peer, "a"), Some(JobState::Active));
    info.token
}

#[test]
fn uncounted_job_uses_no_attempt_when_it_stalls_or_times_out() {
    for (lock_ms, timeout_ms) in [(None, None), (Some(30_000), None), (Some(90_000), Some(1000))] {
        let (mut rig, mut peer) = setup();
        let token = pull_uncounted(&mut rig, &mut peer, lock_ms, timeout_ms);
        rig.wait(60_000);
        rig.run_until_idle();
        let jobs = pull(&mut rig, &mut peer);
        assert_eq!((ids(&jobs), jobs[0].job.attempts, jobs[0].job.stalls), (vec!["a"], 0, 0));
        if token.is_some() {
            let late = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)]));
            assert!(matches!(&late, Ok(JobReply::Ignored(indices)) if *indices == [0]), "{late:?}");
        }
        assert_replay_matches(&mut rig);
    }
}

#[test]
fn detached_job_of_a_lost_node_uses_no_attempt() {
    let (mut rig, mut peer) = setup();
    let job = NewJob { options: JobOptions { max_attempts: 1, ..options() }, ..new_job("a") };
    push(&mut rig, &mut peer, vec![job]);
    let mut worker = rig.connect();
    let consumer = ConsumerId(1);
    let queue = name("q");
    let choice = JobSelector::default();
    let request = JobPull {
        consumer,
        queue,
        max: 1,
        wait_ms: 0,
        lock_ms: Some(30_000),
        detach: true,
        selector: choice,
    };
    call(&mut rig, &mut worker, JobRequest::Pull(request)).expect("pull failed");
    rig.shard.handle(Command::Connection(worker.id, ConnectionCommand::NodeLost), rig.now);
    rig.disconnect(worker);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(60_000);
    rig.run_until_idle();
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!((ids(&jobs), jobs[0].job.attempts, jobs[0].job.stalls), (vec!["a"], 0, 0));
}

#[test]
fn uncounted_job_uses_its_attempt_after_a_heartbeat() {
    let (mut rig, mut peer) = setup();
    pull_uncounted(&mut rig, &mut peer, None, None);
    let heartbeat = JobExtend { id: "a".into(), token: None, lock_ms: None, needs_lock: false };
    call(&mut rig, &mut peer, JobRequest::Extend(vec![heartbeat])).expect("heartbeat failed");
    rig.wait(60_000);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Failed));
}

#[test]
fn lock_survives_a_kill() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let (mut rig, mut peer) = kill_and_restart(rig, 1000);
    assert!(pull(&mut rig, &mut peer).is_empty(), "both jobs are still locked");
    let actual = counts(&mut rig, &mut peer);
    assert_eq!((actual.active, actual.waiting), (2, 0));
    assert_eq!(extend(&mut rig, &mut peer, "b", token, None), 0, "the token belongs to another job");
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)])).expect("ack failed");
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Completed));
    assert_replay_matches(&mut rig);
    let (mut rig, mut peer) = kill_and_restart(rig, 1000);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Completed));
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Active));
}

#[test]
fn lock_expires_on_time_across_repeated_kills() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let (rig, _) = kill_and_restart(rig, 20_000);
    let (mut rig, mut peer) = kill_and_restart(rig, 9999);
    assert!(pull(&mut rig, &mut peer).is_empty(), "the lock has 1 ms left");
    rig.wait(1);
    rig.run_until_idle();
    let retried = pull(&mut rig, &mut peer);
    assert_eq!((ids(&retried), retried[0].job.attempts, retried[0].job.stalls), (vec!["a"], 1, 1));
    let late = call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", token)]));
    assert!(matches!(&late, Ok(JobReply::Ignored(indices)) if *indices == [0]), "{late:?}");
    assert_replay_matches(&mut rig);
}

#[test]
fn restart_counts_no_earlier_outage_towards_a_lock() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    pull(&mut rig, &mut peer);
    rig.wait(10_000);
    rig.suffer_outage(60_000, 60_000);
    let (mut rig, mut peer) = kill_and_restart(rig, 19_999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["a"]);
}

#[test]
fn outage_postpones_a_timeout_but_no_reported_time() {
    let (mut rig, mut peer) = setup();
    let options = JobOptions { timeout_ms: Some(5000), ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options, ..new_job("a") }]);
    let pulled = pull(&mut rig, &mut peer).remove(0);
    rig.suffer_outage(10_000, 10_000);
    let (mut rig, mut peer) = kill_and_restart(rig, 1000);
    let info = get(&mut rig, &mut peer, "a");
    assert_eq!((info.active_ms, info.heartbeat_ms), (pulled.active_ms, pulled.heartbeat_ms));

    assert_eq!(extend(&mut rig, &mut peer, "a", pulled.token, None), 1);
    let renewed_ms = rig.now.wall_ms;
    rig.run_until_idle();
    let (mut rig, mut peer) = kill_and_restart(rig, 3999);
    let info = get(&mut rig, &mut peer, "a");
    assert_eq!((info.active_ms, info.heartbeat_ms), (pulled.active_ms, Some(renewed_ms)));

    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(Some(get(&mut rig, &mut peer, "a").job.failures[0].started_ms), pulled.active_ms);
}

#[test]
fn job_that_returns_after_an_outage_has_no_start_time() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let mut worker = rig.connect();
    pull(&mut rig, &mut worker);
    rig.suffer_outage(10_000, 10_000);
    rig.disconnect(worker);
    let info = get(&mut rig, &mut peer, "a");
    assert_eq!((info.state, info.job.started_ms), (JobState::Waiting, None));
}

#[test]
fn lock_that_expired_during_downtime_counts_as_an_attempt() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { max_attempts: 1, ..options() }, ..new_job("a") }],
    );
    pull(&mut rig, &mut peer);
    let (mut rig, mut peer) = kill_and_restart(rig, 60_000);
    assert!(pull(&mut rig, &mut peer).is_empty());
    let dead = get(&mut rig, &mut peer, "a");
    assert_eq!((dead.state, dead.job.failures[0].reason), (JobState::Failed, JobReason::Attempts));
}

#[test]
fn renewed_lock_runs_from_its_renewal() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    rig.wait(20_000);
    assert_eq!(extend(&mut rig, &mut peer, "a", token, Some(15_000)), 1);
    let (mut rig, mut peer) = kill_and_restart(rig, 14_999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    assert_eq!(extend(&mut rig, &mut peer, "a", token, None), 1);
    rig.wait(14_999);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Waiting));
}

#[test]
fn requeued_or_unlocked_job_is_ready_after_a_kill() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    pull(&mut rig, &mut peer);
    rig.disconnect(peer);
    let mut peer = rig.connect();
    push(&mut rig, &mut peer, vec![new_job("b")]);
    let jobs = pull_with(&mut rig, &mut peer, 1, None);
    assert_eq!(ids(&jobs), ["a", "b"]);
    assert_replay_matches(&mut rig);
    let (mut rig, mut peer) = kill_and_restart(rig, 10);
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!(ids(&jobs), ["a", "b"]);
    let requeue = JobRequest::Change("b".into(), jobs[1].token, JobChange::Requeue);
    call(&mut rig, &mut peer, requeue).expect("requeue failed");
    let (mut rig, mut peer) = kill_and_restart(rig, 10);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["b"]);
}

#[test]
fn pull_reply_waits_for_the_lock_record() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let pull = JobPull {
        consumer: ConsumerId(1),
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        lock_ms: Some(1000),
        detach: false,
        selector: Default::default(),
    };
    rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Pull(pull)))]);
    rig.pass();
    assert!(peer.effects().is_empty());
    rig.run_until_idle();
    let effects = peer.effects();
    assert!(
        matches!(&effects[..], [Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs))))] if jobs.len() == 1)
    );
}

#[test]
fn attempt_times_out_on_time_across_a_kill() {
    let (mut rig, mut peer) = setup();
    let slow = JobOptions { timeout_ms: Some(5000), ..options() };
    push(&mut rig, &mut peer, vec![NewJob { options: slow, ..new_job("a") }]);
    pull(&mut rig, &mut peer);
    let (mut rig, mut peer) = kill_and_restart(rig, 4999);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    rig.wait(1);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed));
}

#[test]
fn locks_are_recovered_in_a_queue_without_priorities() {
    let (mut rig, mut peer) = setup();
    rig.call(&mut peer, super::rig::queue("q", Default::default())).expect("declare failed");
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b"), new_job("c")]);
    let jobs = pull(&mut rig, &mut peer);
    for index in [0, 2] {
        let requeue = JobRequest::Change(jobs[index].job.id.clone(), jobs[index].token, JobChange::Requeue);
        call(&mut rig, &mut peer, requeue).expect("requeue failed");
    }
    let (mut rig, mut peer) = kill_and_restart(rig, 10);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["a", "c"]);
    rig.wait(30_000);
    rig.run_until_idle();
    let mut all: Vec<_> = pull(&mut rig, &mut peer).iter().map(|info| info.job.id.to_string()).collect();
    all.sort();
    assert_eq!(all, ["a", "b", "c"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn deleting_a_queue_drops_its_detached_leases() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let mut worker = rig.connect();
    let token = pull(&mut rig, &mut worker)[0].token;
    assert_eq!(extend(&mut rig, &mut worker, "a", token, None), 1);
    rig.disconnect(worker);
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Active));
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
    assert!(rig.shard.consumers().keys(DETACHED).is_empty(), "no detached lease remains");
    assert_replay_matches(&mut rig);
}

#[test]
fn lock_on_a_transient_message_ends_with_the_message() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    let transient = Publish { persistent: false, ..message("q", "m") };
    rig.put(&mut peer, transient);
    let jobs = pull(&mut rig, &mut peer);
    let acks = jobs.iter().map(|info| ack(&info.job.id, info.token)).collect();
    call(&mut rig, &mut peer, JobRequest::Ack(acks)).expect("ack failed");
    assert_replay_matches(&mut rig);
    let (mut rig, mut peer) = kill_and_restart(rig, 10);
    assert_eq!(counts(&mut rig, &mut peer).active, 0, "no job is active");
    // The lock also ends when the message is lost in a crash.
    rig.put(&mut peer, Publish { persistent: false, ..message("q", "n") });
    assert_eq!(pull(&mut rig, &mut peer).len(), 1);
    let (mut rig, mut peer) = kill_and_restart(rig, 10);
    assert_eq!(counts(&mut rig, &mut peer).active, 0);
}
