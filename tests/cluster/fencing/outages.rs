//! A stall of NATS and a takeover do not count as the inactivity of clients.

use std::time::{Duration, Instant};

use harness::amqp_spec::*;
use harness::bunqueue::{Bunqueue, Value};
use harness::matrix::with_optional_listeners;
use harness::peers::amqp::{Amqp, Field};
use harness::peers::mqtt::v5;
use harness::{Gateway, wait_until};
use serde_json::json;

use super::partition::Partition;
use crate::gateways::{options, wait_for_owner, with_short_lease};
use crate::nats::Nats;

/// Pushes a job with a single attempt, and locks it for 2.5 s. Returns its id and token.
fn lock_job(worker: &mut Bunqueue) -> [(&'static str, Value); 2] {
    let job = [("queue", "jobs".into()), ("data", 1.into()), ("maxAttempts", 1.into())];
    let id = worker.ok("PUSH", job).get("id").clone();
    let pull = [("queue", "jobs".into()), ("owner", "w".into()), ("lockTtl", 2500.into())];
    [("id", id), ("token", worker.ok("PULL", pull).get("token").clone())]
}

fn state(worker: &mut Bunqueue, [id, _]: &[(&'static str, Value); 2]) -> String {
    worker.ok("GetState", [id.clone()]).get("state").text().to_owned()
}

#[test]
fn a_stall_of_nats_postpones_locks_and_the_expiry_of_queues() {
    let nats = Nats::single();
    let partition = Partition::new(&nats);
    let node = Gateway::start_with(partition.route(options(&nats, "g0", "")));
    let mut client = Amqp::connect(&node.address("amqp"));
    client.send_declare(1, "q", DURABLE, &[("x-expires", Field::Int(3000))]);
    client.expect_method(QUEUE_DECLARE_OK);
    let mut worker = Bunqueue::connect(&node.address("bunqueue"));
    let lock = lock_job(&mut worker);

    partition.cut_all();
    let renewal = worker.send("JobHeartbeat", harness::bunqueue::map(lock.clone()));
    let end = Instant::now() + Duration::from_millis(3500);
    wait_until("the deadlines to pass", || (Instant::now() > end).then_some(()));
    partition.heal();
    worker.reply(&renewal);

    assert_eq!(state(&mut worker, &lock), "active");
    assert_eq!(node.admin().fetch("/queues/q").status, 200);
    wait_until("the lock to expire", || (state(&mut worker, &lock) == "failed").then_some(()));
    wait_until("the queue to expire", || (node.admin().fetch("/queues/q").status == 404).then_some(()));
}

#[test]
fn a_lock_outlasts_a_takeover_that_is_longer() {
    let nats = Nats::single();
    let [mut owner, standby] =
        ["g0", "g1"].map(|node| Gateway::start_with(with_short_lease(options(&nats, node, ""))));
    let mut worker = Bunqueue::connect(&owner.address("bunqueue"));
    let lock = lock_job(&mut worker);
    owner.kill();
    // The lock starts again after the standby's claim, which is the next write. A slow test only measures more.
    let last_write =
        || nats.stream_api("INFO", &json!({}))["state"]["last_seq"].as_u64().expect("a sequence");
    let mut unclaimed_at = Instant::now();
    let before_claim = last_write();
    wait_until("the claim", || {
        let now = Instant::now();
        if last_write() > before_claim {
            return Some(());
        }
        unclaimed_at = now;
        None
    });
    wait_for_owner(&standby, 0, "g1");
    let mut worker = Bunqueue::connect(&standby.address("bunqueue"));
    let ended =
        wait_until("the lock to end", || Some(state(&mut worker, &lock)).filter(|state| state != "active"));
    assert_eq!(ended, "failed");
    let held = unclaimed_at.elapsed();
    assert!(held >= Duration::from_millis(2500), "the lock ended {held:?} after the claim");
}

#[test]
fn a_session_outlasts_a_takeover_that_is_longer() {
    let nats = Nats::single();
    let start =
        |node| Gateway::start_with(with_optional_listeners(with_short_lease(options(&nats, node, ""))));
    let [mut owner, standby] = ["g0", "g1"].map(start);
    let connect = v5("c").expiring(3);
    connect.open(&owner).disconnect();
    // This write follows that of the disconnect.
    Amqp::connect(&owner.address("amqp")).declare("q");
    owner.kill();
    wait_for_owner(&standby, 0, "g1");
    connect.resume(&standby);
}
