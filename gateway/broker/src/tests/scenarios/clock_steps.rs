//! Restarts after the system clock has stepped forward, and takeovers between owners whose clocks differ.
//!
//! Broker time does not follow a step of the system clock. The shard logs the offset between the two, so that
//! a restart can tell a step from downtime.

use super::jobs;
use super::rig::{Rig, frame, info, message, name, queue};
use crate::access::Principal;
use crate::clock::{ClockOffset, Now, system_time_ms};
use crate::destination::resolve_external;
use crate::schedule::Timing;
use crate::shared::Config;
use crate::types::definition::QueueProperties;
use crate::types::external::ExternalMessage;
use crate::types::job::{JobRepeat, JobState};
use crate::types::request::{JobRequest, NewJob, Publish, PublishKind};

const STEP_MS: u64 = 365 * 86_400_000;
const TTL_MS: u64 = 60_000;
const STEP: ClockOffset = ClockOffset(-STEP_MS.cast_signed());

/// Steps the system clock forward, and then stores deadlines.
fn stepped_rig() -> Rig {
    let mut rig = Rig::new();
    rig.shard.set_clock_offset(rig.now, STEP);
    with_deadlines(rig)
}

/// Stores a message with a TTL, a topic event and a delayed job.
fn with_deadlines(mut rig: Rig) -> Rig {
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("ttl", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, Publish { ttl_ms: Some(TTL_MS), ..message("ttl", "message") });
    let event = Publish::new(name(crate::AMQ_TOPIC), name("topic"), frame("event"));
    rig.put(&mut peer, Publish { kind: PublishKind::Topic, ..event });
    jobs::push(&mut rig, &mut peer, vec![NewJob { delay_ms: TTL_MS, ..jobs::new_job("job") }]);
    rig
}

/// Restarts with a system clock that is `ahead_ms` later than the last broker time.
fn restart(rig: &Rig, ahead_ms: u64) -> Rig {
    Rig::on(&rig.store, Now { wall_ms: rig.now.wall_ms + ahead_ms, mono_ms: 10 })
}

/// Asserts that the message from `with_deadlines` expires, and its job becomes ready, in exactly `remaining_ms`.
fn assert_deadlines_are_in(mut rig: Rig, remaining_ms: u64) {
    let mut peer = rig.connect();
    for (wait_ms, ready, state) in [(remaining_ms - 1, 1, JobState::Delayed), (1, 0, JobState::Waiting)] {
        rig.wait(wait_ms);
        rig.run_until_idle();
        assert_eq!(info(&mut rig, &mut peer, "ttl").ready, ready);
        assert_eq!(jobs::state(&mut rig, &mut peer, "job"), Some(state));
    }
    assert_eq!(jobs::get(&mut rig, &mut peer, "job").job.created_ms, rig.now.wall_ms - TTL_MS);
    assert_eq!(rig.shard.logged().topics().next().unwrap().count, 1, "retention removed the event");
    jobs::assert_replay_matches(&mut rig);
}

#[test]
fn restart_counts_downtime_but_not_an_earlier_step() {
    assert_deadlines_are_in(restart(&stepped_rig(), STEP_MS + 5000), TTL_MS - 5000);
}

#[test]
fn step_survives_a_snapshot_and_is_applied_once() {
    let mut rig = stepped_rig();
    rig.shard.start_snapshot();
    assert!(rig.shard.is_snapshot_running());
    rig.wait_for_snapshot();
    assert_deadlines_are_in(restart(&restart(&rig, STEP_MS), 5000), TTL_MS - 5000);
}

#[test]
fn step_that_is_undone_while_running_has_no_effect() {
    let mut rig = stepped_rig();
    rig.shard.set_clock_offset(rig.now, ClockOffset(0));
    rig.run_until_idle();
    assert_deadlines_are_in(restart(&rig, 5000), TTL_MS - 5000);
}

#[test]
fn step_that_is_undone_while_stopped_extends_deadlines_only_by_the_downtime() {
    assert_deadlines_are_in(restart(&stepped_rig(), 5000), TTL_MS);
}

/// Like `restart`, with a system clock that is `behind_ms` behind the store's.
fn restart_behind(rig: &Rig, ahead_ms: u64, behind_ms: u64) -> Rig {
    let now = Now { wall_ms: rig.now.wall_ms + ahead_ms, mono_ms: 10 };
    let mut rig = Rig::start_with_skew(rig.store.clone(), now, Config::default(), -behind_ms.cast_signed());
    rig.run_until_idle();
    rig
}

fn slow_rig() -> Rig {
    with_deadlines(restart_behind(&Rig::new(), 0, STEP_MS))
}

#[test]
fn deadlines_of_an_owner_whose_clock_is_behind_survive_a_takeover() {
    assert_deadlines_are_in(restart(&slow_rig(), STEP_MS + 5000), TTL_MS - 5000);
}

#[test]
fn lag_behind_the_store_is_made_up_once_whatever_the_system_clock_does() {
    for offset in [STEP, ClockOffset(3000)] {
        let mut rig = slow_rig();
        rig.shard.set_clock_offset(rig.now, offset);
        rig.run_until_idle();
        assert_deadlines_are_in(restart(&rig, STEP_MS + 5000), TTL_MS - 5000);
    }
}

#[test]
fn store_whose_clock_is_ahead_of_all_owners_moves_no_deadline() {
    // Two measurements of the same skew differ a little.
    assert_deadlines_are_in(restart_behind(&slow_rig(), 5000, STEP_MS - 20), TTL_MS - 5000);
}

/// Returns a shard that was taken over with a system clock that is ahead.
fn fast_rig() -> Rig {
    let mut rig = Rig::new();
    rig.shard.set_clock_offset(rig.now, STEP);
    rig.shared().calendar.start(STEP);
    rig
}

#[test]
fn job_timestamp_ignores_the_lead_at_a_takeover_but_follows_later_steps() {
    // The clock is ahead, is corrected, and then makes up for a pause of the machine.
    let mut rig = fast_rig();
    let mut peer = rig.connect();
    for (id, offset, paused_ms) in [("a", STEP, 0), ("b", ClockOffset(0), 0), ("c", ClockOffset(-9000), 9000)]
    {
        rig.shard.set_clock_offset(rig.now, offset);
        let job =
            NewJob { created_ms: Some(rig.now.wall_ms + paused_ms), delay_ms: TTL_MS, ..jobs::new_job(id) };
        jobs::push(&mut rig, &mut peer, vec![job]);
        assert_eq!(jobs::get(&mut rig, &mut peer, id).job.run_ms, rig.now.wall_ms + TTL_MS, "{id}");
    }
}

#[test]
fn lead_at_a_takeover_does_not_end_a_repeating_job_early() {
    let mut rig = fast_rig();
    let mut peer = rig.connect();
    let mut job = jobs::new_job("a");
    job.options.repeat = Some(Box::new(JobRepeat {
        timing: Timing::Every(1000),
        count: 0,
        max: None,
        from_ms: None,
        until_ms: Some(rig.now.wall_ms + TTL_MS),
        offset_ms: 0,
        last_ms: None,
        successor: None,
    }));
    jobs::push(&mut rig, &mut peer, vec![job]);
    let token = jobs::pull(&mut rig, &mut peer)[0].token;
    jobs::call(&mut rig, &mut peer, JobRequest::Ack(vec![jobs::ack("a", token)])).expect("ack failed");
    assert_eq!(jobs::counts(&mut rig, &mut peer).delayed, 1);
}

#[test]
fn lead_at_a_takeover_does_not_expire_the_record_of_an_engine() {
    let rig = fast_rig();
    let mut record = ExternalMessage::new(name("topic"), frame("event"));
    record.expires_at_ms = Some(system_time_ms() - STEP_MS + TTL_MS);
    let reader = Principal::unrestricted(name("reader"));
    let routed = resolve_external(rig.shared(), &reader, &name("/"), record).expect("routing failed");
    assert!(matches!(routed.publish.ttl_ms, Some(1..=TTL_MS)), "{:?}", routed.publish.ttl_ms);
}
