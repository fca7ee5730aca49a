//! Presents any message's attributes as CloudEvents attributes, in canonical order.
//!
//! Missing required attributes are derived from the message's origin, so they are the same in every
//! redelivery. Names and values that CloudEvents does not allow are normalized or dropped.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::Egress;
use framegate_broker::HeaderValue;
use framegate_frame::names::{
    CONTEXT, DATACONTENTTYPE, DATASCHEMA, EMTTL, ID, SOURCE, SPECVERSION, SUBJECT, TIME, TYPE,
};
use framegate_frame::{Frame, is_reserved_from_clients};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::hints::Hints;
use super::model::Scalar;
use super::rules::{VERSION, check_char_rules, check_name, check_value, integer_text};
use super::time;
use crate::adaptor::NAME;

/// Characters to escape in a generated `source`. The slash is kept because it is the default vhost.
const SEGMENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/').remove(b':');

const DEFAULT_TYPE: &str = "framegate.message";

/// Receives the attributes of a message.
pub(crate) trait AttributeVisitor {
    /// `value` is the canonical string form, and `scalar` is its JSON type.
    fn attribute(&mut self, name: &str, value: &str, scalar: Scalar);
    /// Called for an attribute that CloudEvents cannot represent.
    fn dropped(&mut self) {}
}

/// Returns the private attribute of a frame that was published as a CloudEvent.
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
        None => {
            let vhost = utf8_percent_encode(&message.origin.vhost, SEGMENT);
            let exchange = utf8_percent_encode(&message.envelope.exchange, SEGMENT);
            visitor.attribute(SOURCE, &format!("/{vhost}/{exchange}"), Scalar::Text);
        }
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
pub(crate) fn scalar_of(private: Hints<'_>, name: &str, value: &str) -> Scalar {
    match private.scalar(name) {
        Scalar::Integer if integer_text(value).as_deref() == Some(value) => Scalar::Integer,
        Scalar::Boolean if matches!(value, "true" | "false") => Scalar::Boolean,
        _ => Scalar::Text,
    }
}

fn visit_extensions(message: Egress<'_>, visitor: &mut dyn AttributeVisitor) {
    let frame = message.frame;
    let private = hints_of(frame).unwrap_or_default();
    let mut lowered: Vec<String> = Vec::new();
    for (name, value) in frame.attrs() {
        if CONTEXT.contains(&name) || is_reserved_from_clients(name) {
            continue;
        }
        if check_char_rules(value).is_err() {
            visitor.dropped();
        } else if check_name(name).is_ok() {
            visitor.attribute(name, value, scalar_of(private, name, value));
        } else if let Some(name) = normalize_name(frame, name, &lowered, visitor) {
            // The lower-case form of the name is valid and unused.
            visitor.attribute(&name, value, Scalar::Text);
            lowered.push(name);
        }
    }
    if frame.attr(EMTTL).is_none() && message.envelope.expires_at_ms != 0 {
        let ttl_ms = message.envelope.expires_at_ms.saturating_sub(message.envelope.time_ms);
        visitor.attribute(EMTTL, &ttl_ms.to_string(), Scalar::Text);
        lowered.push(EMTTL.to_owned());
    }
    if frame.private().is_some_and(|(adaptor, _)| adaptor != NAME) {
        message
            .headers
            .read(frame, &mut |name, value| visit_header(frame, name, &value, &mut lowered, visitor));
    }
}

fn normalize_name(
    frame: &Frame,
    name: &str,
    used_names: &[String],
    visitor: &mut dyn AttributeVisitor,
) -> Option<String> {
    let lower = name.to_ascii_lowercase();
    let is_available = check_name(&lower).is_ok()
        && !CONTEXT.contains(&lower.as_str())
        && !is_reserved_from_clients(&lower)
        && frame.attr(&lower).is_none()
        && !used_names.contains(&lower);
    if !is_available {
        visitor.dropped();
    }
    is_available.then_some(lower)
}

/// Visits another protocol's header as an extension of the closest CloudEvents type.
fn visit_header(
    frame: &Frame,
    name: &str,
    value: &HeaderValue<'_>,
    used_names: &mut Vec<String>,
    visitor: &mut dyn AttributeVisitor,
) {
    if frame.attr(name).is_some() {
        return; // Already visited as an attribute.
    }
    let (text, scalar) = match value {
        HeaderValue::Null => return,
        HeaderValue::Bool(flag) => (flag.to_string(), Scalar::Boolean),
        HeaderValue::Int(number) if i32::try_from(*number).is_ok() => (number.to_string(), Scalar::Integer),
        HeaderValue::Int(number) => (number.to_string(), Scalar::Text),
        HeaderValue::Float(number) => (number.to_string(), Scalar::Text),
        HeaderValue::Text(text) => (text.as_ref().to_owned(), Scalar::Text),
        HeaderValue::Bytes(bytes) => (STANDARD.encode(bytes), Scalar::Text),
        HeaderValue::Time(seconds) => {
            let stamp = i64::try_from(*seconds).ok().and_then(|s| jiff::Timestamp::from_second(s).ok());
            (stamp.map_or_else(|| seconds.to_string(), |stamp| stamp.to_string()), Scalar::Text)
        }
    };
    if check_char_rules(&text).is_err() {
        return visitor.dropped();
    }
    let Some(name) = normalize_name(frame, name, used_names, visitor) else { return };
    visitor.attribute(&name, &text, scalar);
    used_names.push(name);
}
