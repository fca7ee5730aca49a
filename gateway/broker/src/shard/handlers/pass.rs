//! The work that follows the commands of a pass: timers, dispatch, logging and flushing.

use std::sync::atomic::Ordering;

use framegate_storage::Lsn;

use super::{
    Shard, bodies, connection, define, dispatch, expiry, group, job, overflow, policy, presence, publish,
    pull, removal, request, session, session_store, settle, storage, topic,
};
use crate::clock::Now;
use crate::metrics::Metrics;
use crate::shard::timers::Timer;
use crate::shard::work::Work;

const TIMERS_PER_PASS: usize = 1024;
/// Outages of this length are logged without waiting for another write.
const OUTAGE_TO_SAVE_MS: u64 = 1000;

/// How much of this run's outages the next start would know of.
#[derive(Default)]
pub(super) struct OutageProgress {
    /// What the totals of the sessions' vhosts lack.
    pub(super) unlogged_ms: u64,
    /// The length of all outages when they were last saved without waiting for another write.
    saved_ms: u64,
    /// The last record that was written for that.
    saved_at: Lsn,
}

impl Shard {
    /// Returns whether the fence is closed or the broker is stopping. A client cannot reconnect in either case.
    pub(crate) fn is_out_of_service(&self) -> bool {
        !self.ctx.shared.fence.is_open() || self.ctx.shared.stopping.load(Ordering::Acquire)
    }

    /// Sets the total length of the outages until `now`, which postpones the timers that wait for clients.
    pub(crate) fn set_outage_time(&mut self, now: Now, total_ms: u64) {
        self.ctx.advance(now);
        let timers = &mut self.ctx.timers;
        self.outages.unlogged_ms += total_ms - std::mem::replace(&mut timers.outage_ms, total_ms);
        if total_ms - self.outages.saved_ms >= OUTAGE_TO_SAVE_MS {
            self.save_outages();
        }
    }

    /// Logs the outages for the next start. A store that has not stored the last record gets no further one.
    #[cold]
    fn save_outages(&mut self) {
        if self.log.is_writable() && self.log.durable_lsn() >= self.outages.saved_at {
            self.outages.saved_ms = self.ctx.timers.outage_ms;
            let before = self.log.last_lsn();
            session::outages::log(self);
            job::postpone_stored_locks(self);
            if self.log.last_lsn() > before {
                self.log.request_sync();
                self.outages.saved_at = self.log.last_lsn();
            }
        }
    }
}

/// Runs due timers. `observe` sees each one before it fires.
pub(super) fn run_timers(shard: &mut Shard, mut observe: impl FnMut(&Shard, Timer)) {
    let mut pulls = Vec::new();
    for _ in 0..TIMERS_PER_PASS {
        let Some(timer) = shard.ctx.timers.pop_due(shard.ctx.now.mono_ms) else { break };
        observe(shard, timer);
        match timer {
            Timer::Lease(connection, consumer) => settle::on_lease_timer(shard, (connection, consumer)),
            Timer::JobTimeout(queue, seq, started_ms) => job::on_timeout(shard, queue, seq, started_ms),
            Timer::JobStall(queue, seq, started_ms) => job::on_stall_timer(shard, queue, seq, started_ms),
            Timer::DeadJobs(queue) => job::on_dlq_timer(shard, queue),
            Timer::Schedules => job::on_schedule_timer(shard),
            Timer::JobMinute => job::on_history_timer(shard),
            Timer::Dispatch(queue) => shard.queues.mark_dirty(queue),
            Timer::JobWait(id) => job::on_wait_timeout(shard, id),
            Timer::RemovedResults => job::on_removed_results_timer(shard),
            Timer::Pull(id) => pulls.push(id),
            Timer::Delayed(queue) => shard.queues.on_delay_timer(queue, &shard.log, &mut shard.ctx),
            Timer::DelayedExchange(queue, seq) => shard.queues.mark_due(queue, seq),
            Timer::Retry(id) => group::on_retry_timer(shard, id),
            Timer::Reload(queue) => bodies::resume(shard, queue),
            Timer::Pacing(queue) => {
                let load = request::queue_load(shard, queue);
                shard.pacing.on_timer(queue, load, &mut shard.ctx);
            }
            Timer::Unused(queue) => expiry::on_unused_timer(shard, queue),
            Timer::Expire(queue) => shard.queues.on_expiry_timer(queue, &shard.ctx),
            Timer::Sessions => session::on_timer(shard),
            Timer::Leaves => presence::on_leave_timer(shard),
            Timer::DeliveryMarks => poll_delivery_marks(shard),
            Timer::Idle => shard.log.on_idle_timer(&mut shard.ctx),
            Timer::Retention => {
                topic::apply_retention(shard);
                session::retained::remove_expired(shard);
                session::check_share(shard);
                bodies::retry_unreadable(shard);
            }
            Timer::Snapshot => shard.compactor.on_snapshot_timer(&mut shard.log, &shard.ctx),
            // Compaction needs disk space before it frees any, so it waits while the disk is full.
            Timer::Relocation if shard.is_disk_full() => shard.compactor.postpone_batch(&mut shard.ctx),
            Timer::Relocation => shard.compactor.read_batch(&shard.log),
        }
    }
    // Pulls time out last, so that they receive messages that became ready at the same time.
    for id in pulls {
        pull::on_timeout(shard, id);
    }
}

/// Ends a pass: dispatches messages, hands the open block to the store and flushes effects.
pub(super) fn end(shard: &mut Shard) {
    topic::continue_scan(shard);
    // After the final block, the only remaining work is to flush effects.
    if !shard.log.is_closing() {
        policy::continue_work(shard);
        end_cancelled_calls(shard);
        continue_work(shard);
        session::replay::continue_replays(shard);
        presence::schedule_leaves(shard);
        presence::publish_due(shard);
        dispatch::run_pending(shard);
        session_store::grant_claims(shard);
        publish::flush_events(shard);
        overflow::enforce_limits(shard);
        job::fail_dropped(shard);
        define::publish_topology(shard);
        poll_delivery_marks(shard);
        shard.bodies.evict(&mut shard.log);
    }
    if shard.log.is_writable() {
        storage::commit(shard);
    }
    shard.topics.release(&shard.log, &shard.topology, &shard.ctx.shared);
    let metrics = &shard.ctx.shared.metrics;
    metrics.slots_looked_at.store(shard.queues.slots_scanned(), Ordering::Relaxed);
    shard.outboxes.flush();
    Metrics::add(&metrics.passes, 1);
}

/// Runs one batch of the next long operation.
fn continue_work(shard: &mut Shard) {
    match shard.work.pop() {
        Some(Work::Purge(purge)) => removal::continue_purge(shard, purge),
        Some(Work::Requeue(queue, leases)) => connection::requeue_leases(shard, queue, leases),
        Some(Work::Bulk(operation)) => job::continue_bulk(shard, *operation),
        None => {}
    }
}

/// Logs how far each queue has delivered, if that is due. A restart uses these marks to flag redeliveries.
fn poll_delivery_marks(shard: &mut Shard) {
    if !shard.log.has_failed() && shard.queues.poll_delivery_marks(&mut shard.ctx) {
        storage::write_delivery_marks(shard);
    }
}

/// Ends the job waits and pulls of all calls that were cancelled in this pass, with one scan each.
fn end_cancelled_calls(shard: &mut Shard) {
    if shard.outboxes.take_cancelled_flag() {
        for id in shard.jobs.waits.find(|to| !shard.outboxes.is_caller_waiting(to)) {
            job::on_wait_timeout(shard, id);
        }
        pull::end_abandoned(shard);
        shard.outboxes.drop_cancelled_replies();
    }
}
