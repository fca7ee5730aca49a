//! Hands blocks to the store, and reacts to durability, resource shortages and failure.

use std::sync::atomic::Ordering;

use framegate_storage::{Lsn, Report, StoreError};

use super::{Shard, bodies, consume, define, group, job, memory, publish, pull, session};
use crate::record::Record;
use crate::shard::flow_control::FlowChange;
use crate::state::is_group;
use crate::types::error::BrokerError;
use crate::types::ids::Seq;
use crate::types::internal::QueueRole;

/// Closes the open block if the store can accept it, and starts a snapshot if one is due.
pub(super) fn commit(shard: &mut Shard) {
    if shard.log.should_close_block() {
        session::outages::log(shard);
        close_block(shard, shard.log.store().caps().block_bytes_max);
    }
    let change = shard.flow_control.check_log_backlog(&shard.log, &shard.ctx.shared);
    announce(shard, change);
    // During a purge the state lags behind the log, so a snapshot would be inconsistent.
    if shard.work.is_empty() {
        shard.compactor.pins.grant(&shard.log, shard.ctx.now.wall_ms);
        shard.compactor.snapshot_if_due(&shard.log, &shard.ctx);
    }
    shard.compactor.schedule_periodic(&shard.log, &mut shard.ctx);
}

pub(super) fn close_block(shard: &mut Shard, bytes_max: usize) {
    match shard.log.close_block(bytes_max, &mut shard.ctx) {
        Ok(block) => {
            shard.compactor.on_block_closed(&block, shard.ctx.now.wall_ms);
            bodies::on_block_closed(shard, &block);
        }
        Err(error) => fail(shard, error),
    }
}

/// Appends the final block of a clean shutdown, and returns its last LSN.
pub(super) fn close_log(shard: &mut Shard) -> Lsn {
    job::flush_history(shard);
    job::save_attempts(shard);
    session::outages::log(shard);
    shard.emit().broker_stopped();
    publish::flush_events(shard);
    write_delivery_marks(shard);
    shard.log.begin_close();
    if !shard.log.has_failed() {
        close_block(shard, shard.log.store().caps().block_bytes_max);
    }
    Lsn(shard.log.open_lsn().0 - 1)
}

/// Logs how far each queue and group has delivered, so that a restart can flag redeliveries.
pub(super) fn write_delivery_marks(shard: &mut Shard) {
    for id in shard.queues.take_unmarked() {
        if is_group(id) {
            group::write_delivery_mark(shard, id);
            continue;
        }
        let last = shard.queues.get(id).map_or(0, |queue| queue.ready().cursor().saturating_sub(1));
        let Some(state) = shard.log.queue(id) else { continue };
        // A session that has had only unlogged messages since its last mark has nothing to redeliver.
        let needs_mark = state.role != QueueRole::Session || state.next_logged > state.delivered + 1;
        if needs_mark && last > state.delivered {
            shard.log.append(Record::Delivered { queue: id, upto: Seq(last) });
        }
    }
}

pub(super) fn on_report(shard: &mut Shard, report: Report) {
    match report {
        Report::Durable { .. } if shard.log.has_failed() => {}
        Report::Durable { upto } => on_durable(shard, upto),
        Report::Full(error) => {
            tracing::debug!(%error, "a write failed because the disk is full");
            let change = shard.flow_control.set_disk_full(true, &shard.ctx);
            announce(shard, change);
        }
        Report::Room => {
            let change = shard.flow_control.set_disk_full(false, &shard.ctx);
            announce(shard, change);
        }
        Report::Failed(error) => fail(shard, error),
    }
}

fn on_durable(shard: &mut Shard, reported: Lsn) {
    let was_started = shard.log.is_started();
    shard.log.mark_durable(reported);
    if !was_started && shard.log.is_started() {
        shard.queues.mark_all_dirty();
    }
    let lsn = shard.log.durable_lsn();
    shard.queues.release_up_to(lsn);
    group::on_durable(shard, lsn);
    shard.traces.on_durable(lsn, &shard.ctx);
    release_effects(shard);
}

/// Sends the replies and confirms that no longer wait for anything.
pub(super) fn release_effects(shard: &mut Shard) {
    // A call of this pass may have made a definition that is not logged, and its caller may publish to it at once.
    define::publish_topology(shard);
    let mut unread = Vec::new();
    for key in shard.outboxes.release_up_to(shard.log.durable_lsn(), &mut unread) {
        consume::confirm(shard, key);
    }
    if !unread.is_empty() {
        pull::on_call_cancelled(shard, unread);
    }
}

fn fail(shard: &mut Shard, error: StoreError) {
    if shard.log.has_failed() {
        return;
    }
    if matches!(error, StoreError::Fenced { .. } | StoreError::Unavailable { .. }) {
        tracing::warn!(%error, "lost the shard: no further writes are confirmed");
    } else {
        tracing::error!(%error, "storage failed: no further writes are confirmed; restart the process");
    }
    shard.log.mark_failed();
    shard.ctx.shared.note_failure(&error);
    shard.outboxes.fail_all();
    shard.compactor.pins.cancel_requests();
    shard.topics.close();
    drop(shard.deferred_reads.take_all());
    shard.ctx.shared.fail(error);
}

/// Checks free disk space and index memory against their limits.
pub(super) fn check_resources(shard: &mut Shard, free_bytes: Option<u64>) {
    if shard.log.has_failed() {
        return;
    }
    if shard.ctx.shared.space.has_quota() {
        shard.ctx.shared.space.set_backlog(shard.log.logged().queues().map(|queue| queue.count).sum());
    }
    shard.queues.retry_due();
    let change = free_bytes.and_then(|bytes| shard.flow_control.check_disk(bytes, &shard.ctx.shared));
    announce(shard, change);
    let shared = &shard.ctx.shared;
    let definitions = memory::definition_bytes(shard);
    shared.definition_bytes.store(definitions, Ordering::Relaxed);
    // Stored definitions can exceed their limit, and must not block publishers for good.
    let other_bytes = definitions.min(shared.limits.definition_bytes_max())
        + shard.queues.skipped_bytes()
        + shard.groups.key_bytes();
    let was_full = shared.is_index_full();
    let change = shard.flow_control.check_index(&shard.log, other_bytes, shared);
    if was_full && !shared.is_index_full() {
        // Ordered groups may have paused.
        shard.queues.mark_all_dirty();
    }
    announce(shard, change);
    if shard.flow_control.needs_disk_space() {
        shard.compactor.on_low_disk(&shard.log, &mut shard.ctx);
    }
}

/// Reports a flow control change to publishers and as a broker event.
fn announce(shard: &mut Shard, change: Option<FlowChange>) {
    let Some(FlowChange { raised, blocked }) = change else { return };
    if let Some(hold) = raised {
        shard.emit().broker_error(&BrokerError::Blocked { reason: hold });
    }
    if let Some(blocked) = blocked {
        shard.outboxes.notify_publishers(blocked);
    }
}
