//! Replays captured client sessions and compares every reply with RabbitMQ's, byte for byte.
//!
//! Generated names, timestamps and server properties are normalized. `DIFFERENCES` lists the intended
//! deviations.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use harness::amqp_spec::*;
use harness::peers::amqp::{Amqp, Field, args};
use harness::{Gateway, wait_until};
use serde_json::Value;

const PIKA: &str = include_str!("../../vectors/amqp/pika-rabbitmq.json");
const AMQPLIB: &str = include_str!("../../vectors/amqp/amqplib-rabbitmq.json");

/// How a reply deviates from RabbitMQ's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Difference {
    /// The frame is not sent.
    Missing,
    /// The frame is swapped with the next one.
    Reordered,
    /// The frame has different content.
    Changed,
}
use Difference::{Changed, Missing, Reordered};

const LAST_DEATH: &str = "RabbitMQ 3.13 added x-last-death-*, and header order is irrelevant";

/// The name of a captured frame, its deviation and the reason.
#[rustfmt::skip]
const DIFFERENCES: &[(&str, Difference, &str)] = &[
    ("server-cancel.06.Queue.DeleteOk", Reordered, "frames on different channels are unordered"),
    ("confirm-reject-publish.10.Basic.Nack", Changed, "`multiple` is set only for more than one tag"),
    ("dead-letter-rejected-received.03.content-header", Changed, LAST_DEATH),
    ("dead-letter-expired-received.03.content-header", Changed, LAST_DEATH),
    ("dead-letter-two-entries.03.content-header", Changed, "a published x-death header is not continued, as in 4.0"),
    ("dead-letter-maxlen.03.content-header", Changed, LAST_DEATH),
    ("blocked.06.Connection.Blocked", Missing, "an operator lowered RabbitMQ's memory limit; the replay does not"),
    ("unblocked.01.Connection.Unblocked", Missing, "the connection was never blocked"),
];

/// The capture omits the close of channel 1 before these frames.
const LEFT_OPEN: [&str; 2] = ["quorum.01.Channel.Open", "blocked.01.Channel.Open"];
const CLOSE_CHANNEL_1: &[u8] =
    b"\x01\x00\x01\x00\x00\x00\x0b\x00\x14\x00\x28\x00\xc8\x00\x00\x00\x00\x00\xce";

struct CapturedFrame {
    name: String,
    is_client: bool,
    bytes: Vec<u8>,
}

fn parse_connections(file: &str) -> Vec<Vec<CapturedFrame>> {
    let file: Value = serde_json::from_str(file).expect("valid JSON");
    let mut connections: Vec<Vec<CapturedFrame>> = Vec::new();
    let mut last_connection = 0;
    for vector in file["vectors"].as_array().expect("vectors") {
        let hex = vector["hex"].as_str().expect("valid hex");
        let octet = |index: usize| u8::from_str_radix(&hex[index..index + 2], 16).expect("valid hex");
        let bytes = (0..hex.len()).step_by(2).map(octet).collect();
        let number = vector["connection"].as_u64().expect("a number");
        if number != last_connection {
            connections.push(Vec::new());
            last_connection = number;
        }
        let name = vector["name"].as_str().expect("name").to_owned();
        let is_client = vector["direction"] == "client-to-server";
        connections.last_mut().expect("at least one connection").push(CapturedFrame {
            name,
            is_client,
            bytes,
        });
    }
    connections
}

/// Maps RabbitMQ's generated names to this server's.
struct NameMap(Vec<(Vec<u8>, Vec<u8>)>);

impl NameMap {
    /// Replaces all known names in `frame` and updates its length.
    fn translate(&self, frame: &[u8]) -> Vec<u8> {
        let mut frame = frame.to_vec();
        for (captured, actual) in &self.0 {
            let expected =
                [&[u8::try_from(captured.len()).expect("length fits its prefix")], captured.as_slice()]
                    .concat();
            while let Some(index) = frame.windows(expected.len()).position(|w| w == expected) {
                let replacement =
                    [&[u8::try_from(actual.len()).expect("length fits its prefix")], actual.as_slice()]
                        .concat();
                frame.splice(index..index + expected.len(), replacement);
            }
        }
        if frame.len() >= 8 && !frame.starts_with(b"AMQP") {
            let size = u32::try_from(frame.len() - 8).expect("length fits in u32").to_be_bytes();
            frame[3..7].copy_from_slice(&size);
        }
        frame
    }

    /// Records the names that start with `prefix` in two corresponding frames.
    fn learn(&mut self, captured: &[u8], actual: &[u8], prefix: &[u8]) {
        if let (Some(captured), Some(actual)) =
            (generated_name(captured, prefix), generated_name(actual, prefix))
            && self.0.iter().all(|(known, _)| *known != captured)
        {
            self.0.push((captured, actual));
        }
    }
}

/// Finds a short string that starts with `prefix` and is longer than it.
fn generated_name(frame: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    let index = frame.windows(prefix.len()).position(|w| w == prefix)?;
    let length = usize::from(*frame.get(index.checked_sub(1)?)?);
    frame.get(index..index + length).filter(|name| name.len() > prefix.len()).map(<[u8]>::to_vec)
}

/// Class and method of a method frame.
fn method_id(frame: &[u8]) -> Option<MethodId> {
    let number = |index: usize| u16::from_be_bytes([frame[index], frame[index + 1]]);
    (frame[0] == FRAME_METHOD).then(|| (number(7), number(9)))
}

/// Removes server properties and dead-letter timestamps from a frame.
fn normalize(frame: &[u8]) -> Vec<u8> {
    let mut frame = frame.to_vec();
    if method_id(&frame) == Some(CONNECTION_START) {
        frame.truncate(11);
        frame[3..7].fill(0);
    }
    let mut from = 0;
    while let Some(index) = frame[from..].windows(6).position(|w| w == b"\x04timeT") {
        from += index + 14;
        frame[from - 8..from].fill(0);
    }
    frame
}

fn read_frame(socket: &mut TcpStream) -> Option<Vec<u8>> {
    let mut head = vec![0; 8];
    socket.read_exact(&mut head).ok()?;
    if head.starts_with(b"AMQP") {
        return Some(head);
    }
    let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    let mut rest = vec![0; size];
    socket.read_exact(&mut rest).ok()?;
    head.extend(rest);
    Some(head)
}

/// Reads the next frame, skipping heartbeats unless `name` expects one.
fn next_reply(socket: &mut TcpStream, name: &str) -> Vec<u8> {
    loop {
        let frame = read_frame(socket).unwrap_or_else(|| panic!("{name}: the connection ended"));
        if frame[0] != FRAME_HEARTBEAT || name.ends_with("heartbeat") {
            return frame;
        }
    }
}

/// Performs a step that the capture omits: overflowing a queue so that it dead-letters one message.
fn overflow_queue(address: &str) {
    let mut client = Amqp::connect(address);
    let arguments = [
        ("x-max-length", Field::Int(1)),
        ("x-dead-letter-exchange", Field::Text("fg.dlx")),
        ("x-dead-letter-routing-key", Field::Text("rk2")),
    ];
    client.send_declare(1, "fg.ml", 0, &arguments);
    client.expect_method(QUEUE_DECLARE_OK);
    for body in [b"1", b"2"] {
        client.publish(1, "", "fg.ml", 0, NO_PROPERTIES, body);
    }
    client.send_method(1, QUEUE_PURGE, args().short(0).text("fg.ml").octet(0));
    client.expect_method(QUEUE_PURGE_OK);
}

/// The results of all replays.
#[derive(Default)]
struct Replays {
    compared: usize,
    /// The entries of `DIFFERENCES` that were encountered, in order.
    encountered: Vec<&'static str>,
    mismatches: Vec<String>,
}

impl Replays {
    /// Replays one connection. Panics on an unexpected frame type or method.
    fn replay(&mut self, address: &str, frames: &[CapturedFrame]) {
        let mut socket = TcpStream::connect(address).expect("connect");
        socket.set_read_timeout(Some(Duration::from_secs(30))).expect("set timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        let mut names = NameMap(Vec::new());
        let mut last_request = Vec::new();
        let mut read_ahead = None;
        for CapturedFrame { name, is_client, bytes } in frames {
            if *is_client {
                if name == "dead-letter-maxlen.01.Basic.Get" {
                    overflow_queue(address);
                }
                if LEFT_OPEN.contains(&name.as_str()) {
                    socket.write_all(CLOSE_CHANNEL_1).expect("write");
                    assert_eq!(method_id(&next_reply(&mut socket, name)), Some(CHANNEL_CLOSE_OK), "{name}");
                }
                let bytes = names.translate(bytes);
                socket.write_all(&bytes).expect("write");
                last_request = bytes;
                continue;
            }
            let difference = DIFFERENCES.iter().find(|(frame_name, ..)| frame_name == name);
            self.encountered.extend(difference.map(|(frame_name, ..)| *frame_name));
            if difference.is_some_and(|(_, kind, _)| *kind == Missing) {
                continue;
            }
            let mut received = read_ahead.take().unwrap_or_else(|| next_reply(&mut socket, name));
            if difference.is_some_and(|(_, kind, _)| *kind == Reordered) {
                read_ahead = Some(std::mem::replace(&mut received, next_reply(&mut socket, name)));
            }
            if method_id(bytes) == Some(BASIC_GET_OK) && method_id(&received) == Some(BASIC_GET_EMPTY) {
                // The captured client waited for a message to expire.
                received = wait_until(name, || {
                    socket.write_all(&last_request).expect("write");
                    let received = next_reply(&mut socket, name);
                    (method_id(&received) != Some(BASIC_GET_EMPTY)).then_some(received)
                });
            }
            names.learn(bytes, &received, b"amq.gen-");
            names.learn(bytes, &received, b"amq.rabbitmq.reply-to.");
            let expected = names.translate(bytes);
            let actual = normalize(&received);
            let captured = normalize(&expected);
            let diff = format!(
                "{name}:\n  RabbitMQ {}\n  here     {}",
                captured.escape_ascii(),
                actual.escape_ascii()
            );
            assert_eq!((received[0], method_id(&received)), (expected[0], method_id(&expected)), "{diff}");
            let may_differ = difference.is_some_and(|(_, kind, _)| *kind == Changed);
            if (actual != captured) != may_differ {
                self.mismatches.push(diff);
            }
            self.compared += 1;
        }
    }
}

#[test]
fn replies_match_rabbitmq_captures() {
    let mut replays = Replays::default();
    for file in [PIKA, AMQPLIB] {
        let gateway = Gateway::start();
        for frames in parse_connections(file) {
            replays.replay(&gateway.address("amqp"), &frames);
        }
    }
    let Replays { compared, encountered, mismatches } = replays;
    assert!(mismatches.is_empty(), "{} of {compared}:\n{}", mismatches.len(), mismatches.join("\n"));
    let listed: Vec<&str> = DIFFERENCES.iter().map(|(name, ..)| *name).collect();
    assert_eq!(encountered, listed, "each difference occurs once, in order");
    assert!(compared > 200, "{compared}");
    println!("{compared} replies compared");
}
