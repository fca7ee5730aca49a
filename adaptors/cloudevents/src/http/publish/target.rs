//! The destination of a publish: a topic, a queue or an exchange.

use framegate_adaptor_api::{Client, Inbound};
use framegate_broker::internal::{BadInput, Reason};
use framegate_broker::{Access, Answer, BrokerError, Kind, Name, Publish};
use framegate_frame::{Frame, FrameKind};

use crate::event::{EVENT_LIMITS, Location};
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

    /// Refuses a client that may not publish here. The broker still authorizes each message.
    pub(super) fn authorize(&self, client: &Client) -> Result<(), Problem> {
        let Client { broker, principal, vhost } = client;
        let permission = match self {
            Self::Topic(name) => principal.check(Access::Write, Kind::Topic, name, vhost),
            Self::Queue(name) => principal.check(Access::Write, Kind::Queue, name, vhost),
            Self::Exchange { name, key } => principal
                .check(Access::Write, Kind::Exchange, name, vhost)
                .and_then(|()| principal.check_key(Access::Write, name, Some(key), vhost)),
        };
        if permission.is_ok() {
            return Ok(());
        }
        // Other permissions can also allow a publish, such as a reply. Ask the broker about an empty message.
        principal.check_vhost(vhost)?;
        let empty = Frame::build(FrameKind::Event, std::iter::empty(), b"", &EVENT_LIMITS)?;
        match broker.check_publish(principal, vhost, self.clone().publish(Inbound::new(empty))) {
            Err(error @ BrokerError::Forbidden { .. }) => {
                report_refusal(client, &error);
                Err(error.into())
            }
            _ => Ok(()),
        }
    }

    /// Refuses a client that may publish nowhere, for a request whose events name their own topics.
    pub(super) fn authorize_any(client: &Client, fallback: Option<&str>) -> Result<(), Problem> {
        let Client { principal, vhost, .. } = client;
        if principal.may_write(vhost) {
            return Ok(());
        }
        principal.check_vhost(vhost)?;
        let topic = fallback.map(Name::topic).transpose()?.unwrap_or_else(|| Name::from_static("#"));
        let permission = principal.check(Access::Write, Kind::Topic, &topic, vhost);
        Ok(permission.inspect_err(|error| report_refusal(client, error))?)
    }

    pub(super) fn publish(self, message: Inbound) -> Publish {
        let publish = match self {
            Self::Topic(topic) => return message.into_topic_publish(topic),
            // This needs the permission on the queue instead of the default exchange. No queue is created, because
            // `needs_queue` is set below.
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

/// Lists a publish that gets 413 without having reached the broker. A mirror leaves that to the owner, as below.
pub(crate) fn report_too_large(client: &Client, target: Option<&Target>, problem: &Problem) {
    let Client { broker, principal, vhost } = client;
    if problem.status != 413 || broker.is_running_mirror() {
        return;
    }
    let detail = match target {
        Some(Target::Topic(name)) => format!("topic '{name}': {}", problem.detail),
        Some(Target::Queue(name)) => format!("queue '{name}': {}", problem.detail),
        Some(Target::Exchange { name, .. }) => format!("exchange '{name}': {}", problem.detail),
        None => problem.detail.clone(),
    };
    let input = BadInput { reason: Reason::TooLarge, detail, count: 1 };
    broker.report_bad_input(vhost, None, "http", principal.name(), &input);
}

/// A mirror forwards a publish that it would refuse, and the owner then reports it.
fn report_refusal(client: &Client, error: &BrokerError) {
    if !client.broker.is_running_mirror() {
        client.report_refusal(error);
    }
}
