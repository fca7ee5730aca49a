//! The standby's role: follows a shard's log, and claims the shard when it becomes vacant.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Broker, Follower, KvReplica, StartError};
use framegate_storage::{Owner, ShardStore, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::observer::Vacancy;
use super::placement::PlacementGuard;
use super::{FAILOVER_INTERVAL, POLLS_PER_LEASE};
use crate::exit::FatalError;
use crate::node::identity::{read_from, reserve_misplaced_vhosts, with_stored_vhosts};
use crate::node::{DIRECTORY_AGE_MAX, LinkStatus, Location, Node};
use crate::shutdown::blocking;
use crate::storage;

/// A claim waits this long for each shard that the node owns, so that the least loaded node wins.
const DELAY_PER_OWNED_SHARD: Duration = Duration::from_millis(100);
/// How often a delayed claim is reconsidered.
const RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The number of shards that a node owns or is claiming. Clones share the count.
#[derive(Clone, Default)]
pub(super) struct OwnedShards(Arc<AtomicU32>);

/// Counts one shard until it is dropped.
pub(super) struct OwnedGuard(OwnedShards);

impl OwnedShards {
    /// Increments the count if `condition` holds for its current value.
    fn add_if(&self, condition: impl Fn(u32) -> bool) -> Option<OwnedGuard> {
        let update = |count| condition(count).then_some(count + 1);
        self.0
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, update)
            .ok()
            .map(|_| OwnedGuard(self.clone()))
    }
}

impl Drop for OwnedGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What a node needs to follow and claim one shard.
#[derive(Clone)]
pub(super) struct Standby {
    pub(super) node: Arc<Node>,
    pub(super) index: u16,
    pub(super) store: Arc<dyn ShardStore>,
    pub(super) owned: OwnedShards,
    pub(super) placement: Arc<PlacementGuard>,
    /// The stored users and vhosts, if this is shard 0.
    pub(super) identity: Option<Arc<Mutex<KvReplica>>>,
}

/// The result of one claim. After a lost claim, the node continues to follow the log.
enum Attempt {
    Won(Broker),
    Lost(Box<Follower>),
}

impl Standby {
    pub(super) fn follower(&self) -> Box<Follower> {
        Box::new(Follower::new(Arc::clone(&self.store)))
    }

    /// Replays the log to its end, and applies the users and vhosts that it holds. Blocks.
    pub(super) fn catch_up(&self, follower: &mut Follower) -> Result<(), StartError> {
        let started = Instant::now();
        follower.catch_up()?;
        self.read_identity(follower)?;
        if self.identity.is_some() {
            self.node.confirm_directory(started);
        }
        Ok(())
    }

    fn read_identity(&self, follower: &Follower) -> Result<(), StartError> {
        let Some(replica) = &self.identity else { return Ok(()) };
        let mut replica = replica.locked();
        match read_from(follower, &mut replica, self.node.users.identity()) {
            // The owner has moved a value and purged its old place since the replay.
            Err(StartError::Store(error @ StoreError::NotFound { .. })) => {
                Err(StoreError::Unavailable { detail: error.to_string() }.into())
            }
            result => result,
        }
    }

    /// Refuses a placement that separates a configured or stored vhost from its data. Blocks.
    pub(super) fn check_placement(&self, follower: &mut Follower) -> Result<(), FatalError> {
        let config = with_stored_vhosts(&self.node.config, self.node.users.identity());
        reserve_misplaced_vhosts(&config, self.node.users.identity(), self.index, follower);
        storage::check_placement(&config, self.index, follower)
    }

    /// Follows the log until a claim succeeds, and also returns the claim that it replaced. If this is
    /// cancelled, the caller must shut the store down.
    pub(super) async fn take_over(
        &self,
        mut follower: Box<Follower>,
        mut vacancies: watch::Receiver<Option<Vacancy>>,
    ) -> Result<(Broker, Owner, OwnedGuard), FatalError> {
        // However long the lease is, the directory must not go stale between two reads.
        let interval = self.node.lease().min(DIRECTORY_AGE_MAX) / POLLS_PER_LEASE;
        loop {
            let claimable = tokio::select! {
                biased;
                claimable = self.claimable(&mut vacancies) => Some(claimable),
                () = self.node.poll_identity.requested(), if self.identity.is_some() => None,
                () = sleep(interval) => None,
            };
            if let Some((previous, guard)) = claimable {
                let standby = self.clone();
                let seen = previous.clone();
                match blocking(move || standby.claim(follower, &seen)).await? {
                    Attempt::Won(broker) => return Ok((broker, previous, guard)),
                    Attempt::Lost(returned) => follower = returned,
                }
                drop(guard);
                sleep(FAILOVER_INTERVAL).await;
            }
            let standby = self.clone();
            let catch_up = move || tolerate_outage(standby.catch_up(&mut follower)).map(|_| follower);
            follower = blocking(catch_up).await?;
        }
    }

    /// Waits until the shard is vacant and this node's delay has passed. Cancel-safe.
    async fn claimable(&self, vacancies: &mut watch::Receiver<Option<Vacancy>>) -> (Owner, OwnedGuard) {
        let succession = self.node.shards.succession(self.index);
        loop {
            let vacancy = vacancies.wait_for(Option::is_some).await.ok().and_then(|vacancy| vacancy.clone());
            if let Some(vacancy) = vacancy
                && self.placement.allows_claim(self.index)
                && succession.allows_claim(&self.node, self.index, &vacancy.previous, vacancy.since.elapsed())
                && self.agrees_with_other_owners()
                && let Some(guard) =
                    self.owned.add_if(|owned| vacancy.since.elapsed() >= self.delay(&vacancy, owned))
            {
                return (vacancy.previous, guard);
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Returns how long the shard must be vacant before this node, which has `owned` shards, claims it.
    fn delay(&self, vacancy: &Vacancy, owned: u32) -> Duration {
        // Lets another node win, however many shards it owns.
        let head_start = self.node.lease() + DELAY_PER_OWNED_SHARD * u32::from(self.node.config.shards);
        if self.index == 0 && self.placement.differs(&vacancy.previous) {
            // Wait longer than any node that still has the old placement, so that such a node wins.
            return head_start;
        }
        let successor = vacancy.previous.successor.as_ref();
        if self.node.links.is_none() || successor == Some(&self.node.name) {
            return Duration::ZERO;
        }
        let defers = successor.is_some() || vacancy.was_refused || self.node.shards.is_leaving();
        let delay = self.node.lease() * u32::from(defers) + DELAY_PER_OWNED_SHARD * owned;
        // An unreachable node claims in the end, because the fault may have been the previous owner's.
        if vacancy.was_unreachable { delay + head_start } else { delay }
    }

    /// Returns whether every reachable owner has accepted this node's configuration. Until then, it must not
    /// claim a shard, because the other nodes might refuse to link to it.
    fn agrees_with_other_owners(&self) -> bool {
        let is_in_doubt = |location: &Location| match location {
            Location::Unknown | Location::Remote(_, LinkStatus::Connecting) => true,
            Location::Remote(shard, LinkStatus::Refused(_)) => {
                self.node.links.is_some() && shard.owner.address.is_some()
            }
            _ => false,
        };
        self.node.shards.iter().all(|(index, location)| index == self.index || !is_in_doubt(&location))
    }

    /// Makes one attempt to replace `previous` and start the broker. This call blocks.
    fn claim(&self, mut follower: Box<Follower>, previous: &Owner) -> Result<Attempt, FatalError> {
        let config = &self.node.config;
        let claimed = match follower.claim_if(previous) {
            Ok(None) | Err(StartError::Store(StoreError::Full { .. })) => return Ok(Attempt::Lost(follower)),
            result => tolerate_outage(result)?,
        };
        if claimed.is_some() {
            self.check_placement(&mut follower)?;
            let started = storage::promote(config, self.index, *follower, self.node.hooks.clone());
            if let Some(broker) = tolerate_outage(started)? {
                return Ok(Attempt::Won(broker));
            }
        }
        // Release any claim, or the store would keep renewing a lease that no broker uses.
        let _ = self.store.shutdown();
        Ok(Attempt::Lost(self.follower()))
    }
}

/// Returns whether a node goes on as a standby after this error, instead of exiting.
pub(super) fn is_recoverable(error: &StoreError) -> bool {
    matches!(error, StoreError::Fenced { .. } | StoreError::Unavailable { .. } | StoreError::Full { .. })
}

/// Logs a recoverable storage error and returns `None` for it. Any other error is fatal.
fn tolerate_outage<T>(result: Result<T, StartError>) -> Result<Option<T>, FatalError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(StartError::Store(error)) if is_recoverable(&error) => {
            tracing::warn!("cannot follow or claim a shard: {error}; retrying");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}
