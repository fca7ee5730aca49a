//! Blocks publishers while disk space, index memory or log throughput is exhausted.
//!
//! Each limit has a second threshold for unblocking, to avoid flapping. Consumers are never blocked.

use std::sync::atomic::Ordering;

use super::context::Context;
use super::log::ShardLog;
use crate::metrics::Metrics;
use crate::shared::Shared;
use crate::types::blocking::{BlockedReason, BlockedReasons};
use crate::types::error::BrokerError;

/// A change in the reasons for blocking publishers.
pub(crate) struct FlowChange {
    /// The reason that was added, or `None` if one was removed.
    pub(crate) raised: Option<BlockedReason>,
    /// The new state, if publishers became blocked or unblocked.
    pub(crate) blocked: Option<bool>,
}

/// A measured value and its limit, for the warning that is logged.
#[derive(Clone, Copy)]
struct Reading {
    value: u64,
    limit: u64,
}

#[derive(Debug, Default)]
pub(crate) struct FlowControl {
    reasons: BlockedReasons,
    disk_full_since_ms: Option<u64>,
}

impl FlowControl {
    pub(crate) fn is_blocked(&self) -> bool {
        self.reasons.first().is_some()
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.reasons.contains(BlockedReason::DiskFull)
    }

    pub(crate) fn needs_disk_space(&self) -> bool {
        self.is_disk_full() || self.reasons.contains(BlockedReason::DiskLow)
    }

    /// Returns the broker time at which the disk became full, if it still is.
    pub(crate) fn disk_full_since_ms(&self) -> Option<u64> {
        self.disk_full_since_ms
    }

    pub(crate) fn set_disk_full(&mut self, is_full: bool, ctx: &Context) -> Option<FlowChange> {
        let change = self.set(BlockedReason::DiskFull, is_full, None, &ctx.shared)?;
        self.disk_full_since_ms = is_full.then_some(ctx.now.wall_ms);
        Some(change)
    }

    pub(crate) fn check_disk(&mut self, free_bytes: u64, shared: &Shared) -> Option<FlowChange> {
        let limit = shared.space.free_min_bytes();
        let threshold = if self.reasons.contains(BlockedReason::DiskLow) {
            limit.saturating_add(limit / 4)
        } else {
            limit
        };
        self.set(
            BlockedReason::DiskLow,
            free_bytes < threshold,
            Some(Reading { value: free_bytes, limit }),
            shared,
        )
    }

    /// `other_bytes` is the memory that counts as index but is kept outside the state.
    pub(crate) fn check_index(
        &mut self,
        log: &ShardLog,
        other_bytes: u64,
        shared: &Shared,
    ) -> Option<FlowChange> {
        let value = log.logged().index_bytes() + log.volatile().index_bytes() + other_bytes;
        shared.metrics.index_bytes.store(value, Ordering::Relaxed);
        let limit = shared.limits.index_bytes_max as u64;
        let threshold =
            if self.reasons.contains(BlockedReason::IndexMemory) { limit - limit / 10 } else { limit };
        self.set(BlockedReason::IndexMemory, value > threshold, Some(Reading { value, limit }), shared)
    }

    pub(crate) fn check_log_backlog(&mut self, log: &ShardLog, shared: &Shared) -> Option<FlowChange> {
        let value = log.pending_bytes();
        shared.metrics.log_queue_bytes.store(value, Ordering::Relaxed);
        let limit = shared.limits.log_queue_bytes_max as u64;
        let threshold = if self.reasons.contains(BlockedReason::LogQueue) { limit / 2 } else { limit };
        self.set(BlockedReason::LogQueue, value > threshold, Some(Reading { value, limit }), shared)
    }

    fn set(
        &mut self,
        reason: BlockedReason,
        active: bool,
        reading: Option<Reading>,
        shared: &Shared,
    ) -> Option<FlowChange> {
        if active == self.reasons.contains(reason) {
            return None;
        }
        let was_blocked = self.is_blocked();
        self.reasons.set(reason, active);
        // Block or unblock publishers first, so that the gauge never reports a change before it applies.
        shared.gate.set(self.reasons.first());
        let metrics = &shared.metrics;
        let gauge = match reason {
            BlockedReason::DiskFull => &metrics.held_disk_full,
            BlockedReason::DiskLow => &metrics.held_disk_low,
            BlockedReason::IndexMemory => &metrics.held_index_memory,
            BlockedReason::LogQueue => &metrics.held_log_queue,
        };
        gauge.store(u64::from(active), Ordering::Relaxed);

        let blocked = self.is_blocked();
        if active {
            Metrics::add(&metrics.holds, 1);
            let (value, limit) = reading.map(|reading| (reading.value, reading.limit)).unzip();
            tracing::warn!(value, limit, "{}; {}", BrokerError::Blocked { reason }, reason.remedy());
        } else {
            tracing::info!(%reason, publishers_blocked = blocked, "resource alarm cleared");
        }
        Some(FlowChange {
            raised: active.then_some(reason),
            blocked: (blocked != was_blocked).then_some(blocked),
        })
    }
}
