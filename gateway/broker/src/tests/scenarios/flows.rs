//! Job flows: when parents become ready, the child failure policies, and atomicity across crashes.

use bytes::Bytes;
use uuid::Uuid;

use super::jobs::{
    ack, assert_replay_matches, call, counts, fail, get, ids, new_job, options, pull, pull_with, push, setup,
    state,
};
use super::rig::{Peer, Rig, frame, message, name};
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::types::error::BrokerError;
use crate::types::flow::{ChildFailurePolicy, ChildOutcome, NewDependencies};
use crate::types::job::{JobId, JobOptions, JobState};
use crate::types::job_group::NewGroup;
use crate::types::request::{JobChange, JobError, JobReply, JobRequest, NewJob, Request};

fn job_ids(names: &[&str]) -> Vec<JobId> {
    names.iter().map(|name| JobId::from(*name)).collect()
}

/// Creates a job that waits for its children.
fn parent(id: &str, children: &[&str]) -> NewJob {
    NewJob {
        dependencies: NewDependencies {
            needs: job_ids(children),
            children: job_ids(children),
            ..NewDependencies::default()
        },
        ..new_job(id)
    }
}

/// Creates a child with a single attempt.
fn child(id: &str, parent_id: &str, failure_policy: ChildFailurePolicy) -> NewJob {
    let dependencies = NewDependencies {
        parent: Some(parent_id.into()),
        parent_queue: Some(name("q")),
        on_death: failure_policy,
        ..NewDependencies::default()
    };
    NewJob { dependencies, options: JobOptions { max_attempts: 1, ..options() }, ..new_job(id) }
}

fn push_flow(rig: &mut Rig, peer: &mut Peer, jobs: Vec<NewJob>) {
    match call(rig, peer, JobRequest::PushFlow(jobs)) {
        Ok(JobReply::Jobs(_)) => {}
        other => panic!("unexpected result: {other:?}"),
    }
}

/// Pulls all ready jobs, fails those in `failing` and completes the others. Returns their ids.
fn process_ready_jobs(rig: &mut Rig, peer: &mut Peer, failing: &[&str]) -> Vec<String> {
    let jobs = pull(rig, peer);
    for job in &jobs {
        let id = &*job.job.id;
        let request = match failing.contains(&id) {
            true => fail(id, job.token),
            false => JobRequest::Ack(vec![ack(id, job.token)]),
        };
        call(rig, peer, request).expect("settle failed");
    }
    ids(&jobs).into_iter().map(str::to_owned).collect()
}

/// Returns the id and outcome of each finished child of a job.
fn outcomes(rig: &mut Rig, peer: &mut Peer, id: &str) -> Vec<(String, ChildOutcome)> {
    match call(rig, peer, JobRequest::Children(id.into())) {
        Ok(JobReply::Children(outcomes)) => {
            outcomes.into_iter().map(|end| (end.id.to_string(), end.outcome)).collect()
        }
        other => panic!("unexpected result: {other:?}"),
    }
}

fn restart(rig: Rig) -> (Rig, Peer) {
    let store = rig.store.clone();
    let now = rig.now;
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

/// Returns the entry that `outcomes` reports for a child completed with `ack`.
fn result(id: &str) -> (String, ChildOutcome) {
    (id.to_owned(), ChildOutcome::Result(Bytes::from_static(b"result")))
}

#[test]
fn parent_becomes_ready_with_the_results_of_its_children() {
    let (mut rig, mut peer) = setup();
    let ephemeral = child("b", "p", ChildFailurePolicy::Unheard);
    let ephemeral =
        NewJob { options: JobOptions { remove_on_complete: true, ..ephemeral.options.clone() }, ..ephemeral };
    let flow = vec![parent("p", &["a", "b"]), child("a", "p", ChildFailurePolicy::Unheard), ephemeral];
    push_flow(&mut rig, &mut peer, flow);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    assert_eq!((counts(&mut rig, &mut peer).dependent, counts(&mut rig, &mut peer).waiting), (1, 2));
    let jobs = pull(&mut rig, &mut peer);
    assert_eq!(ids(&jobs), ["a", "b"]);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b", jobs[1].token)])).expect("ack failed");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    let (mut rig, mut peer) = restart(rig);
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("a", jobs[0].token)])).expect("ack failed");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    assert_eq!(outcomes(&mut rig, &mut peer, "p"), [result("a"), result("b")], "includes the removed child");
    let info = get(&mut rig, &mut peer, "p");
    let dependencies = info.dependencies.expect("job has no dependencies");
    assert_eq!(
        (dependencies.needs, dependencies.children, dependencies.is_changed),
        (job_ids(&["a", "b"]), job_ids(&["a", "b"]), false)
    );
    assert_eq!(
        (process_ready_jobs(&mut rig, &mut peer, &[]), info.frame),
        (vec!["p".to_owned()], frame("p"))
    );
    assert_eq!(outcomes(&mut rig, &mut peer, "p"), [result("a")], "only retained children remain");
    assert_replay_matches(&mut rig);
}

#[test]
fn child_failure_affects_the_parent_according_to_its_policy() {
    let error = || "boom".into();
    let cases = [
        (ChildFailurePolicy::Unheard, JobState::Dependent, vec![]),
        (ChildFailurePolicy::FailsParent, JobState::Failed, vec![]),
        (
            ChildFailurePolicy::FreesParent,
            JobState::Waiting,
            vec![("a".to_owned(), ChildOutcome::Death(error()))],
        ),
        (
            ChildFailurePolicy::Excused,
            JobState::Dependent,
            vec![("a".to_owned(), ChildOutcome::Excused(error()))],
        ),
        (ChildFailurePolicy::Forgotten, JobState::Dependent, vec![]),
    ];
    for (failure_policy, expected_state, expected_outcomes) in cases {
        let (mut rig, mut peer) = setup();
        let flow =
            vec![child("a", "p", failure_policy), child("b", "p", failure_policy), parent("p", &["a", "b"])];
        push_flow(&mut rig, &mut peer, flow);
        let jobs = pull(&mut rig, &mut peer);
        call(&mut rig, &mut peer, fail("a", jobs[0].token)).expect("failure report refused");
        assert_eq!(state(&mut rig, &mut peer, "p"), Some(expected_state), "{failure_policy:?}");
        assert_eq!(outcomes(&mut rig, &mut peer, "p"), expected_outcomes, "{failure_policy:?}");
        call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("b", jobs[1].token)])).expect("ack failed");
        let final_state = match failure_policy {
            ChildFailurePolicy::Unheard => JobState::Dependent,
            ChildFailurePolicy::FailsParent => JobState::Failed,
            _ => JobState::Waiting,
        };
        assert_eq!(state(&mut rig, &mut peer, "p"), Some(final_state), "{failure_policy:?}");
        assert_replay_matches(&mut rig);
    }
}

#[test]
fn failure_propagates_up_a_deep_flow() {
    let (mut rig, mut peer) = setup();
    let dependencies = |parent_id: &str, children: &[&str]| NewDependencies {
        needs: job_ids(children),
        children: job_ids(children),
        ..child("", parent_id, ChildFailurePolicy::FailsParent).dependencies
    };
    let mut flow = vec![parent("0", &["1"])];
    flow.extend((1..500).map(|n| {
        let parent_id = (n - 1).to_string();
        let next = (n + 1).to_string();
        NewJob { dependencies: dependencies(&parent_id, &[&next]), ..new_job(&n.to_string()) }
    }));
    flow.push(child("500", "499", ChildFailurePolicy::FailsParent));
    push_flow(&mut rig, &mut peer, flow);
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &["500"]), ["500"]);
    assert_eq!(state(&mut rig, &mut peer, "0"), Some(JobState::Failed));
    let dead = get(&mut rig, &mut peer, "499").job;
    assert_eq!(dead.failures.last().and_then(|f| f.error.as_deref()), Some("Child job 500 failed: boom"));
    assert_replay_matches(&mut rig);
}

#[test]
fn refused_flow_creates_no_jobs() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("exists")]);
    let push_error = |rig: &mut Rig, peer: &mut Peer, jobs| match call(rig, peer, JobRequest::PushFlow(jobs))
    {
        Err(BrokerError::Job(error)) => error,
        other => panic!("unexpected result: {other:?}"),
    };
    let duplicate = push_error(&mut rig, &mut peer, vec![new_job("a"), new_job("exists")]);
    assert_eq!(duplicate, JobError::Exists("exists".into()));
    let missing = push_error(&mut rig, &mut peer, vec![new_job("a"), parent("p", &["nobody"])]);
    assert_eq!(missing, JobError::NoNeed { at: 1, id: "nobody".into() });
    let group = |id: &str| NewJob { group: Some(NewGroup { name: "g".into(), max: Some(1) }), ..new_job(id) };
    let full = push_error(&mut rig, &mut peer, vec![group("a"), group("b")]);
    assert_eq!(full, JobError::GroupFull { name: "g".into(), max: 1 });
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    assert_replay_matches(&mut rig);
}

#[test]
fn flow_is_atomic_across_a_crash() {
    for blocks in 0..12 {
        let (mut rig, mut peer) = setup();
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Counts(name("q"))))]);
        let flow = vec![
            child("a", "p", ChildFailurePolicy::Unheard),
            child("b", "p", ChildFailurePolicy::Unheard),
            parent("p", &["a", "b"]),
        ];
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::PushFlow(flow)))]);
        // Cut the power after `blocks` blocks have reached the disk.
        for _ in 0..blocks {
            rig.pass();
            rig.store.release(1);
        }
        rig.store.cut_unsynced();
        let (mut rig, mut peer) = restart(rig);
        let exists = ["a", "b", "p"].map(|id| state(&mut rig, &mut peer, id).is_some());
        assert!(exists == [true; 3] || exists == [false; 3], "{exists:?} after {blocks} blocks");
        if exists[0] {
            assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["a", "b"]);
            assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["p"]);
        }
        assert_replay_matches(&mut rig);
    }
}

#[test]
fn completing_a_child_and_resuming_its_parent_are_atomic() {
    for blocks in 0..6 {
        let (mut rig, mut peer) = setup();
        let ephemeral = child("a", "p", ChildFailurePolicy::Unheard);
        let ephemeral = NewJob {
            options: JobOptions { remove_on_complete: true, ..ephemeral.options.clone() },
            ..ephemeral
        };
        push_flow(&mut rig, &mut peer, vec![ephemeral, parent("p", &["a"])]);
        let job = pull(&mut rig, &mut peer).remove(0);
        rig.send(&mut peer, vec![Request::Job(Box::new(JobRequest::Ack(vec![ack("a", job.token)])))]);
        for _ in 0..blocks {
            rig.pass();
            rig.store.release(1);
        }
        rig.store.cut_unsynced();
        let (mut rig, mut peer) = restart(rig);
        match state(&mut rig, &mut peer, "a") {
            // The completion was lost, so the child is still locked.
            Some(_) => assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent)),
            None => assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["p"]),
        }
        assert_replay_matches(&mut rig);
    }
}

#[test]
fn late_child_suspends_its_parent() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("p")]);
    push(&mut rig, &mut peer, vec![child("a", "p", ChildFailurePolicy::Unheard)]);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    let dependencies = get(&mut rig, &mut peer, "p").dependencies.expect("job has no dependencies");
    assert_eq!((dependencies.children, dependencies.is_changed), (job_ids(&["a"]), true));
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["a"]);
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["p"]);
    let push_error = |rig: &mut Rig, peer: &mut Peer, job| call(rig, peer, JobRequest::Push(vec![job])).err();
    let late = push_error(&mut rig, &mut peer, child("b", "p", ChildFailurePolicy::Unheard));
    assert_eq!(late, Some(BrokerError::Job(JobError::NotLinkable("p".into()))));
    let orphan = push_error(&mut rig, &mut peer, child("b", "nobody", ChildFailurePolicy::Unheard));
    assert_eq!(orphan, Some(BrokerError::Job(JobError::NoParent("nobody".into()))));
    assert_replay_matches(&mut rig);
}

#[test]
fn parent_can_be_pushed_after_its_children_finish() {
    let (mut rig, mut peer) = setup();
    let early = |id: &str, failure_policy| {
        let early = child(id, "pending", failure_policy);
        let options = JobOptions { remove_on_complete: true, ..early.options };
        NewJob {
            dependencies: NewDependencies { parent_queue: None, ..early.dependencies },
            options,
            ..new_job(id)
        }
    };
    let early = vec![early("a", ChildFailurePolicy::Unheard), early("b", ChildFailurePolicy::Excused)];
    push(&mut rig, &mut peer, early);
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &["b"]), ["a", "b"]);
    push(&mut rig, &mut peer, vec![parent("p", &["a", "b"])]);
    assert_eq!(
        state(&mut rig, &mut peer, "p"),
        Some(JobState::Dependent),
        "the failed child is not attached yet"
    );
    for id in ["a", "b"] {
        let adopt = JobRequest::SetParent { child: id.into(), parent: "p".into() };
        call(&mut rig, &mut peer, adopt).expect("attach failed");
    }
    let ignored_failure = ("b".to_owned(), ChildOutcome::Excused("boom".into()));
    assert_eq!(outcomes(&mut rig, &mut peer, "p"), [result("a"), ignored_failure]);
    assert_eq!(
        get(&mut rig, &mut peer, "a").dependencies.and_then(|dependencies| dependencies.parent),
        Some("p".into())
    );
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["p"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn parent_does_not_wait_for_a_detached_child() {
    let (mut rig, mut peer) = setup();
    let flow = vec![
        child("a", "p", ChildFailurePolicy::Unheard),
        child("b", "p", ChildFailurePolicy::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    let detach =
        |rig: &mut Rig, peer: &mut Peer, id: &str| call(rig, peer, JobRequest::RemoveParent(id.into()));
    assert!(matches!(detach(&mut rig, &mut peer, "a"), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    assert_eq!(
        get(&mut rig, &mut peer, "p").dependencies.expect("job has no dependencies").children,
        job_ids(&["b"])
    );
    assert!(matches!(detach(&mut rig, &mut peer, "b"), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    let repeated = detach(&mut rig, &mut peer, "b").err();
    assert_eq!(repeated, Some(BrokerError::Job(JobError::Parentless("b".into()))));
    assert_replay_matches(&mut rig);
}

#[test]
fn active_job_can_wait_for_new_children() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("p")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    let wait = |token| JobRequest::Change("p".into(), token, JobChange::AwaitChildren);
    assert!(call(&mut rig, &mut peer, wait(None)).is_err(), "the lock token is required");
    call(&mut rig, &mut peer, wait(token)).expect("AwaitChildren failed");
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    push(
        &mut rig,
        &mut peer,
        vec![child("a", "p", ChildFailurePolicy::Unheard), child("b", "p", ChildFailurePolicy::Unheard)],
    );
    call(&mut rig, &mut peer, JobRequest::RemoveChildren("other".into()))
        .expect("an unknown parent should be ignored");
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["a", "b"]);
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["p"]);
    assert_replay_matches(&mut rig);
}

#[test]
fn parent_is_retried_when_its_lock_expires_with_that_of_a_failing_child() {
    let (mut rig, mut peer) = setup();
    let children =
        [child("a", "p", ChildFailurePolicy::FreesParent), child("b", "p", ChildFailurePolicy::FailsParent)];
    push_flow(&mut rig, &mut peer, [vec![parent("p", &["a", "b"])], children.to_vec()].concat());
    let token = pull_with(&mut rig, &mut peer, 1, Some(1000))[0].token;
    call(&mut rig, &mut peer, fail("a", token)).expect("failure report refused");
    assert_eq!(ids(&pull_with(&mut rig, &mut peer, 1, Some(1000))), ["p"], "child b is still active");
    rig.wait(1000);
    rig.run_until_idle();
    assert_eq!(state(&mut rig, &mut peer, "b"), Some(JobState::Failed));
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Waiting));
    assert_eq!(get(&mut rig, &mut peer, "p").job.attempts, 1);
    assert_replay_matches(&mut rig);
}

#[test]
fn remove_children_and_obliterate_clean_up_a_flow() {
    let (mut rig, mut peer) = setup();
    let flow = vec![
        child("a", "p", ChildFailurePolicy::Unheard),
        child("b", "p", ChildFailurePolicy::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    call(&mut rig, &mut peer, JobRequest::RemoveChildren("p".into())).expect("removal failed");
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    assert_eq!(state(&mut rig, &mut peer, "p"), Some(JobState::Dependent));
    call(&mut rig, &mut peer, JobRequest::Obliterate(name("q"))).expect("obliterate failed");
    assert_eq!(state(&mut rig, &mut peer, "p"), None);
    assert!(rig.shard.logged().jobs.flows.get(&(name("/"), "p".into())).is_none());
    assert_replay_matches(&mut rig);
}

#[test]
fn snapshot_preserves_a_flow() {
    let (mut rig, mut peer) = setup();
    let flow = vec![
        child("a", "p", ChildFailurePolicy::Excused),
        child("b", "p", ChildFailurePolicy::Unheard),
        parent("p", &["a", "b"]),
    ];
    push_flow(&mut rig, &mut peer, flow);
    let jobs = pull(&mut rig, &mut peer);
    call(&mut rig, &mut peer, fail("a", jobs[0].token)).expect("failure report refused");
    let state = rig.shard.logged();
    let loaded = load_pages(Export::new(state.freeze(), 0)).expect("invalid snapshot");
    assert_eq!(loaded.state.content_hash(), state.content_hash());
}

/// Creates a job in another queue that lists children without waiting for them.
fn listing_parent(id: &str, children: &[&str]) -> NewJob {
    let dependencies = NewDependencies { children: job_ids(children), ..NewDependencies::default() };
    NewJob { queue: name("parents"), dependencies, ..new_job(id) }
}

#[test]
fn a_finished_parent_omits_the_result_of_a_later_job_with_its_childs_id() {
    let (mut rig, mut peer) = setup();
    let children = ["kept", "reused", "unlinked"];
    let job = |id| NewJob { options: JobOptions { max_attempts: 20, ..options() }, ..new_job(id) };
    push(&mut rig, &mut peer, children.map(job).into());
    push(&mut rig, &mut peer, vec![listing_parent("pending", &children)]);
    // These attempts displace the start of the child's timeline.
    for _ in 0..10 {
        assert_eq!(process_ready_jobs(&mut rig, &mut peer, &["kept"])[0], "kept");
        rig.wait(2000);
        rig.run_until_idle();
    }
    process_ready_jobs(&mut rig, &mut peer, &[]);
    let discard = JobRequest::Change("pending".into(), None, JobChange::Discard);
    call(&mut rig, &mut peer, discard).expect("discard failed");

    rig.wait(1);
    let dependencies = NewDependencies { parent: Some("pending".into()), ..NewDependencies::default() };
    push(&mut rig, &mut peer, vec![new_job("reused"), NewJob { dependencies, ..new_job("unlinked") }]);
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[]), ["reused", "unlinked"]);
    assert_eq!(outcomes(&mut rig, &mut peer, "pending"), [result("kept")]);
}

#[test]
fn a_message_does_not_become_the_child_of_a_job_that_predicted_its_id() {
    let (mut rig, mut peer) = setup();
    push(&mut rig, &mut peer, vec![new_job("first")]);
    process_ready_jobs(&mut rig, &mut peer, &[]);
    rig.put(&mut peer, message("q", "sample"));
    let sample = Uuid::try_parse(&process_ready_jobs(&mut rig, &mut peer, &[])[0]).expect("not a UUID");
    let [listed, unlisted] = [1, 2].map(|step| Uuid::from_u128(sample.as_u128() + step).to_string());
    push(&mut rig, &mut peer, vec![listing_parent("p", &[&listed])]);

    rig.put(&mut peer, message("q", "listed"));
    rig.put(&mut peer, message("q", "unlisted"));
    assert_eq!(process_ready_jobs(&mut rig, &mut peer, &[])[1], unlisted, "the prediction is right");
    assert_eq!(outcomes(&mut rig, &mut peer, "p"), []);
}
