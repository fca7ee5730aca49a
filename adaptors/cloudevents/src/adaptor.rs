//! Conversion between CloudEvents and frames.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};
use framegate_broker::HeaderValue;
use framegate_frame::Frame;
use framegate_frame::names::CONTEXT;

use crate::event::{
    self, BareData, BinaryFormat, Data, DataFormat, Event, EventError, Hints, JsonFormat, Scalar,
};

/// The registry name. The private attribute is `~cloudevents`.
pub(crate) const NAME: &str = "cloudevents";
/// The field of a [`WireRef`] that holds the current time, which converts `expirytime` to a TTL.
pub(crate) const NOW_MS: &str = "now_ms";

/// The adaptor for CloudEvents 1.0.
///
/// The head of a [`WireMessage`] is an event in the JSON format. The body is empty, except that an inbound
/// message may use it for the data of an event without a data member.
///
/// With a [`Converter`] as the format, `encode` splits a large event before its data member, and returns
/// the remainder in a buffer that its consumers share.
///
/// ```
/// use framegate_adaptor_api::{FrameAdaptor, WireMessage};
/// use framegate_cloudevents::CloudEventsAdaptor;
///
/// let event = r#"{"specversion":"1.0","id":"1","source":"/shop","type":"order","data":[7]}"#;
/// let inbound = CloudEventsAdaptor.to_frame(WireMessage { head: event.into(), ..Default::default() })?;
/// assert_eq!(inbound.frame.attr("type"), Some("order"));
/// assert_eq!(inbound.frame.data(), b"[7]");
/// # Ok::<(), framegate_adaptor_api::AdaptError>(())
/// ```
#[derive(Debug, Clone, Copy, Default)]
pub struct CloudEventsAdaptor;

impl FrameAdaptor for CloudEventsAdaptor {
    fn name(&self) -> &'static str {
        NAME
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        let mut event = event::read_event(&message.head).map_err(invalid)?;
        if !message.body.is_empty() {
            if event.data != Data::Absent {
                return Err(AdaptError::invalid("data", "is present in both the head and the body"));
            }
            event.data = Data::Binary(message.body);
        }
        inbound(&event, None)
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        Ok(WireMessage { head: JsonFormat::default().encode(message)?, body: Bytes::new() })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        match message.context::<Event>() {
            Some(event) => inbound(event, message.number(NOW_MS)),
            None => self.to_frame(message.to_message()?),
        }
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        if let Some(json) = format.downcast_mut::<JsonFormat>() {
            json.encode(message)
        } else if let Some(binary) = format.downcast_mut::<BinaryFormat>() {
            Ok(binary.encode(message))
        } else if let Some(data) = format.downcast_mut::<DataFormat>() {
            data.encode(message.frame)
        } else if let Some(bare) = format.downcast_mut::<Option<BareData>>() {
            *bare = Some(BareData::new(message.frame)?);
            Ok(Bytes::new())
        } else if let Some(converter) = format.downcast_ref::<Converter>() {
            let mut json = JsonFormat { allows_chunks: true, ..JsonFormat::default() };
            out.extend_from_slice(&json.encode(message)?);
            Ok(json.rest.map(|rest| rest.into_shared(converter)).unwrap_or_default())
        } else {
            encode_with_to_wire(self, message, format, out)
        }
    }
}

fn inbound(event: &Event, now_ms: Option<u64>) -> Result<Inbound, AdaptError> {
    let frame = event::to_frame(event, &event::EVENT_LIMITS)?;
    Ok(Inbound { ttl_ms: event.ttl_ms(now_ms), ..Inbound::new(frame) })
}

fn invalid(error: EventError) -> AdaptError {
    let mut violations = error.violations.into_iter();
    let (field, reason) = violations
        .next()
        .map(|violation| (violation.location.to_string(), violation.detail))
        .unwrap_or_default();
    AdaptError::invalid(field, reason)
}

/// Visits a frame's extensions with the JSON types that they were published with.
pub(crate) fn headers(frame: &Frame, visit: &mut dyn FnMut(&str, HeaderValue<'_>)) {
    let hints = frame.private().map(|(_, text)| Hints::new(text)).unwrap_or_default();
    for (name, value) in frame.attrs() {
        if name.starts_with('~') || CONTEXT.contains(&name) {
            continue;
        }
        let typed = match hints.scalar(name) {
            Scalar::Text if hints.is_fraction(name) => value.parse().ok().map(HeaderValue::Float),
            Scalar::Text => None,
            Scalar::Integer => value.parse().ok().map(HeaderValue::Int),
            Scalar::Boolean => value.parse().ok().map(HeaderValue::Bool),
        };
        visit(name, typed.unwrap_or(HeaderValue::Text(value.into())));
    }
}
