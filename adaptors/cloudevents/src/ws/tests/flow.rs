//! Tests of subscriptions: ordering, credit, acks, pausing, token refresh and shutdown.

use super::*;
use crate::limits::{SUBSCRIPTION_BYTES, UNCONFIRMED_BYTES_MAX};

#[test]
fn topic_subscription_is_confirmed_and_receives_events() {
    let mut client = Harness::ready();
    client.send(&json!({"op": "subscribe", "id": 1, "sub": "s\"", "topic": "t.*", "from": "5.0:1"}));
    let (consumer, subscription) = client.out.subscribe.remove(0);
    assert_eq!(
        (subscription.patterns[0].as_str(), subscription.from),
        ("t.*", Start::After("5.0:1".to_owned()))
    );
    client
        .session
        .subscribed(consumer, Ok(Subscribed { cursor: cursor(1), exact: false }), &mut client.out)
        .unwrap();
    assert_eq!(client.message(), json!({"op": "ok", "id": 1, "sub": "s\"", "cursor": "5.0:1", "lost": true}));
    assert!(client.feed(consumer, 2));
    assert_eq!(
        client.message(),
        json!({"op": "event", "sub": "s\"", "cursor": "5.0:2", "seq": 1, "attempt": 1, "event": {
            "specversion": "1.0", "id": "2", "source": "/t", "type": "t", "datacontenttype": "application/json",
            "framegateoffset": "2", "data": 2}})
    );
    client.send(&json!({"op": "subscribe", "id": 2, "sub": "s\"", "topic": "t"}));
    assert_eq!(client.message()["code"], "exists");
    client.send(&json!({"op": "unsubscribe", "id": 3, "sub": "s\""}));
    assert_eq!(
        (client.message()["op"].clone(), client.out.unsubscribe.clone()),
        (json!("ok"), vec![consumer])
    );
}

#[test]
fn events_wait_for_the_subscribe_response() {
    let mut client = Harness::ready();
    let event: Value = serde_json::from_str(EVENT).unwrap();
    client.send(&json!([{"op": "publish", "id": 1, "topic": "t", "event": event}, {"op": "subscribe", "id": 2, "sub": "s", "topic": "t"}]));
    let (publish, _) = client.request();
    let (consumer, _) = client.out.subscribe.remove(0);
    client
        .session
        .subscribed(consumer, Ok(Subscribed { cursor: cursor(1), exact: true }), &mut client.out)
        .unwrap();
    assert!(!client.feed(consumer, 2), "the feed waits for the response");
    assert!(client.messages().is_empty());
    client.effect(Effect::Reply(publish, Ok(Reply::Published(Published::default()))));
    let order: Vec<_> = client.messages().iter().map(|m| m["op"].as_str().unwrap().to_owned()).collect();
    assert_eq!(order, ["ok", "ok", "event"]);
    assert_eq!(client.out.resume_feed, [consumer]);
}

#[test]
fn failed_subscription_frees_its_name() {
    let mut client = Harness::ready();
    for _ in 0..2 {
        client.send(&json!({"op": "subscribe", "id": 1, "sub": "s", "topic": "t"}));
        let (consumer, _) = client.out.subscribe.remove(0);
        let limit = BrokerError::Limit { what: "topics", max: 1 };
        client.session.subscribed(consumer, Err(limit), &mut client.out).unwrap();
        let error = client.message();
        assert_eq!(
            (&error["code"], &error["sub"], &error["retryable"]),
            (&json!("limit"), &json!("s"), &json!(true))
        );
    }
}

#[test]
fn feed_stops_without_credit_and_resumes_after_an_ack() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({"ack": "cumulative", "credit": 2}));
    assert!(client.feed(consumer, 1));
    assert!(!client.feed(consumer, 2), "credit is used up");
    assert_eq!(client.messages()[1]["ackId"], "a2");
    client.send(&json!({"op": "ack", "sub": "s", "upTo": "5.0:1"}));
    assert_eq!(client.out.resume_feed, [consumer]);
    assert!(client.messages().is_empty(), "an ack without id has no response");
    assert!(!client.feed(consumer, 3));
    client.send(&json!({"op": "ack", "id": 1, "sub": "s", "upTo": "5.0:99"}));
    assert_eq!(client.messages()[1]["code"], "unknown_delivery");
    client.send(&json!({"op": "nack", "id": 1, "sub": "s", "ackIds": ["a3"]}));
    assert_eq!(client.message()["code"], "bad_request", "a topic's events are not leased");
}

#[test]
fn paused_feed_buffers_events_in_flight() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({}));
    client.send(&json!({"op": "pause", "id": 1, "sub": "s"}));
    assert_eq!(client.message()["op"], "ok");
    assert!(!client.feed(consumer, 1));
    assert!(client.messages().is_empty());
    client.send(&json!({"op": "resume", "id": 2, "sub": "s"}));
    let order: Vec<_> = client.messages().iter().map(|m| m["op"].as_str().unwrap().to_owned()).collect();
    assert_eq!(order, ["ok", "event"]);
    assert_eq!(client.out.resume_feed, [consumer]);
}

#[test]
fn a_queue_is_consumed_with_credit_acks_nacks_and_extensions() {
    let mut client = Harness::ready();
    client
        .send(&json!({"op": "subscribe", "id": 1, "sub": "s", "queue": "q", "ack": "explicit", "credit": 2}));
    let (id, request) = client.request();
    let Request::Consume(consume) = request else { panic!("{request:?}") };
    assert_eq!((consume.prefetch, consume.auto_ack, consume.lease_ms), (Some(2), false, Some(30_000)));
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    client.message();
    for seq in [11, 12, 13] {
        client.effect(delivery(consume.consumer, seq));
    }
    let first = &client.messages()[0];
    assert_eq!(
        (&first["ackId"], &first["cursor"], &first["event"]["data"]["a"]),
        (&json!("a11"), &json!("3-11"), &json!(1))
    );
    let cases = [
        (json!({"op": "ack", "id": 2, "sub": "s", "ackIds": ["a11"]}), 11, Outcome::Ack),
        (
            json!({"op": "extend", "id": 3, "sub": "s", "ackIds": ["a12"], "by": 5000}),
            12,
            Outcome::Extend { lease_ms: 5000 },
        ),
        (
            json!({"op": "nack", "id": 4, "sub": "s", "ackIds": ["a12"], "delay": 7}),
            12,
            Outcome::Requeue { delay_ms: 7 },
        ),
        (
            json!({"op": "nack", "id": 5, "sub": "s", "ackIds": ["a13"], "requeue": false}),
            13,
            Outcome::Reject,
        ),
    ];
    for (op, seq, outcome) in cases {
        client.send(&op);
        let (id, request) = client.request();
        let Request::Settle(settle) = request else { panic!("{request:?}") };
        assert_eq!(settle.outcome, outcome);
        assert!(matches!(&settle.lease, Lease::Positions(_, seqs) if *seqs == [Seq(seq)]), "{op}");
        client.effect(Effect::Reply(id, Ok(Reply::Settled { count: 1 })));
        assert_eq!(client.message()["id"], op["id"]);
    }
    client.send(&json!({"op": "ack", "id": 6, "sub": "s", "ackIds": ["a11"]}));
    assert_eq!(client.message()["code"], "unknown_delivery", "the delivery is already settled");
}

#[test]
fn credit_pause_and_resume_update_the_broker_credit() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_queue(&json!({"ack": "explicit", "credit": 2}));
    let mut credit_after = |op: Value| {
        client.send(&op);
        assert_eq!(client.message()["op"], "ok");
        let (_, request) = client.request();
        let Request::Credit(Credit::Consumer(target, credit)) = request else { panic!("{request:?}") };
        assert_eq!(target, consumer);
        credit
    };
    assert_eq!(credit_after(json!({"op": "pause", "id": 1, "sub": "s"})), Some(0));
    assert_eq!(credit_after(json!({"op": "credit", "id": 2, "sub": "s", "add": 2})), Some(0), "still paused");
    assert_eq!(credit_after(json!({"op": "resume", "id": 3, "sub": "s"})), Some(4));
}

#[test]
fn unsubscribe_requeues_deliveries_and_deletion_is_reported() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_queue(&json!({"ack": "explicit"}));
    client.send(&json!({"op": "unsubscribe", "id": 1, "sub": "s"}));
    let requests: Vec<Request> = client.out.requests.drain(..).map(|(_, request)| request).collect();
    assert!(
        matches!(requests[..], [Request::Cancel(a), Request::Recover(Some(b))] if a == consumer && b == consumer)
    );
    assert_eq!(client.message()["op"], "ok");
    client.effect(delivery(consumer, 1));
    assert!(client.messages().is_empty(), "no events after unsubscribing");
    let consumer = client.subscribe_queue(&json!({}));
    client.effect(Effect::Cancelled { consumer, reason: CancelReason::QueueDeleted });
    let ended = client.message();
    assert_eq!((&ended["code"], &ended["sub"], &ended["status"]), (&json!("gone"), &json!("s"), &json!(410)));
}

#[test]
fn unencodable_delivery_is_settled_as_undeliverable() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_queue(&json!({"ack": "explicit"}));
    let Effect::Delivery(mut chunk) = delivery(consumer, 5) else { unreachable!() };
    chunk.frame = Frame::build(FrameKind::StreamChunk, [("sid", "x")], b"", &Limits::GATEWAY).unwrap();
    client.effect(Effect::Delivery(chunk));
    assert!(client.messages().is_empty());
    let (_, request) = client.request();
    assert!(matches!(request, Request::Settle(settle) if settle.outcome == Outcome::Undeliverable));
}

#[test]
fn data_encoding_sends_only_the_payload() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({"encoding": "data"}));
    client.feed(consumer, 4);
    assert_eq!(
        client.message(),
        json!({"op": "event", "sub": "s", "cursor": "5.0:4", "seq": 1, "attempt": 1, "data": 4})
    );
}

#[test]
fn lost_events_produce_a_notice() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({}));
    let lost = FeedItem::Lost { requested: None, resumed_from: cursor(8) };
    assert!(client.session.feed(consumer, &lost, &mut client.out).unwrap());
    let notice = client.message();
    assert_eq!(
        (&notice["op"], &notice["code"], &notice["resumedFrom"]),
        (&json!("notice"), &json!("lost"), &json!("5.0:8"))
    );
}

#[test]
fn one_event_is_encoded_once_for_all_subscriptions() {
    let mut client = Harness::ready();
    let mut other = Harness::ready();
    let consumer = client.subscribe_topic(&json!({}));
    let other_consumer = other.subscribe_topic(&json!({}));
    let event = Arc::new(feed_event(1));
    let item = FeedItem::Event(Arc::clone(&event));
    client.session.feed(consumer, &item, &mut client.out).unwrap();
    let first =
        event.encoded("cloudevents/json", |_| unreachable!("the first subscription encodes the event"));
    other.session.feed(other_consumer, &item, &mut other.out).unwrap();
    let second: Bytes = event.encoded("cloudevents/json", |_| unreachable!("cached"));
    assert_eq!(first.as_ptr(), second.as_ptr());
}

#[test]
fn renewal_keeps_consumers_and_precedes_the_rest_of_its_message() {
    let mut client = Harness::ready();
    client.subscribe_queue(&json!({"ack": "explicit"}));
    let subscribe = json!({"op": "subscribe", "id": 6, "sub": "t", "topic": "t"});
    client.send(&json!([{"op": "refresh", "id": 5, "token": "new"}, subscribe]));
    assert_eq!(client.out.login.take().unwrap().credentials, Credentials::Token(Secret("new".into())));
    assert!(client.out.subscribe.is_empty());
    client.session.login_renewed(Ok(()), &mut client.out).unwrap();
    assert_eq!(client.message(), json!({"op": "ok", "id": 5}));
    assert_eq!((client.out.requests.len(), client.out.subscribe.len()), (0, 1));
}

#[test]
fn refresh_without_a_key_set_keeps_the_connection() {
    let mut client = Harness::ready();
    client.send(&json!({"op": "refresh", "id": 5, "token": "new"}));
    client.out.login = None;
    client.session.login_renewed(Err(LoginError::Unavailable), &mut client.out).unwrap();
    assert_eq!(client.message()["status"], 503);
    assert!(client.out.close.is_none() && client.out.login.is_none());
}

#[test]
fn refused_renewal_closes_a_consumer_and_names_the_cause() {
    let log_in_again = |client: &mut Harness, user| {
        client.send(&json!({"op": "refresh", "id": 5, "token": "new"}));
        client.out.login = None;
        client.session.login_renewed(Err(LoginError::Refused), &mut client.out).unwrap();
        client.log_in(user);
    };
    let mut client = Harness::ready();
    client.subscribe_queue(&json!({"ack": "explicit"}));
    log_in_again(&mut client, "guest");
    assert_eq!(client.message()["reason"], "rights_lost");
    assert_eq!(client.out.close.as_ref().unwrap().code, 4403);
    let mut client = Harness::ready();
    log_in_again(&mut client, "somebody else");
    assert_eq!(client.message()["reason"], "another_user");
    assert_eq!(client.out.close.as_ref().unwrap().code, 4403);
}

#[test]
fn position_waits_for_the_events_of_a_paused_subscription() {
    let mut client = Harness::ready();
    let consumer = client.subscribe_topic(&json!({}));
    client.send(&json!({"op": "pause", "sub": "s"}));
    client.feed(consumer, 2);
    client.session.feed_position(consumer, cursor(3), &mut client.out);
    assert!(client.messages().is_empty());
    client.send(&json!({"op": "resume", "sub": "s"}));
    assert_eq!(client.message()["cursor"], "5.0:2");
    for position in [2, 3, 3] {
        client.session.feed_position(consumer, cursor(position), &mut client.out);
    }
    assert_eq!(client.message(), json!({"op": "notice", "sub": "s", "code": "position", "cursor": "5.0:3"}));
}

#[test]
fn subscriptions_beyond_the_first_hundred_share_a_budget() {
    let context = SessionContext { budget: UnfinishedBudget::new(2 * SUBSCRIPTION_BYTES), ..context(true) };
    let fill = || {
        let session = open(&context, &WebSocketRequest::default()).unwrap();
        let mut client = Harness { session, out: Outbound::default() };
        let subscribe = |n: usize| json!({"op": "subscribe", "sub": n.to_string(), "topic": "t"});
        client.send(&(0..110).map(subscribe).collect());
        client.log_in("guest");
        client
    };
    let first = fill();
    assert_eq!((first.out.subscribe.len(), fill().out.subscribe.len()), (102, 100));
    drop(first);
    assert_eq!(fill().out.subscribe.len(), 102);
}

#[test]
fn drain_completes_pending_operations_and_closes_with_1001() {
    let mut client = Harness::ready();
    client.send(&json!({"op": "publish", "id": 1, "topic": "t", "event": serde_json::from_str::<Value>(EVENT).unwrap()}));
    let (id, _) = client.request();
    client.session.drain(&mut client.out);
    let notice = client.message();
    assert_eq!((&notice["code"], &notice["reconnectInMs"]), (&json!("draining"), &json!(5000)));
    assert!(client.out.close.is_none());
    client.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    assert_eq!(
        (client.message()["op"].clone(), client.out.close.as_ref().unwrap().code),
        (json!("ok"), 1001)
    );
}

#[test]
fn automatic_ack_waits_until_a_buffered_event_is_written() {
    let mut client = Harness::ready();
    client.send(&json!([
        {"op": "subscribe", "sub": "slow", "topic": "t"},
        {"op": "subscribe", "sub": "s", "queue": "q", "ack": "auto"},
    ]));
    let (id, Request::Consume(consume)) = client.request() else { panic!("expected a consumer") };
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    let Effect::Delivery(message) = delivery(consume.consumer, 7) else { unreachable!() };
    client.effect(Effect::Delivery(Delivery { token: Some(framegate_broker::Token(1)), ..message }));
    assert!(client.messages().is_empty() && client.out.requests.is_empty());

    let (slow, _) = client.out.subscribe.remove(0);
    client
        .session
        .subscribed(slow, Ok(Subscribed { cursor: cursor(1), exact: true }), &mut client.out)
        .unwrap();
    assert_eq!(client.message()["op"], "event");
    let (_, Request::Settle(settle)) = client.request() else { panic!("expected an ack") };
    assert_eq!(settle.outcome, Outcome::Ack);
    assert!(matches!(settle.lease, Lease::Positions(_, seqs) if seqs == [Seq(7)]));
}

#[test]
fn consumer_is_paused_while_its_events_wait_behind_an_earlier_response() {
    let mut client = Harness::ready();
    client.send_text(&format!(r#"{{"op":"publish","id":1,"topic":"t","event":{EVENT}}}"#));
    let (publish, _) = client.request();
    client.send(&json!({"op": "subscribe", "id": 2, "sub": "s", "queue": "q", "ack": "auto"}));
    let (id, Request::Consume(consume)) = client.request() else { panic!("expected a consume request") };
    client.effect(Effect::Reply(id, Ok(Reply::Done)));
    // Each event has more than 64 bytes.
    let count = UNCONFIRMED_BYTES_MAX / 64;
    (0..count).for_each(|seq| client.effect(delivery(consume.consumer, seq as u64)));
    assert!(matches!(client.request().1, Request::Credit(Credit::Consumer(_, Some(0)))));

    client.effect(Effect::Reply(publish, Ok(Reply::Published(Published::default()))));
    assert_eq!(client.messages().len(), 2 + count);
    assert!(matches!(client.request().1, Request::Credit(Credit::Consumer(_, None))));
}
