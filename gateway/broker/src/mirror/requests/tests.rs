//! Compares messages with the bytes that release 0.1.4 wrote for them, which a rolling update depends on.

use std::fmt::Debug;

use framegate_frame::{Frame, FrameKind, Limits};

use super::call::{Call, Calls};
use super::encoding::{Field, decode, encode};
use super::message::{PublishResult, ToMirror, ToOwner, UserPages};
use crate::types::connection::{ConnectionCommand, ConnectionOptions};
use crate::types::event::ConnectionEvent;
use crate::types::external::ExternalPosition;
use crate::types::ids::{ConnectionId, ConsumerId, Offset, RequestId, Seq};
use crate::types::job_report::JobReport;
use crate::types::name::Name;
use crate::types::request::{
    Answer, Effect, Lease, Outcome, Publish, PublishKind, Published, Reply, Request, Settle,
};

/// The bytes of `frame()`, for which the tables have an `F`.
const FRAME: &str = "18ef010300000000000001000000010002696400000001316d";

/// Checks the encoding of a message, and returns what those bytes decode to.
#[track_caller]
fn round_trip<T: Field>(message: &T, expected: &str) -> T {
    let bytes = encode(ConnectionId(7), message);
    let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex.concat(), expected.replace('F', FRAME));
    decode(&bytes).expect("malformed message").1
}

/// Compares values that do not implement `PartialEq`.
#[track_caller]
fn assert_same<T: Debug>(decoded: &T, original: &T) {
    assert_eq!(format!("{decoded:?}"), format!("{original:?}"));
}

fn name(text: &'static str) -> Name {
    Name::from_static(text)
}

fn frame() -> Frame {
    Frame::build(FrameKind::Event, [("id", "1")], b"m", &Limits::GATEWAY).expect("invalid frame")
}

#[track_caller]
fn check_requests(requests: &[Request], expected: &str) {
    assert_same(&received(requests, expected).as_slice(), &requests);
}

/// Checks the encoding of requests, and returns them as the owner receives them.
#[track_caller]
fn received(requests: &[Request], expected: &str) -> Vec<Request> {
    let calls = requests.iter().map(|request| Call::new(request.clone()).expect("unsupported request"));
    let message = ToOwner::Submit(Calls((1..).map(RequestId).zip(calls).collect()));
    let ToOwner::Submit(Calls(calls)) = round_trip(&message, expected) else { panic!("{expected}") };
    calls.into_iter().map(|(_, call)| call.into_request(&|_| None).expect("refused")).collect()
}

#[test]
fn publishes_keep_their_encoding() {
    let routed = |exchange| Publish::new(name(exchange), name("k"), frame());
    let queue = || Publish { kind: PublishKind::Queue, ..Publish::new(name(""), name("q"), frame()) };
    let topic = || Publish::to_topic(name("t"), frame());
    let options = Publish {
        refuse_held: true,
        priority: Some(3),
        ttl_ms: Some(4),
        delay_ms: 5,
        delay_by_exchange: true,
        publisher: Some(name("ann")),
        ..topic()
    };
    for (publish, expected) in [
        (routed("x"), "0702010100017801016b00000000000000000000000000F"),
        // A client that names one of these exchanges selects no other kind of publish.
        (routed("amq.ephemeral"), "07020101000d616d712e657068656d6572616c01016b00000000000000000000000000F"),
        (routed("amq.retain"), "07020101000a616d712e72657461696e01016b00000000000000000000000000F"),
        (
            Publish { kind: PublishKind::Routed, ..topic() },
            "070201010009616d712e746f70696301017400000000020001000000000000F",
        ),
        (queue(), "07020101000001017100000100000000000000000000F"),
        (Publish { needs_queue: true, ..queue() }, "07020101000001017100000101000000000000000000F"),
        (topic(), "070201010009616d712e746f70696301017400010000020001000000000000F"),
        (topic().into_ephemeral(), "07020101000d616d712e657068656d6572616c01017400010000020001000000000000F"),
        (topic().into_retained(), "07020101000a616d712e72657461696e01017400010000020001000000000000F"),
        (options, "070201010009616d712e746f70696301017400010000020101010301040501000103616e6eF"),
    ] {
        check_requests(&[Request::Publish(publish)], expected);
    }
    let batch = || [queue(), topic().into_ephemeral()];
    let decoded = received(
        &[Request::Atomic(batch().map(Request::Publish).into())],
        "0702010101020001017100000100000000000000000000F0d616d712e657068656d6572616c01017400010000020001000000000000F",
    );
    // The link cannot ask for the position of a refused part, so the owner always reports it.
    let parts = batch().map(|publish| Request::Publish(Publish { answer: Answer::Part, ..publish }));
    assert_same(&decoded, &vec![Request::Atomic(parts.into())]);
}

#[test]
fn settlements_keep_their_encoding() {
    let settle = |outcome| Settle::new(Lease::Positions(ConsumerId(2), vec![Seq(3)]), outcome);
    let reported = |settle: Settle, report| Request::Settle(Settle { report: Some(report), ..settle });
    let completed = reported(settle(Outcome::Ack).with_reply(), JobReport::Result("42".to_owned()));
    let failed = reported(settle(Outcome::Requeue { delay_ms: 9 }), JobReport::Error("no".to_owned()));
    for (requests, expected) in [
        (vec![Request::Settle(settle(Outcome::Ack))], "0702010107000201030000"),
        (vec![completed], "07020101070002010300010000023432"),
        (
            vec![Request::Settle(settle(Outcome::Reject)), failed, Request::Cancel(ConsumerId(2))],
            "07020301070002010302000207000201030109000306020101026e6f",
        ),
    ] {
        check_requests(&requests, expected);
    }
}

#[test]
fn commands_keep_their_encoding() {
    for (command, expected) in [
        (ConnectionCommand::Report(ConnectionEvent::ChannelOpened(1)), "07030001"),
        (ConnectionCommand::Report(ConnectionEvent::ChannelClosed(1)), "07030101"),
        (ConnectionCommand::Report(ConnectionEvent::ChannelFlow { channel: 1, active: true }), "0703020101"),
        (ConnectionCommand::Report(ConnectionEvent::Failed("why".to_owned())), "07030303776879"),
        (ConnectionCommand::Report(ConnectionEvent::Closing("why".to_owned())), "07030403776879"),
        (ConnectionCommand::Configure(ConnectionOptions::safe_up_to(1, 2)), "0703050102"),
        (ConnectionCommand::Report(ConnectionEvent::EventSkipped { topic: name("t") }), "0703060174"),
        (ConnectionCommand::Configure(ConnectionOptions::ACKS_ON_WRITE), "070307"),
        (ConnectionCommand::Drain, "070308"),
        (ConnectionCommand::NodeLost, "070309"),
    ] {
        let decoded = round_trip(&ToOwner::Command(command.clone()), expected);
        assert!(matches!(decoded, ToOwner::Command(decoded) if decoded == command), "{command:?}");
    }
}

#[test]
fn results_of_publishes_keep_their_encoding() {
    let stored = || Published {
        queues: 1,
        offset: Some(Offset(4)),
        cursor: "a.0:10".parse().ok(),
        routed: true,
        ..Published::default()
    };
    let queued = || Published { offset: None, ..stored() };
    let external = || Published { position: Some(ExternalPosition::new(2, 5)), ..queued() };
    for (reply, expected) in [
        (None, "070601010000"),
        (Some(Reply::Published(stored())), "07060101010001010104010a24000100"),
        (Some(Reply::Published(external())), "070601010100010100010a24000101010205"),
        (Some(Reply::Atomic(vec![stored(), queued()])), "0706010101000202010104010a2400010100010a24000100"),
        (
            Some(Reply::Atomic(vec![stored(), external()])),
            "0706010101000202010104010a2400010100010a2400010200010205",
        ),
    ] {
        let reply = reply.map(Ok);
        let result = PublishResult { id: RequestId(1), reply: reply.clone() };
        let ToMirror::Results(decoded) = round_trip(&ToMirror::Results(vec![result]), expected) else {
            panic!("{expected}")
        };
        assert_same(&decoded[0].reply, &reply);
    }
    let effects = || vec![Effect::Reply(RequestId(1), Ok(Reply::Published(stored())))];
    let message = ToMirror::Effects(effects(), UserPages(Vec::new()), super::message::LostStarts::default());
    let ToMirror::Effects(decoded, ..) = round_trip(&message, "07020100010001010104010a24000100") else {
        panic!("expected effects")
    };
    assert_same(&decoded, &effects());
}
