//! Restarts after the system clock has stepped forward.
//!
//! Broker time does not follow a step of the system clock. The shard logs the offset between the two, so that
//! a restart can tell a step from downtime.

use super::jobs;
use super::rig::{Rig, frame, info, message, name, queue};
use crate::clock::{ClockOffset, Now};
use crate::types::definition::QueueProperties;
use crate::types::job::JobState;
use crate::types::request::{NewJob, Publish};

const STEP_MS: u64 = 365 * 86_400_000;
const TTL_MS: u64 = 60_000;

/// Steps the system clock forward, and then stores a message with a TTL, a topic event and a delayed job.
fn stepped_rig() -> Rig {
    let mut rig = Rig::new();
    rig.shard.set_clock_offset(rig.now, ClockOffset(-STEP_MS.cast_signed()));
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("ttl", QueueProperties::default())).expect("declare failed");
    rig.put(&mut peer, Publish { ttl_ms: Some(TTL_MS), ..message("ttl", "message") });
    let event = Publish::new(name(crate::AMQ_TOPIC), name("topic"), frame("event"));
    rig.put(&mut peer, Publish { create_topic: true, ..event });
    jobs::push(&mut rig, &mut peer, vec![NewJob { delay_ms: TTL_MS, ..jobs::new_job("job") }]);
    rig
}

/// Restarts with a system clock that is `ahead_ms` later than the last broker time.
fn restart(rig: &Rig, ahead_ms: u64) -> Rig {
    Rig::on(&rig.store, Now { wall_ms: rig.now.wall_ms + ahead_ms, mono_ms: 10 })
}

/// Asserts that the message from `stepped_rig` expires, and its job becomes ready, in exactly `remaining_ms`.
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
