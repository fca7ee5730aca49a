//! The delivery order of jobs.

use super::jobs::{assert_replay_matches, call, counts, ids, new_job, options, pull, push, setup, state};
use super::rig::{Rig, consumer, queue, seq, settlement};
use crate::types::definition::QueueProperties;
use crate::types::job::{JobOptions, JobState};
use crate::types::job_group::NewGroup;
use crate::types::request::{JobChange, JobReply, JobRequest, NewJob, Outcome, Request};

fn lifo(id: &str, priority: i32) -> NewJob {
    let mut job = new_job(id);
    job.options.newest_first = true;
    job.options.priority = priority;
    job
}

#[test]
fn lifo_jobs_precede_others_of_the_same_priority() {
    let (mut rig, mut peer) = setup();
    let mut high = new_job("high");
    high.options.priority = 5;
    let jobs =
        vec![new_job("a"), lifo("b", 0), high, lifo("c", 0), new_job("d"), lifo("low", -1), lifo("top", 5)];
    push(&mut rig, &mut peer, jobs);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["top", "high", "c", "b", "a", "d", "low"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn order_is_the_same_after_a_restart() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), lifo("b", 0), lifo("c", 0), new_job("d")]);
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["c", "b", "a", "d"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn requeued_lifo_job_follows_newer_lifo_jobs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![lifo("a", 0), new_job("b")]);
    let pulled = pull(&mut rig, &mut peer);
    assert_eq!(ids(&pulled), ["a", "b"]);
    let requeue = JobRequest::Change("a".into(), pulled[0].token, JobChange::Requeue);
    call(&mut rig, &mut peer, requeue).expect("requeue failed");
    push(&mut rig, &mut peer, vec![new_job("c"), lifo("d", 0)]);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["d", "a", "c"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn delayed_lifo_job_goes_first_once_due() {
    let (mut rig, mut peer) = setup();
    let mut late = lifo("late", 0);
    late.delay_ms = 50;
    push(&mut rig, &mut peer, vec![new_job("a"), late]);
    rig.wait(50);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["late", "a"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn priority_change_can_enable_lifo() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, ["a", "b"].map(new_job).to_vec());
    let change = JobChange::Priority { priority: 0, newest_first: Some(true) };
    call(&mut rig, &mut peer, JobRequest::Change("b".into(), None, change)).expect("change failed");
    let Ok(JobReply::Job(Some(job))) = call(&mut rig, &mut peer, JobRequest::Peek("b".into())) else {
        panic!("job b not found");
    };
    let (job, job_state) = *job;
    assert!(job.options.newest_first && job_state == JobState::Waiting);
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["b", "a"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn job_requeued_with_a_delay_can_be_cancelled() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    rig.send(&mut peer, vec![Request::Consume(consumer(3, "q", Some(1)))]);
    rig.run_until_idle();
    let pulled = seq(&peer.deliveries()[0]);
    let requeue = settlement(3, &[pulled], Outcome::Requeue { delay_ms: 500 });
    rig.call(&mut peer, Request::Settle(requeue)).expect("requeue failed");
    assert_eq!(state(&mut rig, &mut peer, "a"), Some(JobState::Delayed));
    call(&mut rig, &mut peer, JobRequest::Change("a".into(), None, JobChange::Cancel))
        .expect("cancel failed");
    assert_eq!(counts(&mut rig, &mut peer).delayed, 0, "no delayed job remains");
    rig.wait(500);
    rig.run_until_idle();
    push(&mut rig, &mut peer, vec![new_job("b")]);
    let actual = counts(&mut rig, &mut peer);
    assert_eq!((actual.active, actual.delayed), (1, 0));
    assert_replay_matches(&mut rig);
}

#[test]
fn removing_the_head_expires_the_jobs_behind_it() {
    let (mut rig, mut peer) = setup();
    let expiring =
        |id: &str| NewJob { options: JobOptions { ttl_ms: Some(100), ..options() }, ..new_job(id) };
    for change in [JobChange::Cancel, JobChange::Discard, JobChange::Delay(60_000)] {
        push(&mut rig, &mut peer, vec![new_job("head"), expiring("brief")]);
        rig.wait(100);
        rig.run_until_idle();
        assert_eq!(
            state(&mut rig, &mut peer, "brief"),
            Some(JobState::Waiting),
            "the job is not at the head"
        );
        call(&mut rig, &mut peer, JobRequest::Change("head".into(), None, change)).expect("change failed");
        rig.run_until_idle();
        assert_eq!(state(&mut rig, &mut peer, "brief"), None);
    }
    assert_replay_matches(&mut rig);
}

#[test]
fn jobs_run_by_due_time_also_after_a_restart() {
    for restart in [false, true] {
        let (mut rig, mut peer) = setup();
        let delayed = |delay_ms: u64| NewJob { delay_ms, ..new_job(&delay_ms.to_string()) };
        push(&mut rig, &mut peer, [1200, 600, 0].map(delayed).to_vec());
        rig.wait(900);
        push(&mut rig, &mut peer, vec![new_job("900")]);
        rig.wait(600);
        rig.run_until_idle();
        if restart {
            let store = rig.store.clone();
            let now = rig.now;
            drop(rig);
            rig = Rig::on(store, now);
            peer = rig.connect();
        }
        assert_eq!(ids(&pull(&mut rig, &mut peer)), ["0", "600", "900", "1200"]);
    }
}

#[test]
fn declared_queue_honours_job_options_and_can_be_declared_again() {
    for max_priority in [None, Some(2)] {
        let (mut rig, mut peer) = setup();
        let declare =
            |max_priority| queue("q", QueueProperties { max_priority, ..QueueProperties::default() });
        rig.call(&mut peer, declare(max_priority)).expect("declare failed");
        let with_priority = |priority: i32| NewJob {
            options: JobOptions { priority, ..options() },
            ..new_job(&priority.to_string())
        };
        let grouped =
            |id: &str| NewJob { group: Some(NewGroup { name: id[..1].into(), max: None }), ..new_job(id) };
        push(&mut rig, &mut peer, ["a1", "a2", "b1"].map(grouped).to_vec());
        push(
            &mut rig,
            &mut peer,
            vec![with_priority(1), with_priority(5), with_priority(9), lifo("lifo", 1)],
        );
        assert_eq!(ids(&pull(&mut rig, &mut peer)), ["9", "5", "lifo", "1", "a1", "b1", "a2"]);
        rig.call(&mut peer, declare(max_priority)).expect("an equivalent declaration");
        assert!(rig.call(&mut peer, declare(Some(3))).is_err());
        assert_replay_matches(&mut rig);
    }
}
