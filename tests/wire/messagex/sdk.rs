//! Tests the requests that MessageX's own SDKs send, and the responses and defaults that they rely on.

use std::io::Read as _;

use harness::messagex::MessageX;
use harness::{Gateway, Options, wait_until};
use serde_json::{Value, json};

const USERS: &str = r#"
[[auth.users]]
name = "ann"
password = "secret"
permissions = [{ vhost = "/", configure = "own-.*", write = "own-.*", read = "own-.*" }]
"#;

fn greet(gateway: &Gateway) -> MessageX {
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let greeting = client.ok("CONNECT", json!({"clientName": "billing"}));
    assert_eq!((&greeting["clientName"], &greeting["protocolVersion"]), (&json!("billing"), &json!(1)));
    client
}

pub(crate) fn log_in(gateway: &Gateway) -> MessageX {
    let mut client = greet(gateway);
    client.ok("AUTH", json!({"username": "guest", "password": "guest"}));
    client
}

fn binding() -> Value {
    json!({"exchangeName": "shop", "queueName": "orders", "routingKey": "new", "arguments": {}})
}

/// Binds the queue `orders` to the exchange `shop`, and publishes a message for each body.
pub(crate) fn publish(client: &mut MessageX, bodies: &[Value]) {
    client.ok("EXCHANGE_DECLARE", json!({"name": "shop", "type": "direct"}));
    client.ok("BIND", binding());
    for body in bodies {
        let message = json!({"exchangeName": "shop", "routingKey": "new", "message": body, "headers": {}});
        let confirm = client.ok("PUBLISH", message);
        assert_eq!((&confirm["exchangeName"], &confirm["routedQueues"]), (&json!("shop"), &json!(1)));
    }
}

#[test]
fn greeting_grants_nothing_where_a_login_is_required() {
    let gateway = Gateway::start_with(Options::default().config(USERS));
    let mut client = greet(&gateway);
    assert_eq!(client.ok("HEARTBEAT", json!({}))["pong"], true);
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "own-q"})), "ERR_AUTH_REQUIRED");
    assert_eq!(client.fails("AUTH", json!({"clientName": "billing"})), "ERR_INVALID_CREDENTIALS");
    assert_eq!(client.fails("CONNECT", json!({"clientName": ""})), "ERR_INVALID_CLIENT_NAME");
    assert_eq!(client.fails("AUTH", json!({"username": "ann", "password": "wrong"})), "ERR_AUTH_FAILED");
    let login = client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
    assert_eq!((&login["authenticated"], &login["username"]), (&json!(true), &json!("ann")));
    assert_eq!(client.fails("CONNECT", json!({"clientName": "again"})), "ERR_ALREADY_AUTHENTICATED");
    client.ok("QUEUE_DECLARE", json!({"name": "own-q"}));
    let leak = json!({"name": "own-leak", "deadLetterQueue": "other"});
    assert_eq!(client.fails("QUEUE_DECLARE", leak), "FORBIDDEN");
}

#[test]
fn connect_with_credentials_keeps_the_standard_dialect() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    let login = json!({"clientName": "billing", "username": "guest", "password": "guest"});
    assert!(client.ok("CONNECT", login)["connectionId"].is_string());
    let declared = client.ok("QUEUE_DECLARE", json!({"name": "q"}));
    assert_eq!(
        client.fails("QUEUE_DECLARE", json!({"name": "r", "maxDeliveryCount": 2})),
        "VALIDATION_ERROR"
    );
    assert_eq!((&declared["durable"], declared.get("queue")), (&json!(true), None));
    assert_eq!(client.fails("PUBLISH", json!({"queueName": "q", "message": 1})), "VALIDATION_ERROR");
}

#[test]
fn greeting_without_auth_is_an_anonymous_login_in_the_standard_dialect() {
    let gateway = Gateway::start();
    let mut client = MessageX::connect(&gateway.address("messagex"));
    assert_eq!(client.fails("CONNECT", json!({"clientName": 7})), "ERR_INVALID_CLIENT_NAME");
    assert!(client.ok("CONNECT", json!({"clientName": "billing"}))["connectionId"].is_string());
    let declared = client.ok("QUEUE_DECLARE", json!({"name": "q"}));
    assert_eq!((&declared["durable"], declared.get("queue")), (&json!(true), None));
    let login = json!({"username": "guest", "password": "guest"});
    assert_eq!(client.fails("AUTH", login), "PRECONDITION_FAILED");
}

#[test]
fn topology_commands_have_the_members_that_the_sdks_read() {
    let gateway = Gateway::start();
    let mut client = log_in(&gateway);
    let exchange = client.ok("EXCHANGE_DECLARE", json!({"name": "shop", "type": "direct"}));
    assert_eq!(
        exchange["exchange"],
        json!({"id": "shop", "name": "shop", "type": "direct", "durable": true})
    );
    assert_eq!(
        client.ok("QUEUE_DECLARE", json!({"name": "orders"}))["queue"],
        json!({"id": "orders", "name": "orders", "durable": true, "exclusive": false, "autoDelete": false,
            "maxDeliveryCount": 5, "deadLetterQueue": null})
    );
    let mut bound = binding();
    bound["id"] = json!("shop:orders:new");
    assert_eq!(client.ok("BIND", binding())["binding"], bound);
    assert_eq!(client.ok("UNBIND", binding())["removed"], true);
    let unrouted =
        client.ok("PUBLISH", json!({"exchangeName": "shop", "routingKey": "new", "message": null}));
    assert_eq!(unrouted["routedQueues"], 0);
    for (command, field, name) in
        [("QUEUE_DELETE", "queueName", "orders"), ("EXCHANGE_DELETE", "exchangeName", "shop")]
    {
        let deleted = client.ok(command, json!({field: name}));
        assert_eq!((&deleted[field], &deleted["deleted"]), (&json!(name), &json!(true)));
    }
    wait_until("the client's name in the list of connections", || {
        let listed = gateway.admin().fetch("/connections").json();
        listed["connections"].as_array()?.iter().any(|row| row["name"] == "billing").then_some(())
    });
}

#[test]
fn messages_survive_a_kill_and_are_delivered_one_at_a_time() {
    let gateway = Gateway::start();
    let mut client = log_in(&gateway);
    client.ok("QUEUE_DECLARE", json!({"name": "orders"}));
    let bodies = [json!({"id": 7}), json!("teapot")];
    publish(&mut client, &bodies);

    let gateway = gateway.kill_and_restart();
    let mut client = log_in(&gateway);
    client.ok("CONSUME", json!({"queueName": "orders"}));
    let first = client.delivery();
    assert_eq!((&first["body"], &first["deliveryCount"]), (&bodies[0], &json!(1)));
    let created = first["createdAt"].as_str().expect("a string");
    let ms = first["timestamp"].as_u64().expect("a number");
    let time_of_day = format!(
        "T{:02}:{:02}:{:02}.{:03}Z",
        ms / 3_600_000 % 24,
        ms / 60_000 % 60,
        ms / 1000 % 60,
        ms % 1000
    );
    assert!(created.ends_with(&time_of_day), "{created} at {ms}");
    let queue = client.ok("QUEUE_GET", json!({"name": "orders"}));
    assert_eq!((&queue["messageCount"], &queue["unackedCount"]), (&json!(1), &json!(1)));
    client.ack(&first);
    assert_eq!(client.delivery()["body"], bodies[1]);
}

#[test]
fn message_moves_to_the_dead_letter_queue_after_its_last_delivery() {
    for (options, deliveries) in [(json!({"maxDeliveryCount": 2}), 2), (json!({}), 5)] {
        let gateway = Gateway::start();
        let mut client = log_in(&gateway);
        client.ok("QUEUE_DECLARE", json!({"name": "dead"}));
        let mut declaration = options;
        declaration["name"] = json!("orders");
        declaration["deadLetterQueue"] = json!("dead");
        let queue = &client.ok("QUEUE_DECLARE", declaration)["queue"];
        assert_eq!(
            (&queue["maxDeliveryCount"], &queue["deadLetterQueue"]),
            (&json!(deliveries), &json!("dead"))
        );
        publish(&mut client, &[json!("teapot")]);
        for queue in ["dead", "orders"] {
            client.ok("CONSUME", json!({"queueName": queue}));
        }
        for count in 1..=deliveries {
            let delivery = client.delivery();
            assert_eq!(
                (&delivery["queueName"], &delivery["deliveryCount"]),
                (&json!("orders"), &json!(count))
            );
            client.ok("NACK", json!({"deliveryTag": delivery["deliveryTag"], "requeue": true}));
        }
        let dead = client.delivery();
        assert_eq!((&dead["queueName"], &dead["body"]), (&json!("dead"), &json!("teapot")));
        assert_eq!((&dead["routingKey"], &dead["deliveryCount"]), (&json!("new"), &json!(1)));
        let headers = &dead["headers"];
        let reason = "max-delivery-count";
        assert_eq!(
            ["x-first-death-queue", "x-last-death-queue", "x-last-death-reason"].map(|name| &headers[name]),
            ["orders", "orders", reason]
        );
        let time = headers["x-death"][0]["time"].as_str().expect("a string");
        assert!(time.len() == 24 && time.ends_with('Z'), "{time}");
        assert_eq!(
            headers["x-death"],
            json!([{"queue": "orders", "reason": reason, "count": deliveries, "time": time}])
        );
    }
}

#[test]
fn invalid_retry_options_name_their_field() {
    let gateway = Gateway::start();
    let mut client = log_in(&gateway);
    for (declaration, field) in [
        (json!({"name": "q", "maxDeliveryCount": 0}), "maxDeliveryCount"),
        (json!({"name": "q", "maxDeliveryCount": 65_536}), "maxDeliveryCount"),
        (json!({"name": "q", "deadLetterQueue": "q"}), "deadLetterQueue"),
        (json!({"name": "q", "deadLetterQueue": "d", "arguments": {"maxLength": 1}}), "arguments"),
    ] {
        let failure = client.call("QUEUE_DECLARE", declaration).expect_err("an invalid declaration");
        assert!(failure.message.starts_with(&format!("Field '{field}'")), "{failure:?}");
    }
}

#[test]
fn user_id_is_only_ever_the_authenticated_publisher() {
    let gateway = Gateway::start_with(Options::default().config(&USERS.replace("own-", "")));
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
    client.declare("q");
    for (command, field) in [("PUBLISH", "queueName"), ("TOPIC_PUBLISH", "topic")] {
        let forged = json!({field: "q", "body": 1, "properties": {"userId": "admin"}});
        let refusal = client.call(command, forged).expect_err("a refusal");
        assert!(refusal.code == "FORBIDDEN" && refusal.message.contains("userId is 'admin'"), "{refusal:?}");
    }
    assert_eq!(client.get("q"), None);

    // Some JSON parsers take the first of two members.
    let twice = r#"{"version": 1, "type": "COMMAND", "command": "PUBLISH", "requestId": "twice", "payload":
        {"queueName": "q", "body": 1, "properties": {"userId": "admin", "userId": "ann"}}}"#;
    client.write_frame(twice.as_bytes()).expect("send");
    client.try_response("twice").expect("a response").expect("a confirm");
    client.try_send("GET", json!({"queueName": "q"})).expect("send");
    let mut length = [0; 4];
    client.socket().read_exact(&mut length).expect("a length");
    let mut text = String::new();
    client.socket().take(u32::from_be_bytes(length).into()).read_to_string(&mut text).expect("a packet");
    assert!(text.contains(r#""userId":"ann""#) && !text.contains("admin"), "{text}");
}
