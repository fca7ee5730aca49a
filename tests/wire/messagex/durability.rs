//! With default settings, a confirmed message is stored and survives a restart.

use harness::Gateway;
use harness::messagex::MessageX;
use serde_json::json;

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

#[test]
fn queues_exchanges_and_messages_survive_a_kill_unless_they_opt_out() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.ok("QUEUE_DECLARE", json!({"name": "q"}));
    client.ok("EXCHANGE_DECLARE", json!({"name": "x", "type": "fanout"}));
    client.ok("QUEUE_BIND", json!({"queueName": "q", "exchangeName": "x"}));
    for message in [
        json!({"queueName": "q", "body": "transient", "persistent": false}),
        json!({"queueName": "q", "body": "transient", "properties": {"deliveryMode": 1}}),
        json!({"queueName": "q", "body": 1}),
        json!({"routingKey": "q", "body": 2}),
        json!({"exchangeName": "x", "routingKey": "", "body": 3}),
    ] {
        client.ok("PUBLISH", message);
    }

    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    client.ok("PUBLISH", json!({"exchangeName": "x", "routingKey": "", "body": 4}));
    let bodies: Vec<_> = std::iter::from_fn(|| Some(client.get("q")?["body"].clone())).collect();
    assert_eq!(bodies, [1, 2, 3, 4]);
}

#[test]
fn a_declaration_without_durable_matches_either_kind() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for durable in [false, true] {
        let name = format!("durable-{durable}");
        for (command, plain) in [
            ("QUEUE_DECLARE", json!({"name": name})),
            ("EXCHANGE_DECLARE", json!({"name": name, "type": "direct"})),
        ] {
            let with = |field: &str, value: bool| {
                let mut declaration = plain.clone();
                declaration[field] = value.into();
                declaration
            };
            client.ok(command, with("durable", durable));
            assert_eq!(client.ok(command, plain.clone())["durable"], durable, "{command}");
            for other in [with("durable", !durable), with("autoDelete", true)] {
                assert_eq!(client.fails(command, other.clone()), "PRECONDITION_FAILED", "{command} {other}");
            }
        }
    }
    assert_eq!(client.ok("QUEUE_DECLARE", json!({"name": "", "exclusive": true}))["durable"], false);
}

#[test]
fn a_publish_to_a_missing_queue_fails() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for (message, code) in [
        (json!({"queueName": "none", "body": 1}), "QUEUE_NOT_FOUND"),
        (json!({"queueName": "none", "body": 1, "delay": 60_000}), "QUEUE_NOT_FOUND"),
        (json!({"routingKey": "none", "body": 1}), "QUEUE_NOT_FOUND"),
        (json!({"exchangeName": "", "routingKey": "none", "body": 1, "mandatory": false}), "QUEUE_NOT_FOUND"),
        (json!({"queueName": "none", "body": 1, "mandatory": true}), "UNROUTABLE"),
    ] {
        assert_eq!(client.fails("PUBLISH", message.clone()), code, "{message}");
    }
    assert_eq!(client.ok("QUEUE_LIST", json!({}))["queues"], json!([]));
}
