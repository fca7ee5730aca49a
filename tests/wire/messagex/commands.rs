//! Tests every MessageX command, alias, event and error code over a socket.

use std::io::{Read, Write};

use harness::messagex::MessageX;
use harness::{Gateway, Options};
use serde_json::{Value, json};

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

#[test]
fn session_commands() {
    let gateway = Gateway::start();
    for name in ["AUTH", "AUTHENTICATE", "CONNECT"] {
        let mut client = connect(&gateway);
        let welcome = client.ok(name, json!({"username": "guest", "password": "guest", "clientId": "t"}));
        assert_eq!((&welcome["protocolVersion"], &welcome["maxFrameSize"]), (&json!(1), &json!(1_048_576)));
        assert!(welcome["connectionId"].is_string() && welcome["serverName"].is_string(), "{welcome}");
    }
    let mut client = connect(&gateway);
    let pong = client.ok("PING", json!({}));
    assert_eq!(pong["pong"], true);
    assert!(pong["time"].as_u64().expect("a timestamp") > 1_600_000_000_000);
    for name in ["STATS", "STATUS"] {
        let stats = client.ok(name, json!({}));
        for key in ["connections", "exchanges", "queues", "consumers", "messages"] {
            assert!(stats[key].is_u64(), "{key}: {stats}");
        }
    }
    for name in ["DISCONNECT", "CLOSE"] {
        let mut client = connect(&gateway);
        assert_eq!(client.ok(name, json!({})), json!({}));
        assert_eq!(client.socket().read(&mut [0; 8]).expect("connection should close cleanly"), 0);
    }
}

#[test]
fn queue_commands() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let declared = client.ok("QUEUE_DECLARE", json!({"name": "q", "durable": true}));
    let expected = json!({"name": "q", "durable": true, "exclusive": false, "autoDelete": false,
        "messageCount": 0, "consumerCount": 0});
    assert_eq!(declared, expected);
    client.ok("QUEUE_DECLARE", json!({"name": "q", "passive": true}));
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "none", "passive": true})), "QUEUE_NOT_FOUND");
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "q", "durable": false})), "PRECONDITION_FAILED");
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "amq.q", "durable": true})), "RESOURCE_RESERVED");
    let generated = client.ok("QUEUE_DECLARE", json!({"name": "", "exclusive": true}));
    assert!(generated["name"].as_str().expect("name").starts_with("mx.gen-"));
    let mut other = connect(&gateway);
    let passive = json!({"name": generated["name"], "passive": true});
    assert_eq!(other.fails("QUEUE_DECLARE", passive), "RESOURCE_LOCKED");
    client.publish("q", &json!(1));
    for name in ["QUEUE_GET", "QUEUE_INFO"] {
        let info = client.ok(name, json!({"name": "q"}));
        assert_eq!((&info["messageCount"], &info["unackedCount"]), (&json!(1), &json!(0)), "{info}");
    }
    let list = client.ok("QUEUE_LIST", json!({}));
    assert!(list["queues"].as_array().expect("an array").iter().any(|q| q["name"] == "q"), "{list}");
    assert_eq!(client.fails("QUEUE_DELETE", json!({"name": "q", "ifEmpty": true})), "QUEUE_NOT_EMPTY");
    assert_eq!(client.ok("QUEUE_PURGE", json!({"name": "q"})), json!({"name": "q", "messageCount": 1}));
    assert_eq!(client.fails("QUEUE_PURGE", json!({"name": "none"})), "QUEUE_NOT_FOUND");
    let tag = client.consume("q", 1);
    assert_eq!(client.fails("QUEUE_DELETE", json!({"name": "q", "ifUnused": true})), "QUEUE_IN_USE");
    client.ok("CANCEL", json!({"consumerTag": tag}));
    assert_eq!(client.ok("QUEUE_DELETE", json!({"name": "q"})), json!({"name": "q", "messageCount": 0}));
    assert_eq!(client.fails("QUEUE_DELETE", json!({"name": "q"})), "QUEUE_NOT_FOUND");
}

/// Declares the queue `limited` with `arguments`, dead-lettering to the queue `dead`.
fn declare_limited_queue(client: &mut MessageX, mut arguments: Value) {
    client.declare("dead");
    arguments["deadLetterExchange"] = json!("");
    arguments["deadLetterRoutingKey"] = json!("dead");
    client.ok("QUEUE_DECLARE", json!({"name": "limited", "durable": true, "arguments": arguments}));
    let info = client.ok("QUEUE_GET", json!({"name": "limited"}));
    assert_eq!(info["arguments"], arguments, "the arguments must round-trip");
    let plain = json!({"name": "limited", "durable": true});
    assert_eq!(client.fails("QUEUE_DECLARE", plain), "PRECONDITION_FAILED");
}

/// Returns the body and reason of the next dead letter.
fn dead_letter(client: &mut MessageX) -> (Value, Value) {
    let message = client.get("dead").expect("dead letter");
    (message["body"].clone(), message["headers"]["x-death"][0]["reason"].clone())
}

#[test]
fn length_and_byte_limits_drop_the_oldest_message() {
    for (arguments, retained) in [(json!({"maxLength": 2}), 2), (json!({"maxLengthBytes": 3}), 3)] {
        let gateway = Gateway::start();
        let mut client = connect(&gateway);
        declare_limited_queue(&mut client, arguments);
        for n in 0..5 {
            client.publish("limited", &json!(n));
        }
        assert_eq!(client.ok("QUEUE_GET", json!({"name": "limited"}))["messageCount"], retained);
        assert_eq!(dead_letter(&mut client), (json!(0), json!("maxlen")));
    }
}

#[test]
fn full_queue_rejects_publishes_if_configured() {
    for (overflow, dead_letters) in [("reject-publish", 0), ("reject-publish-dlx", 1)] {
        let gateway = Gateway::start();
        let mut client = connect(&gateway);
        declare_limited_queue(&mut client, json!({"maxLength": 1, "overflow": overflow}));
        client.publish("limited", &json!(1));
        assert_eq!(client.fails("PUBLISH", json!({"queueName": "limited", "body": 2})), "QUEUE_FULL");
        assert_eq!(client.ok("QUEUE_GET", json!({"name": "limited"}))["messageCount"], 1);
        assert_eq!(
            client.ok("QUEUE_GET", json!({"name": "dead"}))["messageCount"],
            dead_letters,
            "{overflow}"
        );
    }
}

#[test]
fn message_ttl_and_queue_expiry_apply() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_limited_queue(&mut client, json!({"messageTtl": 0, "expires": 60000}));
    client.publish("limited", &json!("late"));
    assert_eq!(dead_letter(&mut client), (json!("late"), json!("expired")));
    client.ok("QUEUE_DECLARE", json!({"name": "short", "durable": true, "arguments": {"expires": 1}}));
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
    while client.call("QUEUE_GET", json!({"name": "short"})).is_ok() {
        assert!(std::time::Instant::now() < deadline, "the unused queue did not expire");
    }
}

#[test]
fn priority_queue_delivers_highest_first() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_limited_queue(&mut client, json!({"maxPriority": 9}));
    for priority in [1, 5, 9, 5] {
        client.ok(
            "PUBLISH",
            json!({"queueName": "limited", "body": priority, "properties": {"priority": priority}}),
        );
    }
    let bodies: Vec<Value> =
        (0..4).map(|_| client.get("limited").expect("a message")["body"].clone()).collect();
    assert_eq!(bodies, [9, 5, 5, 1]);
}

#[test]
fn single_active_consumer_fails_over() {
    let gateway = Gateway::start();
    let mut a = connect(&gateway);
    let mut b = connect(&gateway);
    declare_limited_queue(&mut a, json!({"singleActiveConsumer": true}));
    a.consume("limited", 10);
    b.consume("limited", 10);
    for n in 0..3 {
        b.publish("limited", &json!(n));
        assert_eq!(a.delivery()["body"], n);
    }
    drop(a);
    let redelivery = b.delivery();
    assert_eq!((&redelivery["body"], &redelivery["redelivered"]), (&json!(0), &json!(true)));
}

#[test]
fn delivery_limit_dead_letters_a_message() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    declare_limited_queue(&mut client, json!({"deliveryLimit": 1, "queueType": "quorum"}));
    client.publish("limited", &json!("poison"));
    for count in 1..=2 {
        let message = client.ok("GET", json!({"queueName": "limited"}))["message"].clone();
        assert_eq!(message["deliveryCount"], count);
        client.ok("NACK", json!({"deliveryTag": message["deliveryTag"]}));
    }
    assert!(client.get("limited").is_none());
    assert_eq!(dead_letter(&mut client), (json!("poison"), json!("delivery_limit")));
    let transient = json!({"name": "t", "durable": false, "arguments": {"queueType": "quorum"}});
    assert_eq!(client.fails("QUEUE_DECLARE", transient), "PRECONDITION_FAILED");
}

#[test]
fn exchange_and_binding_commands() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let declared = client.ok("EXCHANGE_DECLARE", json!({"name": "x", "type": "topic", "durable": true}));
    assert_eq!(
        declared,
        json!({"name": "x", "type": "topic", "durable": true, "autoDelete": false, "internal": false})
    );
    assert_eq!(
        client.fails("EXCHANGE_DECLARE", json!({"name": "x", "type": "direct"})),
        "PRECONDITION_FAILED"
    );
    assert_eq!(
        client.fails("EXCHANGE_DECLARE", json!({"name": "y", "type": "magic"})),
        "INVALID_EXCHANGE_TYPE"
    );
    assert_eq!(
        client.fails("EXCHANGE_DECLARE", json!({"name": "mx.y", "type": "direct"})),
        "RESOURCE_RESERVED"
    );
    let list = client.ok("EXCHANGE_LIST", json!({}));
    for name in ["x", "amq.direct", "amq.fanout", "amq.topic", "amq.headers"] {
        assert!(
            list["exchanges"].as_array().expect("an array").iter().any(|e| e["name"] == name),
            "{name}: {list}"
        );
    }
    client.declare("q");
    let binding = json!({"queueName": "q", "exchangeName": "x", "routingKey": "a.*"});
    for (bind, unbind) in [("QUEUE_BIND", "QUEUE_UNBIND"), ("BIND", "UNBIND")] {
        assert_eq!(client.ok(bind, binding.clone()), binding);
        let listed = client.ok("BINDING_LIST", json!({"queueName": "q", "exchangeName": "x"}));
        let rows = listed["bindings"].as_array().expect("an array");
        assert_eq!((rows.len(), &rows[0]["routingKey"]), (1, &json!("a.*")), "{listed}");
        assert_eq!(
            client.fails("EXCHANGE_DELETE", json!({"name": "x", "ifUnused": true})),
            "EXCHANGE_IN_USE"
        );
        assert_eq!(client.ok(unbind, binding.clone()), binding);
        client.ok(unbind, binding.clone());
    }
    let missing =
        |queue: &str, exchange: &str| json!({"queueName": queue, "exchangeName": exchange, "routingKey": ""});
    assert_eq!(client.fails("QUEUE_BIND", missing("none", "x")), "QUEUE_NOT_FOUND");
    assert_eq!(client.fails("QUEUE_BIND", missing("q", "none")), "EXCHANGE_NOT_FOUND");
    assert_eq!(client.ok("EXCHANGE_DELETE", json!({"name": "x"})), json!({"name": "x"}));
    assert_eq!(client.fails("EXCHANGE_DELETE", json!({"name": "x"})), "EXCHANGE_NOT_FOUND");
}

#[test]
fn publish_commands() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    for name in ["PUBLISH", "MESSAGE_PUBLISH"] {
        let reply = client.ok(name, json!({"queueName": "q", "body": {"a": 1}, "persistent": true}));
        assert_eq!((&reply["routed"], &reply["queues"]), (&json!(true), &json!(1)), "{reply}");
        assert!(reply["messageId"].as_str().expect("a generated id").len() >= 32);
    }
    let publish = |exchange: &str, mandatory: bool| json!({"exchangeName": exchange, "routingKey": "nobody", "body": 1, "mandatory": mandatory});
    assert_eq!(client.fails("PUBLISH", publish("none", false)), "EXCHANGE_NOT_FOUND");
    assert_eq!(client.fails("PUBLISH", publish("amq.direct", true)), "UNROUTABLE");
    assert_eq!(client.ok("PUBLISH", publish("amq.direct", false))["routed"], false);
    let oversized = "x".repeat(1_048_576 - 200);
    assert_eq!(client.fails("PUBLISH", json!({"queueName": "q", "body": oversized})), "MESSAGE_TOO_LARGE");
}

#[test]
fn return_events_report_unroutable_messages() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.ok("AUTH", json!({"username": "guest", "password": "guest", "returnEvents": true}));
    let publish = json!({"exchangeName": "amq.direct", "routingKey": "k", "body": 1, "mandatory": true});
    assert_eq!(client.fails("PUBLISH", publish), "UNROUTABLE");
    let event = client.event();
    assert_eq!(event["event"], "MESSAGE_RETURNED");
    assert_eq!(
        (&event["payload"]["exchangeName"], &event["payload"]["routingKey"]),
        (&json!("amq.direct"), &json!("k"))
    );
}

#[test]
fn consume_and_settle_commands() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    for n in 0..9 {
        client.publish("q", &json!(n));
    }
    let consume = json!({"queueName": "q", "consumerTag": "t", "prefetch": 9});
    assert_eq!(client.ok("CONSUME", consume.clone()), json!({"consumerTag": "t", "queueName": "q"}));
    assert_eq!(client.fails("SUBSCRIBE", consume.clone()), "CONSUMER_EXISTS");
    assert_eq!(client.fails("QUEUE_CONSUME", json!({"queueName": "none"})), "QUEUE_NOT_FOUND");
    let delivered: Vec<Value> = (0..9).map(|_| client.delivery()).collect();
    let first = &delivered[0];
    for key in
        ["queueName", "deliveryTag", "consumerTag", "messageId", "exchangeName", "routingKey", "timestamp"]
    {
        assert!(!first[key].is_null(), "{key}: {first}");
    }
    assert_eq!((&first["redelivered"], &first["deliveryCount"]), (&json!(false), &json!(1)));
    let tag = |n: usize| delivered[n]["deliveryTag"].clone();
    assert_eq!(client.ok("ACK", json!({"deliveryTag": tag(0)})), json!({"acked": 1}));
    assert_eq!(client.ok("MESSAGE_ACK", json!({"deliveryTags": [tag(1), tag(2)]})), json!({"acked": 2}));
    assert_eq!(client.ok("ACK", json!({"deliveryTag": tag(4), "multiple": true})), json!({"acked": 2}));
    assert_eq!(client.ok("REJECT", json!({"deliveryTag": tag(5)})), json!({"rejected": 1}));
    assert_eq!(client.ok("MESSAGE_REJECT", json!({"deliveryTag": tag(6)})), json!({"rejected": 1}));
    assert_eq!(client.ok("NACK", json!({"deliveryTag": tag(7), "requeue": false})), json!({"nacked": 1}));
    assert_eq!(client.ok("MESSAGE_NACK", json!({"deliveryTag": tag(8)})), json!({"nacked": 1}));
    let redelivery = client.delivery();
    assert_eq!((&redelivery["body"], &redelivery["redelivered"]), (&json!(8), &json!(true)));
    for command in ["ACK", "NACK", "REJECT"] {
        assert_eq!(client.fails(command, json!({"deliveryTag": tag(0)})), "UNKNOWN_DELIVERY_TAG");
    }
    assert_eq!(client.ok("RECOVER", json!({})), json!({"requeued": 1}));
    let last = client.delivery();
    client.ack(&last);
    for name in ["CANCEL", "UNSUBSCRIBE"] {
        client.ok(name, json!({"consumerTag": "t"}));
        assert_eq!(client.fails(name, json!({"consumerTag": "t"})), "CONSUMER_NOT_FOUND");
        client.ok("CONSUME", consume.clone());
    }
    for name in ["GET", "MESSAGE_GET"] {
        assert_eq!(client.ok(name, json!({"queueName": "q"}))["message"], Value::Null);
        assert_eq!(client.fails(name, json!({"queueName": "none"})), "QUEUE_NOT_FOUND");
    }
}

#[test]
fn gets_from_different_queues_are_settled_independently() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for queue in ["a", "b"] {
        client.declare(queue);
        client.publish(queue, &json!(queue));
    }
    let a = client.ok("GET", json!({"queueName": "a"}))["message"].clone();
    let b = client.ok("GET", json!({"queueName": "b"}))["message"].clone();
    assert_eq!((&a["body"], &b["body"]), (&json!("a"), &json!("b")));
    client.ack(&b);
    client.ok("NACK", json!({"deliveryTag": a["deliveryTag"]}));
    assert_eq!(client.get("a").expect("requeued")["redelivered"], true);
    assert!(client.get("b").is_none());
}

#[test]
fn an_exclusive_consumer_locks_the_queue() {
    let gateway = Gateway::start();
    let mut a = connect(&gateway);
    let mut b = connect(&gateway);
    a.declare("q");
    a.ok("CONSUME", json!({"queueName": "q", "exclusive": true}));
    assert_eq!(b.fails("CONSUME", json!({"queueName": "q"})), "RESOURCE_LOCKED");
}

#[test]
fn prefetch_limits_unsettled_deliveries() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    for n in 0..5 {
        client.publish("q", &json!(n));
    }
    for name in ["QOS", "SET_PREFETCH"] {
        assert_eq!(client.ok(name, json!({"prefetch": 2})), json!({"prefetch": 2}));
    }
    client.ok("CONSUME", json!({"queueName": "q"}));
    let first = client.delivery();
    client.delivery();
    let info = client.ok("QUEUE_GET", json!({"name": "q"}));
    assert_eq!((&info["messageCount"], &info["unackedCount"]), (&json!(3), &json!(2)));
    client.ack(&first);
    assert_eq!(client.delivery()["body"], 2);
}

#[test]
fn a_deleted_queue_cancels_its_consumers() {
    let gateway = Gateway::start();
    let mut a = connect(&gateway);
    let mut b = connect(&gateway);
    a.declare("q");
    let tag = b.consume("q", 1);
    a.ok("QUEUE_DELETE", json!({"name": "q"}));
    let event = b.event();
    assert_eq!(event["event"], "CONSUMER_CANCELLED");
    assert_eq!(event["payload"], json!({"consumerTag": tag, "queueName": "q", "reason": "QUEUE_DELETED"}));
}

#[test]
fn envelope_errors_keep_the_connection() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let cases = [
        (&b"{"[..], "INVALID_JSON"),
        (b"\xff\xfe", "INVALID_JSON"),
        (b"[]", "INVALID_MESSAGE"),
        (br#"{"version":2}"#, "UNSUPPORTED_VERSION"),
        (br#"{"version":"1"}"#, "UNSUPPORTED_VERSION"),
        (br#"{"version":1,"type":"EVENT","requestId":"x"}"#, "INVALID_MESSAGE"),
        (br#"{"version":1,"type":"COMMAND","command":"PING"}"#, "INVALID_MESSAGE"),
        (br#"{"version":1,"type":"COMMAND","command":"NO","requestId":"x"}"#, "UNKNOWN_COMMAND"),
        (
            br#"{"version":1,"type":"COMMAND","command":"QUEUE_GET","requestId":"x","payload":{"name":7}}"#,
            "VALIDATION_ERROR",
        ),
    ];
    for (payload, code) in cases {
        client.write_frame(payload).expect("send");
        let response = client.read_message().expect("a response");
        let expected = if payload == b"[]" { vec!["INVALID_JSON", "INVALID_MESSAGE"] } else { vec![code] };
        let received = response["error"]["code"].as_str().expect("code");
        assert!(expected.contains(&received), "{} gave {response}", String::from_utf8_lossy(payload));
        assert!(response.get("payload").is_none(), "{response}");
    }
    client.ok("PING", json!({}));
}

#[test]
fn duplicate_request_id_is_rejected() {
    let dir = tempfile::tempdir().expect("directory");
    let fault_file = dir.path().join("blocked");
    let faults = format!("block-sync-while={}", fault_file.display());
    let gateway = Gateway::start_with(Options::default().env("FRAMEGATE_FAULTS", &faults));
    let mut client = connect(&gateway);
    client.declare("q");
    std::fs::write(&fault_file, "").expect("enable fault");
    let publish = json!({"version": 1, "type": "COMMAND", "command": "PUBLISH", "requestId": "same",
        "payload": {"routingKey": "q", "body": 1, "persistent": true}});
    client.write_frame(publish.to_string().as_bytes()).expect("send");
    client.write_frame(publish.to_string().as_bytes()).expect("send");
    let response = client.read_message().expect("a response");
    assert_eq!(response["error"]["code"], "DUPLICATE_REQUEST", "{response}");
    std::fs::remove_file(&fault_file).expect("disable fault");
    assert_eq!(client.read_message().expect("a response")["success"], true);
}

#[test]
fn framing_errors_respond_and_close() {
    let gateway = Gateway::start();
    let cases =
        [([0, 0, 0, 0], "FRAME_EMPTY"), ([0, 0x10, 0, 1], "FRAME_TOO_LARGE"), ([0xff; 4], "FRAME_TOO_LARGE")];
    for (length, code) in cases {
        let mut client = connect(&gateway);
        client.socket().write_all(&length).expect("send");
        let response = client.read_message().expect("a response");
        assert_eq!((&response["error"]["code"], &response["requestId"]), (&json!(code), &Value::Null));
        assert_eq!(client.socket().read(&mut [0; 8]).expect("connection should close cleanly"), 0);
    }
}

#[test]
fn frame_of_exactly_one_mebibyte_is_accepted() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let head = r#"{"version":1,"type":"COMMAND","command":"PING","requestId":"big""#;
    let payload = format!("{head}{}}}", " ".repeat(1_048_576 - head.len() - 1));
    assert_eq!(payload.len(), 1_048_576);
    client.write_frame(payload.as_bytes()).expect("send");
    assert_eq!(client.read_message().expect("a response")["success"], true);
}

#[test]
fn fragmented_and_coalesced_input_are_equivalent() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let mut stream = Vec::new();
    for n in 0..3 {
        let payload = format!(r#"{{"version":1,"type":"COMMAND","command":"PING","requestId":"{n}"}}"#);
        stream.extend(u32::try_from(payload.len()).expect("length fits in u32").to_be_bytes());
        stream.extend(payload.as_bytes());
    }
    for byte in &stream {
        client.socket().write_all(&[*byte]).expect("send");
    }
    client.socket().write_all(&stream).expect("send");
    for n in (0..3).chain(0..3) {
        assert_eq!(client.read_message().expect("a response")["requestId"], n.to_string());
    }
}

const USERS: &str = r#"
[[auth.users]]
name = "ann"
password = "secret"
permissions = [{ vhost = "/", configure = "^own-.*", write = ".*", read = ".*" }]
"#;

#[test]
fn write_permission_on_a_queue_allows_publishing_to_it_by_name() {
    let users = USERS.replace(r#"write = ".*""#, r#"write = "own-.*""#);
    let gateway = Gateway::start_with(Options::default().config(&users));
    let mut client = connect(&gateway);
    client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
    client.declare("own-q");
    for member in ["queueName", "routingKey"] {
        assert_eq!(client.ok("PUBLISH", json!({member: "own-q", "body": 7}))["routed"], true);
        assert_eq!(client.get("own-q").expect("a message")["body"], 7);
    }
    for (member, queue, code) in [
        ("queueName", "own-missing", "QUEUE_NOT_FOUND"),
        ("queueName", "other", "FORBIDDEN"),
        ("routingKey", "other", "FORBIDDEN"),
    ] {
        assert_eq!(client.fails("PUBLISH", json!({member: queue, "body": 7})), code);
    }
}

#[test]
fn configured_users_make_auth_mandatory() {
    let gateway = Gateway::start_with(Options::default().config(USERS));
    let mut client = connect(&gateway);
    client.ok("PING", json!({}));
    assert_eq!(client.fails("QUEUE_LIST", json!({})), "UNAUTHORIZED");
    client.ok("AUTH", json!({"username": "ann", "password": "secret"}));
    assert_eq!(client.fails("QUEUE_DECLARE", json!({"name": "q", "durable": true})), "FORBIDDEN");
    client.declare("own-q");
    let mut client = connect(&gateway);
    for _ in 0..3 {
        assert_eq!(client.fails("AUTH", json!({"username": "ann", "password": "wrong"})), "AUTH_FAILED");
    }
    assert_eq!(client.socket().read(&mut [0; 8]).expect("connection should close cleanly"), 0);
}

#[test]
fn cloudevent_maps_to_body_properties_and_headers() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.declare("q");
    client.ok("QUEUE_BIND", json!({"queueName": "q", "exchangeName": "amq.topic", "routingKey": "t"}));
    client.consume("q", 1);
    let event = json!({"specversion": "1.0", "id": "e1", "source": "/s", "type": "kind", "myext": "v",
        "datacontenttype": "application/json", "data": {"n": [1, 2.50]}});
    gateway.http().publish("t", &event);
    let delivered = client.delivery();
    assert_eq!((&delivered["messageId"], &delivered["body"]), (&json!("e1"), &json!({"n": [1, 2.5]})));
    assert_eq!(
        (&delivered["properties"]["type"], &delivered["exchangeName"]),
        (&json!("kind"), &json!("amq.topic"))
    );
    assert_eq!(delivered["headers"]["myext"], "v", "{delivered}");
}
