//! The `messagex` adaptor.
//!
//! | MessageX | frame and envelope |
//! |---|---|
//! | `body` any JSON but a string | data: its compact text; `datacontenttype` application/json unless given |
//! | `body` string | data: its UTF-8 bytes; `datacontenttype` text/plain unless given |
//! | `body` string, `encoding` base64 | data: the bytes; no `datacontenttype` unless given |
//! | `properties.messageId` | `id` |
//! | `properties.type` | `type` |
//! | `properties.contentType` | `datacontenttype` |
//! | `properties.contentEncoding` | `contentencoding` |
//! | headers `ce-id`, `cloudEvents:id` and so on | the CloudEvents attribute |
//! | `properties.timestamp` (ms) | `time` |
//! | `properties.correlationId` | `emcorrelationid` |
//! | `properties.replyTo` | `replyto` |
//! | `persistent`, or else any `properties.deliveryMode` but 1 | envelope: persistent |
//! | `properties.priority`, `properties.expiration` | envelope: priority, time to live |
//! | other properties, all headers, the body's form | `~messagex`: `{"form":..,"properties":{..},"headers":{..}}` |
//!
//! The private attribute is omitted if the attributes and envelope hold everything.

use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;

use base64::Engine as _;
use base64::alphabet::STANDARD as ALPHABET;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};
use bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireField, WireMessage, WireRef};
use framegate_broker::Death;
use framegate_frame::{FrameBuilder, FrameHead, FrameKind, Limits, Private, names};

use crate::body::{BASE64, Form, default_content_type};
use crate::commands::Dialect;
use crate::headers::{ADAPTOR, event_headers, private_text};
use crate::json::{self, JsonType, Object};
use crate::limits::{DELIVERY_RESERVE_BYTES, PAYLOAD_BYTES_MAX};
use crate::outgoing::Outgoing;
use crate::properties::{Properties, invalid};

/// Reads base64 with and without padding.
const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &ALPHABET,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The raw JSON fields of a published message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub(crate) body: &'a str,
    pub(crate) encoding: Option<&'a str>,
    /// A JSON object.
    pub(crate) properties: &'a str,
    /// A JSON object.
    pub(crate) headers: &'a str,
    pub(crate) persistent: Option<bool>,
}

/// The [`WireRef`] context of a PUBLISH command, whose JSON the session has already validated.
pub(crate) struct PublishContext {
    /// Generates the id of a message that has none.
    pub(crate) generate_id: fn() -> String,
    /// Receives the client's id or the generated one.
    pub(crate) message_id: Cell<String>,
    /// Set if the client gave no id.
    pub(crate) is_id_generated: Cell<bool>,
    /// Receives the unverified `userId` property.
    pub(crate) user_id: Cell<Option<String>>,
}

/// The output format of a delivery: the payload's members from `messageId` to `headers`.
///
/// The members before the body continue an open object in the output buffer. A large body is returned by
/// reference, so the members after it go to `tail`.
#[derive(Default)]
pub(crate) struct DeliveryFormat {
    /// Whether to include the dead-letter history in the headers.
    pub(crate) with_deaths: bool,
    /// Whether the body was converted, so that the publisher's form and content type no longer apply.
    pub(crate) is_converted: bool,
    pub(crate) dialect: Dialect,
    pub(crate) tail: BytesMut,
}

impl<'a> Incoming<'a> {
    /// Converts the message through the registered adaptor.
    pub(crate) fn decode_with(
        &self,
        adaptor: &dyn FrameAdaptor,
        context: &PublishContext,
    ) -> Result<Inbound, AdaptError> {
        let fields = [
            ("body", WireField::Text(self.body)),
            ("encoding", self.encoding.map_or(WireField::Absent, WireField::Text)),
            ("properties", WireField::Text(self.properties)),
            ("headers", WireField::Text(self.headers)),
            ("persistent", self.persistent.map_or(WireField::Absent, WireField::Flag)),
        ];
        adaptor.decode(WireRef::default().with_fields(&fields).with_context(context))
    }

    fn from_fields(message: WireRef<'a>) -> Self {
        Self {
            body: message.text("body").unwrap_or("null"),
            encoding: message.text("encoding"),
            properties: message.text("properties").unwrap_or("{}"),
            headers: message.text("headers").unwrap_or("{}"),
            persistent: message.flag("persistent"),
        }
    }

    /// Builds the frame. Fails with the name of an invalid field, or if a frame limit is exceeded.
    fn convert(&self, context: Option<&PublishContext>) -> Result<Inbound, AdaptError> {
        let properties = Properties::parse(self.properties)?;
        // Only a client's command has a context.
        if context.is_some() {
            properties.check_known()?;
        }
        let (form, data) = self.data()?;
        let content_type = properties.content_type.as_deref().or(default_content_type(form));
        let time = properties.timestamp_ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        let time_text = time.map(|time| time.to_string());
        let time_out_of_range = properties.timestamp_ms.is_some() && time.is_none();
        let private = self.private(form, content_type, properties.needs_private || time_out_of_range);
        let event = event_headers(self.headers);
        let given_id = properties.message_id.or_else(|| event.id().map(Cow::Borrowed));
        let is_id_generated = given_id.is_none();
        let message_id = given_id.or_else(|| context.map(|context| (context.generate_id)().into()));

        let attributes = [
            (names::ID, message_id.as_deref()),
            (names::TYPE, properties.message_type.as_deref()),
            (names::DATACONTENTTYPE, content_type),
            (names::TIME, time_text.as_deref()),
            (names::EMCORRELATIONID, properties.correlation_id.as_deref()),
            (names::REPLYTO, properties.reply_to.as_deref()),
            (
                names::CONTENTENCODING,
                properties.content_encoding.as_deref().filter(|label| !label.is_empty()),
            ),
        ];
        let attributes = event.merge(&attributes);
        let private = private.as_deref().map(|bytes| Private::bytes(ADAPTOR, bytes));
        let head = FrameHead::new(FrameKind::Event).private(private);
        let mut builder = FrameBuilder::new(head, attributes, data.len(), &Limits::GATEWAY)?;
        builder.push(&data)?;
        let inbound = Inbound {
            frame: builder.finish()?,
            persistent: self.persistent.unwrap_or(properties.delivery_mode != Some(1)),
            priority: properties.priority,
            ttl_ms: properties.expiration_ms,
            delay_ms: 0,
            keys: framegate_broker::Keys::new(),
        };
        if let Some(context) = context {
            context.message_id.set(message_id.unwrap_or_default().into_owned());
            context.is_id_generated.set(is_id_generated);
            context.user_id.set(properties.user_id.map(Cow::into_owned));
        }
        Ok(inbound)
    }

    /// Decodes the body. Returns its form (JSON value, string or base64) and its bytes.
    fn data(&self) -> Result<(Form, Cow<'_, [u8]>), AdaptError> {
        let is_text = json::type_of(self.body) == JsonType::Text;
        let text =
            || json::text_lossy(self.body).ok_or_else(|| invalid("body", "must be a valid JSON string"));
        match self.encoding {
            None if is_text => Ok((
                Form::Text,
                match text()? {
                    Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                    Cow::Owned(text) => Cow::Owned(text.into_bytes()),
                },
            )),
            None => Ok((
                Form::Json,
                match json::compact(self.body) {
                    Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
                    Cow::Owned(text) => Cow::Owned(text.into_bytes()),
                },
            )),
            Some(BASE64) if is_text => {
                let bytes = LENIENT.decode(&*text()?).map_err(|error| AdaptError::Invalid {
                    what: "body".to_owned(),
                    reason: format!("is not base64: {error}"),
                })?;
                Ok((Form::Base64, Cow::Owned(bytes)))
            }
            Some(BASE64) => Err(invalid("body", "must be a string when encoding is base64")),
            Some(_) => Err(invalid("encoding", "must be \"base64\"")),
        }
    }

    /// Returns the private attribute, or `None` if the attributes and envelope hold everything.
    fn private(&self, form: Form, content_type: Option<&str>, private_properties: bool) -> Option<Vec<u8>> {
        let form = (!form.is_implied_by(content_type)).then_some(form);
        let headers = json::compact(self.headers);
        let has_headers = headers != "{}";
        if form.is_none() && !private_properties && !has_headers {
            return None;
        }
        let mut buffer = BytesMut::new();
        let mut object = Object::begin(&mut buffer);
        if let Some(form) = form {
            object.field("form", form.as_str());
        }
        let properties = json::compact(self.properties);
        if properties != "{}" {
            object.raw("properties", &properties);
        }
        if has_headers {
            object.raw("headers", &headers);
        }
        object.end();
        Some(buffer.into())
    }
}

/// Converts MessageX messages.
///
/// A head is a JSON object with `encoding`, `properties`, `headers` and, inbound, `persistent`. A body is
/// JSON text.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Messagex;

impl FrameAdaptor for Messagex {
    fn name(&self) -> &'static str {
        ADAPTOR
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        let utf8 = |bytes| std::str::from_utf8(bytes).map_err(|error| invalid("message", &error.to_string()));
        let head = if message.head.is_empty() { "{}" } else { utf8(&message.head)? };
        let body = utf8(&message.body)?.trim_ascii();
        if !json::is_valid(body) {
            return Err(invalid("body", "must be JSON"));
        }
        let mut encoding = None;
        let mut incoming =
            Incoming { body, encoding: None, properties: "{}", headers: "{}", persistent: None };
        json::members(head, |name, value| match &*name {
            "encoding" => encoding = json::text(value),
            "properties" => incoming.properties = value,
            "headers" => incoming.headers = value,
            "persistent" => incoming.persistent = Some(value == "true"),
            _ => {}
        })
        .map_err(|error| invalid("head", &error.to_string()))?;
        if json::type_of(incoming.headers) != JsonType::Object {
            return Err(invalid("headers", "must be an object"));
        }
        incoming.encoding = encoding.as_deref();
        incoming.convert(None)
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        match message.context::<PublishContext>() {
            Some(context) => Incoming::from_fields(message).convert(Some(context)),
            None => self.to_frame(message.to_message()?),
        }
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        let Some(DeliveryFormat { with_deaths, is_converted, dialect, tail }) = format.downcast_mut() else {
            return encode_with_to_wire(self, message, format, out);
        };
        let private = private_text(message.frame);
        let outgoing = Outgoing::read(message, &private, *is_converted);
        let mut object = Object::resume(out);
        object.text("messageId", &outgoing.message_id);
        // A dead-letter queue is reached through the default exchange, but an SDK expects the publisher's key.
        let envelope = message.envelope;
        let original = Death::first(&envelope.deaths)
            .filter(|_| *dialect == Dialect::Sdk && envelope.exchange.is_empty());
        let original_key = original.and_then(|death| death.keys.first());
        object.text("exchangeName", original.map_or(&envelope.exchange, |death| &death.exchange).as_str());
        object.text("routingKey", original_key.map_or(envelope.key(), |key| key.as_str()));
        let shared = outgoing.put_body(object.plain_name("body"));
        tail.clear();
        if let Some(encoding) = outgoing.encoding() {
            Object::resume(tail).field("encoding", encoding);
        }
        tail.put_slice(b",\"properties\":");
        outgoing.put_properties(tail);
        tail.put_slice(b",\"headers\":");
        outgoing.put_headers(tail, *with_deaths, *dialect);
        Ok(shared.unwrap_or_default())
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let too_large = |bytes: usize| {
            let reason = format!("{bytes} bytes of JSON do not fit a packet");
            Err(AdaptError::Undeliverable { reason })
        };
        if message.frame.data().len() > PAYLOAD_BYTES_MAX {
            return too_large(message.frame.data().len());
        }
        let private = private_text(message.frame);
        let outgoing = Outgoing::read(message, &private, false);
        let mut head = BytesMut::new();
        let mut object = Object::begin(&mut head);
        if let Some(encoding) = outgoing.encoding() {
            object.field("encoding", encoding);
        }
        outgoing.put_properties(object.name("properties"));
        outgoing.put_headers(object.name("headers"), true, Dialect::Standard);
        object.end();
        let mut body = BytesMut::new();
        let shared = outgoing.put_body(&mut body);
        let body: Bytes = shared.unwrap_or_else(|| body.freeze());
        let bytes = head.len() + body.len();
        if bytes > PAYLOAD_BYTES_MAX - DELIVERY_RESERVE_BYTES {
            return too_large(bytes);
        }
        Ok(WireMessage { head: head.freeze(), body })
    }
}
