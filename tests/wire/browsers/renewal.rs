//! The expiry of a stream's token, and its renewal without reconnecting.

use std::collections::BTreeSet;

use framegate_adaptor_api::connections::Tracked;
use framegate_adaptor_api::util::now_ms;
use harness::messagex::MessageX;
use harness::sse::Sse;
use harness::websocket::Ws;
use harness::{Options, http};
use serde_json::{Value, json};

use super::streams::{
    EVERYTHING, Site, assert_socket_closes, assert_stream_closes, control, jwt, jwt_until, note,
};

fn refresh(site: &Site, stream: &Sse, token: &str) -> http::Response {
    refresh_id(site, stream.header("framegate-stream").unwrap_or_default(), token)
}

fn refresh_id(site: &Site, id: &str, token: &str) -> http::Response {
    let path = format!("/v1/sse/refresh?stream={id}");
    let bearer = format!("Bearer {token}");
    http::Client::new(&site.address).header("Authorization", &bearer).send_bytes(&format!("POST {path}"), b"")
}

/// Opens a socket that subscribes to `news` and then sends `more`. Returns `None` if its token expires first.
fn try_socket(site: &Site, token: &str, more: &Value) -> Option<Ws> {
    let mut socket = Ws::connect(&site.address);
    let subscribe = json!({"op": "subscribe", "sub": "s", "topic": "news"});
    socket.send_text(&json!([{"op": "hello", "token": token}, subscribe, more]).to_string());
    while socket.receive().ok()?["id"] != more["id"] {}
    Some(socket)
}

#[test]
fn expiry_is_announced_and_closes_only_what_was_not_renewed() {
    let site = Site::start(Options::default());
    let lasting = jwt("ann", EVERYTHING);
    // Everything up to the warnings must happen before the token expires. A busy machine gets a longer one.
    let prepare = |life_s: u64| {
        let exp = now_ms() / 1000 + life_s;
        let token = jwt_until("ann", EVERYTHING, exp);
        let renewed = ["topic=news", "queue=work&ack=auto"].map(|source| site.stream(source, &token));
        renewed.iter().all(|stream| refresh(&site, stream, &lasting).status == 204).then_some(())?;
        let renewed_socket = try_socket(&site, &token, &json!({"op": "refresh", "id": 1, "token": lasting}))?;
        // This one starts with the lasting token, so its warning is for a renewed one.
        let shortened = site.stream("topic=news&group=g&ack=auto", &lasting);
        (refresh(&site, &shortened, &token).status == 204).then_some(())?;
        let mut expiring = [site.stream("topic=news", &token), shortened];
        let mut socket = try_socket(&site, &token, &json!({"op": "ping", "id": 1}))?;
        for stream in &mut expiring {
            let warning = control(stream, "expiring")?.json();
            let id = stream.header("framegate-stream");
            assert_eq!(warning, json!({"expiring": true, "expiresAt": exp * 1000, "stream": id}));
        }
        let warning = socket.receive().ok().filter(|notice| notice["code"] == "token_expiring")?;
        assert_eq!(warning, json!({"op": "notice", "code": "token_expiring", "expiresAt": exp * 1000}));
        Some((token, renewed, renewed_socket, expiring, socket))
    };
    let (token, [mut topic, mut queue], mut renewed_socket, mut expiring, mut socket) =
        [3, 8, 25].into_iter().find_map(prepare).expect("warnings before the expiry");

    for stream in &mut expiring {
        assert_eq!(assert_stream_closes(stream, "token_expired"), "the token has expired");
    }
    assert_socket_closes(&mut socket, "token_expired", 4401);
    site.http().publish("news", &note("later", &Value::Null));
    assert_eq!(topic.next_event().json()["id"], "later");
    let mut messages = std::iter::repeat_with(|| renewed_socket.message());
    assert_eq!(messages.find(|message| message["op"] == "event").unwrap()["event"]["id"], "later");
    site.messagex().publish("work", &json!("job"));
    assert!(queue.next_event().data.contains("job"));

    assert_eq!(refresh(&site, &expiring[0], &lasting).status, 404);
    let mut refused = harness::wait_until("the token to be refused", || {
        Some(site.stream("topic=news&errors=inband", &token))
            .filter(|s| s.header("framegate-stream").is_none())
    });
    let error = control(&mut refused, "error").expect("an error").json();
    assert_eq!((&error["reason"], &error["retryable"]), (&json!("token_expired"), &json!(false)), "{error}");
    assert_eq!(refused.retry, Some(2_147_483_647), "the browser must not retry the same URL");
    assert_eq!(refresh(&site, &topic, &token).json()["reason"], "token_expired");
    assert_eq!(renewed_socket.call(json!({"op": "refresh", "token": token}))["reason"], "token_expired");
}

#[test]
fn added_rights_apply_at_once_and_lost_rights_are_refused() {
    let site = Site::start(Options::default());
    let narrow = jwt("ann", "read:topic:room.a");
    let wide = jwt("ann", "read:topic:room.b read:topic:room.a");
    let mut stream = site.stream("topic=room.*", &narrow);
    let mut socket = site.socket(&narrow);
    socket.subscribe("rooms", "room.*");
    site.http().publish("room.b", &note("hidden", &Value::Null));
    site.http().publish("room.a", &note("1", &Value::Null));
    assert_eq!(stream.next_event().json()["id"], "1");
    assert_eq!(socket.message()["event"]["id"], "1");

    assert_eq!(refresh(&site, &stream, &jwt("bob", EVERYTHING)).status, 404);
    assert_eq!(refresh_id(&site, "1-0", &wide).status, 404);
    assert_eq!(refresh(&site, &stream, &wide).status, 204);
    let join = json!({"op": "subscribe", "id": "join", "sub": "b", "topic": "room.b", "filters": [{"exact": {"id": "none"}}]});
    socket.send_text(&json!([{"op": "refresh", "id": "new", "token": wide}, join]).to_string());
    assert_eq!([socket.message(), socket.message()].map(|response| response["op"].clone()), ["ok", "ok"]);
    let refusal = refresh(&site, &stream, &narrow);
    assert_eq!((refusal.status, &refusal.json()["reason"]), (403, &json!("rights_lost")));
    site.http().publish("room.b", &note("2", &Value::Null));
    assert_eq!(stream.next_event().json()["id"], "2");
    assert_eq!(socket.message()["event"]["id"], "2");

    assert_eq!(socket.call(json!({"op": "refresh", "token": narrow}))["reason"], "rights_lost");
    assert_socket_closes(&mut socket, "forbidden", 4403);
    let other = json!({"op": "refresh", "token": jwt("bob", EVERYTHING)});
    assert_eq!(site.socket(&narrow).call(other)["reason"], "another_user");
}

#[test]
fn renewal_keeps_unacknowledged_deliveries() {
    let site = Site::start(Options::default());
    let token = jwt("ann", EVERYTHING);
    let mut publisher = site.messagex();
    let mut socket = site.socket(&token);
    assert_eq!(
        socket.call(json!({"op": "subscribe", "sub": "s", "queue": "work", "ack": "explicit"}))["op"],
        "ok"
    );
    publisher.publish("work", &json!("first"));
    let first = socket.message();
    assert_eq!(socket.call(json!({"op": "refresh", "token": token}))["op"], "ok");
    assert_eq!(socket.call(json!({"op": "ack", "sub": "s", "ackIds": [first["ackId"]]}))["op"], "ok");
    assert_eq!(socket.call(json!({"op": "unsubscribe", "sub": "s"}))["op"], "ok");

    let mut stream = site.stream("queue=work&ack=explicit", &token);
    publisher.publish("work", &json!("second"));
    let second = stream.next_event();
    assert!(second.data.contains("second"), "{second:?}");
    assert_eq!(refresh(&site, &stream, &token).status, 204);
    let path = format!("/v1/acks?access_token={token}");
    let acks = json!({"acks": [second.json()["framegateackid"]]});
    assert_eq!(
        http::Client::new(&site.address).send_text(&format!("POST {path}"), &acks.to_string()).json()["settled"],
        1
    );
}

#[test]
fn new_token_acknowledges_an_event_of_a_stream_whose_token_has_expired() {
    let site = Site::start(Options::default());
    let lasting = jwt("ann", EVERYTHING);
    site.messagex().publish("work", &json!("slow"));
    let mut stream = site.stream("queue=work&ack=explicit", &lasting);
    let acks = json!({"acks": [stream.next_event().json()["framegateackid"]]}).to_string();
    harness::wait_until("a token that is about to expire", || {
        let token = jwt_until("ann", EVERYTHING, now_ms() / 1000 + 2);
        (refresh(&site, &stream, &token).status == 204).then_some(())
    });
    assert_stream_closes(&mut stream, "token_expired");

    let ack = |token: &str| {
        http::Client::new(&site.address)
            .send_bytes(&format!("POST /v1/acks?access_token={token}"), acks.as_bytes())
    };
    assert_eq!(ack(&jwt("ann", "read:topic:news")).status, 404);
    assert_eq!(ack(&lasting).json()["settled"], 1);
    assert!(ack(&lasting).text().contains("lease may have expired"));
}

/// Publishes numbered messages until some wait, unacknowledged, behind the full socket of the consumer of `work`.
/// Returns their total. One message at a time, because a session encodes a whole batch at once.
fn publish_until_stalled(publisher: &mut MessageX) -> u64 {
    let last = (0..1000).find(|number| {
        publisher.publish("work", &json!({"number": number, "padding": "x".repeat(50_000)}));
        publisher.ok("QUEUE_GET", json!({"name": "work"}))["unackedCount"].as_u64() >= Some(3)
    });
    last.expect("the queue holds no delivery that waits for the socket") + 1
}

#[test]
fn slow_consumer_with_automatic_acks_loses_nothing_when_its_rights_shrink() {
    let site = Site::start(Options::default());
    let mut publisher = site.messagex();
    let mut socket = site.socket(&jwt("ann", EVERYTHING));
    publisher.declare("work");
    assert_eq!(
        socket.call(json!({"op": "subscribe", "sub": "s", "queue": "work", "ack": "auto"}))["op"],
        "ok"
    );
    let mut missing: BTreeSet<_> = (0..publish_until_stalled(&mut publisher)).collect();
    socket.send(json!({"op": "refresh", "token": jwt("ann", "read:queue:work")}));
    while !missing.is_empty() {
        if let Some(number) = socket.message()["event"]["data"]["number"].as_u64() {
            missing.remove(&number);
        }
    }
}

#[test]
fn deliveries_that_wait_for_a_slow_binding_consumer_remain_in_the_queue() {
    let site = Site::start(Options::default());
    let mut publisher = site.messagex();
    publisher.declare("work");
    let query = format!("?queue=work&ack=auto&access_token={}", jwt("ann", EVERYTHING));
    let _stalled = Ws::try_connect(&site.address, &query, "cloudevents.json").expect("a socket");
    publish_until_stalled(&mut publisher);
}

#[test]
fn closing_a_stalled_socket_delivers_what_it_has_taken_and_requeues_the_rest() {
    for protocol in ["framegate.v1.json", "cloudevents.json"] {
        let site = Site::start(Options::default());
        let mut publisher = site.messagex();
        let source = if protocol == "cloudevents.json" { "queue=work&ack=auto&" } else { "" };
        let query = format!("?{source}access_token={}", jwt("ann", EVERYTHING));
        let mut socket = Ws::try_connect(&site.address, &query, protocol).expect("a socket");
        if protocol == "framegate.v1.json" {
            assert_eq!(
                socket.call(json!({"op": "subscribe", "sub": "s", "queue": "work", "ack": "auto"}))["op"],
                "ok"
            );
        }
        let total = publish_until_stalled(&mut publisher);
        let consumer = &site.http().admin().get("/consumers")["consumers"][0];
        site.http().admin().delete(&format!("/connections/{}", consumer["connection"]));
        // A socket that is closed answers these with a reset, which discards its buffer.
        socket.ping_without_reading(Tracked::CLOSE_TIMEOUT * 3 / 2);

        let number = |message: &Value| message.get("event").unwrap_or(message)["data"]["number"].as_u64();
        let received = socket.into_messages().iter().filter_map(number).max().map_or(0, |last| last + 1);
        let next = site.stream("queue=work&ack=auto", &jwt("ann", EVERYTHING)).next_event().json();
        let next = number(&next).expect("a number");
        assert!(next <= received, "{protocol}: read {received} of {total}, but the next one is {next}");
    }
}

/// Replaces the queue `work` with one that has the given members of `QUEUE_DECLARE`.
fn redeclare(site: &Site, mut declaration: Value) -> MessageX {
    let mut client = site.messagex();
    client.ok("QUEUE_DELETE", json!({"name": "work"}));
    declaration["name"] = "work".into();
    declaration["durable"] = true.into();
    client.ok("QUEUE_DECLARE", declaration);
    client
}

#[test]
fn unsent_deliveries_do_not_count_against_the_delivery_limit() {
    let site = Site::start(Options::default());
    let token = jwt("ann", EVERYTHING);
    for ending in ["unsubscribe", "socket", "stream"] {
        let mut publisher = redeclare(&site, json!({"arguments": {"x-delivery-limit": 0}}));
        let mut socket = site.socket(&token);
        let stream = (ending == "stream").then(|| site.stream("queue=work&ack=auto", &token));
        if stream.is_none() {
            assert_eq!(
                socket.call(json!({"op": "subscribe", "sub": "s", "queue": "work", "ack": "auto"}))["op"],
                "ok"
            );
        }
        publish_until_stalled(&mut publisher);
        if ending == "unsubscribe" {
            socket.send(json!({"op": "unsubscribe", "sub": "s"}));
            while socket.message()["op"] != "ok" {}
        } else {
            drop((socket, stream));
        }
        harness::wait_until("the leases to end", || {
            (publisher.ok("QUEUE_GET", json!({"name": "work"}))["unackedCount"] == 0).then_some(())
        });
        let metrics = site.metrics();
        let removed = metrics.lines().find(|line| line.contains(r#"removed_total{reason="delivery_limit"}"#));
        assert!(removed.is_some_and(|line| line.ends_with(" 0")), "{ending}: {removed:?}");
    }
}

#[test]
fn fewer_rights_end_only_the_consumers_that_need_them() {
    let site = Site::start(Options::default());
    let mut publisher = redeclare(&site, json!({"autoDelete": true}));
    publisher.declare("secret");
    let mut socket = site.socket(&jwt("ann", EVERYTHING));
    for subscribe in [
        json!({"op": "subscribe", "sub": "work", "queue": "work", "ack": "explicit", "credit": 1}),
        json!({"op": "subscribe", "sub": "queue", "queue": "secret", "ack": "auto"}),
        json!({"op": "subscribe", "sub": "group", "topic": "news", "group": "g", "ack": "auto"}),
    ] {
        assert_eq!(socket.call(subscribe)["op"], "ok");
    }
    publisher.publish("work", &json!("first"));
    publisher.publish("work", &json!("second"));
    let first = socket.message();

    assert_eq!(socket.call(json!({"op": "refresh", "token": jwt("ann", "read:queue:work")}))["op"], "ok");
    for sub in ["queue", "group"] {
        let error = socket.message();
        assert_eq!([&error["sub"], &error["code"]], [sub, "forbidden"], "{error}");
    }
    socket.send_text(&json!({"op": "ack", "sub": "work", "ackIds": [first["ackId"]]}).to_string());
    assert_eq!(socket.message()["event"]["data"], "second");
    assert_eq!(publisher.ok("QUEUE_GET", json!({"name": "secret"}))["consumerCount"], 0);
    assert_eq!(
        socket.call(json!({"op": "subscribe", "sub": "queue", "queue": "secret", "ack": "auto"}))["code"],
        "forbidden"
    );
}
