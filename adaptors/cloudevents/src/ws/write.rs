//! Encoding of the server's `framegate.v1.json` messages.
//!
//! The closing notice `draining` has `reconnectInMs`. Outstanding responses still follow it, unless the close code
//! is 1012.

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::internal::{put_decimal, put_json_string};
use framegate_adaptor_api::{Outbound, Warnings};
use framegate_broker::{Cursor, SharedEvent};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::op::Encoding;
use crate::codec::{Codec, SplitJson};
use crate::event::DataChunks;
use crate::http::problem::{Problem, violation_json};

/// Takes the place of an encoding that has failed. That of an event without data can be empty.
const UNDELIVERABLE: &[u8] = b"!";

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
    if let Some(reason) = problem.reason {
        members["reason"] = reason.into();
    }
    for (name, value) in problem.culprit.iter().flat_map(|culprit| culprit.members("eventId")) {
        members[name] = value;
    }
    if !problem.violations.is_empty() {
        members["errors"] = problem.violations.iter().map(violation_json).collect();
    }
    message("error", id, sub, members)
}

pub(super) fn notice(sub: Option<&str>, members: &Value) -> Vec<u8> {
    message("notice", None, sub, members)
}

/// Inserts any warnings as the first member of an encoded message, unless that is empty.
pub(super) fn add_warnings(message: &mut Vec<u8>, warnings: &Warnings) {
    if !warnings.as_slice().is_empty()
        && let Some(members) = message.strip_prefix(b"{")
    {
        let opening = format!("{{\"warnings\":{},", json!(warnings.as_slice()));
        *message = [opening.as_bytes(), members].concat();
    }
}

/// Reopens a message and starts the member `name`. The caller appends its value and the closing brace.
pub(super) fn open_member(mut message: Vec<u8>, name: &str) -> Vec<u8> {
    message.pop();
    [&message, &b",\""[..], name.as_bytes(), b"\":"].concat()
}

/// Writes a message that consists of the current output, `json` and `suffix`.
pub(super) fn finish(json: SplitJson, suffix: &[u8], out: &mut Outbound) {
    out.put_bytes(json.head);
    out.put_bytes(json.tail);
    send(suffix, out);
}

/// Returns the remainder of a message whose open member is an array of events.
pub(super) fn array_segments(events: impl Iterator<Item = SplitJson>) -> Vec<Bytes> {
    let elements = events.flat_map(|event| [Bytes::from(","), event.head, event.tail]).skip(1);
    [Bytes::from("[")].into_iter().chain(elements).chain([Bytes::from("]}")]).collect()
}

/// Writes a message immediately, ahead of any queued responses.
pub(super) fn send(message: &[u8], out: &mut Outbound) {
    out.put(message);
    out.end_packet();
}

/// The id of a delivery: `a7`, or `a7.2` in generation 2.
#[derive(Clone, Copy)]
pub(super) struct AckId {
    pub(super) number: u64,
    /// The number of the connection's subscriptions that had ended when this one began. It keeps a late ack from
    /// settling a delivery of another subscription with the same name.
    pub(super) generation: u32,
}

impl AckId {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let text = text.strip_prefix('a')?;
        let (number, generation) = text.split_once('.').unwrap_or((text, "0"));
        Some(Self { number: number.parse().ok()?, generation: generation.parse().ok()? })
    }
}

/// The `cursor` of an `event` message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventCursor {
    Topic(Cursor),
    /// The id of a queue or topic, and the message's number in it.
    Leased(u32, u64),
}

impl EventCursor {
    /// Accepts only the text that [`Self::write`] produces.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let cursor = match text.split_once('-') {
            Some((id, seq)) => Self::Leased(id.parse().ok()?, seq.parse().ok()?),
            None => Self::Topic(text.parse().ok()?),
        };
        let mut written = BytesMut::new();
        cursor.write(&mut written);
        (written == text).then_some(cursor)
    }

    fn write(self, out: &mut BytesMut) {
        match self {
            Self::Topic(cursor) => out.extend_from_slice(cursor.text().as_bytes()),
            Self::Leased(id, seq) => {
                put_decimal(out, id.into());
                out.extend_from_slice(b"-");
                put_decimal(out, seq);
            }
        }
    }
}

/// The members of an `event` message that precede the event.
pub(super) struct EventHeader<'a> {
    pub(super) sub: &'a str,
    pub(super) cursor: EventCursor,
    pub(super) seq: u64,
    pub(super) ack: Option<AckId>,
    pub(super) attempt: u32,
    pub(super) is_replayed: bool,
}

impl EventHeader<'_> {
    /// Leaves the object open, so that the shared encoding of the event can follow without a copy.
    pub(super) fn write(&self, out: &mut BytesMut) {
        let Self { sub, cursor, seq, ack, attempt, is_replayed } = self;
        out.extend_from_slice(br#"{"op":"event","sub":"#);
        put_json_string(out, sub);
        out.extend_from_slice(br#","cursor":""#);
        cursor.write(out);
        out.extend_from_slice(br#"","seq":"#);
        put_decimal(out, *seq);
        if let Some(AckId { number, generation }) = *ack {
            out.extend_from_slice(br#","ackId":"a"#);
            put_decimal(out, number);
            if generation > 0 {
                out.extend_from_slice(b".");
                put_decimal(out, generation.into());
            }
            out.extend_from_slice(b"\"");
        }
        out.extend_from_slice(br#","attempt":"#);
        put_decimal(out, (*attempt).into());
        if *is_replayed {
            out.extend_from_slice(br#","replayed":true"#);
        }
    }
}

/// An encoded event, or only its data member.
pub(super) struct EventJson<'a> {
    pub(super) text: SplitJson,
    /// The topic event that caches the JSON, and the key for its compressed form.
    cache: Option<(&'a SharedEvent, &'static str)>,
}

impl From<SplitJson> for EventJson<'_> {
    fn from(json: SplitJson) -> Self {
        Self { text: json, cache: None }
    }
}

impl<'a> EventJson<'a> {
    /// Returns the encoding that all WebSockets share. Returns `None` if the event is undeliverable.
    pub(super) fn shared(event: &'a SharedEvent, encoding: Encoding, codec: &Codec) -> Option<Self> {
        // Cache large events by frame, because subscribers that replay an event share its frame but not the
        // `FeedEvent`.
        if DataChunks::applies_to(&event.frame) {
            codec.counters.ws_encoded.add(1);
            let json = match encoding {
                Encoding::Structured => codec.split_feed_json(event),
                Encoding::Data => codec.data_member(codec.feed_event(event)),
            };
            return json.ok().map(Self::from);
        }
        let (cache_key, deflate_key) = match (encoding, codec.wants_json()) {
            (Encoding::Structured, false) => ("cloudevents/json", "cloudevents/json+deflate"),
            (Encoding::Structured, true) => {
                ("cloudevents/json+converted", "cloudevents/json+converted+deflate")
            }
            (Encoding::Data, false) => ("cloudevents/data", "cloudevents/data+deflate"),
            (Encoding::Data, true) => ("cloudevents/data+converted", "cloudevents/data+converted+deflate"),
        };
        let json = event.encoded(cache_key, |event| {
            codec.counters.ws_encoded.add(1);
            let json = match encoding {
                Encoding::Structured => codec.json(event),
                Encoding::Data => codec.data_member(codec.feed_event(event)).map(|data| {
                    if data.tail.is_empty() { data.head } else { [data.head, data.tail].concat().into() }
                }),
            };
            // A plugin may have replaced the adaptor.
            json.ok().filter(|json| str::from_utf8(json).is_ok()).unwrap_or(Bytes::from_static(UNDELIVERABLE))
        });
        (json != UNDELIVERABLE).then(|| Self { text: json.into(), cache: Some((event, deflate_key)) })
    }

    /// Writes a message that consists of the current output, the JSON and `suffix`.
    pub(super) fn finish(self, suffix: &[u8], out: &mut Outbound) {
        let Some((event, deflate_key)) = self.cache else { return finish(self.text, suffix, out) };
        out.put_event_text(self.text.head, event, deflate_key);
        send(suffix, out);
    }
}
