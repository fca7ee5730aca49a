//! Broker requests for the agents' request queues and the shared reply queue.

use framegate_broker::{
    Answer, Define, Delivery, Name, Principal, Publish, QueueProperties, QueueSpec, Request,
};
use framegate_frame::{Frame, names};

/// Where agents reply. Protocols that publish to topics treat names with this prefix as queues.
pub(crate) const REPLY_QUEUE: &str = "framegate.reply.a2a";
/// The broker [reserves](framegate_broker::ReservedNames::is_internal_queue) this publisher, because an internal queue has the same name.
const USER: &str = "framegate.a2a";

/// The identity under which the gateway uses the broker.
pub(crate) fn principal() -> Principal {
    Principal::internal(Name::from_static(USER)).with_protocol(crate::adaptor::NAME)
}

/// Declares a queue that delivers only durable messages, so that a crash cannot undo a delivery.
pub(crate) fn declare(name: Name) -> Request {
    let properties = QueueProperties { deliver_durable: true, ..QueueProperties::default() };
    Request::Define(Define::Queue(QueueSpec { name, durable: true, properties, ..QueueSpec::default() }))
}

/// Builds a persistent, confirmed publish to `queue`.
pub(crate) fn publish(queue: Name, frame: Frame) -> Publish {
    Publish {
        persistent: true,
        answer: Answer::Reply,
        publisher: Some(Name::from_static(USER)),
        ..Publish::new(Name::default(), queue, frame)
    }
}

/// Returns whether the gateway enqueued this request for `agent`, and so has checked its caller's access to the
/// task.
///
/// Every caller may write to the queue, so attributes alone prove nothing. Earlier releases also set the publisher
/// on agents' replies to addresses that callers chose.
pub(crate) fn is_gateway_request(delivery: &Delivery, agent: &str) -> bool {
    delivery.envelope.publisher.as_deref() == Some(USER)
        && delivery.frame.attr(names::REPLYTO) == Some(REPLY_QUEUE)
        && delivery.frame.attr("targetagent") == Some(agent)
}
