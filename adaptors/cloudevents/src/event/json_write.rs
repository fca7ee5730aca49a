//! Encoder for the CloudEvents JSON format. Output is compact, with attributes in canonical order.
//!
//! With `accept=original`, data without a content type goes into `data` only if it is JSON from another protocol,
//! and a form is a string. With `accept=json`, both become JSON if they parse, and otherwise text. Compressed data,
//! and data that exceeds 128 MiB as JSON, always go into `data_base64`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::internal::{JsonText, put_decimal, put_json_string};
use framegate_adaptor_api::payload::{JSON, MediaClass, compression};
use framegate_adaptor_api::{AdaptError, Egress, msgpack};
use framegate_broker::{Cursor, Delivery, FeedEvent, Offset, Token};
use framegate_frame::names::DATACONTENTTYPE;
use framegate_frame::{Frame, FrameKind};

use super::attributes::{ACK_ID, ATTEMPT, CURSOR, EPHEMERAL, OFFSET, hints_of};
use super::chunks::{ChunkEncoding, DataChunks};
use super::json_attributes::{put_accepted_at, put_attributes};
use super::rules::check_value;

/// Escaping can multiply the size of data. Beyond this size, base64 is used instead.
const EXPANDED_BYTES_MAX: usize = 128 << 20;
/// The most JSON bytes that one byte of data can become, as in `\u0001`.
const EXPANSION_MAX: usize = 6;

/// The extension attributes with which a client settles a delivery through `/v1/acks`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Receipt {
    token: Token,
    attempt: u32,
}

impl Receipt {
    pub(crate) fn for_delivery(delivery: &Delivery) -> Option<Self> {
        Some(Self { token: delivery.token?, attempt: delivery.attempt })
    }
}

/// The adaptor format for a structured event.
#[derive(Default)]
pub(crate) struct JsonFormat {
    pub(crate) receipt: Option<Receipt>,
    /// The event's offset, if a topic retains it.
    pub(crate) offset: Option<Offset>,
    /// Set in a page of history. Streams send the cursor beside the event.
    pub(crate) cursor: Option<Cursor>,
    /// Whether to add the time at which the broker accepted the message.
    pub(crate) has_time: bool,
    pub(crate) is_ephemeral: bool,
    /// Whether the caller can write large data from `rest`.
    pub(crate) allows_chunks: bool,
    /// Output: the remainder of the event, if its data is chunked.
    pub(crate) rest: Option<DataChunks>,
    /// Output: the number of attributes that could not be represented.
    pub(crate) dropped_attributes: u64,
}

impl JsonFormat {
    /// Returns the format for a topic's subscribers, which allows chunks.
    pub(crate) fn for_feed(event: &FeedEvent) -> Self {
        let offset = event.kept.map(|(_, offset)| offset);
        let is_ephemeral = event.is_ephemeral();
        Self { offset, has_time: !is_ephemeral, is_ephemeral, allows_chunks: true, ..Self::default() }
    }

    /// Like [`Self::for_feed`], with the event's cursor.
    pub(crate) fn for_history(event: &FeedEvent) -> Self {
        Self { cursor: Some(event.cursor), ..Self::for_feed(event) }
    }

    /// Returns the format for the consumer of a queue or group, which allows chunks.
    pub(crate) fn for_delivery(receipt: Option<Receipt>) -> Self {
        Self { receipt, has_time: true, allows_chunks: true, ..Self::default() }
    }

    pub(crate) fn encode(&mut self, message: Egress<'_>) -> Result<Bytes, AdaptError> {
        let mut out = BytesMut::new();
        self.put(message, &mut out)?;
        Ok(out.freeze())
    }

    /// Appends the event, or nothing if it fails.
    pub(crate) fn put(&mut self, message: Egress<'_>, out: &mut BytesMut) -> Result<(), AdaptError> {
        let frame = message.frame;
        require_event(frame)?;
        let payload = Payload::new(frame);
        if self.allows_chunks && DataChunks::applies_to(frame) {
            self.rest = payload.data.chunks(frame);
        }
        out.reserve(512 + if self.rest.is_some() { 0 } else { payload.data.size_hint() });
        self.dropped_attributes = put_attributes(message, payload.media_type, out);
        if let Some(offset) = self.offset {
            // A string, because a CloudEvents integer has only 32 bits.
            put_member(out, OFFSET, b"\"");
            put_decimal(out, offset.0);
            out.extend_from_slice(b"\"");
        }
        if let Some(cursor) = self.cursor {
            put_member(out, CURSOR, b"\"");
            out.extend_from_slice(cursor.text().as_bytes());
            out.extend_from_slice(b"\"");
        }
        if self.has_time {
            put_accepted_at(message, out);
        }
        if self.is_ephemeral {
            put_member(out, EPHEMERAL, b"true");
        }
        if self.rest.is_none() {
            payload.data.put(out);
        }
        if let Some(Receipt { token, attempt }) = self.receipt {
            put_member(out, ACK_ID, b"");
            put_json_string(out, uuid::Uuid::from_u128(token.0).simple().encode_lower(&mut [0; 32]));
            put_member(out, ATTEMPT, b"");
            put_decimal(out, attempt.into());
        }
        // Otherwise, the last chunk closes the object.
        if self.rest.is_none() {
            out.extend_from_slice(b"}");
        }
        Ok(())
    }
}

/// Appends a comma, a name that needs no escapes, and the start of the value.
#[inline(always)]
fn put_member(out: &mut BytesMut, name: &str, value: &[u8]) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    out.extend_from_slice(value);
}

/// Returns the time at which the broker accepted a message. That of an old retained message is unknown.
pub(super) fn accepted_at(message: Egress<'_>) -> Option<jiff::Timestamp> {
    let time_ms = i64::try_from(message.envelope.time_ms).ok().filter(|ms| *ms > 0)?;
    jiff::Timestamp::from_millisecond(time_ms).ok()
}

/// The adaptor format for only the `data` or `data_base64` member, without braces. Empty if there is no data.
#[derive(Default)]
pub(crate) struct DataFormat {
    /// Output: replaces the result if the data is large.
    pub(crate) chunks: Option<DataChunks>,
}

impl DataFormat {
    pub(crate) fn encode(&mut self, frame: &Frame) -> Result<Bytes, AdaptError> {
        require_event(frame)?;
        let data = Payload::new(frame).data;
        if DataChunks::applies_to(frame)
            && let Some(chunks) = data.chunks(frame)
        {
            self.chunks = Some(chunks);
            return Ok(Bytes::new());
        }
        let mut out = BytesMut::with_capacity(32 + data.size_hint());
        data.put(&mut out);
        let comma_len = out.len().min(1);
        Ok(out.freeze().slice(comma_len..))
    }
}

/// An event's data without the event, as text.
pub(crate) struct BareData {
    pub(crate) chunks: DataChunks,
    pub(crate) is_json: bool,
}

impl BareData {
    pub(crate) fn new(frame: &Frame) -> Result<Self, AdaptError> {
        require_event(frame)?;
        let slice = |bytes: &[u8]| frame.data_bytes().slice_ref(bytes);
        let (encoding, data) = match Payload::new(frame).data {
            DataMember::Absent => (ChunkEncoding::Text, Bytes::new()),
            DataMember::Json(json) => (ChunkEncoding::Json, slice(json.as_bytes())),
            DataMember::Transcoded(json) => (ChunkEncoding::Json, json.into()),
            DataMember::Text(text) => (ChunkEncoding::Text, slice(text.as_bytes())),
            DataMember::Base64(bytes) => (ChunkEncoding::Base64, slice(bytes)),
        };
        Ok(Self { chunks: DataChunks::bare(encoding, data), is_json: encoding == ChunkEncoding::Json })
    }
}

/// Joins encoded events into a JSON array without parsing them again.
pub(crate) fn join_batch<'a>(events: impl Iterator<Item = &'a Bytes> + Clone) -> Bytes {
    let mut out = Vec::with_capacity(events.clone().map(|event| event.len() + 1).sum::<usize>() + 2);
    out.push(b'[');
    for (index, event) in events.enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(event);
    }
    out.push(b']');
    out.into()
}

/// Returns the `datacontenttype` that the encoded event will have.
pub(crate) fn media_type(frame: &Frame) -> Option<&str> {
    Payload::new(frame).media_type
}

fn require_event(frame: &Frame) -> Result<(), AdaptError> {
    match frame.kind() {
        FrameKind::Event => Ok(()),
        kind => Err(undeliverable(format!("a {kind} is not an event"))),
    }
}

fn undeliverable(reason: impl ToString) -> AdaptError {
    AdaptError::Undeliverable { reason: reason.to_string() }
}

/// A frame's data and content type as the JSON format represents them.
struct Payload<'a> {
    media_type: Option<&'a str>,
    data: DataMember<'a>,
}

impl<'a> Payload<'a> {
    fn new(frame: &'a Frame) -> Self {
        let stored_hints = hints_of(frame);
        let hints = stored_hints.unwrap_or_default();
        let data = frame.data();
        let is_valid = |text: &&str| check_value(DATACONTENTTYPE, text).is_ok();
        let media_type = match frame.has_attr(DATACONTENTTYPE, JSON) {
            _ if hints.implied_json() => None,
            true => Some(JSON),
            false => frame.attr(DATACONTENTTYPE).filter(is_valid),
        };
        let class = match media_type {
            Some(media_type) => MediaClass::of(media_type),
            None if hints.opaque() => MediaClass::Binary,
            // Other protocols often omit the content type, so their data is tried as JSON.
            None if hints.implied_json() || stored_hints.is_none() => MediaClass::Json,
            None => MediaClass::Binary,
        };
        let class = if hints.text() && class != MediaClass::Json { MediaClass::Text } else { class };
        let member = match class {
            _ if data.is_empty() && !hints.empty() => Some(DataMember::Absent),
            MediaClass::Json => JsonText::from_bytes(data).map(|json| DataMember::Json(json.text)),
            MediaClass::Text if fits_when_escaped(data, EXPANDED_BYTES_MAX) => {
                std::str::from_utf8(data).ok().map(DataMember::Text)
            }
            MediaClass::MessagePack if compression(frame).is_none() => {
                transcode(data).map(DataMember::Transcoded)
            }
            MediaClass::MessagePack | MediaClass::Text | MediaClass::Binary => None,
        };
        match member.unwrap_or(DataMember::Base64(data)) {
            data @ DataMember::Transcoded(_) => Self { media_type: Some(JSON), data },
            data => Self { media_type, data },
        }
    }
}

fn transcode(data: &[u8]) -> Option<String> {
    String::from_utf8(msgpack::to_json(data)?).ok().filter(|json| JsonText::parse(json).is_some())
}

/// Returns whether `text` takes at most `bytes_max` bytes as the content of a JSON string.
pub(super) fn fits_when_escaped(text: &[u8], bytes_max: usize) -> bool {
    let escaped_len = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0C => 2,
        ..0x20 => 6,
        _ => 1,
    };
    text.len() <= bytes_max / EXPANSION_MAX || text.iter().map(escaped_len).sum::<usize>() <= bytes_max
}

enum DataMember<'a> {
    Absent,
    Json(&'a str),
    Transcoded(String),
    Text(&'a str),
    Base64(&'a [u8]),
}

impl DataMember<'_> {
    fn size_hint(&self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Json(json) => json.len(),
            Self::Transcoded(json) => json.len(),
            Self::Text(text) => text.len(),
            Self::Base64(bytes) => bytes.len().div_ceil(3) * 4,
        }
    }

    /// Appends a comma and the member, if there is one.
    fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Absent => {}
            Self::Json(json) => put_member(out, "data", json.as_bytes()),
            Self::Transcoded(json) => put_member(out, "data", json.as_bytes()),
            Self::Text(text) => {
                put_member(out, "data", b"");
                put_json_string(out, text);
            }
            Self::Base64(bytes) => {
                put_member(out, "data_base64", b"\"");
                let start = out.len();
                out.resize(start + self.size_hint(), 0);
                STANDARD.encode_slice(bytes, &mut out[start..]).expect("the size is exact");
                out.extend_from_slice(b"\"");
            }
        }
    }

    fn chunks(&self, frame: &Frame) -> Option<DataChunks> {
        let (encoding, bytes) = match self {
            Self::Absent | Self::Transcoded(_) => return None,
            Self::Json(json) => (ChunkEncoding::Json, json.as_bytes()),
            Self::Text(text) => (ChunkEncoding::Text, text.as_bytes()),
            Self::Base64(bytes) => (ChunkEncoding::Base64, *bytes),
        };
        Some(DataChunks::new(encoding, frame.data_bytes().slice_ref(bytes)))
    }
}
