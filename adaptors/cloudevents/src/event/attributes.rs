//! Presents any message's attributes as CloudEvents attributes, in canonical order.
//!
//! Missing required attributes are derived from the message's origin, so they are the same in every
//! redelivery. Names and values that CloudEvents does not allow are normalized or dropped.
//!
//! The default `id` is the id of the queue or topic and the message's number, and the default `source` is
//! `/VHOST/EXCHANGE`.
//!
//! `framegatetopic` is the routing key, which the publisher chooses. It can therefore name any topic if the message
//! came through an exchange that is bound to its topic. A subscriber that distrusts the publishers must check
//! `framegateuser`, or subscribe to each topic separately.

use framegate_adaptor_api::Egress;
use framegate_adaptor_api::metadata::{self, DEFAULT_TYPE, TOPIC};
use framegate_broker::HeaderValue;
use framegate_frame::Frame;
use framegate_frame::names::{
    DATACONTENTTYPE, DATASCHEMA, EMTTL, ID, SOURCE, SPECVERSION, SUBJECT, TIME, TYPE,
};

use super::hints::Hints;
use super::model::Scalar;
use super::rules::{VERSION, check_char_rules, check_value, integer_text};
use super::time;
use crate::adaptor::NAME;

pub(super) const ACK_ID: &str = "framegateackid";
pub(super) const ATTEMPT: &str = "framegateattempt";
pub(super) const OFFSET: &str = "framegateoffset";
pub(super) const CURSOR: &str = "framegatecursor";
pub(super) const ACCEPTED_AT: &str = "framegatetime";
pub(super) const EPHEMERAL: &str = "framegateephemeral";
/// The attributes that describe a delivery. Readers trust them, so a publisher's own are never presented.
const SET_BY_SERVER: [&str; 7] = [TOPIC, ACK_ID, ATTEMPT, OFFSET, CURSOR, ACCEPTED_AT, EPHEMERAL];

/// Receives the attributes of a message.
pub(crate) trait AttributeVisitor {
    /// `value` is the canonical string form, and `scalar` is its JSON type.
    fn attribute(&mut self, name: &str, value: &str, scalar: Scalar);
    /// Called for an attribute that CloudEvents cannot represent.
    fn dropped(&mut self) {}
}

/// Returns the hints of a frame that was published as a CloudEvent. They are stored in its private attribute
/// and record details of the published form, such as the JSON types of extensions.
pub(crate) fn hints_of(frame: &Frame) -> Option<Hints<'_>> {
    frame.private().filter(|(adaptor, _)| *adaptor == NAME).map(|(_, text)| Hints::new(text))
}

/// Visits every attribute. `media_type` is reported as `datacontenttype`.
pub(crate) fn visit(message: Egress<'_>, media_type: Option<&str>, visitor: &mut dyn AttributeVisitor) {
    let frame = message.frame;
    visitor.attribute(SPECVERSION, VERSION, Scalar::Text);
    match valid_attribute(frame, ID, visitor) {
        Some(id) => visitor.attribute(ID, id, Scalar::Text),
        None => visitor.attribute(ID, &format!("{}-{}", message.origin.id, message.origin.seq), Scalar::Text),
    }
    match valid_attribute(frame, SOURCE, visitor) {
        Some(source) => visitor.attribute(SOURCE, source, Scalar::Text),
        None => visitor.attribute(SOURCE, &metadata::default_source(message), Scalar::Text),
    }
    let event_type = valid_attribute(frame, TYPE, visitor).unwrap_or(DEFAULT_TYPE);
    visitor.attribute(TYPE, event_type, Scalar::Text);
    if let Some(media_type) = media_type {
        visitor.attribute(DATACONTENTTYPE, media_type, Scalar::Text);
    }
    for name in [DATASCHEMA, SUBJECT] {
        if let Some(value) = valid_attribute(frame, name, visitor) {
            visitor.attribute(name, value, Scalar::Text);
        }
    }
    if let Some(text) = frame.attr(TIME).and_then(time::repaired) {
        visitor.attribute(TIME, &text, Scalar::Text);
    }
    visit_extensions(message, visitor);
}

fn valid_attribute<'a>(frame: &'a Frame, name: &str, visitor: &mut dyn AttributeVisitor) -> Option<&'a str> {
    let value = frame.attr(name)?;
    if check_value(name, value).is_err() {
        visitor.dropped();
        return None;
    }
    Some(value)
}

/// Returns the JSON type that an extension was published with, if its value still has that type.
pub(crate) fn scalar_of(hints: Hints<'_>, name: &str, value: &str) -> Scalar {
    match hints.scalar(name) {
        Scalar::Integer if integer_text(value).as_deref() == Some(value) => Scalar::Integer,
        Scalar::Boolean if matches!(value, "true" | "false") => Scalar::Boolean,
        _ => Scalar::Text,
    }
}

fn visit_extensions(message: Egress<'_>, visitor: &mut dyn AttributeVisitor) {
    let Egress { frame, envelope, .. } = message;
    let hints = hints_of(frame).unwrap_or_default();
    let generates_ttl = envelope.expires_at_ms != 0 && frame.attr(EMTTL).is_none();
    let unnamed = metadata::visit_extensions(frame, message.headers, &mut |name, value| {
        if SET_BY_SERVER.contains(&name) || (generates_ttl && name == EMTTL) {
            return;
        }
        let Some(text) = metadata::header_text(&value).filter(|text| check_char_rules(text).is_ok()) else {
            return visitor.dropped();
        };
        let scalar = match value {
            HeaderValue::Bool(_) => Scalar::Boolean,
            HeaderValue::Int(number) if i32::try_from(number).is_ok() => Scalar::Integer,
            _ => scalar_of(hints, name, &text),
        };
        visitor.attribute(name, &text, scalar);
    });
    (0..unnamed).for_each(|_| visitor.dropped());
    if generates_ttl {
        visitor.attribute(
            EMTTL,
            &envelope.expires_at_ms.saturating_sub(envelope.time_ms).to_string(),
            Scalar::Text,
        );
    }
    // An event that was not routed, such as a webhook's test event, has no topic.
    if !envelope.keys.is_empty() {
        match metadata::topic(message) {
            topic if check_char_rules(topic).is_ok() => visitor.attribute(TOPIC, topic, Scalar::Text),
            _ => visitor.dropped(),
        }
    }
}
