//! The options of a connection, and the commands with which the server controls it.

use crate::types::event::ConnectionEvent;
use crate::types::ids::{ConsumerId, RequestId};

/// What the server tells the broker about a connection, with [`Connection::send`](crate::Connection::send). Unlike a
/// request, a command never waits for admission, which may be blocked while the connection has to end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// Reports a protocol-level event.
    Report(ConnectionEvent),
    /// Sets options.
    Configure(ConnectionOptions),
    /// The server is about to close the connection, as in a stop. The connection gets no further delivery, and a
    /// reply to [`DRAINED`](Self::DRAINED) follows the last one. Its end then deletes no durable auto-delete queue,
    /// counts against no delivery limit, and leaves pulled jobs with their workers.
    Drain,
    /// The node that serves the client has failed, or has stalled until the client gave up. The connection's end then
    /// deletes no durable auto-delete queue, and counts against no delivery limit. Pulled jobs are requeued, because they
    /// may never have reached a worker.
    NodeLost,
    /// No reply to the pulls of these consumers has reached the client, or will. Those that wait end, and what they
    /// have leased is requeued without counting an attempt, including jobs that would outlive the connection. A mirror
    /// does not support pulls.
    CancelPulls(Vec<ConsumerId>),
    /// The connection is about to close, and gets no further delivery. Its leases, which must have tokens and
    /// deadlines, stay valid like those of a pull without a connection. This has no effect if a stop or a node's
    /// failure ends the connection, and a mirror does not support it.
    DetachLeases,
}

impl ConnectionCommand {
    /// The id of the reply to [`Drain`](Self::Drain). No request may use it, so it is an arbitrary value instead of
    /// one that a plugin might have chosen as a marker.
    pub const DRAINED: RequestId = RequestId(0xd7a1_93ed_5c4b_86f2);
}

/// Options of a connection. One that has its default value stays as it was.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConnectionOptions {
    /// The protocol can carry every event up to this size, but may be unable to carry other messages.
    ///
    /// From now on, larger messages, dead letters and frames that are not events are leased even to the
    /// connection's auto-ack queue consumers. Such a delivery has a token, and the session must settle it
    /// with `Outcome::Ack` or `Outcome::Undeliverable`.
    pub safe_delivery_size: Option<SafeSize>,
    /// The server acknowledges this connection's deliveries as it writes them. One that is still leased when
    /// the connection closes was never sent, so it does not count against a delivery limit.
    pub acks_on_write: bool,
    /// What the session closes when a publish or an atomic request fails. A mirror does not support this.
    ///
    /// The broker skips the later requests in that scope, and those that expect an answer get an error. `Cancel`,
    /// `Recover`, `Release`, `Credit`, `Report`, `Configure` and a `Settle` without a reply or details still run.
    pub on_failed_publish: Option<FailureScope>,
}

impl ConnectionOptions {
    /// Sets only [`acks_on_write`](Self::acks_on_write).
    pub const ACKS_ON_WRITE: Self =
        Self { safe_delivery_size: None, acks_on_write: true, on_failed_publish: None };

    /// Sets only [`safe_delivery_size`](Self::safe_delivery_size).
    #[must_use]
    pub fn safe_up_to(data_bytes: usize, attribute_bytes: usize) -> Self {
        Self { safe_delivery_size: Some(SafeSize { data_bytes, attribute_bytes }), ..Self::default() }
    }

    /// Sets only [`on_failed_publish`](Self::on_failed_publish).
    #[must_use]
    pub fn closing(scope: FailureScope) -> Self {
        Self { on_failed_publish: Some(scope), ..Self::default() }
    }
}

/// The sizes up to which a connection's protocol can encode every event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SafeSize {
    /// Size of the frame's data.
    pub data_bytes: usize,
    /// Size of the rest of the frame.
    pub attribute_bytes: usize,
}

/// What a failed publish ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureScope {
    /// Its channel, until [`ChannelClosed`](crate::ConnectionEvent::ChannelClosed). Unless a publish expects a
    /// reply, a full queue, a duplicate and a failed store or engine end no channel.
    Channel {
        /// The bits of a request id that hold its channel number. Zero treats the connection as one channel.
        mask: u32,
    },
    /// The connection, unless the error is `NotFound`.
    Connection {
        /// Only the failure of a request with an id from 1 up to this one ends the connection.
        last_id: u64,
        /// Requests with an id up to this one may also fail with `Forbidden` or `SchemaViolation`.
        last_exempt_id: u64,
    },
}
