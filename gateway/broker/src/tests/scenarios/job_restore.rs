//! Jobs and schedules from another store: they stand here as they stood there, over a restart too, and go on from there.

use bytes::Bytes;

use super::jobs::{ack, ask, check, counts, fail, get, ids, new, pull, push, started, state, terms};
use super::rig::{Peer, Rig, frame, name};
use crate::limits::{JOB_NEEDS_MAX, JOB_STEPS_MAX, JOBS_COMPLETED_MAX};
use crate::schedule::{NewSchedule, Schedule, Timing};
use crate::types::flow::{ChildDeath, ChildOutcome};
use crate::types::job::{
    Job, JobFailure, JobLogLine, JobPhase, JobReason, JobState, JobStep, JobTerms, JobUnique,
};
use crate::types::request::{DeadFilter, JobReply, JobRequest, RestoredJob, RestoredNeed};

/// Test times begin there.
const BEGIN_MS: u64 = 1_000_000;

fn step(state: JobState, at_ms: u64) -> JobStep {
    JobStep { state, at_ms, error: None, attempt: None }
}

/// A job with something in every field that its phase has.
fn stood(id: &str, phase: JobPhase) -> RestoredJob {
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
        is_passing: false,
        terms: JobTerms { max_attempts: 5, ..terms() },
        created_ms: 600_000,
        run_ms: 600_000,
        started_ms: has_ended.then_some(700_000),
        finished_ms: has_ended.then_some(700_500),
        attempts: 2,
        stalls: 1,
        revivals: 1,
        revived_ms: Some(650_000),
        heartbeat_ms: 700_100,
        progress: 40.0,
        progress_message: Some("almost".into()),
        stack: Some(vec!["line".into()]),
        result: (phase == JobPhase::Completed).then(|| Bytes::from_static(b"result")),
        steps: vec![step(JobState::Waiting, 600_000)],
        failures: vec![failure],
        logs: vec![JobLogLine { at_ms: 700_001, level: 1, text: "hm".into() }],
    };
    let (group, parent) = (None, None);
    RestoredJob { job, frame: frame(id), group, parent, on_death: ChildDeath::Unheard, needs: Vec::new() }
}

fn need(id: &str) -> RestoredNeed {
    RestoredNeed { id: id.into(), is_child: true, is_awaited: true, is_over: false, end: None }
}

/// Places of those that were known.
fn restore(rig: &mut Rig, peer: &mut Peer, jobs: Vec<RestoredJob>) -> Vec<usize> {
    match ask(rig, peer, JobRequest::Restore(jobs)) {
        Ok(JobReply::Ignored(known)) => known,
        other => panic!("{other:?}"),
    }
}

fn restarted(rig: Rig) -> (Rig, Peer) {
    let (store, now) = (rig.store.clone(), rig.now);
    drop(rig);
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

#[test]
fn jobs_of_every_phase_stand_as_they_stood_and_once() {
    let (mut rig, mut peer) = started();
    let mut delayed = stood("delayed", JobPhase::Queued);
    delayed.job.run_ms = BEGIN_MS + 60_000;
    let mut dependent = stood("dependent", JobPhase::Dependent);
    dependent.needs = vec![need("waiting")];
    let all = vec![
        stood("waiting", JobPhase::Queued),
        delayed,
        stood("completed", JobPhase::Completed),
        stood("dead", JobPhase::Failed),
        dependent,
    ];
    assert_eq!(restore(&mut rig, &mut peer, all.clone()), [0; 0]);
    check(&mut rig);
    for _ in 0..2 {
        let now = counts(&mut rig, &mut peer);
        assert_eq!((now.waiting, now.delayed, now.active), (1, 1, 0));
        assert_eq!((now.completed, now.failed, now.dependent), (1, 1, 1));
        for stood in &all {
            let found = get(&mut rig, &mut peer, &stood.job.id);
            assert_eq!((&found.job, &found.frame), (&stood.job, &stood.frame));
        }
        let before = rig.hashes();
        assert_eq!(restore(&mut rig, &mut peer, all.clone()), [0, 1, 2, 3, 4], "all are known");
        assert_eq!(rig.hashes(), before, "nothing was written");
        (rig, peer) = restarted(rig);
    }
}

#[test]
fn restored_jobs_go_on_from_where_they_were() {
    let (mut rig, mut peer) = started();
    let mut last = stood("last", JobPhase::Queued);
    last.job.attempts = 4;
    let mut parent = stood("parent", JobPhase::Dependent);
    let end = Some((name("q"), ChildOutcome::Result(Bytes::from_static(b"earlier"))));
    parent.needs = vec![need("last"), RestoredNeed { is_over: true, end, ..need("gone") }];
    let mut child = stood("dead", JobPhase::Failed);
    child.parent = Some(("parent".into(), Some(name("q"))));
    assert_eq!(restore(&mut rig, &mut peer, vec![parent, last, child]), [0; 0]);
    (rig, peer) = restarted(rig);
    let taken = pull(&mut rig, &mut peer);
    assert_eq!(ids(&taken), ["last"], "the parent waits for it");
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("last", taken[0].token)])).expect("acked");
    let Ok(JobReply::Children(ends)) = ask(&mut rig, &mut peer, JobRequest::Children("parent".into())) else {
        panic!("an answer");
    };
    let outcome = |text: &'static [u8]| ChildOutcome::Result(Bytes::from_static(text));
    assert_eq!(
        ends.iter().map(|end| &end.outcome).collect::<Vec<_>>(),
        [&outcome(b"result"), &outcome(b"earlier")]
    );
    let taken = pull(&mut rig, &mut peer);
    assert_eq!(ids(&taken), ["parent"]);
    // of five attempts two have failed
    ask(&mut rig, &mut peer, fail("parent", taken[0].token)).expect("failed");
    assert_eq!(get(&mut rig, &mut peer, "parent").job.attempts, 3);
    let retry = JobRequest::RetryDead {
        queue: name("q"),
        id: Some("dead".into()),
        filter: DeadFilter::default(),
        max: 1,
    };
    assert!(matches!(ask(&mut rig, &mut peer, retry), Ok(JobReply::Count(1))));
    assert_eq!(state(&mut rig, &mut peer, "dead"), Some(JobState::Waiting));
    check(&mut rig);
}

#[test]
fn parent_that_comes_after_its_child_was_done_here_is_ready() {
    let (mut rig, mut peer) = started();
    restore(&mut rig, &mut peer, vec![stood("child", JobPhase::Queued)]);
    let token = pull(&mut rig, &mut peer)[0].token;
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("child", token)])).expect("acked");
    let mut parent = stood("parent", JobPhase::Dependent);
    parent.needs = vec![need("child")];
    restore(&mut rig, &mut peer, vec![parent]);
    assert_eq!(state(&mut rig, &mut peer, "parent"), Some(JobState::Waiting));
    check(&mut rig);
}

#[test]
fn key_stays_with_whoever_has_it_here() {
    let (mut rig, mut peer) = started();
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    let mut own = new("own");
    own.terms.unique = Some(unique.clone());
    push(&mut rig, &mut peer, vec![own]);
    let mut second = stood("second", JobPhase::Queued);
    second.job.terms.unique = Some(unique);
    assert_eq!(restore(&mut rig, &mut peer, vec![second]), [0; 0]);
    let holder = ask(&mut rig, &mut peer, JobRequest::KeyHolder(name("q"), "k".into()));
    assert!(matches!(holder, Ok(JobReply::Holder(Some(id))) if &*id == "own"));
    assert_eq!(ids(&pull(&mut rig, &mut peer)), ["own", "second"]);
}

#[test]
fn refused_batch_leaves_nothing_and_long_lists_are_cut() {
    let (mut rig, mut peer) = started();
    let mut greedy = stood("greedy", JobPhase::Dependent);
    greedy.needs = (0..=JOB_NEEDS_MAX).map(|n| need(&n.to_string())).collect();
    let refused = ask(&mut rig, &mut peer, JobRequest::Restore(vec![stood("a", JobPhase::Queued), greedy]));
    assert!(refused.is_err());
    assert_eq!(state(&mut rig, &mut peer, "a"), None);
    let mut long = stood("long", JobPhase::Queued);
    long.job.steps = (0..30).map(|at_ms| step(JobState::Waiting, at_ms)).collect();
    restore(&mut rig, &mut peer, vec![long]);
    let steps = get(&mut rig, &mut peer, "long").job.steps;
    assert_eq!((steps.len(), steps[0].at_ms), (JOB_STEPS_MAX, 10), "the newest stay");
}

fn schedule(id: &str, next_ms: u64, skips_missed: bool) -> Schedule {
    let what = NewSchedule {
        queue: name("q"),
        frame: frame("tick"),
        delay_ms: 0,
        terms: terms(),
        timing: Timing::Every(100_000),
        runs_max: None,
        skips_missed,
        needs_worker: false,
    };
    Schedule { name: id.into(), what, number: 77, next_ms, runs: 5 }
}

#[test]
fn schedules_keep_their_next_time_and_count() {
    let (mut rig, mut peer) = started();
    let restore = |rig: &mut Rig, peer: &mut Peer, one: Schedule| {
        matches!(ask(rig, peer, JobRequest::RestoreSchedule(Box::new(one))),
            Ok(JobReply::Ignored(known)) if known.is_empty())
    };
    assert!(restore(&mut rig, &mut peer, schedule("later", BEGIN_MS + 30_000, true)));
    assert!(restore(&mut rig, &mut peer, schedule("missed", BEGIN_MS - 250_000, true)));
    assert!(restore(&mut rig, &mut peer, schedule("made up for", BEGIN_MS - 250_000, false)));
    assert!(!restore(&mut rig, &mut peer, schedule("later", 5, true)), "its name is known");
    rig.wait(1);
    rig.settle();
    (rig, peer) = restarted(rig);
    let Ok(JobReply::Schedules(found)) = ask(&mut rig, &mut peer, JobRequest::Schedules(None)) else {
        panic!("schedules");
    };
    let found: Vec<_> = found.iter().map(|one| (&*one.name, one.next_ms - BEGIN_MS, one.runs)).collect();
    assert_eq!(found, [("later", 30_000, 5), ("missed", 50_000, 5), ("made up for", 50_000, 6)]);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "one job for all that was missed");
    check(&mut rig);
}

#[test]
fn of_completed_jobs_the_newest_50000_are_kept() {
    let (mut rig, mut peer) = started();
    for first in (0..JOBS_COMPLETED_MAX).step_by(1000) {
        let done = |n: usize| {
            let mut done = stood(&n.to_string(), JobPhase::Completed);
            done.job.finished_ms = Some(700_500 + n as u64);
            done
        };
        restore(&mut rig, &mut peer, (first..first + 1000).map(done).collect());
    }
    assert_eq!(counts(&mut rig, &mut peer).completed, JOBS_COMPLETED_MAX as u64);
    assert!(state(&mut rig, &mut peer, "0").is_some());
    push(&mut rig, &mut peer, vec![new("one more")]);
    let token = pull(&mut rig, &mut peer)[0].token;
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack("one more", token)])).expect("acked");
    assert_eq!(counts(&mut rig, &mut peer).completed, JOBS_COMPLETED_MAX as u64);
    let there = ["0", "1", "one more"].map(|id| state(&mut rig, &mut peer, id).is_some());
    assert_eq!(there, [false, true, true], "the oldest has gone");
}
