//! Leases on the shards of a store that several processes share.

use std::time::{Duration, Instant};

use crate::error::StoreError;
use crate::ids::{Epoch, ShardId};
use crate::store::{Claim, ReportFn};

/// The newest claim of a shard. A shard that was never claimed has epoch 0 and is released.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Owner {
    /// The name of the node that holds the claim.
    pub node: String,
    /// The address at which other nodes reach the owner, if it has one.
    pub address: Option<String>,
    /// A digest of the settings on which all owners must agree. Empty if the owner published none.
    pub config_digest: String,
    /// Settings that a successor compares with its own before it claims. Empty if the owner published none.
    pub settings: String,
    /// The epoch of the claim.
    pub epoch: Epoch,
    /// A counter that increases with every write of the owner, including lease renewals.
    pub tail: u64,
    /// The time without a write after which the owner may be replaced.
    pub lease: Duration,
    /// Whether the owner gave up the shard, so that it can be claimed immediately.
    pub released: bool,
    /// The node to which the owner released the shard.
    pub successor: Option<String>,
}

/// The state of the servers that hold the copies of a shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Replication {
    /// The configured number of copies.
    pub replicas: usize,
    /// The copies that are reachable and keep up with the log.
    pub replicas_current: usize,
    /// The configured number of servers.
    pub servers: usize,
    /// The servers to which this handle is connected.
    pub servers_connected: usize,
}

/// Discovers and replaces the owner of a shard. Leases only affect availability: safety comes from fencing.
pub trait Ownership: Send + Sync {
    /// Returns the current owner. Makes one attempt and blocks the calling thread.
    ///
    /// # Errors
    /// `Unavailable` if the store gives no authoritative answer.
    fn owner(&self, shard: ShardId) -> Result<Owner, StoreError>;

    /// Claims the shard unless anything was written since `seen` was read. Blocks the calling thread.
    ///
    /// # Errors
    /// `Full` while the store has no space, which also keeps a live owner from renewing its lease.
    fn claim_if(&self, shard: ShardId, seen: &Owner, report: ReportFn) -> Result<Option<Claim>, StoreError>;

    /// Returns whether the owner is alive but cannot renew its lease because the store is full. Blocks the
    /// calling thread.
    fn is_owner_waiting_for_space(&self, shard: ShardId) -> bool;

    /// Names the node to which `shutdown` releases the current claim. Does not block.
    fn set_successor(&self, shard: ShardId, node: &str);

    /// Returns whether this handle has a claim whose last confirmed write was sent less than a lease ago, so
    /// that no other node can have seen the lease expire. Does not block.
    fn holds_lease(&self, shard: ShardId) -> bool;

    /// Returns how long ago an owner stored the newest block, by the store's own clock. `None` means that this
    /// is unknown, or that a migration copied the block. Blocks the calling thread.
    ///
    /// # Errors
    /// `Unavailable` if the store does not answer.
    fn last_block_age(&self, _shard: ShardId) -> Result<Option<Duration>, StoreError> {
        Ok(None)
    }

    /// Returns this node's system time minus the store's time. Of the values that a slow reply allows, it is the
    /// closest to zero. Blocks the calling thread.
    ///
    /// # Errors
    /// `Unavailable` if the store does not answer.
    fn clock_skew_ms(&self, _shard: ShardId) -> Result<i64, StoreError> {
        Ok(0)
    }

    /// Returns the last known state of the log's copies, if the store reports it. Does not block.
    fn replication(&self, _shard: ShardId) -> Option<Replication> {
        None
    }

    /// Returns the addresses of the configured servers to which this handle is not connected. Does not block.
    ///
    /// Only framegate's own crates use this method, and it may change.
    #[doc(hidden)]
    fn missing_servers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Fails the current claim with `Unavailable`, without waiting for the store's timeout. Does not block.
    ///
    /// Only framegate's own crates use this method, and it may change.
    #[doc(hidden)]
    fn abandon(&self, _shard: ShardId) {}
}

/// Decides from successive polls of [`Ownership::owner`] whether a lease has expired.
#[derive(Debug, Default)]
pub struct LeaseTimer {
    /// The last tail, and when it was first seen.
    unchanged: Option<(u64, Instant)>,
}

impl LeaseTimer {
    /// Records a poll that was answered at `now`. Returns how long the owner has been silent; its lease has
    /// expired once that reaches [`Owner::lease`].
    pub fn observe(&mut self, owner: &Owner, now: Instant) -> Duration {
        self.unchanged.take_if(|(tail, _)| *tail != owner.tail);
        now.saturating_duration_since(self.unchanged.get_or_insert((owner.tail, now)).1)
    }

    /// Restarts the wait after a failed poll, because the owner may have been unable to write as well.
    pub fn reset(&mut self) {
        self.unchanged = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_and_failed_polls_restart_the_lease() {
        let mut timer = LeaseTimer::default();
        let start = Instant::now();
        let silence = |timer: &mut LeaseTimer, tail, seconds| {
            timer.observe(&Owner { tail, ..Owner::default() }, start + Duration::from_secs(seconds)).as_secs()
        };
        assert_eq!(silence(&mut timer, 7, 1), 0);
        assert_eq!(silence(&mut timer, 7, 3), 2);
        assert_eq!(silence(&mut timer, 8, 4), 0);
        timer.reset();
        assert_eq!(silence(&mut timer, 8, 9), 0);
        assert_eq!(silence(&mut timer, 8, 10), 1);
    }
}
