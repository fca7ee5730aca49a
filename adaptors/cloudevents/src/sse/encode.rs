//! Encodes CloudEvents and control messages as Server-Sent Events.
//!
//! An event that reached its topic through a binding is preceded by the comment `: topic "NAME"`. With
//! `event=type`, the types `framegate`, `error` and `open` do not name their events, so that a publisher cannot
//! pose as the server.
//!
//! With `encoding=data`, line breaks become LF and binary data becomes base64. A reserved type, or one that starts
//! with `type:`, is then percent-encoded and prefixed with `type:`.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::iter::once;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::http::sse::{Event, put_retry};
use framegate_adaptor_api::metadata::{self, DEFAULT_TYPE};
use framegate_adaptor_api::{AdaptError, Egress};
use framegate_broker::FeedEvent;
use framegate_frame::Frame;
use framegate_frame::names::TYPE;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::Value;

use crate::codec::{ChunkedEvent, Codec};
use crate::event::{BareData, DataChunks, JsonFormat, check_value};
use crate::limits::STREAM_COALESCE_BYTES;

/// The keep-alive comment. It has no trailing blank line, because some clients would report an empty message.
pub(super) const HEARTBEAT: &[u8] = b": heartbeat\n";

/// Event names that only the server may use: control messages, and what `EventSource` fires itself.
const RESERVED_NAMES: [&str; 3] = [CONTROL_NAME, "error", "open"];
const CONTROL_NAME: &str = "framegate";
/// Precedes a type that cannot be an event name, when the data does not repeat it.
const ESCAPE_PREFIX: &str = "type:";

/// The options that affect an event's bytes. Each format is cached separately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Format {
    /// Whether events are named by their CloudEvents type. Otherwise `onmessage` receives them.
    pub(crate) is_typed: bool,
    /// Whether only the data of an event is sent.
    pub(crate) is_bare: bool,
}

impl Format {
    /// Returns the encoding that all subscribers share. It is empty if the event is undeliverable.
    pub(super) fn shared(self, event: &FeedEvent, codec: &Codec) -> Bytes {
        let cache_key = match (self.is_bare, self.is_typed, codec.wants_json()) {
            (false, false, false) => "cloudevents/sse",
            (false, false, true) => "cloudevents/sse+json",
            (false, true, false) => "cloudevents/sse+type",
            (false, true, true) => "cloudevents/sse+type+json",
            (true, false, false) => "cloudevents/sse+data",
            (true, false, true) => "cloudevents/sse+data+json",
            (true, true, false) => "cloudevents/sse+data+type",
            (true, true, true) => "cloudevents/sse+data+type+json",
        };
        event.encoded(cache_key, |event| {
            codec.counters.sse_encoded.add(1);
            let id = event.cursor.text();
            let name = self.name(&event.frame, codec);
            let encoded = if self.is_bare {
                codec.bare_data(codec.feed_event(event)).map(|BareData { chunks, is_json }| {
                    builder(is_json, id.as_str(), name.as_deref())
                        .encode(&chunks.collect::<Vec<_>>().concat())
                })
            } else {
                codec.json(event).map(|json| builder(true, id.as_str(), name.as_deref()).encode(&json))
            };
            match (encoded, topic_comment(event, codec)) {
                (Ok(bytes), Some(comment)) => [comment, bytes].concat().into(),
                (encoded, _) => encoded.unwrap_or_default(),
            }
        })
    }

    /// Appends a small event in the JSON format that no other subscriber reads.
    pub(super) fn push_unshared(
        self,
        output: &mut Output,
        event: &FeedEvent,
        codec: &Codec,
    ) -> Result<(), AdaptError> {
        let out = &mut output.tail;
        let start = out.len();
        if let Some(comment) = topic_comment(event, codec) {
            out.extend_from_slice(&comment);
        }
        let name = self.name(&event.frame, codec);
        builder(true, event.cursor.text().as_str(), name.as_deref())
            .put_with(out, |out| codec.put_json(codec.feed_event(event), JsonFormat::for_feed(event), out))
            .inspect_err(|_| out.truncate(start))
    }

    /// Appends an event for one subscriber. Large data is encoded only as it is written.
    pub(super) fn push(
        self,
        output: &mut Output,
        id: &str,
        message: Egress<'_>,
        json_format: JsonFormat,
        codec: &Codec,
    ) -> Result<(), AdaptError> {
        let name = self.name(message.frame, codec);
        let event = |is_json| builder(is_json, id, name.as_deref());
        if self.is_bare {
            let BareData { chunks, is_json } = codec.bare_data(message)?;
            if DataChunks::applies_to(message.frame) {
                output.push_chunks(event(is_json).encode_chunks(chunks));
            } else {
                event(is_json).put(&mut output.tail, &chunks.collect::<Vec<_>>().concat());
            }
            return Ok(());
        }
        let ChunkedEvent { head, rest } = codec.encode_json(message, json_format)?;
        if let Some(rest) = rest {
            output.push_chunks(event(true).encode_chunks(once(head).chain(rest)));
        } else {
            output.tail.reserve(head.len() + 512);
            event(true).put(&mut output.tail, &head);
        }
        Ok(())
    }

    fn name<'f>(self, frame: &'f Frame, codec: &Codec) -> Option<Cow<'f, str>> {
        if !self.is_typed {
            return None;
        }
        self.name_for_type(match codec.unwrap_event(frame) {
            Cow::Borrowed(frame) => frame.attr(TYPE).unwrap_or(DEFAULT_TYPE).into(),
            Cow::Owned(frame) => frame.attr(TYPE).unwrap_or(DEFAULT_TYPE).to_owned().into(),
        })
    }

    /// Returns the SSE event name for a type. No client can read the result as a reserved name, even one that
    /// trims names or splits lines at more characters than browsers do.
    fn name_for_type(self, kind: Cow<'_, str>) -> Option<Cow<'_, str>> {
        let is_unsafe = RESERVED_NAMES.contains(&kind.trim())
            || kind.contains(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}'));
        if self.is_bare && (is_unsafe || kind.starts_with(ESCAPE_PREFIX)) {
            const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
            return Some(format!("{ESCAPE_PREFIX}{}", utf8_percent_encode(&kind, ESCAPED)).into());
        }
        (!is_unsafe).then_some(kind)
    }
}

/// Returns a comment that names the event's topic, unless `framegatetopic` does. That attribute is the routing
/// key of an event that came through a binding.
pub(super) fn topic_comment(event: &FeedEvent, codec: &Codec) -> Option<Bytes> {
    let name = event.topic.as_str();
    (metadata::topic(codec.feed_event(event)) != name || check_value("framegatetopic", name).is_err()).then(
        || {
            let quoted =
                Value::from(name).to_string().replace('\u{2028}', r"\u2028").replace('\u{2029}', r"\u2029");
            format!(": topic {quoted}\n").into()
        },
    )
}

fn builder<'a>(is_json: bool, id: &'a str, name: Option<&'a str>) -> Event<'a> {
    if is_json { Event::json() } else { Event::new() }.id(id).name(name)
}

/// Output that the connection has not taken yet. Small events are coalesced to save writes.
#[derive(Default)]
pub(super) struct Output {
    /// Output that is sent before `tail`.
    parts: VecDeque<Part>,
    /// The buffer in which the most recent small events are coalesced.
    tail: BytesMut,
}

enum Part {
    Bytes(Bytes),
    /// A large event.
    Chunks {
        rest: Box<dyn Iterator<Item = Bytes> + Send>,
        has_begun: bool,
    },
}

impl Output {
    pub(super) fn push(&mut self, bytes: Bytes) {
        if self.tail.len() + bytes.len() <= STREAM_COALESCE_BYTES {
            self.tail.extend_from_slice(&bytes);
        } else {
            self.push_part(Part::Bytes(bytes));
        }
    }

    /// Makes room for the small events of a batch at once.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.tail.reserve(bytes);
    }

    fn push_chunks(&mut self, chunks: impl Iterator<Item = Bytes> + Send + 'static) {
        self.push_part(Part::Chunks { rest: Box::new(chunks), has_begun: false });
    }

    fn push_part(&mut self, part: Part) {
        if let Some(tail) = self.take_tail() {
            self.parts.push_back(Part::Bytes(tail));
        }
        self.parts.push_back(part);
    }

    /// Takes the coalesced output together with its allocation, so that an idle stream holds no buffer.
    fn take_tail(&mut self) -> Option<Bytes> {
        (!self.tail.is_empty()).then(|| std::mem::take(&mut self.tail).freeze())
    }

    pub(super) fn pop(&mut self) -> Option<Bytes> {
        while let Some(part) = self.parts.pop_front() {
            match part {
                Part::Bytes(bytes) => return Some(bytes),
                Part::Chunks { mut rest, .. } => {
                    let Some(chunk) = rest.next() else { continue };
                    self.parts.push_front(Part::Chunks { rest, has_begun: true });
                    return Some(chunk);
                }
            }
        }
        self.take_tail()
    }

    /// Discards all output except the rest of an event that has been taken in part.
    pub(super) fn discard(&mut self) {
        let begun =
            self.parts.pop_front().filter(|part| matches!(part, Part::Chunks { has_begun: true, .. }));
        *self = Self { parts: begun.into_iter().collect(), tail: BytesMut::new() };
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.tail.is_empty()
    }
}

/// Encodes a control message, which is an event named `framegate`.
pub(super) fn control(id: Option<&str>, body: &Value) -> Bytes {
    Event::json().id(id).name(CONTROL_NAME).encode(body.to_string().as_bytes())
}

/// Appends the reconnection delay and a comment of `pad` bytes, without a blank line.
pub(super) fn put_opening(out: &mut Vec<u8>, retry_ms: u64, pad: usize) {
    put_retry(out, retry_ms);
    out.push(b':');
    out.resize(out.len() + pad, b' ');
    out.push(b'\n');
}

#[cfg(test)]
pub(crate) mod tests {
    use framegate_adaptor_api::http::sse::Parser;
    use proptest::prelude::*;

    use super::*;

    /// An event's name, data and id.
    pub(crate) type Dispatched = (String, String, String);

    pub(crate) fn parse(stream: &str) -> Vec<Dispatched> {
        let events = Parser::new(usize::MAX).push(stream.as_bytes()).unwrap().into_iter();
        events
            .map(|event| (event.name, String::from_utf8(event.data).unwrap(), event.id.unwrap_or_default()))
            .collect()
    }

    #[test]
    fn opening_and_heartbeat_dispatch_nothing_and_have_no_blank_line() {
        let mut out = Vec::new();
        put_opening(&mut out, 3000, 2048);
        out.extend_from_slice(HEARTBEAT);
        assert_eq!(out.len(), "retry: 3000\n".len() + 2050 + HEARTBEAT.len());
        let text = String::from_utf8(out).unwrap();
        assert!(!text.contains("\n\n"));
        assert!(parse(&text).is_empty());
    }

    #[test]
    fn no_type_becomes_a_reserved_name() {
        let name =
            |is_bare, kind: &'static str| Format { is_typed: true, is_bare }.name_for_type(kind.into());
        for (kind, escaped) in [
            ("framegate", "type:framegate"),
            ("error", "type:error"),
            (" open", "type:%20open"),
            ("frame\ngate", "type:frame%0Agate"),
            ("framegate\0", "type:framegate%00"),
            ("a\u{2028}event: framegate", "type:a%E2%80%A8event:%20framegate"),
        ] {
            assert_eq!((name(false, kind), name(true, kind)), (None, Some(escaped.into())));
        }
        assert_eq!(name(true, "type:error"), Some("type:type:error".into()));
        assert_eq!(name(false, "type:error"), Some("type:error".into()));
        assert_eq!(name(true, "framegate.plain"), Some("framegate.plain".into()));
    }

    #[test]
    fn discarding_completes_only_an_event_that_has_begun() {
        let chunks = || ["a", "b"].into_iter().map(Bytes::from);
        let mut output = Output::default();
        output.push_chunks(chunks());
        output.discard();
        assert!(output.is_empty());
        output.push_chunks(chunks());
        output.push("c".into());
        assert_eq!(output.pop().unwrap(), "a");
        output.discard();
        assert_eq!((output.pop(), output.pop()), (Some("b".into()), None));
    }

    proptest! {
        #[test]
        fn text_round_trips_with_normalized_line_endings(
            events in proptest::collection::vec(("[ -~é€]{1,20}", "[ -~]{1,10}", "(?s).{1,200}"), 1..5),
            heartbeat in any::<bool>(),
        ) {
            let mut out = Vec::new();
            put_opening(&mut out, 3000, 0);
            for (id, name, data) in &events {
                Event::new().id(id.as_str()).name(name.as_str()).put(&mut out, data.as_bytes());
                if heartbeat {
                    out.extend_from_slice(HEARTBEAT);
                }
            }
            let unified = |text: &str| text.replace("\r\n", "\n").replace('\r', "\n");

            let expected: Vec<Dispatched> =
                events.iter().map(|(id, name, data)| (name.clone(), unified(data), id.clone())).collect();
            prop_assert_eq!(parse(&String::from_utf8(out).unwrap()), expected);
        }
    }
}
