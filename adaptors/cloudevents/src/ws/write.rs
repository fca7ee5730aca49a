//! Encoding of the server's `framegate.v1.json` messages.

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::Outbound;
use framegate_broker::FeedEvent;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::codec::Codec;
use crate::http::problem::{Problem, violation_json};

#[derive(Serialize)]
struct Envelope<'a, T> {
    op: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sub: Option<&'a str>,
    #[serde(flatten)]
    members: T,
}

/// Encodes a message. `members` must serialize as an object, or be `()`.
pub(super) fn message(
    op: &str,
    id: Option<&RawValue>,
    sub: Option<&str>,
    members: impl Serialize,
) -> Vec<u8> {
    serde_json::to_vec(&Envelope { op, id, sub, members }).expect("members are an object")
}

pub(super) fn error(id: Option<&RawValue>, sub: Option<&str>, problem: &Problem) -> Vec<u8> {
    let mut members = json!({
        "code": problem.code,
        "status": problem.status,
        "retryable": problem.retryable(),
        "detail": problem.detail,
    });
    if !problem.violations.is_empty() {
        members["errors"] = problem.violations.iter().map(violation_json).collect();
    }
    message("error", id, sub, members)
}

pub(super) fn notice(sub: Option<&str>, members: &Value) -> Vec<u8> {
    message("notice", None, sub, members)
}

/// Adds a member whose value is already encoded, without parsing it again.
pub(super) fn with_raw_member(mut message: Vec<u8>, name: &str, json: &[u8]) -> Vec<u8> {
    message.pop();
    [&message, &b",\""[..], name.as_bytes(), b"\":", json, b"}"].concat()
}

/// Writes a message immediately, ahead of any queued responses.
pub(super) fn send(message: &[u8], out: &mut Outbound) {
    out.put(message);
    out.end_packet();
}

/// The members of an `event` message that precede the event.
pub(super) struct EventHeader<'a> {
    /// The subscription name as a JSON string.
    pub(super) sub: &'a str,
    pub(super) cursor: &'a dyn std::fmt::Display,
    pub(super) seq: u64,
    pub(super) ack: Option<u64>,
    pub(super) attempt: u32,
}

impl EventHeader<'_> {
    /// Leaves the object open, so that the shared encoding of the event can follow without a copy.
    pub(super) fn write(&self, out: &mut BytesMut) {
        use std::fmt::Write as _;

        let Self { sub, cursor, seq, ack, attempt } = self;
        // Writing to memory cannot fail.
        let _ = write!(out, r#"{{"op":"event","sub":{sub},"cursor":"{cursor}","seq":{seq}"#);
        if let Some(ack) = ack {
            let _ = write!(out, r#","ackId":"a{ack}""#);
        }
        let _ = write!(out, r#","attempt":{attempt}"#);
    }
}

/// Returns the encoding that all WebSockets share. It is empty if the event is undeliverable.
pub(super) fn shared_json(event: &FeedEvent, codec: &Codec) -> Bytes {
    event.encoded("cloudevents/json", |event| {
        codec.counters.ws_encoded.add(1);
        codec.json(codec.feed_event(event)).unwrap_or_default()
    })
}
