//! Webhooks for topic patterns: new topics, restarts, permissions, and the privacy of their backlog.

use framegate_adaptor_api::util::now_ms;
use framegate_broker::BACKLOG_TOPIC_PREFIX;
use harness::receiver::{Reaction, Receiver};
use harness::sse::Sse;
use harness::{Gateway, Options};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use crate::webhooks::subscriptions::{
    ALLOW_LOOPBACK, TopicReader, event_with, start, subscribe, subscription_path,
};

const SECRET: &str = "a-secret-that-has-at-least-32-bytes";

#[test]
fn a_pattern_takes_new_topics_and_loses_nothing_through_a_kill() {
    let gateway = start();
    let receiver = Receiver::start();
    gateway.http().publish("rooms.old", &event_with(json!({"id": "earlier"})));
    let path = subscription_path(&subscribe(&gateway, &receiver, "rooms.*", &json!({"maxInflight": 1})));
    assert_eq!(gateway.http().send(&format!("POST /v1/subscriptions{path}/pause"), &Value::Null).status, 200);
    for topic in ["rooms.old", "other", "rooms.a.b", "rooms.new"] {
        gateway.http().publish(topic, &event_with(json!({"id": "same"})));
    }
    let gateway = gateway.kill_and_restart();
    gateway.http().publish("rooms.later", &event_with(json!({"id": "same"})));
    assert_eq!(gateway.admin().fetch("/webhooks").json()["webhooks"][0]["pending"], 3);
    for action in ["enable", "replay?from=earliest"] {
        assert!(
            gateway.http().send(&format!("POST /v1/subscriptions{path}/{action}"), &Value::Null).status < 300
        );
        let ids = ["rooms.old", "rooms.new", "rooms.later"].map(|topic| {
            let post = receiver.post();
            assert_eq!([&post.json()["framegatetopic"], &post.json()["id"]], [topic, "same"]);
            post.header("webhook-id").to_owned()
        });
        assert_ne!(ids[0], ids[1]);
    }
    let listed = gateway.http().fetch("/v1/subscriptions?topic=rooms.*").json();
    assert_eq!(subscription_path(&listed["subscriptions"][0]), path);
    assert_eq!(gateway.http().send(&format!("DELETE /v1/subscriptions{path}"), &Value::Null).status, 204);
    assert!(!gateway.admin().fetch("/topics").text().contains(BACKLOG_TOPIC_PREFIX));
}

#[test]
fn subscribers_and_routes_do_not_see_the_backlog() {
    let route = "[[routes]]\nfrom = 'topic:#'\nto = 'queue:all'\n";
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK).config(route));
    let receiver = Receiver::start();
    let path = subscription_path(&subscribe(&gateway, &receiver, "#", &json!({})));
    let mut live = TopicReader::open(&gateway, "%23");
    gateway.http().publish("a", &event_with(json!({"id": "1"})));
    gateway.http().publish("b", &event_with(json!({"id": "2"})));
    let mut replayed = TopicReader::open(&gateway, "%23");
    let mut routed = Sse::open(&gateway.address("http"), "queue=all&ack=auto", &[]);
    for id in ["1", "2"] {
        assert_eq!([live.next(), replayed.next()], [id, id]);
        assert_eq!(routed.next_event().json()["id"], id);
    }
    assert_eq!(
        gateway.http().fetch(&format!("/v1/topics/{BACKLOG_TOPIC_PREFIX}{}/history", &path[1..])).status,
        403
    );
}

#[test]
fn a_dead_letter_names_its_topic() {
    let gateway = start();
    let receiver = Receiver::with(|_| Reaction::status(400));
    subscribe(
        &gateway,
        &receiver,
        "rooms.*",
        &json!({"retry": {"maxAttempts": 1}, "deadLetterTopic": "dead"}),
    );
    gateway.http().publish("rooms.a", &event_with(json!({"id": "1"})));
    let mut dead = Sse::open(&gateway.address("http"), "topic=dead&from=earliest", &[]);
    assert_eq!(dead.next_event().json()["framegatefromtopic"], "rooms.a");
}

#[test]
fn a_pattern_delivers_only_what_its_owner_may_read() {
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK).config(&format!(
        "[auth]
jwt = {{ issuer = 'test', audience = 'framegate', keys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}] }}
users = [{{ name = 'ann', password = 'pw', permissions = [{{ vhost = '/', configure = '.*', write = '.*', read = 'rooms.open' }}] }}]
"
    )));
    let jwt = |scope: &str| {
        let claims = json!({"iss": "test", "aud": "framegate", "sub": "app", "exp": now_ms() / 1000 + 3600, "scope": scope});
        let token =
            jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()));
        format!("Bearer {}", token.expect("a token"))
    };
    let post = |login: &str, path: &str, body: Value| {
        gateway
            .http()
            .header("Authorization", login)
            .send_text(&format!("POST {path}"), &body.to_string())
            .status
    };
    let ann = "Basic YW5uOnB3";
    let restricted = Receiver::start();
    let other = Receiver::start();
    for (login, receiver, dead_letters, status) in [
        (ann.to_owned(), &restricted, None, 201),
        (ann.to_owned(), &other, Some("dead"), 403),
        (jwt("read:topic:rooms.open"), &other, None, 403),
        (jwt("subscribe:topic:rooms.*"), &other, None, 403),
        (jwt("read:topic:rooms.* write:topic:dead"), &other, Some("dead"), 201),
    ] {
        let webhook = json!({"config": {"topic": "rooms.*"}, "sink": receiver.url(), "maxInflight": 1, "deadLetterTopic": dead_letters});
        assert_eq!(post(&login, "/v1/subscriptions", webhook), status, "{login} {dead_letters:?}");
    }
    for topic in ["rooms.secret", "rooms.open"] {
        assert_eq!(post(ann, &format!("/v1/topics/{topic}/events"), json!(1)), 202);
        assert_eq!(other.post().json()["framegatetopic"], topic);
    }
    assert_eq!(restricted.post().json()["framegatetopic"], "rooms.open");
}

#[test]
fn a_pattern_beyond_a_prefix_permission_gets_a_warning_and_no_dead_letter_topic() {
    let users = r"[auth]
users = [{ name = 'ann', password = 'pw', permissions = [{ vhost = '/', configure = '.*', write = '.*', read = '^rooms\..*$' }] }]
";
    let gateway = Gateway::start_with(Options::default().config(ALLOW_LOOPBACK).config(users));
    let receiver = Receiver::start();
    let login = [("Authorization", "Basic YW5uOnB3")];
    for (topic, dead_letters, status, has_warning) in [
        ("rooms.*", Some("dead"), 201, false),
        // This pattern also matches the topic `rooms`.
        ("rooms.#", Some("dead"), 403, false),
        ("users.*.orders", Some("dead"), 403, false),
        ("users.*.orders", None, 201, true),
    ] {
        let body =
            json!({"config": {"topic": topic}, "sink": receiver.url(), "deadLetterTopic": dead_letters});
        let response = gateway.http().headers(&login).send_text("POST /v1/subscriptions", &body.to_string());
        let reply = response.json();
        assert_eq!((response.status, reply["warnings"].is_array()), (status, has_warning), "{reply}");
        assert_eq!(reply["detail"].to_string().contains("deadLetterTopic"), status == 403, "{reply}");
    }
}
