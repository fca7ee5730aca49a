//! Publishing and subscribing to topics over the framed JSON protocol.

use std::net::Shutdown;

use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::{Gateway, http};
use serde_json::{Value, json};

use crate::access::fixture::{Fixture, jwt};

fn connect(gateway: &Gateway) -> MessageX {
    MessageX::connect(&gateway.address("messagex"))
}

fn publish(client: &mut MessageX, topic: &str, body: impl Into<Value>) -> Value {
    client.ok("TOPIC_PUBLISH", json!({"topic": topic, "body": body.into()}))
}

#[track_caller]
fn expect(client: &mut MessageX, name: &str) -> Value {
    let mut events = std::iter::repeat_with(|| client.event());
    let event = events.find(|event| event["event"] != "TOPIC_POSITION").expect("an event");
    assert_eq!(event["event"], name, "{event}");
    event["payload"].clone()
}

fn bodies(client: &mut MessageX, count: usize) -> Value {
    (0..count).map(|_| expect(client, "TOPIC_MESSAGE")["body"].clone()).collect()
}

#[test]
fn pattern_receives_new_topics_and_shares_cursors_with_sse() {
    let gateway = Gateway::start();
    let mut subscriber = connect(&gateway);
    let mut publisher = connect(&gateway);
    let web = gateway.address("http");
    let started = subscriber.ok("TOPIC_SUBSCRIBE", json!({"topic": "orders.#"}));
    assert_eq!((&started["subscriptionId"], &started["lost"]), (&json!("mx.sub-1"), &json!(false)));

    publish(&mut publisher, "invoices.new", 0);
    let message = json!({"topic": "orders.eu.new", "body": {"id": 7}, "headers": {"shop": "a"}});
    let confirm = publisher.ok("TOPIC_PUBLISH", message);
    let event = expect(&mut subscriber, "TOPIC_MESSAGE");
    let fields = ["subscriptionId", "topic", "body", "headers"].map(|name| event[name].clone());
    assert_eq!(json!(fields), json!(["mx.sub-1", "orders.eu.new", {"id": 7}, {"shop": "a"}]));
    for name in ["messageId", "offset", "cursor"] {
        assert!(!confirm[name].is_null() && confirm[name] == event[name], "{name}: {confirm} {event}");
    }

    let json = [("Content-Type", "application/json")];
    assert_eq!(http::Client::new(&web).headers(&json).publish_bytes("orders.paid", b"[8]").status, 202);
    let paid = expect(&mut subscriber, "TOPIC_MESSAGE");
    assert_eq!(paid["body"], json!([8]));
    let query = format!("topic=orders.%23&from={}", started["cursor"].as_str().expect("a cursor"));
    let mut stream = Sse::open(&web, &query, &[]);
    for raw in [event, paid] {
        let event = stream.next_event();
        assert_eq!((json!(event.id), &event.json()["data"]), (raw["cursor"].clone(), &raw["body"]));
    }
}

#[test]
fn subscription_resumes_at_its_cursor_after_a_kill() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let cursors = [("a.x", 1), ("a.y", 2), ("b", 3), ("a.x", 4)]
        .map(|(topic, body)| publish(&mut client, topic, body)["cursor"].clone());
    let gateway = gateway.kill_and_restart();
    let mut client = connect(&gateway);
    assert_eq!(client.ok("TOPIC_SUBSCRIBE", json!({"topic": "a.*", "from": cursors[0]}))["lost"], false);
    publish(&mut client, "a.z", 5);
    assert_eq!(bodies(&mut client, 3), json!([2, 4, 5]));
}

#[test]
fn start_positions_are_those_of_sse() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway);
    for (topic, body) in [("a", 1), ("a", 2), ("b", 3), ("a", 4)] {
        publish(&mut publisher, topic, body);
    }
    let second = publish(&mut publisher, "c", 0)["offset"].as_u64().expect("an offset") + 1;
    let cases = [
        (json!({"topic": "a"}), json!([5])),
        (json!({"topic": "a", "from": "earliest"}), json!([1, 2, 4, 5])),
        (json!({"topic": "a", "from": "2000-01-01T00:00:00Z"}), json!([1, 2, 4, 5])),
        (json!({"topic": "a", "from": format!("offset:{second}")}), json!([2, 4, 5])),
        (json!({"topic": "a", "rewind": 1}), json!([4, 5])),
        (json!({"topics": ["a", "b"], "from": "last_per_topic"}), json!([3, 4, 5])),
    ];
    let clients = cases.map(|(request, expected)| {
        let mut client = connect(&gateway);
        client.ok("TOPIC_SUBSCRIBE", request.clone());
        (client, request, expected)
    });
    publish(&mut publisher, "a", 5);
    for (mut client, request, expected) in clients {
        assert_eq!(bodies(&mut client, expected.as_array().expect("a list").len()), expected, "{request}");
    }
}

#[test]
fn foreign_cursor_and_oversized_event_get_loss_notices() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    publish(&mut client, "t", 1);
    let large = vec![b'x'; 1 << 20];
    assert_eq!(gateway.http().publish_bytes("t", &large).status, 202);
    publish(&mut client, "t", 3);

    let request = json!({"topic": "t", "subscriptionId": "s", "from": "zzz.0:1"});
    assert_eq!(client.ok("TOPIC_SUBSCRIBE", request)["lost"], true);
    let gap = expect(&mut client, "TOPIC_LOST");
    assert_eq!((&gap["subscriptionId"], &gap["reason"]), (&json!("s"), &json!("GAP")));
    assert_eq!(bodies(&mut client, 1), json!([1]));
    let skipped = expect(&mut client, "TOPIC_LOST");
    assert_eq!(skipped["reason"], "UNDELIVERABLE");
    assert_eq!(bodies(&mut client, 1), json!([3]));

    client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "from": skipped["cursor"]}));
    assert_eq!(bodies(&mut client, 1), json!([3]));
}

#[test]
fn pipelined_commands_subscribe_and_unsubscribe_in_order() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    let commands = [
        ("TOPIC_PUBLISH", json!({"topic": "t", "body": "before"})),
        ("TOPIC_SUBSCRIBE", json!({"topic": "t", "subscriptionId": "gone"})),
        ("TOPIC_UNSUBSCRIBE", json!({"subscriptionId": "gone"})),
        ("TOPIC_SUBSCRIBE", json!({"topic": "t", "subscriptionId": "kept"})),
        ("TOPIC_PUBLISH", json!({"topic": "t", "body": "after"})),
    ];
    for id in commands.map(|(command, payload)| client.try_send(command, payload).expect("sent")) {
        client.try_response(&id).expect("a response").expect("success");
    }
    publish(&mut client, "t", "last");
    for body in ["after", "last"] {
        let event = expect(&mut client, "TOPIC_MESSAGE");
        assert_eq!((&event["subscriptionId"], &event["body"]), (&json!("kept"), &json!(body)));
    }
    assert_eq!(client.fails("TOPIC_UNSUBSCRIBE", json!({"subscriptionId": "gone"})), "CONSUMER_NOT_FOUND");
}

#[test]
fn half_closed_client_gets_the_responses_to_a_subscription_and_to_later_commands() {
    let gateway = Gateway::start();
    // The end of the input races with the start of the subscription.
    for _ in 0..10 {
        let mut client = connect(&gateway);
        let commands = [
            ("TOPIC_SUBSCRIBE", json!({"topic": "a.#"})),
            ("TOPIC_PUBLISH", json!({"topic": "b", "body": 1, "persistent": false})),
        ];
        let ids = commands.map(|(command, payload)| client.try_send(command, payload).expect("sent"));
        client.socket().shutdown(Shutdown::Write).expect("shut down");
        for id in ids {
            client.try_response(&id).expect("a response").expect("success");
        }
    }
}

#[test]
fn pattern_delivers_only_readable_topics_and_reports_its_position() {
    let fixture = Fixture::empty();
    let mut root = fixture.messagex("root");
    let mut ann = fixture.messagex(&jwt("ann", "read:topic:u.ann", 3600.0));
    assert_eq!(ann.fails("TOPIC_SUBSCRIBE", json!({"topic": "admin.#"})), "FORBIDDEN");
    assert_eq!(ann.fails("TOPIC_PUBLISH", json!({"topic": "u.ann", "body": 1})), "FORBIDDEN");
    ann.ok("TOPIC_SUBSCRIBE", json!({"topic": "u.*"}));
    publish(&mut root, "u.ann", "hers");
    assert_eq!(bodies(&mut ann, 1), json!(["hers"]));
    let hidden = publish(&mut root, "u.bob", "his");
    let event = harness::wait::wait_until("the position after the hidden event", || {
        // A position follows the response to one PING, and so precedes that to the next.
        let ids = [(); 2].map(|()| ann.try_send("PING", json!({})).expect("sent"));
        let mut packets = std::iter::repeat_with(|| ann.read_message().expect("a packet"));
        packets
            .find(|packet| packet["type"] == "EVENT" || packet["requestId"] == ids[1])
            .filter(|p| p["type"] == "EVENT")
    });
    assert_eq!(event["event"], "TOPIC_POSITION", "{event}, after {hidden}");
}

#[test]
fn accept_converts_an_untyped_body() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    client.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": "eyJpZCI6N30=", "encoding": "base64"}));
    client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "rewind": 1}));
    assert_eq!(expect(&mut client, "TOPIC_MESSAGE")["encoding"], "base64");
    client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "rewind": 1, "accept": "application/json"}));
    assert_eq!(bodies(&mut client, 1), json!([{"id": 7}]));
}

#[test]
fn subscribers_that_share_an_event_get_their_own_form_of_it_as_in_a_replay() {
    let gateway = Gateway::start();
    let subscribe = |accept: Option<&str>, from: &str| {
        let mut client = connect(&gateway);
        client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "accept": accept, "from": from}));
        client
    };
    let accepts = [None, Some("application/json"), Some("original")];
    let mut subscribers = [accepts; 3].map(|accepts| accepts.map(|accept| subscribe(accept, "latest")));
    let mut publisher = connect(&gateway);
    publisher.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": "eyJpZCI6N30=", "encoding": "base64"}));
    gateway.http().publish_json("t", &json!({"text": "x".repeat(5000)})).expect_status(202);
    let read = |client: &mut MessageX| [(); 2].map(|()| expect(client, "TOPIC_MESSAGE"));
    let live = subscribers.each_mut().map(|clients| clients.each_mut().map(read));
    let replayed = accepts.map(|accept| read(&mut subscribe(accept, "earliest")));
    assert_eq!((&replayed[0][0]["encoding"], &replayed[1][0]["body"]), (&json!("base64"), &json!({"id": 7})));
    assert!(live.iter().all(|events| *events == replayed), "{live:?}");
}

#[test]
fn slow_subscriber_with_a_lossy_policy_skips_to_the_newest_event() {
    let gateway = Gateway::start();
    let mut subscriber = connect(&gateway);
    let mut publisher = connect(&gateway);
    subscriber.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "slow": "drop_oldest", "buffer": 1}));
    // More than the sockets and the server buffer.
    for _ in 0..48 {
        publisher
            .ok("TOPIC_PUBLISH", json!({"topic": "t", "body": "x".repeat(500_000), "persistent": false}));
    }
    publish(&mut publisher, "t", "newest");
    let events = std::iter::repeat_with(|| subscriber.event());
    let names: Vec<_> =
        events.take_while(|e| e["payload"]["body"] != "newest").map(|e| e["event"].clone()).collect();
    assert!(names.contains(&json!("TOPIC_LOST")), "{names:?}");
}

#[test]
fn a_filter_selects_past_and_new_events_and_the_cursor_passes_the_others() {
    let gateway = Gateway::start();
    let mut publisher = connect(&gateway);
    let mut publish_typed = |kind: &str, body: u32| {
        publisher.ok("TOPIC_PUBLISH", json!({"topic": "t", "body": body, "properties": {"type": kind}}))
    };
    for (kind, body) in [("paid", 1), ("paid", 2), ("new", 3)] {
        publish_typed(kind, body);
    }
    let filters = [json!({"exact": {"type": "paid"}}), json!([{"sql": "type LIKE 'p%'"}])];
    let clients = filters.map(|filter| {
        let mut client = connect(&gateway);
        client.ok("TOPIC_SUBSCRIBE", json!({"topic": "t", "rewind": 1, "filter": filter}));
        client
    });
    publish_typed("new", 4);
    publish_typed("paid", 5);
    let skipped = publish_typed("new", 6);
    for mut client in clients {
        assert_eq!(bodies(&mut client, 2), json!([2, 5]));
        harness::wait_until("the position after the skipped event", || {
            let ping = client.try_send("PING", json!({})).expect("send");
            let mut packets = std::iter::repeat_with(|| client.read_message().expect("a packet"));
            let packet = packets.find(|packet| packet["requestId"] == ping || packet["type"] == "EVENT")?;
            assert_ne!(packet["event"], "TOPIC_MESSAGE", "{packet}");
            (packet["payload"]["cursor"] == skipped["cursor"]).then_some(())
        });
    }
}

#[test]
fn options_that_cannot_take_effect_are_refused() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for (command, field, value) in [
        ("TOPIC_PUBLISH", "delay", json!(60_000)),
        ("TOPIC_SUBSCRIBE", "group", json!("g")),
        ("TOPIC_SUBSCRIBE", "presence", json!(true)),
        ("TOPIC_SUBSCRIBE", "since", json!("2026-01-01T00:00:00Z")),
    ] {
        let mut request = json!({"topic": "t", field: value});
        if command == "TOPIC_PUBLISH" {
            request["body"] = 1.into();
        }
        let failure = client.call(command, request).expect_err(field);
        let expected = format!("'{field}' is not supported");
        assert!(failure.code == "VALIDATION_ERROR" && failure.message.contains(&expected), "{failure:?}");
    }
    assert_eq!(publish(&mut client, "t", "first")["offset"], 0);
}

#[test]
fn invalid_options_and_excess_patterns_are_refused() {
    let gateway = Gateway::start();
    let mut client = connect(&gateway);
    for (request, expected) in [
        (json!({}), "'topic' is required"),
        (json!({"topic": "t", "topics": ["u"]}), "excludes 'topic'"),
        (json!({"topics": vec!["t"; 101]}), "1 to 100 items"),
        (json!({"topics": []}), "1 to 100 items"),
        (json!({"topic": "t", "from": "yesterday"}), "not 'yesterday'"),
        (json!({"topic": "t.*", "from": "offset:1"}), "without wildcards"),
        (json!({"topic": "t", "rewind": 10_001}), "from 0 to 10000"),
        (json!({"topic": "t", "slow": "never"}), "not 'never'"),
        (json!({"topic": "t", "buffer": 5}), "drop_oldest"),
    ] {
        let failure = client.call("TOPIC_SUBSCRIBE", request).expect_err(expected);
        assert!(failure.code == "VALIDATION_ERROR" && failure.message.contains(expected), "{failure:?}");
    }
    assert_eq!(client.fails("TOPIC_PUBLISH", json!({"topic": "t.*", "body": 1})), "VALIDATION_ERROR");

    let one = |id: &str| json!({"topic": "t.*", "subscriptionId": id});
    (0..200).for_each(|number| drop(client.ok("TOPIC_SUBSCRIBE", one(&number.to_string()))));
    assert_eq!(client.fails("TOPIC_SUBSCRIBE", one("0")), "CONSUMER_EXISTS");
    let patterns = Vec::from_iter((0..100).map(|number| format!("{number}.*")));
    (0..8).for_each(|_| drop(client.ok("TOPIC_SUBSCRIBE", json!({"topics": patterns}))));
    assert_eq!(client.fails("TOPIC_SUBSCRIBE", one("more")), "RATE_LIMITED");
    client.ok("TOPIC_UNSUBSCRIBE", json!({"subscriptionId": "0"}));
    client.ok("TOPIC_SUBSCRIBE", one("more"));
}
