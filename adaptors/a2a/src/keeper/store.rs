//! The two queues and their messages. Knows neither agents nor tasks.

use framegate_adaptor_api::RecordQueue;
use framegate_broker::{ConsumerId, Delivery, InternalQueue, Name, Principal, Publish};
use framegate_frame::{Frame, FrameError, FrameKind, Limits, names};

/// Records of agents and tasks.
pub(super) const QUEUE: RecordQueue = RecordQueue("framegate.a2a");
/// What agents reply. Protocols that publish to topics take names that begin so for queues.
pub(crate) const REPLIES: RecordQueue = RecordQueue("framegate.reply.a2a");
const TYPE: &str = "framegate.a2a.record";

framegate_adaptor_api::inventory::submit! { InternalQueue::private(QUEUE.0) }
framegate_adaptor_api::inventory::submit! { InternalQueue::write_only(REPLIES.0) }

/// Consumer of records.
pub(super) const RECORDS: ConsumerId = ConsumerId(1);
/// Consumer of replies.
pub(super) const WORDS: ConsumerId = ConsumerId(2);

/// Who writes records and requests to agents.
pub(crate) fn keeper() -> Principal {
    QUEUE.keeper()
}

/// The message with a version of a record.
pub(super) fn record(key: &str, version: u64, json: &[u8]) -> Result<Publish, FrameError> {
    let version = version.to_string();
    let attributes = [
        (names::ID, key),
        (names::TYPE, TYPE),
        (names::DATACONTENTTYPE, "application/json"),
        (names::SUBJECT, version.as_str()),
    ];
    Ok(QUEUE.publish(Frame::build(FrameKind::Event, attributes, json, &Limits::GATEWAY)?))
}

/// A persistent message of the gateway's to a queue.
pub(crate) fn to_queue(queue: Name, frame: Frame) -> Publish {
    Publish { keys: std::iter::once(queue).collect(), ..QUEUE.publish(frame) }
}

/// Key and version of a record, if the gateway wrote it.
pub(super) fn read(delivery: &Delivery) -> Option<(&str, u64)> {
    let frame = &delivery.frame;
    let is_record = QUEUE.is_own(delivery) && frame.attr(names::TYPE) == Some(TYPE);
    is_record.then_some((frame.attr(names::ID)?, frame.attr(names::SUBJECT)?.parse().ok()?))
}
