//! Keeps the slots of one queue's publishers until its consumers have made room for their batches.

use tokio::sync::OwnedSemaphorePermit;

use super::controller::{BACKLOG_MIN, Controller, Goal, QueueLoad};

/// Publishers may add three messages for every four that are consumed, so the backlog shrinks.
const CREDIT_PER_CONSUMED: u64 = 3;
const COST_PER_MESSAGE: u64 = 4;
/// Under [`Goal::Throughput`], publishers may always add 25 messages per millisecond.
const THROUGHPUT_CREDIT_PER_MS: u64 = 25 * COST_PER_MESSAGE;
const UNUSED_CREDIT_MAX: u64 = BACKLOG_MIN * COST_PER_MESSAGE;
/// The longest time for which a slot is kept is limited, because the connection's other requests wait as well.
/// It grows with the batch, so that one connection's slots cannot outrun the slowest consumers that cause pacing.
const HOLD_MS_PER_MESSAGE: u64 = 6;
const HOLD_MS_MIN: u64 = 250;
const HOLD_MS_MAX: u64 = 6000;

struct HeldSlot {
    _slot: OwnedSemaphorePermit,
    /// The credit that releases the slot.
    cost: u64,
    until_ms: u64,
}

pub(super) struct Pacer {
    controller: Controller,
    held: Vec<HeldSlot>,
    credit: u64,
    /// The time and the number of consumed messages up to which credit was granted.
    credited_ms: u64,
    credited_consumed: u64,
}

impl Pacer {
    pub(super) fn new(load: QueueLoad, now_ms: u64) -> Self {
        Self {
            controller: Controller::new(load, now_ms),
            held: Vec::new(),
            credit: 0,
            credited_ms: now_ms,
            credited_consumed: load.consumed,
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the slot of a batch of `messages`, or keeps it.
    pub(super) fn on_batch(
        &mut self,
        load: QueueLoad,
        now_ms: u64,
        latency_ms: u64,
        messages: u64,
        slot: OwnedSemaphorePermit,
    ) -> Option<OwnedSemaphorePermit> {
        if !self.update(load, now_ms, latency_ms) {
            return Some(slot);
        }
        let cost = messages * COST_PER_MESSAGE;
        if self.held.is_empty() {
            self.credit = self.credit.min(UNUSED_CREDIT_MAX);
            if let Some(rest) = self.credit.checked_sub(cost) {
                self.credit = rest;
                return Some(slot);
            }
        }
        self.controller.on_wait();
        let until_ms = now_ms + (messages * HOLD_MS_PER_MESSAGE).clamp(HOLD_MS_MIN, HOLD_MS_MAX);
        self.held.push(HeldSlot { _slot: slot, cost, until_ms });
        None
    }

    /// Releases the slots that are due. All get the same share of the credit, so a small batch does not wait
    /// behind large ones.
    pub(super) fn release(&mut self, load: QueueLoad, now_ms: u64, latency_ms: u64) {
        if !self.update(load, now_ms, latency_ms) {
            self.held = Vec::new();
        }
        let share = self.credit.checked_div(self.held.len() as u64).unwrap_or(0);
        self.held.retain_mut(|held| {
            let paid = share.min(held.cost);
            self.credit -= paid;
            held.cost -= paid;
            held.cost > 0 && now_ms < held.until_ms
        });
        if self.is_holding() {
            self.controller.on_wait();
        }
    }

    /// Grants the credit for the time since the previous call. Returns whether publishers need credit.
    fn update(&mut self, load: QueueLoad, now_ms: u64, latency_ms: u64) -> bool {
        let earned = load.consumed.saturating_sub(self.credited_consumed) * CREDIT_PER_CONSUMED;
        let guaranteed = (now_ms - self.credited_ms) * THROUGHPUT_CREDIT_PER_MS;
        let goal = self.controller.update(load, now_ms, latency_ms);
        // The larger of two rates needs an interval, so credit is granted at most once per millisecond.
        if now_ms > self.credited_ms {
            self.credited_ms = now_ms;
            self.credited_consumed = load.consumed;
            self.credit = match goal {
                None => 0,
                Some(Goal::Latency) => self.credit + earned,
                Some(Goal::Throughput) => self.credit + earned.max(guaranteed),
            };
        }
        goal.is_some()
    }
}
