//! Keeps a stop or a close from losing the deliveries that are acknowledged automatically.

use std::time::Duration;

use framegate_broker::{Request, RequestId, SessionRequest, StoreRequest};
use tokio::io::{AsyncRead, AsyncReadExt as _, copy, sink};
use tokio::time::{Instant, timeout_at};

use super::limits::{ACTIVE_LINGER_TIMEOUT_MAX, LINGER_TIMEOUT, LINGER_TIMEOUT_MAX};

/// The rate that [`Linger`] assumes for a silent peer. A lower one would let idle clients delay a stop, so the
/// driver applies it only during a stop.
const SILENT_BYTES_PER_SECOND: u32 = 32 * 1024;
/// The rate that [`Linger`] assumes for a peer that still sends input, and would therefore provoke a reset.
const ACTIVE_BYTES_PER_SECOND: u32 = 1024;

/// Estimates how long a socket must stay open after its last output. Once it is closed, the kernel answers any
/// input, such as a heartbeat, with a reset, and discards the output that the peer has not received.
#[derive(Debug, Clone, Copy)]
pub struct Linger {
    /// When a silent peer has read everything.
    read_at: Instant,
    /// When a peer that still sends input has read everything.
    active_read_at: Instant,
}

impl Linger {
    /// Starts without output.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        Self { read_at: now, active_read_at: now }
    }

    /// Accounts for output that the socket has accepted.
    pub fn add(&mut self, bytes: usize, now: Instant) {
        let advance = |read_at: Instant, rate: u32, limit: Duration| {
            (read_at.max(now) + Duration::from_secs(bytes as u64) / rate).min(now + limit)
        };
        self.read_at = advance(self.read_at, SILENT_BYTES_PER_SECOND, LINGER_TIMEOUT_MAX);
        self.active_read_at =
            advance(self.active_read_at, ACTIVE_BYTES_PER_SECOND, ACTIVE_LINGER_TIMEOUT_MAX);
    }

    /// Accounts for a write that the socket has refused. The peer is then behind, however slowly the output came.
    pub(super) fn note_blocked(&mut self, now: Instant) {
        self.read_at = self.active_read_at.min(now + LINGER_TIMEOUT_MAX);
    }

    /// Returns when to stop waiting for a silent peer to close its side: after 1 to 128 s.
    #[must_use]
    pub fn deadline(&self, now: Instant) -> Instant {
        self.read_at.max(now + LINGER_TIMEOUT)
    }

    /// Returns what replaces `deadline` if the peer has sent input during the wait, or may still do so.
    #[must_use]
    pub fn extend(&self, deadline: Instant) -> Instant {
        deadline.max(self.active_read_at)
    }

    /// Discards `input` until the peer closes its side or has had the time to read, for at most 1,024 s.
    pub async fn discard_input(self, input: &mut (impl AsyncRead + Unpin)) {
        let deadline = self.deadline(Instant::now());
        if matches!(timeout_at(deadline, input.read_u8()).await, Ok(Ok(_))) {
            let _ = timeout_at(self.extend(deadline), copy(input, &mut sink())).await;
        }
    }
}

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
    pub(super) linger: Linger,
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
            linger: Linger::new(Instant::now()),
            held_acks: Vec::new(),
            acks_after_write: false,
            is_requested: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn linger_grows_with_recent_output_up_to_a_limit() {
        let start = Instant::now();
        let mut linger = Linger::new(start);
        assert_eq!(linger.deadline(start), start + LINGER_TIMEOUT);
        linger.add(320 * 1024, start);
        assert_eq!(linger.deadline(start), start + Duration::from_secs(10));
        linger.add(1 << 30, start);
        assert_eq!(linger.deadline(start), start + LINGER_TIMEOUT_MAX);
        assert_eq!(linger.deadline(start + LINGER_TIMEOUT_MAX), start + LINGER_TIMEOUT_MAX + LINGER_TIMEOUT);
    }

    #[test]
    fn a_peer_that_blocks_writes_is_assumed_to_be_slow() {
        let start = Instant::now();
        let mut linger = Linger::new(start);
        linger.add(64 * 1024, start);
        linger.note_blocked(start);
        assert_eq!(linger.deadline(start), start + Duration::from_secs(64));
    }

    #[tokio::test(start_paused = true)]
    async fn input_extends_the_linger_up_to_a_limit() {
        for (kib, input, seconds) in
            [(64, "", 2), (64, "\n", 64), (640, "\n", 640), (8192, "\n", 1024), (0, "\n", 1)]
        {
            let (_peer, socket) = tokio::io::duplex(1);
            let start = Instant::now();
            let mut linger = Linger::new(start);
            linger.add(kib * 1024, start);
            linger.discard_input(&mut AsyncReadExt::chain(input.as_bytes(), socket)).await;
            assert_eq!(start.elapsed().as_secs(), seconds);
        }
    }
}
