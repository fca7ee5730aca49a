//! A member of a command takes effect, or the command is refused and changes nothing.

use std::collections::BTreeSet;

use harness::messagex::MessageX;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::sdk::log_in;

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

/// Returns what the commands can change.
fn state(observer: &mut MessageX) -> [Value; 3] {
    ["QUEUE_LIST", "EXCHANGE_LIST", "BINDING_LIST"].map(|command| observer.ok(command, json!({})))
}

#[track_caller]
fn assert_refused(client: &mut MessageX, command: &str, payload: &Value, expected: &str) {
    let failure = client.call(command, payload.clone()).expect_err(&format!("{command} {payload}"));
    assert!(failure.message.contains(expected), "{command} {payload}: {failure:?}");
}

/// Returns a payload for every command but AUTH, in an order in which they succeed. `$tag` is a delivery tag.
fn commands() -> Vec<(&'static str, Value)> {
    let binding = json!({"queueName": "q", "exchangeName": "x"});
    let exchange_binding = json!({"destinationExchange": "x", "exchangeName": "amq.fanout"});
    vec![
        ("PING", json!({})),
        ("STATS", json!({})),
        ("QOS", json!({"prefetch": 1})),
        ("QUEUE_DECLARE", json!({"name": "q"})),
        ("EXCHANGE_DECLARE", json!({"name": "x", "type": "fanout"})),
        ("QUEUE_BIND", binding.clone()),
        ("EXCHANGE_BIND", exchange_binding.clone()),
        ("QUEUE_GET", json!({"name": "q"})),
        ("QUEUE_LIST", json!({})),
        ("EXCHANGE_LIST", json!({})),
        ("BINDING_LIST", json!({})),
        ("CONSUME", json!({"queueName": "q", "consumerTag": "c"})),
        ("CANCEL", json!({"consumerTag": "c"})),
        ("PUBLISH", json!({"queueName": "q", "body": {"own": 1}, "headers": {"own": 1}})),
        ("GET", json!({"queueName": "q"})),
        ("RECOVER", json!({})),
        ("QUEUE_PURGE", json!({"name": "q"})),
        ("ACK", json!({"deliveryTag": "$tag"})),
        ("NACK", json!({"deliveryTag": "$tag"})),
        ("REJECT", json!({"deliveryTag": "$tag"})),
        ("TOPIC_PUBLISH", json!({"topic": "t", "body": 1})),
        ("TOPIC_SUBSCRIBE", json!({"topic": "t", "subscriptionId": "s"})),
        ("TOPIC_UNSUBSCRIBE", json!({"subscriptionId": "s"})),
        ("GROUP_CONSUME", json!({"topic": "t", "group": "g"})),
        ("EXCHANGE_UNBIND", exchange_binding),
        ("QUEUE_UNBIND", binding),
        ("EXCHANGE_DELETE", json!({"name": "x"})),
        ("QUEUE_DELETE", json!({"name": "q"})),
        ("DISCONNECT", json!({})),
    ]
}

#[test]
fn every_command_refuses_an_unknown_member_and_changes_nothing() {
    let gateway = Gateway::start();
    let mut observer = connect(&gateway);
    assert_refused(&mut observer, "AUTH", &json!({"vhots": "shop"}), "did you mean 'vhost'?");
    observer.ok("AUTH", json!({}));

    // The error lists the server's commands, so a new one fails here until it has a payload above.
    let unknown = observer.call("SHOUT", json!({})).expect_err("an unknown command").message;
    let listed = unknown.split_once("expected one of ").expect("a list of commands").1.split(", ");
    let tested = commands().into_iter().map(|(command, _)| command).chain(["AUTH"]);
    assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(tested));

    for mut client in [connect(&gateway), log_in(&gateway)] {
        for (command, mut payload) in commands() {
            if payload["deliveryTag"] == "$tag" {
                client.ok("PUBLISH", json!({"queueName": "q", "body": 1}));
                payload["deliveryTag"] =
                    client.ok("GET", json!({"queueName": "q"}))["message"]["deliveryTag"].take();
            }
            let before = state(&mut observer);
            let mut surplus = payload.clone();
            surplus["surplus"] = true.into();
            assert_refused(&mut client, command, &surplus, "Field 'surplus' is not known");

            let packet = json!({"version": 1, "type": "COMMAND", "requestId": "r", "command": command,
                "payload": payload, "surplus": true});
            client.write_frame(packet.to_string().as_bytes()).expect("send");
            let failure = client.try_response("r").expect("a response").expect_err(command);
            assert!(failure.message.contains("Field 'surplus' is not known"), "{command}: {failure:?}");

            assert_eq!(state(&mut observer), before, "{command}");
            client.ok(command, payload);
        }
    }
}

#[test]
fn a_member_without_effect_is_refused_with_the_reason() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    assert_refused(&mut client, "AUTH", &json!({"password": "guest"}), "'username' is required");
    assert_refused(&mut client, "AUTH", &json!({"token": "t", "password": "p"}), "excludes 'password'");
    client.declare("q");
    client.publish("q", &json!(1));
    client.ok("QUEUE_DECLARE", json!({"name": "s", "durable": true, "arguments": {"queueType": "stream"}}));
    let before = state(&mut client);

    let queue = |arguments: Value| json!({"name": "new", "arguments": arguments});
    let exchange = |arguments: Value| json!({"name": "new", "type": "direct", "arguments": arguments});
    let consumer = |queue: &str, arguments: Value| json!({"queueName": queue, "arguments": arguments});
    let message = |properties: Value| json!({"queueName": "q", "body": 1, "properties": properties});
    for (command, payload, expected) in [
        ("queue_delete", json!({"name": "q"}), "did you mean 'QUEUE_DELETE'?"),
        ("QUEUE_DELETE", json!({"name": "q", "if_empty": true}), "did you mean 'ifEmpty'?"),
        ("QUEUE_DECLARE", json!({"name": "new", "messageTtl": 5}), "expected one of name, durable"),
        ("QUEUE_DECLARE", json!({"name": "q", "passive": true, "durable": true}), "excludes 'durable'"),
        ("QUEUE_DECLARE", queue(json!({"messageTTL": 5})), "did you mean 'messageTtl'?"),
        ("QUEUE_DECLARE", queue(json!({"x-max-lenght": 5})), "did you mean 'x-max-length'?"),
        ("QUEUE_DECLARE", queue(json!({"expires": 5, "x-expires": 9})), "repeats 'expires'"),
        ("QUEUE_DECLARE", queue(json!({"queueMode": "lazy"})), "'arguments.queueMode' has no effect"),
        ("QUEUE_DECLARE", queue(json!({"deadLetterStrategy": "at-least-once"})), "has no effect"),
        (
            "EXCHANGE_DECLARE",
            json!({"name": "amq.topic", "passive": true, "type": "direct"}),
            "excludes 'type'",
        ),
        ("EXCHANGE_DECLARE", exchange(json!({"alternateExchang": "x"})), "did you mean 'alternateExchange'?"),
        ("EXCHANGE_DECLARE", exchange(json!({"hashHeader": "h"})), "'arguments.hashHeader' has no effect"),
        ("PUBLISH", message(json!({"correlation_id": "c"})), "did you mean 'correlationId'?"),
        ("PUBLISH", message(json!({"ttl": 5})), "'properties.ttl' is not known"),
        ("TOPIC_PUBLISH", json!({"topic": "s", "body": 1, "delay": 5}), "use PUBLISH"),
        (
            "TOPIC_PUBLISH",
            json!({"topic": "s", "body": 1, "ephemeral": true, "persistent": true}),
            "excludes 'persistent'",
        ),
        ("TOPIC_SUBSCRIBE", json!({"topic": "s", "cursor": "c"}), "pass the cursor as 'from'"),
        ("TOPIC_SUBSCRIBE", json!({"topic": "s", "from": "latest", "rewind": 1}), "excludes 'rewind'"),
        (
            "TOPIC_SUBSCRIBE",
            json!({"topic": "s", "from": "last_per_topic", "rewind": 1}),
            "excludes 'rewind'",
        ),
        ("CONSUME", json!({"queueName": "q", "autoAck": true, "prefetch": 1}), "excludes 'prefetch'"),
        ("CONSUME", consumer("q", json!({"streamOffset": "first"})), "'q' is not a stream"),
        ("CONSUME", consumer("s", json!({"streamOfset": "first"})), "did you mean 'streamOffset'?"),
        ("CONSUME", consumer("s", json!({"streamMatchUnfiltered": "true"})), "must be true or false"),
        ("CONSUME", consumer("s", json!({"streamMatchUnfiltered": true})), "requires 'streamFilter'"),
        ("CONSUME", json!({"queueName": "s", "exclusive": true}), "'s' is a stream"),
        ("CONSUME", json!({"queueName": "s", "priority": 1}), "'s' is a stream"),
    ] {
        assert_refused(&mut client, command, &payload, expected);
    }
    let both = json!({"queueName": "other", "name": "q"});
    assert_refused(&mut log_in(&gateway), "QUEUE_DELETE", &both, "repeats 'queueName'");
    assert_eq!(state(&mut client), before);

    // These values ask for nothing.
    client.ok("QUEUE_DECLARE", json!({"name": "q", "passive": true, "durable": false, "arguments": {}}));
    client.ok("CONSUME", json!({"queueName": "q", "autoAck": true, "prefetch": 0}));
}

#[test]
fn client_id_names_the_connection() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.ok("AUTH", json!({"clientId": "till-7"}));
    wait_until("the name in the list of connections", || {
        let listed = gateway.admin().fetch("/connections").json();
        listed["connections"].as_array()?.iter().any(|row| row["name"] == "till-7").then_some(())
    });
}
