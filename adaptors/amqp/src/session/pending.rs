//! The replies that a channel owes its client, in request order.

use framegate_broker::{ConsumerId, Name, RequestId};

use crate::codec::{Method, MethodId};
use crate::failure::Failure;

#[derive(Debug)]
pub(super) enum Pending {
    /// A reply that is sent when the broker answers request `id`.
    Broker { id: RequestId, method: MethodId, continuation: Continuation },
    /// A reply that is ready, and waits only for the earlier replies.
    LocalReply(LocalReply),
}

/// A reply that needs no broker request.
#[derive(Debug)]
pub(super) enum LocalReply {
    Send(Method<'static>),
    DeclareOk {
        queue: Box<str>,
        consumers: u32,
    },
    CancelOk(Box<str>),
    /// Notifies the client that the broker cancelled a consumer.
    Cancel(Box<str>),
    CloseOk,
    Fail(Failure),
}

/// The operation that a broker reply completes.
#[derive(Debug)]
pub(super) enum Continuation {
    /// An operation whose only result is the reply `ok`, which is sent on success.
    Plain { ok: Option<Method<'static>>, ignore_not_found: bool },
    /// An active or passive `queue.declare`.
    Declared { nowait: bool, refuses_stream: bool, requested_name: Box<str> },
    /// An active or passive declaration of a stream.
    StreamDeclared { nowait: bool, name: Name },
    /// The stream lookup for `basic.consume`.
    StreamLookup { consumer: ConsumerId, nowait: bool, name: Name },
    /// A lookup after `operation` found no queue. If `name` is a stream, the error is "not supported" instead
    /// of "not found".
    Unsupported { operation: &'static str, name: Name },
    /// A `queue.purge`.
    Purged { nowait: bool },
    /// A `queue.delete`. If no queue has the name, a stream is deleted instead.
    Deleted { nowait: bool, name: Name, if_unused: bool, if_empty: bool },
    /// The stream lookup that checks the conditions of a `queue.delete`.
    DeletingStream { nowait: bool, name: Name, if_unused: bool, if_empty: bool },
    /// The queue lookup for `basic.consume`.
    ConsumeLookup(ConsumerId),
    /// The creation of a direct reply-to queue.
    ReplyQueue { consumer: ConsumerId, nowait: bool },
    /// The start of a consumer for `basic.consume`.
    Consuming { consumer: ConsumerId, nowait: bool },
    /// A `basic.cancel`.
    Cancelling { consumer: ConsumerId, nowait: bool },
    /// The queue lookup for `basic.get`.
    GetLookup,
    /// The fetch for `basic.get`.
    Get { consumer: ConsumerId, no_ack: bool },
    /// A no-op that orders `basic.qos-ok` after the errors of earlier publishes.
    QosBarrier,
    /// A no-op that orders a channel's or connection's `close-ok` after the errors of earlier publishes.
    PublishBarrier,
    /// A `tx.commit`, and the consumers whose deliveries it settles. If it fails, they still hold them.
    Committed(Vec<ConsumerId>),
    /// The last requeue of a failing channel that has no-ack consumers.
    Flushed,
    /// The last requeue of a closing channel.
    Closed,
}
