//! The `meshmessage` adaptor, which converts EventMesh's native message format.
//!
//! A message is this object, or a string that contains it:
//!
//! ```text
//! {"topic":..,"properties":{..},"headers":{..},"body":".."}
//! ```
//!
//! | MeshMessage | Frame |
//! |---|---|
//! | | `specversion` 1.0, `source` /, `type` eventmeshmessage, `emorigin` meshmessage |
//! | `seq` of the package header | `id` |
//! | `topic` | `subject` |
//! | `properties`, then `headers`; the last value wins | attributes, except those above |
//! | property `ttl` or `emttl`, in ms | the envelope's TTL |
//! | `body`, as UTF-8, or as base64 with the property `bodyencoding` | data |
//!
//! On delivery, `properties` holds the extension attributes and the headers of other protocols. `headers`
//! holds the content type, schema and time of a MeshMessage, or the id, source and type of another message.

use std::any::Any;
use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::metadata::{self, TOPIC, strip_event_prefix};
use framegate_adaptor_api::{
    AdaptError, Egress, FrameAdaptor, Inbound, WireCodecPlugin, WireMessage, WireRef,
};
use framegate_broker::HeaderValue;
use framegate_frame::{
    Frame, FrameKind, Limits, StreamChunk, StreamRequest, is_reserved_from_clients, names,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::codec::json::{MEMBERS_MAX, StringMembers, put_json, text_of};
use crate::dead_letter;
use crate::streaming::chunk::Chunk;

/// The registry name, and the value of `emorigin`.
pub(crate) const NAME: &str = "meshmessage";
const TYPE: &str = "eventmeshmessage";
/// The property that marks a base64-encoded body.
const BODY_ENCODING: &str = "bodyencoding";
/// Attributes that are delivered in `headers`.
const HEADERS: [&str; 3] = [names::DATACONTENTTYPE, names::DATASCHEMA, names::TIME];
/// Attributes of other protocols that are delivered in `headers`. They are ignored on publish, so a reply
/// that copies the headers does not inherit them.
const FOREIGN_HEADERS: [&str; 3] = [names::ID, names::SOURCE, names::TYPE];
/// Context attributes, which properties cannot override.
const FIXED: [&str; 5] = [names::SPECVERSION, names::ID, names::SOURCE, names::TYPE, names::SUBJECT];

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MeshMessage;

/// The output format for a MeshMessage without a head.
pub(crate) struct BareMessage;

/// The output format for a frame in EventMesh's binary encoding.
pub(crate) struct BinaryFrame;

/// The output format for a stream request or chunk, as a CloudEvent whose data holds its fields.
pub(crate) struct StreamEvent;

/// The `WireRef` context of a message for a lite topic (see `http::lite`). These sub-topics carry frames
/// instead of MeshMessages.
pub(crate) enum LiteMessage {
    Binary(Bytes),
    Prompt { session: String, reply_to: String, model: Option<String>, prompt: String },
    Chunk(Chunk),
}

fn decode_lite(message: &LiteMessage) -> Result<Frame, AdaptError> {
    let public = &Limits::EVENTMESH.public();
    Ok(match message {
        LiteMessage::Binary(bytes) => Frame::parse(bytes.clone(), public)?.strip_reserved(public)?,
        LiteMessage::Prompt { session, reply_to, model, prompt } => {
            let reply_to = Some(reply_to.as_str());
            let model = model.as_deref();
            StreamRequest { sid: session, reply_to, model, conversation: None, prompt }
                .to_frame(&Limits::EVENTMESH)?
        }
        LiteMessage::Chunk(chunk) => chunk.frame()?,
    })
}

#[derive(Deserialize)]
struct RawMessage<'a> {
    #[serde(default, borrow)]
    topic: Option<Cow<'a, str>>,
    #[serde(default, borrow)]
    properties: Option<StringMembers<'a>>,
    #[serde(default, borrow)]
    headers: Option<StringMembers<'a>>,
    #[serde(default, borrow)]
    body: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct Head<'a> {
    #[serde(default, borrow)]
    seq: Option<Cow<'a, str>>,
}

/// Refuses unknown members in a message without `body`. They probably hold its payload, which would be lost.
fn check_no_misplaced_payload(json: &str) -> Result<(), AdaptError> {
    let members: StringMembers<'_> =
        serde_json::from_str(json).map_err(|error| AdaptError::invalid("body", error.to_string()))?;
    let unknown = members.0.iter().find(|(name, _)| !matches!(&**name, "topic" | "properties" | "headers"));
    let Some((name, _)) = unknown else { return Ok(()) };
    let reason = format!(
        "has the unknown member '{name:.40}': expected the payload in the member 'body', \
         or the header property protocoltype=cloudevents for a CloudEvent"
    );
    Err(AdaptError::invalid("message", reason))
}

/// Decodes a message. `seq` comes from the package header and may be empty.
fn to_inbound(body: &[u8], seq: &str) -> Result<Inbound, AdaptError> {
    let json = std::str::from_utf8(body).map_err(|error| AdaptError::invalid("body", error.to_string()))?;
    let unwrapped: Cow<'_, str> = match json.trim_ascii_start().starts_with('"') {
        true => serde_json::from_str(json).map_err(|error| AdaptError::invalid("body", error.to_string()))?,
        false => Cow::Borrowed(json),
    };
    if !unwrapped.trim_ascii_start().starts_with('{') {
        return Err(AdaptError::invalid("body", "must be a JSON object"));
    }
    let raw: RawMessage<'_> =
        serde_json::from_str(&unwrapped).map_err(|error| AdaptError::invalid("body", error.to_string()))?;
    if raw.body.is_none() {
        check_no_misplaced_payload(&unwrapped)?;
    }
    let properties = raw.properties.unwrap_or_default();
    let headers = raw.headers.unwrap_or_default();
    let count = properties.0.len() + headers.0.len();
    if count > MEMBERS_MAX {
        return Err(AdaptError::invalid("properties", format!("too many properties and headers: {count}")));
    }
    let mut extensions: Vec<(&str, &str)> = Vec::with_capacity(count);
    for (name, value) in properties.0.iter().chain(&headers.0) {
        let name = &**name;
        let value = &**value;
        if name.is_empty() || name == TOPIC || FIXED.contains(&name) || is_reserved_from_clients(name) {
            continue;
        }
        match extensions.iter_mut().find(|(existing, _)| *existing == name) {
            Some((_, existing)) => *existing = value,
            None => extensions.push((name, value)),
        }
    }
    let text = raw.body.and_then(text_of).unwrap_or_default();
    let is_base64 = extensions.contains(&(BODY_ENCODING, "base64"));
    let data: Cow<'_, [u8]> = match is_base64 {
        true => Cow::Owned(
            STANDARD
                .decode(&*text)
                .map_err(|error| AdaptError::invalid("body", format!("is not base64: {error}")))?,
        ),
        false => Cow::Borrowed(text.as_bytes()),
    };
    extensions.retain(|(name, _)| !(is_base64 && *name == BODY_ENCODING));
    let extension =
        |key: &'static str| extensions.iter().find(|(name, _)| *name == key).map(|(_, value)| (key, *value));
    let context = [
        Some((names::SPECVERSION, "1.0")),
        Some((names::ID, seq)).filter(|_| !seq.is_empty()),
        Some((names::SOURCE, "/")),
        Some((names::TYPE, TYPE)),
        extension(names::DATACONTENTTYPE),
        extension(names::DATASCHEMA),
        raw.topic.as_deref().map(|topic| (names::SUBJECT, topic)),
        extension(names::TIME),
        Some((names::EMORIGIN, NAME)),
    ];
    let rest = extensions.iter().copied().filter(|(name, _)| !HEADERS.contains(name));
    let attributes = context.into_iter().flatten().chain(rest);
    let ttl = extension("ttl").or_else(|| extension(names::EMTTL)).and_then(|(_, ms)| ms.trim().parse().ok());
    let frame = Frame::build(FrameKind::Event, attributes, &data, &Limits::EVENTMESH.public())?;
    Ok(Inbound { ttl_ms: ttl, ..Inbound::new(frame) })
}

fn encode_message(message: Egress<'_>) -> Bytes {
    let mut body = BytesMut::with_capacity(256 + message.frame.data().len());
    put_message(&mut body, message);
    body.freeze()
}

/// Appends the message as JSON.
fn put_message(buffer: &mut BytesMut, message: Egress<'_>) {
    let frame = message.frame;
    let data = std::str::from_utf8(frame.data());
    buffer.put_slice(b"{\"topic\":");
    let topic = frame.attr(names::SUBJECT).unwrap_or(&message.origin.name);
    put_json(buffer, topic);
    buffer.put_slice(b",\"properties\":{");
    let mut members = Members::default();
    metadata::visit_headers(frame, message.headers, &mut |name, value| {
        if !is_excluded_from_properties(name) {
            members.put_header(buffer, name, &value);
        }
    });
    if frame.private().is_some() {
        // Subscribers may also read the extensions of an AMQP event under their prefixed names.
        message.headers.read(frame, &mut |name, value| {
            if strip_event_prefix(name).is_some_and(|name| !is_excluded_from_properties(name))
                && frame.attr(name).is_none()
            {
                members.put_header(buffer, name, &value);
            }
        });
    }
    dead_letter::visit(message.envelope, |name, value| {
        if frame.attr(name).is_none() {
            members.put(buffer, name, value);
        }
    });
    if data.is_err() {
        members.put(buffer, BODY_ENCODING, "base64");
    }
    buffer.put_slice(b"},\"headers\":{");
    let mut members = Members::default();
    let is_native = frame.attr(names::EMORIGIN) == Some(NAME);
    for name in if is_native { HEADERS } else { FOREIGN_HEADERS } {
        if let Some(value) = frame.attr(name) {
            members.put(buffer, name, value);
        }
    }
    if metadata::topic(message) != topic && !message.envelope.keys.is_empty() {
        members.put(buffer, TOPIC, metadata::topic(message));
    }
    buffer.put_slice(b"},\"body\":");
    match data {
        Ok(text) => put_json(buffer, text),
        Err(_) => put_json(buffer, &STANDARD.encode(frame.data())),
    }
    buffer.put_u8(b'}');
}

/// Returns whether `name` is a context or reserved attribute, which is not delivered as a property.
fn is_excluded_from_properties(name: &str) -> bool {
    FIXED.contains(&name) || HEADERS.contains(&name) || is_reserved_from_clients(name)
}

/// Writes the members of a JSON object, separated by commas.
#[derive(Default)]
struct Members {
    needs_comma: bool,
}

impl Members {
    fn put(&mut self, buffer: &mut BytesMut, name: &str, value: &str) {
        if std::mem::replace(&mut self.needs_comma, true) {
            buffer.put_u8(b',');
        }
        put_json(buffer, name);
        buffer.put_u8(b':');
        put_json(buffer, value);
    }

    fn put_header(&mut self, buffer: &mut BytesMut, name: &str, value: &HeaderValue<'_>) {
        match value {
            HeaderValue::Null => {}
            HeaderValue::Bool(flag) => self.put(buffer, name, if *flag { "true" } else { "false" }),
            HeaderValue::Int(number) => self.put(buffer, name, &number.to_string()),
            HeaderValue::Float(number) => self.put(buffer, name, &number.to_string()),
            HeaderValue::Text(text) => self.put(buffer, name, text),
            HeaderValue::Time(seconds) => self.put(buffer, name, &seconds.to_string()),
            HeaderValue::Bytes(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => self.put(buffer, name, text),
                Err(_) => self.put(buffer, name, &STANDARD.encode(bytes)),
            },
        }
    }
}

impl FrameAdaptor for MeshMessage {
    fn name(&self) -> &'static str {
        NAME
    }

    /// `head` is a JSON object with the `seq` of the package, or empty; `body` is the message.
    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        let head = match message.head.is_empty() {
            true => Head { seq: None },
            false => serde_json::from_slice(&message.head)
                .map_err(|error| AdaptError::invalid("head", error.to_string()))?,
        };
        to_inbound(&message.body, head.seq.as_deref().unwrap_or_default())
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let mut head = BytesMut::new();
        let is_native = message.frame.attr(names::EMORIGIN) == Some(NAME);
        if let Some(id) = message.frame.attr(names::ID).filter(|_| is_native) {
            head.put_slice(b"{\"seq\":");
            put_json(&mut head, id);
            head.put_u8(b'}');
        }
        Ok(WireMessage { head: head.freeze(), body: encode_message(message) })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        if let Some(seq) = message.text("seq") {
            to_inbound(message.body, seq)
        } else if let Some(lite) = message.context() {
            decode_lite(lite).map(Inbound::new)
        } else {
            self.to_frame(message.to_message()?)
        }
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        if format.is::<BareMessage>() {
            return Ok(encode_message(message));
        }
        encode_with_to_wire(self, message, format, out)
    }

    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        if let Some(chunk) = format.downcast_mut::<Option<Chunk>>() {
            *chunk = Chunk::from_frame(frame);
            Ok(Bytes::new())
        } else if format.is::<BinaryFrame>() {
            Ok(frame.strip_private(&Limits::EVENTMESH)?.as_bytes().clone())
        } else if format.is::<StreamEvent>() {
            let invalid = || AdaptError::Undeliverable { reason: "not a stream request or chunk".to_owned() };
            encode_stream_event(frame).ok_or_else(invalid)
        } else if format.is::<()>() {
            Ok(frame.data_bytes())
        } else {
            Err(AdaptError::Undeliverable { reason: "unsupported output format".to_owned() })
        }
    }
}

fn encode_stream_event(frame: &Frame) -> Option<Bytes> {
    let codec = WireCodecPlugin::find("cloudevents-json").ok()?.build();
    match StreamRequest::from_frame(frame) {
        Ok(request) => codec.encode_request(&request).ok(),
        Err(_) => codec.encode_chunk(&StreamChunk::from_frame(frame).ok()?).ok(),
    }
}
