//! Reading public topics without credentials. `access/pages.rs` tries that on every route.

use harness::Gateway;
use harness::messagex::MessageX;
use harness::receiver::Receiver;
use harness::sse::Sse;
use harness::wait::wait_until;
use harness::websocket::Ws;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::origins::{ADMIN, LOGINS, body_of, refusal, socket, start};
use crate::access::fixture::{Fixture, jwt};

const PAGE: (&str, &str) = ("Origin", "https://other.example");

fn config(topics: &str) -> String {
    format!("vhosts = ['/', 'shop']\n[auth]\nanonymous_read = {topics}\n{LOGINS}")
}

fn stream(gateway: &Gateway, query: &str) -> Sse {
    let stream = Sse::open(&gateway.address("http"), query, &[PAGE]);
    assert_eq!(stream.status, 200, "{query}");
    stream
}

fn subscriber(gateway: &Gateway, topic: &str) -> Ws {
    let mut ws = socket(gateway, "", &[PAGE]).expect("a socket");
    ws.subscribe("s", topic);
    ws
}

fn next_data(ws: &mut Ws) -> Value {
    ws.message()["event"]["data"].clone()
}

#[test]
fn readers_receive_only_public_topics_and_create_none() {
    let gateway = start(&config("['public.#', 'offers@shop']"));
    let mut all = stream(&gateway, "topic=%23");
    let mut one = stream(&gateway, "topic=public.a");
    let mut ws = subscriber(&gateway, "#");
    let query = "?topic=public.a&from=earliest";
    let mut binding = Ws::try_connect(&gateway.address("http"), query, "cloudevents.json").expect("a socket");
    assert_eq!(
        gateway
            .admin()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .fetch("/topics/public.a")
            .status,
        404
    );
    gateway
        .http()
        .headers(&[ADMIN])
        .header("Content-Type", "text/plain")
        .publish_bytes("private", b"private")
        .expect_status(202);
    gateway
        .http()
        .headers(&[ADMIN])
        .header("Content-Type", "text/plain")
        .publish_bytes("public.a", b"public.a")
        .expect_status(202);
    assert_eq!(all.next_event().json()["data"], "public.a");
    assert_eq!(one.next_event().json()["data"], "public.a");
    assert_eq!(next_data(&mut ws), "public.a");
    assert_eq!(
        gateway
            .http()
            .headers(&[PAGE])
            .header("Content-Type", "text/plain")
            .fetch("/v1/topics/public.a/history")
            .json()[0]["data"],
        "public.a"
    );
    let last = stream(&gateway, "topic=%23&from=last_per_topic").next_event();
    assert_eq!(last.json()["data"], "public.a");
    binding.send_text(r#"{"specversion": "1.0", "id": "1", "source": "/", "type": "t"}"#);
    assert_eq!(std::iter::repeat_with(|| binding.receive()).find_map(Result::err), Some(4401));

    stream(&gateway, "topic=offers&vhost=shop");
    for query in
        ["topic=private", "topic=offers", "topic=public.a&vhost=shop", "topic=public.a&vhost=missing"]
    {
        let refused = gateway
            .http()
            .headers(&[PAGE])
            .header("Content-Type", "text/plain")
            .fetch(&format!("/v1/sse?{query}"));
        assert_eq!((refused.status, &refused.json()["reason"]), (401, &json!("missing")), "{query}");
    }
    let consumed =
        MessageX::connect(&gateway.address("messagex")).call("CONSUME", json!({"queueName": "public.a"}));
    assert!(format!("{consumed:?}").to_lowercase().contains("auth"), "{consumed:?}");
}

#[test]
fn a_webhook_on_a_public_topic_needs_a_read_scope() {
    let webhooks = "[protocols.cloudevents.webhooks]\nplain_http = true\nhandshake_required = false\n\
        allow_addresses = ['127.0.0.1']";
    let fixture = Fixture::with(start(&format!("{}\n{webhooks}", config("['news']"))));
    fixture
        .gateway
        .http()
        .headers(&[ADMIN])
        .header("Content-Type", "text/plain")
        .publish_bytes("news", b"news")
        .expect_status(202);
    let receiver = Receiver::start();
    let webhook = json!({"config": {"topic": "news"}, "sink": receiver.url(), "handshake": false});
    for (scope, expected) in [("", 403), ("read:topic:other", 403), ("read:topic:news", 201)] {
        let token = jwt("ann", scope, 3600.0);
        let response = fixture.gateway.http().token(&token).open("POST /v1/subscriptions", &webhook).finish();
        assert_eq!(response.expect("a response").status, expected, "{scope}");
    }
}

#[test]
fn bad_credentials_never_fall_back_and_a_reader_can_log_in() {
    let gateway = start(&config("['public.#']"));
    let route = "GET /v1/sse?topic=public.a";
    for wrong in ["Bearer wrong", "Basic eDp5", "malformed"] {
        let headers = [("Authorization", wrong)];
        assert_eq!(
            gateway
                .http()
                .headers(&headers)
                .header("Content-Type", "text/plain")
                .open_bytes(route, body_of(route))
                .status,
            401,
            "{wrong}"
        );
        assert_eq!(socket(&gateway, "", &headers).expect("a socket").message()["op"], "error", "{wrong}");
    }
    assert_eq!(
        gateway
            .http()
            .header("Content-Type", "text/plain")
            .open_bytes(&format!("{route}&access_token="), body_of(&format!("{route}&access_token=")))
            .status,
        401
    );
    let hello = |token: &str| json!({"op": "hello", "token": token});
    assert_eq!(socket(&gateway, "", &[]).expect("a socket").call(hello("wrong"))["op"], "error");

    let mut ws = subscriber(&gateway, "public.a");
    assert_eq!(ws.call(hello(&jwt("ann", "read:topic:public.# read:topic:ann", 3600.0)))["op"], "welcome");
    ws.subscribe("own", "ann");
    for topic in ["public.a", "ann"] {
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .publish_bytes(topic, topic.as_bytes())
            .expect_status(202);
        assert_eq!(next_data(&mut ws), topic);
    }

    let mut ws = subscriber(&gateway, "public.a");
    assert_eq!(ws.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    assert_eq!(ws.call(hello(&jwt("bob", "read:topic:bob", 3600.0)))["op"], "welcome");
    ws.subscribe("own", "bob");
}

#[test]
fn a_jwt_reads_the_public_topics_for_as_long_as_they_are_public() {
    let gateway = start(&config("['public.#']"));
    let token = jwt("ann", "read:topic:ann", 3600.0);
    let mut ws = subscriber(&gateway, "public.a");
    // A backend may return a token with the line break that `framegate jwt sign` prints.
    assert_eq!(ws.call(json!({"op": "hello", "token": format!("{token}\n")}))["op"], "welcome");
    gateway
        .http()
        .headers(&[ADMIN])
        .header("Content-Type", "text/plain")
        .publish_bytes("public.a", b"public.a")
        .expect_status(202);
    assert_eq!(next_data(&mut ws), "public.a");
    let bearer = format!("Bearer {token}");
    let as_ann = |route: &str| {
        gateway
            .http()
            .header("Authorization", &bearer)
            .header("Content-Type", "text/plain")
            .open_bytes(route, body_of(route))
            .status
    };
    assert_eq!(as_ann("GET /v1/topics/public.a/history"), 200);
    assert_eq!(as_ann("POST /v1/topics/public.a/events"), 403);

    std::fs::write(gateway.home().join("framegate.toml"), config("['other']")).expect("a file");
    gateway.signal(Signal::SIGHUP);
    assert!(std::iter::from_fn(|| ws.receive().ok()).any(|message| message["code"] == "revoked"));
    assert_eq!(as_ann("GET /v1/topics/public.a/history"), 403);
}

#[test]
fn readers_leave_half_of_the_streams_to_users() {
    let gateway = start(&format!("{}[http]\nstreams_max = 4\n", config("['public.#']")));
    let _readers = (stream(&gateway, "topic=public.a"), subscriber(&gateway, "public.a"));
    assert_eq!(
        gateway
            .http()
            .header("Content-Type", "text/plain")
            .open_bytes("GET /v1/sse?topic=public.a", b"")
            .status,
        429
    );
    let users = [(); 2].map(|()| Sse::open(&gateway.address("http"), "topic=public.a", &[ADMIN]));
    assert_eq!(users.each_ref().map(|stream| stream.status), [200, 200]);
}

#[test]
fn a_reload_closes_the_streams_that_lose_a_topic() {
    let gateway = start(&config("['a', 'b', 'c@shop']"));
    let reload = |topics: &str| {
        std::fs::write(gateway.home().join("framegate.toml"), config(topics)).expect("a file");
        gateway.signal(Signal::SIGHUP);
    };
    let mut lost = stream(&gateway, "topic=b");
    let mut ws = subscriber(&gateway, "b");
    let mut kept = stream(&gateway, "topic=c&vhost=shop");
    let assert_revoked = |stream: &mut Sse| {
        let last = std::iter::from_fn(|| stream.try_next().expect("a clean end")).last();
        assert_eq!(last.expect("a closing event").json()["code"], "revoked");
    };
    reload("['a', 'c@shop', 'd@shop']");
    assert_revoked(&mut lost);
    assert_eq!(std::iter::repeat_with(|| ws.receive()).find_map(Result::err), Some(4401));
    wait_until("the new topic", || {
        (gateway
            .http()
            .header("Content-Type", "text/plain")
            .open_bytes("GET /v1/sse?topic=d&vhost=shop", b"")
            .status
            == 200)
            .then_some(())
    });
    assert_eq!(
        ["a", "b"].map(|topic| gateway
            .http()
            .header("Content-Type", "text/plain")
            .open_bytes(&format!("GET /v1/sse?topic={topic}"), b"")
            .status),
        [200, 401]
    );
    assert_eq!(
        gateway
            .http()
            .headers(&[ADMIN])
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/c/events?vhost=shop", b"c")
            .status,
        202
    );
    assert_eq!(kept.next_event().json()["data"], "c");
    reload("[]");
    assert_revoked(&mut kept);
}

#[test]
fn the_setting_ends_full_anonymous_access_and_is_validated() {
    let gateway = start("[auth]\nanonymous_read = ['public.#']\n");
    stream(&gateway, "topic=public.a");
    assert_eq!(
        gateway
            .http()
            .header("Content-Type", "text/plain")
            .open_bytes("POST /v1/topics/public.a/events", b"public.a")
            .status,
        401
    );
    let error = refusal("[auth]\nanonymous_read = ['a']\nallow_anonymous = true");
    assert!(error.contains("auth.anonymous_read") && error.contains("allow_anonymous"), "{error}");
    for entry in ["@shop", "read:topic:a", "public#"] {
        let error = refusal(&format!("[auth]\nanonymous_read = ['a', '{entry}']"));
        assert!(
            error.contains("auth.anonymous_read") && error.contains(&format!("not {entry:?}")),
            "{error}"
        );
    }
}
