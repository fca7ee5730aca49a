//! Bulk operations and listings that span several batches, and the cleanup of job queues.

use super::jobs::{
    ack, assert_replay_matches, call, counts, fail, ids, new_job, options, pull, push, setup, state,
};
use super::rig::{Rig, consumer, frame, message, name, queue};
use crate::limits::WORK_BATCH_MAX;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::ConsumerId;
use crate::types::job::{JobOptions, JobState};
use crate::types::message::DeathReason;
use crate::types::request::{
    Define, Effect, JobCounts, JobList, JobPull, JobReply, JobRequest, NewJob, Publish, Reply, Request,
};

/// Enough jobs that a bulk operation needs three batches.
const JOB_COUNT: usize = 2 * WORK_BATCH_MAX + 300;

fn many_jobs(prefix: &str, delay_ms: u64) -> Vec<NewJob> {
    (0..JOB_COUNT).map(|n| NewJob { delay_ms, ..new_job(&format!("{prefix}{n:05}")) }).collect()
}

/// Sends a request and runs passes until its reply arrives.
fn call_until_reply(rig: &mut Rig, peer: &mut super::rig::Peer, request: JobRequest) -> JobReply {
    let id = rig.send(peer, vec![Request::Job(Box::new(request))])[0];
    loop {
        rig.run_until_idle();
        for effect in peer.effects() {
            if let Effect::Reply(request_id, result) = effect
                && request_id == id
            {
                match result {
                    Ok(Reply::Job(reply)) => return reply,
                    other => panic!("unexpected result: {other:?}"),
                }
            }
        }
    }
}

#[test]
fn drain_removes_waiting_and_delayed_jobs_only() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("held"), new_job("done")]);
    let held = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("done", held[1].token)])).expect("ack failed");
    push(&mut rig, &mut peer, many_jobs("w", 0));
    push(&mut rig, &mut peer, many_jobs("d", 60_000));
    rig.put(&mut peer, message("q", "no job yet"));
    let before = counts(&mut rig, &mut peer);
    assert_eq!((before.waiting, before.delayed, before.active), (JOB_COUNT as u64 + 1, JOB_COUNT as u64, 1));
    let drained = call_until_reply(&mut rig, &mut peer, JobRequest::Drain(name("q")));
    assert!(matches!(drained, JobReply::Count(count) if count == 2 * JOB_COUNT as u64 + 1), "{drained:?}");
    let after = counts(&mut rig, &mut peer);
    assert_eq!((after.waiting, after.delayed, after.active, after.completed), (0, 0, 1, 1));
    assert_replay_matches(&mut rig);
    rig.wait(60_000);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["held"], "drained jobs do not reappear");
}

#[test]
fn clean_removes_the_oldest_jobs_past_the_grace_period() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b")]);
    rig.wait(1000);
    push(&mut rig, &mut peer, vec![new_job("c")]);
    let clean = |grace_ms, max| JobRequest::Clean { queue: name("q"), grace_ms, state: None, max };
    let removed = |reply| match reply {
        JobReply::Removed(ids) => ids.iter().map(|id| id.to_string()).collect::<Vec<_>>(),
        other => panic!("unexpected result: {other:?}"),
    };
    assert_eq!(removed(call_until_reply(&mut rig, &mut peer, clean(1000, 1))), ["a"]);
    assert_eq!(
        removed(call_until_reply(&mut rig, &mut peer, clean(1000, 10))),
        ["b"],
        "the other jobs are within the grace period"
    );
    assert_replay_matches(&mut rig);
}

#[test]
fn obliterate_removes_all_jobs_and_invalidates_locks() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("held"), new_job("done"), new_job("failed")]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("done", jobs[1].token)])).expect("ack failed");
    call(&mut rig, &mut peer, fail("failed", jobs[2].token)).expect("failure report refused");
    call(&mut rig, &mut peer, JobRequest::Pause(name("q"), true)).expect("pause failed");
    push(&mut rig, &mut peer, many_jobs("w", 0));
    assert!(matches!(
        call_until_reply(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))),
        JobReply::Done
    ));
    let after = counts(&mut rig, &mut peer);
    assert_eq!(after, JobCounts::default());
    assert!(call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("held", jobs[0].token)])).is_err());
    assert_replay_matches(&mut rig);
}

#[test]
fn promoted_jobs_keep_their_order() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, many_jobs("d", 60_000));
    let promoted = call_until_reply(&mut rig, &mut peer, JobRequest::PromoteAll(name("q"), 3));
    assert!(matches!(promoted, JobReply::Count(3)));
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["d00000", "d00001", "d00002"]);
    let promoted = call_until_reply(&mut rig, &mut peer, JobRequest::PromoteAll(name("q"), u32::MAX));
    assert!(matches!(promoted, JobReply::Count(count) if count == JOB_COUNT as u64 - 3));
    assert_eq!(counts(&mut rig, &mut peer).waiting, JOB_COUNT as u64 - 3);
    assert_replay_matches(&mut rig);
}

#[test]
fn list_filters_by_state_and_pages_in_order() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a"), new_job("b"), new_job("c"), new_job("d")]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("c", jobs[2].token)])).expect("ack failed");
    rig.wait(5);
    push(&mut rig, &mut peer, vec![new_job("e")]);
    let mut page = |states: &[JobState], offset, descending| {
        let list = JobList {
            queue: name("q"),
            states: states.to_vec(),
            include_paused: false,
            offset,
            max: 2,
            descending,
        };
        match call_until_reply(&mut rig, &mut peer, JobRequest::List(list)) {
            JobReply::Jobs(jobs) => jobs.iter().map(|info| info.job.id.to_string()).collect::<Vec<_>>(),
            other => panic!("unexpected result: {other:?}"),
        }
    };
    assert_eq!(page(&[JobState::Active], 1, false), ["b", "d"]);
    assert_eq!(page(&[JobState::Active], 0, true), ["d", "b"]);
    assert_eq!(page(&[], 1, false), ["b", "c"], "ordered by creation across states");
    assert_eq!(page(&[], 0, true), ["e", "d"]);
    assert_eq!(page(&[JobState::Completed, JobState::Waiting], 0, false), ["c", "e"]);
}

#[test]
fn transient_queue_refuses_job_requests() {
    let (mut rig, mut peer) = setup();
    let spec = QueueSpec { name: name("q"), durable: false, ..QueueSpec::default() };
    rig.call(&mut peer, Request::Define(Define::Queue(spec))).expect("create failed");
    let pushed = call(&mut rig, &mut peer, JobRequest::Push(vec![new_job("a")]));
    assert!(matches!(pushed, Err(BrokerError::NotSupported { .. })), "{pushed:?}");
    let pull = JobPull {
        consumer: ConsumerId(1),
        queue: name("q"),
        max: 1,
        wait_ms: 0,
        lock_ms: None,
        detach: false,
        selector: Default::default(),
    };
    assert!(matches!(
        call(&mut rig, &mut peer, JobRequest::Pull(pull)),
        Err(BrokerError::NotSupported { .. })
    ));
}

#[test]
fn job_of_a_transient_message_is_lost_on_restart() {
    let (mut rig, mut peer) = setup();
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { priority: 9, ..options() }, ..new_job("stays") }],
    );
    let transient = Publish { persistent: false, ..Publish::new(name(""), name("q"), frame("passing")) };
    rig.put(&mut peer, transient);
    assert_eq!(pull(&mut rig, &mut peer).len(), 2, "the message became a job");
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(store, now);
    let mut peer = rig.connect();
    let actual = counts(&mut rig, &mut peer);
    assert_eq!((actual.waiting, actual.prioritized, actual.active), (0, 0, 1));
    rig.wait(30_000);
    rig.run_until_idle();
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["stays"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn failed_message_goes_to_the_dead_letter_exchange() {
    let (mut rig, mut peer) = setup();
    let properties = QueueProperties {
        dead_letter_exchange: Some(name("")),
        dead_letter_key: Some(name("dead")),
        ..QueueProperties::default()
    };
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.put(&mut peer, message("q", "letter"));
    for _ in 0..3 {
        let jobs = pull(&mut rig, &mut peer);
        call(&mut rig, &mut peer, fail(&jobs[0].job.id, jobs[0].token)).expect("failure report refused");
        rig.wait(60_000);
        rig.run_until_idle();
    }
    assert_eq!(counts(&mut rig, &mut peer), Default::default(), "no job remains in any state");
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "dead", None))]);
    rig.run_until_idle();
    let dead_letters = reader.deliveries();
    assert_eq!(dead_letters.len(), 1);
    let deaths = &dead_letters[0].envelope.deaths;
    assert_eq!((deaths.len(), deaths[0].reason, &*deaths[0].queue), (1, DeathReason::Rejected, "q"));
    assert_replay_matches(&mut rig);
}

#[test]
fn deleting_a_queue_removes_its_finished_jobs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("done"), new_job("waits")]);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("done", jobs[0].token)])).expect("ack failed");
    let delete = Define::DeleteQueue { name: name("q"), if_unused: false, if_empty: false };
    rig.call(&mut peer, Request::Define(delete)).expect("delete failed");
    assert_eq!(state(&mut rig, &mut peer, "done"), None);
    assert_eq!(state(&mut rig, &mut peer, "waits"), None);
    let remaining: u64 = rig.shard.logged().queues().map(|queue| queue.count).sum();
    assert_eq!(remaining, 0, "the archive is empty too");
    assert_replay_matches(&mut rig);
}

#[test]
fn obliterate_delivers_nothing_while_it_runs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("a")]);
    call(&mut rig, &mut peer, JobRequest::SetConcurrency(name("q"), Some(1))).expect("update failed");
    let mut reader = rig.connect();
    rig.send(&mut reader, vec![Request::Consume(consumer(3, "q", None))]);
    rig.run_until_idle();
    assert_eq!(reader.texts(), ["a"]);
    rig.put(&mut peer, message("q", "no job"));
    // Removing the active job frees a concurrency slot, which must not go to the plain message.
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("removal failed");
    assert!(reader.texts().is_empty());
    assert_eq!(counts(&mut rig, &mut peer), Default::default());
    assert_replay_matches(&mut rig);
}

#[test]
fn transient_queue_can_be_counted_and_drained() {
    let (mut rig, mut peer) = setup();
    let volatile = QueueSpec { name: name("volatile"), ..QueueSpec::default() };
    rig.call(&mut peer, Request::Define(Define::Queue(volatile))).expect("declare failed");
    push(
        &mut rig,
        &mut peer,
        vec![NewJob { options: JobOptions { priority: 7, ..options() }, ..new_job("other") }],
    );
    for text in ["a", "b"] {
        rig.put(&mut peer, message("volatile", text));
    }
    let queue_name = || name("volatile");
    let priorities = call(&mut rig, &mut peer, JobRequest::Priorities(queue_name()));
    assert!(matches!(&priorities, Ok(JobReply::Priorities(all)) if *all == [(0, 2)]), "{priorities:?}");
    let drained = call(&mut rig, &mut peer, JobRequest::Drain(queue_name()));
    assert!(matches!(drained, Ok(JobReply::Count(2))), "{drained:?}");
    assert_eq!(super::rig::info(&mut rig, &mut peer, "volatile").ready, 0);
    assert_eq!(state(&mut rig, &mut peer, "other"), Some(JobState::Prioritized));
    assert_replay_matches(&mut rig);
}
