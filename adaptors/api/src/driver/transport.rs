//! The driver's interface to a socket. A transport buffers input and output, and the driver decides when to
//! read.

use std::io;
use std::task::{Context, Poll};

use tokio::time::Instant;

use crate::session::outbound::{Chunk, Close, Outbound, PacketFormats};
use crate::session::{Session, SessionError};

/// The result of a read.
#[derive(Debug)]
pub(super) enum Input {
    /// This many bytes were passed to the session or buffered.
    Read(usize),
    /// More of a WebSocket message has arrived, but not its end.
    Partial,
    /// The peer has closed its sending side.
    Eof,
    /// The peer has disconnected.
    Closed,
    /// The transport failed.
    Failed(io::Error),
    /// The session returned an error.
    Session(SessionError),
    /// The peer violated the transport's protocol.
    Close(Close),
}

/// The result of a write.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) bytes: usize,
    /// Ready once all output is flushed.
    pub(super) status: Poll<io::Result<()>>,
}

pub(super) trait Transport: Send {
    /// Creates an `Outbound` that keeps packet boundaries if this transport needs them.
    fn outbound(&self) -> Outbound;

    /// Reads the available input and passes it to the session.
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
    ) -> Poll<Input>;

    /// Passes the unconsumed input to the session again.
    fn process_buffered(&mut self, session: &mut dyn Session, out: &mut Outbound)
    -> Result<(), SessionError>;

    /// Returns the number of buffered input bytes.
    fn buffered_bytes(&self) -> usize;

    /// Returns the memory of the buffered input, which exceeds its length while a large buffer is filling.
    fn allocated_bytes(&self) -> usize {
        self.buffered_bytes()
    }

    /// Returns the first bytes of a byte stream, or nothing once the session has consumed any.
    fn unread_opening(&self) -> &[u8] {
        &[]
    }

    /// The size that the unfinished message declares, or 0 if it is unknown.
    fn announced(&self) -> usize {
        0
    }

    /// Returns whether the session left input unconsumed without asking for more.
    fn has_deferred_input(&self) -> bool;

    /// Lets `process_buffered` pass on input that is shorter than the session asked for.
    fn clear_need(&mut self) {}

    /// Lifts any limit that the transport applies before login.
    fn logged_in(&mut self) {}

    /// Stops wakeups for input until the next read. Call it only when all output is written.
    fn unwatch(&mut self) {}

    /// Discards the unconsumed input.
    fn discard(&mut self);

    /// Discards the unwritten output of a socket that is unusable.
    fn discard_output(&mut self);

    fn enqueue(&mut self, chunks: Vec<Chunk>, formats: PacketFormats);

    /// Returns the amount of unwritten output, which is nonzero until it is flushed.
    fn unwritten(&self) -> usize;

    /// Returns whether the peer has ended the exchange, so that the unwritten output may never be sent.
    fn has_peer_closed(&self) -> bool {
        false
    }

    /// Records that the output has automatically acknowledged deliveries, and whether it may still be sent after a
    /// WebSocket's close frame, which then counts as [`Input::Eof`].
    fn set_auto_ack(&mut self, _delays_close_reply: bool) {}

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Written;

    /// Returns whether the socket has accepted output since the last call, for a transport whose `poll_write`
    /// counts a whole message when it is buffered.
    fn take_progress(&mut self) -> bool {
        false
    }

    /// Waits until the kernel has sent the written output. The driver applies a timeout.
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Discards the input of a byte stream until the peer closes its side. The driver applies a timeout.
    fn poll_input_end(&mut self, _cx: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Performs the closing handshake after all output is written. The driver applies a timeout.
    fn poll_close(&mut self, cx: &mut Context<'_>, close: &Close) -> Poll<()>;

    /// Returns whether `poll_close` has yet to protect acknowledged deliveries from the input that can follow a
    /// WebSocket's close frame. Returns `true` at most once.
    fn take_pending_linger(&mut self) -> bool {
        false
    }

    /// Returns when `expired` must be called.
    fn deadline(&self) -> Option<Instant>;

    /// Handles the deadline, and returns a reason if the connection must close.
    ///
    /// `polled_input` is whether the socket has been polled for input since the last call.
    fn expired(&mut self, now: Instant, polled_input: bool) -> Option<Close>;
}
