//! The payload format and CloudEvents mode that a consumer selects with its arguments.

use std::borrow::Cow;

use framegate_adaptor_api::Egress;
use framegate_adaptor_api::metadata::EVENT_PREFIXES;
use framegate_adaptor_api::payload::{Accept, CLOUDEVENTS_JSON, Converter, JSON, essence};
use framegate_frame::{Frame, Limits, names};

use crate::codec::{Table, Value};
use crate::headers::ADAPTOR;
use crate::v1;

pub(crate) const X_ACCEPT: &str = "x-accept";
pub(crate) const X_EVENT_PREFIX: &str = "x-cloudevents-prefix";

/// The header prefixes of the CloudEvents bindings for RabbitMQ and for AMQP 1.0.
const DEFAULT_PREFIXES: [&str; 2] = ["ce-", "cloudEvents:"];

/// How a consumer receives messages. The default leaves messages from AMQP publishers unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Representation {
    accept: Accept,
    /// Whether every message is delivered as a CloudEvent in structured mode.
    structured: bool,
    /// If set, every message is delivered as a CloudEvent in binary mode, with this header prefix.
    prefix: Option<&'static str>,
}

impl Representation {
    /// Parses the arguments of `basic.consume`. The error names the invalid argument and its value.
    pub(crate) fn from_arguments(arguments: &Table<'_>) -> Result<Self, String> {
        let mut representation = Self::default();
        match text_argument(arguments, X_ACCEPT)? {
            Some(text) if essence(&text).eq_ignore_ascii_case(CLOUDEVENTS_JSON) => {
                representation.structured = true;
            }
            Some(text) => {
                representation.accept =
                    text.parse().map_err(|_| invalid(X_ACCEPT, &text, &[JSON, CLOUDEVENTS_JSON, "*/*"]))?;
            }
            None => {}
        }
        if let Some(text) = text_argument(arguments, X_EVENT_PREFIX)? {
            let prefix = EVENT_PREFIXES.into_iter().find(|prefix| *prefix == text);
            representation.prefix =
                Some(prefix.ok_or_else(|| invalid(X_EVENT_PREFIX, &text, &EVENT_PREFIXES))?);
        }
        Ok(representation)
    }

    /// Returns the frame to deliver. An event that is too large for structured mode uses binary mode.
    #[inline]
    pub(crate) fn convert<'a>(&self, converter: &Converter, message: Egress<'a>) -> Cow<'a, Frame> {
        let frame = message.frame;
        if self.structured
            && let Some(frame) = structured_frame(converter, message)
        {
            return Cow::Owned(frame);
        }
        let accept = match self.accept {
            Accept::Default if !converter.wants_json(Accept::Default) || is_native(frame) => Accept::Original,
            accept => accept,
        };
        if self.structured || self.prefix.is_some() {
            converter.relabel_non_event(converter.to_binary_event(frame, accept))
        } else if is_foreign_event(frame) {
            converter.relabel_non_event(converter.convert(frame, accept))
        } else {
            converter.convert(frame, accept)
        }
    }

    /// Returns the prefixes under which the attributes of a converted frame are added as headers.
    pub(crate) fn event_prefixes(&self, frame: &Frame) -> &[&'static str] {
        if self.prefix.is_some() {
            return self.prefix.as_slice();
        }
        let is_binary_event = if self.structured {
            frame
                .attr(names::DATACONTENTTYPE)
                .is_none_or(|text| !essence(text).eq_ignore_ascii_case(CLOUDEVENTS_JSON))
        } else {
            is_foreign_event(frame)
        };
        if is_binary_event { &DEFAULT_PREFIXES } else { &[] }
    }
}

/// Returns whether a frame was published over AMQP. One without properties has at most the publisher's identity.
fn is_native(frame: &Frame) -> bool {
    frame.attr_count() == 0
        || (frame.attr_count() == 1 && frame.attr(names::FRAMEGATEUSER).is_some())
        || frame.private().is_some_and(|(adaptor, _)| matches!(adaptor, ADAPTOR | v1::message::ADAPTOR))
}

/// Returns whether a frame is a CloudEvent that was published over another protocol.
pub(crate) fn is_foreign_event(frame: &Frame) -> bool {
    frame.attr(names::SPECVERSION).is_some() && !is_native(frame)
}

fn structured_frame(converter: &Converter, message: Egress<'_>) -> Option<Frame> {
    let changes = [(names::DATACONTENTTYPE, Some(CLOUDEVENTS_JSON)), (names::CONTENTENCODING, None)];
    message.frame.with_data(&converter.to_structured_event(message)?, &changes, &Limits::GATEWAY).ok()
}

fn text_argument<'a>(arguments: &Table<'a>, name: &str) -> Result<Option<Cow<'a, str>>, String> {
    match arguments.get(name) {
        None => Ok(None),
        Some(Value::Str(bytes)) => Ok(Some(String::from_utf8_lossy(bytes))),
        Some(other) => Err(format!("invalid {name}: expected a string, got {}", other.type_name())),
    }
}

fn invalid(name: &str, value: &str, expected: &[&str]) -> String {
    format!("invalid {name} \"{value:.40}\": expected one of {}", expected.join(", "))
}
