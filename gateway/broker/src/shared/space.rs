//! Keeps publishers within the quota of a store.
//!
//! Blocks are stored in order, so one that does not fit holds up the acknowledgements and snapshots that would
//! free space. The low-disk alarm alone cannot prevent that, because a small quota can be used up between two
//! measurements. Each measurement therefore grants credit, and a publish that exceeds it waits for the next.
//!
//! Data that is part of the state, such as a job's result, is also copied into every later snapshot. Its charge
//! lasts until measurements include those copies.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use framegate_storage::Usage;
use tokio::sync::Notify;

use super::Admission;
use crate::limits::Limits;
use crate::types::error::BrokerError;

const UNLIMITED: u64 = u64::MAX;
/// Space is freed two snapshots after it was released, so a quota must hold many snapshot intervals.
const SNAPSHOTS_PER_QUOTA: u64 = 16;
const SNAPSHOT_INTERVAL_BYTES_MIN: u64 = 32 * 1024;
/// A publish is charged this multiple of its size, which covers its record and its share of snapshots.
const CHARGE_FACTOR: u64 = 2;
/// Data in the state is stored in the log, in the two snapshots that are kept, and in the one being written.
const STATE_CHARGE_FACTOR: u64 = 4;
/// An estimate of the record that settles a stored message, such as a dead letter with its route and history, or
/// a finished job's state. That record also becomes part of the state.
pub(crate) const SETTLEMENT_BYTES: u64 = 128;
/// A smaller publish always waits, because other users of the quota may have left little of it for a while.
const REFUSED_BYTES_MIN: u64 = 1024 * 1024;

/// What the store reports.
pub(crate) struct Measurement {
    pub(crate) capacity: Option<u64>,
    pub(crate) free: Option<u64>,
    /// How much the store has grown since the previous measurement.
    pub(crate) grown: u64,
}

pub(crate) struct Space {
    capacity: AtomicU64,
    free_min_bytes: AtomicU64,
    /// The number of stored messages and jobs, at the shard's last check under a quota.
    backlog: AtomicU64,
    /// All charges so far, and the total that they may reach.
    charged: AtomicU64,
    credit: AtomicU64,
    /// The largest publish that has waited since the last measurement.
    wanted: AtomicU64,
    grown_since_snapshot: AtomicU64,
    /// The free space beyond half of the reserve, at the last measurement.
    state_credit: AtomicU64,
    /// The charges for the state since the last snapshot, and what remains of the earlier ones. Only the shard
    /// changes them.
    state_charged: AtomicU64,
    state_charged_earlier: AtomicU64,
    /// The room for the last snapshot if it did not fit, or zero.
    postponed_snapshot: AtomicU64,
    is_reserve_low: AtomicBool,
    is_closed: AtomicBool,
    measured: Notify,
}

impl Space {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            capacity: UNLIMITED.into(),
            free_min_bytes: limits.disk_free_min_bytes.into(),
            backlog: 0.into(),
            charged: 0.into(),
            credit: UNLIMITED.into(),
            wanted: 0.into(),
            grown_since_snapshot: 0.into(),
            state_credit: UNLIMITED.into(),
            state_charged: 0.into(),
            state_charged_earlier: 0.into(),
            postponed_snapshot: 0.into(),
            is_reserve_low: false.into(),
            is_closed: false.into(),
            measured: Notify::new(),
        }
    }

    pub(crate) fn set_backlog(&self, messages: u64) {
        self.backlog.store(messages, Relaxed);
    }

    pub(crate) fn set_postponed_snapshot(&self, bytes: u64) {
        self.postponed_snapshot.store(bytes, Relaxed);
    }

    pub(crate) fn has_postponed_snapshot(&self) -> bool {
        self.postponed_snapshot.load(Relaxed) > 0
    }

    /// Returns the store's free space, less the room that a postponed snapshot is waiting for.
    pub(crate) fn free_bytes(&self, capacity: Option<u64>, usage: &Usage) -> Option<u64> {
        let used = usage.disk_bytes + self.postponed_snapshot.load(Relaxed);
        Some(usage.free_bytes?.min(capacity.map_or(UNLIMITED, |capacity| capacity.saturating_sub(used))))
    }

    /// Returns the space that publishers must leave free. Under a quota, it grows with the backlog up to half
    /// of the quota, because consumers write records and snapshots before they free any space.
    pub(crate) fn reserve_bytes(&self, limits: &Limits, capacity: Option<u64>) -> u64 {
        let configured = limits.disk_free_min_bytes_within(capacity);
        let Some(capacity) = capacity.filter(|_| configured > 0) else { return configured };
        let settlement = self.backlog.load(Relaxed).saturating_mul(SETTLEMENT_BYTES * STATE_CHARGE_FACTOR);
        configured.max(settlement.min(capacity / 2))
    }

    /// Calls `read` once, and renews the credit.
    pub(crate) fn measure(
        &self,
        limits: &Limits,
        admission: &Admission,
        read: &mut dyn FnMut() -> Measurement,
    ) {
        // In this order, every charged publish is counted: it is either still in flight or already stored.
        let charged = self.charged.load(Acquire);
        let in_flight = admission.reserved_bytes();
        let Measurement { capacity, free, grown } = read();
        let mut free_min = self.reserve_bytes(limits, capacity);
        let mut credit = UNLIMITED;
        let wanted = self.wanted.swap(0, Relaxed);
        let free = free.filter(|_| capacity.is_some() && free_min > 0);
        self.is_reserve_low.store(free.is_some_and(|free| free < free_min / 2), Relaxed);
        self.state_credit.store(free.map_or(UNLIMITED, |free| free.saturating_sub(free_min / 2)), Relaxed);
        if let Some(free) = free {
            // Publishes that passed the alarm before it was raised may use a quarter of the reserve.
            let floor = free_min - free_min / 4 + self.state_charges();
            credit = charged.saturating_add(free.saturating_sub(floor + in_flight * CHARGE_FACTOR));
            // A publish that does not fit raises the alarm, which also starts to free space.
            free_min = free_min.max(floor + wanted);
        }
        self.free_min_bytes.store(free_min, Relaxed);
        self.grown_since_snapshot.fetch_add(grown, Relaxed);
        self.credit.store(credit, Release);
        // Last, so that a quota is in force by the time it is reported.
        self.capacity.store(capacity.unwrap_or(UNLIMITED), Release);
        self.measured.notify_waiters();
    }

    /// Charges for a publish that holds its share of the admission budget, unless it has to wait.
    ///
    /// # Errors
    /// `TooLarge` if waiting might never end.
    pub(super) fn try_take(&self, bytes: u64) -> Result<bool, BrokerError> {
        let credit = self.credit.load(Acquire);
        let take = |charged: u64| (charged + bytes <= credit).then_some(charged + bytes * CHARGE_FACTOR);
        if credit == UNLIMITED || self.charged.fetch_update(AcqRel, Acquire, take).is_ok() {
            return Ok(true);
        }
        let max = (self.capacity.load(Relaxed) / 2).max(REFUSED_BYTES_MIN);
        if bytes > max { Err(BrokerError::TooLarge { bytes, max }) } else { Ok(false) }
    }

    /// Charges for data that the shard adds to the state, and for bodies that it adds only to the log, unless they
    /// could use the second half of the reserve.
    pub(crate) fn try_grow(&self, state_bytes: u64, body_bytes: u64) -> bool {
        let credit = self.state_credit.load(Relaxed);
        let charge = state_bytes * STATE_CHARGE_FACTOR + body_bytes;
        if credit == UNLIMITED {
            return true;
        }
        let fits = self.state_charges() + charge <= credit;
        if fits {
            self.state_charged.fetch_add(charge, Relaxed);
        }
        fits
    }

    fn state_charges(&self) -> u64 {
        self.state_charged.load(Relaxed) + self.state_charged_earlier.load(Relaxed)
    }

    /// Reduces the charges for the state after a snapshot was stored. The second snapshot ends a charge.
    pub(crate) fn reduce_state_charges(&self) {
        self.state_charged_earlier.store(self.state_charged.load(Relaxed) / 2, Relaxed);
        self.state_charged.store(0, Relaxed);
    }

    /// Waits for the next measurement, which takes a publish of `bytes` into account.
    pub(super) async fn wait_for(&self, bytes: u64) {
        let measured = self.measured.notified();
        self.wanted.fetch_max(bytes, Relaxed);
        if !self.is_closed.load(Acquire) {
            measured.await;
        }
    }

    pub(super) fn close(&self) {
        self.is_closed.store(true, Release);
        self.measured.notify_waiters();
    }

    /// Returns the free space below which publishers are blocked.
    pub(crate) fn free_min_bytes(&self) -> u64 {
        self.free_min_bytes.load(Relaxed)
    }

    /// Returns the quota that is in force.
    pub(crate) fn quota(&self) -> Option<u64> {
        Some(self.capacity.load(Acquire)).filter(|capacity| *capacity != UNLIMITED)
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.quota().is_some()
    }

    /// Returns whether more than half of a quota's reserve is used.
    pub(crate) fn is_reserve_low(&self) -> bool {
        self.is_reserve_low.load(Relaxed)
    }

    pub(crate) fn is_snapshot_due(&self) -> bool {
        let interval = (self.capacity.load(Relaxed) / SNAPSHOTS_PER_QUOTA).max(SNAPSHOT_INTERVAL_BYTES_MIN);
        self.grown_since_snapshot.load(Relaxed) >= interval
    }

    pub(crate) fn restart_snapshot_interval(&self) {
        self.grown_since_snapshot.store(0, Relaxed);
    }
}
