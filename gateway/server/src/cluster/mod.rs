//! Ownership of shards in a store that several nodes share.
//!
//! For each shard, a node alternates between two roles. As a standby it follows the log, watches the owner
//! and forwards its clients. As the owner it runs the broker and serves the links of the standbys. The store
//! fences a replaced owner, so the timing in this module affects only availability. An edge node takes
//! neither role: it only watches the owners.

mod edge;
mod forwarded;
mod handover;
mod inbound;
mod isolation;
mod missing_listeners;
mod observer;
mod ownership;
mod placement;
mod reachability;
pub(crate) mod redundancy;
mod self_check;
mod spreading;
mod standby;

use std::time::Duration;

pub(crate) use handover::{HandoverError, Standbys, hand_over};
pub(crate) use inbound::serve_link;
pub(crate) use missing_listeners::missing_listeners;
pub(crate) use ownership::start;
pub(crate) use reachability::{Reachability, probe_standbys};
pub(crate) use spreading::Spreading;

/// Polls of the store, and heartbeats on a link, per lease.
const POLLS_PER_LEASE: u32 = 8;
/// The interval of polls and retries while no owner is reachable, when clients are waiting.
const FAILOVER_INTERVAL: Duration = Duration::from_millis(50);
/// A short lease must still leave enough time for a TLS handshake.
const CONNECT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
