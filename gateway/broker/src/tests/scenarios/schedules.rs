//! Schedules: no time comes early, twice or never, whatever moment the process is killed in; what was missed is as the schedule says.

use super::jobs::{ask, check, counts, ids, pull, started, terms};
use super::rig::{Peer, Rig, frame, name};
use crate::schedule::{NewSchedule, PatternError, Schedule, Timing};
use crate::shard::ClockOffset;
use crate::types::error::BrokerError;
use crate::types::job::{JobTerms, JobUnique};
use crate::types::request::{JobAck, JobError, JobReply, JobRequest, JobWorker};

/// Test times begin there: 1970-01-01T00:16:40Z.
const BEGIN_MS: u64 = 1_000_000;

fn every(ms: u64) -> NewSchedule {
    NewSchedule {
        queue: name("q"),
        frame: frame("tick"),
        delay_ms: 0,
        terms: terms(),
        timing: Timing::Every(ms),
        runs_max: None,
        skips_missed: true,
        needs_worker: false,
    }
}

fn pattern(text: &str) -> Timing {
    Timing::Pattern { text: text.into(), zone: Some("UTC".into()) }
}

fn request(id: &str, what: NewSchedule, at_once: bool) -> JobRequest {
    JobRequest::Schedule { name: id.into(), what: Box::new(what), at_once }
}

fn make(rig: &mut Rig, peer: &mut Peer, id: &str, what: NewSchedule) -> Schedule {
    match ask(rig, peer, request(id, what, false)) {
        Ok(JobReply::Schedules(made)) => (*made[0]).clone(),
        other => panic!("{other:?}"),
    }
}

fn known(rig: &mut Rig, peer: &mut Peer, id: &str) -> Option<Schedule> {
    match ask(rig, peer, JobRequest::Schedules(Some(id.into()))) {
        Ok(JobReply::Schedules(found)) => found.first().map(|schedule| (**schedule).clone()),
        other => panic!("{other:?}"),
    }
}

/// The process dies, and is there again so many ms later.
fn killed(rig: Rig, after_ms: u64) -> (Rig, Peer) {
    let (store, mut now) = (rig.store.clone(), rig.now);
    drop(rig);
    (now.wall_ms, now.mono_ms) = (now.wall_ms + after_ms, 10);
    let mut rig = Rig::on(&store, now);
    let peer = rig.connect();
    (rig, peer)
}

fn wait(rig: &mut Rig, ms: u64) {
    rig.wait(ms);
    rig.settle();
}

#[test]
fn no_time_comes_early_or_twice_or_never_across_kills_and_power_cuts() {
    for seed in 1..=20_u64 {
        let mut chance = seed;
        let mut below = |max: u64| {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (chance >> 33) % max
        };
        let (mut rig, mut peer) = started();
        make(&mut rig, &mut peer, "interval", every(1000));
        make(&mut rig, &mut peer, "pattern", NewSchedule { timing: pattern("*/3 * * * * *"), ..every(1) });
        for _ in 0..150 {
            rig.wait(below(300));
            match below(8) {
                // something is under way, and not durable
                0 => rig.pass(),
                1 => {
                    rig.pass();
                    rig.store.cut_unsynced();
                    (rig, peer) = killed(rig, below(200));
                }
                2 => (rig, peer) = killed(rig, below(200)),
                _ => {}
            }
            rig.settle();
            let passed_ms = rig.now.wall_ms - BEGIN_MS;
            // the first time of the pattern is 2 seconds away
            let due = passed_ms / 1000 + (passed_ms + 1000) / 3000;
            assert_eq!(counts(&mut rig, &mut peer).waiting, due, "seed {seed}, {passed_ms} ms");
        }
        check(&mut rig);
        let runs = ["interval", "pattern"].map(|id| known(&mut rig, &mut peer, id).expect("there").runs);
        assert_eq!(runs.iter().sum::<u64>(), counts(&mut rig, &mut peer).waiting);
    }
}

#[test]
fn times_that_were_missed_make_no_job_or_one() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "skips", every(60_000));
    make(&mut rig, &mut peer, "catches up", NewSchedule { skips_missed: false, ..every(60_000) });
    let (mut rig, mut peer) = killed(rig, 400_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "one for all six that were missed");
    let next = ["skips", "catches up"].map(|id| known(&mut rig, &mut peer, id).expect("there").next_ms);
    assert_eq!(next, [BEGIN_MS + 420_000; 2], "the grid is kept");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 3);
    check(&mut rig);
    let (mut rig, mut peer) = killed(rig, 70_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 5, "ten seconds late is not missed");
}

#[test]
fn schedule_that_is_made_again_keeps_its_runs_and_its_next_time() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "s", every(1000));
    wait(&mut rig, 1500);
    let same = make(&mut rig, &mut peer, "s", NewSchedule { delay_ms: 5, ..every(1000) });
    assert_eq!((same.runs, same.next_ms, same.what.delay_ms), (1, BEGIN_MS + 2000, 5));
    let other = ask(&mut rig, &mut peer, request("s", every(5000), true)).expect("made");
    assert!(matches!(other, JobReply::Schedules(s) if s[0].next_ms == BEGIN_MS + 6500 && s[0].runs == 1));
    wait(&mut rig, 4999);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "nothing is left of the earlier clock");
    wait(&mut rig, 1);
    assert_eq!(counts(&mut rig, &mut peer).waiting + counts(&mut rig, &mut peer).delayed, 2);
    check(&mut rig);
}

#[test]
fn schedule_begins_at_once_when_it_is_asked_to_and_ends_after_its_last_run() {
    let (mut rig, mut peer) = started();
    let twice = NewSchedule { runs_max: Some(2), ..every(1000) };
    ask(&mut rig, &mut peer, request("s", twice, true)).expect("made");
    rig.settle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    wait(&mut rig, 1000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 2);
    assert_eq!(known(&mut rig, &mut peer, "s"), None);
    wait(&mut rig, 5000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 2);
    check(&mut rig);
}

#[test]
fn removed_schedule_makes_no_more_jobs() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "s", every(1000));
    wait(&mut rig, 1000);
    let gone = ask(&mut rig, &mut peer, JobRequest::Unschedule("s".into())).expect("gone");
    assert!(matches!(gone, JobReply::Count(1)));
    let again = ask(&mut rig, &mut peer, JobRequest::Unschedule("s".into())).expect("unknown");
    assert!(matches!(again, JobReply::Count(0)));
    let (mut rig, mut peer) = killed(rig, 5000);
    wait(&mut rig, 5000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
}

#[test]
fn time_at_which_the_last_job_still_holds_the_key_makes_none() {
    let (mut rig, mut peer) = started();
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    let alone = JobTerms { unique: Some(unique), ..terms() };
    make(&mut rig, &mut peer, "s", NewSchedule { terms: alone, ..every(1000) });
    wait(&mut rig, 1000);
    wait(&mut rig, 1000);
    let jobs = pull(&mut rig, &mut peer);
    wait(&mut rig, 1000);
    assert!(pull(&mut rig, &mut peer).is_empty(), "it is worked on");
    let ack = JobAck { id: jobs[0].job.id.clone(), token: jobs[0].token, result: None, remove: None };
    ask(&mut rig, &mut peer, JobRequest::Ack(vec![ack])).expect("completed");
    wait(&mut rig, 1000);
    assert_eq!(pull(&mut rig, &mut peer).len(), 1);
    assert_eq!(known(&mut rig, &mut peer, "s").expect("there").runs, 4);
    check(&mut rig);
}

#[test]
fn schedule_that_needs_a_worker_waits_for_one() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "s", NewSchedule { needs_worker: true, ..every(20_000) });
    wait(&mut rig, 20_000);
    let worker = |queue: &str| JobWorker {
        id: queue.into(),
        name: "w".into(),
        queues: vec![queue.into()],
        concurrency: 1,
        host: None,
        process: 0,
        since_ms: 0,
        seen_ms: 0,
        counts: [0; 3],
    };
    ask(&mut rig, &mut peer, JobRequest::Register(worker("other"))).expect("there");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 0);
    ask(&mut rig, &mut peer, JobRequest::Register(worker("q"))).expect("there");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "it was not heard for 30 seconds");
    assert_eq!(known(&mut rig, &mut peer, "s").expect("there").runs, 1);
}

#[test]
fn thousands_that_are_due_at_once_let_others_in_between() {
    let (mut rig, mut peer) = started();
    let requests = (0..3000).map(|n| request(&format!("s{n}"), every(1000), false));
    let requests = requests.map(|request| crate::types::request::Request::Job(Box::new(request))).collect();
    rig.send(&mut peer, requests);
    rig.settle();
    rig.wait(1000);
    let mut passes = 0;
    while rig.core.durable.queues().map(|queue| queue.count).sum::<u64>() < 3000 {
        rig.pass();
        rig.wait(1);
        passes += 1;
        rig.store.release(usize::MAX);
    }
    assert_eq!(passes, 3, "a slice in each");
    rig.settle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 3000);
}

#[test]
fn clock_that_was_set_forward_is_noticed() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "s", every(3_600_000));
    rig.now.wall_ms += 3_600_000;
    rig.now.mono_ms += crate::limits::SCHEDULE_LOOK_MS;
    rig.settle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
}

#[test]
fn snapshot_of_schedules_is_the_same_state() {
    let (mut rig, mut peer) = started();
    make(&mut rig, &mut peer, "a", every(1000));
    let zone = NewSchedule {
        timing: pattern("0 9 * * 1-5"),
        runs_max: Some(7),
        skips_missed: false,
        needs_worker: true,
        terms: JobTerms { priority: -3, remove_on_fail: true, newest_first: true, ..terms() },
        ..every(1)
    };
    make(&mut rig, &mut peer, "b", zone);
    let machine = Timing::Pattern { text: "@daily".into(), zone: None };
    make(&mut rig, &mut peer, "c", NewSchedule { timing: machine, ..every(1) });
    wait(&mut rig, 1000);
    check(&mut rig);
    let state = &rig.core.durable;
    let loaded = crate::shard::load::of_pages(crate::state::Export::new(state.freeze(), 0)).expect("pages");
    assert_eq!(loaded.state.content_hash(), state.content_hash());
    assert_eq!(loaded.state.schedules.of(&name("/")), state.schedules.of(&name("/")));
    assert_eq!(ids(&pull(&mut rig, &mut peer)).len(), 1);
}

#[test]
fn what_says_nothing_or_too_much_is_refused() {
    let (mut rig, mut peer) = started();
    let mut why =
        |id: &str, what: NewSchedule| ask(&mut rig, &mut peer, request(id, what, false)).expect_err(id);
    let bad = NewSchedule { timing: pattern("0 0 30 2 *"), ..every(1) };
    assert_eq!(why("s", bad), BrokerError::Job(JobError::Pattern(PatternError::Never)));
    let never = BrokerError::Job(JobError::Pattern(PatternError::Field));
    assert_eq!(why("s", every(0)), never);
    assert!(matches!(why(&"n".repeat(1025), every(1)), BrokerError::Limit { .. }));
    let large = NewSchedule { frame: frame(&"x".repeat(70_000)), ..every(1) };
    assert!(matches!(why("s", large), BrokerError::Limit { .. }));
    assert_eq!(known(&mut rig, &mut peer, "s"), None);
}

#[test]
fn patterns_follow_a_clock_step_and_intervals_ignore_it() {
    // (step, time until the next full minute runs), 20 s before a full minute
    for (step_ms, wait_ms) in [(5000, 15_000), (-45_000, 65_000), (-605_000, 25_000)] {
        let (mut rig, mut peer) = started();
        make(&mut rig, &mut peer, "interval", every(100_000));
        make(&mut rig, &mut peer, "minute", NewSchedule { timing: pattern("* * * * *"), ..every(1) });
        rig.core.clock_stepped(rig.now, ClockOffset(-step_ms));
        wait(&mut rig, wait_ms - 1);
        assert_eq!(counts(&mut rig, &mut peer).waiting, 0, "{step_ms}");
        wait(&mut rig, 1);
        assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "{step_ms}");
        assert_eq!(known(&mut rig, &mut peer, "minute").unwrap().next_ms, BEGIN_MS + wait_ms + 60_000);
        assert_eq!(known(&mut rig, &mut peer, "interval").unwrap().next_ms, BEGIN_MS + 100_000);
        check(&mut rig);
    }
}
