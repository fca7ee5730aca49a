//! Validates the properties of a published message and converts them to frame attributes.

use std::borrow::Cow;

use bytes::{BufMut as _, BytesMut};
use framegate_adaptor_api::adaptor::InboundOptions;
use framegate_adaptor_api::metadata::EventHeaders;
use framegate_adaptor_api::{PartialInbound, ServerState};
use framegate_broker::{Keys, Name};
use framegate_frame::{FrameBuilder, FrameError, FrameHead, FrameKind, Limits, Private, names};
use jiff::fmt::temporal::DateTimePrinter;

use crate::codec::{Properties, Short, TableWriter, Value};
use crate::headers::{ADAPTOR, typed};
use crate::limits::{EXTRA_KEYS_MAX, TTL_MS_MAX};

/// Headers that list additional routing keys.
const CC: &str = "CC";
const BCC: &str = "BCC";
/// Header of `x-delayed-message` exchanges.
const X_DELAY: &str = "x-delay";

/// The reason a message is rejected. The texts follow RabbitMQ where it has the same check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    #[error("invalid expiration '{value}': {reason}")]
    Expiration { value: String, reason: String },
    #[error("invalid message: {{unacceptable_type_in_header,\"{header}\",{actual}}}")]
    Keys { header: &'static str, actual: &'static str },
    #[error("more than {EXTRA_KEYS_MAX} keys in CC and BCC")]
    TooManyKeys,
    #[error("invalid key in CC or BCC: expected a UTF-8 string of at most 255 bytes")]
    Key,
    #[error("fast reply consumer does not exist")]
    NoReplyConsumer,
    #[error("user_id property set to '{claimed}' but authenticated user was '{user}'")]
    UserId { claimed: String, user: Name },
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// A validated message whose body has not arrived yet.
#[derive(Debug)]
pub(crate) struct Incoming<'a> {
    properties: &'a Properties<'a>,
    /// The encoded properties to store in the private attribute.
    encoded: Cow<'a, [u8]>,
    options: InboundOptions,
    /// The reply address that replaces the direct reply-to pseudo-queue.
    reply_to: Option<&'a str>,
    /// `None` if no header can be a CloudEvents attribute.
    event: Option<EventHeaders>,
}

impl<'a> Incoming<'a> {
    /// Validates `properties`, which were parsed from `raw`.
    ///
    /// `reply_to` replaces the direct reply-to pseudo-queue. `x-delay` is read only for a connection, which
    /// passes `state` for the warning about an invalid value.
    #[inline]
    pub(crate) fn new(
        properties: &'a Properties<'a>,
        raw: &'a [u8],
        reply_to: Option<&'a str>,
        state: Option<&ServerState>,
    ) -> Result<Self, InvalidMessage> {
        let ttl_ms = properties.expiration.map(expiration).transpose()?;
        let mut keys = Keys::new();
        let mut delay_ms = 0;
        let mut has_bcc = false;
        let mut event: Option<EventHeaders> = None;
        if let Some(table) = properties.headers {
            for entry in table.iter() {
                match (entry.key, entry.value) {
                    (b"CC", value) => {
                        let earlier = keys.len();
                        add_keys(CC, &value, &mut keys)?;
                        // `x-death` hides the last keys, so those of `BCC` must stay behind.
                        keys.rotate_left(earlier);
                    }
                    (b"BCC", value) => {
                        has_bcc = true;
                        add_keys(BCC, &value, &mut keys)?;
                    }
                    (key, value) if key == X_DELAY.as_bytes() => {
                        delay_ms = state.map_or(0, |state| delay(&value, state));
                    }
                    // Fast path: only headers that start with `c` can have a CloudEvents prefix.
                    (key @ [b'c' | b'C', ..], value) => {
                        event.get_or_insert_default().add(&String::from_utf8_lossy(key), || typed(&value));
                    }
                    _ => {}
                }
            }
        }
        let encoded = if has_bcc || reply_to.is_some() {
            let reply_to = reply_to.map(Short::text).or(properties.reply_to);
            Cow::Owned(encode_without_bcc(&Properties { reply_to, ..*properties }))
        } else {
            Cow::Borrowed(raw)
        };
        let mut options = InboundOptions::default();
        options.persistent = properties.delivery_mode == Some(2);
        options.priority = properties.priority.map(i32::from);
        options.ttl_ms = ttl_ms;
        options.delay_ms = delay_ms;
        options.keys = keys;
        Ok(Self { properties, encoded, options, reply_to, event })
    }

    /// Starts the frame that the body is copied into.
    #[inline]
    pub(crate) fn begin(self, body_bytes: usize, limits: &Limits) -> Result<PartialInbound, InvalidMessage> {
        // No private attribute is needed for an empty property list or for delivery mode 2 alone, which the
        // envelope records.
        let is_trivial = matches!(*self.encoded, [0, 0] | [0x10, 0, 2] | []);
        let private = (!is_trivial).then(|| Private::bytes(ADAPTOR, &self.encoded));
        Ok(PartialInbound::new(self.frame_builder(private, body_bytes, limits)?, self.options))
    }

    /// Like [`Self::begin`], with another adaptor's private attribute. Without one, the frame has no attributes.
    pub(crate) fn begin_as(
        self,
        private: Option<Private<'_>>,
        body_bytes: usize,
        limits: &Limits,
    ) -> Result<PartialInbound, InvalidMessage> {
        Ok(PartialInbound::new(self.frame_builder(private, body_bytes, limits)?, self.options))
    }

    fn frame_builder(
        &self,
        private: Option<Private<'_>>,
        body_bytes: usize,
        limits: &Limits,
    ) -> Result<FrameBuilder, InvalidMessage> {
        let properties = self.properties;
        let is_trivial = private.is_none();
        let head = FrameHead::new(FrameKind::Event).private(private);
        if is_trivial {
            return Ok(FrameBuilder::new(head, [], body_bytes, limits)?);
        }
        let time = properties.timestamp.and_then(format_time);
        let text = |short: Option<Short<'a>>| short.and_then(|s| std::str::from_utf8(s.0).ok());
        let attributes = [
            (names::ID, text(properties.message_id)),
            (names::TYPE, text(properties.kind)),
            (names::DATACONTENTTYPE, text(properties.content_type)),
            (names::TIME, time.as_deref()),
            (names::EMCORRELATIONID, text(properties.correlation_id)),
            (names::REPLYTO, text(self.reply_to.map(Short::text).or(properties.reply_to))),
            (names::CONTENTENCODING, text(properties.content_encoding).filter(|label| !label.is_empty())),
        ];
        let present = attributes.iter().filter_map(|&(name, value)| Some((name, value?)));
        Ok(match &self.event {
            Some(event) => FrameBuilder::new(head, event.merge(&attributes), body_bytes, limits)?,
            None => FrameBuilder::new(head, present, body_bytes, limits)?,
        })
    }
}

/// Encodes the properties without the BCC header, which consumers must not see.
fn encode_without_bcc(properties: &Properties<'_>) -> Vec<u8> {
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    for entry in properties.headers.iter().flat_map(|headers| headers.iter()) {
        if entry.key != BCC.as_bytes() {
            writer.copy(&entry);
        }
    }
    writer.end();
    let headers = crate::codec::Table::parse(table.get(4..).unwrap_or_default()).unwrap_or_default();
    let mut out = BytesMut::new();
    Properties { headers: properties.headers.map(|_| headers), ..*properties }.put(&mut out);
    out.to_vec()
}

/// The `x-delay` header in ms. Negative values mean no delay.
fn delay(value: &Value<'_>, state: &ServerState) -> u64 {
    let ms = match *value {
        Value::Int(ms, _) => Some(ms),
        Value::Float(ms) => Some(ms as i64),
        Value::Decimal { scale, value } => Some(i64::from(value) / 10_i64.saturating_pow(scale.into())),
        Value::Str(text) => std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()),
        _ => None,
    };
    if ms.is_none() {
        state.warn_ignored(ADAPTOR, X_DELAY, "the value is not a number of milliseconds");
    }
    ms.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(0)
}

/// Parses a TTL given as decimal milliseconds.
pub(crate) fn expiration(short: Short<'_>) -> Result<u64, InvalidMessage> {
    let value = String::from_utf8_lossy(short.0).into_owned();
    let reject = |value: String, reason: String| Err(InvalidMessage::Expiration { value, reason });
    match value.parse::<i128>() {
        Err(_) => reject(value, "no_integer".to_owned()),
        Ok(number) if number < 0 => reject(value, format!("{{value_negative,{number}}}")),
        Ok(number) => match u64::try_from(number).ok().filter(|ms| *ms <= TTL_MS_MAX) {
            Some(ms) => Ok(ms),
            None => reject(value, format!("{{value_too_large,{number}}}")),
        },
    }
}

/// Returns whether a publish may have this value in its `CC` header.
pub(crate) fn is_key_list(value: &Value<'_>) -> bool {
    add_keys(CC, value, &mut Keys::new()).is_ok()
}

fn add_keys(header: &'static str, value: &Value<'_>, keys: &mut Keys) -> Result<(), InvalidMessage> {
    let Value::Array(array) = value else {
        return Err(InvalidMessage::Keys { header, actual: value.type_name() });
    };
    for item in array.iter() {
        let Value::Str(bytes) = item else {
            return Err(InvalidMessage::Keys { header, actual: item.type_name() });
        };
        if keys.len() >= EXTRA_KEYS_MAX {
            return Err(InvalidMessage::TooManyKeys);
        }
        let text = std::str::from_utf8(bytes).map_err(|_| InvalidMessage::Key)?;
        keys.push(Name::new(text).map_err(|_| InvalidMessage::Key)?);
    }
    Ok(())
}

/// Formats a Unix time as RFC 3339 in UTC. Returns `None` if it is out of range.
fn format_time(seconds: u64) -> Option<String> {
    let time = jiff::Timestamp::from_second(i64::try_from(seconds).ok()?).ok()?;
    let mut text = String::with_capacity(20);
    DateTimePrinter::new().print_timestamp(&time, &mut text).ok()?;
    Some(text)
}

/// Parses an RFC 3339 time into Unix seconds.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    u64::try_from(text.parse::<jiff::Timestamp>().ok()?.as_second()).ok()
}

/// Appends the flags and values of a message that has at most a delivery mode.
pub(crate) fn put_plain(persistent: bool, out: &mut BytesMut) {
    if persistent {
        out.put_slice(&[0x10, 0, 2]);
    } else {
        out.put_slice(&[0, 0]);
    }
}
