//! Imported jobs and schedules keep their state, survive a restart and continue normally.

use bytes::Bytes;

use super::jobs::{
    ack, assert_replay_matches, call, counts, fail, get, ids, new_job, options, pull, push, setup, state,
};
use super::rig::{Peer, Rig, frame, name};
use crate::limits::{JOB_DEPENDENCIES_MAX, JOB_STEPS_MAX, JOBS_COMPLETED_MAX};
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::types::flow::{ChildFailurePolicy, ChildOutcome};
use crate::types::job::{
    Job, JobFailure, JobLogLine, JobOptions, JobPhase, JobReason, JobState, JobStep, JobUnique,
};
use crate::types::request::{DlqFilter, JobReply, JobRequest, RestoredDependency, RestoredJob};

/// The wall time at which each test starts.
const START_MS: u64 = 1_000_000;

fn step(state: JobState, at_ms: u64) -> JobStep {
    JobStep { state, at_ms, error: None, attempt: None }
}

/// Creates a job with a value in every field that applies to its phase.
fn imported(id: &str, phase: JobPhase) -> RestoredJob {
    let has_ended = matches!(phase, JobPhase::Completed | JobPhase::Failed);
    let failure = JobFailure {
        attempt: 2,
        started_ms: 700_000,
        failed_ms: 700_500,
        reason: JobReason::Attempts,
        error: Some("boom".into()),
    };
    let job = Job {
        id: id.into(),
        queue: name("q"),
        phase,
        is_named: true,
        is_plain_message: false,
        options: JobOptions { max_attempts: 5, ..options() },
        created_ms: 600_000,
        run_ms: 600_000,
        started_ms: has_ended.then_some(700_000),
        finished_ms: has_ended.then_some(700_500),
        attempts: 2,
        stalls: 1,
        auto_retries: 1,
        auto_retried_ms: Some(650_000),
        heartbeat_ms: 700_100,
        progress: 40.0,
        progress_message: Some("almost".into()),
        stack: Some(vec!["line".into()]),
        result: (phase == JobPhase::Completed).then(|| Bytes::from_static(b"result")),
        steps: vec![step(JobState::Waiting, 600_000)],
        failures: vec![failure],
        logs: vec![JobLogLine { at_ms: 700_001, level: 1, text: "hm".into() }],
    };
    let group = None;
    let parent = None;
    RestoredJob {
        job,
        frame: frame(id),
        group,
        parent,
        on_death: ChildFailurePolicy::Unheard,
        needs: Vec::new(),
    }
}

fn dependency(id: &str) -> RestoredDependency {
    RestoredDependency { id: id.into(), is_child: true, is_awaited: true, is_over: false, end: None }
}

/// Imports jobs and returns the indexes of those that already existed.
fn restore(rig: &mut Rig, peer: &mut Peer, jobs: Vec<RestoredJob>) -> Vec<usize> {
    match call(rig, peer, JobRequest::Restore(jobs)) {
        Ok(JobReply::Ignored(skipped)) => skipped,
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

#[test]
fn import_preserves_every_phase_and_is_idempotent() {
    let (mut rig, mut peer) = setup();
    let mut delayed = imported("delayed", JobPhase::Queued);
    delayed.job.run_ms = START_MS + 60_000;
    let mut dependent = imported("dependent", JobPhase::Dependent);
    dependent.needs = vec![dependency("waiting")];
    let all = vec![
        imported("waiting", JobPhase::Queued),
        delayed,
        imported("completed", JobPhase::Completed),
        imported("dead", JobPhase::Failed),
        dependent,
    ];
    assert_eq!(restore(&mut rig, &mut peer, all.clone()), [0; 0]);
    assert_replay_matches(&mut rig);
    for _ in 0..2 {
        let actual = counts(&mut rig, &mut peer);
        assert_eq!((actual.waiting, actual.delayed, actual.active), (1, 1, 0));
        assert_eq!((actual.completed, actual.failed, actual.dependent), (1, 1, 1));
        for imported in &all {
            let stored = get(&mut rig, &mut peer, &imported.job.id);
            assert_eq!((&stored.job, &stored.frame), (&imported.job, &imported.frame));
        }
        let before = rig.hashes();
        assert_eq!(restore(&mut rig, &mut peer, all.clone()), [0, 1, 2, 3, 4], "all ids exist");
        assert_eq!(rig.hashes(), before, "nothing was written");
        (rig, peer) = restart(rig);
    }
}

#[test]
fn imported_jobs_continue_from_their_state() {
    let (mut rig, mut peer) = setup();
    let mut last_attempt = imported("last", JobPhase::Queued);
    last_attempt.job.attempts = 4;
    let mut parent = imported("parent", JobPhase::Dependent);
    let end = Some((name("q"), ChildOutcome::Result(Bytes::from_static(b"earlier"))));
    parent.needs =
        vec![dependency("last"), RestoredDependency { is_over: true, end, ..dependency("removed") }];
    let mut child = imported("dead", JobPhase::Failed);
    child.parent = Some(("parent".into(), Some(name("q"))));
    assert_eq!(restore(&mut rig, &mut peer, vec![parent, last_attempt, child]), [0; 0]);
    (rig, peer) = restart(rig);
    let pulled = pull(&mut rig, &mut peer);
    assert_eq!(ids(&pulled), ["last"], "the parent is still waiting");
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("last", pulled[0].token)])).expect("ack failed");
    let Ok(JobReply::Children(outcomes)) = call(&mut rig, &mut peer, JobRequest::Children("parent".into()))
    else {
        panic!("unexpected reply");
    };
    let outcome = |text: &'static [u8]| ChildOutcome::Result(Bytes::from_static(text));
    assert_eq!(
        outcomes.iter().map(|end| &end.outcome).collect::<Vec<_>>(),
        [&outcome(b"result"), &outcome(b"earlier")]
    );
    let pulled = pull(&mut rig, &mut peer);
    assert_eq!(ids(&pulled), ["parent"]);
    // Two of the five attempts failed before the import.
    call(&mut rig, &mut peer, fail("parent", pulled[0].token)).expect("failure report refused");
    assert_eq!(get(&mut rig, &mut peer, "parent").job.attempts, 3);
    let retry = JobRequest::RetryDlq {
        queue: name("q"),
        id: Some("dead".into()),
        filter: DlqFilter::default(),
        max: 1,
    };
    assert!(matches!(call(&mut rig, &mut peer, retry), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "dead"), Some(JobState::Waiting));
    assert_replay_matches(&mut rig);
}

#[test]
fn imported_parent_is_ready_if_its_child_completed_locally() {
    let (mut rig, mut peer) = setup();
    restore(&mut rig, &mut peer, vec![imported("child", JobPhase::Queued)]);
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("child", token)])).expect("ack failed");
    let mut parent = imported("parent", JobPhase::Dependent);
    parent.needs = vec![dependency("child")];
    restore(&mut rig, &mut peer, vec![parent]);
    assert_eq!(state(&mut rig, &mut peer, "parent"), Some(JobState::Waiting));
    assert_replay_matches(&mut rig);
}

#[test]
fn imported_job_does_not_take_a_held_key() {
    let (mut rig, mut peer) = setup();
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    let mut local = new_job("own");
    local.options.unique = Some(unique.clone());
    push(&mut rig, &mut peer, vec![local]);
    let mut second = imported("second", JobPhase::Queued);
    second.job.options.unique = Some(unique);
    assert_eq!(restore(&mut rig, &mut peer, vec![second]), [0; 0]);
    let holder = call(&mut rig, &mut peer, JobRequest::FindDeduplicationKey(name("q"), "k".into()));
    assert!(matches!(holder, Ok(JobReply::DeduplicationKeyOwner(Some(id))) if &*id == "own"));
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["own", "second"]);
}

#[test]
fn import_is_atomic_and_trims_long_histories() {
    let (mut rig, mut peer) = setup();
    let mut oversized = imported("greedy", JobPhase::Dependent);
    oversized.needs = (0..=JOB_DEPENDENCIES_MAX).map(|n| dependency(&n.to_string())).collect();
    let refused =
        call(&mut rig, &mut peer, JobRequest::Restore(vec![imported("a", JobPhase::Queued), oversized]));
    assert!(refused.is_err());
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    let mut long = imported("long", JobPhase::Queued);
    long.job.steps = (0..30).map(|at_ms| step(JobState::Waiting, at_ms)).collect();
    restore(&mut rig, &mut peer, vec![long]);
    let steps = get(&mut rig, &mut peer, "long").job.steps;
    assert_eq!((steps.len(), steps[0].at_ms), (JOB_STEPS_MAX, 10), "the newest steps are retained");
}

fn schedule(id: &str, next_ms: u64, skips_missed: bool) -> Schedule {
    let spec = NewSchedule {
        queue: name("q"),
        frame: frame("tick"),
        delay_ms: 0,
        options: options(),
        timing: Timing::Every(100_000),
        runs_max: None,
        skips_missed,
        needs_worker: false,
    };
    Schedule { name: id.into(), what: spec, number: 77, next_ms, runs: 5 }
}

#[test]
fn schedules_keep_their_next_time_and_count() {
    let (mut rig, mut peer) = setup();
    let restore = |rig: &mut Rig, peer: &mut Peer, schedule: Schedule| {
        matches!(call(rig, peer, JobRequest::RestoreSchedule(Box::new(schedule))),
            Ok(JobReply::Ignored(skipped)) if skipped.is_empty())
    };
    assert!(restore(&mut rig, &mut peer, schedule("later", START_MS + 30_000, true)));
    assert!(restore(&mut rig, &mut peer, schedule("missed", START_MS - 250_000, true)));
    assert!(restore(&mut rig, &mut peer, schedule("caught up", START_MS - 250_000, false)));
    assert!(!restore(&mut rig, &mut peer, schedule("later", 5, true)), "the name exists");
    rig.wait(1);
    rig.run_until_idle();
    (rig, peer) = restart(rig);
    let Ok(JobReply::Schedules(stored)) = call(&mut rig, &mut peer, JobRequest::Schedules(None)) else {
        panic!("expected a list of schedules");
    };
    let stored: Vec<_> =
        stored.iter().map(|schedule| (&*schedule.name, schedule.next_ms - START_MS, schedule.runs)).collect();
    assert_eq!(stored, [("later", 30_000, 5), ("missed", 50_000, 5), ("caught up", 50_000, 6)]);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "missed runs are coalesced");
    assert_replay_matches(&mut rig);
}

#[test]
fn only_the_newest_50000_completed_jobs_are_retained() {
    let (mut rig, mut peer) = setup();
    for first in (0..JOBS_COMPLETED_MAX).step_by(1000) {
        let done = |n: usize| {
            let mut done = imported(&n.to_string(), JobPhase::Completed);
            done.job.finished_ms = Some(700_500 + n as u64);
            done
        };
        restore(&mut rig, &mut peer, (first..first + 1000).map(done).collect());
    }
    assert_eq!(counts(&mut rig, &mut peer).completed, JOBS_COMPLETED_MAX as u64);
    assert!(state(&mut rig, &mut peer, "0").is_some());
    push(&mut rig, &mut peer, vec![new_job("one more")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack("one more", token)])).expect("ack failed");
    assert_eq!(counts(&mut rig, &mut peer).completed, JOBS_COMPLETED_MAX as u64);
    let exists = ["0", "1", "one more"].map(|id| state(&mut rig, &mut peer, id).is_some());
    assert_eq!(exists, [false, true, true], "the oldest job was evicted");
}
