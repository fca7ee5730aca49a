//! Counts and logs the datagrams that a UDP listener drops, because their senders are not told.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use framegate_broker::rate_limit::LogLimit;

/// The minimum interval between the warnings for one reason.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Why a datagram was not processed or not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropReason {
    /// The kernel had no room for it.
    ReceiveBufferFull,
    /// Too many datagrams were waiting for the broker.
    QueueFull,
    /// The peer's session ended or could not start.
    Closed,
    /// The peer had not sent enough to be sent this much.
    Amplification,
    /// The output does not fit a datagram.
    TooLarge,
    /// The kernel refused to send it.
    SendFailed,
}

impl DropReason {
    const ALL: [Self; 6] = [
        Self::ReceiveBufferFull,
        Self::QueueFull,
        Self::Closed,
        Self::Amplification,
        Self::TooLarge,
        Self::SendFailed,
    ];

    /// Returns the label in the metrics, and the explanation in the log.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::ReceiveBufferFull => {
                ("receive_buffer_full", "the socket's receive buffer was full; check net.core.rmem_max")
            }
            Self::QueueFull => ("queue_full", "they arrive faster than the broker takes them"),
            Self::Closed => ("closed", "their session has ended, or could not start"),
            Self::Amplification => {
                ("amplification", "the peer has sent too little for this reply; see udp.amplification_max")
            }
            Self::TooLarge => ("too_large", "the protocol wrote more than a datagram can carry"),
            Self::SendFailed => ("send_failed", "the system refused to send to the peer"),
        }
    }
}

/// The dropped datagrams of one listener.
#[derive(Debug)]
pub struct DatagramDrops([(AtomicU64, LogLimit); DropReason::ALL.len()]);

impl Default for DatagramDrops {
    fn default() -> Self {
        Self(DropReason::ALL.map(|_| (AtomicU64::new(0), LogLimit::new(WARNING_INTERVAL, 1))))
    }
}

impl DatagramDrops {
    /// Counts `count` datagrams, and warns at a limited rate.
    pub fn record(&self, listener: &str, peer: Option<SocketAddr>, reason: DropReason, count: u64) {
        let (counter, log) = &self.0[reason as usize];
        let total = counter.fetch_add(count, Ordering::Relaxed) + count;
        if count > 0 && log.acquire().is_some() {
            let (reason, explanation) = reason.describe();
            let peer = peer.map(tracing::field::display);
            tracing::warn!(listener, peer, reason, total, "datagrams dropped: {explanation}");
        }
    }

    /// Iterates over the label and the count of each reason.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.0.iter().map(|(counter, _)| counter.load(Ordering::Relaxed));
        DropReason::ALL.into_iter().map(|reason| reason.describe().0).zip(counts)
    }
}
