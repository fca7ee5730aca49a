//! Tests of each TCP command against a scripted broker.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use crate::harness::{Generation, Peer, agent, delivery, frame};
use framegate_adaptor_api::{Credentials, LoginError};
use framegate_broker::{
    BrokerError, Credit, Define, Effect, Kind, Lease, Name, Outcome, PublishKind, Published, QueueInfo,
    QueueProperties, Reply, Request, RequestId, Seq, Settle,
};
use serde_json::{Value, json};

fn topics(topic: &str, mode: &str, kind: &str) -> Value {
    json!({"topicList": [{"topic": topic, "mode": mode, "type": kind}]})
}

fn status(package: &(Value, Value)) -> (String, i64, String) {
    let text = |key: &str| package.0[key].as_str().unwrap_or_default().to_owned();
    (text("cmd"), package.0["code"].as_i64().unwrap(), text("seq"))
}

fn ok(command: &str, seq: &str) -> (String, i64, String) {
    (command.to_owned(), 0, seq.to_owned())
}

fn failed(command: &str, seq: &str) -> (String, i64, String) {
    (command.to_owned(), 1, seq.to_owned())
}

/// Creates a client that has subscribed and is listening.
fn listening(generation: Generation, kind: &str) -> Peer {
    listen(Peer::logged_in(generation), kind)
}

/// Returns a client that receives the requests of the topic `t`.
fn responder(has_login: bool) -> Peer {
    let mut peer = Peer::open(Value::Null);
    let mut agent = agent("sub", "g");
    if !has_login {
        agent["username"].take();
    }
    peer.send("HELLO_REQUEST", "1", agent);
    assert_eq!(status(&peer.receive_one()), ok("HELLO_RESPONSE", "1"));
    listen(peer, "SYNC")
}

fn listen(mut peer: Peer, kind: &str) -> Peer {
    peer.send("SUBSCRIBE_REQUEST", "2", topics("t", "CLUSTERING", kind));
    for (id, _) in peer.requests() {
        peer.script.effect(Effect::Reply(id, Ok(Reply::Done)));
    }
    assert_eq!(status(&peer.receive_one()), ok("SUBSCRIBE_RESPONSE", "2"));
    peer.send("LISTEN_REQUEST", "3", Value::Null);
    assert_eq!(status(&peer.receive_one()), ok("LISTEN_RESPONSE", "3"));
    let (_, Request::Credit(Credit::Consumer(_, Some(64)))) = peer.request() else { panic!("no credit") };
    peer
}

fn mesh(topic: &str, body: &str) -> Value {
    json!({"topic": topic, "properties": {"ttl": "4000"}, "headers": {}, "body": body})
}

#[test]
fn responds_in_the_clients_generation() {
    for generation in [Generation::A, Generation::B] {
        let mut peer = Peer::logged_in(generation);
        peer.send("HEARTBEAT_REQUEST", "9", Value::Null);
        assert_eq!(status(&peer.receive_one()), ok("HEARTBEAT_RESPONSE", "9"));
    }
}

#[test]
fn messaging_commands_require_a_login() {
    let mut peer = Peer::open(Value::Null);
    peer.send("HEARTBEAT_REQUEST", "1", Value::Null);
    assert_eq!(status(&peer.receive_one()), ok("HEARTBEAT_RESPONSE", "1"));
    for (command, response) in [
        ("SUBSCRIBE_REQUEST", "SUBSCRIBE_RESPONSE"),
        ("LISTEN_REQUEST", "LISTEN_RESPONSE"),
        ("UNSUBSCRIBE_REQUEST", "UNSUBSCRIBE_RESPONSE"),
        ("REQUEST_TO_SERVER", "RESPONSE_TO_CLIENT"),
        ("ASYNC_MESSAGE_TO_SERVER", "ASYNC_MESSAGE_TO_SERVER_ACK"),
        ("BROADCAST_MESSAGE_TO_SERVER", "BROADCAST_MESSAGE_TO_SERVER_ACK"),
    ] {
        peer.send(command, "2", Value::Null);
        let package = peer.receive_one();
        assert_eq!(status(&package), failed(response, "2"));
        assert_eq!(package.0["desc"], "no session is found");
    }
    peer.send("RESPONSE_TO_SERVER", "3", Value::Null);
    assert!(peer.received().is_empty());
    assert!(peer.requests().is_empty());
}

#[test]
fn incomplete_hello_fails_and_closes() {
    let mut peer = Peer::open(Value::Null);
    peer.send("HELLO_REQUEST", "1", agent("pub", ""));
    let package = peer.receive_one();
    assert_eq!(status(&package), failed("HELLO_RESPONSE", "1"));
    assert_eq!(package.0["desc"], "client group cannot be null");
    assert!(peer.script.closed.is_some());
}

#[test]
fn invalid_credentials_fall_back_to_anonymous_where_allowed() {
    let admit_only_anonymous = |login: &framegate_adaptor_api::session::Login| match login.credentials {
        Credentials::Anonymous => Ok(framegate_adaptor_api::Welcome {
            connection: framegate_broker::ConnectionId(1),
            user: Name::from_static("anonymous"),
            account: 0,
            vhost: Name::from_static("/"),
        }),
        _ => Err(LoginError::Refused),
    };
    let mut peer = Peer::with(Value::Null, Generation::B, |script| script.admitting(admit_only_anonymous));
    peer.send("HELLO_REQUEST", "1", agent("pub", "g"));
    assert_eq!(status(&peer.receive_one()), ok("HELLO_RESPONSE", "1"));
    assert_eq!(peer.script.logins.len(), 2);

    let mut peer =
        Peer::with(Value::Null, Generation::B, |script| script.admitting(|_| Err(LoginError::Required)));
    peer.send("HELLO_REQUEST", "1", agent("pub", "g"));
    assert_eq!(status(&peer.receive_one()), failed("HELLO_RESPONSE", "1"));
    assert!(peer.script.failed.is_some());
}

#[test]
fn recommend_returns_the_advertised_address() {
    let mut peer = Peer::open(json!({"advertise": "10.0.0.1:10000"}));
    peer.send("RECOMMEND_REQUEST", "1", agent("pub", "g"));
    let package = peer.receive_one();
    assert_eq!(status(&package), ok("RECOMMEND_RESPONSE", "1"));
    assert_eq!(package.1, "10.0.0.1:10000");
    let mut peer = Peer::open(Value::Null);
    peer.send("RECOMMEND_REQUEST", "1", agent("pub", "g"));
    assert_eq!(status(&peer.receive_one()), failed("RECOMMEND_RESPONSE", "1"));
}

#[test]
fn publish_ack_reports_the_brokers_result() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.send("ASYNC_MESSAGE_TO_SERVER", "10", mesh("t", "hello"));
    assert!(peer.received().is_empty(), "acked before the message was stored");
    let (id, Request::Publish(publish)) = peer.request() else { panic!("no publish") };
    assert_eq!((publish.exchange.as_str(), publish.keys[0].as_str()), ("amq.topic", "t"));
    assert_eq!((publish.kind, publish.persistent, publish.ttl_ms), (PublishKind::Topic, true, Some(4000)));
    assert_eq!(publish.frame.data(), b"hello");
    peer.script.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    assert_eq!(status(&peer.receive_one()), ok("ASYNC_MESSAGE_TO_SERVER_ACK", "10"));

    peer.send("BROADCAST_MESSAGE_TO_SERVER", "11", mesh("t", "x"));
    let (id, _) = peer.request();
    let error = BrokerError::NotFound {
        kind: Kind::Exchange,
        name: Name::from_static("amq.topic"),
        vhost: Name::from_static("/"),
    };
    peer.script.effect(Effect::Reply(id, Err(error.clone())));
    let package = peer.receive_one();
    assert_eq!(status(&package), failed("BROADCAST_MESSAGE_TO_SERVER_ACK", "11"));
    assert_eq!(package.0["desc"], error.to_string());
}

#[test]
fn publish_may_omit_its_body_or_add_members_to_it() {
    let mut peer = Peer::logged_in(Generation::B);
    for (message, data) in [
        (json!({"topic": "t"}), ""),
        (json!({"topic": "t", "properties": {}, "headers": {}, "body": null, "extra": null}), ""),
        (json!({"topic": "t", "body": "x", "extra": 1}), "x"),
    ] {
        peer.send("ASYNC_MESSAGE_TO_SERVER", "1", message);
        let (_, Request::Publish(publish)) = peer.request() else { panic!("no publish") };
        assert_eq!(publish.frame.data(), data.as_bytes());
    }
}

#[test]
fn invalid_publish_error_names_the_value() {
    let mut peer = Peer::logged_in(Generation::B);
    let cases = [
        (json!({}), json!([]), "body"),
        (json!({}), json!({"topic": "t", "content": "x"}), "'content'"),
        (json!({}), json!({"topic": "t", "body": null, "payload": "x"}), "'payload'"),
        (json!({}), json!({"specversion": "1.0", "subject": "t", "data": 1}), "protocoltype=cloudevents"),
        (json!({}), mesh("a.*", "x"), "a.*"),
        (json!({"protocoltype": "openmessage"}), mesh("t", "x"), "'openmessage'"),
        (json!({}), json!({"topic": "t", "properties": {"bodyencoding": "base64"}, "body": "%"}), "base64"),
        (json!({}), json!({"topic": "t", "properties": {"big": "v".repeat(4097)}, "body": ""}), "4097"),
    ];
    for (properties, body, expected) in cases {
        peer.send_as("ASYNC_MESSAGE_TO_SERVER", "1", properties, body);
        let package = peer.receive_one();
        assert_eq!(status(&package), failed("ASYNC_MESSAGE_TO_SERVER_ACK", "1"));
        assert!(package.0["desc"].as_str().unwrap().contains(expected), "{}", package.0["desc"]);
    }
    let many: serde_json::Map<String, Value> = (0..65).map(|n| (format!("p{n}"), json!("v"))).collect();
    peer.send("ASYNC_MESSAGE_TO_SERVER", "1", json!({"topic": "t", "properties": many, "body": ""}));
    assert_eq!(status(&peer.receive_one()), failed("ASYNC_MESSAGE_TO_SERVER_ACK", "1"));
    assert!(peer.requests().is_empty());
}

#[test]
fn clustering_joins_the_group_and_listen_grants_credit() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.send("SUBSCRIBE_REQUEST", "2", topics("t", "CLUSTERING", "ASYNC"));
    let requests = peer.requests();
    let [(define, Request::Define(Define::Group(spec))), (consume, Request::ConsumeGroup(consumer, member))] =
        &requests[..]
    else {
        panic!("{requests:?}")
    };
    assert_eq!((spec.topic.as_str(), spec.name.as_str(), member.group.as_str()), ("t", "g", "g"));
    assert_eq!(spec.dead_letter_topic.as_deref(), Some("t_DLQ"));
    assert_eq!((spec.lease_ms, consumer.prefetch), (Some(30_000), Some(0)));
    let conflict = BrokerError::Inequivalent {
        kind: Kind::Group,
        name: Name::from_static("g"),
        argument: "retry".to_owned(),
        current: "a".to_owned(),
        given: "b".to_owned(),
    };
    peer.script.effect(Effect::Reply(*define, Err(conflict)));
    assert!(peer.received().is_empty(), "an existing group is not an error");
    peer.script.effect(Effect::Reply(*consume, Ok(Reply::Done)));
    assert_eq!(status(&peer.receive_one()), ok("SUBSCRIBE_RESPONSE", "2"));
    peer.send("LISTEN_REQUEST", "3", Value::Null);
    peer.send("LISTEN_REQUEST", "4", Value::Null);
    let responses: Vec<_> = peer.received().iter().map(status).collect();
    assert_eq!(responses, [ok("LISTEN_RESPONSE", "3"), ok("LISTEN_RESPONSE", "4")]);
    assert_eq!(peer.requests().len(), 1, "credit is given once");
    peer.send("SUBSCRIBE_REQUEST", "5", topics("t", "CLUSTERING", "SYNC"));
    assert_eq!(status(&peer.receive_one()), ok("SUBSCRIBE_RESPONSE", "5"));
    assert!(peer.requests().is_empty(), "the subscription already exists");
}

#[test]
fn a_failed_subscribe_reports_the_error_and_cancels_its_other_topics() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.send(
        "SUBSCRIBE_REQUEST",
        "2",
        json!({
            "topicList": [{"topic": "t", "mode": "CLUSTERING", "type": "ASYNC"},
                {"topic": "b", "mode": "BROADCASTING", "type": "ASYNC"}],
        }),
    );
    let error = BrokerError::NotFound {
        kind: Kind::Topic,
        name: Name::from_static("b"),
        vhost: Name::from_static("/"),
    };
    for (id, _) in peer.requests() {
        peer.script.effect(Effect::Reply(id, Ok(Reply::Done)));
    }
    assert!(peer.received().is_empty());
    let consumer = peer.script.subscriptions[0].0;
    peer.script.subscribed(consumer, Err(error.clone()));
    let package = peer.receive_one();
    assert_eq!(status(&package), failed("SUBSCRIBE_RESPONSE", "2"));
    assert_eq!(package.0["desc"], error.to_string());
    assert!(matches!(peer.request().1, Request::Cancel(_)));
}

#[test]
fn a_subscribe_reports_the_limit_that_prevented_creating_its_group() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.send("SUBSCRIBE_REQUEST", "2", topics("t", "CLUSTERING", "ASYNC"));
    let limit = BrokerError::Limit { what: "topics per vhost", max: 4 };
    let missing = BrokerError::NotFound {
        kind: Kind::Topic,
        name: Name::from_static("t"),
        vhost: Name::from_static("/"),
    };
    for ((id, _), error) in peer.requests().into_iter().zip([limit.clone(), missing]) {
        peer.script.effect(Effect::Reply(id, Err(error)));
    }
    let package = peer.receive_one();
    assert_eq!(status(&package), failed("SUBSCRIBE_RESPONSE", "2"));
    assert_eq!(package.0["desc"], limit.to_string());
}

#[test]
fn ack_is_matched_by_sequence() {
    for generation in [Generation::A, Generation::B] {
        let mut peer = listening(generation, "ASYNC");
        let attributes = [("id", "7"), ("emorigin", "meshmessage"), ("subject", "t"), ("k", "v")];
        peer.script.effect(Effect::Delivery(delivery(1, 5, "t", frame(&attributes, b"hi"))));
        let (header, body) = peer.receive_one();
        assert_eq!(header["cmd"], "ASYNC_MESSAGE_TO_CLIENT");
        assert_eq!(header["properties"]["protocoltype"], "eventmeshmessage");
        assert_eq!(body, json!({"topic": "t", "properties": {"k": "v"}, "headers": {}, "body": "hi"}));
        let seq = header["seq"].as_str().unwrap().to_owned();
        peer.send("ASYNC_MESSAGE_TO_CLIENT_ACK", &seq, json!(body.to_string()));
        let (_, Request::Settle(Settle { lease: Lease::Positions(_, seqs), outcome, .. })) = peer.request()
        else {
            panic!("no settlement")
        };
        assert_eq!((seqs, outcome), (vec![Seq(5)], Outcome::Ack));
        peer.send("ASYNC_MESSAGE_TO_CLIENT_ACK", &seq, Value::Null);
        peer.send("ASYNC_MESSAGE_TO_CLIENT_ACK", "nonsense", Value::Null);
        assert!(peer.requests().is_empty(), "duplicate acks are ignored");
    }
}

#[test]
fn oversized_push_is_undeliverable() {
    let mut peer = listening(Generation::B, "ASYNC");
    let attributes = [("emorigin", "meshmessage"), ("subject", "t")];
    let large = vec![b'x'; 4 * 1024 * 1024];
    peer.script.effect(Effect::Delivery(delivery(1, 5, "t", frame(&attributes, &large))));
    assert!(peer.received().is_empty());
    let (_, Request::Settle(settle)) = peer.request() else { panic!("no settlement") };
    assert_eq!(settle.outcome, Outcome::Undeliverable);
}

#[test]
fn unsubscribe_removes_the_named_topics_or_all() {
    let mut peer = listening(Generation::B, "ASYNC");
    peer.send("UNSUBSCRIBE_REQUEST", "5", topics("other", "CLUSTERING", "ASYNC"));
    assert_eq!(status(&peer.receive_one()), ok("UNSUBSCRIBE_RESPONSE", "5"));
    assert!(peer.requests().is_empty());
    peer.send("UNSUBSCRIBE_REQUEST", "6", Value::Null);
    assert_eq!(status(&peer.receive_one()), ok("UNSUBSCRIBE_RESPONSE", "6"));
    assert!(matches!(peer.request().1, Request::Cancel(_)));
    peer.script.effect(Effect::Delivery(delivery(1, 5, "t", frame(&[], b""))));
    let (_, Request::Settle(settle)) = peer.request() else { panic!("no settlement") };
    assert_eq!(settle.outcome, Outcome::Requeue { delay_ms: 0 }, "an in-flight delivery is requeued");
}

/// Starts a call. Returns the publish request's ID, the correlation ID and the reply queue.
fn call(peer: &mut Peer) -> (RequestId, String, String) {
    peer.send("REQUEST_TO_SERVER", "20", mesh("t", "ping"));
    let (id, Request::Mailbox { prefix, .. }) = peer.request() else { panic!("no reply queue") };
    let queue = QueueInfo {
        name: Name::new(&format!("{prefix}1")).unwrap(),
        durable: false,
        exclusive: true,
        auto_delete: true,
        properties: QueueProperties::default(),
        ready: 0,
        unacked: 0,
        bytes: 0,
        consumers: 1,
    };
    peer.script.effect(Effect::Reply(id, Ok(Reply::Queue(queue))));
    let (id, Request::Publish(event)) = peer.request() else { panic!("no request") };
    let attribute = |name: &str| event.frame.attr(name).unwrap().to_owned();
    assert_eq!((attribute("replyto").as_str(), event.ttl_ms), ("eventmesh.reply.1", Some(4000)));
    (id, attribute("emcorrelationid"), attribute("replyto"))
}

#[test]
fn request_reply_round_trips() {
    let mut caller = Peer::logged_in(Generation::B);
    let (id, correlation, reply_to) = call(&mut caller);
    caller.script.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    assert!(caller.received().is_empty());

    let mut responder = listening(Generation::A, "SYNC");
    let attributes = [
        ("emorigin", "meshmessage"),
        ("subject", "t"),
        ("emcorrelationid", &*correlation),
        ("replyto", &*reply_to),
    ];
    responder.script.effect(Effect::Delivery(delivery(1, 1, "t", frame(&attributes, b"ping"))));
    let (header, body) = responder.receive_one();
    assert_eq!(header["cmd"], "REQUEST_TO_CLIENT");
    assert_eq!(body["properties"]["emcorrelationid"], *correlation);
    // Like the SDK, use a new sequence and copy the topic and properties.
    responder.send(
        "RESPONSE_TO_SERVER",
        "77",
        json!({"topic": "t", "properties": body["properties"], "headers": {}, "body": "pong"}),
    );
    let (_, Request::Publish(reply)) = responder.request() else { panic!("no reply") };
    assert_eq!((reply.exchange.as_str(), reply.keys[0].as_str()), ("", &*reply_to));
    assert_eq!(reply.frame.attr("emcorrelationid"), Some(&*correlation));
    responder.send("RESPONSE_TO_SERVER", "78", mesh("t", "again"));
    assert!(responder.requests().is_empty(), "a call is answered once");

    caller.script.effect(Effect::Delivery(delivery(0, 1, "q", reply.frame)));
    let (header, body) = caller.receive_one();
    assert_eq!((header["cmd"].as_str(), header["seq"].as_str()), (Some("RESPONSE_TO_CLIENT"), Some("20")));
    assert_eq!(body["body"], "pong");
    caller.send("RESPONSE_TO_CLIENT_ACK", "20", Value::Null);
    assert!(caller.received().is_empty());
}

#[test]
fn response_does_not_reach_another_caller_with_its_correlation_id() {
    let id = json!({"emcorrelationid": "1"});
    for (has_login, inferred) in [(false, [Some("eve"), Some("ann")]), (true, [None, None])] {
        let mut responder = responder(has_login);
        for (topic, queue) in [("t", "ann"), ("t", "bob"), ("other", "eve")] {
            let attributes = [("subject", topic), ("emcorrelationid", "1"), ("replyto", queue)];
            responder.script.effect(Effect::Delivery(delivery(1, 1, topic, frame(&attributes, b"ping"))));
        }
        responder.received();
        for (topic, properties, expected) in [
            ("t", id.clone(), None),
            ("t", json!({}), None),
            ("t", json!({"emcorrelationid": "1", "replyto": "bob"}), Some("bob")),
            ("t", json!({"emcorrelationid": "1", "replyto": "bob"}), None),
            ("t", json!({"replyto": "bob"}), None),
            ("other", id.clone(), inferred[0]),
            ("replies", id.clone(), inferred[1]),
        ] {
            let response = json!({"topic": topic, "properties": properties, "headers": {}, "body": "pong"});
            responder.send("RESPONSE_TO_SERVER", "77", response);
            if let Some(queue) = expected {
                let (_, Request::Publish(reply)) = responder.request() else { panic!("no reply") };
                assert_eq!(reply.keys[0].as_str(), queue);
            }
            assert!(responder.requests().is_empty(), "{properties}");
        }
    }
}

#[test]
fn response_with_only_a_generated_correlation_id_reaches_its_caller() {
    let (_, correlation, reply_to) = call(&mut Peer::logged_in(Generation::B));
    let mut responder = responder(true);
    for queue in ["eve", &reply_to] {
        let attributes = [("subject", "t"), ("emcorrelationid", &correlation), ("replyto", queue)];
        responder.script.effect(Effect::Delivery(delivery(1, 1, "t", frame(&attributes, b"ping"))));
    }
    let response = json!({"topic": "t", "properties": {"emcorrelationid": correlation}, "body": "pong"});
    responder.send("RESPONSE_TO_SERVER", "77", response);
    let (_, Request::Publish(reply)) = responder.request() else { panic!("no reply") };
    assert_eq!(reply.keys[0].as_str(), reply_to);
}

#[test]
fn response_without_correlation_answers_the_oldest_call_of_its_only_caller() {
    let mut responder = responder(false);
    for correlation in ["c1", "c2"] {
        let attributes = [("subject", "t"), ("emcorrelationid", correlation), ("replyto", "q")];
        responder.script.effect(Effect::Delivery(delivery(1, 1, "t", frame(&attributes, b"ping"))));
    }
    responder.received();
    for correlation in ["c1", "c2"] {
        responder.send("RESPONSE_TO_SERVER", "77", mesh("t", "pong"));
        let (_, Request::Publish(reply)) = responder.request() else { panic!("no reply") };
        assert_eq!(reply.frame.attr("emcorrelationid"), Some(correlation));
    }
}

#[test]
fn unanswered_call_times_out() {
    let mut caller = Peer::logged_in(Generation::B);
    let (id, ..) = call(&mut caller);
    caller.script.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    caller.script.tick(Duration::from_secs(1));
    caller.script.tick(Duration::from_millis(4999));
    assert!(caller.received().is_empty());
    caller.script.tick(Duration::from_secs(5));
    assert_eq!(status(&caller.receive_one()), failed("RESPONSE_TO_CLIENT", "20"));
}

#[test]
fn goodbye_releases_unacked_messages() {
    let mut peer = listening(Generation::B, "ASYNC");
    peer.send("CLIENT_GOODBYE_REQUEST", "30", Value::Null);
    assert_eq!(status(&peer.receive_one()), ok("CLIENT_GOODBYE_RESPONSE", "30"));
    let requests = peer.requests();
    assert!(matches!(requests[0].1, Request::Cancel(_)) && matches!(requests[1].1, Request::Recover(None)));
    assert!(peer.script.closed.is_none(), "the client closes first");
    peer.script.tick(Duration::from_secs(1));
    peer.script.tick(Duration::from_secs(31));
    assert!(peer.script.closed.is_some());
}

#[test]
fn shutdown_sends_goodbye_and_waits_for_pending_requests() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.send("ASYNC_MESSAGE_TO_SERVER", "10", mesh("t", "hello"));
    let (id, _) = peer.request();
    peer.script.drain();
    let (header, _) = peer.receive_one();
    assert_eq!((header["cmd"].as_str(), header["code"].as_i64()), (Some("SERVER_GOODBYE_REQUEST"), Some(0)));
    assert!(header["seq"].is_string());
    assert!(peer.script.closed.is_none());
    peer.script.effect(Effect::Reply(id, Ok(Reply::Published(Published::default()))));
    assert_eq!(status(&peer.receive_one()), ok("ASYNC_MESSAGE_TO_SERVER_ACK", "10"));
    assert!(peer.script.closed.is_some());
}

#[test]
fn idle_timeout_is_reset_by_heartbeats() {
    let mut peer = Peer::logged_in(Generation::B);
    peer.script.tick(Duration::from_secs(1));
    peer.script.tick(Duration::from_secs(100));
    peer.send("HEARTBEAT_REQUEST", "1", Value::Null);
    peer.script.tick(Duration::from_secs(119));
    peer.script.tick(Duration::from_secs(230));
    assert!(peer.script.closed.is_none());
    peer.received();
    peer.script.tick(Duration::from_secs(240));
    assert_eq!(peer.receive_one().0["cmd"], "SERVER_GOODBYE_REQUEST");
    assert!(peer.script.closed.is_some());

    let mut peer = Peer::open(Value::Null);
    peer.script.tick(Duration::from_secs(30));
    assert!(peer.script.failed.is_some());
}

#[test]
fn output_is_independent_of_input_fragmentation() {
    let input: Vec<u8> = [
        ("HELLO_REQUEST", "1", agent("sub", "g")),
        ("SUBSCRIBE_REQUEST", "2", topics("t", "CLUSTERING", "ASYNC")),
        ("LISTEN_REQUEST", "3", Value::Null),
        ("ASYNC_MESSAGE_TO_SERVER", "4", mesh("t", "caf\u{e9}")),
        ("HEARTBEAT_REQUEST", "5", Value::Null),
    ]
    .iter()
    .flat_map(|(command, seq, body)| {
        let header = json!({"cmd": command, "code": 0, "seq": seq, "properties": {}});
        crate::harness::package(Generation::A, &header, body)
    })
    .collect();
    let outcome = |peer: &mut Peer| (peer.received(), format!("{:?}", peer.requests()));
    let mut unsplit = Peer::with(Value::Null, Generation::A, |script| script);
    unsplit.script.feed(&input);
    let expected = outcome(&mut unsplit);
    assert_eq!(expected.0.len(), 3);
    for split in 0..=input.len() {
        let mut peer = Peer::with(Value::Null, Generation::A, |script| script);
        peer.script.feed(&input[..split]);
        peer.script.feed(&input[split..]);
        assert_eq!(outcome(&mut peer), expected, "split at {split}");
    }
    let mut peer = Peer::with(Value::Null, Generation::A, |script| script);
    peer.script.feed_in_pieces(&input, 1);
    assert_eq!(outcome(&mut peer), expected);
}

#[test]
fn invalid_input_closes_with_a_goodbye() {
    for input in [
        b"GET / HTTP/1.1\r\n\r\nxxxxxxx".to_vec(),
        crate::harness::package(Generation::B, &json!({"cmd": "X"}), &Value::Null),
    ] {
        let mut peer = Peer::open(Value::Null);
        peer.script.feed(&input);
        assert!(peer.script.failed.is_some());
        assert_eq!(peer.receive_one().0["cmd"], "SERVER_GOODBYE_REQUEST");
    }
}
