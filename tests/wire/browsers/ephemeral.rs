//! Ephemeral events reach the current subscribers, and leave no trace.
//!
//! The conservation test delivers them over every subscribing protocol.

use std::ops::Range;
use std::time::Instant;

use harness::amqp_spec::{EXCLUSIVE, QUEUE_BIND, QUEUE_BIND_OK, QUEUE_DECLARE_OK};
use harness::gateway::run;
use harness::messagex::MessageX;
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, http, wait_until};
use serde_json::{Value, json};

fn event(data: u32) -> Value {
    json!({"specversion": "1.0", "id": data.to_string(), "source": "/tests", "type": "t", "data": data})
}

fn events(data: Range<u32>) -> Value {
    data.map(event).collect()
}

#[test]
fn every_publisher_reaches_subscribers_without_creating_a_topic_or_a_gap() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut stream = Sse::open(&address, "topic=rooms.*", &[]);
    http::Client::new(&address).publish("rooms.stored", &event(0));
    let reply =
        http::Client::new(&address).post_event("/v1/topics/rooms.a/events?ephemeral=true", &event(1)).json();
    assert_eq!(reply, json!({"id": "1", "source": "/tests", "offset": null, "duplicate": false}));
    http::Client::new(&address)
        .post_event("/v1/events?topic=rooms.a&ephemeral=true", &events(1..3))
        .expect_status(202);
    let publish = json!({"op": "publish", "topic": "rooms.a", "event": event(3), "ephemeral": true});
    assert_eq!(Ws::connect(&address).call(publish)["op"], "ok");
    let mut client = MessageX::connect(&gateway.address("messagex"));
    client.ok("TOPIC_PUBLISH", json!({"topic": "rooms.a", "body": 4, "ephemeral": true}));
    let (code, _, errors) =
        run(&["pub", "rooms.a", "5", "--ephemeral", "--url", &address], &[], gateway.home());
    assert_eq!(code, Some(0), "{errors}");

    let cursors = [0, 1, 1, 2, 3, 4, 5].map(|data| {
        let received = stream.next_event();
        assert_eq!(received.json()["data"], data);
        assert_eq!(received.json()["framegateephemeral"], json!((data > 0).then_some(true)));
        received.id
    });
    // The JavaScript client acknowledges by cursor, which therefore must identify one event.
    assert!(cursors.windows(2).all(|pair| pair[0] != pair[1]), "{cursors:?}");
    assert_eq!(http::Client::new(&address).fetch("/v1/topics/rooms.a/history").status, 404);
    for path in ["/v1/queues/q/events?ephemeral=true", "/v1/topics/rooms.a/events?ephemeral=yes"] {
        assert_eq!(http::Client::new(&address).post_event(path, &event(9)).status, 400, "{path}");
    }

    http::Client::new(&address).publish("rooms.stored", &event(6));
    let assert_resumes = |gateway: &Gateway| {
        for cursor in &cursors {
            let mut stream =
                Sse::open(&gateway.address("http"), "topic=rooms.*", &[("Last-Event-ID", cursor)]);
            assert_eq!(stream.header("x-framegate-resume"), Some("exact"));
            assert_eq!(stream.next_event().json()["data"], 6);
        }
    };
    assert_resumes(&gateway);
    assert_resumes(&gateway.kill_and_restart());
}

#[test]
fn an_ephemeral_event_causes_no_write_and_no_sync() {
    let gateway = Gateway::start_with(Options::default().config("listeners.mqtt.addr = '127.0.0.1:0'"));
    let address = gateway.address("http");
    let mut stream = Sse::open(&address, "topic=t", &[]);
    let mut device = mqtt::v5("device").stored().open(&gateway);
    device.subscribe("t", 1);
    let disk = || {
        ["framegate_storage_syncs_total", "framegate_storage_written_bytes_total"]
            .map(|name| gateway.metric(name))
    };
    // The subscriptions cause a last write after a second. Other writes could be delayed for as long.
    let mut counts = disk();
    let mut quiet_since = Instant::now();
    wait_until("two seconds of events without a write", || {
        http::Client::new(&address)
            .post_event("/v1/events?topic=t&ephemeral=true", &events(0..1))
            .expect_status(202);
        assert_eq!(stream.next_event().json()["data"], 0);
        assert_eq!(device.take().payload, b"0");
        if disk() != counts {
            counts = disk();
            quiet_since = Instant::now();
        }
        (quiet_since.elapsed().as_secs() >= 2).then_some(())
    });
}

#[test]
fn a_slow_subscriber_misses_ephemeral_events_without_a_notice() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let sockets = [Value::Null, json!("drop_oldest"), json!("latest_only")].map(|slow| {
        let mut socket = Ws::connect(&address);
        assert_eq!(
            socket.call(json!({"op": "subscribe", "sub": "s", "topic": "t", "slow": slow}))["op"],
            "ok"
        );
        assert_eq!(socket.call(json!({"op": "pause", "sub": "s"}))["op"], "ok");
        socket
    });
    let mut amqp = Amqp::connect(&gateway.address("amqp"));
    amqp.send_declare(1, "live", EXCLUSIVE, &[]);
    amqp.expect_method(QUEUE_DECLARE_OK);
    amqp.send_method(
        1,
        QUEUE_BIND,
        args().short(0).text("live").text("amq.topic").text("t").octet(0).table(&[]),
    );
    amqp.expect_method(QUEUE_BIND_OK);
    // The queue has no consumer yet.
    http::Client::new(&address)
        .post_event("/v1/events?topic=t&ephemeral=true", &events(7..8))
        .expect_status(202);
    amqp.consume("live", "", 0);

    for batch in 0..5 {
        http::Client::new(&address).publish("other", &event(batch));
        http::Client::new(&address)
            .post_event("/v1/events?topic=t&ephemeral=true", &events(0..1000))
            .expect_status(202);
    }
    http::Client::new(&address).publish("t", &event(9999));
    http::Client::new(&address)
        .post_event("/v1/events?topic=t&ephemeral=true", &events(0..1))
        .expect_status(202);

    for mut socket in sockets {
        socket.send(json!({"op": "resume", "sub": "s"}));
        let messages = std::iter::repeat_with(|| socket.message());
        let earlier: Vec<_> = messages.take_while(|message| message["event"]["data"] != 9999).collect();
        assert!(earlier.len() < 5000);
        assert_eq!(earlier.iter().find(|message| message["code"] == "lost"), None);
    }
    let bodies = std::iter::repeat_with(|| amqp.delivery().2.body);
    let unacknowledged: Vec<_> = bodies.take_while(|body| body != b"9999").collect();
    assert_eq!((&unacknowledged[0][..], unacknowledged.len()), (&b"0"[..], 1024));
}

#[test]
fn only_the_server_marks_events_of_any_size() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let mut stream = Sse::open(&address, "topic=t", &[]);
    for (is_ephemeral, size) in [(false, 1), (true, 1), (true, 300_000)] {
        let body = json!({"type": "t", "framegateephemeral": !is_ephemeral, "data": "x".repeat(size)});
        let path = format!("/v1/topics/t/events?ephemeral={is_ephemeral}");
        assert_eq!(http::Client::new(&address).post_event(&path, &body).status, 202);
        assert_eq!(stream.next_event().json()["framegateephemeral"], json!(is_ephemeral.then_some(true)));
    }
}

#[test]
fn a_refusal_points_out_a_wrong_content_type() {
    let gateway = Gateway::start();
    let address = gateway.address("http");
    let headers = [("Content-Type", "application/json")];
    let refusal =
        http::Client::new(&address).headers(&headers).send_bytes("POST /v1/events", br#"{"subject":"t"}"#);
    assert!(refusal.text().contains("Content-Type: application/cloudevents+json"), "{}", refusal.text());
}
