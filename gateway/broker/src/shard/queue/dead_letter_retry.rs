//! At-least-once dead-lettering: a dead letter stays in its source queue until every target has accepted it.
//!
//! Meanwhile the message is *parked*. So is an exhausted message whose queue retains it for want of a target,
//! and any dead letter whose copies do not fit into the store's quota.
//!
//! The log marks a parked message. The retry state is in memory only, so a restart can repeat it in a target.

use std::collections::BTreeMap;

use crate::shard::context::Context;
use crate::shard::ids::IdMap;
use crate::shard::timers::Timer;
use crate::state::QueueState;
use crate::types::ids::{QueueId, Seq};
use crate::types::message::DeathReason;

const RETRY_INTERVAL_MS: u64 = 1000;
/// The maximum number of dead letters per retry round. Bounds the work, and the bodies read, while a target
/// stays unavailable.
const ROUND_MAX: usize = 64;

/// The targets that already have a dead letter, so that a retry does not duplicate it.
#[derive(Debug, Clone, Default)]
pub(crate) struct AcceptedTargets {
    pub(crate) queues: Vec<QueueId>,
    /// Topics never reject a message, so one flag covers all of them.
    pub(crate) topics: bool,
    /// Whether implicit topics and subscribers received it while it had no other target.
    pub(crate) implicit_topics: bool,
    /// Whether the store's quota has admitted its copies.
    pub(crate) is_charged: bool,
}

impl AcceptedTargets {
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty() && !self.topics
    }
}

/// The dead letters of one queue that some target has not accepted yet.
#[derive(Debug, Default)]
pub(super) struct DeadLetterRetries {
    /// The accepted targets and the size of each dead letter, by sequence number. Includes those that are
    /// being retried now.
    in_progress: IdMap<u64, (AcceptedTargets, u32)>,
    /// Dead letters that await the next retry round.
    waiting: BTreeMap<u64, DeathReason>,
    bytes: u64,
    /// Where the next round starts, so that unroutable messages do not block the others.
    cursor: u64,
    next_round_ms: u64,
    /// Whether a dead letter has succeeded since the last round, so that the next one need not wait.
    has_progressed: bool,
}

impl DeadLetterRetries {
    /// Creates the retry state for a queue's first failed dead letter, and schedules the first round.
    pub(super) fn start(state: &QueueState, ctx: &mut Context) -> Self {
        tracing::warn!(
            vhost = ?state.vhost, queue = ?state.spec.name,
            "dead-letter target is full or missing, or storage is low; keeping the messages and retrying"
        );
        let mut retries = Self::default();
        retries.schedule_round(state.id, ctx);
        retries
    }

    fn schedule_round(&mut self, queue: QueueId, ctx: &mut Context) {
        self.next_round_ms = ctx.now.mono_ms + RETRY_INTERVAL_MS;
        ctx.timers.add(self.next_round_ms, Timer::Dispatch(queue));
    }

    pub(super) fn count(&self) -> u64 {
        self.in_progress.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn accepted(&self, seq: Seq) -> Option<AcceptedTargets> {
        self.in_progress.get(&seq.0).map(|(accepted, _)| accepted.clone())
    }

    /// Returns the dead letters from `first` onwards that await the next retry round.
    pub(super) fn waiting(&self, first: Seq) -> impl Iterator<Item = (u64, DeathReason)> {
        self.waiting.range(first.0..).map(|(seq, reason)| (*seq, *reason))
    }

    /// Adds a dead letter to those that await the next retry round.
    pub(super) fn defer(&mut self, seq: Seq, reason: DeathReason, accepted: AcceptedTargets, bytes: u32) {
        if self.in_progress.insert(seq.0, (accepted, bytes)).is_none() {
            self.bytes += u64::from(bytes);
        }
        self.waiting.insert(seq.0, reason);
    }

    /// Forgets a message that leaves the queue. Returns whether it was awaiting a retry.
    pub(super) fn remove(&mut self, seq: u64) -> bool {
        if let Some((_, bytes)) = self.in_progress.remove(&seq) {
            self.bytes -= u64::from(bytes);
            self.has_progressed = true;
        }
        self.waiting.remove(&seq).is_some()
    }

    /// Takes the dead letters of the next round, if it is due.
    pub(super) fn take_round(
        &mut self,
        queue: QueueId,
        ctx: &mut Context,
    ) -> Option<Vec<(u64, DeathReason)>> {
        if self.next_round_ms <= ctx.now.mono_ms {
            self.schedule_round(queue, ctx);
        } else if !self.has_progressed {
            return None;
        }
        let order = self.waiting.range(self.cursor..).chain(self.waiting.range(..self.cursor));
        let round: Vec<_> = order.take(ROUND_MAX).map(|(seq, reason)| (*seq, *reason)).collect();
        for (seq, _) in &round {
            self.waiting.remove(seq);
        }
        self.cursor = round.last().filter(|_| !self.waiting.is_empty()).map_or(0, |(seq, _)| seq + 1);
        self.has_progressed = false;
        Some(round)
    }
}
