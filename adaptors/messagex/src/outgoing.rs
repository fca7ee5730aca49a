//! Writes the id, body, properties and headers of a delivery. The caller checks the packet size.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::{Egress, metadata, payload};
use framegate_frame::names;

use crate::body::{BASE64, Body, Form};
use crate::commands::Dialect;
use crate::headers::{self, HeaderJson, is_death_header};
use crate::json::{self, JsonType, Object};
use crate::properties::Properties;

/// JSON bodies of at least this size are written without copying.
const SHARED_BYTES_MIN: usize = 4096;

/// A message prepared for encoding.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    message: Egress<'a>,
    body: Body<'a>,
    content_type: Option<&'a str>,
    /// The publisher's id, or one derived from the queue and sequence number.
    pub(crate) message_id: Cow<'a, str>,
    /// The publisher's `properties` object from the private attribute.
    raw_properties: Option<&'a str>,
    properties: Properties<'a>,
    raw_headers: Option<&'a str>,
}

impl<'a> Outgoing<'a> {
    /// Prepares a message. `private` is the frame's `~messagex` attribute, or empty. `is_converted` means
    /// that the body was converted, so the publisher's form and content type no longer apply.
    pub(crate) fn read(message: Egress<'a>, private: &'a str, is_converted: bool) -> Self {
        let mut form = None;
        let mut raw_properties = None;
        let mut raw_headers = None;
        if !private.is_empty() {
            // The attribute was validated when the message was published.
            let _ = json::members(private, |name, value| match &*name {
                "form" => form = json::text(value).and_then(|text| Form::parse(&text)),
                "properties" => raw_properties = Some(value),
                "headers" => raw_headers = Some(value),
                _ => {}
            });
        }
        let content_type = message.frame.attr(names::DATACONTENTTYPE);
        let data = message.frame.data();
        let body = match form.filter(|_| !is_converted) {
            Some(form) => Body::prefer(form, content_type, data),
            None if private.is_empty() && payload::compression(message.frame).is_some() => Body::Base64(data),
            None => Body::detect(content_type, data),
        };
        let mut properties = raw_properties
            .and_then(|raw_properties| Properties::parse(raw_properties).ok())
            .unwrap_or_default();
        if is_converted {
            properties.content_type = None;
        }
        let message_id = properties.message_id.clone().unwrap_or_else(|| metadata::id(message));
        Self { message, body, content_type, message_id, raw_properties, properties, raw_headers }
    }

    /// Returns the value of `encoding`, if the body needs one.
    pub(crate) fn encoding(&self) -> Option<&'static str> {
        (self.body.form() == Form::Base64).then_some(BASE64)
    }

    /// Appends the body, or returns it if it is large and can be written without copying.
    pub(crate) fn put_body(&self, buffer: &mut BytesMut) -> Option<Bytes> {
        match self.body {
            Body::Base64(data) => put_base64(buffer, data),
            Body::Text(text) => json::put_text(buffer, text),
            Body::Json(json) => match json.compact() {
                Cow::Borrowed(json) if json.len() >= SHARED_BYTES_MIN => {
                    return Some(self.message.frame.as_bytes().slice_ref(json.as_bytes()));
                }
                json => buffer.extend_from_slice(json.as_bytes()),
            },
        }
        None
    }

    /// Appends the publisher's properties, followed by those derived from the frame and envelope.
    pub(crate) fn put_properties(&self, buffer: &mut BytesMut) {
        let Egress { envelope, frame, .. } = self.message;
        let mut object = Object::begin(buffer);
        if let Some(raw_properties) = self.raw_properties {
            // Dead-lettering removes the TTL.
            let expired = envelope.expires_at_ms == 0 && !envelope.deaths.is_empty();
            let _ = json::members(raw_properties, |name, raw| {
                let is_stale = expired && name == "expiration";
                let is_generated = (name == "messageId" && self.properties.message_id.is_none())
                    || (name == "contentType" && self.properties.content_type.is_none());
                // Of several `userId` members only the last was verified.
                if !is_stale && !is_generated && name != "userId" && json::type_of(raw) != JsonType::Null {
                    object.raw(&name, raw);
                }
            });
        }
        let properties = &self.properties;
        if let Some(content_type) = self.content_type.filter(|_| properties.content_type.is_none()) {
            object.text("contentType", content_type);
        }
        for (own, name, attribute) in [
            (&properties.content_encoding, "contentEncoding", frame.attr(names::CONTENTENCODING)),
            (&properties.correlation_id, "correlationId", frame.attr(names::EMCORRELATIONID)),
            (&properties.reply_to, "replyTo", frame.attr(names::REPLYTO)),
            (&properties.message_type, "type", frame.attr(names::TYPE)),
        ] {
            if let (None, Some(value)) = (own, attribute) {
                object.text(name, value);
            }
        }
        if properties.message_id.is_none() {
            object.text("messageId", &self.message_id);
        }
        if properties.delivery_mode.is_none() && envelope.persistent {
            object.plain_name("deliveryMode").extend_from_slice(b"2");
        }
        if let Some(priority) = envelope.priority.filter(|_| properties.priority.is_none()) {
            object.field("priority", &priority);
        }
        if properties.timestamp_ms.is_none()
            && let Some(time) = frame.attr(names::TIME).and_then(|time| time.parse::<jiff::Timestamp>().ok())
        {
            object.field("timestamp", &time.as_millisecond());
        }
        if properties.expiration_ms.is_none()
            && let Some(ms) = frame.attr(names::EMTTL).and_then(|ms| ms.parse::<u64>().ok())
        {
            object.field("expiration", &ms);
        }
        if let Some(user) = properties.user_id.as_deref().or(envelope.publisher.as_deref()) {
            object.field("userId", user);
        }
        object.end();
    }

    /// Appends the headers, optionally with the dead-letter history.
    pub(crate) fn put_headers(&self, buffer: &mut BytesMut, with_deaths: bool, dialect: Dialect) {
        let Egress { envelope, frame, headers, .. } = self.message;
        let deaths = if with_deaths { envelope.deaths.as_slice() } else { &[] };
        let hidden = |name: &str| !envelope.deaths.is_empty() && is_death_header(name, dialect);
        // The message's partition, offset and timestamp in a topic engine replace any headers of the same names.
        let position = [names::EMMQPARTITION, names::EMMQOFFSET, metadata::RECORD_TIMESTAMP]
            .map(|name| Some((name, frame.attr(name)?)));
        if envelope.deaths.is_empty()
            && position == [None; 3]
            && let Some(raw_headers) = self.raw_headers
        {
            return buffer.put_slice(raw_headers.as_bytes());
        }
        let mut object = Object::begin(buffer);
        if let Some(raw_headers) = self.raw_headers {
            let _ = json::members(raw_headers, |name, raw| {
                if !hidden(&name) && !position.iter().flatten().any(|(replaced, _)| name == *replaced) {
                    object.raw(&name, raw);
                }
            });
            for (name, value) in position.into_iter().flatten() {
                object.field(name, value);
            }
        } else {
            for (header, value) in metadata::context_headers(frame) {
                object.text(header, value);
            }
            metadata::visit_unmapped_headers(frame, headers, &mut |name, value| {
                if !hidden(name) {
                    object.field(name, &HeaderJson(&value));
                }
            });
        }
        match dialect {
            Dialect::Standard => headers::put_deaths(&mut object, deaths),
            Dialect::Sdk => headers::put_sdk_deaths(&mut object, deaths, self.raw_headers),
        }
        object.end();
    }
}

/// Appends `bytes` as a base64 string. Base64 needs no escaping, so it bypasses the serializer.
fn put_base64(buffer: &mut BytesMut, bytes: &[u8]) {
    buffer.put_u8(b'"');
    buffer.put_slice(STANDARD.encode(bytes).as_bytes());
    buffer.put_u8(b'"');
}
