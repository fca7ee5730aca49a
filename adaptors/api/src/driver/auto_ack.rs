//! Keeps a stop or a close from losing the deliveries that are acknowledged automatically.

use framegate_broker::{Request, RequestId, SessionRequest, StoreRequest};
use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Running,
    /// The server is stopping, and deliveries may still be on their way from the broker.
    Flushing,
    /// The session has been told to drain.
    Flushed,
}

/// The state of a connection that has asked for deliveries with automatic acks.
pub(super) struct AutoAck {
    pub(super) stage: Stage,
    /// When a stop gives up on the last deliveries. Set once the flush has begun.
    pub(super) flush_until: Option<Instant>,
    /// The session's acks for deliveries in the unwritten output, which limits their number, and the requeues
    /// that must follow them.
    pub(super) held_acks: Vec<(RequestId, Request)>,
    /// Whether there have been such acks, so that unsent deliveries return to their queues.
    pub(super) acks_after_write: bool,
    /// Whether the session has asked the broker for automatic acks, instead of only sending its own.
    pub(super) is_requested: bool,
}

/// Returns whether `request` takes messages from a queue or group with automatic acks.
fn consumes(request: &Request) -> bool {
    match request {
        Request::Consume(consume) | Request::ConsumeGroup(consume, _) => consume.auto_ack,
        Request::Fetch(fetch) | Request::FetchGroup(fetch, _) => fetch.auto_ack,
        _ => false,
    }
}

impl AutoAck {
    /// Returns whether the broker acknowledges what it delivers for `request`.
    pub(super) fn is_requested_by(request: &Request) -> bool {
        consumes(request) || matches!(request, Request::Mailbox { .. })
    }

    /// Like `is_requested_by`, for a store request.
    pub(super) fn is_requested_by_store(request: &StoreRequest) -> bool {
        matches!(request, StoreRequest::Session(SessionRequest::Consume(consume, _)) if consume.auto_ack)
    }

    pub(super) fn start() -> Box<Self> {
        Box::new(Self {
            stage: Stage::Running,
            flush_until: None,
            held_acks: Vec::new(),
            acks_after_write: false,
            is_requested: false,
        })
    }
}
