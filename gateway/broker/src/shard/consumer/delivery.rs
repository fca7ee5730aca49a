//! Describes how a message is delivered.

use framegate_frame::{Frame, FrameKind};

use crate::shard::ids::{AnswerTo, ConsumerKey};
use crate::types::connection::SafeSize;
use crate::types::ids::{ConsumerId, QueueId, Seq};
use crate::types::message::{Delivery, Envelope, Origin, Position};

/// Whether and how a delivered message is leased.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryMode {
    pub(crate) auto_ack: bool,
    pub(crate) lease_ms: Option<u64>,
    /// Whether each lease gets a token, with which any connection can settle it.
    pub(crate) tokens: bool,
}

impl DeliveryMode {
    /// A lease without a deadline that is settled by token.
    pub(super) const BY_TOKEN: Self = Self { auto_ack: false, lease_ms: None, tokens: true };
}

/// Builds a delivery that is not leased yet. `seen_before` is set if the message may have been delivered before,
/// even if no failed attempt is recorded.
#[inline(always)]
pub(crate) fn new_delivery(
    consumer: ConsumerId,
    envelope: Envelope,
    frame: Frame,
    origin: Origin,
    seen_before: bool,
) -> Delivery {
    Delivery {
        consumer,
        position: Position::Queue(Seq(origin.seq)),
        token: None,
        attempt: envelope.attempts.saturating_add(1),
        redelivered: seen_before || envelope.attempts > 0,
        envelope,
        frame,
        origin,
    }
}

/// A request for up to `max` messages that has not been answered yet.
#[derive(Debug)]
pub(crate) struct Pull {
    pub(crate) to: AnswerTo,
    /// The consumer that will hold the leases.
    pub(crate) key: ConsumerKey,
    pub(crate) queue: QueueId,
    pub(crate) max: usize,
    pub(crate) mode: DeliveryMode,
}

impl SafeSize {
    /// Returns whether the message can be acknowledged before the session has encoded it.
    pub(super) fn covers(self, envelope: &Envelope, frame: &Frame) -> bool {
        let data_bytes = frame.data().len();
        data_bytes <= self.data_bytes
            && frame.as_bytes().len() - data_bytes <= self.attribute_bytes
            && envelope.deaths.is_empty()
            && envelope.annotations.is_none()
            && frame.kind() == FrameKind::Event
    }
}
