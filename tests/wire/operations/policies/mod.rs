//! Policies that are set over the admin API, as AMQP and HTTP clients see them.

mod slices;

use harness::amqp_spec::{
    BASIC_ACK, BASIC_CONSUME, BASIC_CONSUME_OK, BASIC_NACK, CONFIRM_SELECT, CONFIRM_SELECT_OK, DURABLE,
    NO_ACK, PERSISTENT, QUEUE_DECLARE_OK,
};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

fn put_policy(gateway: &Gateway, path: &str, pattern: &str, definition: Value) {
    gateway.admin().put(&format!("/{path}"), json!({ "pattern": pattern, "definition": definition }));
}

fn wait_for_ready(gateway: &Gateway, queue: &str, count: u64) {
    wait_until(queue, || {
        (gateway.admin().fetch(&format!("/queues/{queue}")).json()["ready"] == count).then_some(())
    });
}

fn connect(gateway: &Gateway) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client
}

/// Returns whether the broker accepted the message.
fn publish(client: &mut Amqp, queue: &str, body: &str) -> bool {
    client.publish(1, "", queue, 0, PERSISTENT, body.as_bytes());
    let answer = client.method();
    assert!([BASIC_ACK, BASIC_NACK].contains(&answer.id), "{}", answer.summary());
    answer.id == BASIC_ACK
}

#[test]
fn policies_change_an_existing_queue_survive_a_kill_and_can_be_lifted() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("shop.orders");
    client.declare("dead");
    assert!(["1", "2", "3", "4"].iter().all(|body| publish(&mut client, "shop.orders", body)));
    let definition =
        json!({ "max-length": 3, "dead-letter-exchange": "", "dead-letter-routing-key": "dead" });
    put_policy(&gateway, "policies/cap", "orders", definition);
    put_policy(&gateway, "operator-policies/ceiling", "^shop", json!({ "max-length": 2 }));

    let gateway = gateway.kill_and_restart();
    wait_for_ready(&gateway, "dead", 2);
    let queue = gateway.admin().fetch("/queues/shop.orders").json();
    assert_eq!((&queue["policy"], &queue["operator_policy"]), (&json!("cap"), &json!("ceiling")));
    assert_eq!((&queue["effective_policy"]["max-length"], &queue["ready"]), (&json!(2), &json!(2)));
    let mut client = connect(&gateway);
    client.declare("shop.orders");
    assert_eq!(client.get("dead").expect("a dead letter").1.body, b"1");

    put_policy(&gateway, "policies/cap", "orders", json!({ "overflow": "reject-publish" }));
    assert!(!publish(&mut client, "shop.orders", "5"));
    gateway.admin().delete("/operator-policies/ceiling");
    assert!(publish(&mut client, "shop.orders", "5"));
    let gateway = gateway.kill_and_restart();
    assert!(publish(&mut connect(&gateway), "shop.orders", "6"));
    wait_for_ready(&gateway, "shop.orders", 4);
}

#[test]
fn an_explicit_overflow_argument_overrides_the_policy_of_a_classic_queue() {
    let gateway = Gateway::start();
    put_policy(&gateway, "policies/cap", "", json!({ "max-length": 1, "overflow": "reject-publish" }));
    let mut client = connect(&gateway);
    client.send_declare(1, "q", DURABLE, &[("x-overflow", Field::Text("drop-head"))]);
    client.expect_method(QUEUE_DECLARE_OK);
    assert!(publish(&mut client, "q", "old") && publish(&mut client, "q", "new"));
    assert_eq!(client.get("q").expect("a message").1.body, b"new");
}

#[test]
fn a_consumer_timeout_closes_the_channel_and_max_queues_refuses_a_declaration() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    assert!(publish(&mut client, "q", "unacknowledged"));
    put_policy(&gateway, "policies/timeout", "^q$", json!({ "consumer-timeout": 100 }));
    client.consume("q", "c", 0);
    client.delivery();
    let close = client.method().summary();
    assert!(close.starts_with("channel 406") && close.contains("100 ms"), "{close}");

    gateway.admin().put("/limits", json!({ "queues_max": 1 }));
    let mut client = connect(&gateway);
    client.send_declare(1, "second", DURABLE, &[]);
    let close = client.method().summary();
    assert!(close.contains("max-queues"), "{close}");
}

#[test]
fn the_retention_of_a_topic_changes_by_policy_and_in_place() {
    let gateway = Gateway::start();
    for _ in 0..3 {
        assert_eq!(gateway.http().publish_bytes("t", b"x").status, 202);
    }
    gateway.admin().ok("PATCH /topics/t", &json!({ "bytes_max": 1_000_000 }));
    let policy =
        json!({ "pattern": "^t$", "apply_to": "topics", "definition": { "max-length": 1, "max-age": "2D" } });
    gateway.admin().ok("PUT /policies/latest", &policy);
    let gateway = gateway.kill_and_restart();
    let topic = wait_until("retention", || {
        Some(gateway.admin().fetch("/topics/t").json()).filter(|topic| topic["first_offset"] == 2)
    });
    assert_eq!((&topic["age_ms_max"], &topic["bytes_max"]), (&json!(172_800_000), &json!(1_000_000)));
}

#[test]
fn a_topic_pattern_is_refused_with_the_regular_expression_that_was_meant() {
    let gateway = Gateway::start();
    let admin = gateway.admin();
    let policy = |pattern: &str| json!({ "pattern": pattern, "definition": { "max-age": "30D" } });
    for (pattern, intended, topic) in [
        ("audit.#", r"^audit\..*$", "audit.eu"),
        (r"^audit\.#$", r"^audit\..*$", "audit.us.east"),
        ("audit.>", r"^audit\..*$", "audit.asia"),
        ("#", "^.*$", "any"),
        ("*", "^[^.]+$", "word"),
        ("*.eu", r"^[^.]+\.eu$", "sales.eu"),
        ("tele/+/state", r"^tele\.[^.]+\.state$", "tele.door.state"),
        ("a.#|b.*.#", r"^(a\..*|b\.[^.]+\..*)$", "b.c.d"),
    ] {
        for kind in ["policies", "operator-policies"] {
            admin.fails(&format!("PUT /{kind}/keep"), policy(pattern), 400, &format!("write '{intended}'"));
            assert_eq!(admin.get(&format!("/{kind}"))["total"], 0, "{pattern}");
        }
        admin.put("/policies/keep", policy(intended));
        assert_eq!(gateway.http().publish_bytes(topic, b"x").status, 202);
        assert_eq!(admin.get(&format!("/topics/{topic}"))["policy"], "keep", "{intended}");
        admin.delete("/policies/keep");
    }
    for pattern in ["rooms.*", "rooms.+", r"^rooms\.[#]$", "^q#1$", "^a/.+$"] {
        admin.put("/policies/keep", policy(pattern));
    }
    let arguments = ["policies", "set", "keep", "audit.#", "max-age=30D", "--url"];
    let url = format!("http://{}", gateway.address("http"));
    let (_, _, error) = harness::gateway::run(&[&arguments[..], &[&url]].concat(), &[], gateway.home());
    assert!(error.contains(r"write '^audit\..*$'"), "{error}");
}

#[test]
fn a_key_without_effect_is_refused() {
    let gateway = Gateway::start();
    for (apply_to, key, value, expected) in [
        ("all", "ha-mode", json!("all"), "\"ha-mode\" has no effect"),
        ("queues", "queue-mode", json!("lazy"), "\"queue-mode\" has no effect"),
        ("topics", "message-ttl", json!(5), "expected one of max-age, max-length, max-length-bytes"),
        ("classic_queues", "max-age", json!("1D"), "applies to classic_queues"),
        ("classic_queues", "dead-letter-strategy", json!("at-least-once"), "has no effect"),
        ("queues", "alternate-exchange", json!("x"), "has no effect"),
        ("queues", "delivery-limit", json!(65_535), "at most 65534"),
    ] {
        let policy = json!({ "pattern": "", "apply_to": apply_to, "definition": { key: value } });
        gateway.admin().fails("PUT /policies/p", policy, 400, expected);
    }
    assert_eq!(gateway.admin().get("/policies")["total"], 0);
}

#[test]
fn a_delivery_limit_applies_to_a_classic_queue_after_a_kill_and_an_export() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for (queue, kind) in [("regular", "policies"), ("operator", "operator-policies")] {
        client.declare(queue);
        put_policy(&gateway, &format!("{kind}/p"), &format!("^{queue}$"), json!({ "delivery-limit": 1 }));
    }
    let copy = Gateway::start();
    copy.admin().ok("POST /definitions", &gateway.admin().get("/definitions"));

    for gateway in [gateway.kill_and_restart(), copy] {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        for (queue, kind) in [("regular", "policies"), ("operator", "operator-policies")] {
            client.declare(queue);
            client.publish(queue, &json!("poison"));
            for _ in 0..2 {
                let delivery = client.ok("GET", json!({ "queueName": queue }))["message"].take();
                client.ok("NACK", json!({ "deliveryTag": delivery["deliveryTag"] }));
            }
            assert_eq!(client.get(queue), None, "{queue}");
            gateway.admin().delete(&format!("/{kind}/p"));
            assert_eq!(gateway.admin().get(&format!("/queues/{queue}"))["delivery_limit"], Value::Null);
        }
    }
}

#[test]
fn only_operator_policies_apply_to_direct_replies() {
    let gateway = Gateway::start();
    put_policy(&gateway, "policies/early", "", json!({ "max-length": 1 }));
    let mut caller = connect(&gateway);
    caller.send_method(
        1,
        BASIC_CONSUME,
        args().short(0).text("amq.rabbitmq.reply-to").text("").octet(NO_ACK).table(&[]),
    );
    caller.expect_method(BASIC_CONSUME_OK);
    let name = gateway.admin().fetch("/queues").json()["queues"][0]["name"]
        .as_str()
        .expect("a reply queue")
        .to_owned();
    let limits = || gateway.admin().fetch(&format!("/queues/{name}")).json()["effective_policy"].take();
    assert_eq!(limits()["max-length"], Value::Null);
    put_policy(&gateway, "policies/early", "", json!({ "message-ttl": 1 }));
    put_policy(&gateway, "operator-policies/cap", "", json!({ "max-length": 9 }));
    assert_eq!(limits(), json!({ "max-length": 9 }));
}
