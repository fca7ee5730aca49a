//! A full queue that refuses a message of the server itself is counted, logged and listed.

use harness::amqp_spec::PERSISTENT;
use harness::peers::amqp::Amqp;
use harness::peers::mqtt::{message, v5};
use harness::receiver::{Reaction, Receiver};
use harness::{Gateway, Options, wait_until};
use serde_json::json;

use crate::webhooks::subscriptions::{ALLOW_LOOPBACK, subscribe};

fn start() -> Gateway {
    Gateway::start_with(harness::matrix::with_optional_listeners(Options::default().config(ALLOW_LOOPBACK)))
}

/// Binds the queue `name`, which refuses messages beyond `length_max`.
fn bind_limited(gateway: &Gateway, name: &str, length_max: u64, exchange: &str, key: &str) {
    gateway
        .admin()
        .post("/queues", json!({"name": name, "length_max": length_max, "overflow": "reject-publish"}));
    gateway.admin().post("/bindings", json!({"exchange": exchange, "queue": name, "key": key}));
}

fn wait_for_refusals(gateway: &Gateway, queue: &str, what: &str, count: u64) {
    let problem = wait_until(&format!("{count} refusals of {what}"), || {
        let listed = gateway.admin().get("/problems?reason=queue_full");
        let mut problems = listed["problems"].as_array()?.iter();
        problems.find(|problem| problem["destination"] == queue && problem["count"] == count).cloned()
    });
    assert_eq!(problem["detail"], format!("the full queue refused {what}"));
    assert_eq!(gateway.admin().get(&format!("/queues/{queue}"))["refused"]["queue_full"], count);
}

#[test]
fn a_full_queue_reports_the_dead_letters_of_a_group() {
    let gateway = start();
    bind_limited(&gateway, "full", 2, "amq.topic", "dead");
    let receiver = Receiver::with(|_| Reaction::status(400));
    subscribe(
        &gateway,
        &receiver,
        "t",
        &json!({"retry": {"clientErrors": "reject"}, "deadLetterTopic": "dead"}),
    );
    for number in 0..10 {
        gateway.http().publish_json("t", &json!(number)).expect_status(202);
    }
    wait_for_refusals(&gateway, "full", "a dead letter", 8);
    assert_eq!(gateway.metric("framegate_problems_total{reason=\"queue_full\"}"), 8.0);
    wait_until("the warning", || {
        gateway.log().contains("the full queue refused a dead letter").then_some(())
    });
}

#[test]
fn a_full_queue_reports_wills_broker_events_and_dead_letters_that_another_queue_accepts() {
    let gateway = start();
    bind_limited(&gateway, "wills", 1, "amq.topic", "gone");
    for id in ["a", "b"] {
        drop(v5(id).with_will(message("gone", id)).open(&gateway));
    }
    wait_for_refusals(&gateway, "wills", "a will", 1);

    bind_limited(&gateway, "full", 1, "amq.fanout", "");
    bind_limited(&gateway, "roomy", 10, "amq.fanout", "");
    let definition = json!({"message-ttl": 1, "dead-letter-exchange": "amq.fanout"});
    gateway.admin().put("/policies/ttl", json!({"pattern": "^work$", "definition": definition}));
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("work");
    for _ in 0..3 {
        client.publish(1, "", "work", 0, PERSISTENT, b"late");
    }
    wait_for_refusals(&gateway, "full", "a dead letter", 2);
    gateway.admin().wait_for_ready("roomy", 3);

    bind_limited(&gateway, "events", 1, "amq.framegate.event", "queue.created");
    for name in ["first", "second"] {
        client.declare(name);
    }
    wait_for_refusals(&gateway, "events", "a broker event", 1);
}
