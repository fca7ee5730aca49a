//! `baggage` and `tracestate`, which only trusted readers receive.

use harness::amqp_spec::CONNECTION_OPEN_OK;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, Field, args};
use harness::peers::mqtt::{self, v5};
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::presence::{BACKEND, options, sse, stomp, token, websocket};

const PARENT: &str = "00-11111111111111111111111111111111-2222222222222222-01";
const HEADERS: [(&str, &str); 3] =
    [("traceparent", PARENT), ("baggage", "email=private"), ("tracestate", "vendor=private")];
const AMQP_HEADERS: u16 = 0x2000;

/// Each publishes one message with [`HEADERS`] to the topic `t`. Most protocols store headers in their own format.
const PUBLISHERS: [fn(&Gateway); 5] = [
    |gateway| drop(gateway.http().token(BACKEND).headers(&HEADERS).post("/v1/topics/t/events", json!(1))),
    |gateway| {
        let login = format!("\0backend\0{BACKEND}");
        let mut client = Amqp::login_as(&gateway.address("amqp"), "/", login.as_bytes());
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        let headers = HEADERS.map(|(name, value)| (name, Field::Text(value)));
        client.publish(1, "amq.topic", "t", 0, &args().short(AMQP_HEADERS).table(&headers).0, b"1");
        // The reply follows the publish.
        client.open(2);
    },
    |gateway| {
        let mut client = MessageX::connect(&gateway.address("messagex"));
        client.ok("AUTH", json!({"username": "backend", "password": BACKEND}));
        let headers: Value = HEADERS.into_iter().collect();
        client.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": 1, "headers": headers}));
    },
    |gateway| v5("").with_login("", BACKEND).open(gateway).publish(&mqtt_message("t")),
    |gateway| {
        let headers = [&HEADERS[..], &[("destination", "/topic/t")]].concat();
        stomp(gateway, BACKEND).call("SEND", &headers, b"1");
    },
];

fn mqtt_message(topic: &str) -> mqtt::Packet {
    HEADERS
        .into_iter()
        .fold(mqtt::message(topic, "1"), |message, (name, value)| message.with_pair(name, value))
}

#[track_caller]
fn assert_details(message: &dyn std::fmt::Debug, is_trusted: bool, reader: &str) {
    let text = format!("{message:?}");
    assert!(text.contains(PARENT), "{reader}: {text}");
    assert_eq!(text.matches("=private").count(), if is_trusted { 2 } else { 0 }, "{reader}: {text}");
}

fn start() -> Gateway {
    let listener = "[listeners.mqtt]\naddr = '127.0.0.1:0'\nanonymous_user = 'backend'";
    Gateway::start_with(options(&format!("anonymous_read = ['t']\n{listener}")))
}

/// Returns logins for the topic `t`, and whether they are trusted. They alternate, so that each kind finds the
/// other's encoding cached.
fn readers() -> [(String, bool); 6] {
    let jwt = |scope| token("ann", "", scope);
    [
        (jwt("subscribe:topic:t"), false),
        (jwt("read:topic:t"), true),
        (jwt("subscribe:topic:t read:topic:other"), false),
        (jwt("subscribe:topic:# read:topic:t"), true),
        (jwt("read:topic:other"), false),
        (BACKEND.to_owned(), true),
    ]
}

#[test]
fn untrusted_subscribers_of_every_protocol_receive_only_the_traceparent() {
    let gateway = start();
    let mut subscribers = readers().map(|(login, is_trusted)| {
        let mut socket = websocket(&gateway, &login);
        socket.subscribe("s", "t");
        let mut over_stomp = stomp(&gateway, &login);
        over_stomp.call("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/t")], b"");
        let mut device = v5("").with_login("", &login).open(&gateway);
        device.subscribe("t", 1);
        (sse(&gateway, &login, "topic=t"), socket, over_stomp, device, is_trusted)
    });
    let mut visitor = sse(&gateway, "", "topic=t");
    let mut anonymous_device = v5("").open(&gateway);
    anonymous_device.subscribe("t", 1);
    for publish in PUBLISHERS {
        publish(&gateway);
        for (stream, socket, over_stomp, device, is_trusted) in &mut subscribers {
            assert_details(&stream.next_event(), *is_trusted, "SSE");
            assert_details(&socket.message(), *is_trusted, "WebSocket");
            assert_details(&over_stomp.expect("MESSAGE"), *is_trusted, "STOMP");
            assert_details(&device.take(), *is_trusted, "MQTT");
        }
        assert_details(&visitor.next_event(), false, "anonymous SSE");
        assert_details(&anonymous_device.take(), false, "anonymous MQTT");
    }
}

#[test]
fn history_replays_retained_messages_and_filters_reveal_no_details() {
    let gateway = start();
    let _creator = sse(&gateway, BACKEND, "topic=t");
    PUBLISHERS.iter().for_each(|publish| publish(&gateway));
    v5("").with_login("", BACKEND).open(&gateway).publish(&mqtt_message("t").retained());
    let count = PUBLISHERS.len() + 1;
    gateway.http().token(BACKEND).header("ce-marker", "last").post("/v1/topics/t/events", json!(2));
    let filter = "filter=%5B%7B%22sql%22:%22baggage%20LIKE%20'email%25'%22%7D%5D";
    for (login, is_trusted) in readers() {
        let http = gateway.http().token(&login);
        let history = wait_until("the history", || {
            Some(http.get("/v1/topics/t/history")).filter(|page| page[count].is_object())
        });
        let over_socket = websocket(&gateway, &login).call(json!({"op": "history", "topic": "t"}));
        let mut replay = sse(&gateway, &login, "topic=t&from=earliest");
        for index in 0..count {
            assert_details(&history[index], is_trusted, "history");
            assert_details(&over_socket["events"][index], is_trusted, "WebSocket history");
            assert_details(&replay.next_event(), is_trusted, "replay");
        }
        let mut device = v5("").with_login("", &login).open(&gateway);
        device.subscribe("t", 1);
        assert_details(&device.take(), is_trusted, "retained message");

        let matches = http.get(&format!("/v1/topics/t/history?{filter}"));
        assert_eq!(matches.as_array().map(Vec::len), Some(if is_trusted { count } else { 0 }));
        for start in ["from=earliest", "rewind=1"] {
            let mut stream = sse(&gateway, &login, &format!("topic=t&live=true&{start}&{filter}"));
            let first = wait_until("an event or the end of the replay", || {
                stream
                    .try_next()
                    .expect("a stream")
                    .filter(|event| event.data.contains(PARENT) || event.data.contains("\"live\""))
            });
            assert_eq!(first.data.contains(PARENT), is_trusted, "{start}: {first:?}");
        }
    }
}

#[test]
fn omitted_bytes_do_not_use_up_the_delivery_window() {
    let gateway = Gateway::start_with(options("[limits]\nwindow_bytes = 65536"));
    let mut device = v5("").with_login("", &token("ann", "", "subscribe:topic:t")).open(&gateway);
    device.subscribe("t", 1);
    let mut backend = v5("").with_login("", BACKEND).open(&gateway);
    for _ in 0..8 {
        backend.publish(&mqtt_message("t").with_pair("baggage", &"x".repeat(30_000)));
        assert_details(&device.take(), false, "MQTT");
    }
}
