//! The destination of a publish: a topic, a queue or an exchange.

use framegate_adaptor_api::Inbound;
use framegate_broker::{Answer, BrokerError, Kind, Name, Publish};

use crate::event::Location;
use crate::http::problem::Problem;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// Created if it does not exist.
    Topic(Name),
    Queue(Name),
    Exchange {
        name: Name,
        key: Name,
    },
}

impl Target {
    pub(crate) fn exchange(name: &str, key: &str) -> Result<Self, Problem> {
        let key = Name::new(key)
            .map_err(|error| Problem::at(Location::Query("key"), &format!("is invalid: {error}")))?;
        Ok(Self::Exchange { name: Name::declared(name)?, key })
    }

    pub(super) fn publish(self, message: Inbound) -> Publish {
        let publish = match self {
            Self::Topic(topic) => return message.into_topic_publish(topic),
            // `create_queue` makes the broker check the permission on the queue instead of the default
            // exchange. No queue is created, because `needs_queue` is set below.
            Self::Queue(queue) => message.into_queue_publish(queue),
            Self::Exchange { name, key } => message.into_publish(name, key),
        };
        Publish { answer: Answer::Reply, mandatory: true, needs_queue: true, ..publish }
    }
}

/// Converts the error of a publish. The broker reports an unroutable message as a missing queue.
pub(super) fn publish_error(target: Option<&Target>, error: BrokerError) -> Problem {
    match (target, error) {
        (Some(Target::Exchange { name, key }), BrokerError::NotFound { kind: Kind::Queue, .. }) => {
            let detail =
                format!("no binding of exchange '{name}' matches the message with routing key '{key}'");
            Problem::new(422, "unroutable", detail)
        }
        (_, error) => error.into(),
    }
}
