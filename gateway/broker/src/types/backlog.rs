//! Backlog topics, which let one consumer group read all the topics that match a pattern.
//!
//! A backlog is bound to `amq.topic` with the pattern, so it gets each event in the block that publishes it, and
//! shares the stored body. It mixes topics with different readers, and is therefore private.

use framegate_frame::{Frame, Limits};

use crate::types::presence_key::PRESENCE_PREFIX;

/// Starts the name of a topic that no pattern matches, and that only an
/// [internal](crate::Principal::internal) login may use. A group on a pattern collects its events in one.
pub const BACKLOG_TOPIC_PREFIX: &str = "framegate.topic-backlog.";

#[inline]
pub(crate) fn is_backlog(topic: &str) -> bool {
    topic.starts_with(BACKLOG_TOPIC_PREFIX)
}

/// Returns whether a group or webhook follows a pattern. Presence events count as one, because no topic stores them.
#[must_use]
pub fn is_pattern(topic: &str) -> bool {
    topic.contains(['*', '#']) || topic.starts_with(PRESENCE_PREFIX)
}

/// Names the topic of an event that leaves the backlog of a route or group for another topic, where it gets a new
/// routing key. This replaces a publisher's own value. Returns `None` if the frame has no room.
pub(crate) fn with_source_topic(frame: &Frame, topic: &str) -> Option<Frame> {
    let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
    frame.with_attributes(&[("framegatefromtopic", Some(topic))], &limits).ok()
}
