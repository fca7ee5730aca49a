//! Tests that MessageX's SDKs get the routing, redelivery, validation and error codes of the MessageX broker.

use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

use crate::messagex::sdk::{log_in, publish};

fn binding(key: &str, arguments: &Value) -> Value {
    json!({"exchangeName": "x", "queueName": "q", "routingKey": key, "arguments": arguments})
}

/// Logs in, and declares the exchange `x` and the queue `q`.
fn with_exchange(gateway: &Gateway, kind: &str) -> MessageX {
    let mut client = log_in(gateway);
    client.ok("EXCHANGE_DECLARE", json!({"name": "x", "type": kind}));
    client.ok("QUEUE_DECLARE", json!({"name": "q"}));
    client
}

fn is_routed(client: &mut MessageX, key: &str, headers: &Value) -> bool {
    let message =
        json!({"exchangeName": "x", "routingKey": key, "body": 1, "headers": headers, "persistent": false});
    client.ok("PUBLISH", message)["routed"] == true
}

fn nack(client: &mut MessageX, delivery: &Value, requeue: bool) {
    let tag = &delivery["deliveryTag"];
    let response = client.ok("NACK", json!({"deliveryTag": tag, "requeue": requeue}));
    assert_eq!((&response["deliveryTag"], &response["rejected"]), (tag, &json!(true)));
}

#[test]
fn headers_are_compared_as_json() {
    let gateway = Gateway::start();
    let mut client = with_exchange(&gateway, "headers");
    let deep = json!({"k": {"a": 1, "b": [2.0, null]}});
    for (arguments, headers, is_match) in [
        (json!({"x-tenant": "a"}), json!({"x-tenant": "b"}), false),
        (json!({"x-tenant": "a"}), json!({}), false),
        (json!({"x-tenant": "a"}), json!({"x-tenant": "a"}), true),
        (json!({"x-match": "any", "x-tenant": "a"}), json!({"x-tenant": "a"}), true),
        (json!({"x-match": "any", "a": 1, "b": 2}), json!({"a": 2, "b": 2}), true),
        (json!({"x-match": "any", "a": 1, "b": 2}), json!({"a": 2}), false),
        (json!({"x-match": "all", "a": 1, "b": 2}), json!({"a": 2, "b": 2}), false),
        (json!({"x-match": "any"}), json!({}), true),
        (json!({}), json!({"a": 1}), true),
        (json!({"region": null}), json!({"region": "eu"}), false),
        (json!({"region": null}), json!({"region": "null"}), false),
        (json!({"region": null}), json!({}), false),
        (json!({"region": null}), json!({"region": null}), true),
        (json!({"a": null, "b": [1]}), json!({"a": 1, "b": [1]}), false),
        (json!({"a": null, "b": [1]}), json!({"a": null, "b": [1]}), true),
        (json!({"n": 1}), json!({"n": 1.0}), true),
        (json!({"n": 1.0}), json!({"n": 1}), true),
        (json!({"n": 1.5}), json!({"n": 1.5}), true),
        (json!({"n": 1}), json!({"n": "1"}), false),
        (json!({"n": 1}), json!({"n": true}), false),
        (deep.clone(), json!({"k": {"b": [2, null], "a": 1}}), true),
        (deep, json!({"k": {"b": [null, 2], "a": 1}}), false),
        (json!({"k": [1]}), json!({"k": "[1]"}), false),
        (json!({"k": "[1]"}), json!({"k": [1]}), false),
        (json!({"k": "[1]"}), json!({"k": "[1]"}), true),
    ] {
        assert_eq!(client.ok("BIND", binding("", &arguments))["binding"]["arguments"], arguments);
        assert_eq!(is_routed(&mut client, "", &headers), is_match, "{arguments} and {headers}");
        assert_eq!(client.ok("UNBIND", binding("", &arguments))["removed"], true);
        assert!(!is_routed(&mut client, "", &headers), "{arguments} is still bound");
    }
}

#[test]
fn sdk_binding_replaces_one_with_amqp_rules_and_applies_to_every_publisher() {
    let gateway = Gateway::start();
    let mut client = with_exchange(&gateway, "headers");
    let own = json!({"x-tenant": "a"});
    let other = json!({"x-tenant": "b"});
    let mut standard = MessageX::connect(&gateway.address("messagex"));
    standard.ok("BIND", binding("", &own));
    assert!(is_routed(&mut client, "", &other), "other clients keep AMQP's rules");
    assert_eq!(client.ok("UNBIND", binding("", &own))["removed"], true);
    assert!(!is_routed(&mut client, "", &other));
    standard.ok("BIND", binding("", &own));
    client.ok("BIND", binding("", &own));

    let gateway = gateway.kill_and_restart();
    let mut standard = MessageX::connect(&gateway.address("messagex"));
    assert!(!is_routed(&mut standard, "", &other));
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    for tenant in ["b", "a"] {
        let table = args().text("x-tenant").octet(b'S').long_text(tenant.as_bytes());
        // 0x2000 selects the property `headers`.
        amqp.publish(1, "x", "", 0, &args().short(0x2000).long_text(&table.0).0, tenant.as_bytes());
    }
    let is_from_amqp = |message: &Value| message["body"].is_string();
    assert_eq!(wait_until("a message", || standard.get("q").filter(is_from_amqp))["body"], "a");
}

#[test]
fn empty_routing_key_has_one_word() {
    let gateway = Gateway::start();
    let mut client = with_exchange(&gateway, "topic");
    let none = json!({});
    for (pattern, key, is_match) in [
        ("*", "", true),
        ("*", "a", true),
        ("*", "a.b", false),
        ("*.#", "", true),
        ("#.", "", true),
        ("#", "", true),
        ("", "", true),
        ("", "a", false),
        ("*.*", "", false),
        ("*.*", ".", true),
        ("a.#", "", false),
    ] {
        client.ok("BIND", binding(pattern, &none));
        assert_eq!(is_routed(&mut client, key, &none), is_match, "{pattern:?} and {key:?}");
        assert_eq!(client.ok("UNBIND", binding(pattern, &none))["removed"], true);
        assert!(!is_routed(&mut client, key, &none), "{pattern:?} is still bound");
    }
}

#[test]
fn unsettled_delivery_times_out_and_counts_as_a_failure() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.messagex]\nack_timeout_ms = 300\n"));
    let mut standard = MessageX::connect(&gateway.address("messagex"));
    standard.declare("plain");
    standard.publish("plain", &json!("held"));
    standard.consume("plain", 1);
    let held = standard.delivery();

    let mut client = log_in(&gateway);
    standard.declare("dead");
    client.ok("QUEUE_DECLARE", json!({"name": "orders", "maxDeliveryCount": 2, "deadLetterQueue": "dead"}));
    publish(&mut client, &[json!("first"), json!("second")]);
    client.ok("CONSUME", json!({"queueName": "orders"}));
    let deliveries = [client.delivery(), client.delivery()];
    assert_eq!(
        client.fails("ACK", json!({"deliveryTag": deliveries[0]["deliveryTag"]})),
        "ERR_INVALID_DELIVERY_TAG"
    );
    assert_eq!(
        deliveries.map(|delivery| json!([delivery["body"], delivery["deliveryCount"]])),
        [json!(["first", 1]), json!(["first", 2])]
    );
    assert_eq!(client.delivery()["body"], "second");
    assert_eq!(wait_until("the dead letter", || standard.get("dead"))["body"], "first");
    // Other clients have no timeout.
    standard.ack(&held);
}

#[test]
fn timed_out_delivery_goes_to_another_consumer() {
    let gateway =
        Gateway::start_with(Options::default().config("[protocols.messagex]\nack_timeout_ms = 300\n"));
    let mut stalled = log_in(&gateway);
    let mut other = log_in(&gateway);
    stalled.ok("QUEUE_DECLARE", json!({"name": "orders", "maxDeliveryCount": 1000}));
    publish(&mut stalled, &[json!("teapot")]);
    stalled.ok("CONSUME", json!({"queueName": "orders"}));
    stalled.delivery();
    other.ok("CONSUME", json!({"queueName": "orders"}));
    assert_eq!(other.delivery()["redelivered"], true);
}

#[test]
fn exhausted_message_is_kept_until_it_has_a_dead_letter_queue() {
    for (has_target, deliveries) in [(false, 5), (true, 2)] {
        let gateway = Gateway::start();
        let mut client = log_in(&gateway);
        client.ok("QUEUE_DECLARE", json!({"name": "dead"}));
        let options = json!({"name": "orders", "maxDeliveryCount": 2, "deadLetterQueue": "dead"});
        client.ok("QUEUE_DECLARE", if has_target { options } else { json!({"name": "orders"}) });
        client.ok("QUEUE_DELETE", json!({"queueName": "dead"}));
        publish(&mut client, &[json!("poison"), json!("next")]);

        let gateway = gateway.kill_and_restart();
        let mut client = log_in(&gateway);
        client.ok("CONSUME", json!({"queueName": "orders"}));
        for count in 1..=deliveries {
            let delivery = client.delivery();
            assert_eq!((&delivery["body"], &delivery["deliveryCount"]), (&json!("poison"), &json!(count)));
            nack(&mut client, &delivery, true);
        }
        let next = client.delivery();
        assert_eq!(next["body"], "next");
        assert_eq!(client.ok("ACK", json!({"deliveryTag": next["deliveryTag"]}))["acknowledged"], true);

        client.ok("QUEUE_DECLARE", json!({"name": "dead"}));
        if !has_target {
            let definition = json!({"dead-letter-exchange": "", "dead-letter-routing-key": "dead"});
            let policy = json!({"pattern": "^orders$", "definition": definition}).to_string();
            let headers = [("Content-Type", "application/json")];
            let response =
                gateway.admin().headers(&headers).send_bytes("PUT /policies/rescue", policy.as_bytes());
            assert!(response.status < 300, "{}", response.text());
        }
        let dead = wait_until("the dead letter", || client.get("dead"));
        assert_eq!(
            (&dead["body"], &dead["headers"]["x-death"][0]["count"]),
            (&json!("poison"), &json!(deliveries))
        );
    }
}

#[test]
fn nack_without_requeue_discards_and_history_extends_the_publishers() {
    let gateway = Gateway::start();
    let mut client = log_in(&gateway);
    client.ok("QUEUE_DECLARE", json!({"name": "dead"}));
    client.ok("QUEUE_DECLARE", json!({"name": "orders", "maxDeliveryCount": 1, "deadLetterQueue": "dead"}));
    publish(&mut client, &[json!("discarded")]);
    let headers =
        json!({"x-death": [{"queue": "old"}], "x-first-death-queue": "old", "x-last-death-queue": "old"});
    client.ok(
        "PUBLISH",
        json!({"exchangeName": "shop", "routingKey": "new", "message": "again", "headers": headers}),
    );
    client.ok("CONSUME", json!({"queueName": "orders"}));
    for requeue in [false, true] {
        let delivery = client.delivery();
        nack(&mut client, &delivery, requeue);
    }
    let dead = wait_until("the dead letter", || client.get("dead"));
    let headers = &dead["headers"];
    assert_eq!(
        [&dead["body"], &headers["x-first-death-queue"], &headers["x-last-death-queue"]],
        ["again", "old", "orders"]
    );
    assert_eq!([&headers["x-death"][0]["queue"], &headers["x-death"][1]["queue"]], ["old", "orders"]);
}

#[test]
fn repeated_and_needless_commands_succeed() {
    let gateway = Gateway::start();
    let mut client = with_exchange(&gateway, "direct");
    for declaration in [json!({"name": " q\n"}), json!({"name": "q", "maxDeliveryCount": 5})] {
        assert_eq!(client.ok("QUEUE_DECLARE", declaration)["queue"]["name"], "q");
    }
    // The default limit does not get in the way of other clients, in either order.
    let mut standard = MessageX::connect(&gateway.address("messagex"));
    standard.declare("q");
    standard.declare("older");
    assert_eq!(
        client.ok("QUEUE_DECLARE", json!({"name": "older"}))["queue"]["maxDeliveryCount"],
        Value::Null
    );

    assert_eq!(client.ok("EXCHANGE_DELETE", json!({"exchangeName": "missing"}))["deleted"], false);
    client.ok("BIND", binding("", &json!({})));
    assert_eq!(client.ok("PUBLISH", json!({"exchangeName": " x ", "message": 1}))["routedQueues"], 1);
    for (field, value) in [("routingKey", "other"), ("exchangeName", "missing"), ("queueName", "missing")] {
        let mut absent = binding("", &json!({}));
        absent[field] = json!(value);
        assert_eq!(client.ok("UNBIND", absent)["removed"], false, "{field}");
    }

    let requests = [(); 2].map(|()| client.try_send("CONSUME", json!({"queueName": "q"})).expect("sent"));
    let [first, second] =
        requests.map(|id| client.try_response(&id).expect("a response").expect("a consumer"));
    assert_eq!((&first, &first["prefetchCount"]), (&second, &json!(1)));
    assert_eq!(client.ok("QUEUE_GET", json!({"name": "q"}))["consumerCount"], 1);
    let cancelled = client.ok("CANCEL", json!({"consumerTag": first["consumerTag"]}));
    assert_eq!((&cancelled["queueName"], &cancelled["cancelled"]), (&json!("q"), &json!(true)));
}

#[test]
fn failures_have_the_codes_of_messagex() {
    let gateway = Gateway::start();
    let mut client = with_exchange(&gateway, "direct");
    let mut owner = log_in(&gateway);
    owner.ok("QUEUE_DECLARE", json!({"name": "private", "exclusive": true}));
    let many: Value = (0..33).map(|index| (index.to_string(), index)).collect();
    let private = json!({"exchangeName": "x", "queueName": "private"});
    for (command, payload, code) in [
        ("SHOUT", json!({}), "ERR_UNKNOWN_COMMAND"),
        ("QUEUE_DECLARE", json!({"name": ""}), "ERR_INVALID_QUEUE_NAME"),
        ("QUEUE_DECLARE", json!({"name": "  "}), "ERR_INVALID_QUEUE_NAME"),
        ("QUEUE_DECLARE", json!({"name": "n".repeat(256)}), "ERR_INVALID_QUEUE_NAME"),
        ("QUEUE_DECLARE", json!({"name": "n", "durable": null}), "ERR_INVALID_QUEUE_OPTIONS"),
        ("QUEUE_DECLARE", json!({"name": "n", "maxDeliveryCount": 1.5}), "ERR_INVALID_MAX_DELIVERY_COUNT"),
        ("QUEUE_DECLARE", json!({"name": "n", "deadLetterQueue": " "}), "ERR_INVALID_DEAD_LETTER_QUEUE"),
        ("QUEUE_DECLARE", json!({"name": "n", "deadLetterQueue": "missing"}), "ERR_QUEUE_DECLARE_FAILED"),
        ("QUEUE_DECLARE", json!({"name": "n", "deadLetterQueue": "n"}), "ERR_QUEUE_DECLARE_FAILED"),
        ("QUEUE_DECLARE", json!({"name": "q", "maxDeliveryCount": 2}), "ERR_QUEUE_DECLARE_FAILED"),
        ("QUEUE_DECLARE", json!({"name": "private", "exclusive": true}), "ERR_QUEUE_DECLARE_FAILED"),
        ("QUEUE_DELETE", json!({}), "ERR_INVALID_QUEUE_NAME"),
        ("QUEUE_DELETE", json!({"queueName": "n"}), "ERR_QUEUE_NOT_FOUND"),
        ("QUEUE_DELETE", json!({"queueName": "private"}), "ERR_EXCLUSIVE_QUEUE_ACCESS"),
        ("EXCHANGE_DECLARE", json!({"name": "", "type": "direct"}), "ERR_INVALID_EXCHANGE_NAME"),
        ("EXCHANGE_DECLARE", json!({"name": "n"}), "ERR_INVALID_EXCHANGE_TYPE"),
        ("EXCHANGE_DECLARE", json!({"name": "n", "type": "ring"}), "ERR_INVALID_EXCHANGE_TYPE"),
        (
            "EXCHANGE_DECLARE",
            json!({"name": "n", "type": "topic", "durable": 1}),
            "ERR_INVALID_EXCHANGE_OPTIONS",
        ),
        ("EXCHANGE_DECLARE", json!({"name": "x", "type": "topic"}), "ERR_EXCHANGE_DECLARE_FAILED"),
        ("EXCHANGE_DELETE", json!({"exchangeName": ""}), "ERR_INVALID_EXCHANGE_NAME"),
        ("BIND", json!({"exchangeName": "", "queueName": "q"}), "ERR_INVALID_EXCHANGE_NAME"),
        ("BIND", json!({"exchangeName": "x", "queueName": ""}), "ERR_INVALID_QUEUE_NAME"),
        ("BIND", binding(&"k".repeat(256), &json!({})), "ERR_INVALID_ROUTING_KEY"),
        ("BIND", binding("", &json!([])), "ERR_INVALID_BINDING_ARGUMENTS"),
        ("BIND", binding("", &many), "ERR_INVALID_BINDING_ARGUMENTS"),
        ("BIND", binding("", &json!({"x-match": "all-with-x"})), "ERR_INVALID_BINDING_ARGUMENTS"),
        ("BIND", json!({"exchangeName": "n", "queueName": "q"}), "ERR_BIND_FAILED"),
        ("BIND", json!({"exchangeName": "x", "queueName": "n"}), "ERR_BIND_FAILED"),
        ("BIND", private.clone(), "ERR_EXCLUSIVE_QUEUE_ACCESS"),
        ("UNBIND", private, "ERR_EXCLUSIVE_QUEUE_ACCESS"),
        (
            "PUBLISH",
            json!({"exchangeName": "", "routingKey": "q", "message": 1}),
            "ERR_INVALID_EXCHANGE_NAME",
        ),
        ("PUBLISH", json!({"exchangeName": "x", "routingKey": 1, "message": 1}), "ERR_INVALID_ROUTING_KEY"),
        ("PUBLISH", json!({"exchangeName": "x"}), "ERR_MISSING_MESSAGE"),
        ("PUBLISH", json!({"exchangeName": "x", "message": 1, "headers": null}), "ERR_INVALID_HEADERS"),
        ("PUBLISH", json!({"exchangeName": "n", "message": 1}), "ERR_PUBLISH_FAILED"),
        ("CONSUME", json!({"queueName": 1}), "ERR_INVALID_QUEUE_NAME"),
        ("CONSUME", json!({"queueName": "n"}), "ERR_QUEUE_NOT_FOUND"),
        ("CONSUME", json!({"queueName": "private"}), "ERR_EXCLUSIVE_QUEUE_ACCESS"),
        ("ACK", json!({}), "ERR_INVALID_DELIVERY_TAG"),
        ("NACK", json!({"deliveryTag": "t"}), "ERR_INVALID_DELIVERY_TAG"),
        ("NACK", json!({"deliveryTag": "t", "requeue": "yes"}), "ERR_INVALID_REQUEUE"),
        ("CANCEL", json!({"consumerTag": ""}), "ERR_INVALID_CONSUMER_TAG"),
        ("CANCEL", json!({"consumerTag": "t"}), "ERR_CONSUMER_NOT_FOUND"),
        // MessageX has no such command.
        ("QUEUE_PURGE", json!({"name": "n"}), "QUEUE_NOT_FOUND"),
    ] {
        assert_eq!(client.fails(command, payload.clone()), code, "{command} {payload}");
    }
}

/// Gets the next message of a queue, and requeues it.
fn fail_one(client: &mut MessageX, queue: &str) {
    let delivery = wait_until("a message", || {
        let reply = client.ok("GET", json!({"queueName": queue, "autoAck": false}));
        Some(reply["message"].clone()).filter(|message| !message.is_null())
    });
    client.ok("NACK", json!({"deliveryTag": delivery["deliveryTag"], "requeue": true}));
}

#[test]
fn an_exhausted_message_prevents_a_deletion_if_empty() {
    let gateway = Gateway::start();
    let mut client = log_in(&gateway);
    client.ok("QUEUE_DECLARE", json!({"name": "q", "maxDeliveryCount": 1}));
    let mut standard = MessageX::connect(&gateway.address("messagex"));
    standard.publish("q", &json!(1));
    fail_one(&mut standard, "q");
    assert_eq!(standard.get("q"), None);
    let delete = |path| gateway.http().send_bytes(&format!("DELETE {path}"), b"");
    let refusal = delete("/admin/v1/queues/q?if_empty=true");
    assert_eq!(refusal.status, 409, "{}", refusal.text());
    assert_eq!(client.ok("QUEUE_DELETE", json!({"queueName": "q"}))["messageCount"], 1);
}

#[test]
fn exported_definitions_keep_the_retry_rules() {
    let old = Gateway::start();
    let new = Gateway::start();
    let definitions = |gateway: &Gateway, method: &str, body: &str| {
        let response = gateway.admin().send_bytes(&format!("{method} /definitions"), body.as_bytes());
        assert_eq!(response.status, 200, "{}", response.text());
        serde_json::from_str::<Value>(&response.text()).expect("JSON")
    };
    let limited = json!({"name": "a", "maxDeliveryCount": 2, "deadLetterQueue": "dead"});
    let mut client = log_in(&old);
    for queue in [
        json!({"name": "dead"}),
        json!({"name": "gone"}),
        limited.clone(),
        json!({"name": "orphan", "deadLetterQueue": "gone"}),
    ] {
        client.ok("QUEUE_DECLARE", queue);
    }
    client.ok("QUEUE_DELETE", json!({"queueName": "gone"}));
    let file = definitions(&old, "GET", "");
    for _ in 0..2 {
        assert_eq!(definitions(&new, "POST", &file.to_string())["warnings"], json!([]));
    }
    let new = new.kill_and_restart();
    assert_eq!(definitions(&new, "GET", "")["queues"], file["queues"]);
    assert_eq!(log_in(&new).ok("QUEUE_DECLARE", limited)["queue"]["maxDeliveryCount"], 2);

    let mut standard = MessageX::connect(&new.address("messagex"));
    standard.publish("a", &json!(1));
    for _ in 0..2 {
        fail_one(&mut standard, "a");
    }
    assert_eq!(wait_until("a dead letter", || standard.get("dead"))["body"], 1);
}

#[test]
fn exhausted_messages_are_counted_and_can_be_moved() {
    let gateway =
        Gateway::start_with(Options::default().config("listeners.amqp-http.addr = '127.0.0.1:0'\n"));
    log_in(&gateway).ok("QUEUE_DECLARE", json!({"name": "q", "maxDeliveryCount": 1}));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("QUEUE_DECLARE", json!({"name": "small", "durable": true, "arguments": {"maxLength": 1}}));
    client.declare("rest");
    for body in 1..=4 {
        client.publish("q", &json!(body));
    }
    for _ in 0..3 {
        fail_one(&mut client, "q");
    }
    let counts = |gateway: &Gateway| {
        let queue = gateway.admin().fetch("/queues/q").json();
        json!([queue["messages"], queue["ready"], queue["parked"]])
    };
    let command = |line: &str| {
        let line = format!("{line} --url http://{}", gateway.address("http"));
        let (code, stdout, stderr) =
            harness::gateway::run(&line.split(' ').collect::<Vec<_>>(), &[], gateway.home());
        (code, stdout + &stderr)
    };
    assert_eq!(counts(&gateway), json!([4, 1, 3]));
    let guest = [("Authorization", "Basic Z3Vlc3Q6Z3Vlc3Q=")];
    let row = gateway.http_on("amqp-http").headers(&guest).fetch("/api/queues/%2F/q").json();
    assert_eq!([&row["messages"], &row["messages_ready"]], [4, 1]);
    let table = command("queues q").1.to_lowercase();
    let last_columns: Vec<_> = table.lines().flat_map(|line| line.split_whitespace().skip(5)).collect();
    assert_eq!(last_columns[..4], ["parked", "delayed", "3", "0"], "{table}");

    // The messages that a move skips or cannot place stay parked.
    assert!(command("move q rest --origin other").1.contains("moved 0 messages"));
    let (code, output) = command("move q small");
    assert!(code == Some(1) && output.contains("stopped after moving 1 message"), "{output}");
    assert_eq!(counts(&gateway), json!([3, 1, 2]));
    assert!(command("move q rest --count 1").1.contains("moved 1 message"));
    assert!(command("move q rest").1.contains("moved 2 messages"));

    let gateway = gateway.kill_and_restart();
    assert_eq!(counts(&gateway), json!([0, 0, 0]));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    for (queue, body) in [("small", 1), ("rest", 2), ("rest", 3), ("rest", 4)] {
        let message = client.get(queue).expect("a message");
        assert_eq!([&message["body"], &message["deliveryCount"]], [body, 1]);
    }
    assert_eq!(client.get("rest"), None);
}
