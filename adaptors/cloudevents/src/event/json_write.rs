//! Encoder for the CloudEvents JSON format. Output is compact, with attributes in canonical order.
//!
//! With `accept=original`, data without a content type goes into `data` only if it is JSON from another protocol,
//! and a form is a string. With `accept=json`, both become JSON if they parse, and otherwise text. Compressed data,
//! and data that exceeds 128 MiB as JSON, always go into `data_base64`.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::payload::{MediaClass, compression};
use framegate_adaptor_api::{AdaptError, Egress, msgpack};
use framegate_broker::{Cursor, Delivery, FeedEvent, Offset, Token};
use framegate_frame::names::DATACONTENTTYPE;
use framegate_frame::{Frame, FrameKind};
use serde::ser::{SerializeMap, Serializer as _};
use serde_json::value::RawValue;

use super::attributes::{
    ACCEPTED_AT, ACK_ID, ATTEMPT, AttributeVisitor, CURSOR, EPHEMERAL, OFFSET, hints_of, visit,
};
use super::chunks::{ChunkEncoding, DataChunks};
use super::model::Scalar;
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

    /// Returns the format for the consumer of a queue or group, which allows chunks.
    pub(crate) fn for_delivery(receipt: Option<Receipt>) -> Self {
        Self { receipt, has_time: true, allows_chunks: true, ..Self::default() }
    }

    pub(crate) fn encode(&mut self, message: Egress<'_>) -> Result<Bytes, AdaptError> {
        let frame = message.frame;
        require_event(frame)?;
        let payload = Payload::new(frame);
        if self.allows_chunks && DataChunks::applies_to(frame) {
            self.rest = payload.data.chunks(frame);
        }
        let data_len = if self.rest.is_some() { 0 } else { payload.data.size_hint() };
        let mut out = Vec::with_capacity(512 + data_len);
        self.serialize(message, &payload, &mut out).map_err(undeliverable)?;
        if self.rest.is_some() {
            // The last chunk closes the object.
            out.pop();
        }
        Ok(out.into())
    }

    fn serialize(
        &mut self,
        message: Egress<'_>,
        payload: &Payload<'_>,
        out: &mut Vec<u8>,
    ) -> serde_json::Result<()> {
        let mut serializer = serde_json::Serializer::new(out);
        let mut map = serializer.serialize_map(None)?;
        let mut attributes = AttributeWriter { map: &mut map, dropped: 0, result: Ok(()) };
        visit(message, payload.media_type, &mut attributes);
        self.dropped_attributes = attributes.dropped;
        attributes.result?;
        if let Some(offset) = self.offset {
            // A string, because a CloudEvents integer has only 32 bits.
            map.serialize_entry(OFFSET, &format_args!("{}", offset.0))?;
        }
        if let Some(cursor) = self.cursor {
            map.serialize_entry(CURSOR, &format_args!("{cursor}"))?;
        }
        if let Some(time) = self.has_time.then(|| accepted_at(message)).flatten() {
            map.serialize_entry(ACCEPTED_AT, &format_args!("{time}"))?;
        }
        if self.is_ephemeral {
            map.serialize_entry(EPHEMERAL, &true)?;
        }
        if self.rest.is_none() {
            payload.data.serialize_into(&mut map)?;
        }
        if let Some(Receipt { token, attempt }) = self.receipt {
            map.serialize_entry(ACK_ID, &format_args!("{:032x}", token.0))?;
            map.serialize_entry(ATTEMPT, &attempt)?;
        }
        map.end()
    }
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
        let mut serializer = serde_json::Serializer::new(Vec::with_capacity(32 + data.size_hint()));
        let mut map = serializer.serialize_map(None).map_err(undeliverable)?;
        data.serialize_into(&mut map).and_then(|()| map.end()).map_err(undeliverable)?;
        let object = Bytes::from(serializer.into_inner());
        Ok(object.slice(1..object.len() - 1))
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
            DataMember::Json(json) => (ChunkEncoding::Json, slice(json.get().as_bytes())),
            DataMember::Transcoded(json) => (ChunkEncoding::Json, json.get().to_owned().into()),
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
        let media_type = frame.attr(DATACONTENTTYPE).filter(|_| !hints.implied_json()).filter(is_valid);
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
            MediaClass::Json => serde_json::from_slice(data).ok().map(DataMember::Json),
            MediaClass::Text if fits_when_escaped(data, EXPANDED_BYTES_MAX) => {
                std::str::from_utf8(data).ok().map(DataMember::Text)
            }
            MediaClass::MessagePack if compression(frame).is_none() => {
                transcode(data).map(DataMember::Transcoded)
            }
            MediaClass::MessagePack | MediaClass::Text | MediaClass::Binary => None,
        };
        match member.unwrap_or(DataMember::Base64(data)) {
            data @ DataMember::Transcoded(_) => Self { media_type: Some("application/json"), data },
            data => Self { media_type, data },
        }
    }
}

fn transcode(data: &[u8]) -> Option<Box<RawValue>> {
    RawValue::from_string(String::from_utf8(msgpack::to_json(data)?).ok()?).ok()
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
    Json(&'a RawValue),
    Transcoded(Box<RawValue>),
    Text(&'a str),
    Base64(&'a [u8]),
}

impl DataMember<'_> {
    fn size_hint(&self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Json(json) => json.get().len(),
            Self::Transcoded(json) => json.get().len(),
            Self::Text(text) => text.len(),
            Self::Base64(bytes) => bytes.len().div_ceil(3) * 4,
        }
    }

    fn serialize_into<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        match self {
            Self::Absent => Ok(()),
            Self::Json(json) => map.serialize_entry("data", json),
            Self::Transcoded(json) => map.serialize_entry("data", json),
            Self::Text(text) => map.serialize_entry("data", text),
            Self::Base64(bytes) => {
                map.serialize_entry("data_base64", &format_args!("{}", Base64Display::new(bytes, &STANDARD)))
            }
        }
    }

    fn chunks(&self, frame: &Frame) -> Option<DataChunks> {
        let (encoding, bytes) = match self {
            Self::Absent | Self::Transcoded(_) => return None,
            Self::Json(json) => (ChunkEncoding::Json, json.get().as_bytes()),
            Self::Text(text) => (ChunkEncoding::Text, text.as_bytes()),
            Self::Base64(bytes) => (ChunkEncoding::Base64, *bytes),
        };
        Some(DataChunks::new(encoding, frame.data_bytes().slice_ref(bytes)))
    }
}

struct AttributeWriter<'a, M: SerializeMap> {
    map: &'a mut M,
    dropped: u64,
    result: Result<(), M::Error>,
}

impl<M: SerializeMap> AttributeVisitor for AttributeWriter<'_, M> {
    fn attribute(&mut self, name: &str, value: &str, scalar: Scalar) {
        if self.result.is_ok() {
            self.result = match scalar {
                Scalar::Text => self.map.serialize_entry(name, value),
                Scalar::Integer => self.map.serialize_entry(name, &value.parse::<i32>().ok()),
                Scalar::Boolean => self.map.serialize_entry(name, &(value == "true")),
            };
        }
    }

    fn dropped(&mut self) {
        self.dropped += 1;
    }
}
