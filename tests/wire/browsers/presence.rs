//! User names in presence, and join and leave events.

use framegate_adaptor_api::util::now_ms;
use harness::client::column;
use harness::matrix::with_optional_listeners;
use harness::peers::mqtt::v5;
use harness::peers::stomp::Stomp;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Gateway, Options, wait_until};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

const SECRET: &str = "a-secret-that-has-at-least-32-bytes";
/// The password and the token of `backend`, who may do everything.
pub(super) const BACKEND: &str = "backend-secret";

/// Returns the options of a server that accepts JWTs and [`BACKEND`]. `config` continues the section `[auth]`.
pub(crate) fn options(config: &str) -> Options {
    with_optional_listeners(Options::default().config(&format!(
        "listeners.amqp-http.addr = '127.0.0.1:0'
[auth]
jwt = {{ issuer = 'test', audience = 'framegate', keys = [{{ algorithm = 'HS256', secret = '{SECRET}' }}] }}
{config}
[[auth.users]]
name = 'backend'
password = '{BACKEND}'
permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]
[[auth.tokens]]
name = 'backend'
token = '{BACKEND}'
tags = ['administrator']
permissions = [{{ vhost = '*', configure = '.*', write = '.*', read = '.*' }}]
"
    )))
}

/// Signs a JWT. An empty `name` is left out.
pub(crate) fn token(subject: &str, name: &str, scope: &str) -> String {
    token_with_info(subject, name, scope, &Value::Null)
}

pub(super) fn token_with_info(subject: &str, name: &str, scope: &str, info: &Value) -> String {
    let mut claims = json!({"iss": "test", "aud": "framegate", "sub": subject, "exp": now_ms() / 1000 + 3600, "scope": scope});
    if !info.is_null() {
        claims["info"] = info.clone();
    }
    if !name.is_empty() {
        claims["name"] = name.into();
    }
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(SECRET.as_bytes()))
        .expect("a token")
}

/// Returns the headers that log in with `token`. An empty token is left out.
fn authorization(token: &str) -> Option<String> {
    (!token.is_empty()).then(|| format!("Bearer {token}"))
}

pub(super) fn sse(gateway: &Gateway, token: &str, query: &str) -> Sse {
    let bearer = authorization(token);
    let headers: Vec<_> = bearer.iter().map(|bearer| ("Authorization", bearer.as_str())).collect();
    let stream = Sse::open(&gateway.address("http"), query, &headers);
    assert_eq!(stream.status, 200, "{query}");
    stream
}

pub(super) fn websocket(gateway: &Gateway, token: &str) -> Ws {
    Ws::try_connect(&gateway.address("http"), &format!("?access_token={token}"), "framegate.v1.json")
        .expect("connected")
}

pub(super) fn stomp(gateway: &Gateway, token: &str) -> Stomp {
    let mut client = Stomp::open(&gateway.address("stomp"));
    client.send("CONNECT", &[("accept-version", "1.2"), ("login", "backend"), ("passcode", token)], b"");
    client.expect("CONNECTED");
    client
}

fn reader(subject: &str, name: &str) -> String {
    token(subject, name, "read:topic:rooms.*")
}

fn presence(gateway: &Gateway, token: &str, topic: &str, query: &str) -> Value {
    let response = gateway.http().token(token).fetch(&format!("/v1/topics/{topic}/presence{query}"));
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()
}

/// Returns the `users` of a page or sync without their times, which must be recent.
fn users(page: &Value) -> Value {
    let mut users = page["users"].clone();
    for user in users.as_array_mut().unwrap_or_else(|| panic!("no users in {page}")) {
        let since = user.as_object_mut().expect("an object").remove("since").expect("a time");
        let since_ms =
            since.as_str().expect("text").parse::<jiff::Timestamp>().expect("RFC 3339").as_millisecond();
        assert!(since_ms.unsigned_abs().abs_diff(now_ms()) < 3_600_000, "{since}");
    }
    users
}

fn next_change(stream: &mut Sse) -> Value {
    loop {
        let event = stream.try_next().expect("read").expect("an open stream");
        if event.name == "framegate" && event.json().get("presence").is_some() {
            return event.json();
        }
    }
}

#[test]
fn presence_lists_the_subscribers_of_an_exact_name_on_every_protocol() {
    let gateway = Gateway::start_with(options(""));
    let ann = reader("ann", "Ann");
    let bob = reader("bob", "");
    let cy = reader("cy", "Cy");
    let mut cy_stomp = stomp(&gateway, &cy);
    cy_stomp.call("SUBSCRIBE", &[("id", "1"), ("destination", "/topic/rooms.a")], b"");
    let _ann_sse = sse(&gateway, &ann, "topic=rooms.a&topic=rooms.b&topic=rooms.a");
    let mut ann_ws = websocket(&gateway, &ann);
    let mut bob_ws = websocket(&gateway, &bob);
    ann_ws.subscribe("s", "rooms.a");
    bob_ws.subscribe("s", "rooms.a");
    let _wildcard = sse(&gateway, &reader("di", "Di"), "topic=rooms.*");

    let page = presence(&gateway, &bob, "rooms.a", "");
    let expected = json!([
        {"user": "jwt:ann", "name": "Ann", "connections": 2},
        {"user": "jwt:bob", "connections": 1},
        {"user": "jwt:cy", "name": "Cy", "connections": 1},
    ]);
    assert_eq!(users(&page), expected);
    assert_eq!(
        [&page["subscribers"], &page["userCount"], &page["next"]],
        [&json!(5), &json!(3), &Value::Null]
    );

    let first = presence(&gateway, &bob, "rooms.a", "?limit=2");
    assert_eq!((users(&first), &first["next"]), (json!([expected[0], expected[1]]), &json!("jwt:bob")));
    let last = presence(&gateway, &bob, "rooms.a", "?limit=2&after=jwt:bob");
    assert_eq!(
        (users(&last), &last["userCount"], &last["next"]),
        (json!([expected[2]]), &json!(3), &Value::Null)
    );
    let middle = bob_ws.call(json!({"op": "presence", "topic": "rooms.a", "limit": 1, "after": "jwt:ann"}));
    assert_eq!((users(&middle), &middle["next"]), (json!([expected[1]]), &json!("jwt:bob")));

    for query in ["limit=0", "limit=1001", &format!("after={}", "x".repeat(256))] {
        assert_eq!(
            gateway.http().token(&bob).fetch(&format!("/v1/topics/rooms.a/presence?{query}")).status,
            400,
            "{query}"
        );
    }
    let outsider = token("ed", "", "read:topic:other");
    assert_eq!(gateway.http().token(&outsider).fetch("/v1/topics/rooms.a/presence").status, 403);
    let refused = websocket(&gateway, &outsider).call(json!({"op": "presence", "topic": "rooms.a"}));
    assert_eq!((&refused["status"], &refused["users"]), (&json!(403), &Value::Null));

    drop(cy_stomp);
    assert_eq!(ann_ws.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    let remaining = json!([{"user": "jwt:ann", "name": "Ann", "connections": 1}, expected[1]]);
    wait_until("two leaves", || (users(&presence(&gateway, &bob, "rooms.a", "")) == remaining).then_some(()));
}

#[test]
fn watchers_get_a_sync_then_joins_and_leaves_and_a_new_sync_after_a_restart() {
    let gateway = Gateway::start_with(options(""));
    let ann = reader("ann", "Ann");
    let bob = reader("bob", "Bob");
    let only_ann = |connections: u32| json!([{"user": "jwt:ann", "name": "Ann", "connections": connections}]);
    let mut stream = sse(&gateway, &ann, "topic=rooms.a&topic=rooms.*&presence=true");
    let sync = next_change(&mut stream);
    assert_eq!([&sync["presence"], &sync["topic"]], ["sync", "rooms.a"]);
    assert_eq!((users(&sync), &sync["userCount"]), (only_ann(1), &json!(1)));

    // With this many subscriptions, the driver polls only those that were woken.
    let mut socket = websocket(&gateway, &ann);
    for number in 0..8 {
        socket.subscribe(&format!("s{number}"), &format!("rooms.{number}"));
    }
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "rooms.a", "presence": true});
    assert_eq!(socket.call(subscribe)["op"], "ok");
    let sync = socket.message();
    assert_eq!(
        [&sync["op"], &sync["sub"], &sync["change"], &sync["topic"]],
        ["presence", "s", "sync", "rooms.a"]
    );
    assert_eq!(users(&sync), only_ann(2));
    assert_eq!(socket.call(json!({"op": "pause", "sub": "s"}))["op"], "ok");

    let mut expect = |change: &str, user: &str, name: &str| {
        let expected = json!({"presence": change, "topic": "rooms.a", "user": user, "name": name});
        assert_eq!(next_change(&mut stream), expected);
        let expected = json!({"op": "presence", "sub": "s", "change": change, "topic": "rooms.a", "user": user, "name": name});
        assert_eq!(socket.message(), expected);
    };
    let mut first = websocket(&gateway, &bob);
    let mut second = websocket(&gateway, &bob);
    first.subscribe("other", "rooms.b");
    first.subscribe("s", "rooms.a");
    expect("join", "jwt:bob", "Bob");
    second.subscribe("s", "rooms.a");
    assert_eq!(first.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    let cy = sse(&gateway, &reader("cy", "Cy"), "topic=rooms.a");
    expect("join", "jwt:cy", "Cy");
    drop(second);
    expect("leave", "jwt:bob", "Bob");
    drop(cy);
    expect("leave", "jwt:cy", "Cy");

    let gateway = gateway.kill_and_restart();
    let sync = next_change(&mut sse(&gateway, &bob, "topic=rooms.a&presence=true"));
    assert_eq!(users(&sync), json!([{"user": "jwt:bob", "name": "Bob", "connections": 1}]));
}

/// Returns the names in a page or sync, and its count.
fn listed(page: &Value) -> Value {
    json!([column(&page["users"], "user"), page["userCount"]])
}

#[test]
fn untrusted_readers_learn_only_of_users_who_asked_for_presence() {
    let gateway = Gateway::start_with(options("anonymous_read = ['rooms.#']"));
    let browser = |subject| token(subject, "", "subscribe:topic:rooms.*");
    let _silent = sse(&gateway, &browser("ann"), "topic=rooms.a");
    let mut stream = sse(&gateway, &browser("bob"), "topic=rooms.a&presence=true");
    assert_eq!(listed(&next_change(&mut stream)), json!([["jwt:bob"], 2]));
    let mut socket = websocket(&gateway, &browser("bob"));
    let watch = json!({"op": "subscribe", "sub": "s", "topic": "rooms.a", "presence": true});
    assert_eq!(socket.call(watch.clone())["op"], "ok");
    assert_eq!(listed(&socket.message()), json!([["jwt:bob"], 2]));

    for (scope, expected) in [
        ("subscribe:topic:rooms.*", json!(["jwt:bob"])),
        ("subscribe:topic:rooms.* read:topic:other", json!(["jwt:bob"])),
        ("read:topic:other", json!(["jwt:bob"])),
        ("subscribe:topic:rooms.* read:topic:rooms.a", json!(["jwt:ann", "jwt:bob"])),
    ] {
        let token = token("eve", "", scope);
        let over_socket = websocket(&gateway, &token).call(json!({"op": "presence", "topic": "rooms.a"}));
        for page in [presence(&gateway, &token, "rooms.a", ""), over_socket] {
            assert_eq!(listed(&page), json!([expected, 2]), "{scope}");
        }
    }
    let first = presence(&gateway, &browser("eve"), "rooms.a", "?limit=1");
    assert_eq!((listed(&first), &first["next"]), (json!([["jwt:bob"], 2]), &Value::Null));

    // The first change that the watchers see is Ann's announcement, although others have come and gone.
    let mut expect = |change: &str| {
        assert_eq!(
            next_change(&mut stream),
            json!({"presence": change, "topic": "rooms.a", "user": "jwt:ann"})
        );
        let message = socket.message();
        assert_eq!([&message["change"], &message["user"]], [change, "jwt:ann"]);
    };
    let mut cy = websocket(&gateway, &browser("cy"));
    cy.subscribe("s", "rooms.a");
    assert_eq!(cy.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");
    let mut device = v5("").with_login("", &browser("di")).open(&gateway);
    device.subscribe("rooms/a", 0);
    let mut ann = websocket(&gateway, &browser("ann"));
    assert_eq!(ann.call(watch)["op"], "ok");
    expect("join");
    assert_eq!(presence(&gateway, &browser("eve"), "rooms.a", "")["users"][0]["connections"], 1);
    drop(ann);
    expect("leave");
    let page = presence(&gateway, BACKEND, "rooms.a", "");
    assert_eq!(listed(&page), json!([["jwt:ann", "jwt:bob", "jwt:di"], 3]));
}

#[test]
fn presence_shows_the_info_of_a_token_if_it_is_a_small_object() {
    let gateway = Gateway::start_with(options(""));
    let mut watcher = sse(&gateway, &reader("zoe", ""), "topic=rooms.a&presence=true");
    next_change(&mut watcher);
    let sized = |bytes: usize| json!({"a": "x".repeat(bytes - r#"{"a":""}"#.len())});
    for (info, is_shown) in [(sized(1024), true), (sized(1025), false), (json!("text"), false)] {
        let ann = token_with_info("ann", "", "read:topic:rooms.*", &info);
        let stream = sse(&gateway, &ann, "topic=rooms.a");
        let expected = is_shown.then_some(&info);
        assert_eq!(next_change(&mut watcher).get("info"), expected);
        assert_eq!(presence(&gateway, &ann, "rooms.a", "")["users"][0].get("info"), expected);
        drop(stream);
        assert_eq!(next_change(&mut watcher).get("info"), expected);
    }
    wait_until("a warning", || gateway.log().contains("object of at most 1024 bytes").then_some(()));
}

#[test]
fn anonymous_readers_are_counted_and_see_no_names() {
    let gateway = Gateway::start_with(options("anonymous_read = ['rooms.#']"));
    let _member = sse(&gateway, BACKEND, "topic=rooms.a&group=workers&ack=auto");
    wait_until("the member", || {
        (presence(&gateway, BACKEND, "rooms.a", "")["members"][0]["user"] == "backend").then_some(())
    });
    let mut visitor = sse(&gateway, "", "topic=rooms.a&presence=true");
    let sync = |count: u32| json!({"presence": "sync", "topic": "rooms.a", "users": [], "userCount": count, "next": null});
    assert_eq!(next_change(&mut visitor), sync(0));
    let _ann = sse(&gateway, &reader("ann", "Ann"), "topic=rooms.a");
    assert_eq!(next_change(&mut visitor), sync(1));

    let hidden = json!({"topic": "rooms.a", "subscribers": 2, "members": [], "users": [], "userCount": 1, "next": null});
    assert_eq!(presence(&gateway, "", "rooms.a", "?limit=1"), hidden);
    let answer = Ws::connect(&gateway.address("http")).call(json!({"op": "presence", "topic": "rooms.a"}));
    for (member, value) in hidden.as_object().unwrap() {
        assert_eq!(&answer[member], value, "{answer}");
    }
    let listed = users(&presence(&gateway, BACKEND, "rooms.a", ""));
    assert_eq!(listed, json!([{"user": "jwt:ann", "name": "Ann", "connections": 1}]));
}

#[test]
fn group_members_of_a_public_topic_need_a_scope() {
    let gateway = Gateway::start_with(options("anonymous_read = ['rooms.#']"));
    let _member = sse(&gateway, BACKEND, "topic=rooms.a&group=workers&ack=auto");
    for (token, members) in [(reader("ann", "Ann"), 1), (token("bob", "Bob", "read:topic:other"), 0)] {
        let over_socket = websocket(&gateway, &token).call(json!({"op": "presence", "topic": "rooms.a"}));
        for answer in [presence(&gateway, &token, "rooms.a", ""), over_socket] {
            assert_eq!(answer["members"].as_array().map(Vec::len), Some(members), "{answer}");
        }
    }
}

#[test]
fn members_of_a_private_group_are_hidden_from_a_user_who_only_reads() {
    let gateway = Gateway::start_with(options(""));
    let webhook_group = "webhook-01a2bf3f-ca62-7b61-82e5-366a2e52f0d3";
    let _members = [webhook_group, "workers"]
        .map(|group| sse(&gateway, BACKEND, &format!("topic=rooms.a&group={group}&ack=auto")));
    wait_until("both members", || {
        (presence(&gateway, BACKEND, "rooms.a", "")["members"].as_array().map(Vec::len) == Some(2))
            .then_some(())
    });
    let ann = reader("ann", "Ann");
    let over_socket = websocket(&gateway, &ann).call(json!({"op": "presence", "topic": "rooms.a"}));
    for answer in [presence(&gateway, &ann, "rooms.a", ""), over_socket] {
        assert_eq!(answer["members"].as_array().map(Vec::len), Some(1), "{answer}");
        assert_eq!(answer["members"][0]["group"], "workers");
    }
}
