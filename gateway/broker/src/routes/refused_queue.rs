//! The queue `ROUTE.refused`, in which a relay or bridge keeps the messages that its target will never accept.

use framegate_frame::{Frame, Limits};
use tokio::sync::watch;

use super::session::Session;
use super::spec::RouteSpec;
use super::status::Progress;
use crate::access::Principal;
use crate::handle::Broker;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::problem::{Incident, Place, Reason};
use crate::types::request::{Answer, Publish, Request};

/// Why a refused message was not stored. It must stay in its source.
#[derive(Debug, thiserror::Error)]
#[error("cannot keep a refused message in the queue '{queue}': {cause}")]
pub struct SetAsideError {
    queue: String,
    cause: BrokerError,
}

impl SetAsideError {
    /// Returns whether the message exceeds the size limit of this server, so that a retry cannot help.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        matches!(self.cause, BrokerError::TooLarge { .. })
    }
}

#[derive(Clone)]
pub(super) struct RefusedQueue {
    pub(super) broker: Broker,
    pub(super) spec: RouteSpec,
    /// The problem that lists each message.
    pub(super) reason: Reason,
    pub(super) progress: watch::Sender<Progress>,
}

impl RefusedQueue {
    /// Stores a message durably, and then counts and lists it.
    pub(super) async fn add(&self, key: &str, frame: &Frame, detail: &str) -> Result<(), SetAsideError> {
        let queue = self.spec.refused_queue();
        let limits = Limits::gateway(Limits::GATEWAY_DATA_BYTES_CEILING);
        let attributes = [("framegaterefusal", Some(detail)), ("framegatefromtopic", Some(key))];
        // The message matters more than its description.
        let described = frame.with_attributes(&attributes, &limits).unwrap_or_else(|_| frame.clone());
        let vhost = match Box::pin(self.store(&queue, described)).await {
            Ok(vhost) => vhost,
            Err(cause) => return Err(SetAsideError { queue, cause }),
        };
        let route = self.spec.name();
        let detail = format!("kept in the queue '{queue}': {detail}");
        let incident = Incident::new(&vhost, self.reason, Place::Route, &route);
        self.broker.shared().report(&Incident { detail: &detail, ..incident.of_message(key, Some(frame)) });
        self.progress.send_modify(|progress| progress.skipped += 1);
        Ok(())
    }

    /// Returns the queue's vhost.
    async fn store(&self, queue: &str, frame: Frame) -> Result<Name, BrokerError> {
        let queue = Name::declared(queue)?;
        let mut session = Session::open(&self.broker, &self.spec)?;
        session.create_queue(queue.clone()).await?;
        let publish = Publish {
            persistent: true,
            needs_queue: true,
            answer: Answer::Reply,
            ..Publish::new(Name::default(), queue, frame)
        };
        // The backlog behind this message may be what has raised the alarm.
        let principal = Principal::internal(Name::from_static("refused"));
        self.broker.call_past_alarms(&principal, session.vhost(), Request::Publish(publish)).await?;
        Ok(session.vhost().clone())
    }
}
