//! Recreates queues and topics whose definitions a repair discarded, so that their messages are preserved.

use super::{QueueState, State, TopicState, index};
use crate::types::definition::{QueueSpec, TopicSpec};
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;

/// The original vhost is unknown, so recovered objects go to the default one.
const VHOST: &str = "/";

pub(super) fn queue_name(id: QueueId) -> Name {
    Name::new(&format!("recovered-queue-{id}")).unwrap_or_default()
}

pub(super) fn topic_name(id: TopicId) -> Name {
    Name::new(&format!("recovered-topic-{id}")).unwrap_or_default()
}

impl State {
    /// Creates a placeholder for an undefined queue if the log has lost records.
    pub(super) fn recover_queue(&mut self, id: QueueId) {
        if self.has_lost_records && self.queue(id).is_none() {
            let spec = QueueSpec { name: queue_name(id), durable: true, ..QueueSpec::default() };
            let queue = QueueState::new(id, Name::from_static(VHOST), spec);
            self.queues.put(index(id.0), queue);
        }
    }

    /// Creates a placeholder for an undefined topic if the log has lost records.
    pub(super) fn recover_topic(&mut self, id: TopicId) {
        if self.has_lost_records && self.topic(id).is_none() {
            let spec = TopicSpec { name: topic_name(id), age_ms_max: None, bytes_max: None };
            let topic = TopicState::new(id, Name::from_static(VHOST), spec);
            self.topics.insert(topic);
        }
    }
}
