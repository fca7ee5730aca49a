//! The limits of UDP listeners.

use std::time::Duration;

/// The peers of one listener.
pub(super) const PEERS_MAX: usize = 10_000;
/// Internal: all listeners together have one peer for this many of `limits.connections_max`. A standby needs a
/// connection to the owner for each.
pub(super) const CONNECTIONS_SHARE: usize = 10;
/// Internal: all listeners together queue one byte for this many of `limits.unfinished_bytes_max`.
pub(super) const BUDGET_SHARE: usize = 8;
/// Internal: the smallest queue of a listener, in which one peer has room for the largest datagram.
pub(super) const QUEUED_BYTES_MIN: usize = 512 * 1024;
/// Internal: one peer may fill one in this many bytes of its listener's queue.
pub(super) const PEER_SHARE: usize = 4;
/// Internal: the memory of a queued datagram besides its bytes, including that of a peer that has no session yet.
pub(super) const DATAGRAM_OVERHEAD_BYTES: usize = 384;
/// Internal: datagrams that are received before other tasks run.
pub(super) const RECEIVE_BATCH_MAX: usize = 1024;
/// The receive buffer that a listener asks the kernel for.
pub(super) const RECEIVE_BUFFER_BYTES: usize = 4 * 1024 * 1024;
/// Internal: the shortest time between two readings of the kernel's count of dropped datagrams.
pub(super) const KERNEL_DROPS_INTERVAL: Duration = Duration::from_secs(1);
/// Internal: the shortest `udp.idle_timeout_ms`.
pub(super) const IDLE_TIMEOUT_MS_MIN: u64 = 100;
/// Internal: the longest `udp.idle_timeout_ms`.
pub(super) const IDLE_TIMEOUT_MS_MAX: u64 = 24 * 60 * 60 * 1000;
