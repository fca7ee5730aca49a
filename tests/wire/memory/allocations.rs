//! Counts the allocations per message of a whole server, on all of its threads.
//!
//! Each client waits for one message before it sends the next. Nothing is batched then, which is the most
//! expensive case, so the counts hold at any load.

use framegate_adaptor_api::util::now_ms;
use harness::amqp_spec::{BASIC_ACK, CONFIRM_SELECT, CONFIRM_SELECT_OK, PERSISTENT};
use harness::bunqueue::{Bunqueue, map};
use harness::http::Publisher;
use harness::peers::amqp::{Amqp, args};
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

const PUBLISH_MAX: f64 = 30.0;
/// For each subscriber after the first.
const DELIVERY_MAX: f64 = 0.5;
const ROUNDS: usize = 100;
const ATTEMPTS_MAX: usize = 8;
/// The second number of subscribers is served in batches.
const SUBSCRIBERS: [usize; 2] = [40, 80];
const BODY: &str = r#"{"order":7,"items":["tea","milk"]}"#;
const PLAIN: &str = "Content-Type: application/json\r\n";
const SECRET: &str = "a-secret-that-has-at-least-32-bytes";

fn start(config: &str) -> Gateway {
    Gateway::start_with(Options::default().config(config).env("COUNT_ALLOCATIONS", "1"))
}

/// Returns the allocations of one `round`, after `warm_up` rounds have filled the caches and buffers.
///
/// The count includes the server's periodic work, whose share grows on a slow machine. A result above `max` is
/// therefore measured again, and the lowest one is returned.
fn per_round(gateway: &Gateway, warm_up: usize, max: f64, mut round: impl FnMut(usize)) -> f64 {
    (0..warm_up).for_each(&mut round);
    let mut lowest = f64::MAX;
    for attempt in 0..ATTEMPTS_MAX {
        let first = warm_up + attempt * ROUNDS;
        let allocations = gateway.allocations_during(|| (first..first + ROUNDS).for_each(&mut round));
        lowest = lowest.min(allocations / ROUNDS as f64);
        if lowest <= max {
            break;
        }
    }
    lowest
}

/// Checks cases of the form (name, allocations, limit), and shows all of them if one fails.
fn assert_within_limits(cases: &[(&str, f64, f64)]) {
    println!("{cases:.1?}");
    assert!(cases.iter().all(|(_, allocations, max)| allocations <= max), "{cases:.1?}");
}

fn open_stream(gateway: &Gateway, topic: &str) -> Sse {
    let stream = Sse::open(&gateway.address("http"), &format!("topic={topic}"), &[]);
    assert_eq!(stream.status, 200);
    stream
}

fn open_socket(gateway: &Gateway, topic: &str) -> Ws {
    let mut socket = Ws::connect(&gateway.address("http"));
    socket.subscribe("s", topic);
    socket
}

fn read_stream(stream: &mut Sse) {
    while stream.next_event().json()["data"]["order"] != 7 {}
}

fn read_socket(socket: &mut Ws) {
    while socket.message()["op"] != "event" {}
}

/// Returns the allocations of a publish and its deliveries to `count` subscribers.
fn fan_out<S>(
    gateway: &Gateway,
    topic: &str,
    count: usize,
    open: fn(&Gateway, &str) -> S,
    read: fn(&mut S),
) -> f64 {
    let mut subscribers: Vec<S> = (0..count).map(|_| open(gateway, topic)).collect();
    let mut publisher = Publisher::connect(gateway);
    per_round(gateway, 20, PUBLISH_MAX + DELIVERY_MAX * (count - 1) as f64, |_| {
        publisher.publish(topic, PLAIN, BODY);
        subscribers.iter_mut().for_each(read);
    })
}

#[test]
fn http_publish_in_each_content_mode() {
    let gateway = start("");
    let mut publisher = Publisher::connect(&gateway);
    let plain = per_round(&gateway, 20, PUBLISH_MAX, |_| publisher.publish("t", PLAIN, BODY));
    let binary = per_round(&gateway, 20, PUBLISH_MAX, |id| {
        let headers = format!("{PLAIN}ce-specversion: 1.0\r\nce-id: {id}\r\nce-source: /a\r\nce-type: t\r\n");
        publisher.publish("t", &headers, BODY);
    });
    let structured = per_round(&gateway, 20, PUBLISH_MAX, |id| {
        let event = format!(r#"{{"specversion":"1.0","id":"{id}","source":"/b","type":"t","data":{BODY}}}"#);
        publisher.publish("t", "Content-Type: application/cloudevents+json\r\n", &event);
    });
    assert_within_limits(&[
        ("plain", plain, PUBLISH_MAX),
        ("binary", binary, PUBLISH_MAX),
        ("structured", structured, PUBLISH_MAX),
    ]);
}

#[test]
fn http_publish_with_a_token() {
    let gateway = start(&format!(
        "[auth.jwt]\nissuer = 'test'\naudience = 'framegate'\nkeys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}]\n\
         [auth]\nallow_anonymous = true\n\
         [[auth.tokens]]\nname = 'shop'\ntoken = 'stored-secret'\n\
         permissions = [{{ vhost = '/', configure = '.*', write = '.*', read = '.*' }}]\n"
    ));
    let exp = now_ms() / 1000 + 3600;
    let claims =
        json!({"iss": "test", "aud": "framegate", "sub": "ann", "exp": exp, "scope": "write:topic:t"});
    let key = EncodingKey::from_secret(SECRET.as_bytes());
    let jwt = jsonwebtoken::encode(&Header::default(), &claims, &key).unwrap();
    let mut publisher = Publisher::connect(&gateway);
    let [stored, jwt] = ["stored-secret", &jwt].map(|token| {
        let headers = format!("{PLAIN}Authorization: Bearer {token}\r\n");
        per_round(&gateway, 20, PUBLISH_MAX, |_| publisher.publish("t", &headers, BODY))
    });
    assert_within_limits(&[("stored token", stored, PUBLISH_MAX), ("JWT", jwt, PUBLISH_MAX)]);
}

#[test]
fn http_publish_with_one_subscriber() {
    let gateway = start("");
    let sse = fan_out(&gateway, "sse", 1, open_stream, read_stream);
    let websocket = fan_out(&gateway, "ws", 1, open_socket, read_socket);

    let topics: Vec<String> = (0..100).map(|index| format!("user.{index}")).collect();
    let mut streams: Vec<Sse> = topics.iter().map(|topic| open_stream(&gateway, topic)).collect();
    let mut publisher = Publisher::connect(&gateway);
    let many_topics = per_round(&gateway, topics.len(), PUBLISH_MAX, |round| {
        publisher.publish(&topics[round % topics.len()], PLAIN, BODY);
        read_stream(&mut streams[round % topics.len()]);
    });
    assert_within_limits(&[
        ("SSE", sse, PUBLISH_MAX),
        ("WebSocket", websocket, PUBLISH_MAX),
        ("many topics", many_topics, PUBLISH_MAX),
    ]);
}

#[test]
fn delivery_to_a_further_subscriber() {
    let gateway = start("");
    for count in SUBSCRIBERS {
        let per_delivery = |all: f64| (all - PUBLISH_MAX) / (count - 1) as f64;
        let sse = per_delivery(fan_out(&gateway, &format!("sse{count}"), count, open_stream, read_stream));
        let websocket =
            per_delivery(fan_out(&gateway, &format!("ws{count}"), count, open_socket, read_socket));
        assert_within_limits(&[("SSE", sse, DELIVERY_MAX), ("WebSocket", websocket, DELIVERY_MAX)]);
    }
}

#[test]
fn persistent_amqp_message_and_batched_job() {
    const BATCH: usize = 50;
    const MESSAGE_MAX: f64 = 24.0;
    const JOB_MAX: f64 = 10.0;
    let gateway = start("");
    let [mut publisher, mut consumer] = [(); 2].map(|()| Amqp::connect(&gateway.address("amqp")));
    publisher.declare("orders");
    publisher.send_method(1, CONFIRM_SELECT, args().octet(0));
    publisher.expect_method(CONFIRM_SELECT_OK);
    consumer.consume("orders", "c", 0);
    let message = per_round(&gateway, 20, MESSAGE_MAX, |_| {
        publisher.publish(1, "", "orders", 0, PERSISTENT, BODY.as_bytes());
        publisher.expect_method(BASIC_ACK);
        let (tag, ..) = consumer.delivery();
        consumer.ack(tag, false);
    });

    let mut client = Bunqueue::connect(&gateway.address("bunqueue"));
    let batch = per_round(&gateway, 2, JOB_MAX * BATCH as f64, |_| {
        let jobs = vec![map([("data", map([("order", 7.into())]))]); BATCH];
        client.ok("PUSHB", [("queue", "jobs".into()), ("jobs", jobs.into())]);
    });
    assert_within_limits(&[("AMQP message", message, MESSAGE_MAX), ("job", batch / BATCH as f64, JOB_MAX)]);
}
