//! Conversion between a protocol's messages and the internal frame.

use std::any::Any;

use bytes::{Bytes, BytesMut};
use framegate_broker::{
    Answer, Delivery, Envelope, FeedEvent, HeaderTable, Keys, Name, Origin, Publish, PublishKind,
};
use framegate_frame::Frame;

use super::partial::PartialInbound;
use super::wire_ref::WireRef;

/// A message in a protocol's own encoding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireMessage {
    /// Properties, headers or envelope. Only the protocol's adaptor can read them.
    pub head: Bytes,
    /// The payload.
    pub body: Bytes,
}

/// A client's message after conversion.
#[derive(Debug, Clone)]
pub struct Inbound {
    /// The publisher's attributes and data.
    pub frame: Frame,
    /// Whether the message survives a restart in a durable queue.
    pub persistent: bool,
    /// The priority, if the message has one.
    pub priority: Option<i32>,
    /// The time to live in ms, if the message has one.
    pub ttl_ms: Option<u64>,
    /// The delay in ms before the first delivery from a queue. Topics ignore it.
    pub delay_ms: u64,
    /// Routing keys in addition to the one in the publish command (CC, BCC).
    pub keys: Keys,
}

impl Inbound {
    /// Creates a persistent message without priority, TTL, delay or additional keys.
    #[must_use]
    pub fn new(frame: Frame) -> Self {
        Self { frame, persistent: true, priority: None, ttl_ms: None, delay_ms: 0, keys: Keys::new() }
    }

    /// Creates an unconfirmed publish with the message's options. Its additional keys follow `key`.
    #[must_use]
    pub fn into_publish(self, exchange: Name, key: Name) -> Publish {
        let Self { frame, persistent, priority, ttl_ms, delay_ms, keys } = self;
        let mut publish =
            Publish { persistent, priority, ttl_ms, delay_ms, ..Publish::new(exchange, key, frame) };
        publish.keys.extend(keys);
        publish
    }

    /// Creates a publish to a topic, which is created if necessary. The reply is `Reply::Published`.
    #[must_use]
    pub fn into_topic_publish(self, topic: Name) -> Publish {
        let publish = self.into_publish(Name::from_static(framegate_broker::AMQ_TOPIC), topic);
        Publish { kind: PublishKind::Topic, answer: Answer::Reply, ..publish }
    }

    /// Creates a publish to a queue, which is created as durable if necessary. The reply is
    /// `Reply::Published`.
    #[must_use]
    pub fn into_queue_publish(self, queue: Name) -> Publish {
        Publish {
            kind: PublishKind::Queue,
            answer: Answer::Reply,
            ..self.into_publish(Name::default(), queue)
        }
    }
}

/// A message to convert for a consumer.
#[derive(Debug, Clone, Copy)]
pub struct Egress<'a> {
    /// The broker's metadata.
    pub envelope: &'a Envelope,
    /// The publisher's attributes and data.
    pub frame: &'a Frame,
    /// The source of generated attributes, so that they are the same in every redelivery.
    pub origin: &'a Origin,
    /// Reads the headers of frames published over other protocols.
    pub headers: &'a HeaderTable,
}

impl<'a> Egress<'a> {
    /// Borrows the parts of a message.
    #[must_use]
    pub fn new(
        envelope: &'a Envelope,
        frame: &'a Frame,
        origin: &'a Origin,
        headers: &'a HeaderTable,
    ) -> Self {
        Self { envelope, frame, origin, headers }
    }

    /// Borrows the message of a topic event.
    #[must_use]
    pub fn from_event(event: &'a FeedEvent, headers: &'a HeaderTable) -> Self {
        Self::new(&event.envelope, &event.frame, &event.origin, headers)
    }

    /// Borrows the message of a delivery.
    #[must_use]
    pub fn from_delivery(delivery: &'a Delivery, headers: &'a HeaderTable) -> Self {
        Self { envelope: &delivery.envelope, frame: &delivery.frame, origin: &delivery.origin, headers }
    }
}

/// The reason a message could not be converted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdaptError {
    /// The client's message violates its protocol.
    #[error("{what}: {reason}")]
    Invalid {
        /// The protocol's name for the invalid part.
        what: String,
        /// What is wrong, including the value.
        reason: String,
    },
    /// The message exceeds a frame limit.
    #[error(transparent)]
    Frame(#[from] framegate_frame::FrameError),
    /// The consumer's protocol cannot represent the message.
    #[error("cannot be carried: {reason}")]
    Undeliverable {
        /// What cannot be represented.
        reason: String,
    },
}

impl AdaptError {
    /// Creates an [`AdaptError::Invalid`].
    pub fn invalid(field: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Invalid { what: field.into(), reason: reason.into() }
    }
}

/// Converts one protocol's messages to frames and back, without I/O and without reading a clock.
///
/// A session gets its adaptor once from [`Adaptors::resolve`](crate::adaptor::Adaptors::resolve) and converts every
/// message through it. Two conversions are required. Override the others to avoid a copy or a second parse.
///
/// # Examples
///
/// ```
/// use framegate_adaptor_api::{AdaptError, Egress, FrameAdaptor, Inbound, WireMessage, WireRef};
/// use framegate_frame::{Frame, FrameKind, Limits};
///
/// struct Text;
///
/// impl FrameAdaptor for Text {
///     fn name(&self) -> &'static str {
///         "text"
///     }
///
///     fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
///         let attributes = [("datacontenttype", "text/plain")];
///         Ok(Inbound::new(Frame::build(FrameKind::Event, attributes, &message.body, &Limits::GATEWAY)?))
///     }
///
///     fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
///         Ok(WireMessage { body: message.frame.data_bytes(), ..WireMessage::default() })
///     }
/// }
///
/// assert_eq!(Text.decode(WireRef::new(b"", b"hello"))?.frame.data(), b"hello");
///
/// let mut partial = Text.begin_decode(WireRef::default(), 5)?;
/// partial.push(b"hel")?;
/// partial.push(b"lo")?;
/// assert_eq!(Text.finish_decode(partial)?.frame.data(), b"hello");
/// # Ok::<(), AdaptError>(())
/// ```
pub trait FrameAdaptor: Send + Sync + 'static {
    /// Returns the registry name. The adaptor's private attribute is `~` followed by this name.
    fn name(&self) -> &'static str;

    /// Converts a client's message, removing attributes that clients may not set.
    ///
    /// # Errors
    /// `Invalid` or `Frame`.
    fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError>;

    /// Converts a message published over any protocol for a client of this one.
    ///
    /// # Errors
    /// `Undeliverable` if the protocol cannot represent the message.
    fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError>;

    /// Converts a borrowed message, which may already be parsed. The default copies it for `to_frame`.
    ///
    /// # Errors
    /// `Invalid` or `Frame`. The default rejects parsed fields and contexts.
    fn decode(&self, message: WireRef<'_>) -> Result<Inbound, AdaptError> {
        self.to_frame(message.to_message()?)
    }

    /// Starts converting a message whose body of `body_len` bytes arrives in fragments.
    ///
    /// The body of `head` is not used. The default buffers the fragments for `to_frame`.
    ///
    /// # Errors
    /// The same as [`Self::decode`].
    fn begin_decode(&self, head: WireRef<'_>, body_len: usize) -> Result<PartialInbound, AdaptError> {
        Ok(PartialInbound::buffered(head.to_message()?.head, body_len))
    }

    /// Completes a conversion after the last fragment.
    ///
    /// # Errors
    /// `Invalid` or `Frame`, also if the body is incomplete.
    fn finish_decode(&self, partial: PartialInbound) -> Result<Inbound, AdaptError> {
        partial.finish(self)
    }

    /// Appends the head of a message to `out`, and returns the body without copying it.
    ///
    /// `format` is a type defined by the protocol. It selects the representation, holds per-delivery
    /// options and may receive further output, such as HTTP headers. `&mut ()` selects the representation
    /// of `to_wire`, the only one that the default supports.
    ///
    /// # Errors
    /// `Undeliverable` if the format cannot represent the message. `out` is then unchanged.
    fn encode(
        &self,
        message: Egress<'_>,
        format: &mut dyn Any,
        out: &mut BytesMut,
    ) -> Result<Bytes, AdaptError> {
        encode_with_to_wire(self, message, format, out)
    }

    /// Converts only the data of a frame that has no envelope, such as a stored job.
    ///
    /// `format` is used as in [`Self::encode`]. The default returns the data unchanged.
    ///
    /// # Errors
    /// `Undeliverable` if the format cannot represent the data.
    fn encode_data(&self, frame: &Frame, format: &mut dyn Any) -> Result<Bytes, AdaptError> {
        require_default_format(format)?;
        Ok(frame.data_bytes())
    }
}

/// The default of [`FrameAdaptor::encode`], for overrides that handle only their own formats.
///
/// # Errors
/// `Undeliverable` if `format` is not `()`, or the error of `to_wire`.
pub fn encode_with_to_wire(
    adaptor: &(impl FrameAdaptor + ?Sized),
    message: Egress<'_>,
    format: &dyn Any,
    out: &mut BytesMut,
) -> Result<Bytes, AdaptError> {
    require_default_format(format)?;
    let WireMessage { head, body } = adaptor.to_wire(message)?;
    out.extend_from_slice(&head);
    Ok(body)
}

fn require_default_format(format: &dyn Any) -> Result<(), AdaptError> {
    if format.is::<()>() {
        return Ok(());
    }
    Err(AdaptError::Undeliverable { reason: "the adaptor does not support this output format".to_owned() })
}

#[cfg(test)]
mod tests {
    use framegate_frame::{FrameKind, Limits};

    use super::*;
    use crate::WireField;
    use crate::plugin::registry::Adaptors;

    /// Implements only the required methods.
    struct Minimal;

    impl FrameAdaptor for Minimal {
        fn name(&self) -> &'static str {
            "minimal"
        }

        fn to_frame(&self, message: WireMessage) -> Result<Inbound, AdaptError> {
            let data = [message.head, message.body].concat();
            Ok(Inbound::new(Frame::build(FrameKind::Event, [], &data, &Limits::GATEWAY)?))
        }

        fn to_wire(&self, message: Egress<'_>) -> Result<WireMessage, AdaptError> {
            Ok(WireMessage { head: Bytes::from_static(b"head"), body: message.frame.data_bytes() })
        }
    }

    #[test]
    fn default_decode_rejects_parsed_parts_instead_of_dropping_them() {
        let message = WireRef::new(b"a", b"b");
        assert_eq!(Minimal.decode(message).unwrap().frame.data(), b"ab");
        assert!(Minimal.decode(message.with_fields(&[("id", WireField::Text("1"))])).is_err());
        assert!(Minimal.decode(message.with_context(&1)).is_err());
    }

    #[test]
    fn default_incremental_decode_enforces_the_announced_length() {
        let begin = || Minimal.begin_decode(WireRef::new(b"a", b""), 2).unwrap();
        assert!(Minimal.finish_decode(begin()).is_err());
        let mut partial = begin();
        partial.push(b"b").unwrap();
        assert!(partial.push(b"cd").is_err());
        partial.push(b"c").unwrap();
        assert_eq!(Minimal.finish_decode(partial).unwrap().frame.data(), b"abc");
    }

    #[test]
    fn default_encode_appends_the_head_and_rejects_unknown_formats() {
        let frame = Minimal.decode(WireRef::new(b"", b"body")).unwrap().frame;
        let origin = Origin { vhost: Name::default(), name: Name::default(), id: 1, seq: 1 };
        let message = Egress {
            envelope: &Envelope::default(),
            frame: &frame,
            origin: &origin,
            headers: &HeaderTable::default(),
        };
        let mut out = BytesMut::from("prefix ");
        assert_eq!(Minimal.encode(message, &mut (), &mut out).unwrap(), "body");
        assert!(Minimal.encode(message, &mut 1, &mut out).is_err());
        assert_eq!(out, "prefix head");
    }

    #[test]
    fn unregistered_adaptor_rejects_messages() {
        let error = Adaptors::from_list([]).resolve("missing").decode(WireRef::default()).unwrap_err();
        assert_eq!(error.to_string(), "message: adaptor 'missing' is not registered");
    }
}
