//! A validated event, as a client published it.

use bytes::Bytes;
use framegate_adaptor_api::metadata::TOPIC;
use framegate_frame::is_reserved_from_clients;
use framegate_frame::names::{DATACONTENTTYPE, EMTTL, SOURCE, SPECVERSION, TYPE, is_user_header};

use super::EventError;
use super::attribute_list::{Attribute, AttributeList};
use super::error::{Location, Violations};
use super::rules::{REQUIRED, check_name, check_value};

/// The JSON type of an attribute value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scalar {
    Text,
    Integer,
    Boolean,
}

/// The attributes that an event must have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// All that CloudEvents requires.
    Complete,
    /// Also allows the short form: a `type` without `specversion` and `source`. Publishing completes it.
    CompleteOrShort,
}

/// The event data, distinguished by its wire representation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Data {
    /// No data member, or an empty body.
    Absent,
    /// The exact source text of a JSON `data` value.
    Json(Bytes),
    /// A `data` string with a media type other than JSON.
    Text(Bytes),
    /// Decoded `data_base64`, or an HTTP body.
    Binary(Bytes),
}

impl Data {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Absent => &[],
            Self::Json(bytes) | Self::Text(bytes) | Self::Binary(bytes) => bytes,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    /// In publish order, without duplicates or reserved names.
    pub(crate) attributes: AttributeList,
    pub(crate) data: Data,
}

impl Event {
    /// Validates the attributes and removes reserved ones. `location` locates an attribute in the request.
    pub(crate) fn validate(
        attributes: AttributeList,
        data: Data,
        form: Form,
        location: &dyn Fn(&str) -> Location,
        mut violations: Violations,
    ) -> Result<Self, EventError> {
        for Attribute { name, value, .. } in attributes.iter() {
            if let Err(detail) = check_name(name).and_then(|()| check_value(name, value)) {
                violations.add(location(name), detail);
            }
        }
        let has = |name: &str| attributes.get(name).is_some();
        let is_short = form == Form::CompleteOrShort && !has(SPECVERSION) && !has(SOURCE) && has(TYPE);
        for name in REQUIRED {
            // An attribute that failed to parse has already been reported.
            if !is_short && !has(name) && !violations.has(&location(name)) {
                violations.add(location(name), "is missing");
            }
        }
        let mut event = Self { attributes, data };
        // A forwarded event must not keep the topic from which it was received. The broker removes a client's
        // `framegateuser` too, but not from a structured event that is unwrapped at delivery.
        event
            .attributes
            .retain(|name| !is_reserved_from_clients(name) && name != TOPIC && !is_user_header(name));
        violations.into_result(event)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.attributes.get(name)
    }

    /// Adds a string attribute unless the event already has one with this name.
    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if self.get(name).is_none() {
            self.attributes.push(name, value, Scalar::Text);
        }
    }

    pub(crate) fn content_type(&self) -> Option<&str> {
        self.get(DATACONTENTTYPE)
    }

    /// Returns `emttl`, or else the time from `now_ms` until `expirytime`, which is at least 1 ms.
    pub(crate) fn ttl_ms(&self, now_ms: Option<u64>) -> Option<u64> {
        let explicit = self.get(EMTTL).and_then(|text| text.parse().ok());
        explicit.or_else(|| {
            let expires = super::to_unix_ms(self.get("expirytime")?)?;
            let remaining = expires.saturating_sub(i64::try_from(now_ms?).ok()?);
            Some(u64::try_from(remaining).unwrap_or(0).max(1))
        })
    }
}
