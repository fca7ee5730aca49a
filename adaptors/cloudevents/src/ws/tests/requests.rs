//! Tests of the `request`, `history` and `presence` operations.

use std::time::Duration;

use framegate_broker::{
    ConnectionId, GroupStart, History, MemberInfo, MemberState, Presence, Query, QueueInfo,
};
use framegate_frame::names::{EMCORRELATIONID, REPLYTO};

use super::*;

fn event() -> Value {
    serde_json::from_str(EVENT).unwrap()
}

/// Sends a request. Returns the reply consumer, and the id and frame of the publish.
fn send_request(client: &mut Harness, id: u64, timeout: u64) -> (ConsumerId, RequestId, Frame) {
    client.send(&json!({"op": "request", "id": id, "topic": "calls", "timeout": timeout, "event": event()}));
    assert!(std::mem::take(&mut client.out.tick), "the timeout needs a tick");
    let (request, Request::Mailbox { consumer, .. }) = client.request() else { panic!("no mailbox") };
    let mailbox = QueueInfo {
        name: Name::from_static("framegate.reply.x"),
        durable: false,
        exclusive: true,
        auto_delete: true,
        properties: framegate_broker::QueueProperties::default(),
        ready: 0,
        unacked: 0,
        bytes: 0,
        consumers: 1,
    };
    client.effect(Effect::Reply(request, Ok(Reply::Queue(mailbox))));
    let (request, Request::Publish(publish)) = client.request() else { panic!("no publish") };
    assert_eq!((publish.keys[0].as_str(), publish.ttl_ms), ("calls", Some(timeout)));
    assert_eq!(publish.frame.attr(REPLYTO), Some("framegate.reply.x"));
    (consumer, request, publish.frame)
}

fn reply(consumer: ConsumerId, correlation: &str) -> Effect {
    let Effect::Delivery(mut reply) = delivery(consumer, 1) else { unreachable!() };
    let attributes = [("id", "r"), ("source", "/t"), ("type", "t"), (EMCORRELATIONID, correlation)];
    reply.frame = Frame::build(FrameKind::Event, attributes, b"", &Limits::GATEWAY).unwrap();
    Effect::Delivery(reply)
}

#[test]
fn pending_request_does_not_block_other_responses() {
    let mut client = Harness::ready();
    let (consumer, published, frame) = send_request(&mut client, 5, 1000);
    client.effect(Effect::Reply(published, Ok(Reply::Published(Published::default()))));
    client.send(&json!({"op": "ping", "id": 6}));
    assert_eq!(client.message()["op"], "pong");
    client.effect(reply(consumer, "unrelated"));
    assert!(client.messages().is_empty());
    let correlation = frame.attr(EMCORRELATIONID).expect("a generated id").to_owned();
    client.effect(reply(consumer, &correlation));
    let response = client.message();
    assert_eq!(
        (&response["op"], &response["id"], &response["event"]["id"]),
        (&json!("reply"), &json!(5), &json!("r"))
    );
    client.effect(reply(consumer, &correlation));
    assert!(client.messages().is_empty(), "duplicate replies are ignored");
}

#[test]
fn request_fails_on_timeout_broker_error_or_shutdown() {
    let mut client = Harness::ready();
    let (_, published, _) = send_request(&mut client, 5, 1000);
    let second = Duration::from_secs(1);
    assert_eq!(client.session.tick(second * 7, &mut client.out).unwrap(), second);
    assert!(client.messages().is_empty());
    client.session.tick(second * 8, &mut client.out).unwrap();
    let timeout_error = client.message();
    assert_eq!(
        (&timeout_error["id"], &timeout_error["code"], &timeout_error["status"]),
        (&json!(5), &json!("timeout"), &json!(504))
    );
    client.effect(Effect::Reply(published, Err(BrokerError::Conflict)));
    assert!(client.messages().is_empty(), "the request has already failed");
    let mut client = Harness::ready();
    let (_, published, _) = send_request(&mut client, 5, 1000);
    client.effect(Effect::Reply(published, Err(BrokerError::Limit { what: "topics", max: 1 })));
    assert_eq!(
        (client.message()["code"].clone(), client.session.tick(second, &mut client.out)),
        (json!("limit"), Ok(Duration::MAX))
    );
    let mut client = Harness::ready();
    let (_, published, _) = send_request(&mut client, 5, 1000);
    client.session.drain(&mut client.out);
    let codes: Vec<_> = client.messages().iter().map(|m| m["code"].clone()).collect();
    assert_eq!(codes, [json!("draining"), json!("draining")], "a notice and an error");
    client.effect(Effect::Reply(published, Ok(Reply::Published(Published::default()))));
    assert_eq!(client.out.close.as_ref().map(|close| close.code), Some(1001));
}

#[test]
fn history_returns_a_page_and_the_next_offset() {
    let mut client = Harness::ready();
    client.send(
        &json!({"op": "history", "id": 1, "topic": "t", "limit": 2, "from": {"time": "1970-01-01T00:00:01Z"},
        "before": 9, "reverse": true}),
    );
    let (id, Request::Query(Query::History(query))) = client.request() else { panic!("no query") };
    assert_eq!((query.from, query.before, query.max), (GroupStart::Time(1000), Some(Offset(9)), 2));
    let events = vec![Arc::new(feed_event(1)), Arc::new(feed_event(2))];
    client.effect(Effect::Reply(
        id,
        Ok(Reply::History(History { events, next: Some(Offset(3)), is_lost: false })),
    ));
    let page = client.message();
    assert_eq!((&page["op"], &page["id"], &page["next"]), (&json!("ok"), &json!(1), &json!(3)));
    assert_eq!((&page["events"][0]["id"], &page["events"][1]["id"]), (&json!("2"), &json!("1")));
    client.send(&json!({"op": "history", "id": 2, "topic": "t"}));
    let (id, _) = client.request();
    client.effect(Effect::Reply(id, Ok(Reply::History(History::default()))));
    assert_eq!(client.message(), json!({"op": "ok", "id": 2, "next": null, "events": []}));
}

#[test]
fn presence_shows_subscribers_and_members() {
    let mut client = Harness::ready();
    client.send(&json!({"op": "presence", "id": 1, "topic": "t"}));
    let (id, request) = client.request();
    assert!(matches!(request, Request::Query(Query::Presence(topic)) if topic == "t"));
    let member = MemberInfo {
        group: Name::from_static("g"),
        name: None,
        connection: ConnectionId(3),
        consumer: ConsumerId(1),
        label: "http 127.0.0.1:1".to_owned(),
        user: Name::from_static("ann"),
        since_ms: 5,
        unacked: 0,
        assigned: 0,
        state: MemberState::Healthy,
    };
    client.effect(Effect::Reply(id, Ok(Reply::Presence(Presence { subscribers: 2, members: vec![member] }))));
    let presence = client.message();
    assert_eq!(
        (&presence["op"], &presence["subscribers"], &presence["members"][0]["group"]),
        (&json!("ok"), &json!(2), &json!("g"))
    );
}
