//! The `amqp` adaptor. The crate documentation lists how properties map to attributes.
//!
//! CloudEvents headers override `message-id`, `type` and `timestamp`. A republished delivery stays the
//! same event, unless it gets a new `message-id` or answers a request. In structured mode, a batch and a
//! compressed or invalid event remain data, and requests and replies need the AMQP properties.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::adaptor::encode_with_to_wire;
use framegate_adaptor_api::{
    AdaptError, Egress, FrameAdaptor, Inbound, PartialInbound, ServerState, WireMessage, WireRef,
};
use framegate_broker::Name;
use framegate_frame::Limits;

use crate::codec::{Properties, Short, properties_bytes_max};
use crate::headers::ADAPTOR;
use crate::incoming::{Incoming, InvalidMessage};
use crate::limits::FRAME_BYTES_MAX;
use crate::outgoing::{Changes, QueueHeaders, put_properties};
use crate::representation::Representation;

/// The pseudo-queue for direct reply-to.
pub(crate) const REPLY_TO: &[u8] = b"amq.rabbitmq.reply-to";
/// The argument with which a relay keeps a consumer or a passive declaration from resolving to a topic.
pub(crate) const X_REFUSE_STREAM: &str = "x-refuse-stream";
/// The [`WireRef`] field with the name of the channel's direct reply-to queue.
pub(crate) const REPLY_QUEUE_FIELD: &str = "reply_queue";

/// The [`WireRef`] context of a publishing connection.
pub(crate) struct DecodeContext {
    pub(crate) user: Name,
    /// Whether the publisher is a route, which forwards the messages of other users.
    pub(crate) is_route: bool,
    pub(crate) limits: Limits,
    pub(crate) state: ServerState,
}

/// The output format of a delivery: the property flags and values of a content header.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryFormat {
    pub(crate) queue_headers: QueueHeaders,
    /// The content header must fit a frame of this size.
    pub(crate) frame_max: usize,
    pub(crate) representation: Representation,
    /// Whether the body was converted, so that the publisher's content type and encoding no longer apply.
    pub(crate) is_converted: bool,
}

impl DeliveryFormat {
    pub(crate) fn new(queue_headers: QueueHeaders, frame_max: usize) -> Self {
        Self { queue_headers, frame_max, representation: Representation::default(), is_converted: false }
    }
}

/// Converts AMQP messages. A head holds the property flags and values of a content header, or is empty.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Amqp;

impl FrameAdaptor for Amqp {
    fn name(&self) -> &'static str {
        ADAPTOR
    }

    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
        self.decode(WireRef::new(&message.head, &message.body))
    }

    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
        let mut format = DeliveryFormat::new(QueueHeaders::default(), FRAME_BYTES_MAX as usize);
        let mut head = BytesMut::new();
        let body = self.encode(message, &mut format, &mut head)?;
        Ok(WireMessage { head: head.freeze(), body })
    }

    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        let mut partial = self.begin_decode(message, message.body.len())?;
        partial.push(message.body)?;
        self.finish_decode(partial)
    }

    fn begin_decode(&self, message: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        let context = message.context::<DecodeContext>();
        // On a connection, a content header without flags is malformed.
        let raw = if message.head.is_empty() && context.is_none() { &[0, 0] } else { message.head };
        let parsed = Properties::parse(raw);
        let properties =
            parsed.as_ref().map_err(|error| AdaptError::invalid("properties", error.to_string()))?;
        let Some(context) = context else { return begin(properties, raw, None, None, body_len) };
        let reply_to = match properties.reply_to {
            Some(Short(REPLY_TO)) => {
                Some(message.text(REPLY_QUEUE_FIELD).ok_or(InvalidMessage::NoReplyConsumer)?)
            }
            _ => None,
        };
        if let Some(claimed) =
            properties.user_id.filter(|user| !context.is_route && user.0 != context.user.as_bytes())
        {
            let claimed = String::from_utf8_lossy(claimed.0).into_owned();
            return Err(InvalidMessage::UserId { claimed, user: context.user.clone() }.into());
        }
        begin(properties, raw, reply_to, Some(context), body_len)
    }

    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        let Some(&DeliveryFormat { queue_headers, frame_max, representation, is_converted }) =
            format.downcast_ref()
        else {
            return encode_with_to_wire(self, message, format, out);
        };
        let start = out.len();
        let event_prefixes = representation.event_prefixes(message.frame);
        let changes = Changes { queue_headers, event_prefixes, is_converted };
        put_properties(message, changes, out);
        if out.len() - start > properties_bytes_max(frame_max) && !event_prefixes.is_empty() {
            // The CloudEvents headers only repeat other properties, so omit them if they do not fit a frame.
            out.truncate(start);
            put_properties(message, Changes { event_prefixes: &[], ..changes }, out);
        }
        let bytes = out.len() - start;
        if bytes > properties_bytes_max(frame_max) {
            out.truncate(start);
            return Err(AdaptError::Undeliverable {
                reason: format!("{bytes} bytes of properties do not fit a frame"),
            });
        }
        Ok(message.frame.data_bytes())
    }
}

fn begin(
    properties: &Properties<'_>,
    raw: &[u8],
    reply_to: Option<&str>,
    context: Option<&DecodeContext>,
    body_len: usize,
) -> Result<PartialInbound, AdaptError> {
    let (state, limits) = context.map(|context| (&context.state, &context.limits)).unzip();
    Ok(Incoming::new(properties, raw, reply_to, state)?
        .begin(body_len, limits.unwrap_or(&Limits::GATEWAY))?)
}

impl From<InvalidMessage> for AdaptError {
    fn from(error: InvalidMessage) -> Self {
        match error {
            InvalidMessage::Frame(error) => Self::Frame(error),
            error => Self::invalid("message", error.to_string()),
        }
    }
}
