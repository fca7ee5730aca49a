//! JSON Schemas on topics and queues: each protocol's refusal, the limits, and storage.

mod authoring;

mod asyncapi;
mod types;

use harness::amqp_spec::*;
use harness::bunqueue::{self, map};
use harness::peers::a2a::text_message;
use harness::peers::amqp::args;
use harness::peers::mqtt;
use harness::{pusher, wait_until};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::conservation::server::{Login, NAME_USER, ROOT, Refusal, Server, accepted_if};

const VALID: &str = "42";
const INVALID: &str = "hunter2";
const VIOLATION: &str = "does not match schema 'order' at '/total'";
const TOPIC: &str = "orders.new";
const QUEUE: &str = "orders.work";
const JOBS: &str = "orders.jobs";
const PUBLISH_EVENT: &str = "POST /v1/topics/orders.new/events";

type Outcome = Result<(), Refusal>;
/// A name, the protocol's code for the refusal, and a function that publishes an order with a total.
type Publisher = (&'static str, &'static str, fn(Login<'_>, &str) -> Outcome);

const TO_TOPIC: &[Publisher] = &[
    ("http", "schema_violation", |login, total| {
        login.http("http").try_ok(PUBLISH_EVENT, &order(total)).map(drop)
    }),
    ("ephemeral", "schema_violation", |login, total| {
        login.http("http").try_ok(&format!("{PUBLISH_EVENT}?ephemeral=true"), &order(total)).map(drop)
    }),
    ("retained", "schema_violation", |login, total| {
        login.http("http").try_ok(&format!("{PUBLISH_EVENT}?retain=true"), &order(total)).map(drop)
    }),
    ("websocket", "schema_violation", |login, total| {
        let reply =
            login.websocket().call(json!({"op": "publish", "topic": TOPIC, "event": event("ws", total)}));
        accepted_if(reply["op"] == "ok", reply)
    }),
    ("admin", "schema_violation", |login, total| {
        login
            .http("http")
            .try_ok("POST /admin/v1/exchanges/amq.topic/publish", &json!({"key": TOPIC, "data": text(total)}))
            .map(drop)
    }),
    ("a2a", "-32602", |login, total| {
        let params = text_message(total, &text(total));
        let request = json!({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params});
        let reply = login.http("http").try_ok(&format!("POST /a2a/topics/{TOPIC}"), &request)?;
        accepted_if(reply.get("result").is_some(), reply)
    }),
    ("amqp", "406", |login, total| amqp(login, "amq.topic", TOPIC, total)),
    ("eventmesh/http", "400", |login, total| {
        let route = format!("POST /events/publish?topic={TOPIC}");
        login.http("eventmesh-http").try_ok(&route, &event("eventmesh", total)).map(drop)
    }),
    ("eventmesh/tcp", "ASYNC_MESSAGE_TO_SERVER_ACK", |login, total| {
        let message = json!({"topic": TOPIC, "properties": {}, "headers": {}, "body": text(total)});
        let reply = login.eventmesh("pub").call("ASYNC_MESSAGE_TO_SERVER", &message);
        accepted_if(reply.code() == 0, reply)
    }),
    ("lines", "invalid", |login, total| {
        let reply = login.lines().call(&format!("PUB {TOPIC} {}", text(total)));
        accepted_if(reply == "OK", reply)
    }),
    ("messagex", "VALIDATION_ERROR", |login, total| {
        messagex(login, "TOPIC_PUBLISH", json!({"topic": TOPIC, "body": order(total)}))
    }),
    ("mqtt", "0x99", |login, total| publish_mqtt(login, &mqtt_order(total))),
    ("mqtt/retained", "0x99", |login, total| publish_mqtt(login, &mqtt_order(total).retained())),
    ("mqtt/cloudevent", "0x99", |login, total| {
        let message = mqtt::message("orders/new", event("mqtt", total).to_string());
        publish_mqtt(login, &message.with_text(mqtt::CONTENT_TYPE, "application/cloudevents+json"))
    }),
    ("pusher", "400", |login, total| {
        let event = json!({"name": "order", "channel": TOPIC, "data": text(total)});
        let response = pusher::api(login.gateway, "POST", "/events", &[], &event.to_string());
        accepted_if(response.status == 200, (response.status, response.text()))
    }),
    ("stomp", "ERROR", |login, total| {
        let mut client = login.stomp();
        client.send(
            "SEND",
            &[("destination", "/topic/orders.new"), ("receipt", "1")],
            text(total).as_bytes(),
        );
        let reply = client.receive();
        accepted_if(reply.command == "RECEIPT", (&reply, String::from_utf8_lossy(&reply.body)))
    }),
];

const TO_QUEUE: &[Publisher] = &[
    ("http/queue", "schema_violation", |login, total| {
        login.http("http").try_ok(&format!("POST /v1/queues/{QUEUE}/events"), &order(total)).map(drop)
    }),
    ("amqp/queue", "406", |login, total| amqp(login, "", QUEUE, total)),
    ("amqp/binding", "406", |login, total| amqp(login, "amq.fanout", "", total)),
    ("amqp/transaction", "406", |login, total| {
        let mut client = login.amqp();
        client.send_method(1, TX_SELECT, args());
        client.expect_method(TX_SELECT_OK);
        client.publish(1, "amq.fanout", "", 0, PERSISTENT, text(total).as_bytes());
        client.send_method(1, TX_COMMIT, args());
        let reply = client.method();
        accepted_if(reply.id == TX_COMMIT_OK, reply.summary())
    }),
    ("delayed exchange", "VALIDATION_ERROR", |login, total| {
        messagex(
            login,
            "PUBLISH",
            json!({"exchangeName": "later", "routingKey": "k", "body": order(total), "delay": 1}),
        )
    }),
];

const TO_JOBS: &[Publisher] = &[
    ("push", "error", |login, total| {
        job(login, "PUSH", map([queue(), ("jobId", "first".into()), data(total)]))
    }),
    ("update", "error", |login, total| job(login, "Update", map([("id", "first".into()), data(total)]))),
    ("bulk", "error", |login, total| {
        let jobs = vec![map([data(VALID)]), map([data(total)])];
        job(login, "PUSHB", map([queue(), ("jobs", jobs.into())]))
    }),
    ("flow", "error", |login, total| {
        let jobs = vec![map([("id", "flow".into()), queue(), ("input", map([data(total)]))])];
        job(login, "PUSHF", map([("jobs", jobs.into())]))
    }),
    ("schedule", "error", |login, total| {
        job(
            login,
            "Cron",
            map([("name", "hourly".into()), queue(), ("repeatEvery", 3_600_000.into()), data(total)]),
        )
    }),
    ("jobs/http", "error", |login, total| {
        let route = format!("POST /queues/{JOBS}/jobs");
        let reply = login.http("bunqueue-http").try_ok(&route, &json!({"data": order(total)}))?;
        accepted_if(reply["ok"] == true, reply)
    }),
];

fn order(total: &str) -> Value {
    json!({"total": total})
}

fn text(total: &str) -> String {
    order(total).to_string()
}

fn event(id: &str, total: &str) -> Value {
    json!({"specversion": "1.0", "id": id, "source": "/shop", "type": "order", "data": order(total)})
}

fn amqp(login: Login<'_>, exchange: &str, key: &str, total: &str) -> Outcome {
    let mut client = login.amqp();
    client.send_method(1, CONFIRM_SELECT, args().octet(0));
    client.expect_method(CONFIRM_SELECT_OK);
    client.publish(1, exchange, key, 0, PERSISTENT, text(total).as_bytes());
    let reply = client.method();
    accepted_if(reply.id == BASIC_ACK, reply.summary())
}

fn messagex(login: Login<'_>, command: &str, payload: Value) -> Outcome {
    login.messagex().call(command, payload).map(drop).map_err(|failure| format!("{failure:?}"))
}

fn device() -> mqtt::Connect {
    mqtt::v5("").with_login(ROOT, ROOT)
}

fn mqtt_order(total: &str) -> mqtt::Packet {
    mqtt::message("orders/new", text(total))
}

fn publish_mqtt(login: Login<'_>, message: &mqtt::Packet) -> Outcome {
    device()
        .open(login.gateway)
        .try_publish(message)
        .map_err(|ack| format!("{:#x} {}", ack.code, ack.reason()))
}

fn queue() -> (&'static str, bunqueue::Value) {
    ("queue", JOBS.into())
}

fn data(total: &str) -> (&'static str, bunqueue::Value) {
    ("data", map([("total", total.into())]))
}

fn job(login: Login<'_>, command: &str, fields: bunqueue::Value) -> Outcome {
    let reply = login.bunqueue().try_call(command, fields).expect("a reply");
    accepted_if(*reply.get("ok") == true.into(), reply)
}

fn order_schema() -> Value {
    let total = json!({"type": "string", "pattern": "^[0-9]+$"});
    json!({"pattern": "orders.*", "schema": {"required": ["total"], "properties": {"total": total}}})
}

fn start() -> Server {
    let server = Server::start();
    server.admin().put("/schemas/order", order_schema());
    server
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Refusal>, expected: &str) {
    let refusal = outcome.expect_err(expected);
    assert!(refusal.contains(expected), "{expected}: {refusal}");
}

#[test]
fn every_protocol_refuses_an_invalid_payload_and_no_consumer_receives_it() {
    let server = start();
    let login = server.login(ROOT);
    server.admin().post("/queues", json!({"name": QUEUE}));
    let mut client = login.messagex();
    let delayed =
        json!({"name": "later", "type": "x-delayed-message", "arguments": {"delayedType": "fanout"}});
    client.ok("EXCHANGE_DECLARE", delayed);
    for exchange in ["amq.fanout", "later"] {
        client.ok("QUEUE_BIND", json!({"queueName": QUEUE, "exchangeName": exchange}));
    }
    let mut subscriber = device().open(server.gateway());
    subscriber.subscribe("orders/new", 1);

    let publishers = [TO_TOPIC, TO_QUEUE, TO_JOBS].concat();
    for (name, code, publish) in &publishers {
        let refusal = publish(login, INVALID).expect_err(name);
        assert!(refusal.contains(code) && refusal.contains(VIOLATION), "{name}: {refusal}");
        assert!(!refusal.contains(INVALID), "{name}: {refusal}");
        assert_eq!(publish(login, VALID), Ok(()), "{name}");
    }
    assert_eq!(server.gateway().metric("framegate_schema_violations_total"), publishers.len() as f64);

    for (name, ..) in TO_TOPIC {
        assert!(!subscriber.take().body().contains(INVALID), "{name}");
    }
    // The update and the schedule add no job, and the bulk push adds two.
    for (queue, count) in [(QUEUE, TO_QUEUE.len()), (JOBS, TO_JOBS.len() - 1)] {
        wait_until(queue, || {
            let page = server.admin().get(&format!("/queues/{queue}/messages?max=100"));
            (page["messages"].as_array()?.len() == count).then_some(())
        });
    }
    assert!(!server.gateway().log().contains(INVALID));

    // A user who may not write learns nothing about the schema.
    for (name, _, publish) in TO_JOBS {
        assert!(!publish(server.login(NAME_USER), INVALID).expect_err(name).contains("schema"), "{name}");
    }
}

#[test]
fn a_device_stays_connected_at_qos_0_or_with_an_invalid_will_and_can_clear_a_retained_message() {
    let server = start();
    let mut client = mqtt::v3("").with_login(ROOT, ROOT).open(server.gateway());
    client.subscribe("orders/new", 1);
    client.send(&mqtt_order(INVALID).with_qos(0));
    client.publish(&mqtt_order(VALID));
    assert_eq!(client.take().body(), text(VALID));

    let empty = mqtt::message("orders/new", "");
    assert_refused(publish_mqtt(server.login(ROOT), &empty), "is not JSON");
    client.publish(&empty.retained());

    let mut watcher = device().open(server.gateway());
    watcher.subscribe("orders/will", 1);
    // The second connection replaces the first, so their wills are due in this order.
    for payload in ["Offline".to_owned(), text(VALID)] {
        let will = mqtt::message("orders/will", payload);
        mqtt::v3("plug").with_login(ROOT, ROOT).with_will(will).open(server.gateway()).ping();
    }
    assert_eq!(watcher.take().body(), text(VALID));
    wait_until("a log line for the will", || {
        server.gateway().log().contains("dropping a will").then_some(())
    });
}

#[test]
fn a_nullable_schema_accepts_a_typing_indicator_and_locates_other_errors() {
    let server = start();
    let properties = json!({"text": {"maxLength": 5}});
    let message = json!({"type": "object", "properties": properties});
    let publish = |data: Value| {
        let event =
            json!({"specversion": "1.0", "id": "1", "source": "/chat", "type": "typing", "data": data});
        let request = json!({"op": "publish", "topic": "rooms.lobby", "ephemeral": true, "event": event});
        let reply = server.login(ROOT).websocket().call(request);
        accepted_if(reply["op"] == "ok", reply)
    };
    for schema in [
        json!({"type": ["object", "null"], "properties": properties}),
        json!({"anyOf": [message, {"type": "null"}]}),
        json!({"anyOf": [{"type": "null"}, message]}),
    ] {
        server.admin().put("/schemas/chat", json!({"pattern": "rooms.*", "schema": schema}));
        assert_eq!(publish(Value::Null), Ok(()), "{schema}");
        assert_refused(publish(json!({"text": "too long"})), "at '/text'");
    }
}

#[test]
fn patterns_can_use_look_around_within_the_backtracking_limit() {
    let server = start();
    let long_text = format!("{}end", "word ".repeat(20_000));
    for (pattern, valid, invalid, expected) in [
        (r"^P(?!.*W)\d+[A-Z]$", "P1D", "P1W", "at '/text'"),
        (r"\bend\b", long_text.as_str(), "endless", "at '/text'"),
        ("^(?!word)", "end", long_text.as_str(), "too large to locate"),
        // The second alternative would match, but only after about 2^16 steps in the first.
        (r"^(?:(a|a(?=.))+\1b|a+c)$", "aac", "aaaaaaaaaaaaaaaac", "backtracking"),
    ] {
        let schema = json!({"properties": {"text": {"pattern": pattern}}});
        server.admin().put("/schemas/note", json!({"pattern": "notes", "schema": schema}));
        let publish = |text: &str| {
            server
                .login(ROOT)
                .http("http")
                .try_ok("POST /v1/topics/notes/events", &json!({"text": text}))
                .map(drop)
        };
        assert_eq!(publish(valid), Ok(()), "{pattern}");
        assert_refused(publish(invalid), expected);
    }
}

#[test]
fn schemas_and_payloads_beyond_the_limits_are_refused() {
    let server = start();
    let login = server.login(ROOT);
    let nested = |key: &str, levels: usize| (0..levels).fold(json!(true), |inner, _| json!({key: inner}));
    let file = server.gateway().home().join("schema.json");
    std::fs::write(&file, "{}").unwrap();
    for (member, value, expected) in [
        ("schema", json!({"title": "x".repeat(65_536)}), "at most 65536 bytes"),
        ("schema", nested("not", 65), "64 levels"),
        ("schema", json!({"$ref": format!("file://{}", file.display())}), "invalid schema"),
        ("schema", json!({"pattern": "(a"}), "invalid schema"),
        ("schema", json!({"type": "text"}), "invalid schema"),
        ("schema", json!({"$serde_json::private::RawValue": "{}"}), "is reserved"),
        ("schema", Value::Null, "invalid schema"),
        ("pattern", json!("^orders"), "topic pattern"),
        ("pattern", json!("orders/#"), "topic pattern"),
        ("mode", json!("log"), "enforce, warn"),
        ("applyTo", json!("topics"), "applyTo"),
    ] {
        let mut body = order_schema();
        body[member] = value;
        assert_refused(server.admin().try_ok("PUT /schemas/bad", &body), expected);
    }

    assert_refused(amqp(login, "amq.topic", TOPIC, &"1".repeat(1 << 20)), "larger than 1048576 bytes");
    let deep = |levels: usize| json!({"total": VALID, "more": nested("a", levels - 1)});
    assert_eq!(login.http("http").try_ok(PUBLISH_EVENT, &deep(64)).map(drop), Ok(()));
    assert_refused(login.http("http").try_ok(PUBLISH_EVENT, &deep(65)).map(drop), "more than 64 levels");
    let disguised = json!({"$serde_json::private::RawValue": text(VALID)});
    assert_refused(login.http("http").try_ok(PUBLISH_EVENT, &disguised).map(drop), "is not JSON");

    // Explaining every alternative at every level would take 2^60 steps.
    let branch = |key: &str| json!({"type": "object", "required": [key], "properties": {"a": {"$ref": "#"}}});
    server
        .admin()
        .put("/schemas/tree", json!({"pattern": "tree", "schema": {"anyOf": [branch("a"), branch("b")]}}));
    assert_refused(
        login.http("http").try_ok("POST /v1/topics/tree/events", &nested("a", 60)).map(drop),
        "at the top level: value does not match the alternatives",
    );

    for number in 2..256 {
        server.admin().put(&format!("/schemas/s{number}"), json!({"pattern": "unused", "schema": true}));
    }
    assert_refused(server.admin().try_ok("PUT /schemas/more", &order_schema()), "256 schemas");
    server.admin().put("/schemas/order", order_schema());
}

#[test]
fn a_schema_applies_after_a_kill_and_a_restore_until_it_is_changed() {
    let mut server = start();
    let publish =
        |server: &Server| server.login(ROOT).http("http").try_ok(PUBLISH_EVENT, &order(INVALID)).map(drop);
    server.gateway().signal(Signal::SIGKILL);
    server.start_again(false);
    assert_refused(publish(&server), VIOLATION);
    server.back_up();
    server.admin().delete("/schemas/order");
    assert_eq!(publish(&server), Ok(()));
    server.restore();
    assert_refused(publish(&server), VIOLATION);

    for (member, value, invalid) in [("mode", "warn", 1), ("apply_to", "queues", 0), ("pattern", "orders", 0)]
    {
        let mut body = order_schema();
        body[member] = value.into();
        server.admin().ok("PUT /schemas/order", &body);
        assert_eq!(publish(&server), Ok(()), "{member}");
        assert_eq!(server.admin().get("/schemas/order")["invalid"], invalid, "{member}");
    }
    wait_until("a log line for each mode", || {
        (server.gateway().log().matches("a payload does not match its schema").count() == 2).then_some(())
    });

    server.admin().put("/vhosts/shop", json!({}));
    server.admin().put("/schemas/order?vhost=shop", order_schema());
    assert_eq!(publish(&server), Ok(()));
    server.admin().delete("/vhosts/shop");
    server.admin().put("/vhosts/shop", json!({}));
    assert_eq!(server.admin().get("/schemas?vhost=shop")["schemas"], json!([]));
}
