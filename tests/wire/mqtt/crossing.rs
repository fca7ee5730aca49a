//! Messages, requests and replies between MQTT and the other protocols.

use std::thread;

use harness::amqp_spec::property::{self, CORRELATION_ID, REPLY_TO};
use harness::amqp_spec::{NO_PROPERTIES, PERSISTENT};
use harness::eventmesh::{EventMesh, Generation, user_agent};
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::*;
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::{Gateway, http};
use serde_json::json;

use super::{start, subscriber};

fn bind(gateway: &Gateway, queue: &str, key: &str) -> Amqp {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare(queue);
    gateway.admin().post("/bindings", json!({"exchange": "amq.topic", "queue": queue, "key": key}));
    client
}

#[test]
fn topic_is_a_key_and_a_publish_creates_no_topic() {
    let gateway = start("");
    let mut amqp = bind(&gateway, "q", "a.v1/2.*");
    let mut client = subscriber(&gateway, &v5(""), "a/+/#", 1 | NO_LOCAL);
    client.publish(&message("a/v1.2/t", "x"));
    let (method, content) = amqp.get("q").expect("a message");
    assert_eq!(
        (method.text_at(9 + 1 + "amq.topic".len()).as_str(), &content.body[..]),
        ("a.v1/2.t", &b"x"[..])
    );
    assert_eq!(gateway.admin().get("/topics")["total"], 0);

    for (properties, qos) in [(NO_PROPERTIES, 0), (PERSISTENT, 1)] {
        amqp.publish(1, "amq.topic", "a.v1/2.t+", 0, properties, b"y");
        assert_eq!(client.take().with_id(1), message("a/v1.2/t*", "y").with_qos(qos));
    }
}

#[test]
fn key_without_a_topic_is_skipped_and_counted() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "#", 1);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    for key in ["", "a.*", "a#", "a\0b", "valid"] {
        amqp.publish(1, "amq.topic", key, 0, PERSISTENT, b"x");
    }
    assert_eq!(client.take().topic, "valid");
    assert_eq!(gateway.metric("framegate_mqtt_skipped_unnamed_total"), 4.0);
}

#[test]
fn properties_become_attributes_and_headers() {
    let gateway = start("");
    let mut events = Sse::open(&gateway.address("http"), "topic=t.a", &[]);
    let mut stomp = Stomp::connect(&gateway);
    stomp.call("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/t.a")], b"");
    let mut client = v5("").open(&gateway);
    let plain = message("t/a", "text")
        .with_text(CONTENT_TYPE, "text/plain")
        .with_text(CORRELATION_DATA, "c1")
        .with_text(RESPONSE_TOPIC, "replies/v1.2")
        .with_pair("id", "e1")
        .with_pair("type", "reading")
        .with_pair("source", "/sensor")
        .with_pair("Unit-Name", "K");

    client.publish(&plain.clone().with_pair("specversion", "1.0"));
    let event = events.next_event().json();
    let expected = json!({
        "id": "e1", "type": "reading", "source": "/sensor", "datacontenttype": "text/plain", "data": "text",
        "emcorrelationid": "c1", "replyto": "replies.v1/2",
    });
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(&event[name], value, "{event}");
    }
    assert_eq!(stomp.expect("MESSAGE").header("Unit-Name"), "K");

    client.publish(&plain);
    assert_ne!(events.next_event().json()["id"], "e1");
    let packet = stomp.expect("MESSAGE");
    assert_eq!(["id", "source", "persistent"].map(|name| packet.header(name)), ["e1", "/sensor", "true"]);
    client.publish(&message("t/a", "x").with_qos(0));
    assert_ne!(stomp.expect("MESSAGE").header("persistent"), "true");
}

#[test]
fn payload_that_is_marked_as_utf_8_is_text_unless_it_is_json() {
    let gateway = start("");
    let mut events = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let mut client = v5("").open(&gateway);
    for (payload, format, field, expected) in [
        (&b"ON"[..], 1, "data", json!("ON")),
        (&b"{\"t\":21}"[..], 1, "data", json!({"t": 21})),
        (&b"\xff"[..], 1, "data_base64", json!("/w==")),
        (&b"ON"[..], 0, "data", json!("ON")),
    ] {
        client.publish(&message("t", payload).with_number(PAYLOAD_FORMAT, format));
        assert_eq!(events.next_event().json()[field], expected);
    }

    let mut bare = Sse::open(&gateway.address("http"), "topic=t&encoding=data", &[]);
    client.publish(&message("t", "ON").with_number(PAYLOAD_FORMAT, 1));
    assert_eq!(bare.next_event().data, "ON");
}

#[test]
fn prefer_json_converts_only_between_mqtt_and_other_protocols() {
    const PACKED: &[u8] = b"\x81\xa1t\x15";
    let gateway = start("");
    let mut events = Sse::open(&gateway.address("http"), "topic=t", &[]);
    let mut client = subscriber(&gateway, &v5(""), "t", 1);
    for sent in [
        message("t", "ON"),
        message("t", "21").with_pair("a", "b"),
        message("t", PACKED).with_text(CONTENT_TYPE, "application/msgpack"),
        message("t", "ON").with_number(PAYLOAD_FORMAT, 1),
        message("t", "ON").with_text(CONTENT_TYPE, "text/plain").with_number(PAYLOAD_FORMAT, 1),
        message("t", "ON").with_pair("specversion", "1.0").with_pair("datacontenttype", "text/plain"),
    ] {
        client.publish(&sent);
        assert_eq!(client.take().with_id(1), sent);
    }
    assert_eq!(events.next_event().json()["data"], "ON");

    let headers = [("destination", "/topic/t"), ("content-type", "application/msgpack")];
    Stomp::connect(&gateway).call("SEND", &headers, PACKED);
    assert_eq!(client.take().body(), r#"{"t":21}"#);
}

#[test]
fn attributes_and_headers_become_properties() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t/a", 2);
    let event = json!({
        "specversion": "1.0", "id": "e1", "type": "reading", "source": "/sensor", "datacontenttype": "text/plain",
        "data": "text", "emcorrelationid": "c1", "replyto": "replies.a", "count": 7,
    });
    gateway.http().publish("t.a", &event);
    let received = client.take();
    let texts = [CONTENT_TYPE, CORRELATION_DATA, RESPONSE_TOPIC].map(|id| received.text(id));
    assert_eq!((received.qos, texts), (1, ["text/plain", "c1", "replies/a"].map(Some)), "{received:?}");
    let pairs = ["specversion", "id", "type", "source", "count"].map(|name| received.pair(name));
    assert_eq!(pairs, ["1.0", "e1", "reading", "/sensor", "7"].map(Some), "{received:?}");

    let headers = [("destination", "/topic/t.a"), ("Unit-Name", "K"), ("expiration", "600000")];
    Stomp::connect(&gateway).call("SEND", &headers, b"x");
    let received = client.take();
    assert_eq!(received.pair("Unit-Name"), Some("K"), "{received:?}");
    assert!(matches!(received.numbers(MESSAGE_EXPIRY)[..], [500..=600]), "{received:?}");
}

#[test]
fn subscriber_receives_no_character_at_which_it_may_disconnect() {
    let gateway = start("");
    let mut client = subscriber(&gateway, &v5(""), "t", 1);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    for text in ["a\nb", "a\tb", "a\u{7f}b", "a\u{85}b", "a\u{fdd0}b", "a\u{ffff}b", "a\0b"] {
        let properties = args().short(property::CONTENT_TYPE | property::HEADERS | CORRELATION_ID | REPLY_TO);
        let headers = [("name", Field::Text(text)), (text, Field::Text("value"))];
        amqp.publish(
            1,
            "amq.topic",
            "t",
            0,
            &properties.text(text).table(&headers).text(text).text(text).0,
            b"",
        );
        let mut received = vec![client.take()];
        // MQTT does not accept NUL.
        if !text.contains('\0') {
            let own = message("t", "").with_pair("name", text).with_pair(text, "value");
            let ids = [CONTENT_TYPE, CORRELATION_DATA, RESPONSE_TOPIC];
            client.publish(&ids.into_iter().fold(own, |own, id| own.with_text(id, text)));
            received.push(client.take());
        }
        for packet in received {
            let replaced = "a\u{fffd}b";
            assert_eq!(
                [packet.pair("name"), packet.pair(replaced)],
                [replaced, "value"].map(Some),
                "{packet:?}"
            );
            let texts = [CONTENT_TYPE, CORRELATION_DATA, RESPONSE_TOPIC].map(|id| packet.text(id));
            assert_eq!(texts, [Some(replaced), Some(text), None], "{packet:?}");
        }
    }
}

#[test]
fn message_expiry_is_the_ttl_in_a_queue() {
    let gateway = start("");
    let mut amqp = bind(&gateway, "q", "t");
    let mut client = v5("").open(&gateway);
    client.publish(&message("t", "brief").with_number(MESSAGE_EXPIRY, 1));
    client.publish(&message("t", "lasting"));
    harness::wait_until("the message to expire", || {
        (gateway.admin().get("/queues/q")["ready"] == 1).then_some(())
    });
    assert_eq!(amqp.get("q").expect("a message").1.body, b"lasting");
}

/// Starts to serve a topic, and returns the function that answers one request with `pong`.
type Responder = fn(&Gateway, &str) -> Box<dyn FnOnce() + Send>;
/// Sends a request to a topic, and returns the text of the reply.
type Requester = fn(&Gateway, &str) -> String;

fn mqtt_responder(gateway: &Gateway, topic: &str) -> Box<dyn FnOnce() + Send> {
    let mut client = subscriber(gateway, &v5(""), &topic_of(topic), 1);
    Box::new(move || {
        let request = client.take();
        let reply = message(request.text(RESPONSE_TOPIC).expect("a response topic"), "pong");
        let correlation = request.text(CORRELATION_DATA).expect("correlation data");
        client.publish(&reply.with_text(CORRELATION_DATA, correlation).with_text(CONTENT_TYPE, "text/plain"));
    })
}

fn mqtt_requester(gateway: &Gateway, topic: &str) -> String {
    let inbox = format!("replies/{topic}");
    let mut client = subscriber(gateway, &v5(""), &inbox, 1);
    let request = message(&topic_of(topic), "ping").with_text(CONTENT_TYPE, "text/plain");
    client.publish(&request.with_text(RESPONSE_TOPIC, &inbox).with_text(CORRELATION_DATA, "c1"));
    let reply = client.take();
    assert_eq!(reply.text(CORRELATION_DATA), Some("c1"), "{reply:?}");
    reply.body()
}

const RESPONDERS: [(&str, Responder); 6] = [
    ("mqtt", mqtt_responder),
    ("amqp", |gateway, topic| {
        let mut client = bind(gateway, topic, topic);
        client.consume(topic, "c", 2);
        Box::new(move || {
            let (_, _, request) = client.delivery();
            let properties = args().short(CORRELATION_ID).text(&request.text(CORRELATION_ID).expect("an id"));
            client.publish(1, "", &request.text(REPLY_TO).expect("an address"), 0, &properties.0, b"pong");
            client.declare("flushed");
        })
    }),
    ("messagex", |gateway, topic| {
        bind(gateway, topic, topic);
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.consume(topic, 1);
        Box::new(move || {
            let request = client.delivery();
            let key = &request["properties"]["replyTo"];
            let id = &request["properties"]["correlationId"];
            client.ok(
                "PUBLISH",
                json!({"routingKey": key, "properties": {"correlationId": id}, "body": "pong"}),
            );
        })
    }),
    ("stomp", |gateway, topic| {
        let mut client = Stomp::connect(gateway);
        client.call("SUBSCRIBE", &[("id", "1"), ("destination", &format!("/topic/{topic}"))], b"");
        Box::new(move || {
            let request = client.expect("MESSAGE");
            let [address, id] = ["reply-to", "correlation-id"].map(|name| request.header(name));
            client.call("SEND", &[("destination", address), ("correlation-id", id)], b"pong");
        })
    }),
    ("http", |gateway, topic| {
        let address = gateway.address("http");
        let mut events = Sse::open(&address, &format!("topic={topic}"), &[]);
        Box::new(move || {
            let request = events.next_event().json();
            let reply = json!({
                "specversion": "1.0", "id": "1", "source": "/", "type": "reply", "data": "pong",
                "emcorrelationid": request["emcorrelationid"],
            });
            let topic = request["replyto"].as_str().expect("an address").replace('/', "%2F");
            assert_eq!(http::publish(&address, &topic, &reply).status, 202);
        })
    }),
    ("eventmesh", |gateway, topic| {
        let mut client = eventmesh(gateway, "sub");
        client.listen(topic, "CLUSTERING", "SYNC");
        Box::new(move || {
            let mut reply = client.push().body;
            reply["body"] = json!("pong");
            client.try_send("RESPONSE_TO_SERVER", "1", &reply).expect("sent");
            client.call("HEARTBEAT_REQUEST", &json!(null));
        })
    }),
];

const REQUESTERS: [(&str, Requester); 4] = [
    ("amqp", |gateway, topic| amqp_request(gateway, topic, "inbox")),
    ("direct", |gateway, topic| amqp_request(gateway, topic, "amq.rabbitmq.reply-to")),
    ("http", |gateway, topic| {
        gateway.http().post(&format!("/v1/topics/{topic}/request"), json!(1)).to_string()
    }),
    ("eventmesh", |gateway, topic| {
        let request = json!({"topic": topic, "properties": {"ttl": "20000"}, "headers": {}, "body": "ping"});
        eventmesh(gateway, "pub").call("REQUEST_TO_SERVER", &request).body.to_string()
    }),
];

fn eventmesh(gateway: &Gateway, purpose: &str) -> EventMesh {
    let mut client = EventMesh::connect(&gateway.address("eventmesh"), Generation::B);
    assert_eq!(client.call("HELLO_REQUEST", &user_agent(purpose, "g", "", "")).code(), 0);
    client
}

fn amqp_request(gateway: &Gateway, topic: &str, inbox: &str) -> String {
    let mut client = Amqp::connect(&gateway.address("amqp"));
    client.declare("inbox");
    client.consume(inbox, "c", 2);
    let properties = args().short(CORRELATION_ID | REPLY_TO).text("c1").text(inbox);
    client.publish(1, "amq.topic", topic, 0, &properties.0, b"ping");
    let (_, _, reply) = client.delivery();
    assert_eq!(reply.text(CORRELATION_ID).as_deref(), Some("c1"));
    String::from_utf8_lossy(&reply.body).into_owned()
}

#[test]
fn requests_and_replies_cross_in_both_directions() {
    let gateway = start("");
    let to_others =
        RESPONDERS.map(|(name, serve)| (format!("to-{name}"), mqtt_requester as Requester, serve));
    let from_others =
        REQUESTERS.map(|(name, ask)| (format!("from-{name}"), ask, mqtt_responder as Responder));
    let pairs: Vec<_> = to_others.into_iter().chain(from_others).collect();
    thread::scope(|scope| {
        for (name, request, serve) in &pairs {
            let topic = format!("rpc.{name}");
            let gateway = &gateway;
            let named = || thread::Builder::new().name(name.clone());
            named().spawn_scoped(scope, serve(gateway, &topic)).expect("a thread");
            let ask = move || assert!(request(gateway, &topic).contains("pong"));
            named().spawn_scoped(scope, ask).expect("a thread");
        }
    });
}

#[test]
fn correlated_event_reaches_the_target_of_a_route_only_through_the_route() {
    let gateway = start("");
    for route in [
        json!({"from": "topic:direct", "to": "queue:direct", "filter": "type = 'wanted'"}),
        json!({"from": "topic:chained", "to": "queue:middle", "filter": "type = 'wanted'"}),
        json!({"from": "queue:middle", "to": "queue:chained"}),
        json!({"from": "topic:replies", "to": "queue:archive"}),
        json!({"from": "topic:other", "to": "queue:replies"}),
    ] {
        gateway.admin().ok("POST /routes", &route);
    }
    let mut client = v5("").open(&gateway);
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    let event = |topic: &str, kind: &str, body: &str| {
        let attributes = [("specversion", "1.0"), ("id", body), ("source", "/tests"), ("type", kind)];
        let event = message(topic, body).with_text(CORRELATION_DATA, "c1");
        attributes.into_iter().fold(event, |event, (name, value)| event.with_pair(name, value))
    };
    let mut next = |queue: &str| harness::wait_until("a message", || amqp.get(queue)).1.body;
    for topic in ["direct", "chained"] {
        for (kind, body) in [("other", "filtered"), ("wanted", "first"), ("wanted", "second")] {
            client.publish(&event(topic, kind, body));
            if kind == "wanted" {
                assert_eq!(next(topic), body.as_bytes(), "{topic}");
            }
        }
    }
    // No route leads from this topic to its queue, so the message is a reply.
    client.publish(&event("replies", "other", "reply"));
    assert_eq!(next("replies"), b"reply");
}
