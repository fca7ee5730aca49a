//! Converts between MQTT messages and frames.
//!
//! The head of a wire message, and the private attribute, have this layout:
//!
//! ```text
//! 0x40 | retain << 2 | QoS     publisher's client id, as a string     properties, without their length
//! ```
//!
//! The first four bits are the version of the layout. A message that needs none of it has no private attribute.
//! In that attribute, an empty Content Type records that the publisher sent none, although the frame has one.
//!
//! No Local also covers retained, routed and dead-lettered copies of a client's message. A responder that
//! sends to the Response Topic as if it were a queue reaches the requester if the reply has a correlation id,
//! the responder may write that topic, and the requester's filter does not start with a wildcard.

use std::any::Any;
use std::borrow::Cow;

use framegate_adaptor_api::broker::HeaderValue;
use framegate_adaptor_api::bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::frame::{
    Frame, FrameBuilder, FrameHead, FrameKind, Limits, Private, names, unescape_bytes,
};
use framegate_adaptor_api::metadata::{EventHeaders, header_text, visit_headers};
use framegate_adaptor_api::payload::{Accept, Converter, TEXT};
use framegate_adaptor_api::serde_json::{self, value::RawValue};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};

use crate::codec::property::{self, Value};
use crate::codec::{Fault, Properties, PublishPacket, Reader, Version, is_disallowed, put_text};
use crate::{NAME, topic};

const LAYOUT: u8 = 0x40;
const RETAIN: u8 = 0x04;
/// Starts the publisher of a message that a bridge has brought.
pub(crate) const BRIDGE_MARK: &str = "\u{1}bridge ";
const STRING_BYTES_MAX: usize = u16::MAX as usize;

/// The parts of a message besides its topic and payload.
pub(crate) struct Head<'a> {
    pub(crate) qos: u8,
    pub(crate) retain: bool,
    /// The publisher's client id, if a subscription with No Local may need it. Otherwise empty.
    pub(crate) publisher: &'a str,
    pub(crate) properties: Properties<'a>,
}

impl<'a> Head<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, Fault> {
        let mut reader = Reader(bytes);
        let flags = reader.byte()?;
        if flags & !7 != LAYOUT || flags & 3 == 3 {
            return Err(Fault::malformed(format_args!("{flags:#04x} are not the flags of a message")));
        }
        let publisher = reader.text()?;
        let properties = Properties::parse(reader.0, property::OF_MESSAGE)?;
        Ok(Self { qos: flags & 3, retain: flags & RETAIN != 0, publisher, properties })
    }

    fn put_start(out: &mut BytesMut, qos: u8, retain: bool, publisher: &str) {
        out.put_u8(LAYOUT | qos | if retain { RETAIN } else { 0 });
        put_text(out, publisher);
    }

    /// Writes the head with the properties that `keep` accepts.
    fn put(&self, out: &mut BytesMut, keep: impl Fn(u8, Value<'_>) -> bool) {
        Self::put_start(out, self.qos, self.retain, self.publisher);
        for property in self.properties.iter().filter(|property| keep(property.id, property.value)) {
            out.put_slice(property.encoded);
        }
    }
}

/// Converts a client's packet or will through `adaptor`, which may be wrapped in layers.
pub(crate) fn decode_packet(
    adaptor: &dyn FrameAdaptor,
    packet: &PublishPacket<'_>,
    client_id: &str,
) -> Result<Inbound, AdaptError> {
    // A client could otherwise keep its messages from a bridge.
    decode_from(adaptor, packet, if client_id.starts_with(BRIDGE_MARK) { "" } else { client_id })
}

/// Like [`decode_packet`], for any publisher.
pub(crate) fn decode_from(
    adaptor: &dyn FrameAdaptor,
    packet: &PublishPacket<'_>,
    publisher: &str,
) -> Result<Inbound, AdaptError> {
    let &PublishPacket { qos, retain, properties, payload, .. } = packet;
    if publisher.is_empty() && !retain && properties.iter().next().is_none() {
        return adaptor.decode(WireRef::new(&[LAYOUT | qos, 0, 0], payload));
    }
    let mut head = BytesMut::new();
    Head { qos, retain, publisher, properties }.put(&mut head, |id, _| property::OF_MESSAGE & (1 << id) != 0);
    adaptor.decode(WireRef::new(&head, payload))
}

/// Returns the private attribute of a frame that was published over MQTT, if it has one.
pub(crate) fn private(frame: &Frame) -> Option<Cow<'_, [u8]>> {
    frame
        .private()
        .filter(|(adaptor, _)| *adaptor == NAME)
        .and_then(|(_, escaped)| unescape_bytes(escaped).ok())
}

/// Applies `conversion.prefer_json` to the messages of other protocols. An MQTT message stays as it was published.
pub(crate) fn convert_foreign<'f>(converter: &Converter, frame: &'f Frame) -> Cow<'f, Frame> {
    let is_foreign = || match frame.private() {
        Some((adaptor, _)) => adaptor != NAME,
        // A message without properties has at most the publisher's identity.
        None => frame.attrs().any(|(name, _)| name != names::FRAMEGATEUSER),
    };
    if converter.wants_json(Accept::Default) && is_foreign() {
        converter.convert(frame, Accept::Json)
    } else {
        Cow::Borrowed(frame)
    }
}

pub(crate) struct Mqtt;

impl FrameAdaptor for Mqtt {
    fn name(&self) -> &'static str {
        NAME
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.decode(WireRef::new(&message.head, &message.body))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let mut head = BytesMut::new();
        let body = self.encode(message, &mut (), &mut head)?;
        Ok(WireMessage { head: head.freeze(), body })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let head =
            Head::parse(message.head).map_err(|fault| AdaptError::invalid("PUBLISH", fault.message))?;
        let frame = match message.head {
            // The persistence tells QoS 0 from 1.
            [flags, 0, 0] if flags & !1 == LAYOUT => {
                Frame::build(FrameKind::Event, [] as [(&str, &str); 0], message.body, &Limits::GATEWAY)?
            }
            _ => build_frame(&head, message.body)?,
        };
        let ttl_ms =
            head.properties.number(property::MESSAGE_EXPIRY).map(|seconds| u64::from(seconds) * 1000);
        Ok(Inbound { persistent: head.qos > 0, ttl_ms, ..Inbound::new(frame) })
    }

    /// With a [`Version`] as the format, this writes only the properties that stay the same in every delivery.
    /// With `()`, it writes a whole head.
    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        let version = format.downcast_ref::<Version>();
        if version.is_none() && !format.is::<()>() {
            return Err(AdaptError::Undeliverable { reason: "unknown output format".to_owned() });
        }
        if matches!(version, None | Some(Version::V5)) {
            let private = private(message.frame);
            let head = private.as_deref().and_then(|bytes| Head::parse(bytes).ok());
            if version.is_none() {
                let plain = (message.envelope.persistent.into(), false, "");
                let (qos, retain, publisher) =
                    head.as_ref().map_or(plain, |h| (h.qos, h.retain, h.publisher));
                Head::put_start(out, qos, retain, publisher);
                if let Some(ttl_ms) = message.envelope.ttl_ms {
                    put_expiry(out, ttl_ms);
                }
            }
            let was_sent =
                || head.as_ref().is_none_or(|head| head.properties.get(property::CONTENT_TYPE).is_none());
            let content_type = message.frame.attr(names::DATACONTENTTYPE).filter(|_| was_sent());
            put_attribute(out, property::CONTENT_TYPE, content_type);
            match head {
                Some(head) => put_own_properties(out, head.properties),
                None => put_foreign_properties(out, message),
            }
        }
        Ok(message.frame.data_bytes())
    }
}

/// Returns whether a property is rebuilt from the frame or its envelope, which the broker may change.
fn is_derived(id: u8) -> bool {
    matches!(id, property::CONTENT_TYPE | property::MESSAGE_EXPIRY)
}

fn build_frame(head: &Head<'_>, body: &[u8]) -> Result<Frame, AdaptError> {
    let mut private = BytesMut::new();
    let mut event = EventHeaders::default();
    let properties = head.properties;
    head.put(&mut private, |id, _| !is_derived(id));
    // The CloudEvents binding for MQTT has no prefix, so only `specversion` tells an event from other headers.
    let is_event = properties.pairs().any(|(name, _)| name == names::SPECVERSION);
    for (name, value) in properties.pairs() {
        let is_attribute = is_event && (names::CONTEXT.contains(&name) || name == names::PARTITIONKEY);
        let name = if is_attribute { Cow::Owned(format!("ce_{name}")) } else { Cow::Borrowed(name) };
        event.add(&name, || HeaderValue::Text(value.into()));
    }
    let mut content_type = properties.text(property::CONTENT_TYPE);
    if content_type.is_none() {
        let from_event = event.merge(&[]).find(|(name, _)| *name == names::DATACONTENTTYPE);
        content_type =
            from_event.map(|(_, value)| value).or_else(|| is_plain_text(properties, body).then_some(TEXT));
        put_attribute(&mut private, property::CONTENT_TYPE, content_type.and(Some("")));
    }
    let reply_to = properties.text(property::RESPONSE_TOPIC).map(topic::swapped);
    let attributes = [
        (names::DATACONTENTTYPE, content_type),
        (names::EMCORRELATIONID, properties.text(property::CORRELATION_DATA)),
        (names::REPLYTO, reply_to.as_deref()),
    ];
    let head = FrameHead::new(FrameKind::Event).private(Some(Private::bytes(NAME, &private)));
    let mut builder =
        FrameBuilder::new(head, event.merge(&attributes), body.len(), &Limits::GATEWAY.public())?;
    builder.push(body)?;
    Ok(builder.finish()?)
}

/// Returns whether a payload is marked as UTF-8, and is not JSON, which consumers recognize without a content type.
fn is_plain_text(properties: Properties<'_>, body: &[u8]) -> bool {
    properties.number(property::PAYLOAD_FORMAT) == Some(1)
        && str::from_utf8(body).is_ok_and(|text| serde_json::from_str::<&RawValue>(text).is_err())
}

/// Forwards the properties of an MQTT publisher, who may have used characters that a subscriber refuses.
fn put_own_properties(out: &mut BytesMut, properties: Properties<'_>) {
    for property in properties.iter().filter(|property| !is_derived(property.id)) {
        match property.value {
            Value::Pair(name, value) => put_pair(out, name, value),
            // A changed Response Topic would be another topic.
            Value::Text(topic) if topic.contains(is_disallowed) => {}
            _ => out.put_slice(property.encoded),
        }
    }
}

fn put_foreign_properties(out: &mut BytesMut, Egress { frame, headers, .. }: Egress<'_>) {
    if frame.attr_count() == 0 {
        return;
    }
    let reply_to = frame.attr(names::REPLYTO).filter(|key| topic::has_name(key)).map(topic::swapped);
    put_attribute(out, property::RESPONSE_TOPIC, reply_to.as_deref());
    // Correlation Data is binary, so it may have any character.
    if let Some(id) = frame.attr(names::EMCORRELATIONID).filter(|id| id.len() <= STRING_BYTES_MAX) {
        out.put_u8(property::CORRELATION_DATA);
        put_text(out, id);
    }
    for name in names::CONTEXT.into_iter().filter(|name| *name != names::DATACONTENTTYPE) {
        if let Some(value) = frame.attr(name) {
            put_pair(out, name, value);
        }
    }
    visit_headers(frame, headers, &mut |name, value| {
        let is_written =
            names::CONTEXT.contains(&name) || matches!(name, names::REPLYTO | names::EMCORRELATIONID);
        if let Some(text) = header_text(&value).filter(|_| !(is_written && frame.attr(name).is_some())) {
            put_pair(out, name, &text);
        }
    });
}

/// Replaces the characters at which a subscriber may disconnect. Returns `None` if the result is too long.
fn to_string_field(text: &str) -> Option<Cow<'_, str>> {
    let text = match text.contains(is_disallowed) {
        true => Cow::Owned(text.replace(is_disallowed, "\u{fffd}")),
        false => Cow::Borrowed(text),
    };
    (text.len() <= STRING_BYTES_MAX).then_some(text)
}

fn put_attribute(out: &mut BytesMut, id: u8, value: Option<&str>) {
    if let Some(value) = value.and_then(to_string_field) {
        out.put_u8(id);
        put_text(out, &value);
    }
}

/// Appends a user property, unless it is too long.
fn put_pair(out: &mut BytesMut, name: &str, value: &str) {
    if let Some((name, value)) = to_string_field(name).zip(to_string_field(value)) {
        out.put_u8(property::USER);
        put_text(out, &name);
        put_text(out, &value);
    }
}

pub(crate) fn put_expiry(out: &mut BytesMut, remaining_ms: u64) {
    out.put_u8(property::MESSAGE_EXPIRY);
    out.put_u32(u32::try_from(remaining_ms.div_ceil(1000)).unwrap_or(u32::MAX));
}

/// Presents user properties as headers to other protocols and to headers exchanges.
pub(crate) fn read_headers(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let private = private(frame);
    let Some(head) = private.as_deref().and_then(|bytes| Head::parse(bytes).ok()) else { return };
    for (name, value) in head.properties.pairs() {
        if !(names::CONTEXT.contains(&name) && frame.attr(name) == Some(value)) {
            visit(name, HeaderValue::Text(value.into()));
        }
    }
}

/// Returns the private attribute without the removed properties, and with `user` as the publisher.
pub(crate) fn replace_user(
    private: &[u8],
    is_removed: fn(&str) -> bool,
    user: Option<&str>,
) -> Option<Vec<u8>> {
    let mut out = BytesMut::new();
    Head::parse(private)
        .ok()?
        .put(&mut out, |_, value| !matches!(value, Value::Pair(name, _) if is_removed(name)));
    if let Some(user) = user {
        put_pair(&mut out, names::FRAMEGATEUSER, user);
    }
    Some(out.into())
}

/// Accepts a well-formed attribute from a topic engine.
pub(crate) fn filter_private(private: &[u8]) -> Option<Cow<'_, [u8]>> {
    Head::parse(private).is_ok().then_some(Cow::Borrowed(private))
}
