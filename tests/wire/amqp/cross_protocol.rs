//! Checks the mapping of AMQP properties and headers to and from other protocols, as listed in
//! `docs/protocols/amqp.md`.

use harness::amqp_spec::*;
use harness::bunqueue::Bunqueue;
use harness::eventmesh::{EventMesh, Generation, mesh_message};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Args, Field, args};
use harness::peers::bound_queue;
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, http, wait_until};
use serde_json::{Value, json};

use crate::webhooks::subscriptions as webhooks;

const UNIX_SECONDS: u64 = 1_700_000_000;
const RFC3339_TIME: &str = "2023-11-14T22:13:20Z";
/// The AMQP properties that a converted CloudEvent has.
const EVENT_FLAGS: u16 = property::CONTENT_TYPE
    | property::HEADERS
    | property::DELIVERY_MODE
    | property::CORRELATION_ID
    | property::MESSAGE_ID
    | property::TIMESTAMP
    | property::TYPE;

/// Every property but `expiration` and `user-id`, and headers of several types.
fn all_properties() -> Args {
    let nested = Field::Table(vec![("k", Field::Bool(true))]);
    let headers = [
        ("text", Field::Text("x")),
        ("tiny", Field::Tiny(-5)),
        ("flag", Field::Bool(true)),
        ("long", Field::Long(1 << 40)),
        ("list", Field::List(&["a", "b"])),
        ("table", nested),
    ];
    args()
        .short(property::ALL & !(property::EXPIRATION | property::USER_ID))
        .text("text/plain")
        .text("gzip")
        .table(&headers)
        .octet(MODE_PERSISTENT)
        .octet(7)
        .text("corr")
        .text("replies")
        .text("id-1")
        .longlong(UNIX_SECONDS)
        .text("kind")
        .text("app")
        .text("cluster")
}

/// Binds a queue to `topic` and connects an AMQP client.
fn amqp_queue(gateway: &Gateway, topic: &str) -> (Amqp, String) {
    let queue = bound_queue(gateway, topic);
    (Amqp::connect(&gateway.address("amqp")), queue)
}

/// Returns the encoded properties of the next message.
fn next_properties(client: &mut Amqp, queue: &str) -> Vec<u8> {
    wait_until("the message", || client.get(queue)).1.properties
}

#[test]
fn amqp_properties_reach_messagex_and_sse() {
    let gateway = Gateway::start();
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    let queue = bound_queue(&gateway, "out");
    let mut sse = Sse::open(&gateway.address("http"), "topic=out", &[]);
    let (mut amqp, same_queue) = amqp_queue(&gateway, "out");
    assert_eq!(same_queue, queue);
    let sent = all_properties().0;
    for _ in 0..2 {
        amqp.publish(1, "amq.topic", "out", 0, &sent, b"body");
    }

    assert_eq!(next_properties(&mut amqp, &queue), sent, "AMQP to AMQP: identical");

    let received = wait_until("the message", || messagex.get(&queue));
    assert_eq!((&received["body"], &received["messageId"]), (&json!("body"), &json!("id-1")));
    let expected = json!({
        "messageId": "id-1", "type": "kind", "contentType": "text/plain", "timestamp": UNIX_SECONDS * 1000,
        "correlationId": "corr", "replyTo": "replies", "priority": 7, "deliveryMode": 2, "contentEncoding": "gzip",
    });
    for (name, value) in expected.as_object().expect("an object") {
        let actual = if name == "messageId" { &received["messageId"] } else { &received["properties"][name] };
        assert_eq!(actual, value, "{name}: {received}");
    }
    let headers = json!({"text": "x", "tiny": -5, "flag": true, "long": 1_i64 << 40,
        "list": "[\"a\",\"b\"]", "table": "{\"k\":true}"});
    for (name, value) in headers.as_object().expect("an object") {
        assert_eq!(&received["headers"][name], value, "{name}: {received}");
    }
    for lost in ["appId", "clusterId"] {
        assert_eq!(received["properties"][lost], Value::Null, "{lost} is lost: {received}");
    }

    assert_attributes("event stream", &sse.next_event().json());
}

/// Checks the CloudEvent that `all_properties` converts to.
fn assert_attributes(transport: &str, event: &Value) {
    let expected = json!({
        "id": "id-1", "type": "kind", "datacontenttype": "text/plain", "time": RFC3339_TIME,
        "emcorrelationid": "corr", "replyto": "replies", "data": "body",
        "text": "x", "tiny": -5, "flag": true, "list": "[\"a\",\"b\"]", "table": "{\"k\":true}",
    });
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(&event[name], value, "{transport}, {name}: {event}");
    }
}

#[test]
fn amqp_properties_reach_all_other_transports() {
    let gateway = webhooks::start();
    let http = gateway.address("http");
    let poll = || http::Client::new(&http).fetch("/v1/topics/out/events?group=g&ack=auto").json();
    assert_eq!(poll(), json!([]));
    let mut ws = Ws::connect(&http);
    ws.subscribe("s", "out");
    let structured = Receiver::start();
    let binary = Receiver::start();
    webhooks::subscribe(&gateway, &structured, "out", &json!({}));
    webhooks::subscribe(&gateway, &binary, "out", &json!({"mode": "binary"}));
    let eventmesh =
        |group: &str| EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "sub", group);
    let hint = json!({"specversion": "1.0", "id": "1", "source": "/", "type": "hint", "subject": "hint"});
    let mut cloudevents_client = eventmesh("events").with_cloudevents();
    cloudevents_client.publish(&hint);
    let mut mesh_client = eventmesh("messages");
    mesh_client.publish(&mesh_message("hint", ""));
    for client in [&mut cloudevents_client, &mut mesh_client] {
        client.listen("out", "CLUSTERING", "ASYNC");
    }
    let (mut amqp, queue) = amqp_queue(&gateway, "out");

    amqp.publish(1, "amq.topic", "out", 0, &all_properties().0, b"body");

    assert_attributes("WebSocket", &ws.message()["event"]);
    assert_attributes("long poll", &poll()[0]);
    assert_attributes("webhook", &structured.post().json());
    assert_attributes("EventMesh", &cloudevents_client.push().body);
    let request = binary.post();
    assert_eq!(request.body, b"body");
    assert_eq!(request.header("content-type"), "text/plain");
    let attributes = [
        ("id", "id-1"),
        ("type", "kind"),
        ("time", RFC3339_TIME),
        ("emcorrelationid", "corr"),
        ("replyto", "replies"),
        ("text", "x"),
        ("tiny", "-5"),
        ("flag", "true"),
    ];
    for (name, value) in attributes {
        assert_eq!(request.header(&format!("ce-{name}")), value, "{name}");
    }
    let message = mesh_client.push().body;
    assert_eq!(message["body"], "body");
    for (name, value) in attributes.iter().filter(|(name, _)| !["id", "type", "time"].contains(name)) {
        let actual = [&message["headers"][name], &message["properties"][name]];
        assert!(actual.contains(&&json!(value)), "{name}: {message}");
    }
    let mut worker = Bunqueue::connect(&gateway.address("bunqueue"));
    let pulled = worker.ok("PULL", [("queue", queue.as_str().into()), ("owner", "w".into())]);
    let job = pulled.get("job");
    assert_eq!((job.get("name").text(), job.get("data").text()), ("kind", "body"));
    assert_eq!(job.get("priority").number(), 7.0);
}

#[test]
fn foreign_messages_get_amqp_properties_and_headers() {
    let gateway = Gateway::start();
    let (mut amqp, queue) = amqp_queue(&gateway, "in");
    let mut messagex = MessageX::connect(&gateway.address("messagex"));
    messagex.ok(
        "PUBLISH",
        json!({
            "exchangeName": "amq.topic", "routingKey": "in", "body": "x", "persistent": true,
            "properties": {"messageId": "m-1", "type": "kind", "contentType": "text/plain",
                "timestamp": UNIX_SECONDS * 1000, "correlationId": "corr", "replyTo": "replies", "priority": 3},
            "headers": {"text": "x", "number": 5, "flag": true},
        }),
    );
    let received = next_properties(&mut amqp, &queue);
    let flags = u16::from_be_bytes([received[0], received[1]]);
    assert_eq!(flags, EVENT_FLAGS | property::PRIORITY | property::REPLY_TO);
    let suffix = args()
        .octet(MODE_PERSISTENT)
        .octet(3)
        .text("corr")
        .text("replies")
        .text("m-1")
        .longlong(UNIX_SECONDS)
        .text("kind");
    assert!(received[2..].starts_with(&args().text("text/plain").0), "{received:?}");
    assert!(received.ends_with(&suffix.0), "{received:?}");
    for (name, value) in [("text", Field::Text("x")), ("number", Field::Int(5)), ("flag", Field::Bool(true))]
    {
        let entry = args().table(&[(name, value)]).0;
        assert!(received.windows(entry.len() - 4).any(|w| *w == entry[4..]), "{name}: {received:?}");
    }

    // The properties are the same for every publishing transport.
    let event = |id: &str| {
        json!({"specversion": "1.0", "id": id, "source": "/shop", "subject": "in", "type": "kind",
        "time": RFC3339_TIME, "datacontenttype": "text/plain", "data": "x", "emcorrelationid": "corr", "extension": "v"})
    };
    let mut assert_received = |id: &'static str| {
        let mut headers = vec![
            ("cloudEvents:source", Field::Text("/shop")),
            ("cloudEvents:subject", Field::Text("in")),
            ("extension", Field::Text("v")),
            ("ce-specversion", Field::Text("1.0")),
            ("cloudEvents:specversion", Field::Text("1.0")),
            ("ce-id", Field::Text(id)),
            ("cloudEvents:id", Field::Text(id)),
            ("ce-source", Field::Text("/shop")),
            ("ce-type", Field::Text("kind")),
            ("cloudEvents:type", Field::Text("kind")),
            ("ce-subject", Field::Text("in")),
            ("ce-time", Field::Text(RFC3339_TIME)),
            ("cloudEvents:time", Field::Text(RFC3339_TIME)),
            ("ce-emcorrelationid", Field::Text("corr")),
            ("cloudEvents:emcorrelationid", Field::Text("corr")),
            ("ce-extension", Field::Text("v")),
            ("cloudEvents:extension", Field::Text("v")),
        ];
        if id == "eventmesh" {
            // EventMesh records the format of a publish in an attribute.
            let format = |name: &'static str| (name, Field::Text("cloudevents"));
            headers.insert(3, format("protocoltype"));
            headers.extend(["ce-protocoltype", "cloudEvents:protocoltype"].map(format));
        }
        let expected = args()
            .short(EVENT_FLAGS)
            .text("text/plain")
            .table(&headers)
            .octet(MODE_PERSISTENT)
            .text("corr")
            .text(id);
        assert_eq!(
            next_properties(&mut amqp, &queue),
            expected.longlong(UNIX_SECONDS).text("kind").0,
            "{id}"
        );
    };
    let address = gateway.address("http");

    assert_eq!(http::publish(&address, "in", &event("structured")).status, 202);
    assert_received("structured");
    let binary = event("binary");
    let names = ["specversion", "id", "source", "subject", "type", "time", "emcorrelationid", "extension"];
    let named: Vec<_> =
        names.iter().map(|n| (format!("ce-{n}"), binary[n].as_str().expect("a string"))).collect();
    let mut headers: Vec<_> = named.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    headers.push(("content-type", "text/plain"));
    assert_eq!(http::Client::new(&address).headers(&headers).publish_bytes("in", b"x").status, 202);
    assert_received("binary");
    let publish = json!({"op": "publish", "topic": "in", "event": event("websocket")});
    assert_eq!(Ws::connect(&address).call(publish)["op"], "ok");
    assert_received("websocket");
    let client = EventMesh::hello(&gateway.address("eventmesh"), Generation::B, "pub", "g");
    client.with_cloudevents().publish(&event("eventmesh"));
    assert_received("eventmesh");
}
