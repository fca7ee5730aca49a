//! Converts events to frames and back.
//!
//! A wire message's body is the event's data, and its head is a JSON object with the other members, except the channel.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::frame::{Frame, FrameKind, Limits, names};
use framegate_adaptor_api::{
    AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef, metadata, payload,
};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::NAME;
use crate::limits::{NAME_BYTES_MAX, SOCKET_ID_BYTES_MAX};

/// The extension attribute with the id of the socket that must not receive the event.
pub(crate) const SOCKET_ATTRIBUTE: &str = "pushersocket";
/// The extension attribute with the id of the presence member who sent a client event.
const USER_ATTRIBUTE: &str = "pusheruser";

#[derive(Serialize, Deserialize)]
pub(crate) struct Head<'a> {
    pub(crate) event: Cow<'a, str>,
    pub(crate) socket_id: Option<Cow<'a, str>>,
    pub(crate) user_id: Option<Cow<'a, str>>,
}

impl<'a> Head<'a> {
    pub(crate) fn new(event: &'a str, socket_id: Option<&'a str>, user_id: Option<&'a str>) -> Self {
        Self { event: event.into(), socket_id: socket_id.map(Cow::from), user_id: user_id.map(Cow::from) }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings are serializable")
    }

    pub(crate) fn decode(head: &[u8]) -> Result<Self, AdaptError> {
        serde_json::from_slice(head).map_err(|error| AdaptError::invalid("event", error.to_string()))
    }

    fn validate(&self) -> Result<(), AdaptError> {
        let event = &*self.event;
        if !(1..=NAME_BYTES_MAX).contains(&event.len()) || event.contains(char::is_control) {
            let reason =
                format!("'{event:.80}' must be 1 to {NAME_BYTES_MAX} bytes without control characters");
            return Err(AdaptError::invalid("event name", reason));
        }
        if is_reserved(event) {
            return Err(AdaptError::invalid("event name", format!("'{event}' is reserved")));
        }
        match self.socket_id.as_deref() {
            Some(id) if !is_socket_id(id) => {
                Err(AdaptError::invalid("socket_id", format!("'{id:.80}' must have the form 123.456")))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a client would take an event of this name for a message from the server itself.
fn is_reserved(event: &str) -> bool {
    event.starts_with("pusher:") || event.starts_with("pusher_internal:")
}

fn is_socket_id(text: &str) -> bool {
    let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= SOCKET_ID_BYTES_MAX
        && text.split_once('.').is_some_and(|(left, right)| is_number(left) && is_number(right))
}

pub(crate) struct Pusher;

impl FrameAdaptor for Pusher {
    fn name(&self) -> &'static str {
        NAME
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.decode(WireRef::new(&message.head, &message.body))
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let head = Head::decode(message.head)?;
        head.validate()?;
        let is_json = serde_json::from_slice::<IgnoredAny>(message.body).is_ok();
        let attributes = [
            (names::TYPE, Some(&*head.event)),
            (names::DATACONTENTTYPE, Some(if is_json { payload::JSON } else { payload::TEXT })),
            (SOCKET_ATTRIBUTE, head.socket_id.as_deref()),
            (USER_ATTRIBUTE, head.user_id.as_deref()),
        ];
        let attributes = attributes.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let frame = Frame::build(FrameKind::Event, attributes, message.body, &Limits::GATEWAY.public())?;
        Ok(Inbound::new(frame))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let frame = message.frame;
        let event = frame.attr(names::TYPE).filter(|name| !name.is_empty()).unwrap_or(metadata::DEFAULT_TYPE);
        if is_reserved(event) {
            return Err(AdaptError::Undeliverable {
                reason: format!("the event name '{event:.80}' is reserved"),
            });
        }
        let head = Head::new(event, frame.attr(SOCKET_ATTRIBUTE), frame.attr(USER_ATTRIBUTE));
        let body = match str::from_utf8(frame.data()) {
            Ok(_) => frame.data_bytes(),
            Err(_) => STANDARD.encode(frame.data()).into(),
        };
        Ok(WireMessage { head: head.encode().into(), body })
    }
}
