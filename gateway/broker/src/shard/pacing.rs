//! Slows publishers that flood a queue whose consumers are working at a high rate.
//!
//! Such publishers compete with the consumers for CPU time and push the queue's bodies out of the cache. While
//! the consumers are *busy*, the backlog may therefore grow only at a fixed rate. A queue with slow consumers or
//! none still accepts messages at full speed.
//!
//! A connection has a few *slots* for batches. Pacing keeps a batch's slot after the batch was handled, so the
//! connection stops reading once all of its slots are kept. No message is delayed after it was accepted.

use std::collections::VecDeque;

use tokio::sync::OwnedSemaphorePermit;

use super::context::Context;
use super::ids::IdMap;
use super::timers::Timer;
use crate::types::ids::QueueId;

/// Smaller batches are not paced: their publisher is not ahead of the broker.
pub(crate) const BATCH_MESSAGES_MIN: u64 = 16;
/// Ready messages below which a queue is not paced.
const BACKLOG_MIN: u64 = 4096;
/// Messages per millisecond by which a paced backlog may grow.
const GROWTH_PER_MS: u64 = 20;
/// Deliveries per millisecond at which consumers count as busy.
const BUSY_PER_MS: u64 = 1;
/// The period over which deliveries are counted.
const PERIOD_MS: u64 = 50;
/// The longest time for which a slot is kept.
const HOLD_MS_MAX: u64 = 250;

/// The current figures of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueueLoad {
    pub(crate) ready: u64,
    /// The messages delivered or pulled so far.
    pub(crate) delivered: u64,
}

struct HeldSlot {
    _slot: OwnedSemaphorePermit,
    messages: u64,
    since_ms: u64,
}

struct Backlog {
    period_start_ms: u64,
    delivered_before_period: u64,
    is_busy: bool,
    /// The number of ready messages above which publishers wait.
    ceiling: u64,
    updated_ms: u64,
    held: VecDeque<HeldSlot>,
}

impl Backlog {
    fn new(load: QueueLoad, now_ms: u64) -> Self {
        Self {
            period_start_ms: now_ms,
            delivered_before_period: load.delivered,
            is_busy: false,
            ceiling: load.ready,
            updated_ms: now_ms,
            held: VecDeque::new(),
        }
    }

    /// Returns how many more messages the queue may take now.
    fn headroom(&mut self, load: QueueLoad, now_ms: u64) -> u64 {
        let period_ms = now_ms - self.period_start_ms;
        if period_ms >= PERIOD_MS {
            let delivered = load.delivered.saturating_sub(self.delivered_before_period);
            self.is_busy = delivered >= period_ms * BUSY_PER_MS;
            (self.period_start_ms, self.delivered_before_period) = (now_ms, load.delivered);
        }
        let growth = (now_ms - self.updated_ms) * GROWTH_PER_MS;
        self.updated_ms = now_ms;
        if !self.is_busy || load.ready < BACKLOG_MIN {
            self.ceiling = load.ready;
            return u64::MAX;
        }
        // Neither an unused allowance nor an excess accumulates. Requeued messages can cause a large excess.
        let ceiling_min = load.ready.saturating_sub(GROWTH_PER_MS * HOLD_MS_MAX);
        self.ceiling = (self.ceiling + growth).clamp(ceiling_min, load.ready + BACKLOG_MIN);
        self.ceiling.saturating_sub(load.ready)
    }
}

#[derive(Default)]
pub(crate) struct Pacing {
    backlogs: IdMap<QueueId, Backlog>,
}

impl Pacing {
    /// Takes the slot of a batch that added `messages` to `queue`, and releases it now or later.
    pub(crate) fn on_batch(
        &mut self,
        queue: QueueId,
        load: QueueLoad,
        messages: u64,
        slot: OwnedSemaphorePermit,
        ctx: &mut Context,
    ) {
        if load.ready < BACKLOG_MIN {
            return;
        }
        let now_ms = ctx.now.mono_ms;
        let backlog = self.backlogs.entry(queue).or_insert_with(|| Backlog::new(load, now_ms));
        if backlog.headroom(load, now_ms) > 0 && backlog.held.is_empty() {
            return;
        }
        if backlog.held.is_empty() {
            ctx.schedule_after(1, Timer::Pacing(queue));
        }
        backlog.held.push_back(HeldSlot { _slot: slot, messages, since_ms: now_ms });
    }

    /// Releases the slots for which the queue has room, oldest first.
    pub(crate) fn on_timer(&mut self, queue: QueueId, load: QueueLoad, ctx: &mut Context) {
        let Some(backlog) = self.backlogs.get_mut(&queue) else { return };
        let now_ms = ctx.now.mono_ms;
        let mut headroom = backlog.headroom(load, now_ms);
        while let Some(held) =
            backlog.held.pop_front_if(|held| headroom > 0 || now_ms - held.since_ms >= HOLD_MS_MAX)
        {
            headroom = headroom.saturating_sub(held.messages);
        }
        if !backlog.held.is_empty() {
            ctx.schedule_after(1, Timer::Pacing(queue));
        }
    }

    /// Releases the slots of a deleted queue.
    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        self.backlogs.remove(&queue);
    }
}
