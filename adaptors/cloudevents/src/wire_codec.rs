//! The wire codec `cloudevents-json`, which stores each frame as an event in the JSON format.
//!
//! Unlike a delivery, a record keeps the exact bytes of the data. A stream frame becomes an event whose data
//! holds its fields, because CloudEvents attributes cannot contain control characters.

use std::borrow::Cow;
use std::io::Write as _;
use std::sync::Arc;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::payload::{CLOUDEVENTS_JSON, JSON, MediaClass};
use framegate_adaptor_api::{Egress, WireCodecPlugin};
use framegate_broker::{AMQ_TOPIC, Envelope, HeaderTable, Name, Origin};
use framegate_frame::names::{DATACONTENTTYPE, ID, SPECVERSION, TYPE};
use framegate_frame::{Event, Frame, FrameError, FrameKind, Limits, StreamChunk, StreamRequest, WireCodec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use crate::event::{self, EVENT_LIMITS, JsonFormat, check_value};
use crate::limits::MEMBERS_MAX;

const REQUEST_TYPE: &str = "framegate.stream.request";
const CHUNK_TYPE: &str = "framegate.stream.chunk";
const STREAM_SOURCE: &str = "/framegate/streams";

/// The limits on encoded frames. They reserve five members for `specversion`, `id`, `source`, `type` and the
/// data, so that every record can be read back.
const WRITE_LIMITS: Limits = Limits { attributes_max: MEMBERS_MAX - 5, ..Limits::GATEWAY };

/// The error for a value that is not an event. The plugin's diagnosis gives the details.
const NOT_AN_EVENT: FrameError = FrameError::MissingAttribute { name: SPECVERSION };

pub(crate) const JSON_CODEC: WireCodecPlugin =
    WireCodecPlugin::new("cloudevents-json", || Arc::new(JsonCodec::new()))
        .with_content_type(CLOUDEVENTS_JSON)
        .with_fallback()
        .with_diagnosis(|value| event::read_event(value).err().map(|error| error.to_string()));

/// The private attribute holds hints (see `event::hints`). Any ASCII value is safe to accept, because hints
/// only select a representation, and each is checked against the value that it applies to.
pub(crate) fn filter_private(hints: &[u8]) -> Option<Cow<'_, [u8]>> {
    hints.is_ascii().then_some(Cow::Borrowed(hints))
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RequestData<T> {
    sid: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conv: Option<T>,
    prompt: T,
}

#[derive(Serialize, Deserialize)]
struct ChunkData<T> {
    sid: T,
    seq: i32,
    done: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    err: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etype: Option<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<T>,
    text: T,
}

struct JsonCodec {
    /// A placeholder from which, together with `vhost`, a missing or invalid `source` is generated.
    envelope: Envelope,
    vhost: Name,
    headers: HeaderTable,
}

impl JsonCodec {
    fn new() -> Self {
        let envelope = Envelope { exchange: Name::from_static(AMQ_TOPIC), ..Envelope::default() };
        Self { envelope, vhost: Name::from_static("/"), headers: HeaderTable::default() }
    }

    fn encode_stream(&self, event_type: &str, fields: &impl Serialize) -> Result<Bytes, FrameError> {
        let data = serde_json::to_vec(fields).expect("strings and numbers serialize");
        self.encode_event(&Event {
            id: Some(&format!("{:016x}", hash(&data))),
            source: Some(STREAM_SOURCE),
            event_type: Some(event_type),
            datacontenttype: Some(JSON),
            data: &data,
            ..Event::default()
        })
    }
}

impl WireCodec for JsonCodec {
    fn encode_request(&self, request: &StreamRequest<'_>) -> Result<Bytes, FrameError> {
        let StreamRequest { sid, reply_to, model, conversation: conv, prompt } = *request;
        self.encode_stream(REQUEST_TYPE, &RequestData { sid, reply_to, model, conv, prompt })
    }

    fn decode_request(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        let data: RequestData<String> = decode_stream(&bytes, REQUEST_TYPE, FrameKind::StreamRequest)?;
        let request = StreamRequest {
            sid: &data.sid,
            reply_to: data.reply_to.as_deref(),
            model: data.model.as_deref(),
            conversation: data.conv.as_deref(),
            prompt: &data.prompt,
        };
        request.to_frame(&EVENT_LIMITS)
    }

    fn encode_chunk(&self, chunk: &StreamChunk<'_>) -> Result<Bytes, FrameError> {
        let StreamChunk { sid, seq, done, error: err, etype, meta, text } = *chunk;
        self.encode_stream(CHUNK_TYPE, &ChunkData { sid, seq, done, err, etype, meta, text })
    }

    fn decode_chunk(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        let data: ChunkData<String> = decode_stream(&bytes, CHUNK_TYPE, FrameKind::StreamChunk)?;
        let chunk = StreamChunk {
            sid: &data.sid,
            seq: data.seq,
            done: data.done,
            error: data.err.as_deref(),
            etype: data.etype.as_deref(),
            meta: data.meta.as_deref(),
            text: &data.text,
        };
        chunk.to_frame(&EVENT_LIMITS)
    }

    fn encode_event(&self, event: &Event<'_>) -> Result<Bytes, FrameError> {
        if event.data.len() > WRITE_LIMITS.data_bytes_max {
            return Err(FrameError::DataLength { have: event.data.len(), max: WRITE_LIMITS.data_bytes_max });
        }
        // The delivery encoder may transcode data, so it gets only the attributes.
        let frame = Event { data: &[], ..event.clone() }.to_frame(&WRITE_LIMITS)?;
        // An invalid id is replaced by one that is derived from the origin.
        let invalid_id = event.id.filter(|id| check_value(ID, id).is_err());
        let seq = invalid_id.map_or(0, |id| hash(id.as_bytes()));
        let origin = Origin { vhost: self.vhost.clone(), name: Name::default(), id: 0, seq };
        let message =
            Egress { envelope: &self.envelope, frame: &frame, origin: &origin, headers: &self.headers };
        let object = JsonFormat::default().encode(message).map_err(|_| NOT_AN_EVENT)?;
        if event.data.is_empty() {
            return Ok(object);
        }
        let mut out = Vec::with_capacity(object.len() + event.data.len() + 16);
        out.extend_from_slice(object.strip_suffix(b"}").unwrap_or(&object));
        put_data(event, &mut out).expect("writing to a vector does not fail");
        out.push(b'}');
        Ok(out.into())
    }

    fn decode_event(&self, bytes: Bytes) -> Result<Frame, FrameError> {
        event::to_frame(&event::read_event(&bytes).map_err(|_| NOT_AN_EVENT)?, &EVENT_LIMITS)
    }
}

/// Appends the data member in the most readable form that preserves every byte.
fn put_data(event: &Event<'_>, out: &mut Vec<u8>) -> std::io::Result<()> {
    let media_type = event.datacontenttype.filter(|text| check_value(DATACONTENTTYPE, text).is_ok());
    // A reader discards whitespace around a JSON value.
    let is_json =
        |text: &str| serde_json::from_str::<&RawValue>(text).is_ok_and(|json| json.get().len() == text.len());
    match (media_type.map_or(MediaClass::Json, MediaClass::of), str::from_utf8(event.data)) {
        (MediaClass::Json, Ok(text)) if is_json(text) => write!(out, r#","data":{text}"#),
        (MediaClass::Text, Ok(text)) => {
            out.extend_from_slice(br#","data":"#);
            Ok(serde_json::to_writer(out, text)?)
        }
        _ => {
            out.reserve(event.data.len().div_ceil(3) * 4 + 20);
            write!(out, r#","data_base64":"{}""#, Base64Display::new(event.data, &STANDARD))
        }
    }
}

fn decode_stream<T: DeserializeOwned>(
    bytes: &Bytes,
    event_type: &str,
    kind: FrameKind,
) -> Result<T, FrameError> {
    let event = event::read_event(bytes).map_err(|_| NOT_AN_EVENT)?;
    let data = (event.get(TYPE) == Some(event_type)).then(|| event.data.bytes());
    data.and_then(|data| serde_json::from_slice(data).ok())
        .ok_or(FrameError::WrongKind { expected: kind, actual: FrameKind::Event })
}

fn hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("a SHA-256 hash has 32 bytes"))
}
