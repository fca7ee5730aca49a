//! Exchange features over MessageX: alternate, internal and auto-delete exchanges, exchange-to-exchange
//! bindings, consistent hashing and delays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use harness::Gateway;
use harness::messagex::MessageX;
use serde_json::{Value, json};

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

fn declare_exchange(client: &mut MessageX, name: &str, kind: &str, extra_fields: Value) -> Value {
    let mut payload = json!({"name": name, "type": kind, "durable": true});
    payload.as_object_mut().expect("an object").extend(extra_fields.as_object().expect("an object").clone());
    client.ok("EXCHANGE_DECLARE", payload)
}

fn bind(client: &mut MessageX, queue: &str, exchange: &str, key: &str) {
    client.ok("QUEUE_BIND", json!({"queueName": queue, "exchangeName": exchange, "routingKey": key}));
}

fn publish(client: &mut MessageX, exchange: &str, key: &str, body: &Value) -> Value {
    client
        .ok("PUBLISH", json!({"exchangeName": exchange, "routingKey": key, "body": body, "persistent": true}))
}

#[test]
fn exchange_bindings_and_alternate_exchanges_route_messages() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for spelling in ["alternateExchange", "alternate-exchange", "x-alternate-exchange"] {
        let declared =
            declare_exchange(&mut client, "front", "direct", json!({"arguments": {spelling: "rest"}}));
        assert_eq!(declared["arguments"], json!({"alternateExchange": "rest"}));
    }
    declare_exchange(&mut client, "rest", "fanout", json!({"internal": true}));
    declare_exchange(&mut client, "all", "fanout", json!({}));
    for queue in ["orders", "lost", "copy"] {
        client.declare(queue);
    }
    bind(&mut client, "orders", "front", "order");
    bind(&mut client, "lost", "rest", "");
    let binding = json!({"destinationExchange": "front", "exchangeName": "all", "routingKey": ""});
    assert_eq!(client.ok("EXCHANGE_BIND", binding.clone()), binding);
    // Routing must terminate despite this cycle.
    client.ok(
        "EXCHANGE_BIND",
        json!({"destinationExchange": "all", "exchangeName": "front", "routingKey": "order"}),
    );
    bind(&mut client, "copy", "all", "");
    let listed = client.ok("BINDING_LIST", json!({"exchangeName": "all"}));
    assert_eq!(listed["bindings"][0]["destinationExchange"], "front", "{listed}");
    assert_eq!(publish(&mut client, "all", "order", &json!(1))["queues"], 2);
    assert_eq!(publish(&mut client, "front", "unknown", &json!(2))["queues"], 1);
    assert_eq!(client.get("orders").expect("routed")["body"], 1);
    assert_eq!(client.get("lost").expect("routed via the alternate exchange")["body"], 2);
    let to_internal = json!({"exchangeName": "rest", "routingKey": "", "body": 3});
    assert_eq!(client.fails("PUBLISH", to_internal), "RESOURCE_RESERVED");
    assert_eq!(client.ok("EXCHANGE_UNBIND", binding.clone()), binding);
    assert_eq!(publish(&mut client, "all", "order", &json!(4))["queues"], 1);
    let missing = json!({"destinationExchange": "none", "exchangeName": "all"});
    assert_eq!(client.fails("EXCHANGE_BIND", missing), "EXCHANGE_NOT_FOUND");
    let other = json!({"name": "front", "type": "direct", "durable": true, "arguments": {"alternateExchange": "all"}});
    let refused = client.call("EXCHANGE_DECLARE", other).expect_err("refused");
    assert_eq!(refused.code, "PRECONDITION_FAILED");
    assert_eq!(refused.message, "Exchange 'front' exists with alternate-exchange 'rest', not 'all'");
}

#[test]
fn consistent_hash_routes_each_key_to_a_stable_queue() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_exchange(&mut client, "by-key", "x-consistent-hash", json!({}));
    for spelling in ["hashHeader", "hash-header"] {
        declare_exchange(
            &mut client,
            "by-header",
            "x-consistent-hash",
            json!({"arguments": {spelling: "customer"}}),
        );
    }
    for (spelling, property) in [("hashProperty", "messageId"), ("hash-property", "message_id")] {
        declare_exchange(
            &mut client,
            "by-id",
            "x-consistent-hash",
            json!({"arguments": {spelling: property}}),
        );
    }
    for (queue, weight) in [("a", "1"), ("b", "2"), ("c", "3")] {
        client.declare(queue);
        for exchange in ["by-key", "by-header", "by-id"] {
            bind(&mut client, queue, exchange, weight);
        }
    }
    let invalid_weight = json!({"queueName": "a", "exchangeName": "by-key", "routingKey": "heavy"});
    assert_eq!(client.fails("QUEUE_BIND", invalid_weight), "VALIDATION_ERROR");
    let route = |client: &mut MessageX, payload: Value| {
        client.ok("PUBLISH", payload);
        let receivers =
            ["a", "b", "c"].into_iter().filter(|queue| client.get(queue).is_some()).collect::<Vec<_>>();
        assert_eq!(receivers.len(), 1, "exactly one queue receives the message");
        receivers[0].to_owned()
    };
    let by_key = |client: &mut MessageX| -> BTreeMap<u32, String> {
        let message = |n: u32| json!({"exchangeName": "by-key", "routingKey": n.to_string(), "body": n});
        (0..30).map(|n| (n, route(client, message(n)))).collect()
    };
    let before = by_key(&mut client);
    assert!(before.values().any(|queue| *queue != before[&0]));
    let header = |n: u32| json!({"exchangeName": "by-header", "routingKey": n.to_string(), "body": n, "headers": {"customer": 7}});
    let id = |n: u32| json!({"exchangeName": "by-id", "routingKey": n.to_string(), "body": n, "properties": {"messageId": "m"}});
    let first = route(&mut client, header(0));
    let other = route(&mut client, id(0));
    for n in 1..10 {
        assert_eq!(route(&mut client, header(n)), first);
        assert_eq!(route(&mut client, id(n)), other);
    }
    let gateway = gateway.restart();
    let mut client = connect(&gateway);
    assert_eq!(by_key(&mut client), before, "key assignment survives a restart");
    client.ok("QUEUE_UNBIND", json!({"queueName": "b", "exchangeName": "by-key", "routingKey": "2"}));
    for (n, queue) in by_key(&mut client) {
        assert!(queue == before[&n] || before[&n] == "b", "{n} moved from {} to {queue}", before[&n]);
    }
}

#[test]
fn delayed_message_is_routed_when_due_even_after_a_restart() {
    // The setup races against the delays, so lengthen them until it finishes in time.
    assert!([300, 1500, 7500].into_iter().any(check_delayed_routing), "the setup never finished in time");
}

/// Uses delays of two and three times `unit_ms`. Returns `false` if the setup took longer than one unit.
fn check_delayed_routing(unit_ms: u64) -> bool {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let missing = json!({"name": "later", "type": "x-delayed-message", "durable": true});
    assert_eq!(client.fails("EXCHANGE_DECLARE", missing), "VALIDATION_ERROR");
    for spelling in ["delayedType", "x-delayed-type"] {
        declare_exchange(
            &mut client,
            "later",
            "x-delayed-message",
            json!({"arguments": {spelling: "topic"}}),
        );
    }
    client.declare("q");
    let message = |key: &str, delay: u64| json!({"exchangeName": "later", "routingKey": key, "body": key, "delay": delay, "persistent": true, "mandatory": true});
    let started = Instant::now();
    for (key, delay) in [("k.second", 3 * unit_ms), ("k.first", 2 * unit_ms)] {
        let response = client.ok("PUBLISH", message(key, delay));
        assert_eq!((&response["routed"], &response["queues"]), (&json!(true), &json!(0)), "{response}");
    }
    // Routing happens at the due time, so a binding added after the publish still applies.
    bind(&mut client, "q", "later", "k.*");
    if started.elapsed() >= Duration::from_millis(unit_ms) {
        return false;
    }
    let list = client.ok("QUEUE_LIST", json!({}));
    assert_eq!(list["queues"].as_array().expect("a list").len(), 1, "the delay queue is hidden: {list}");
    let gateway = gateway.restart();
    let mut client = connect(&gateway);
    client.consume("q", 10);
    for (key, delay_ms) in [("k.first", 2 * unit_ms), ("k.second", 3 * unit_ms)] {
        let delivery = client.delivery();
        assert_eq!((&delivery["body"], &delivery["exchangeName"]), (&json!(key), &json!("later")));
        assert!(started.elapsed() >= Duration::from_millis(delay_ms), "{key} is early");
        client.ack(&delivery);
    }
    assert_eq!(client.ok("PUBLISH", message("k.now", 0))["queues"], 1);
    assert_eq!(
        client.fails("PUBLISH", json!({"queueName": "q", "body": 1, "delay": -1})),
        "VALIDATION_ERROR"
    );
    true
}

#[test]
fn auto_delete_exchange_is_deleted_with_its_last_binding() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_exchange(&mut client, "short", "fanout", json!({"autoDelete": true}));
    client.ok("EXCHANGE_DECLARE", json!({"name": "short", "passive": true}));
    client.ok("QUEUE_DECLARE", json!({"name": "mine", "exclusive": true}));
    bind(&mut client, "mine", "short", "");
    client.ok("EXCHANGE_DECLARE", json!({"name": "short", "passive": true}));
    client.ok("QUEUE_DELETE", json!({"name": "mine"}));
    assert_eq!(
        client.fails("EXCHANGE_DECLARE", json!({"name": "short", "passive": true})),
        "EXCHANGE_NOT_FOUND"
    );
}
