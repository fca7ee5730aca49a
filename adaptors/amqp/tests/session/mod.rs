//! Tests the session against a scripted broker, without sockets.

mod memory;
mod method_ids;
mod ordering;
mod qos;

use framegate_adaptor_api::compliance::{self, Random, Transcripts};
use framegate_adaptor_api::internal::protocols;
use framegate_adaptor_api::session::{Serve, Subscribed};
use framegate_adaptor_api::testing::{SessionScript, session_context};
use framegate_amqp as _;
use framegate_broker::{
    BrokerError, ConnectionEvent, ConnectionOptions, Consume, Credit, Cursor, Define, Delivery, Effect,
    Envelope, FailureScope, FeedEvent, FeedItem, Keys, Name, Offset, Origin, Outcome, Position, Query,
    QueueInfo, Reply, Request, RequestId, Seq, SettleVerb, TopicId, TopicInfo,
};
use framegate_frame::{Frame, FrameKind, Limits};

use self::method_ids::*;

const VECTORS: &str = include_str!("../../../../tests/vectors/amqp/pika-rabbitmq.json");

/// Returns the client's frames for each captured connection.
fn captured() -> Vec<Vec<Vec<u8>>> {
    let file: serde_json::Value = serde_json::from_str(VECTORS).expect("valid JSON");
    let mut connections: Vec<Vec<Vec<u8>>> = Vec::new();
    for vector in file["vectors"].as_array().expect("an array of vectors") {
        if vector["direction"] != "client-to-server" {
            continue;
        }
        let hex = vector["hex"].as_str().expect("valid hex");
        let octet = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("valid hex");
        let frame: Vec<u8> = (0..hex.len()).step_by(2).map(octet).collect();
        if frame.starts_with(b"AMQP") {
            connections.push(Vec::new());
        }
        connections.last_mut().expect("a connection").push(frame);
    }
    connections
}

fn method(channel: u16, (class, number): MethodId, arguments: &[u8]) -> Vec<u8> {
    let payload = [&class.to_be_bytes()[..], &number.to_be_bytes(), arguments].concat();
    frame(1, channel, &payload)
}

fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).expect("value fits").to_be_bytes();
    [&[kind][..], &channel.to_be_bytes(), &size, payload, &[0xCE]].concat()
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a valid name")
}

fn queue_info(name: &Name) -> QueueInfo {
    QueueInfo {
        name: if name.is_empty() { Name::from_static("amq.gen-test") } else { name.clone() },
        durable: true,
        exclusive: false,
        auto_delete: false,
        properties: Default::default(),
        ready: 3,
        unacked: 0,
        bytes: 0,
        consumers: 1,
    }
}

/// Replies like a broker in which every queue except `nosuch` exists and fetches return nothing.
fn broker_reply(id: RequestId, request: &Request) -> Vec<Effect> {
    let queue = |name: &Name| Ok(Reply::Queue(queue_info(name)));
    let result = match request {
        Request::Publish(publish) if publish.answer == framegate_broker::Answer::Cumulative => {
            return vec![Effect::Confirmed { upto: id }];
        }
        Request::Publish(_) | Request::Settle(_) | Request::Report(_) | Request::Configure(_) => {
            return Vec::new();
        }
        Request::Define(Define::Queue(spec)) => queue(&spec.name),
        Request::Define(Define::QueuePassive(name)) if name == "nosuch" => {
            let vhost = Name::from_static("/");
            Err(BrokerError::NotFound { kind: framegate_broker::Kind::Queue, name: name.clone(), vhost })
        }
        Request::Define(Define::QueuePassive(name)) => queue(name),
        Request::Mailbox { prefix, .. } => queue(&name(&format!("{prefix}test"))),
        Request::Define(Define::Purge(_) | Define::DeleteQueue { .. }) => Ok(Reply::Removed { messages: 2 }),
        Request::Fetch(_) => Ok(Reply::Fetched { messages: Vec::new(), remaining: 0 }),
        _ => Ok(Reply::Done),
    };
    vec![Effect::Reply(id, result)]
}

fn script() -> SessionScript {
    script_answering(broker_reply)
}

fn script_answering(
    answer: impl FnMut(RequestId, &Request) -> Vec<Effect> + Send + 'static,
) -> SessionScript {
    let protocols = protocols().expect("the protocol is registered");
    let mount = &protocols.iter().find(|p| p.name == "amqp").expect("the protocol is registered").mounts[0];
    let Serve::Stream(open) = mount.serve else { panic!("expected a stream") };
    let context = session_context("amqp", serde_json::Value::Null).expect("a valid registry");
    let mut script = SessionScript::new(open(&context)).answering(answer);
    script.open();
    script
}

fn queue_not_found(name: &Name) -> BrokerError {
    let kind = framegate_broker::Kind::Queue;
    let vhost = Name::from_static("/");
    BrokerError::NotFound { kind, name: name.clone(), vhost }
}

/// A topic with one event.
fn topic(name: &Name) -> TopicInfo {
    TopicInfo {
        name: name.clone(),
        first: Offset(0),
        next: Offset(1),
        bytes: 5,
        subscribers: 0,
        age_ms_max: 0,
        bytes_max: 0,
        arguments: serde_json::Map::new(),
    }
}

/// Opens a connection and channel 1.
fn opened() -> SessionScript {
    let mut script = script();
    open_channel(&mut script);
    script
}

fn open_channel(script: &mut SessionScript) {
    script.feed(b"AMQP\x00\x00\x09\x01");
    let response = b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US";
    script.feed(&method(0, CONNECTION_START_OK, response));
    script.feed(&method(0, CONNECTION_TUNE_OK, &[7, 255, 0, 2, 0, 0, 0, 0]));
    script.feed(&method(0, CONNECTION_OPEN, b"\x01/\x00\x00"));
    script.feed(&method(1, CHANNEL_OPEN, b"\0"));
    script.take_output();
}

/// Returns the channel and id of every method in the output.
fn methods(output: &[u8]) -> Vec<(u16, MethodId)> {
    let mut ids = Vec::new();
    let mut rest = output;
    while let [kind, c0, c1, s0, s1, s2, s3, payload @ ..] = rest {
        let size = u32::from_be_bytes([*s0, *s1, *s2, *s3]) as usize;
        if *kind == 1 {
            let number = |at: usize| u16::from_be_bytes([payload[at], payload[at + 1]]);
            ids.push((u16::from_be_bytes([*c0, *c1]), (number(0), number(2))));
        }
        rest = &payload[size + 1..];
    }
    ids
}

fn delivery(consumer: u32, seq: u64) -> Effect {
    let frame = Frame::build(FrameKind::Event, [], b"hello", &Limits::GATEWAY).expect("a valid frame");
    let envelope = Envelope { keys: Keys::from_iter([name("q")]), ..Envelope::default() };
    Effect::Delivery(Delivery {
        consumer: framegate_broker::ConsumerId(consumer),
        position: Position::Queue(Seq(seq)),
        token: None,
        attempt: 1,
        redelivered: false,
        envelope,
        frame,
        origin: Origin { vhost: name("/"), name: name("q"), id: 1, seq },
    })
}

fn consume(tag: &str) -> Vec<u8> {
    let tag = [&[u8::try_from(tag.len()).expect("value fits")], tag.as_bytes()].concat();
    method(1, BASIC_CONSUME, &[&b"\0\0\x01q"[..], &tag, &[0, 0, 0, 0, 0]].concat())
}

#[test]
fn output_does_not_depend_on_input_fragmentation() {
    // Generated consumer tags are random, so `basic.consume` is omitted.
    let inputs: Vec<Vec<u8>> = captured()
        .iter()
        .map(|frames| {
            let is_deterministic = |f: &&Vec<u8>| f[0] != 1 || f[7..11] != [0, 60, 0, 20];
            frames.iter().filter(is_deterministic).flatten().copied().collect()
        })
        .collect();
    assert!(inputs.len() >= 3);
    let protocols: Vec<_> =
        protocols().expect("the protocol is registered").into_iter().filter(|p| p.name == "amqp").collect();
    let inputs = inputs.into_iter().map(|input: Vec<u8>| input.into_iter().take(1500).collect()).collect();
    compliance::check_sessions(&protocols, &[Transcripts::new("amqp", inputs)]).assert();
}

#[test]
fn replies_follow_request_order() {
    let mut script = opened();
    let declare = method(1, QUEUE_DECLARE, b"\0\0\x01q\x02\0\0\0\0");
    let qos = method(1, BASIC_QOS, &[0, 0, 0, 0, 0, 5, 0]);
    let purge = method(1, QUEUE_PURGE, b"\0\0\x01q\0");
    script.feed(&[declare, qos, consume("t"), purge].concat());
    let replies = methods(&script.take_output());
    assert_eq!(
        replies,
        [(1, QUEUE_DECLARE_OK), (1, BASIC_QOS_OK), (1, BASIC_CONSUME_OK), (1, QUEUE_PURGE_OK)]
    );
}

#[test]
fn empty_queue_name_waits_for_the_generated_name() {
    let mut script = opened();
    let declare = method(1, QUEUE_DECLARE, b"\0\0\0\x04\0\0\0\0");
    let bind = method(1, QUEUE_BIND, b"\0\0\0\x0aamq.direct\0\0\0\0\0\0");
    script.feed(&[declare, bind].concat());
    assert_eq!(methods(&script.take_output()), [(1, QUEUE_DECLARE_OK), (1, QUEUE_BIND_OK)]);
    let bound = script.take_requests().pop().expect("a request").1;
    let Request::Define(Define::Bind(binding)) = bound else { panic!("{bound:?}") };
    assert_eq!(binding.key, "amq.gen-test", "the routing key should default to the queue name");
}

#[test]
fn acks_in_one_read_are_batched() {
    let mut script = opened();
    script.feed(&[method(1, CONFIRM_SELECT, b"\0"), consume("t")].concat());
    script.take_output();
    script.take_requests();
    for seq in 1..=3 {
        script.effect(delivery(1, seq));
    }
    assert_eq!(methods(&script.take_output()), [(1, BASIC_DELIVER); 3]);
    let ack = |tag: u8| method(1, BASIC_ACK, &[0, 0, 0, 0, 0, 0, 0, tag, 0]);
    script.feed(&[ack(1), ack(2), ack(3)].concat());
    let requests = script.take_requests();
    assert_eq!(requests.len(), 1, "{requests:?}");
    script.feed(&ack(3));
    assert_eq!(methods(&script.take_output()), [(1, CHANNEL_CLOSE)], "a second ack is an error");
}

#[test]
fn channel_events_and_settle_verbs_are_reported() {
    let mut script = opened();
    let opening: Vec<_> = script.take_requests().into_iter().map(|(_, request)| request).collect();
    let expected = ConnectionOptions::closing(FailureScope::Channel { mask: 0xffff });
    assert!(
        matches!(opening[..], [Request::Configure(options), Request::Report(ConnectionEvent::ChannelOpened(1))] if options == expected),
        "{opening:?}"
    );
    script.feed(&consume("t"));
    for seq in 1..=3 {
        script.effect(delivery(1, seq));
    }
    script.take_requests();
    let tag = |number: u8| [0, 0, 0, 0, 0, 0, 0, number];
    let nack = method(1, BASIC_NACK, &[&tag(1)[..], &[0]].concat());
    let reject = method(1, BASIC_REJECT, &[&tag(2)[..], &[0]].concat());
    let requeue = method(1, BASIC_REJECT, &[&tag(3)[..], &[1]].concat());
    let close = method(1, CHANNEL_CLOSE, b"\0\xc8\0\0\0\0\0");
    script.feed(&[nack, reject, requeue, close].concat());
    let requests: Vec<Request> = script.take_requests().into_iter().map(|(_, request)| request).collect();
    let settlement = |request: &Request| match request {
        Request::Settle(settle) => {
            settle.details.map(|details| (details.word, settle.outcome, details.channel))
        }
        _ => None,
    };
    let requeued = Outcome::Requeue { delay_ms: 0 };
    assert_eq!(
        requests.iter().filter_map(settlement).collect::<Vec<_>>(),
        [
            (SettleVerb::Nack, Outcome::Reject, Some(1)),
            (SettleVerb::Reject, Outcome::Reject, Some(1)),
            (SettleVerb::Reject, requeued, Some(1))
        ]
    );
    assert!(
        matches!(requests.last(), Some(Request::Report(ConnectionEvent::ChannelClosed(1)))),
        "{requests:?}"
    );
}

#[test]
fn a_body_is_split_at_the_negotiated_frame_size() {
    let mut script = opened();
    script.feed(&consume("t"));
    script.take_output();
    let Effect::Delivery(mut large) = delivery(1, 1) else { panic!("expected a delivery") };
    large.frame =
        Frame::build(FrameKind::Event, [], &vec![7; 300_000], &Limits::GATEWAY).expect("a valid frame");
    script.effect(Effect::Delivery(large));
    let output = script.take_output();
    let mut sizes = Vec::new();
    let mut rest = output.as_slice();
    while let [kind, _, _, s0, s1, s2, s3, payload @ ..] = rest {
        let size = u32::from_be_bytes([*s0, *s1, *s2, *s3]) as usize;
        if *kind == 3 {
            sizes.push(size);
        }
        rest = &payload[size + 1..];
    }
    assert_eq!(sizes, [131_064, 131_064, 300_000 - 2 * 131_064]);
}

#[test]
fn heartbeats_are_sent_and_a_silent_peer_times_out() {
    use std::time::Duration;
    let mut script = script();
    script.feed(b"AMQP\x00\x00\x09\x01");
    script.feed(&method(0, CONNECTION_START_OK, b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"));
    script.feed(&method(0, CONNECTION_TUNE_OK, &[7, 255, 0, 2, 0, 0, 0, 10]));
    script.feed(&method(0, CONNECTION_OPEN, b"\x01/\x00\x00"));
    script.take_output();
    let mut now = Duration::ZERO;
    for _ in 0..100 {
        let Some(wait) = script.tick(now) else { break };
        now += wait.max(Duration::from_millis(10));
    }
    assert!(script.has_ended(), "still open after {now:?}");
    assert!(now >= Duration::from_secs(20) && now <= Duration::from_secs(35), "{now:?}");
    assert!(script.take_output().starts_with(&[8, 0, 0, 0, 0, 0, 0, 0xCE]));
}

#[test]
fn paused_client_does_not_time_out() {
    use std::time::Duration;
    let mut script = script();
    script.feed(b"AMQP\x00\x00\x09\x01");
    script.feed(&method(0, CONNECTION_START_OK, b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US"));
    script.feed(&method(0, CONNECTION_TUNE_OK, &[7, 255, 0, 2, 0, 0, 0, 10]));
    script.feed(&method(0, CONNECTION_OPEN, b"\x01/\x00\x00"));
    script.effect(Effect::Blocked(true));
    for second in 0..200 {
        script.tick(Duration::from_secs(second));
    }
    assert!(!script.has_ended(), "a blocked client must not time out");
    script.effect(Effect::Blocked(false));
    for second in 200..400 {
        script.session().unread();
        script.tick(Duration::from_secs(second));
    }
    assert!(!script.has_ended(), "a client must not time out while reading is paused");
    for second in 400..440 {
        script.tick(Duration::from_secs(second));
    }
    assert!(script.has_ended(), "silence counts once reading resumes");
}

#[test]
fn reopened_channel_reuses_its_prefetch_pool() {
    let mut script = opened();
    let qos = |channel| method(channel, BASIC_QOS, &[0, 0, 0, 0, 0, 5, 1]);
    script.feed(&[method(2, CHANNEL_OPEN, b"\0"), qos(1), qos(2)].concat());
    script.feed(&method(1, CHANNEL_CLOSE, b"\0\xc8\0\0\0\0\0"));
    script.feed(&[method(1, CHANNEL_OPEN, b"\0"), qos(1)].concat());
    let pools: Vec<u32> = script
        .take_requests()
        .iter()
        .filter_map(|(_, request)| match request {
            Request::Credit(Credit::Pool(pool, Some(5))) => Some(pool.0),
            _ => None,
        })
        .collect();
    assert_eq!(pools.len(), 3);
    assert!(pools[0] == pools[2] && pools[0] != pools[1], "{pools:?}");
}

/// A publish of 4 MiB on a channel.
fn large_publish(channel: u16) -> Vec<u8> {
    let bytes = 4 << 20;
    let header = frame(2, channel, &[&[0, 60, 0, 0][..], &(bytes as u64).to_be_bytes(), &[0, 0]].concat());
    let mut input = [method(channel, BASIC_PUBLISH, b"\0\0\0\x01q\0"), header].concat();
    for fragment in vec![7; bytes].chunks(131_064) {
        input.extend(frame(3, channel, fragment));
    }
    input
}

#[test]
fn transaction_limit_spans_all_channels() {
    let mut script = opened();
    script.feed(
        &[method(1, TX_SELECT, b""), method(2, CHANNEL_OPEN, b"\0"), method(2, TX_SELECT, b"")].concat(),
    );
    for _ in 0..7 {
        script.feed(&large_publish(1));
    }
    script.feed(&method(1, TX_COMMIT, b""));
    assert_eq!(methods(&script.take_output()).last(), Some(&(1, TX_COMMIT_OK)), "committed");
    for _ in 0..4 {
        script.feed(&[large_publish(1), large_publish(2)].concat());
    }
    let closed = methods(&script.take_output());
    assert_eq!(closed, [(0, CONNECTION_CLOSE)], "32 MiB plus frame overhead exceeds the limit");
}

#[test]
fn transaction_rejects_a_duplicate_ack() {
    let mut script = opened();
    script.feed(&[method(1, TX_SELECT, b""), consume("t")].concat());
    for seq in 1..=4 {
        script.effect(delivery(1, seq));
    }
    script.take_output();
    let ack = |tag: u8, multiple: u8| method(1, BASIC_ACK, &[0, 0, 0, 0, 0, 0, 0, tag, multiple]);
    script.feed(&[ack(2, 1), ack(4, 0), ack(3, 0)].concat());
    assert_eq!(methods(&script.take_output()), []);
    script.feed(&method(1, TX_COMMIT, b""));
    let committed = script.take_requests().pop().expect("a request").1;
    let Request::Atomic(parts) = committed else { panic!("{committed:?}") };
    assert_eq!(parts.len(), 3);
    script.take_output();
    for seq in 5..=6 {
        script.effect(delivery(1, seq));
    }
    script.take_output();
    script.feed(&[ack(6, 1), ack(5, 0)].concat());
    assert_eq!(
        methods(&script.take_output()),
        [(1, CHANNEL_CLOSE)],
        "the multiple ack already covers this tag"
    );
}

#[test]
fn transaction_settles_stream_deliveries_locally() {
    let mut script = script_answering(move |id, request| {
        let result = match request {
            Request::Define(Define::QueuePassive(name)) => Err(queue_not_found(name)),
            Request::Consume(consume) => Err(queue_not_found(&consume.queue)),
            Request::Query(Query::Topic(name)) => Ok(Reply::Topic(topic(name))),
            _ => return broker_reply(id, request),
        };
        vec![Effect::Reply(id, result)]
    });
    open_channel(&mut script);
    let qos = method(1, BASIC_QOS, &[0, 0, 0, 0, 0, 1, 0]);
    script.feed(&[method(1, TX_SELECT, b""), qos, consume("t")].concat());
    let consumer = script.subscriptions.first().expect("a subscription").0;
    let cursor: Cursor = "1.0:1".parse().expect("a valid cursor");
    script.subscribed(consumer, Ok(Subscribed { cursor, exact: true }));
    let Effect::Delivery(Delivery { envelope, frame, origin, .. }) = delivery(1, 1) else {
        panic!("expected a delivery")
    };
    let event = FeedEvent::new(name("q"), Some((TopicId(1), Offset(0))), cursor, envelope, frame, origin);
    assert!(!script.item(consumer, &FeedItem::Event(event.into())), "the prefetch is used up");
    script.take_output();
    script.feed(&[method(1, BASIC_ACK, &[0, 0, 0, 0, 0, 0, 0, 1, 0]), method(1, TX_COMMIT, b"")].concat());
    assert_eq!(methods(&script.take_output()), [(1, TX_COMMIT_OK)]);
    assert_eq!(script.resumed, [consumer], "the commit restores credit");
    let is_commit = |(_, request): &(RequestId, Request)| matches!(request, Request::Atomic(_));
    assert!(!script.take_requests().iter().any(is_commit), "stream acks must not reach the broker");

    let cursor: Cursor = "1.0:1".parse().expect("a valid cursor");
    let Effect::Delivery(Delivery { envelope, frame, origin, .. }) = delivery(1, 2) else {
        panic!("expected a delivery")
    };
    let event = FeedEvent::new(name("q"), Some((TopicId(1), Offset(1))), cursor, envelope, frame, origin);
    script.item(consumer, &FeedItem::Event(event.into()));
    script.feed(&method(1, BASIC_CANCEL, b"\x01t\0"));
    script.take_output();
    script.feed(&[method(1, BASIC_ACK, &[0, 0, 0, 0, 0, 0, 0, 2, 0]), method(1, TX_COMMIT, b"")].concat());
    assert_eq!(methods(&script.take_output()), [(1, TX_COMMIT_OK)], "the ack is valid after the cancel");
    assert!(!script.take_requests().iter().any(is_commit), "stream acks must not reach the broker");
    script.feed(&method(1, BASIC_ACK, &[0, 0, 0, 0, 0, 0, 0, 2, 0]));
    assert_eq!(methods(&script.take_output()), [(1, CHANNEL_CLOSE)], "a second ack is an error");
}

#[test]
fn channel_error_during_stream_start_resumes_reading() {
    let mut script = script_answering(move |id, request| match request {
        Request::Define(Define::QueuePassive(name)) | Request::Consume(Consume { queue: name, .. }) => {
            vec![Effect::Reply(id, Err(queue_not_found(name)))]
        }
        // The test sends these replies itself.
        Request::Query(_) | Request::Define(Define::Bind(_)) => Vec::new(),
        _ => broker_reply(id, request),
    });
    open_channel(&mut script);
    script.feed(&[method(1, BASIC_QOS, &[0, 0, 0, 0, 0, 1, 0]), consume("t")].concat());
    script.feed(&method(1, QUEUE_BIND, b"\0\0\x01q\x01x\0\0\0\0\0\0"));
    let requests = script.take_requests();
    let id = |predicate: fn(&Request) -> bool| {
        requests.iter().find(|(_, request)| predicate(request)).expect("a request").0
    };
    let lookup = id(|request| matches!(request, Request::Query(_)));
    let bind = id(|request| matches!(request, Request::Define(Define::Bind(_))));
    script.take_output();
    script.effect(Effect::Reply(lookup, Ok(Reply::Topic(topic(&name("q"))))));
    script.effect(Effect::Reply(bind, Err(queue_not_found(&name("q")))));
    assert_eq!(methods(&script.take_output()), [(1, CHANNEL_CLOSE)]);
    assert_eq!(script.unsubscribed.len(), 1);
    script.feed(&[method(1, CHANNEL_CLOSE_OK, b""), method(1, CHANNEL_OPEN, b"\0")].concat());
    assert_eq!(methods(&script.take_output()), [(1, CHANNEL_OPEN_OK)], "reading resumes");
}

#[test]
fn ack_timeout_closes_the_channel() {
    use std::time::Duration;
    let mut script = opened();
    script.feed(&consume("t"));
    script.effect(delivery(1, 1));
    script.take_output();
    for minute in 0..30 {
        script.tick(Duration::from_secs(60 * minute));
        assert_eq!(methods(&script.take_output()), [], "{minute}");
    }
    script.tick(Duration::from_secs(60 * 30));
    let output = script.take_output();
    assert_eq!(methods(&output), [(1, CHANNEL_CLOSE)]);
    let text = String::from_utf8_lossy(&output).into_owned();
    assert!(
        text.contains("acknowledgement on channel 1 timed out. Timeout value used: 1800000 ms"),
        "{text}"
    );
}

#[test]
fn shutdown_sends_close_and_waits_for_close_ok() {
    let mut script = opened();
    script.drain();
    assert_eq!(methods(&script.take_output()), [(0, CONNECTION_CLOSE)]);
    assert!(!script.has_ended());
    script.feed(&method(0, CONNECTION_CLOSE_OK, b""));
    assert!(script.has_ended());
}

#[test]
fn shutdown_waits_longer_after_a_no_ack_delivery() {
    use std::time::Duration;
    let no_ack = method(1, BASIC_CONSUME, b"\0\0\x01q\x01t\x02\0\0\0\0");
    for (request, is_delivered, seconds) in
        [(&consume("t"), true, 1), (&no_ack, false, 1), (&no_ack, true, 7)]
    {
        let mut script = opened();
        script.feed(request);
        if is_delivered {
            script.effect(delivery(1, 1));
        }
        script.drain();
        for second in 0..=seconds {
            script.tick(Duration::from_secs(second));
            assert_eq!(script.has_ended(), second == seconds, "after {second} of {seconds} s");
        }
    }
}

#[test]
fn valid_frames_in_any_order_never_panic() {
    let frames: Vec<Vec<u8>> = captured().concat();
    let mut random = Random::new(23);
    let mut requests = 0;
    for _ in 0..300 {
        let mut script = opened();
        script.requests.clear();
        for step in 0..60 {
            let mut input = frames[random.below(frames.len())].clone();
            if random.below(20) == 0 {
                let at = random.below(input.len());
                input[at] = random.bytes(1)[0];
            }
            script.feed(&input);
            if random.below(4) == 0 {
                script.effect(delivery(u32::try_from(random.below(4)).expect("value fits"), step));
            }
            if random.below(30) == 0 {
                script.effect(Effect::Blocked(random.below(2) == 0));
            }
            if script.has_ended() {
                break;
            }
        }
        assert!(!script.asked_before_login);
        requests += script.requests.len();
    }
    assert!(requests > 30, "only {requests} requests reached the broker");
}

#[test]
fn incomplete_content_is_charged_to_the_budget() {
    let mut script = opened();
    let publish = method(1, BASIC_PUBLISH, b"\0\0\0\x01q\0");
    let header = frame(2, 1, &[&[0, 60, 0, 0][..], &(64_u64 << 20).to_be_bytes(), &[0, 0]].concat());
    script.feed(&[publish, header].concat());
    let announced = script.session().unfinished_bytes();
    assert!(announced > 0 && announced < 80 * 1024, "{announced}");
    script.feed(&method(0, CONNECTION_CLOSE, b"\0\xc8\0\0\0\0\0"));
    assert!(script.has_ended());
}

#[test]
fn queue_argument_overrides_the_ack_timeout() {
    use std::time::Duration;
    let mut script = script_answering(|id, request| match request {
        Request::Define(Define::QueuePassive(name)) => {
            let timeout = (Name::from_static("x-consumer-timeout"), "120000".to_owned());
            let properties =
                framegate_broker::QueueProperties { arguments: vec![timeout], ..Default::default() };
            let info = QueueInfo { properties, ..queue_info(name) };
            vec![Effect::Reply(id, Ok(Reply::Queue(info)))]
        }
        _ => broker_reply(id, request),
    });
    open_channel(&mut script);
    script.feed(&consume("t"));
    script.effect(delivery(1, 1));
    script.take_output();
    for minute in 0..2 {
        script.tick(Duration::from_secs(60 * minute));
        assert_eq!(methods(&script.take_output()), [], "{minute}");
    }
    script.tick(Duration::from_secs(120));
    let output = script.take_output();
    assert_eq!(methods(&output), [(1, CHANNEL_CLOSE)]);
    assert!(String::from_utf8_lossy(&output).contains("Timeout value used: 120000 ms"));
}
