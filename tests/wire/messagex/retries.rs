//! Publishing again with an idempotency key, and delivering again after a delay.

use std::time::{Duration, Instant};

use harness::messagex::MessageX;
use harness::{Gateway, Options};
use serde_json::json;

#[test]
fn a_repeated_key_is_stored_once_across_framings_and_a_crash() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    client.ok("QUEUE_BIND", json!({"queueName": "q", "exchangeName": "amq.direct", "routingKey": "k"}));
    // One key serves all three, because each destination has its own.
    let publishes = [
        ("TOPIC_PUBLISH", json!({"topic": "t", "body": 1, "idempotencyKey": "a"})),
        ("PUBLISH", json!({"queueName": "q", "body": 2, "idempotencyKey": "a"})),
        (
            "PUBLISH",
            json!({"exchangeName": "amq.direct", "routingKey": "k", "body": 3, "idempotencyKey": "a"}),
        ),
    ];
    let originals = publishes.clone().map(|(command, payload)| client.ok(command, payload));

    let gateway = gateway.kill_and_restart();
    let mut client = MessageX::connect_with_lines(&gateway.address("messagex"));
    for ((command, mut payload), original) in publishes.into_iter().zip(&originals) {
        let again = client.ok(command, payload.clone());
        assert_eq!((original.get("duplicate"), &again["duplicate"]), (None, &json!(true)), "{payload}");
        for name in ["messageId", "offset", "routed"] {
            assert_eq!(again[name], original[name], "{name} of {payload}");
        }
        payload["body"] = "other".into();
        assert_eq!(client.fails(command, payload), "PRECONDITION_FAILED");
    }
    for original in &originals[1..] {
        assert_eq!(client.get("q").expect("a message")["messageId"], original["messageId"]);
    }
    assert_eq!(client.get("q"), None);
    let named = json!({"topic": "t", "body": 1, "idempotencyKey": "b", "properties": {"messageId": "mine"}});
    let stored = client.ok("TOPIC_PUBLISH", named);
    assert_eq!((&stored["offset"], &stored["messageId"]), (&json!(1), &json!("mine")));
}

#[test]
fn each_login_has_its_own_keys() {
    let grant = "permissions = [{ configure = '', write = '.*', read = '' }]";
    let config = format!(
        "[[auth.users]]\nname = 'ann'\npassword = 'secret'\n{grant}\n\
         [[auth.tokens]]\nname = 'ann'\ntoken = 'secret'\n{grant}\n"
    );
    let gateway = Gateway::start_with(Options::default().config(&config));
    let logins = [json!({"username": "ann", "password": "secret"}), json!({"token": "secret"})];
    for (offset, login) in logins.into_iter().enumerate() {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.ok("AUTH", login);
        let stored = client.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": 1, "idempotencyKey": "a"}));
        assert_eq!(stored["offset"], offset);
    }
}

#[test]
fn a_nack_with_a_delay_lets_later_messages_pass() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.declare("q");
    client.consume("q", 1);
    client.ok("GROUP_CONSUME", json!({"topic": "t", "group": "g", "prefetch": 1}));
    for (command, field, name) in [("PUBLISH", "queueName", "q"), ("TOPIC_PUBLISH", "topic", "t")] {
        for body in ["much later", "later"] {
            client.ok(command, json!({field: name, "body": body}));
        }
        let tag = client.delivery()["deliveryTag"].clone();
        let discarding = json!({"deliveryTag": tag, "delay": 1, "requeue": false});
        assert_eq!(client.fails("NACK", discarding), "VALIDATION_ERROR");
        client.ok("NACK", json!({"deliveryTag": tag, "delay": 3_600_000}));
        let tag = client.delivery()["deliveryTag"].clone();
        let start = Instant::now();
        client.ok("NACK", json!({"deliveryTag": tag, "delay": 100}));
        let again = client.delivery();
        assert!(start.elapsed() >= Duration::from_millis(90), "{command}: {:?}", start.elapsed());
        assert_eq!((&again["body"], &again["deliveryCount"]), (&json!("later"), &json!(2)), "{command}");
    }
    client.ok("CONSUME", json!({"queueName": "t", "arguments": {"streamOffset": "first"}}));
    let tag = client.delivery()["deliveryTag"].clone();
    assert_eq!(client.fails("NACK", json!({"deliveryTag": tag, "delay": 1})), "VALIDATION_ERROR");
}
