//! The limits and timeouts of a connection.

use std::time::Duration;

/// Internal: the read buffer of a worker thread.
pub(super) const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Internal: an incomplete message of this size is read directly into the connection's own buffer.
pub(super) const OWN_BUFFER_BYTES: usize = READ_BUFFER_BYTES / 2;
/// Internal: bytes of an unfinished message that are not charged to the budget.
pub(super) const UNCHARGED_BYTES: usize = 4 * 1024;
/// Largest packet before login, on listeners that require authentication.
pub(super) const UNAUTHENTICATED_BYTES_MAX: usize = 64 * 1024;
/// Internal: largest encode buffer that a thread keeps. A larger one is freed after use.
pub(super) const SCRATCH_BYTES_MAX: usize = 1024 * 1024;
/// Internal: maximum output of one round of the connection loop. The last effect or item may exceed it.
pub(super) const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// Reading pauses while the unwritten output has more than this many bytes of replies.
pub(super) const REPLY_BYTES_MAX: usize = 256 * 1024;
/// Internal: reading pauses when this many small replies wait behind unwritten output.
pub(super) const REPLIES_WAITING_MAX: usize = 4096;
/// Internal: the most that one batch of effects counts towards that limit, as it does if a reply may be large.
pub(super) const REPLY_BATCH_WEIGHT_MAX: usize = REPLIES_WAITING_MAX / 16;
/// Internal: buffers per vectored write.
pub(super) const SLICES_MAX: usize = 64;
/// Internal: effects are not processed while this many requests are queued.
pub(super) const REQUESTS_WAITING_MAX: usize = 1024;
/// The topic subscriptions of one connection, unless its protocol sets another limit.
///
/// Those that are starting count too. A further one fails with `BrokerError::Limit`.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// Internal: items per poll of a subscription.
pub(super) const FEED_ITEMS_MAX: usize = 128;
/// Internal: WebSocket messages per request batch.
pub(super) const MESSAGES_MAX: usize = 64;
/// Internal: the size at which a batch of WebSocket messages ends. Compressed ones can be far larger than the input.
pub(super) const MESSAGES_BYTES_MAX: usize = 1024 * 1024;
/// Internal: input that is read ahead to see whether a peer has left. It exceeds a socket's usual buffer.
pub(super) const READ_AHEAD_BYTES: usize = 256 * 1024;
/// Internal: reads per check of whether a peer has left.
pub(super) const READS_AHEAD_MAX: usize = 256;
/// Internal: rounds before the task yields.
pub(super) const ROUNDS_MAX: usize = 32;
/// Internal: time after which the task yields at the end of a round.
pub(super) const POLL_TIME_MAX: Duration = Duration::from_micros(500);
/// Internal: a poll with at least this much input and output is bulk work, and yields earlier.
pub(super) const BULK_BYTES_MIN: u64 = 16 * 1024;
/// Internal: input discarded while closing, to avoid a reset that could destroy the last output.
pub(super) const LINGER_BYTES_MAX: usize = 1024 * 1024;

/// How long an incomplete message may stall.
pub(super) const UNFINISHED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an incomplete message may stall if it has overdrawn the memory budget, and so holds up all large messages.
pub(super) const OVERDRAFT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a write to a client may stall before the connection is closed.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Internal: a peer may have given up on a request that took this long to reach the broker.
pub(super) const SLOW_ADMISSION: Duration = Duration::from_secs(1);
/// How long a half-closed peer still receives replies.
pub(super) const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(5);
/// Internal: how long a closing connection may take to submit its last requests.
pub(super) const CLOSING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stop waits for deliveries whose automatic acks are not yet stored. The server's grace period usually
/// ends first.
pub(super) const STOP_FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// Internal: how long a connection that was ordered to close may take to submit its last requests.
pub(super) const FORCED_FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a connection that was ordered to close may take to send the reason.
pub(super) const FORCED_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client that has said goodbye may take to close the socket, if its protocol leaves that to the client.
pub(super) const PEER_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// The shortest time that a closing connection gives the peer to close its side.
pub(super) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a closing connection waits for a consumer with automatic acks to receive its last messages.
pub const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_secs(300);
/// Internal: shortest time between two ticks of a session.
pub(super) const TICK_MIN: Duration = Duration::from_millis(10);

/// UDP: the largest datagram that is sent, which is the largest that IPv4 carries.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 65_507;
/// Internal: UDP: bytes per read of a peer's queued datagrams.
pub(super) const DATAGRAM_READ_BYTES: usize = 16 * 1024;

/// WebSocket: time between two pings.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(20);
/// WebSocket: unanswered pings before the connection is closed.
pub(super) const PONGS_MISSED_MAX: u32 = 2;
/// Internal: WebSocket: the parser's buffer, which a connection keeps while it is idle.
pub(super) const WEBSOCKET_PARSE_BYTES: usize = 256;
/// Internal: WebSocket: bytes per socket read.
pub(super) const WEBSOCKET_READ_BYTES: usize = 16 * 1024;
/// Internal: WebSocket: buffered output that triggers a write. The last frame may exceed it.
pub(super) const WEBSOCKET_WRITE_BYTES: usize = 64 * 1024;
/// WebSocket: bytes of a close reason.
pub(crate) const CLOSE_REASON_BYTES: usize = 123;
/// How long the response to a WebSocket request waits for the subscription in its URL to start.
pub(super) const HANDSHAKE_HOLD_MAX: Duration = Duration::from_secs(10);
