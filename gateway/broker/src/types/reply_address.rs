//! Recognizes replies among topic publishes.
//!
//! Some protocols reply by publishing to the topic named in `replyto`. That name is really the requester's
//! reply queue, so the broker routes such a publish to the queue.
//!
//! A publish to a name with a generated prefix goes only to the queue. An event with a correlation id and no reply
//! address also reaches an ordinary queue that has its topic's name, unless the topic is declared and the queue
//! durable, or a route leads from the topic to the queue. If the queue is transient and the topic does not exist,
//! the queue takes the event and no topic is created.
//!
//! Such a queue must not reveal the topic to a user who may not read it. The queue gets no copy if that applies to
//! its declarer, or to all of its current consumers. Otherwise, that user's consumers, pulls and lists skip the
//! copy, also after it is dead-lettered, moved or routed to another queue, but not after it has reached a topic or
//! passed through a relay. An exclusive queue is checked only when it is declared.
//!
//! A responder needs `write` on the reply address. For a generated name, `write` on `amq.default` is enough too. A
//! reply over AMQP or EventMesh, or to STOMP's `/reply-queue/`, always needs `write` on `amq.default`.
//!
//! The replies of job workers and A2A agents go through the default exchange, so they create nothing and follow no
//! binding. They reach the queue of that name, or else the existing topic, or else the MQTT clients whose filter
//! for it starts without a wildcard. Reaching those clients also needs `write` on `amq.topic` or on the topic.

use framegate_frame::Frame;
use framegate_frame::names::{EMCORRELATIONID, REPLYTO};

use crate::types::reserved_names::ReservedNames;

/// Starts the name of the one reply queue that a protocol keeps for a device's connection.
///
/// The protocol asks for it, not the client, so browser scopes allow it. The limits on connections bound these queues,
/// and those on queues do not count them: devices must not use up what services need.
pub const CONNECTION_REPLY_PREFIX: &str = "framegate.reply.connection.";

/// Returns whether `name` is that of a generated reply queue; see [`ReservedNames::reply_prefixes`].
pub(crate) fn has_reply_prefix(name: &str) -> bool {
    name.starts_with(CONNECTION_REPLY_PREFIX)
        || ReservedNames::all()
            .any(|names| names.reply_prefixes.iter().any(|prefix| name.starts_with(prefix)))
}

/// Returns whether a message sent to `address` is a reply: it has a correlation id and requests no reply.
///
/// A `replyto` equal to `address` is ignored, because a responder may copy the request's attributes.
pub(crate) fn is_reply(frame: &Frame, address: &str) -> bool {
    frame.attr(EMCORRELATIONID).is_some() && frame.attr(REPLYTO).is_none_or(|reply_to| reply_to == address)
}

/// Stands for a secret address in spans and problems.
pub(crate) const ANONYMOUS_ADDRESS: &str = "(anonymous)";

/// Returns whether `name` is a generated reply address. Anyone who knows one can answer its request.
pub(crate) fn is_secret_address(name: &str) -> bool {
    has_reply_prefix(name) || name.starts_with(super::job_message::JOB_REPLY_PREFIX)
}
