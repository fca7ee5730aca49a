//! Replays a log that another process owns, so that taking it over only has to read the newest blocks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use framegate_storage::{Block, BlockFlags, Claim, LogStatus, Lsn, Owner, ShardId, ShardStore, StoreError};

use super::startup::{self, ReportChannel};
use super::{Broker, KvReplica};
use crate::record::{Encoder, plan_parts, split_block};
use crate::shard::log::recovery::{Batch, Recovered, StartError, check_bodies};
use crate::shared::Config;
use crate::state::RecordLocation;
use crate::types::fence::Fence;
use crate::types::name::Name;

const SHARD: ShardId = ShardId(0);
/// How many times an empty read is retried while the claim shows that the log has more records.
const EMPTY_READ_RETRIES: u32 = 10;
const EMPTY_READ_DELAY: Duration = Duration::from_millis(20);

/// A warm standby: the state of a log, kept current without a claim. Methods that use the store block.
///
/// A follower holds the indexes of a broker, but no message bodies.
///
/// # Examples
///
/// ```
/// use std::sync::Arc;
///
/// use framegate_broker::{Config, Follower};
/// use framegate_storage_memory::MemoryStore;
///
/// let mut follower = Follower::new(Arc::new(MemoryStore::new()));
/// follower.catch_up()?;
/// assert!(follower.stored_vhosts().is_empty());
/// let broker = follower.promote(Config::default())?;
/// # Ok::<(), framegate_broker::StartError>(())
/// ```
pub struct Follower {
    store: Arc<dyn ShardStore>,
    phase: Phase,
    /// When the last complete replay began, and where the log ended then.
    last_replay: Option<(Instant, Lsn)>,
    /// The start of the last replay that did not find the newest block yet.
    stored_after: Option<Instant>,
}

#[derive(Default)]
enum Phase {
    #[default]
    Unloaded,
    Following(Box<Recovered>),
    Claimed(Box<Recovered>, Claim, ReportChannel),
}

impl Follower {
    /// Creates a follower that has read nothing yet.
    #[must_use]
    pub fn new(store: Arc<dyn ShardStore>) -> Self {
        Self { store, phase: Phase::Unloaded, last_replay: None, stored_after: None }
    }

    /// Replays the log to its current end. If the owner has purged blocks that were not read yet, it starts
    /// again from the newest snapshot.
    ///
    /// # Errors
    /// See [`StartError`]. After [`StoreError::Unavailable`], the next call continues where this one ended.
    pub fn catch_up(&mut self) -> Result<(), StartError> {
        if !self.is_claimed() {
            self.phase = Phase::Following(self.replay_timed(None)?);
        }
        Ok(())
    }

    /// Claims the store, whether or not it has an owner, and replays the rest of the log.
    ///
    /// # Errors
    /// See [`StartError`]. The claim of a shared store is released again.
    pub fn claim(&mut self) -> Result<Claim, StartError> {
        let (reports, callback) = ReportChannel::new();
        let claim = self.store.claim(SHARD, callback)?;
        self.complete_claim(claim, reports).map(|()| claim)
    }

    /// Like [`claim`](Self::claim), but returns `None` if anything was written since `seen` was read.
    ///
    /// # Errors
    /// As for `claim`, and `Unsupported` if the store has no leases.
    pub fn claim_if(&mut self, seen: &Owner) -> Result<Option<Claim>, StartError> {
        let ownership = self.store.ownership().ok_or(StoreError::Unsupported { operation: "leases" })?;
        let (reports, callback) = ReportChannel::new();
        let Some(claim) = ownership.claim_if(SHARD, seen, callback)? else { return Ok(None) };
        self.complete_claim(claim, reports).map(|()| Some(claim))
    }

    /// Returns whether this follower has claimed the store.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        matches!(self.phase, Phase::Claimed(..))
    }

    /// Starts a broker on the replayed state. Calls [`claim`](Self::claim) first if there is no claim yet.
    ///
    /// # Errors
    /// As for `claim`.
    pub fn promote(self, config: Config) -> Result<Broker, StartError> {
        let fence = Fence::new(&self.store);
        self.promote_behind(fence, config)
    }

    /// Like [`promote`](Self::promote), with a fence that need not be the store's.
    pub(crate) fn promote_behind(mut self, fence: Fence, config: Config) -> Result<Broker, StartError> {
        let Phase::Claimed(recovered, claim, reports) = self.phase else {
            self.claim()?;
            return self.promote_behind(fence, config);
        };
        let executor = startup::start(Arc::clone(&self.store), config, fence, *recovered, claim, reports)
            .inspect_err(|_| release(&*self.store))?;
        Ok(Broker::new(executor, self.store, claim.epoch))
    }

    /// Returns the vhosts that have messages, definitions or plugin state in the replayed log.
    #[must_use]
    pub fn stored_vhosts(&self) -> Vec<Name> {
        self.recovered().map(|recovered| recovered.state.stored_vhosts()).unwrap_or_default()
    }

    /// Brings `replica` up to date with the replayed log, and returns whether it changed.
    ///
    /// # Errors
    /// The store's error if a value cannot be read, which leaves the replica as it was.
    pub fn update_replica(&self, replica: &mut KvReplica) -> Result<bool, StoreError> {
        self.recovered().map_or(Ok(false), |recovered| replica.update(&recovered.state.kv, &*self.store))
    }

    /// Returns whether a [migration](crate::migrate) copied `vhost` from this log to `other`, and this log
    /// has not changed since.
    ///
    /// # Errors
    /// The store's error, if it cannot report its generation.
    pub fn is_copied_to(&self, other: &Self, vhost: &Name) -> Result<bool, StoreError> {
        let (Some(source), Some(target)) = (self.recovered(), other.recovered()) else { return Ok(false) };
        let LogStatus::Ready(generation) = self.store.status(SHARD)? else { return Ok(false) };
        Ok(target.state.kv.id(&source.state.copy_marker(vhost, generation, source.next)).is_some())
    }

    /// Atomically deletes all data of `vhosts`. The deletion is durable before the promoted broker confirms
    /// or delivers anything.
    ///
    /// # Errors
    /// The store's error, or `Unsupported` without a claim.
    pub fn remove_vhosts(&mut self, vhosts: &[Name]) -> Result<(), StoreError> {
        let Phase::Claimed(recovered, claim, _) = &mut self.phase else {
            return Err(StoreError::Unsupported { operation: "writes without a claim" });
        };
        let removals = recovered.state.removal_records(vhosts);
        if removals.is_empty() {
            return Ok(());
        }
        let mut encoder = Encoder::default();
        for record in &removals {
            encoder.put(record, None, 0, "");
        }
        let (records, count) = encoder.take();
        let flags = BlockFlags::default();
        let block =
            Block { first: claim.next, count, time_ms: recovered.time_ms, records, sync: true, flags };
        let plan = plan_parts(block.len(), self.store.caps().block_bytes_max, &[]);
        let mut position = 0;
        for part in split_block(block, &plan) {
            position = self.store.append(claim, part)?.0;
        }
        for record in removals {
            recovered.state.apply(record, RecordLocation { lsn: claim.next, block: position, logged: true });
            claim.next.0 += 1;
        }
        recovered.next = claim.next;
        Ok(())
    }

    fn recovered(&self) -> Option<&Recovered> {
        match &self.phase {
            Phase::Unloaded => None,
            Phase::Following(recovered) | Phase::Claimed(recovered, ..) => Some(recovered),
        }
    }

    fn complete_claim(&mut self, claim: Claim, reports: ReportChannel) -> Result<(), StartError> {
        let recovered = self.recover(claim.next).inspect_err(|_| release(&*self.store))?;
        self.phase = Phase::Claimed(recovered, claim, reports);
        Ok(())
    }

    /// Returns the state of a claimed log that ends at `end`.
    fn recover(&mut self, end: Lsn) -> Result<Box<Recovered>, StartError> {
        let mut recovered = self.replay_timed(Some(end))?;
        check_bodies(&recovered.state, &*self.store, SHARD)?;
        let Some(ownership) = self.store.ownership() else { return Ok(recovered) };
        if let Some(age) = ownership.last_block_age(SHARD)? {
            // The store's clock can jump too, as when another of its servers becomes the leader.
            recovered.stored_at = Instant::now().checked_sub(age).max(self.stored_after);
        }
        recovered.clock_skew_ms = ownership.clock_skew_ms(SHARD)?;
        Ok(recovered)
    }

    /// Like `replay`, and notes when the log grew.
    fn replay_timed(&mut self, end: Option<Lsn>) -> Result<Box<Recovered>, StartError> {
        let started = Instant::now();
        let recovered = self.replay(end)?;
        if let Some((earlier, next)) = self.last_replay.replace((started, recovered.next))
            && next < recovered.next
        {
            self.stored_after = Some(earlier);
        }
        Ok(recovered)
    }

    /// Takes the state and replays it up to `end`, or to the current end of the log.
    fn replay(&mut self, end: Option<Lsn>) -> Result<Box<Recovered>, StartError> {
        if let Phase::Following(recovered) = std::mem::take(&mut self.phase) {
            match self.resume(recovered, end) {
                Err(error) if may_be_purged(&error) => {
                    tracing::info!(%error, "cannot continue the log; reloading the snapshot");
                }
                result => return result,
            }
        }
        let mut snapshot = self.store.snapshot(SHARD)?;
        loop {
            let attempted = snapshot.as_ref().map(|snapshot| snapshot.upto);
            let loaded = Recovered::from_snapshot(snapshot);
            let error = match loaded.and_then(|recovered| self.resume(Box::new(recovered), end)) {
                Err(error) if may_be_purged(&error) => error,
                result => return result,
            };
            // An owner purges only after a newer snapshot. Without one, data is really missing.
            snapshot = self.store.snapshot(SHARD)?;
            if snapshot.as_ref().map(|snapshot| snapshot.upto) <= attempted {
                return Err(error);
            }
        }
    }

    /// Continues replay. During an outage it keeps the state for the next attempt.
    fn resume(
        &mut self,
        mut recovered: Box<Recovered>,
        end: Option<Lsn>,
    ) -> Result<Box<Recovered>, StartError> {
        let Err(error) = replay_until(&mut recovered, &*self.store, end) else { return Ok(recovered) };
        if matches!(error, StartError::Store(StoreError::Unavailable { .. })) {
            self.phase = Phase::Following(recovered);
        }
        Err(error)
    }
}

#[expect(clippy::disallowed_methods, reason = "a replica does not announce that it has caught up")]
fn replay_until(
    recovered: &mut Recovered,
    store: &dyn ShardStore,
    end: Option<Lsn>,
) -> Result<(), StartError> {
    let Some(end) = end else {
        while recovered.replay_batch(store, SHARD)? == Batch::Full {}
        return Ok(());
    };
    let mut retries = 0;
    while recovered.next < end && retries < EMPTY_READ_RETRIES {
        if recovered.replay_batch(store, SHARD)? == Batch::Empty {
            retries += 1;
            std::thread::sleep(EMPTY_READ_DELAY);
        }
    }
    if recovered.next == end {
        return Ok(());
    }
    // Only a newer owner can have written beyond this claim.
    if let Some(ownership) = store.ownership().filter(|_| recovered.next > end) {
        return Err(StoreError::Fenced { current: ownership.owner(SHARD)?.epoch }.into());
    }
    Err(StartError::Gap { expected: recovered.next.0, found: end.0 })
}

/// Returns whether the owner may have purged the blocks, which shows as a missing position or an LSN gap.
fn may_be_purged(error: &StartError) -> bool {
    matches!(error, StartError::Store(StoreError::NotFound { .. }) | StartError::Gap { .. })
}

/// Ends the lease of a shared store, so that another node can claim it.
fn release(store: &dyn ShardStore) {
    if store.caps().shared {
        let _ = store.shutdown();
    }
}
