//! Joins a consumer group, and creates it only if it is missing, so that an existing one keeps its options.

use framegate_broker::{BrokerError, Consume, ConsumerId, Define, GroupSpec, Member, Name, Reply, Request};

/// The request that awaits its reply.
#[derive(Clone, Copy)]
enum Stage {
    Joining,
    Creating,
    JoiningCreated,
}

pub(super) struct Join {
    pub(super) consumer: ConsumerId,
    topic: Name,
    group: Name,
    prefetch: u16,
    stage: Stage,
}

impl Join {
    pub(super) fn new(consumer: ConsumerId, topic: Name, group: Name, prefetch: u16) -> Self {
        Self { consumer, topic, group, prefetch, stage: Stage::Joining }
    }

    pub(super) fn request(&self) -> Request {
        let topic = self.topic.clone();
        let group = self.group.clone();
        if matches!(self.stage, Stage::Creating) {
            return Request::Define(Define::Group(GroupSpec::new(topic, group)));
        }
        let consume = Consume { prefetch: Some(self.prefetch.into()), ..Consume::new(self.consumer, topic) };
        Request::ConsumeGroup(consume, Member::of(group))
    }

    /// Returns the next request, or `None` if `result` is the result of the command.
    pub(super) fn on_reply(&mut self, result: &Result<Reply, BrokerError>) -> Option<Request> {
        self.stage = match (self.stage, result) {
            (Stage::Joining, Err(BrokerError::NotFound { .. })) => Stage::Creating,
            (Stage::Creating, Ok(_)) => Stage::JoiningCreated,
            _ => return None,
        };
        Some(self.request())
    }
}
