//! A relay that waits for its target or source uses up no delivery limit or timeout, and does not finish early.

use std::time::{Duration, Instant};

use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::failures::start_on_reserved_port;
use super::{add, connect, contents, numbered, publish, url, wait_for, wait_for_error};

pub(super) const REFUSED: &str = "target: the broker refused a message";

/// Declares the queue `to`, which refuses every message until the policy `full` is deleted.
pub(super) fn declare_full(server: &Gateway) {
    server.admin().post("/queues", json!({"name": "to"}));
    let limit = json!({"pattern": "^to$", "definition": {"max-length": 0, "overflow": "reject-publish"}});
    server.admin().ok("PUT /policies/full", &limit);
}

/// Fills the quorum queue `from`, which drops a message at its second return.
fn fill_limited(server: &Gateway, count: usize) {
    let arguments = json!({"x-queue-type": "quorum", "x-delivery-limit": 1});
    let queue = json!({"vhost": "/", "name": "from", "arguments": arguments});
    server.admin().post("/definitions", json!({"queues": [queue]}));
    publish(connect(server, "/"), "", "from", &numbered(count));
}

fn assert_untouched(source: &Gateway, count: u64) {
    let queue = source.admin().get("/queues/from");
    assert_eq!(
        ["ready", "unacked", "consumers"].map(|key| queue[key].as_u64()),
        [Some(count), Some(0), Some(0)]
    );
}

pub(super) fn bodies(server: &Gateway) -> Vec<String> {
    let arrived = contents(connect(server, "/"), "to");
    arrived.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

fn push_job(gateway: &Gateway, queue: &str, mut job: Value) {
    job["jobId"] = json!(queue);
    job["data"] = json!(1);
    assert_eq!(
        gateway.http_on("bunqueue-http").call(&format!("POST /queues/{queue}/jobs"), &job).1["ok"],
        true
    );
}

#[test]
fn restarts_of_a_blocked_relay_do_not_use_up_the_delivery_limit() {
    for is_target_remote in [false, true] {
        let mut gateway = Gateway::start();
        let remote = Gateway::start();
        fill_limited(&remote, 10);
        declare_full(if is_target_remote { &remote } else { &gateway });
        let mut route = json!({
            "from": "queue:from", "from_url": url(&remote), "to": "queue:to", "prefetch": 4, "until_empty": true,
        });
        if is_target_remote {
            route["to_url"] = json!(url(&remote));
        }
        add(&gateway, route);
        wait_for_error(&gateway, REFUSED);
        // The reply to a later write shows that the refused message is stored.
        gateway.admin().post("/queues", json!({"name": "later"}));
        for _ in 0..3 {
            gateway = gateway.kill_and_restart();
            wait_for_error(&gateway, REFUSED);
            wait_for(&gateway, "pending", 10);
            assert_untouched(&remote, 10);
        }

        let target = if is_target_remote { &remote } else { &gateway };
        target.admin().delete("/policies/full");
        assert_eq!(wait_for(&gateway, "state", "finished")["forwarded"], 10);
        assert_eq!(bodies(target), Vec::from_iter((0..10).map(|n| n.to_string())));
        assert_untouched(&remote, 0);
    }
}

#[test]
fn a_blocked_relay_that_loses_its_source_consumes_again_only_when_the_target_has_space() {
    let gateway = Gateway::start();
    let (remote, _port) = start_on_reserved_port();
    let address = remote.address("fixed");
    fill_limited(&remote, 3);
    declare_full(&gateway);
    add(&gateway, json!({"from": "queue:from", "from_url": format!("amqp://{address}"), "to": "queue:to"}));
    wait_for_error(&gateway, REFUSED);
    let remote = remote.kill_and_restart();
    publish(connect(&remote, "/"), "", "from", &numbered(1));
    wait_for(&gateway, "pending", 4);
    assert_untouched(&remote, 4);

    gateway.admin().delete("/policies/full");
    wait_for(&gateway, "forwarded", 4);
    assert_eq!(bodies(&gateway), ["0", "1", "2", "0"]);
}

#[test]
fn a_job_does_not_time_out_while_its_relay_waits() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    let wait_for_job = |id: &str, state: &str| {
        wait_until(state, || (gateway.admin().get(&format!("/jobs/{id}"))["state"] == state).then_some(()));
    };
    declare_full(&remote);
    for queue in ["relayed", "control"] {
        push_job(&gateway, queue, json!({"timeout": 50, "maxAttempts": 1}));
    }
    add(&gateway, json!({"from": "jobs:relayed", "to": "queue:to", "to_url": url(&remote)}));
    wait_for_error(&gateway, REFUSED);
    gateway.http_on("bunqueue-http").call("GET /queues/control/jobs", &Value::Null);
    wait_for_job("control", "failed");

    remote.admin().delete("/policies/full");
    wait_for_job("relayed", "completed");
    assert_eq!(bodies(&remote).len(), 1);
}

#[test]
fn a_source_with_a_delayed_message_is_not_empty() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    push_job(&gateway, "later", json!({"delay": 1500}));
    add(
        &gateway,
        json!({"from": "jobs:later", "to": "queue:to", "to_url": url(&remote), "until_empty": true}),
    );
    assert_eq!(wait_for(&gateway, "state", "finished")["forwarded"], 1);
}

#[test]
fn retries_slow_down_because_each_leaves_a_copy_in_the_other_queues_of_an_exchange() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    declare_full(&remote);
    remote.admin().post("/queues", json!({"name": "other"}));
    for queue in ["to", "other"] {
        remote.admin().post("/bindings", json!({"exchange": "amq.fanout", "queue": queue, "key": ""}));
    }
    super::fill(connect(&gateway, "/"), "from", &numbered(1));
    let start = Instant::now();
    add(&gateway, json!({"from": "queue:from", "to": "exchange:amq.fanout", "to_url": url(&remote)}));
    wait_until("seven attempts", || {
        (remote.admin().get("/queues/other")["ready"].as_u64()? >= 7).then_some(())
    });
    // Load can only lengthen this. Without a growing delay, it is 1.5 seconds.
    assert!(start.elapsed() >= Duration::from_millis(2500), "{:?}", start.elapsed());
    remote.admin().delete("/policies/full");
    wait_for(&gateway, "forwarded", 1);
    assert_eq!(bodies(&remote), ["0"]);
}

#[test]
fn a_source_does_not_expire_while_its_relay_waits_for_the_target() {
    let gateway = Gateway::start();
    let (mut remote, _port) = start_on_reserved_port();
    let to_url = format!("amqp://{}", remote.address("fixed"));
    remote.kill();
    super::fill(connect(&gateway, "/"), "from", &numbered(3));
    add(&gateway, json!({"from": "queue:from", "to": "queue:to", "to_url": to_url}));
    wait_for(&gateway, "pending", 3);
    gateway.admin().put("/policies/unused", json!({"pattern": ".*", "definition": {"expires": 2500}}));
    gateway.admin().post("/queues", json!({"name": "control"}));
    wait_until("the other queue to expire", || {
        (gateway.admin().call("GET /queues/control", &Value::Null).0 == 404).then_some(())
    });
    assert_untouched(&gateway, 3);
}

#[test]
fn a_full_target_does_not_expire_while_a_source_is_drained_into_it() {
    let gateway = Gateway::start();
    let remote = Gateway::start();
    super::fill(connect(&remote, "/"), "q", &numbered(3));
    let policy = |definition| json!({"pattern": ".*", "definition": definition});
    gateway.admin().put("/policies/p", policy(json!({"max-length": 2})));
    let from_url = url(&remote);
    add(&gateway, json!({"from": "queue:q", "from_url": from_url, "to": "queue:q", "until_empty": true}));
    wait_for(&gateway, "forwarded", 2);
    gateway.admin().put("/policies/p", policy(json!({"max-length": 2, "expires": 2500})));
    gateway.admin().post("/queues", json!({"name": "control"}));
    wait_until("the other queue to expire", || {
        (gateway.admin().call("GET /queues/control", &Value::Null).0 == 404).then_some(())
    });
    assert_eq!(contents(connect(&gateway, "/"), "q")[..2], numbered(2));
}
