//! Maps CloudEvents attributes to and from the prefixed headers of protocols with AMQP-style properties.

use std::collections::BTreeSet;

use framegate_broker::{HeaderTable, HeaderValue};
use framegate_frame::Frame;
use framegate_frame::names::{
    DATACONTENTTYPE, DATASCHEMA, EMCORRELATIONID, EMTTL, FRAMEGATEUSER, ID, PARTITIONKEY, REPLYTO, SOURCE,
    SPECVERSION, SUBJECT, TIME, TYPE,
};

use super::headers::{header_text, visit_headers};
use crate::payload::{STRUCTURED_PREFIX, has_media_prefix};

/// The header prefixes of the CloudEvents bindings for RabbitMQ, AMQP 1.0 (two) and Kafka.
pub const EVENT_PREFIXES: [&str; 4] = ["ce-", "cloudEvents:", "cloudEvents_", "ce_"];

/// The attributes that are copied into the frame. Other extensions stay headers, which preserves their types.
const ATTRIBUTES: [&str; 11] = [
    SPECVERSION,
    ID,
    SOURCE,
    TYPE,
    DATACONTENTTYPE,
    DATASCHEMA,
    SUBJECT,
    TIME,
    EMCORRELATIONID,
    REPLYTO,
    PARTITIONKEY,
];

/// Context attributes that have no message property, with the headers that carry them.
const CONTEXT_HEADERS: [(&str, &str); 3] = [
    (SOURCE, "cloudEvents:source"),
    (SUBJECT, "cloudEvents:subject"),
    (DATASCHEMA, "cloudEvents:dataschema"),
];

/// Returns the name and value of a header for each context attribute that has no message property.
pub fn context_headers(frame: &Frame) -> impl Iterator<Item = (&'static str, &str)> {
    CONTEXT_HEADERS.into_iter().filter_map(|(attribute, header)| Some((header, frame.attr(attribute)?)))
}

/// Visits the headers that repeat neither a message property nor one of the [`context_headers`].
///
/// A prefixed extension is also visited under its plain name, where tracing libraries look for it.
pub fn visit_unmapped_headers(
    frame: &Frame,
    headers: &HeaderTable,
    visit: &mut dyn FnMut(&str, HeaderValue<'_>),
) {
    let mut aliases = BTreeSet::new();
    let mut user = frame.attr(FRAMEGATEUSER);
    headers.read(frame, &mut |name, value| {
        user.take_if(|_| name == FRAMEGATEUSER);
        aliases.extend(strip_event_prefix(name).map(str::to_owned));
        if !is_mapped_header(frame, name) {
            visit(name, value);
        }
    });
    // An adaptor without `Protocol::replace_user` does not have the identity among its headers.
    if let Some(user) = user {
        visit(FRAMEGATEUSER, HeaderValue::Text(user.into()));
    }
    if aliases.is_empty() {
        return;
    }
    headers.read(frame, &mut |name, _| {
        aliases.remove(name);
    });
    visit_headers(frame, headers, &mut |name, value| {
        if aliases.contains(name) && !is_mapped_header(frame, name) {
            visit(name, value);
        }
    });
}

fn is_mapped_header(frame: &Frame, name: &str) -> bool {
    match name {
        EMTTL | EMCORRELATIONID | REPLYTO => frame.attr(name).is_some(),
        _ => CONTEXT_HEADERS
            .iter()
            .any(|(attribute, header)| *header == name && frame.attr(attribute).is_some()),
    }
}

/// Returns the rest of a header name that starts with one of [`EVENT_PREFIXES`], ignoring case.
#[must_use]
pub fn strip_event_prefix(header: &str) -> Option<&str> {
    EVENT_PREFIXES.iter().find_map(|prefix| {
        let (start, rest) = header.split_at_checked(prefix.len())?;
        (start.eq_ignore_ascii_case(prefix) && !rest.is_empty()).then_some(rest)
    })
}

/// The event attributes among the headers of a published message. Allocates only if there are any.
///
/// The server sets both `ce-id` and `cloudEvents:id` on deliveries. A published message with both is the same
/// event again, as in a retry, unless it contradicts them. Then it is a new message that has copied the
/// headers, usually for tracing, and has no event attributes of its own.
#[derive(Debug, Default)]
pub struct EventHeaders {
    attributes: Vec<(&'static str, String)>,
    has_ce_id: bool,
    has_cloudevents_id: bool,
    has_different_ids: bool,
}

impl EventHeaders {
    /// Records a header if it is an event attribute. The first value of an attribute wins.
    pub fn add<'v>(&mut self, header: &str, value: impl FnOnce() -> HeaderValue<'v>) {
        self.has_ce_id |= header == "ce-id";
        self.has_cloudevents_id |= header == "cloudEvents:id";
        let Some(name) = strip_event_prefix(header) else { return };
        let Some(name) = ATTRIBUTES.into_iter().find(|known| known.eq_ignore_ascii_case(name)) else {
            return;
        };
        if let Some(first) = self.get(name) {
            self.has_different_ids |= name == ID && header_text(&value()).as_deref() != Some(first);
            return;
        }
        let text = match (name, value()) {
            // AMQP 1.0 timestamps are in milliseconds.
            (TIME, HeaderValue::Int(ms)) => {
                jiff::Timestamp::from_millisecond(ms).ok().map(|time| time.to_string())
            }
            (_, value) => header_text(&value).map(String::from),
        };
        self.attributes.extend(text.filter(|text| !text.is_empty()).map(|text| (name, text)));
    }

    /// Returns the event's id.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.get(ID).filter(|_| !self.is_copied(&[]))
    }

    fn get(&self, attribute: &str) -> Option<&str> {
        self.attributes.iter().find(|(name, _)| *name == attribute).map(|(_, value)| value.as_str())
    }

    /// Returns whether these are the headers of another message's delivery. That shows in a different id, or
    /// in a reply that has the headers of its request but no reply address.
    fn is_copied(&self, properties: &[(&str, Option<&str>)]) -> bool {
        let property =
            |attribute| properties.iter().find(|(name, _)| *name == attribute).and_then(|(_, value)| *value);
        self.has_ce_id
            && self.has_cloudevents_id
            && (self.has_different_ids
                || property(ID).is_some_and(|id| self.get(ID) != Some(id))
                || (self.get(REPLYTO).is_some() && property(REPLYTO).is_none()))
    }

    /// Combines the headers with the attributes that the message's own `properties` map to.
    ///
    /// The headers determine the id, type and time, because frameworks generate those properties. In
    /// structured mode the body is the event, so the headers are ignored.
    pub fn merge<'a>(
        &'a self,
        properties: &'a [(&'a str, Option<&'a str>)],
    ) -> impl Iterator<Item = (&'a str, &'a str)> + Clone {
        let is_copied = self.is_copied(properties);
        let properties = properties.iter().filter_map(|&(name, value)| Some((name, value?)));
        let is_structured = |(name, value): (&str, &str)| {
            name == DATACONTENTTYPE && has_media_prefix(value, STRUCTURED_PREFIX)
        };
        let is_ignored = self.attributes.is_empty() || is_copied || properties.clone().any(is_structured);
        let headers = if is_ignored { &[][..] } else { &self.attributes };
        let header_wins = |name: &str| matches!(name, ID | TYPE | TIME);
        let from_properties = properties
            .clone()
            .filter(move |(name, _)| !headers.iter().any(|(header, _)| header == name && header_wins(name)));
        let from_headers =
            headers.iter().map(|(name, value)| (*name, value.as_str())).filter(move |(name, _)| {
                header_wins(name) || properties.clone().all(|(property, _)| property != *name)
            });
        from_headers.chain(from_properties)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_override_the_id_but_not_the_reply_address() {
        let mut event = EventHeaders::default();
        for header in ["CE-Id", "cloudEvents:id", "cloudEvents_replyto", "source", "ce-other"] {
            event.add(header, || HeaderValue::Text(header.into()));
        }
        event.add("ce_time", || HeaderValue::Int(1500));
        let merged: Vec<_> = event.merge(&[(ID, Some("m")), (TYPE, None), (REPLYTO, Some("q"))]).collect();
        assert_eq!(merged, [(ID, "CE-Id"), (TIME, "1970-01-01T00:00:01.5Z"), (REPLYTO, "q")]);
        assert_eq!(event.merge(&[(DATACONTENTTYPE, Some("application/cloudevents+json"))]).count(), 1);
    }
}
