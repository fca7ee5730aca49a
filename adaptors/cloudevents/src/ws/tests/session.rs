//! Tests of authentication, publishing, error handling and the standard binding.

use std::time::Duration;

use framegate_broker::PublishKind;
use rand::rngs::SmallRng;
use rand::{RngCore as _, SeedableRng as _};

use super::*;

#[test]
fn hello_token_authenticates_the_session() {
    let mut client = Harness::open(false, &WebSocketRequest::default());
    assert!(client.out.login.is_none(), "no credentials yet");
    client.send(&json!({"op": "hello", "id": "h", "token": "tok"}));
    assert_eq!(client.out.login.as_ref().unwrap().credentials, Credentials::Token(Secret("tok".into())));
    client.log_in("ann");
    let welcome = client.message();
    assert_eq!(
        (&welcome["op"], &welcome["id"], &welcome["session"]),
        (&json!("welcome"), &json!("h"), &json!("s9"))
    );
    assert_eq!(welcome["limits"], json!({"maxMessage": 1_048_576, "maxInflight": 1000, "maxSubs": 1000}));
}

#[test]
fn upgrade_credentials_authenticate_immediately() {
    let token = Credentials::Token(Secret("tok".into()));
    let upgrade = WebSocketRequest { credentials: Some(token.clone()), ..WebSocketRequest::default() };
    let query = vec![("access_token".to_owned(), "tok".to_owned())];
    let by_query = WebSocketRequest { query, ..WebSocketRequest::default() };
    for request in [upgrade, by_query] {
        let mut client = Harness::open(false, &request);
        assert_eq!(client.out.login.as_ref().unwrap().credentials, token);
        client.log_in("ann");
        client.send(&json!({"op": "ping", "id": 1}));
        assert_eq!(client.message(), json!({"op": "pong", "id": 1}));
    }
}

#[test]
fn missing_or_invalid_credentials_close_with_4401() {
    let mut client = Harness::open(false, &WebSocketRequest::default());
    client.send(&json!({"op": "ping", "id": 1}));
    assert_eq!(client.message()["code"], "unauthenticated");
    assert_eq!(client.out.close.as_ref().unwrap().code, 4401);
    let mut client = Harness::open(false, &WebSocketRequest::default());
    client.send(&json!({"op": "hello", "id": 7, "token": "no"}));
    client.session.logged_in(Err(LoginError::Refused), &mut client.out).unwrap();
    let error = client.message();
    assert_eq!((&error["id"], &error["status"]), (&json!(7), &json!(401)));
    assert_eq!(client.out.close.as_ref().unwrap().code, 4401);
}

#[test]
fn unauthenticated_session_times_out() {
    let mut client = Harness::open(false, &WebSocketRequest::default());
    let at = client.session.tick(Duration::ZERO, &mut client.out).unwrap();
    assert!(client.out.close.is_none());
    client.session.tick(at, &mut client.out).unwrap();
    assert_eq!(
        (client.message()["code"].clone(), client.out.close.as_ref().unwrap().code),
        (json!("unauthenticated"), 4401)
    );
    let mut client = Harness::open(true, &WebSocketRequest::default());
    assert_eq!(
        client.session.tick(at, &mut client.out).unwrap(),
        Duration::MAX,
        "anonymous clients may wait"
    );
}

#[test]
fn publish_is_confirmed_after_it_is_stored() {
    let mut client = Harness::ready();
    let event: Value = serde_json::from_str(EVENT).unwrap();
    client.send(&json!({"op": "publish", "id": 3, "topic": "t", "event": event}));
    assert!(client.messages().is_empty(), "no confirm before the event is stored");
    let (id, request) = client.request();
    let Request::Publish(publish) = request else { panic!("{request:?}") };
    assert!(publish.kind == PublishKind::Topic && publish.persistent && publish.dedup.is_some());
    assert_eq!(publish.keys[0], "t");
    let published = Published { offset: Some(Offset(5)), cursor: Some(cursor(9)), ..Published::default() };
    client.effect(Effect::Reply(id, Ok(Reply::Published(published))));
    assert_eq!(
        client.message(),
        json!({"op": "ok", "id": 3, "offset": "5", "duplicate": false, "cursor": "5.0:9"})
    );
    client.send(&json!({"op": "publish", "id": 4, "topic": "t", "events": [event, event]}));
    let (id, request) = client.request();
    assert!(matches!(&request, Request::Atomic(all) if all.len() == 2));
    client.effect(Effect::Reply(id, Err(BrokerError::Conflict)));
    let error = client.message();
    assert_eq!((&error["code"], &error["status"]), (&json!("conflict"), &json!(409)));
}

#[test]
fn invalid_operations_get_errors_without_closing() {
    let mut client = Harness::ready();
    let cases = [
        (json!({"op": "jump", "id": 1}), "unknown_op", 400),
        (json!({"id": 1}), "bad_request", 400),
        (json!({"op": "ping", "id": {}}), "bad_request", 400),
        (json!({"op": "subscribe", "id": 1, "sub": "s"}), "bad_request", 400),
        (json!({"op": "subscribe", "id": 1, "topic": "t"}), "bad_request", 400),
        (
            json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "queue": "q", "ack": "auto"}),
            "bad_request",
            400,
        ),
        (json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "credit": 1001}), "bad_request", 400),
        (json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "ack": "maybe"}), "bad_request", 400),
        (
            json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "from": {"time": "x"}}),
            "bad_request",
            400,
        ),
        (json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "mode": "group"}), "bad_request", 400),
        (
            json!({"op": "subscribe", "id": 1, "sub": "s", "queue": "q", "group": "g", "ack": "auto"}),
            "bad_request",
            400,
        ),
        (json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "slow": "never"}), "bad_request", 400),
        (json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t", "filters": [{}]}), "bad_request", 400),
        (json!({"op": "unsubscribe", "id": 1, "sub": "none"}), "not_found", 404),
        (json!({"op": "ack", "id": 1, "sub": "none", "ackIds": ["a1"]}), "not_found", 404),
        (json!({"op": "ack", "id": 1, "sub": "none"}), "bad_request", 400),
        (json!({"op": "publish", "id": 1, "topic": "t"}), "bad_request", 400),
        (json!({"op": "publish", "id": 1, "topic": "t", "event": {"id": "x"}}), "invalid_event", 400),
        (
            json!({"op": "publish", "id": 1, "topic": "a.*", "event": serde_json::from_str::<Value>(EVENT).unwrap()}),
            "bad_request",
            400,
        ),
        (json!({"op": "request", "id": 1, "topic": "t"}), "bad_request", 400),
        (
            json!({"op": "request", "id": 1, "topic": "t", "event": {}, "timeout": 300_001}),
            "bad_request",
            400,
        ),
        (json!({"op": "history", "id": 1, "topic": "t", "limit": 0}), "bad_request", 400),
        (
            json!({"op": "subscribe", "id": 1, "sub": "r", "queue": "q", "markReplayed": true, "ack": "auto"}),
            "bad_request",
            400,
        ),
        (json!({"op": "presence", "id": 1}), "bad_request", 400),
        (json!(5), "bad_request", 400),
        (json!([[]]), "bad_request", 400),
    ];
    for (op, code, status) in cases {
        client.send(&op);
        let response = client.message();
        assert_eq!(
            (&response["op"], &response["code"], &response["status"]),
            (&json!("error"), &json!(code), &json!(status)),
            "{op}"
        );
        assert!(client.out.close.is_none() && client.out.requests.is_empty(), "{op}");
    }
    client.send(&json!({"op": "publish", "id": 1, "topic": "t", "events": [serde_json::from_str::<Value>(EVENT).unwrap(), {"id": "x"}]}));
    assert_eq!(client.message()["errors"][0]["pointer"], "/1/specversion");
}

#[test]
fn third_malformed_message_closes_the_connection() {
    let mut client = Harness::ready();
    for text in ["{", "[1,"] {
        client.send_text(text);
        assert_eq!(client.message()["code"], "invalid_json");
        assert!(client.out.close.is_none());
    }
    client.send_text("no");
    assert_eq!(client.out.close.as_ref().unwrap().code, 4400);
}

#[test]
fn nested_array_is_not_an_operation() {
    let mut client = Harness::ready();
    client.send(&json!([["ping", 1]]));
    assert_eq!(client.message()["detail"], "not an operation: not an object");
}

#[test]
fn responses_keep_the_order_of_operations() {
    let mut client = Harness::ready();
    let event: Value = serde_json::from_str(EVENT).unwrap();
    client.send(&json!([{"op": "publish", "id": 1, "topic": "t", "event": event}, {"op": "ping", "id": 2}, {"op": "jump"}]));
    assert!(client.messages().is_empty(), "the ping waits for the publish before it");
    let (id, _) = client.request();
    client.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    let ids: Vec<_> = client.messages().iter().map(|m| (m["op"].clone(), m["id"].clone())).collect();
    assert_eq!(ids, [(json!("ok"), json!(1)), (json!("pong"), json!(2)), (json!("error"), json!(null))]);
}

#[test]
fn standard_binding_publishes_and_consumes() {
    let query =
        vec![("topic".to_owned(), "pure".to_owned()), ("lastEventId".to_owned(), "earliest".to_owned())];
    let request =
        WebSocketRequest { query, subprotocol: Some("cloudevents.json"), ..WebSocketRequest::default() };
    let mut client = Harness::open(true, &request);
    client.log_in("guest");
    let (consumer, subscription) = client.out.subscribe.remove(0);
    assert_eq!((subscription.patterns[0].as_str(), subscription.from), ("pure", Start::Earliest));
    client.send_text(EVENT);
    let (_, request) = client.request();
    let Request::Publish(publish) = request else { panic!("{request:?}") };
    assert_eq!(publish.keys[0], "pure");
    assert!(client.feed(consumer, 1));
    assert_eq!(client.message()["id"], "1");
    client.send_text("{}");
    assert_eq!(client.out.close.as_ref().unwrap().code, 1007);
    let without_topic =
        WebSocketRequest { subprotocol: Some("cloudevents.json"), ..WebSocketRequest::default() };
    assert!(open(&context(true), &without_topic).is_err());
}

#[test]
fn random_messages_never_break_a_session() {
    let mut rng = SmallRng::seed_from_u64(0x1234_5678_9ABC_DEF0);
    let mut next = || rng.next_u64();
    let seeds = [
        r#"{"op":"subscribe","id":1,"sub":"s","topic":"t","from":{"time":"2026-01-01T00:00:00Z"},"credit":5}"#,
        r#"[{"op":"publish","id":1,"topic":"t","event":{"specversion":"1.0","id":"1","source":"/","type":"t"}}]"#,
        r#"{"op":"ack","id":1,"sub":"s","ackIds":["a1","b","a99999999999999999999"]}"#,
        r#"{"op":"extend","id":"x","sub":"s","ackIds":["a1"],"by":18446744073709551615}"#,
    ];
    let mut publishes = 0;
    for _ in 0..5000 {
        let mut client = Harness::ready();
        for _ in 0..3 {
            let mut bytes = seeds[(next() % 4) as usize].as_bytes().to_vec();
            for _ in 0..(next() % 3) {
                let at = (next() % bytes.len() as u64) as usize;
                bytes[at] = next() as u8;
            }
            client.session.read(&bytes, &mut client.out).unwrap();
        }
        client.messages();
        publishes += client.out.requests.len();
    }
    assert!(publishes > 500, "only {publishes} publishes reached the broker");
}
