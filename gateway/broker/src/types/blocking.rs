//! The reasons for blocking publishers, and the `Gate` at which they wait.
//!
//! This gate is a barrier that the shard's flow control opens and closes. It is unrelated to the LSN gate of
//! a confirm. Consumers and settlements bypass it.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::watch;

/// The bytes of wills that may pass the gate each time it is closed.
const WILLS_BYTES_MAX: usize = 4 << 20;
/// The least that a will is charged, because it also takes index memory.
const WILL_BYTES_MIN: usize = 256;

/// The reason publishers are blocked. Publishing resumes automatically when the condition clears.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockedReason {
    /// A log write failed for lack of space.
    DiskFull,
    /// Less than `Limits::disk_free_min_bytes` is free.
    DiskLow,
    /// The message index exceeds `Limits::index_bytes_max`.
    IndexMemory,
    /// More than `Limits::log_queue_bytes_max` bytes are waiting to be written.
    LogQueue,
}

impl BlockedReason {
    /// All reasons, most urgent first.
    pub const ALL: [Self; 4] = [Self::DiskFull, Self::DiskLow, Self::IndexMemory, Self::LogQueue];

    /// Returns a description for logs and error messages.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::DiskFull => "the disk is full",
            Self::DiskLow => "disk space is low",
            Self::IndexMemory => "the message index is at its memory limit",
            Self::LogQueue => "the write backlog is too large",
        }
    }

    /// Returns advice for the operator.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self::DiskFull => "free disk space; accepted messages are kept and will then be written",
            Self::DiskLow => {
                "free disk space, let consumers drain queues, or lower limits.disk_free_min_bytes; \
                 in a cluster, raise the size limit of the NATS stream"
            }
            Self::IndexMemory => {
                "let consumers drain queues and groups, shorten retention, or raise limits.index_bytes_max"
            }
            Self::LogQueue => {
                "the disk cannot keep up with writes: check framegate_storage_syncs_total and the disk"
            }
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl fmt::Display for BlockedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.description())
    }
}

/// A set of reasons for blocking publishers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct BlockedReasons(u8);

impl BlockedReasons {
    pub(crate) fn set(&mut self, reason: BlockedReason, active: bool) {
        self.0 = if active { self.0 | reason.bit() } else { self.0 & !reason.bit() };
    }

    pub(crate) fn contains(self, reason: BlockedReason) -> bool {
        self.0 & reason.bit() != 0
    }

    /// Returns the most urgent reason.
    pub(crate) fn first(self) -> Option<BlockedReason> {
        BlockedReason::ALL.into_iter().find(|reason| self.contains(*reason))
    }
}

/// The gate at which blocked publishers wait.
pub(crate) struct Gate {
    reason: watch::Sender<Option<BlockedReason>>,
    /// Mirrors the channel so that the unblocked path takes no lock.
    closed: AtomicBool,
    /// Set at shutdown. The gate then stays open.
    shut_down: AtomicBool,
    /// The bytes of the wills that have passed since the gate closed.
    will_bytes: AtomicUsize,
}

impl Default for Gate {
    fn default() -> Self {
        Self {
            reason: watch::channel(None).0,
            closed: AtomicBool::new(false),
            shut_down: AtomicBool::new(false),
            will_bytes: AtomicUsize::new(0),
        }
    }
}

impl Gate {
    /// Closes the gate for the given reason, or opens it for `None`.
    pub(crate) fn set(&self, reason: Option<BlockedReason>) {
        let reason = reason.filter(|_| !self.shut_down.load(Ordering::SeqCst));
        if !self.closed.swap(reason.is_some(), Ordering::SeqCst) {
            self.will_bytes.store(0, Ordering::Relaxed);
        }
        self.reason.send_replace(reason);
        if self.shut_down.load(Ordering::SeqCst) && reason.is_some() {
            self.open_permanently();
        }
    }

    /// Opens the gate permanently.
    pub(crate) fn open_permanently(&self) {
        self.shut_down.store(true, Ordering::SeqCst);
        self.closed.store(false, Ordering::SeqCst);
        self.reason.send_replace(None);
    }

    /// Returns why the gate is closed, if it is.
    pub(crate) fn blocked_reason(&self) -> Option<BlockedReason> {
        if self.closed.load(Ordering::SeqCst) { *self.reason.borrow() } else { None }
    }

    /// Charges a will that is to pass the closed gate. Returns `false` if it does not fit.
    pub(crate) fn admit_will(&self, bytes: usize) -> bool {
        let bytes = bytes.max(WILL_BYTES_MIN);
        let charge = |used: usize| (bytes <= WILLS_BYTES_MAX - used).then(|| used + bytes);
        self.will_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, charge).is_ok()
    }

    /// Waits until the gate is open.
    pub(crate) async fn wait_until_open(&self) {
        // This cannot fail, because the gate owns the sender.
        let _ = self.reason.subscribe().wait_for(Option::is_none).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wills_have_a_budget_until_every_alarm_has_cleared() {
        let gate = Gate::default();
        gate.set(Some(BlockedReason::DiskLow));
        assert!(!gate.admit_will(WILLS_BYTES_MAX + 1));
        assert!(gate.admit_will(WILLS_BYTES_MAX - WILL_BYTES_MIN) && gate.admit_will(1));
        gate.set(Some(BlockedReason::IndexMemory));
        assert!(!gate.admit_will(1));
        gate.set(None);
        gate.set(Some(BlockedReason::DiskLow));
        assert!(gate.admit_will(WILLS_BYTES_MAX));
    }

    #[test]
    fn set_reports_the_most_urgent_reason_until_all_clear() {
        let mut reasons = BlockedReasons::default();
        assert_eq!(reasons.first(), None);
        reasons.set(BlockedReason::LogQueue, true);
        reasons.set(BlockedReason::DiskLow, true);
        assert_eq!(reasons.first(), Some(BlockedReason::DiskLow));
        reasons.set(BlockedReason::DiskLow, false);
        assert_eq!(
            (reasons.first(), reasons.contains(BlockedReason::DiskLow)),
            (Some(BlockedReason::LogQueue), false)
        );
        reasons.set(BlockedReason::LogQueue, false);
        assert_eq!(reasons, BlockedReasons::default());
    }

    #[test]
    fn gate_stays_open_after_shutdown() {
        let gate = Gate::default();
        gate.set(Some(BlockedReason::DiskLow));
        assert_eq!(gate.blocked_reason(), Some(BlockedReason::DiskLow));
        gate.open_permanently();
        gate.set(Some(BlockedReason::DiskFull));
        assert_eq!(gate.blocked_reason(), None);
    }
}
