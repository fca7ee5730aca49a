//! Slows the publishers of a queue that has been overloaded for longer than a burst.
//!
//! A connection has a few *slots* for batches. Pacing keeps a batch's slot after the batch was handled, so the
//! connection stops reading once all of its slots are kept. No message is delayed after it was accepted.
//!
//! [`controller`] decides whether a queue is paced, and [`pacer`] for how long each slot is kept.
//!
//! One overloaded queue therefore slows the whole connection. Connections that also have a consumer are not paced, nor
//! are HTTP requests, transactions and job commands.

mod controller;
mod pacer;
#[cfg(test)]
mod tests;

use tokio::sync::OwnedSemaphorePermit;

use self::controller::BACKLOG_MIN;
pub(crate) use self::controller::QueueLoad;
use self::pacer::Pacer;
use super::context::Context;
use super::ids::IdMap;
use super::timers::Timer;
use crate::types::ids::QueueId;

#[derive(Default)]
pub(crate) struct Pacing {
    pacers: IdMap<QueueId, Pacer>,
}

impl Pacing {
    /// Accounts for a batch of `messages` that went to `queue`. Returns its slot unless the queue keeps it.
    pub(crate) fn on_batch(
        &mut self,
        queue: QueueId,
        load: QueueLoad,
        messages: u64,
        slot: OwnedSemaphorePermit,
        ctx: &mut Context,
    ) -> Option<OwnedSemaphorePermit> {
        let now_ms = ctx.now.mono_ms;
        let latency_ms = ctx.shared.limits.pacing_latency_ms;
        if load.ready <= BACKLOG_MIN || latency_ms == 0 {
            return Some(slot);
        }
        let pacer = self.pacers.entry(queue).or_insert_with(|| Pacer::new(load, now_ms));
        let has_timer = pacer.is_holding();
        let slot = pacer.on_batch(load, now_ms, latency_ms, messages, slot);
        if slot.is_none() && !has_timer {
            ctx.schedule_after(1, Timer::Pacing(queue));
        }
        slot
    }

    /// Releases the slots that are due.
    pub(crate) fn on_timer(&mut self, queue: QueueId, load: QueueLoad, ctx: &mut Context) {
        let Some(pacer) = self.pacers.get_mut(&queue) else { return };
        pacer.release(load, ctx.now.mono_ms, ctx.shared.limits.pacing_latency_ms);
        if pacer.is_holding() {
            ctx.schedule_after(1, Timer::Pacing(queue));
        }
    }

    /// Releases the slots of a deleted queue.
    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        self.pacers.remove(&queue);
    }
}
