//! Browser scopes beside a backend, and the limits per user.

use harness::amqp_spec::{CONNECTION_OPEN_OK, property};
use harness::http::{self, Response};
use harness::peers::amqp::{Amqp, args};
use harness::peers::mqtt;
use harness::sse::Sse;
use harness::{Gateway, wait_until};
use serde_json::{Value, json};

use super::clients::Client;
use super::fixture::{Fixture, all_access, jwt};

const BROWSER: &str = "subscribe:topic:rooms.* publish:topic:rooms.*";

fn start(config: &str) -> Fixture {
    Fixture::with(Gateway::start_with(Fixture::options(None).config(config)))
}

fn room_events(rooms: impl IntoIterator<Item = u32>) -> Value {
    let event = |(id, room): (usize, u32)| json!({"specversion": "1.0", "id": id.to_string(), "source": "/", "type": "t", "subject": format!("rooms.{room}")});
    rooms.into_iter().enumerate().map(event).collect()
}

fn refusals(fixture: &Fixture, limit: &str) -> f64 {
    fixture.gateway.metric(&format!("framegate_limit_refusals_total{{limit=\"{limit}\"}}"))
}

fn assert_limited(fixture: &Fixture, response: &Response, max: u32, limit: &str) {
    assert_eq!(response.status, 429, "{}", response.text());
    assert!(response.text().contains(&format!("at most {max} {limit}")), "{}", response.text());
    assert_eq!(refusals(fixture, limit), 1.0);
}

#[test]
fn a_browser_cannot_take_the_events_of_a_backend() {
    let fixture = &start("[auth]\nanonymous_read = ['news']\n");
    let poll = |token: &str, group: &str| {
        fixture
            .gateway
            .http()
            .token(token)
            .fetch(&format!("/v1/topics/rooms.1/events?group={group}&ack=auto&wait=0"))
    };
    assert!(poll("root", "archive").status < 300);
    let ann = jwt("ann", BROWSER, 3600.0);
    fixture.gateway.http().token(&ann).post("/v1/topics/rooms.1/events", json!("hello"));
    // A wider scope on another topic changes nothing.
    for token in [&ann, &jwt("ann", &format!("{BROWSER} read:topic:other"), 3600.0)] {
        let [existing, missing] = ["archive", "missing"].map(|group| poll(token, group));
        assert_eq!((existing.status, existing.text()), (403, missing.text()));
        for topic in ["rooms.1", "news"] {
            let webhook = json!({"config": {"topic": topic}, "sink": fixture.receiver.url()});
            assert_eq!(
                fixture.gateway.http().token(token).send("POST /v1/subscriptions", &webhook).status,
                403,
                "{topic}"
            );
        }
    }
    let worker = jwt("worker", &format!("{BROWSER} read:topic:rooms.1"), 3600.0);
    assert_eq!(poll(&worker, "archive").json()[0]["data"], "hello");

    let device = |id, token: &str| mqtt::v5(id).with_login("", token).open(&fixture.gateway);
    let mut page = device("page", &ann);
    page.subscribe("rooms/+", 1);
    device("other", &ann).publish(&mqtt::message("rooms/2", "x"));
    assert_eq!(page.take().topic, "rooms/2");
    let will = mqtt::message("rooms/2", "gone").retained();
    mqtt::v5("").with_login("", &ann).with_will(will).open(&fixture.gateway).ping();
    assert_eq!(fixture.gateway.metric("framegate_mqtt_dropped_forbidden_total"), 1.0, "the retained will");
    let shared = Client::new(fixture, &ann).send("mqtt", "SUBSCRIBE", json!({"topic": "$share/g/#"}));
    assert!(shared.is_err(), "{shared:?}");
}

#[test]
fn a_browser_cannot_hide_its_events_from_a_backend_with_a_lifetime_or_a_delay() {
    let fixture = &start("");
    let gateway = &fixture.gateway;
    let mut root = fixture.messagex("root");
    for (queue, key) in [("archive", "rooms.1"), ("clock", "clock")] {
        root.declare(queue);
        root.ok("QUEUE_BIND", json!({"queueName": queue, "exchangeName": "amq.topic", "routingKey": key}));
    }
    let poll_group = "GET /v1/topics/rooms.1/events?group=moderation&ack=auto&wait=0&max=100";
    fixture.gateway.http().token("root").ok(poll_group, &Value::Null);
    let webhook = json!({"config": {"topic": "rooms.1"}, "sink": fixture.receiver.url()});
    fixture.gateway.http().token("root").ok("POST /v1/subscriptions", &webhook);
    let ann = jwt("ann", BROWSER, 3600.0);
    let session = |id: &str, token: &str| mqtt::v5(id).stored().with_login("", token);
    for (id, token) in [("backend", "root"), ("device", &ann)] {
        let mut client = session(id, token).open(gateway);
        client.subscribe("rooms/1", 1);
        client.disconnect();
    }

    let bearer = format!("Bearer {ann}");
    for (name, value) in [("ce-emttl", "1"), ("ce-expirytime", "2001-01-01T00:00:00Z")] {
        let headers = [
            ("Authorization", bearer.as_str()),
            ("Content-Type", "text/plain"),
            ("ce-type", "m"),
            (name, value),
        ];
        let response = gateway.http().headers(&headers).publish_bytes("rooms.1", b"x");
        assert_eq!(response.status, 202, "{}", response.text());
    }
    let commands = [
        ("stomp", "SEND", json!({"destination": "/topic/rooms.1", "expiration": "1", "persistent": "true"})),
        (
            "stomp",
            "SEND",
            json!({"destination": "/topic/rooms.1", "x-delay": "86400000", "persistent": "true"}),
        ),
        (
            "messagex",
            "TOPIC_PUBLISH",
            json!({"topic": "rooms.1", "body": 1, "persistent": true, "properties": {"expiration": 1}}),
        ),
        (
            "messagex",
            "PUBLISH",
            json!({"exchangeName": "amq.topic", "routingKey": "rooms.1", "body": 1, "persistent": true, "properties": {"expiration": 1}}),
        ),
    ];
    for (protocol, command, fields) in commands {
        Client::new(fixture, &ann).send(protocol, command, fields).expect(command);
    }
    let brief = |topic: &str| mqtt::message(topic, "x").with_number(mqtt::MESSAGE_EXPIRY, 1);
    mqtt::v5("").with_login("", &ann).open(gateway).publish(&brief("rooms/1"));
    let sent = 7;

    // A lifetime applies if the token has `write` for the topic, even beside a browser scope.
    let service = jwt("service", "publish:topic:# write:topic:clock", 3600.0);
    mqtt::v5("").with_login("", &service).open(gateway).publish(&brief("clock"));
    let ready =
        |queue: &str| fixture.gateway.admin().token("root").get(&format!("/queues/{queue}"))["ready"].clone();
    wait_until("the service's message to expire", || (ready("clock") == 0).then_some(()));

    assert_eq!(ready("archive"), sent);
    assert_eq!(
        fixture.gateway.http().token("root").ok(poll_group, &Value::Null).as_array().map(Vec::len),
        Some(sent)
    );
    for _ in 0..sent {
        assert_eq!(fixture.receiver.post().json()["framegateuser"], "jwt:ann");
    }
    assert_eq!(session("backend", "root").resume(gateway).take_all().len(), sent);
    // Another browser gets only the message that had a delay and no lifetime, which has no body.
    let mut device = session("device", &ann).resume(gateway);
    device.publish(&mqtt::message("rooms/1", "last"));
    assert_eq!([device.take().body(), device.take().body()], ["", "last"]);
    wait_until("the warning", || gateway.log().contains("regardless of its lifetime or delay").then_some(()));
}

#[test]
fn a_route_to_another_vhost_keeps_the_lifetime_of_a_service_but_not_that_of_a_browser() {
    let fixture = &start("");
    let route = json!({"from": "topic:rooms.1", "to": "queue:archive", "to_vhost": "other"});
    fixture.gateway.admin().token("root").ok("POST /routes", &route);
    let status = || fixture.gateway.admin().token("root").get("/routes").to_string();
    wait_until("the route to run", || status().contains(r#""running""#).then_some(()));
    let connect = |token: &str, vhost: &str| {
        let credentials = format!("\0root\0{token}");
        let mut client = Amqp::login_as(&fixture.gateway.address("amqp"), vhost, credentials.as_bytes());
        client.expect_method(CONNECTION_OPEN_OK);
        client.open(1);
        client
    };
    let mut archive = connect("root", "other");
    archive.declare("archive");
    for (scope, expected) in [(BROWSER, None), ("write:topic:rooms.*", Some("600000"))] {
        let token = jwt("ann", scope, 3600.0);
        let event = json!({"type": "m", "data": "x", "emttl": "600000"});
        let bearer = format!("Bearer {token}");
        let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/cloudevents+json")];
        let address = fixture.gateway.address("http");
        let response = http::Client::new(&address)
            .headers(&headers)
            .send_text("POST /v1/topics/rooms.1/events", &event.to_string());
        assert_eq!(response.status, 202, "{}", response.text());
        let mut publisher = connect(&token, "/");
        publisher.publish(
            1,
            "amq.topic",
            "rooms.1",
            0,
            &args().short(property::EXPIRATION).text("600000").0,
            b"x",
        );
        for protocol in ["HTTP", "AMQP"] {
            let (_, content) = wait_until("the copy", || archive.get("archive"));
            assert_eq!(content.text(property::EXPIRATION).as_deref(), expected, "{scope} over {protocol}");
        }
    }
}

#[test]
fn a_browser_creates_a_limited_number_of_topics_and_a_backend_any_number() {
    let fixture = &start("[auth.jwt.browser_limits]\npublishes_per_second = 0\n");
    let ann = jwt("ann", BROWSER, 3600.0);
    assert_eq!(
        fixture.gateway.http().token(&ann).post_event("/v1/events", &room_events(0..1000)).status,
        202
    );
    let renewed = jwt("ann", BROWSER, 7200.0);
    assert_limited(
        fixture,
        &fixture.gateway.http().token(&renewed).post_event("/v1/events", &room_events(1000..2000)),
        1000,
        "new topics per hour per user",
    );
    assert_eq!(fixture.gateway.http().token(&ann).post_event("/v1/events", &room_events(0..100)).status, 202);
    assert_eq!(
        fixture
            .gateway
            .http()
            .token(&jwt("bob", BROWSER, 3600.0))
            .post_event("/v1/events", &room_events(2000..2100))
            .status,
        202
    );
    let backend = jwt("backend", "write:topic:rooms.* subscribe:topic:news", 3600.0);
    for first in [3000, 4000, 5000] {
        assert_eq!(
            fixture
                .gateway
                .http()
                .token(&backend)
                .post_event("/v1/events", &room_events(first..first + 1000))
                .status,
            202
        );
    }
}

#[test]
fn a_browser_has_limits_on_subscribed_topics_connections_and_publishes() {
    let fixture = &start(
        "[auth.jwt.browser_limits]\nconnections_max = 1\npublishes_per_second = 1\nnew_topics_per_hour = 1\n",
    );
    let [ann, bob] = ["ann", "bob"].map(|user| jwt(user, BROWSER, 3600.0));
    let route = "GET /v1/sse?topic=rooms.1&topic=rooms.2";
    let mut stream = Sse::of(fixture.gateway.http().token(&ann).open(route, &Value::Null));
    assert_eq!((stream.status, refusals(fixture, "new topics per hour per user")), (200, 1.0));
    assert_eq!(fixture.gateway.admin().token("root").fetch("/topics/rooms.2").status, 404);
    assert_eq!(fixture.gateway.http().token(&bob).post_event("/v1/events", &room_events([2; 5])).status, 202);
    let event = std::iter::repeat_with(|| stream.next_event()).find(|event| event.name != "framegate");
    assert!(event.unwrap().data.contains("rooms.2"));

    assert_limited(
        fixture,
        &fixture.gateway.http().token(&ann).send(route, &Value::Null),
        1,
        "connections per user",
    );
    drop(stream);

    assert_limited(
        fixture,
        &fixture.gateway.http().token(&bob).post_event("/v1/events", &room_events([1; 100])),
        1,
        "publishes per second per user",
    );
    assert_eq!(
        fixture.gateway.http().token(&ann).post_event("/v1/events", &room_events([1; 10])).status,
        202
    );
    let mut client = fixture.messagex(&bob);
    let refusal = wait_until("a refusal", || {
        client.call("TOPIC_PUBLISH", json!({"topic": "rooms.1", "body": 1})).err()
    });
    assert_eq!(refusal.code, "RATE_LIMITED");
}

#[test]
fn a_user_at_its_webhook_limit_leaves_room_for_others() {
    let fixture = &start("[auth.jwt.service_limits]\nwebhooks_max = 1\n");
    let [ann, backend] = ["ann", "backend"].map(|user| jwt(user, &all_access("vhost", "/"), 3600.0));
    let requests = |topic: &str| {
        let url = fixture.receiver.url();
        [
            ("http", "POST /v1/subscriptions", json!({"config": {"topic": topic}, "sink": url})),
            ("bunqueue-http", "POST /webhooks", json!({"url": url, "events": ["job.failed"]})),
            (
                "eventmesh-http",
                "POST /eventmesh/subscribe",
                json!({"url": url, "consumerGroup": "g", "topics": [topic]}),
            ),
        ]
    };
    for (token, topic, is_refused) in [(&ann, "a", false), (&ann, "b", true), (&backend, "c", false)] {
        for (listener, route, body) in requests(topic) {
            match Client::new(fixture, token).send(listener, route, body) {
                Ok(reply) => assert!(!is_refused, "{route}: {reply}"),
                Err(error) => {
                    assert!(is_refused && error.contains("at most 1 webhooks per user"), "{route}: {error}");
                }
            }
        }
    }
    assert_eq!(refusals(fixture, "webhooks per user"), 3.0);
}
