//! With many random deadlines, every message arrives exactly once, in the first pass after it is due.

use super::jobs::new_job;
use super::rig::{
    Peer, Rig, consumer, dead_letter_to, frame, info, message, name, queue, seq, settlement, text,
};
use crate::schedule::{NewSchedule, Timing};
use crate::tests::rng::TestRng;
use crate::types::definition::QueueProperties;
use crate::types::ids::Seq;
use crate::types::job::JobOptions;
use crate::types::request::{Consume, JobRequest, NewJob, Outcome, Publish, Request};

const MESSAGES: usize = 1500;

/// Advances time by a random amount and returns the previous time.
fn advance_randomly(rig: &mut Rig, rng: &mut TestRng) -> u64 {
    let before = rig.now.wall_ms;
    rig.wait(1 + rng.below(40));
    rig.run_until_idle();
    before
}

/// Returns the number and sequence number of each new delivery, asserting that it became due between `before`
/// and `now`. `due` has the due time of each outstanding message, by the number in its body.
fn take_due_deliveries(peer: &mut Peer, due: &mut [Option<u64>], before: u64, now: u64) -> Vec<(usize, Seq)> {
    let mut arrivals = Vec::new();
    for delivery in peer.deliveries() {
        let number: usize = text(&delivery).parse().expect("invalid number");
        let due_ms = due[number].take().expect("duplicate delivery");
        assert!(
            before < due_ms && due_ms <= now,
            "message {number} is due at {due_ms}, but arrived between {before} and {now}"
        );
        arrivals.push((number, seq(&delivery)));
    }
    arrivals
}

#[test]
fn publish_and_requeue_delays_are_exact() {
    let mut rig = Rig::new();
    let mut rng = TestRng::new(0x9e37_79b9);
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("q", QueueProperties::default())).expect("declare failed");
    rig.call(&mut peer, Request::Consume(consumer(1, "q", None))).expect("consume failed");
    let mut due: Vec<Option<u64>> = Vec::new();
    for number in 0..MESSAGES {
        let delay_ms = 1 + rng.below(2000);
        due.push(Some(rig.now.wall_ms + delay_ms));
        let publish = Publish { delay_ms, ..message("q", &number.to_string()) };
        rig.send(&mut peer, vec![Request::Publish(publish)]);
    }
    rig.run_until_idle();
    let mut requeued = vec![false; MESSAGES];
    let mut done = 0;
    while done < MESSAGES {
        let before = advance_randomly(&mut rig, &mut rng);
        let now = rig.now.wall_ms;
        for (number, seq) in take_due_deliveries(&mut peer, &mut due, before, now) {
            let outcome = if std::mem::replace(&mut requeued[number], true) {
                done += 1;
                Outcome::Ack
            } else {
                let delay_ms = 1 + rng.below(500);
                due[number] = Some(now + delay_ms);
                Outcome::Requeue { delay_ms }
            };
            rig.send(&mut peer, vec![Request::Settle(settlement(1, &[seq], outcome))]);
        }
        assert!(now < 1_000_000 + 4000, "{} messages are missing", MESSAGES - done);
    }
    rig.run_until_idle();
    assert_eq!(info(&mut rig, &mut peer, "q").ready + info(&mut rig, &mut peer, "q").unacked, 0);
    rig.assert_log_matches_state();
}

#[test]
fn delayed_jobs_and_schedules_fire_once_across_kills() {
    let mut rig = Rig::new();
    let mut rng = TestRng::new(0x5eed_0007);
    let mut peer = rig.connect();
    let mut due: Vec<Option<u64>> = Vec::new();
    let job_options = || JobOptions { remove_on_complete: true, ..super::jobs::options() };
    for number in 0..MESSAGES {
        let due_in_ms = 2000 + rng.below(1000);
        due.push(Some(rig.now.wall_ms + due_in_ms));
        let queue = name("q");
        let frame = frame(&number.to_string());
        let request = if number % 10 == 0 {
            let timing = Timing::Every(due_in_ms);
            let runs_max = Some(1);
            let what = NewSchedule {
                queue,
                frame,
                delay_ms: 0,
                options: job_options(),
                timing,
                runs_max,
                skips_missed: true,
                needs_worker: false,
            };
            JobRequest::Schedule { name: number.to_string().into(), what: Box::new(what), at_once: false }
        } else {
            let id = number.to_string();
            JobRequest::Push(vec![NewJob {
                delay_ms: due_in_ms,
                options: job_options(),
                frame,
                ..new_job(&id)
            }])
        };
        rig.send(&mut peer, vec![Request::Job(Box::new(request))]);
    }
    rig.run_until_idle();
    let consume = || Request::Consume(Consume { auto_ack: true, ..consumer(1, "q", None) });
    rig.call(&mut peer, consume()).expect("consume failed");
    let mut remaining = MESSAGES;
    while remaining > 0 {
        if rng.below(8) == 0 {
            let store = rig.store.clone();
            let mut now = rig.now;
            drop(rig);
            now.mono_ms = 10;
            rig = Rig::on(&store, now);
            peer = rig.connect();
            rig.call(&mut peer, consume()).expect("consume failed");
        }
        let before = advance_randomly(&mut rig, &mut rng);
        remaining -= take_due_deliveries(&mut peer, &mut due, before, rig.now.wall_ms).len();
        assert!(rig.now.wall_ms < 1_000_000 + 4000, "{remaining} jobs are missing");
    }
    super::jobs::assert_replay_matches(&mut rig);
}

#[test]
fn messages_expire_at_the_queue_ttl() {
    let mut rig = Rig::new();
    let mut rng = TestRng::new(0x1234_5677);
    let mut peer = rig.connect();
    rig.call(&mut peer, queue("dead", QueueProperties::default())).expect("declare failed");
    let properties = QueueProperties { message_ttl_ms: Some(700), ..dead_letter_to("dead") };
    rig.call(&mut peer, queue("q", properties)).expect("declare failed");
    rig.call(&mut peer, Request::Consume(consumer(1, "dead", None))).expect("consume failed");
    let mut due: Vec<Option<u64>> = Vec::new();
    let mut expired = 0;
    while expired < MESSAGES {
        for _ in 0..rng.below(60).min((MESSAGES - due.len()) as u64) {
            rig.send(&mut peer, vec![Request::Publish(message("q", &due.len().to_string()))]);
            due.push(Some(rig.now.wall_ms + 700));
        }
        let before = advance_randomly(&mut rig, &mut rng);
        let now = rig.now.wall_ms;
        expired += take_due_deliveries(&mut peer, &mut due, before, now).len();
        assert!(now < 1_000_000 + 10_000, "{} messages are missing", MESSAGES - expired);
    }
    assert_eq!(info(&mut rig, &mut peer, "q").ready, 0);
    rig.assert_log_matches_state();
}
