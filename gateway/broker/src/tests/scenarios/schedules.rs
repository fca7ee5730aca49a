//! Schedules run exactly once per due time, never early, even across crashes. Missed runs follow the
//! schedule's policy.

use super::jobs::{assert_replay_matches, call, counts, ids, options, pull, setup};
use super::rig::{Peer, Rig, frame, name};
use crate::clock::ClockOffset;
use crate::limits::SCHEDULE_CHECK_MS;
use crate::schedule::{NewSchedule, PatternError, Schedule, Timing};
use crate::shard::log::recovery::load_pages;
use crate::state::Export;
use crate::tests::rng::TestRng;
use crate::types::error::BrokerError;
use crate::types::job::{JobOptions, JobUnique};
use crate::types::request::{JobAck, JobError, JobReply, JobRequest, JobWorker, Request};

/// The wall time at which each test starts: 1970-01-01T00:16:40Z.
const START_MS: u64 = 1_000_000;

fn every(ms: u64) -> NewSchedule {
    NewSchedule {
        queue: name("q"),
        frame: frame("tick"),
        delay_ms: 0,
        options: options(),
        timing: Timing::Every(ms),
        runs_max: None,
        skips_missed: true,
        needs_worker: false,
    }
}

fn pattern(text: &str) -> Timing {
    Timing::pattern(text, Some("UTC"))
}

fn request(id: &str, spec: NewSchedule, at_once: bool) -> JobRequest {
    JobRequest::Schedule { name: id.into(), what: Box::new(spec), at_once }
}

/// Creates or replaces a schedule, and returns it as stored.
fn upsert(rig: &mut Rig, peer: &mut Peer, id: &str, spec: NewSchedule) -> Schedule {
    match call(rig, peer, request(id, spec, false)) {
        Ok(JobReply::Schedules(created)) => (*created[0]).clone(),
        other => panic!("unexpected result: {other:?}"),
    }
}

fn find_schedule(rig: &mut Rig, peer: &mut Peer, id: &str) -> Option<Schedule> {
    match call(rig, peer, JobRequest::Schedules(Some(id.into()))) {
        Ok(JobReply::Schedules(schedules)) => schedules.first().map(|schedule| (**schedule).clone()),
        other => panic!("unexpected result: {other:?}"),
    }
}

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

fn wait(rig: &mut Rig, ms: u64) {
    rig.wait(ms);
    rig.run_until_idle();
}

#[test]
fn each_run_happens_exactly_once_across_kills_and_power_cuts() {
    for seed in 1..=20_u64 {
        let mut rng = TestRng::new(seed);
        let (mut rig, mut peer) = setup();
        upsert(&mut rig, &mut peer, "interval", every(1000));
        upsert(&mut rig, &mut peer, "pattern", NewSchedule { timing: pattern("*/3 * * * * *"), ..every(1) });
        for _ in 0..150 {
            rig.wait(rng.below(300));
            match rng.below(8) {
                // Leave a block in flight.
                0 => rig.pass(),
                1 => {
                    rig.pass();
                    rig.store.cut_unsynced();
                    (rig, peer) = kill_and_restart(rig, rng.below(200));
                }
                2 => (rig, peer) = kill_and_restart(rig, rng.below(200)),
                _ => {}
            }
            rig.run_until_idle();
            let elapsed_ms = rig.now.wall_ms - START_MS;
            // The pattern first matches two seconds after the start.
            let due = elapsed_ms / 1000 + (elapsed_ms + 1000) / 3000;
            assert_eq!(counts(&mut rig, &mut peer).waiting, due, "seed {seed}, {elapsed_ms} ms");
        }
        assert_replay_matches(&mut rig);
        let runs = ["interval", "pattern"]
            .map(|id| find_schedule(&mut rig, &mut peer, id).expect("no schedule").runs);
        assert_eq!(runs.iter().sum::<u64>(), counts(&mut rig, &mut peer).waiting);
    }
}

#[test]
fn missed_runs_are_skipped_or_coalesced() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "skips", every(60_000));
    upsert(&mut rig, &mut peer, "catches up", NewSchedule { skips_missed: false, ..every(60_000) });
    let (mut rig, mut peer) = kill_and_restart(rig, 400_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "six missed runs coalesce into one");
    let next = ["skips", "catches up"]
        .map(|id| find_schedule(&mut rig, &mut peer, id).expect("no schedule").next_ms);
    assert_eq!(next, [START_MS + 420_000; 2], "runs do not drift");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 3);
    assert_replay_matches(&mut rig);
    let (mut rig, mut peer) = kill_and_restart(rig, 70_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 5, "ten seconds late is not missed");
}

#[test]
fn replaced_schedule_keeps_its_run_count_and_next_time() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "s", every(1000));
    wait(&mut rig, 1500);
    let same = upsert(&mut rig, &mut peer, "s", NewSchedule { delay_ms: 5, ..every(1000) });
    assert_eq!((same.runs, same.next_ms, same.what.delay_ms), (1, START_MS + 2000, 5));
    let other = call(&mut rig, &mut peer, request("s", every(5000), true)).expect("create failed");
    assert!(matches!(other, JobReply::Schedules(s) if s[0].next_ms == START_MS + 6500 && s[0].runs == 1));
    wait(&mut rig, 4999);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "the old timing no longer applies");
    wait(&mut rig, 1);
    assert_eq!(counts(&mut rig, &mut peer).waiting + counts(&mut rig, &mut peer).delayed, 2);
    assert_replay_matches(&mut rig);
}

#[test]
fn schedule_can_start_immediately_and_ends_after_its_last_run() {
    let (mut rig, mut peer) = setup();
    let twice = NewSchedule { runs_max: Some(2), ..every(1000) };
    call(&mut rig, &mut peer, request("s", twice, true)).expect("create failed");
    rig.run_until_idle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    wait(&mut rig, 1000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 2);
    assert_eq!(find_schedule(&mut rig, &mut peer, "s"), None);
    wait(&mut rig, 5000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 2);
    assert_replay_matches(&mut rig);
}

#[test]
fn removed_schedule_creates_no_jobs() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "s", every(1000));
    wait(&mut rig, 1000);
    let removed = call(&mut rig, &mut peer, JobRequest::DeleteSchedule("s".into())).expect("removal failed");
    assert!(matches!(removed, JobReply::Count(1)));
    let repeated =
        call(&mut rig, &mut peer, JobRequest::DeleteSchedule("s".into())).expect("unschedule failed");
    assert!(matches!(repeated, JobReply::Count(0)));
    let (mut rig, mut peer) = kill_and_restart(rig, 5000);
    wait(&mut rig, 5000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
}

#[test]
fn run_creates_no_job_while_the_previous_job_holds_the_key() {
    let (mut rig, mut peer) = setup();
    let unique = JobUnique { key: "k".into(), until_ms: None, ttl_ms: None, extend: false, replace: false };
    let exclusive = JobOptions { unique: Some(unique), ..options() };
    upsert(&mut rig, &mut peer, "s", NewSchedule { options: exclusive, ..every(1000) });
    wait(&mut rig, 1000);
    wait(&mut rig, 1000);
    let jobs = pull(&mut rig, &mut peer);
    wait(&mut rig, 1000);
    assert!(pull(&mut rig, &mut peer).is_empty(), "the previous job is still active");
    let ack = JobAck { id: jobs[0].job.id.clone(), token: jobs[0].token, result: None, remove: None };
    call(&mut rig, &mut peer, JobRequest::Ack(vec![ack])).expect("ack failed");
    wait(&mut rig, 1000);
    assert_eq!(pull(&mut rig, &mut peer).len(), 1);
    assert_eq!(
        find_schedule(&mut rig, &mut peer, "s").expect("no schedule").runs,
        2,
        "skipped runs do not count"
    );
    assert_replay_matches(&mut rig);
}

#[test]
fn schedule_that_needs_a_worker_waits_for_one() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "s", NewSchedule { needs_worker: true, ..every(20_000) });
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
    call(&mut rig, &mut peer, JobRequest::Register(worker("other"))).expect("register failed");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 0);
    call(&mut rig, &mut peer, JobRequest::Register(worker("q"))).expect("register failed");
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
    wait(&mut rig, 20_000);
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "no heartbeat for 30 seconds");
    assert_eq!(find_schedule(&mut rig, &mut peer, "s").expect("no schedule").runs, 1);
}

#[test]
fn simultaneous_runs_are_spread_over_several_passes() {
    let (mut rig, mut peer) = setup();
    let requests = (0..3000).map(|n| request(&format!("s{n}"), every(1000), false));
    let requests = requests.map(|request| Request::Job(Box::new(request))).collect();
    rig.send(&mut peer, requests);
    rig.run_until_idle();
    rig.wait(1000);
    let mut passes = 0;
    while rig.shard.logged().queues().map(|queue| queue.count).sum::<u64>() < 3000 {
        rig.pass();
        rig.wait(1);
        passes += 1;
        rig.store.release(usize::MAX);
    }
    assert_eq!(passes, 3, "one batch per pass");
    rig.run_until_idle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 3000);
}

#[test]
fn schedule_runs_after_the_clock_jumps_forward() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "s", every(3_600_000));
    rig.now.wall_ms += 3_600_000;
    rig.now.mono_ms += SCHEDULE_CHECK_MS;
    rig.run_until_idle();
    assert_eq!(counts(&mut rig, &mut peer).waiting, 1);
}

#[test]
fn snapshot_preserves_schedules() {
    let (mut rig, mut peer) = setup();
    upsert(&mut rig, &mut peer, "a", every(1000));
    let weekdays = NewSchedule {
        timing: pattern("0 9 * * 1-5"),
        runs_max: Some(7),
        skips_missed: false,
        needs_worker: true,
        options: JobOptions { priority: -3, remove_on_fail: true, newest_first: true, ..options() },
        ..every(1)
    };
    upsert(&mut rig, &mut peer, "b", weekdays);
    let local_daily = Timing::pattern("@daily", None);
    upsert(&mut rig, &mut peer, "c", NewSchedule { timing: local_daily, ..every(1) });
    wait(&mut rig, 1000);
    assert_replay_matches(&mut rig);
    let state = rig.shard.logged();
    let loaded = load_pages(Export::new(state.freeze(), 0)).expect("invalid snapshot");
    assert_eq!(loaded.state.content_hash(), state.content_hash());
    assert_eq!(loaded.state.schedules.in_vhost(&name("/")), state.schedules.in_vhost(&name("/")));
    assert_eq!(ids(&pull(&mut rig, &mut peer)).len(), 1);
}

#[test]
fn invalid_or_oversized_schedule_is_refused() {
    let (mut rig, mut peer) = setup();
    let mut refusal =
        |id: &str, spec: NewSchedule| call(&mut rig, &mut peer, request(id, spec, false)).expect_err(id);
    let february_30 = NewSchedule { timing: pattern("0 0 30 2 *"), ..every(1) };
    assert_eq!(refusal("s", february_30), BrokerError::Job(JobError::Pattern(PatternError::Never)));
    let invalid_field = BrokerError::Job(JobError::Pattern(PatternError::Field));
    assert_eq!(refusal("s", every(0)), invalid_field);
    assert!(matches!(refusal(&"n".repeat(1025), every(1)), BrokerError::Limit { .. }));
    let large = NewSchedule { frame: frame(&"x".repeat(70_000)), ..every(1) };
    assert!(matches!(refusal("s", large), BrokerError::Limit { .. }));
    assert_eq!(find_schedule(&mut rig, &mut peer, "s"), None);
}

#[test]
fn patterns_follow_a_clock_step_and_intervals_ignore_it() {
    // Each case is a clock step and the time until the next run. The test starts 20 s before a full minute.
    for (step_ms, wait_ms) in [(5000, 15_000), (-45_000, 65_000), (-605_000, 25_000)] {
        let (mut rig, mut peer) = setup();
        upsert(&mut rig, &mut peer, "interval", every(100_000));
        upsert(&mut rig, &mut peer, "minute", NewSchedule { timing: pattern("* * * * *"), ..every(1) });
        rig.shard.set_clock_offset(rig.now, ClockOffset(-step_ms));
        wait(&mut rig, wait_ms - 1);
        assert_eq!(counts(&mut rig, &mut peer).waiting, 0, "{step_ms}");
        wait(&mut rig, 1);
        assert_eq!(counts(&mut rig, &mut peer).waiting, 1, "{step_ms}");
        assert_eq!(
            find_schedule(&mut rig, &mut peer, "minute").unwrap().next_ms,
            START_MS + wait_ms + 60_000
        );
        assert_eq!(find_schedule(&mut rig, &mut peer, "interval").unwrap().next_ms, START_MS + 100_000);
        assert_replay_matches(&mut rig);
    }
}
