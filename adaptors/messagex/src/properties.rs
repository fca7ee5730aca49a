//! Validates a message's `properties` object and extracts the values that the broker uses.

use std::borrow::Cow;

use framegate_adaptor_api::AdaptError;

use crate::errors::{truncated, unknown_reason};
use crate::json::{self, JsonType};

/// The maximum TTL: about 136 years.
const EXPIRATION_MS_MAX: u64 = 1 << 42;

const NAMES: [&str; 12] = [
    "appId",
    "contentEncoding",
    "contentType",
    "correlationId",
    "deliveryMode",
    "expiration",
    "messageId",
    "priority",
    "replyTo",
    "timestamp",
    "type",
    "userId",
];

/// The properties that map to attributes or to the envelope.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct Properties<'a> {
    pub(crate) content_type: Option<Cow<'a, str>>,
    pub(crate) content_encoding: Option<Cow<'a, str>>,
    pub(crate) delivery_mode: Option<i64>,
    pub(crate) priority: Option<i32>,
    pub(crate) correlation_id: Option<Cow<'a, str>>,
    pub(crate) reply_to: Option<Cow<'a, str>>,
    pub(crate) expiration_ms: Option<u64>,
    pub(crate) message_id: Option<Cow<'a, str>>,
    pub(crate) timestamp_ms: Option<i64>,
    pub(crate) message_type: Option<Cow<'a, str>>,
    pub(crate) user_id: Option<Cow<'a, str>>,
    /// Whether some members can only be preserved in the private attribute.
    pub(crate) needs_private: bool,
    /// The first unknown member.
    unknown: Option<String>,
}

impl<'a> Properties<'a> {
    /// Parses an object. Null counts as absent. Unknown members are allowed, because stored messages may have them.
    ///
    /// # Errors
    /// `Invalid` naming the property.
    pub(crate) fn parse(object: &'a str) -> Result<Self, AdaptError> {
        let mut properties = Self::default();
        if object == "{}" {
            return Ok(properties);
        }
        let mut first_error = None;
        let parsed = json::members(object, |name, raw| {
            if let Err(reason) = properties.set(&name, raw) {
                first_error.get_or_insert_with(|| invalid(&format!("properties.{name}"), reason));
            }
        });
        parsed.map_err(|error| invalid("properties", &error.to_string()))?;
        first_error.map_or(Ok(properties), Err)
    }

    /// Refuses an unknown member of a new message.
    pub(crate) fn check_known(&self) -> Result<(), AdaptError> {
        let Some(name) = &self.unknown else { return Ok(()) };
        let reason = format!("{} (your own metadata belongs in 'headers')", unknown_reason(name, NAMES));
        Err(invalid(&format!("properties.{name}"), &reason))
    }

    fn set(&mut self, name: &str, raw: &'a str) -> Result<(), &'static str> {
        if json::type_of(raw) == JsonType::Null && NAMES.contains(&name) {
            self.needs_private = true;
            return Ok(());
        }
        match name {
            "contentType" => self.content_type = Some(text(raw)?),
            "correlationId" => self.correlation_id = Some(text(raw)?),
            "replyTo" => self.reply_to = Some(text(raw)?),
            "messageId" => self.message_id = Some(text(raw)?).filter(|id| !id.is_empty()),
            "type" => self.message_type = Some(text(raw)?),
            "deliveryMode" => {
                let mode = json::integer(raw).filter(|mode| matches!(mode, 1 | 2));
                self.delivery_mode = Some(mode.ok_or("must be 1 or 2")?);
                self.needs_private |= mode == Some(1);
            }
            "priority" => {
                let priority = json::integer(raw).filter(|priority| (0..=255).contains(priority));
                self.priority = priority.and_then(|priority| i32::try_from(priority).ok());
                self.priority.ok_or("must be an integer from 0 to 255")?;
            }
            "timestamp" => {
                self.timestamp_ms = Some(json::integer(raw).ok_or("must be an integer number of ms")?);
            }
            "expiration" => {
                self.needs_private = true;
                self.expiration_ms =
                    Some(expiration(raw).ok_or("must be an integer number of ms, 0 or more")?);
            }
            "userId" => {
                self.needs_private = true;
                self.user_id = Some(text(raw)?);
            }
            "contentEncoding" => {
                self.needs_private = true;
                self.content_encoding = Some(text(raw)?);
            }
            "appId" => {
                self.needs_private = true;
                text(raw)?;
            }
            _ => {
                self.needs_private = true;
                self.unknown.get_or_insert_with(|| truncated(name));
            }
        }
        Ok(())
    }
}

fn text(raw: &str) -> Result<Cow<'_, str>, &'static str> {
    json::text(raw).ok_or("must be a string")
}

/// Parses a number or a string of digits.
fn expiration(raw: &str) -> Option<u64> {
    let number = match json::type_of(raw) {
        JsonType::Text => {
            let digits = json::text(raw).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()))?;
            digits.parse().ok()?
        }
        _ => u64::try_from(json::integer(raw)?).ok()?,
    };
    Some(number).filter(|ms| *ms <= EXPIRATION_MS_MAX)
}

pub(crate) fn invalid(field: &str, reason: &str) -> AdaptError {
    AdaptError::invalid(field, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn properties_are_parsed_and_private_ones_detected() {
        let object =
            r#"{"contentType":"a/b","priority":4,"messageId":"m","timestamp":5,"type":"t","replyTo":"r"}"#;
        let properties = Properties::parse(object).unwrap();
        assert_eq!(properties.content_type.as_deref(), Some("a/b"));
        assert_eq!((properties.priority, properties.timestamp_ms), (Some(4), Some(5)));
        assert!(!properties.needs_private);
        for private in [r#"{"appId":"a"}"#, r#"{"x":[1]}"#, r#"{"deliveryMode":1}"#, r#"{"type":null}"#] {
            assert!(Properties::parse(private).unwrap().needs_private, "{private}");
        }
        for expiration in ["5000", "\"5000\"", "5e3"] {
            let object = format!("{{\"expiration\":{expiration}}}");
            assert_eq!(Properties::parse(&object).unwrap().expiration_ms, Some(5000));
        }
    }

    #[test]
    fn errors_name_the_invalid_property() {
        for (object, name) in [
            (r#"{"contentType":1}"#, "properties.contentType"),
            (r#"{"deliveryMode":3}"#, "properties.deliveryMode"),
            (r#"{"priority":256}"#, "properties.priority"),
            (r#"{"priority":-1}"#, "properties.priority"),
            (r#"{"expiration":"1x"}"#, "properties.expiration"),
            (r#"{"expiration":""}"#, "properties.expiration"),
            (r#"{"expiration":-1}"#, "properties.expiration"),
            (r#"{"timestamp":"now"}"#, "properties.timestamp"),
            (r#"{"appId":{}}"#, "properties.appId"),
        ] {
            match Properties::parse(object) {
                Err(AdaptError::Invalid { what, .. }) => assert_eq!(what, name),
                other => panic!("{object}: {other:?}"),
            }
        }
    }
}
