//! The header `framegate-envelope`: what the broker knows about a message besides its attributes and data.
//!
//! The value is a URL query string. Unknown and invalid fields are ignored.

use std::borrow::Cow;

use bytes::Bytes;
use framegate_broker::external::MessageSource;
use framegate_broker::limits::DEATHS_MAX;
use framegate_broker::{Death, Dedup};
use framegate_frame::FrameKind;

use super::deaths;
use super::headers::ATTRIBUTES_MAX;

/// The end of the year 9999.
pub(super) const TIME_MS_MAX: u64 = 253_402_300_799_999;

#[derive(Debug, Default)]
pub(super) struct Envelope<'a> {
    pub(super) priority: Option<i32>,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) dedup: Option<Dedup>,
    /// The dead-letter history.
    pub(super) deaths: Cow<'a, [Death]>,
    pub(super) source: MessageSource,
    /// The reserved attribute `emorigin`.
    pub(super) origin: Option<Cow<'a, str>>,
    /// The kind of a stream frame.
    pub(super) kind: Option<FrameKind>,
    /// A chunk's sequence number and last-chunk flag, in raw mode.
    pub(super) seq: i32,
    pub(super) done: bool,
    /// The attributes that only repeat a header of the private attribute.
    pub(super) copies: Vec<Cow<'a, str>>,
}

impl<'a> Envelope<'a> {
    pub(super) fn parse(text: &'a [u8]) -> Self {
        let mut envelope = Self::default();
        for (name, value) in form_urlencoded::parse(text) {
            match (&*name, &*value) {
                ("priority", text) => envelope.priority = text.parse().ok(),
                ("expires", text) => {
                    envelope.expires_at_ms = text.parse().ok().filter(|ms| (1..=TIME_MS_MAX).contains(ms));
                }
                ("dedup", text) => envelope.dedup = parse_dedup(text),
                ("death", text) if envelope.deaths.len() < DEATHS_MAX => {
                    envelope.deaths.to_mut().extend(deaths::parse(text));
                }
                ("via", "dead-letter") => envelope.source = MessageSource::DeadLetter,
                ("via", "broker-event") => envelope.source = MessageSource::BrokerEvent,
                ("via", "best-effort") => envelope.source = MessageSource::BestEffort,
                ("origin", _) => envelope.origin = Some(value),
                ("kind", "request") => envelope.kind = Some(FrameKind::StreamRequest),
                ("kind", "chunk") => envelope.kind = Some(FrameKind::StreamChunk),
                ("seq", text) => envelope.seq = text.parse().unwrap_or(0),
                ("done", text) => envelope.done = text == "true",
                ("copy", _) if envelope.copies.len() < ATTRIBUTES_MAX => envelope.copies.push(value),
                _ => {}
            }
        }
        envelope
    }

    /// Returns the header's value, or `None` if no field is set.
    pub(super) fn to_header(&self) -> Option<Bytes> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        let dedup = |Dedup { key, content }| format!("{:032x}{content:016x}", u128::from_be_bytes(key));
        let kind = match self.kind {
            Some(FrameKind::StreamRequest) => Some("request"),
            Some(FrameKind::StreamChunk) => Some("chunk"),
            Some(FrameKind::Event) | None => None,
        };
        let priority = self.priority.map(|n| n.to_string());
        let expires = self.expires_at_ms.map(|n| n.to_string());
        let dedup = self.dedup.map(dedup);
        let seq = (self.seq != 0).then(|| self.seq.to_string());
        let via = match self.source {
            MessageSource::DeadLetter => Some("dead-letter"),
            MessageSource::BrokerEvent => Some("broker-event"),
            MessageSource::BestEffort => Some("best-effort"),
            _ => None,
        };
        let fields = [
            ("priority", priority.as_deref()),
            ("expires", expires.as_deref()),
            ("dedup", dedup.as_deref()),
            ("via", via),
            ("origin", self.origin.as_deref()),
            ("kind", kind),
            ("seq", seq.as_deref()),
            ("done", self.done.then_some("true")),
        ];
        query.extend_pairs(fields.into_iter().filter_map(|(name, value)| Some((name, value?))));
        query.extend_pairs(self.copies.iter().map(|name| ("copy", name)));
        query.extend_pairs(self.deaths.iter().map(|death| ("death", deaths::to_text(death))));
        let text = query.finish();
        (!text.is_empty()).then(|| text.into())
    }
}

/// Parses 48 hex digits: 32 for the deduplication key and 16 for the content hash.
fn parse_dedup(text: &str) -> Option<Dedup> {
    if text.len() != 48 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let (key, content) = text.split_at(32);
    let key = u128::from_str_radix(key, 16).ok()?.to_be_bytes();
    Some(Dedup { key, content: u64::from_str_radix(content, 16).ok()? })
}
