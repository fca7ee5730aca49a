//! Subscriptions, presence, client events and signed-in users.

use harness::http;
use harness::pusher::{Pusher, api, data, trigger};
use harness::sse::Sse;
use serde_json::json;

use super::{assert_subscription_refused, expect_error, start};

#[test]
fn a_channel_is_a_topic_that_other_protocols_share() {
    let gateway = start("");
    let address = gateway.address("http");
    let mut client = Pusher::connect(&gateway);
    assert_eq!(client.subscribe("orders.7"), json!({}));
    let history = http::Client::new(&address).fetch("/v1/topics/pusher.1.orders.7/history");
    assert_eq!(history.status, 404, "a page must not create topics");

    trigger(&gateway, "orders.7", r"App\Events\Shipped", r#"{"n": 1}"#);
    assert_eq!(
        client.ws.message(),
        json!({"event": r"App\Events\Shipped", "channel": "orders.7", "data": r#"{"n": 1}"#})
    );
    let stored = Sse::open(&address, "topic=pusher.1.orders.7&from=earliest", &[]).next_event().json();
    assert_eq!((&stored["type"], &stored["data"]), (&json!(r"App\Events\Shipped"), &json!({"n": 1})));

    for (topic, kind, content_type, body, expected) in [
        ("orders.7", "outside", "text/plain", &b"x"[..], None),
        ("pusher.1.orders.7", "pusher_internal:member_added", "text/plain", &b"x"[..], None),
        ("pusher.1.orders.7", "text", "text/plain", &b"a \"b\"\n"[..], Some("a \"b\"\n")),
        ("pusher.1.orders.7", "packed", "application/msgpack", &b"\x81\xa1a\x01"[..], Some(r#"{"a":1}"#)),
        ("pusher.1.orders.7", "binary", "application/octet-stream", &b"\xff\x00"[..], Some("/wA=")),
    ] {
        let path = format!("/v1/topics/{topic}/events?type={kind}");
        assert_eq!(
            http::Client::new(&address)
                .header("Content-Type", content_type)
                .send_bytes(&format!("POST {path}"), body)
                .status,
            202
        );
        if let Some(expected) = expected {
            assert_eq!(client.expect(kind)["data"], expected);
        }
    }

    client.send("pusher:unsubscribe", json!({"channel": "orders.7"}));
    client.subscribe("other");
    trigger(&gateway, "orders.7", "missed", "");
    trigger(&gateway, "other", "received", "");
    client.expect("received");
    gateway.terminate();
    assert_eq!(client.ws.receive(), Err(4100));
}

#[test]
fn bad_input_gets_an_error_and_the_connection_stays() {
    let gateway = start("");
    let mut client = Pusher::connect(&gateway);
    let other = Pusher::connect(&gateway);
    for (text, reason) in [
        ("{", "invalid message"),
        (r#"{"event":"pusher:subscribe","data":{}}"#, "missing field `channel`"),
        (r#"{"event":"typing"}"#, "unknown event 'typing'"),
    ] {
        client.ws.send_text(text);
        expect_error(&mut client, None, reason);
    }
    for channel in ["", "#", "orders.*", "a b", "user:ann", "$presence.a", "x".repeat(201).as_str()] {
        assert_subscription_refused(&mut client, json!({"channel": channel}), None, "invalid channel");
    }
    let presence = |signed: &str, sent: &str| json!({"channel": "presence-a", "auth": client.auth(&format!("presence-a:{signed}")), "channel_data": sent});
    let large = json!({"user_id": 1, "user_info": "x".repeat(10 * 1024)}).to_string();
    let refusals = [
        (json!({"channel": "private-a"}), "auth is missing"),
        (json!({"channel": "private-encrypted-a"}), "auth is missing"),
        (json!({"channel": "private-a", "auth": "other:00"}), "the app's key"),
        (json!({"channel": "private-a", "auth": "app-key:"}), "signature"),
        (json!({"channel": "private-a", "auth": other.auth("private-a")}), "signature"),
        (json!({"channel": "private-a", "auth": client.auth("private-b")}), "signature"),
        (json!({"channel": "presence-a", "auth": client.auth("presence-a")}), "channel_data is missing"),
        (presence(r#"{"user_id":1}"#, r#"{"user_id":2}"#), "signature"),
        (presence("{}", "{}"), "user_id must be"),
        (presence(&large, &large), "the limit is 10240"),
        (json!({"channel": "#server-to-user-ann"}), "not signed in"),
    ];
    for (request, reason) in refusals {
        assert_subscription_refused(&mut client, request, Some(4009), reason);
    }
    assert_eq!(api(&gateway, "GET", "/channels", &[], "").json(), json!({"channels": {}}));
    harness::wait_until("the reason in the log", || gateway.log().contains("invalid message").then_some(()));

    for number in 0..1000 {
        client.subscribe(&format!("room.{number}"));
    }
    assert_subscription_refused(&mut client, json!({"channel": "more"}), None, "1000 channels");
}

#[test]
fn a_member_joins_with_its_first_connection_and_leaves_with_its_last() {
    let gateway = start("");
    let [mut ann, mut phone, mut laptop] = [&gateway; 3].map(Pusher::connect);
    assert_eq!(
        ann.join("presence-a", "ann"),
        json!({"count": 1, "ids": ["ann"], "hash": {"ann": {"name": "ann"}}})
    );
    assert_eq!(phone.join("presence-a", "7")["ids"], json!(["7", "ann"]));
    assert_eq!(
        data(&ann.expect("pusher_internal:member_added")),
        json!({"user_id": "7", "user_info": {"name": "7"}})
    );

    // A numeric id names the same user, and a connection can be another member in another channel.
    let auth = laptop.auth(r#"presence-a:{"user_id":7}"#);
    laptop.send(
        "pusher:subscribe",
        json!({"channel": "presence-a", "auth": auth, "channel_data": r#"{"user_id":7}"#}),
    );
    assert_eq!(data(&laptop.expect("pusher_internal:subscription_succeeded"))["presence"]["count"], 2);
    assert_eq!(laptop.join("presence-b", "guest")["ids"], json!(["guest"]));

    phone.send("pusher:unsubscribe", json!({"channel": "presence-a"}));
    phone.ping();
    ann.ping();
    drop(laptop);
    assert_eq!(data(&ann.expect("pusher_internal:member_removed")), json!({"user_id": "7"}));
}

#[test]
fn a_client_event_reaches_only_the_other_subscribers_and_is_not_stored() {
    let gateway = start("data_bytes_max = '1KiB'\nclient_events_per_second = 2\n");
    let [mut ann, mut bob] = [&gateway; 2].map(Pusher::connect);
    ann.join("presence-a", "ann");
    bob.join("presence-a", "bob");
    ann.expect("pusher_internal:member_added");
    ann.whisper("presence-a", "client-typing", json!({"on": true}));
    let expected = json!({"event": "client-typing", "channel": "presence-a", "data": r#"{"on":true}"#, "user_id": "ann"});
    assert_eq!(bob.ws.message(), expected);
    trigger(&gateway, "presence-a", "stored", "{}");
    ann.expect("stored");
    let mut history = Sse::open(&gateway.address("http"), "topic=pusher.1.presence-a&from=earliest", &[]);
    assert_eq!(history.next_event().json()["type"], "stored");

    ann.subscribe("public");
    ann.subscribe("private-encrypted-a");
    for (channel, bytes, reason) in [
        ("private-other", 1, "not subscribed"),
        ("public", 1, "is not an unencrypted private"),
        ("private-encrypted-a", 1, "is not an unencrypted private"),
        ("presence-a", 1025, "data_bytes_max is 1024"),
    ] {
        ann.whisper(channel, "client-typing", json!("x".repeat(bytes)));
        expect_error(&mut ann, Some(4301), reason);
    }
    for _ in 0..100 {
        ann.whisper("presence-a", "client-typing", json!({}));
    }
    expect_error(&mut ann, Some(4301), "client_events_per_second is 2");
}

#[test]
fn the_backend_can_address_and_terminate_a_signed_in_user() {
    let gateway = start("");
    let [mut ann, mut member, mut star] = [&gateway; 3].map(Pusher::connect);
    ann.sign_in("ann");
    ann.subscribe("#server-to-user-ann");
    member.join("presence-a", "ann");
    star.sign_in("*");
    star.subscribe("#server-to-user-*");
    assert_eq!(star.subscribe("presence-b")["presence"]["hash"], json!({"*": {"name": "*"}}));
    assert_subscription_refused(
        &mut star,
        json!({"channel": "#server-to-user-ann"}),
        Some(4009),
        "not signed in",
    );
    let signed = r#":user::{"id":"ann"}"#;
    for (auth, reason) in [(ann.auth(signed), "signature"), (star.auth(signed), "another user")] {
        star.send("pusher:signin", json!({"auth": auth, "user_data": r#"{"id":"ann"}"#}));
        expect_error(&mut star, Some(4009), reason);
    }

    trigger(&gateway, "#server-to-user-ann", "for-ann", "{}");
    assert_eq!(ann.expect("for-ann")["channel"], "#server-to-user-ann");
    assert_eq!(api(&gateway, "POST", "/users/ann/terminate_connections", &[], "{}").status, 200);
    assert_eq!((ann.ws.receive(), member.ws.receive()), (Err(4009), Err(4009)));
    trigger(&gateway, "#server-to-user-*", "for-star", "{}");
    star.expect("for-star");
}
