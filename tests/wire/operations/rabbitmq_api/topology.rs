//! Queues, exchanges, bindings, messages and policies.

use harness::amqp_spec::*;
use harness::peers::amqp::Field;
use serde_json::{Value, json};

use super::{Server, column};

fn publish(server: &Server, key: &str, payload: &str) {
    let message = json!({"routing_key": key, "payload": payload});
    assert_eq!(
        server.0.rabbitmq().expect(200, "POST /exchanges/billing/amq.default/publish", &message)["routed"],
        true
    );
}

#[test]
fn declarations_are_equivalent_to_those_of_amqp_clients() {
    let server = Server::start();
    let arguments = json!({"x-message-ttl": 60_000, "x-overflow": "drop-head", "x-consumer-timeout": 5000});
    let queue = json!({"durable": "true", "arguments": arguments});
    server.0.rabbitmq().expect(201, "PUT /queues/billing/q", &queue);
    server.0.rabbitmq().expect(204, "PUT /queues/billing/q", &queue);
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /queues/billing/q", &Value::Null)["arguments"],
        arguments
    );
    let mut client = server.connect("billing");
    let arguments = [("x-message-ttl", Field::Int(60_000)), ("x-consumer-timeout", Field::Long(5000))];
    client.send_declare(1, "q", DURABLE, &arguments);
    client.expect_method(QUEUE_DECLARE_OK);
    assert_eq!(
        server.refusal("PUT /queues/billing/q", json!({})),
        "inequivalent arg 'durable' for queue 'q' in vhost 'billing': received 'false' but current is 'true'"
    );
    assert!(
        server.refusal("PUT /queues/billing/r", json!({"arguments": {"x-expires": 0}})).contains("x-expires")
    );

    let exchange = json!({"type": "topic", "arguments": {"alternate-exchange": "amq.fanout"}});
    server.0.rabbitmq().expect(201, "PUT /exchanges/billing/x", &exchange);
    server.0.rabbitmq().expect(204, "PUT /exchanges/billing/x", &exchange);
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /exchanges/billing/x", &Value::Null)["arguments"],
        exchange["arguments"]
    );
    assert!(
        server.refusal("PUT /exchanges/billing/x", json!({"type": "direct"})).starts_with("inequivalent")
    );
    assert_eq!(server.refusal("PUT /exchanges/billing/y", json!({"type": "z"})), "unknown exchange type 'z'");
    server.0.rabbitmq().expect(401, "DELETE /exchanges/billing/amq.topic", &Value::Null);
    server.0.rabbitmq().expect(204, "DELETE /exchanges/billing/x", &Value::Null);

    publish(&server, "q", "one");
    assert!(server.refusal("DELETE /queues/billing/q?if-empty=true", Value::Null).ends_with("not empty"));
    server.0.rabbitmq().expect(204, "DELETE /queues/billing/q/contents", &Value::Null);
    server.0.rabbitmq().expect(204, "DELETE /queues/billing/q?if-empty=true", &Value::Null);
}

#[test]
fn streams_are_listed_and_deleted_as_queues() {
    let server = Server::start();
    let arguments = json!({"x-queue-type": "stream", "x-max-age": "36h"});
    server.0.rabbitmq().expect(
        201,
        "PUT /queues/billing/log",
        &json!({"durable": true, "arguments": arguments}),
    );
    publish(&server, "log", "one");
    let stream = server.0.rabbitmq().expect(
        200,
        "GET /queues/billing/log?columns=type,messages,arguments",
        &Value::Null,
    );
    assert_eq!(stream, json!({"type": "stream", "messages": 1, "arguments": arguments}));
    assert_eq!(
        column(&server.0.rabbitmq().expect(200, "GET /queues", &Value::Null), "arguments"),
        [arguments]
    );
    server.0.rabbitmq().expect(400, "DELETE /queues/billing/log?if-empty=true", &Value::Null);
    server.0.rabbitmq().expect(400, "DELETE /queues/billing/log/contents", &Value::Null);
    server.0.rabbitmq().expect(400, "POST /queues/billing/log/get", &json!({"ackmode": "ack_requeue_true"}));
    server.0.rabbitmq().expect(204, "DELETE /queues/billing/log", &Value::Null);
}

#[test]
fn location_of_a_binding_identifies_it() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/billing/q", &json!({}));
    let mut locations = Vec::new();
    for binding in [
        json!({"routing_key": "a.#"}),
        json!({}),
        json!({"routing_key": "~ +", "arguments": {"n": 1, "list": ["a"]}}),
        json!({"routing_key": "~ +", "arguments": {"n": 2}}),
    ] {
        let response = server
            .0
            .rabbitmq()
            .password("guest", "guest")
            .send_text("POST /bindings/billing/e/amq.topic/q/q", &binding.to_string());
        assert_eq!(response.status, 201, "{}", response.text());
        locations.push((response.header("location").expect("a location").to_owned(), binding));
    }
    assert_eq!((locations[0].0.as_str(), locations[1].0.as_str()), ("q/a.%2523", "q/~"));
    let listed = server.0.rabbitmq().expect(200, "GET /queues/billing/q/bindings", &Value::Null);
    assert_eq!(column(&listed, "source"), ["", "amq.topic", "amq.topic", "amq.topic", "amq.topic"]);
    assert!(column(&listed, "properties_key").contains(&json!("a.%23")), "{listed}");
    for (location, binding) in locations {
        let path = format!("bindings/billing/e/amq.topic/q/{location}");
        assert_eq!(
            server.0.rabbitmq().expect(200, &format!("GET /{path}"), &Value::Null)["arguments"]["n"],
            binding["arguments"]["n"]
        );
        server.0.rabbitmq().expect(204, &format!("DELETE /{path}"), &Value::Null);
        server.0.rabbitmq().expect(404, &format!("DELETE /{path}"), &Value::Null);
    }
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /bindings", &Value::Null), "destination"), ["q"]);
    let missing = server.0.rabbitmq().expect(404, "POST /bindings/billing/e/nope/q/q", &json!({}));
    assert_eq!(missing["reason"], "no exchange 'nope' in vhost 'billing'");
}

#[test]
fn message_properties_and_binary_payloads_round_trip() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/billing/q", &json!({"durable": true}));
    let properties = json!({
        "content_type": "application/x-raw", "delivery_mode": 2, "priority": 3, "correlation_id": "c",
        "reply_to": "r", "expiration": "600000", "message_id": "m", "timestamp": 1_700_000_000, "type": "t",
        "user_id": "guest", "app_id": "a",
        "headers": {"n": -1, "f": 0.5, "ok": true, "none": null, "nested": {"list": [1, "two", []]}},
    });
    let route = "POST /exchanges/billing/amq.default/publish";
    let message = json!({
        "routing_key": "q", "payload": "/wA=", "payload_encoding": "base64", "properties": properties,
    });
    assert_eq!(server.0.rabbitmq().expect(200, route, &message), json!({"routed": true}));
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            "POST /queues/billing/q/get",
            &json!({"count": "5", "ackmode": "ack_requeue_true"})
        ),
        json!([{
            "exchange": "", "routing_key": "q", "redelivered": false, "message_count": 0,
            "properties": properties, "payload": "/wA=", "payload_encoding": "base64", "payload_bytes": 2,
        }])
    );
    let (_, content) = server.connect("billing").get("q").expect("the requeued message");
    assert_eq!(
        (content.text(property::MESSAGE_ID).as_deref(), &content.body[..]),
        (Some("m"), &[255, 0][..])
    );

    assert_eq!(
        server.0.rabbitmq().expect(200, route, &json!({"routing_key": "x", "payload": ""})),
        json!({"routed": false})
    );
    for (properties, expected) in [
        (json!({"user_id": "other"}), "user_id property set to 'other'"),
        (json!({"priority": 256}), "invalid priority 256"),
        (json!({"colour": "red"}), "unknown message property 'colour'"),
        (json!({"message_id": "m".repeat(256)}), "at most 255 bytes"),
    ] {
        let reason =
            server.refusal(route, json!({"routing_key": "q", "payload": "", "properties": properties}));
        assert!(reason.contains(expected), "{reason}");
    }
}

#[test]
fn get_settles_messages_by_its_ackmode() {
    let server = Server::start();
    let arguments = json!({"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"});
    server.0.rabbitmq().expect(201, "PUT /queues/billing/q", &json!({"arguments": arguments}));
    server.0.rabbitmq().expect(201, "PUT /queues/billing/dead", &json!({}));
    ["one", "two", "three"].into_iter().for_each(|payload| publish(&server, "q", payload));
    let get = |queue: &str, count: u32, ackmode: &str| {
        server.0.rabbitmq().expect(
            200,
            &format!("POST /queues/billing/{queue}/get"),
            &json!({"count": count, "ackmode": ackmode}),
        )
    };
    assert_eq!(column(&get("q", 2, "reject_requeue_true"), "message_count"), [2, 1]);
    assert_eq!(column(&get("q", 1, "ack_requeue_false"), "payload"), ["one"]);
    assert_eq!(column(&get("q", 1, "reject_requeue_false"), "payload"), ["two"]);
    let dead = harness::wait_until("the dead letter", || get("dead", 1, "ack_requeue_false").get(0).cloned());
    assert_eq!(dead["properties"]["headers"]["x-death"][0]["reason"], "rejected");
    for body in [json!({}), json!({"ackmode": "x"}), json!({"ackmode": "ack_requeue_false", "count": 1001})] {
        server.0.rabbitmq().expect(400, "POST /queues/billing/q/get", &body);
    }
    let queue = server.0.rabbitmq().expect(200, "GET /queues/billing/q", &Value::Null);
    assert_eq!((&queue["messages"], &queue["message_stats"]["publish"]), (&json!(1), &json!(3)));
}

#[test]
fn policies_and_the_queue_limit_apply_on_another_shard() {
    let server = Server::start();
    server.0.rabbitmq().expect(201, "PUT /queues/billing/orders.new", &json!({}));
    let policy = |length: i32| json!({"pattern": "^orders", "definition": {"max-length": length}});
    server.0.rabbitmq().expect(201, "PUT /policies/billing/p", &policy(5));
    server.0.rabbitmq().expect(204, "PUT /policies/billing/p", &policy(4));
    server.0.rabbitmq().expect(400, "PUT /policies/billing/p", &policy(-1));
    server.0.rabbitmq().expect(201, "PUT /operator-policies/billing/o", &policy(1));
    assert_eq!(column(&server.0.rabbitmq().expect(200, "GET /policies", &Value::Null), "name"), ["p"]);
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /operator-policies/billing/o", &Value::Null)["definition"],
        json!({"max-length": 1})
    );
    ["one", "two"].into_iter().for_each(|payload| publish(&server, "orders.new", payload));
    assert_eq!(
        server.0.rabbitmq().expect(
            200,
            "GET /queues/billing/orders.new?columns=messages,policy,operator_policy",
            &Value::Null
        ),
        json!({"messages": 1, "policy": "p", "operator_policy": "o"})
    );
    server.0.rabbitmq().expect(204, "DELETE /policies/billing/p", &Value::Null);
    server.0.rabbitmq().expect(404, "DELETE /policies/billing/p", &Value::Null);

    server.0.rabbitmq().expect(204, "PUT /vhost-limits/billing/max-queues", &json!({"value": 1}));
    assert_eq!(
        server.0.rabbitmq().expect(200, "GET /vhost-limits", &Value::Null),
        json!([{"vhost": "billing", "value": {"max-queues": 1}}])
    );
    server.0.rabbitmq().expect(400, "PUT /queues/billing/second", &json!({}));
    server.0.rabbitmq().expect(204, "PUT /vhost-limits/billing/max-queues", &json!({"value": -1}));
    server.0.rabbitmq().expect(201, "PUT /queues/billing/second", &json!({}));
}
