//! The limits of MQTT bridges.

use std::time::Duration;

/// The time in which a remote broker must accept a connection.
pub(super) const BRIDGE_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The longest pause between two attempts to connect, or to forward a message.
pub(super) const BRIDGE_RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// The unacknowledged messages that a bridge sends on one connection, unless the remote broker allows fewer.
pub(super) const BRIDGE_INFLIGHT_MAX: u16 = 100;
/// The received messages of one connection that wait to be stored. At this limit, the bridge pauses reading.
pub(super) const BRIDGE_RECEIVED_MAX: u16 = 256;
/// The same limit for their size. One larger message is still read, up to `limits.message_bytes_max`.
pub(super) const BRIDGE_RECEIVED_BYTES_MAX: u32 = 4 << 20;
/// The longest such pause while a request waits for its answer. It is also at most one keep-alive interval.
pub(super) const BRIDGE_READ_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The highest `rate_limit`, in messages per second.
pub(super) const BRIDGE_RATE_MAX: u32 = 1_000_000;
/// The length of a bridge's client id.
pub(super) const BRIDGE_CLIENT_ID_BYTES_MAX: usize = 200;
