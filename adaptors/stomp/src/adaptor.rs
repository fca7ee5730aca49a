//! Converts between STOMP messages and frames.
//!
//! The head of a wire message is its header lines in STOMP 1.2. Headers that other protocols also know become
//! attributes. The rest are stored in the private attribute, in the same format.

use std::any::Any;
use std::borrow::Cow;

use framegate_adaptor_api::broker::{Death, HeaderValue};
use framegate_adaptor_api::bytes::{Bytes, BytesMut};
use framegate_adaptor_api::frame::{
    Frame, FrameBuilder, FrameHead, FrameKind, Limits, Private, names, unescape_bytes,
};
use framegate_adaptor_api::metadata::{EventHeaders, context_headers, header_text, visit_unmapped_headers};
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};

use crate::NAME;
use crate::codec::{Headers, Version, put_header};
use crate::destination::REPLY_QUEUE;

/// The headers that are attributes. RabbitMQ uses the same names.
const ATTRIBUTES: [(&str, &str); 6] = [
    ("amqp-message-id", names::ID),
    ("type", names::TYPE),
    ("content-type", names::DATACONTENTTYPE),
    ("content-encoding", names::CONTENTENCODING),
    ("correlation-id", names::EMCORRELATIONID),
    ("reply-to", names::REPLYTO),
];

/// The header that names the verified publisher, like AMQP's property.
pub(crate) const USER_ID: &str = "user-id";

/// The header with the time of another protocol's message, in seconds like AMQP's property.
const TIMESTAMP: &str = "timestamp";

/// The headers that describe a packet or a delivery. They are not stored, and a publisher cannot forge them.
const RESERVED: [&str; 13] = [
    "destination",
    "content-length",
    "receipt",
    "transaction",
    "subscription",
    "message-id",
    "ack",
    "redelivered",
    "persistent",
    "priority",
    "expiration",
    "x-delay",
    USER_ID,
];

/// The longest expiration or delay: ten years.
const DURATION_MS_MAX: u64 = 10 * 365 * 24 * 3600 * 1000;

pub(crate) struct Stomp;

impl FrameAdaptor for Stomp {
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
        let invalid = |reason| AdaptError::invalid("SEND", reason);
        let headers = Headers::parse(message.head, Version::V1_2).map_err(invalid)?;
        Ok(Inbound {
            persistent: headers.flag("persistent").map_err(invalid)?.unwrap_or(false),
            priority: headers.number("priority", i32::MIN..=i32::MAX).map_err(invalid)?,
            ttl_ms: headers.number("expiration", 0..=DURATION_MS_MAX).map_err(invalid)?,
            delay_ms: headers.number("x-delay", 0..=DURATION_MS_MAX).map_err(invalid)?.unwrap_or(0),
            ..Inbound::new(build_frame(&headers, message.body)?)
        })
    }

    /// `format` is the [`Version`] of the consumer's connection, or `()` for STOMP 1.2.
    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        let version = match format.downcast_ref::<Version>() {
            Some(version) => *version,
            None if format.is::<()>() => Version::V1_2,
            None => return Err(AdaptError::Undeliverable { reason: "unknown output format".to_owned() }),
        };
        visit_message_headers(message, &mut |name, value| put_header(out, version, name, value));
        Ok(message.frame.data_bytes())
    }
}

fn build_frame(headers: &Headers, body: &[u8]) -> Result<Frame, AdaptError> {
    let mut private = BytesMut::new();
    let mut event = EventHeaders::default();
    for (name, value) in headers.iter() {
        if !RESERVED.contains(&name) && ATTRIBUTES.iter().all(|(header, _)| *header != name) {
            put_header(&mut private, Version::V1_2, name, value);
            event.add(name, || HeaderValue::Text(value.into()));
        }
    }
    let properties = ATTRIBUTES.map(|(header, attribute)| match headers.get(header) {
        // Other protocols reply to the plain name of a queue.
        Some(value) if attribute == names::REPLYTO => {
            (attribute, value.strip_prefix(REPLY_QUEUE).or(Some(value)))
        }
        value => (attribute, value),
    });
    let head = FrameHead::new(FrameKind::Event).private(Some(Private::bytes(NAME, &private)));
    let mut builder =
        FrameBuilder::new(head, event.merge(&properties), body.len(), &Limits::GATEWAY.public())?;
    builder.push(body)?;
    Ok(builder.finish()?)
}

fn visit_message_headers(message: Egress<'_>, visit: &mut dyn FnMut(&str, &str)) {
    let Egress { frame, envelope, .. } = message;
    for (header, attribute) in ATTRIBUTES {
        match frame.attr(attribute) {
            Some(queue) if attribute == names::REPLYTO && !queue.starts_with('/') => {
                visit(header, &format!("{REPLY_QUEUE}{queue}"));
            }
            Some(value) => visit(header, value),
            None => {}
        }
    }
    if envelope.persistent {
        visit("persistent", "true");
    }
    if let Some(priority) = envelope.priority {
        visit("priority", &priority.to_string());
    }
    if let Some(ttl_ms) = envelope.ttl_ms {
        visit("expiration", &ttl_ms.to_string());
    }
    if let Some(user) = &envelope.publisher {
        visit(USER_ID, user.as_str());
    }
    // The entry of an operator's move has no queue.
    let last_death = envelope.deaths.iter().find(|death| !death.queue.is_empty());
    if let Some((first, last)) = Death::first(&envelope.deaths).zip(last_death) {
        visit("x-first-death-reason", first.reason.as_str());
        visit("x-first-death-queue", &first.queue);
        visit("x-first-death-exchange", &first.exchange);
        visit("x-last-death-reason", last.reason.as_str());
        visit("x-last-death-queue", &last.queue);
        visit("x-last-death-exchange", &last.exchange);
    }
    let mut time = frame.attr(names::TIME);
    let mut visit_custom = |name: &str, value: HeaderValue<'_>| {
        // The publisher's own header of this name takes precedence.
        time.take_if(|_| name == TIMESTAMP);
        let is_taken = RESERVED.contains(&name)
            || ATTRIBUTES
                .iter()
                .any(|(header, attribute)| *header == name && frame.attr(attribute).is_some())
            || (last_death.is_some()
                && (name.starts_with("x-first-death-") || name.starts_with("x-last-death-")));
        if let Some(text) = header_text(&value).filter(|_| !is_taken) {
            visit(name, &text);
        }
    };
    if frame.private().is_some_and(|(adaptor, _)| adaptor == NAME) {
        return read_headers(frame, &mut visit_custom);
    }
    for (name, value) in context_headers(frame) {
        visit_custom(name, HeaderValue::Text(value.into()));
    }
    visit_unmapped_headers(frame, message.headers, &mut visit_custom);
    if let Some(time) = time.and_then(|time| time.parse::<jiff::Timestamp>().ok()) {
        visit(TIMESTAMP, &time.as_second().to_string());
    }
}

/// Presents the headers of a STOMP message to other protocols and to headers exchanges.
pub(crate) fn read_headers(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let Some(Ok(lines)) = frame.private().map(|(_, escaped)| unescape_bytes(escaped)) else { return };
    for (name, value) in Headers::parse(&lines, Version::V1_2).unwrap_or_default().iter() {
        visit(name, HeaderValue::Text(value.into()));
    }
}

/// Returns the header lines without the removed ones, and with `user` as the publisher.
pub(crate) fn replace_user(
    lines: &[u8],
    is_removed: fn(&str) -> bool,
    user: Option<&str>,
) -> Option<Vec<u8>> {
    let headers = Headers::parse(lines, Version::V1_2).ok()?;
    let mut out = BytesMut::new();
    let others = headers.iter().filter(|(name, _)| !is_removed(name));
    for (name, value) in others.chain(user.map(|user| (names::FRAMEGATEUSER, user))) {
        put_header(&mut out, Version::V1_2, name, value);
    }
    Some(out.into())
}

/// Accepts well-formed headers from a topic engine. They hold no claims that a publisher could not make.
pub(crate) fn filter_private(lines: &[u8]) -> Option<Cow<'_, [u8]>> {
    Headers::parse(lines, Version::V1_2).is_ok().then_some(Cow::Borrowed(lines))
}
