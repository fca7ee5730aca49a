//! Schedules snapshots and reclaims disk space.
//!
//! The shard freezes its state, and a background thread writes the snapshot and releases unused segments.
//! The store deletes a released segment once it precedes the older of its two snapshots. Mostly unused
//! segments are emptied by relocating their live bodies to the end of the log.
//!
//! Relocation starts when the log exceeds twice its live data plus two segments, or when a quota blocks publishers. It
//! never rewrites more than was published, except to erase removed events.

mod erasure;
mod relocation;
mod snapshot;
mod trim;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use std::{io, mem};

use framegate_storage::{BodyRef, Lsn, Pos, StoreError};

use self::snapshot::Snapshot;
use self::trim::Trimmer;
use crate::metrics::Metrics;
use crate::record::Record;
use crate::shard::command::{Command, CommandSender, FetchedBody, SnapshotReport};
use crate::shard::context::Context;
use crate::shard::log::pin::Pins;
use crate::shard::log::segment_usage::LiveBody;
use crate::shard::log::{ClosedBlock, ShardLog};
use crate::shard::timers::{Deadline, Timer};
use crate::shard::worker::{WorkerPool, call_store};
use crate::state::RangeSet;
use crate::types::blocking::BlockedReason;

/// The snapshot interval is divided by this for a follow-up snapshot, which frees released segments.
const FOLLOW_UP_DIVISOR: u64 = 10;
/// A clean shutdown takes a snapshot once the log has grown by `snapshot_log_bytes` divided by this.
const SHUTDOWN_LOG_DIVISOR: u64 = 64;
/// With more messages, events or topics than this, a snapshot would delay shutdown for too long.
const SHUTDOWN_ENTRIES_MAX: u64 = 200_000;
/// The longest time between snapshots while disk space is low.
const LOW_DISK_INTERVAL_MS: u64 = 5000;
/// The time until a follow-up snapshot while a quota blocks publishers.
const QUOTA_FOLLOW_UP_MS: u64 = 500;
/// The number of records that an idle shard writes after a snapshot.
const IDLE_RECORDS: u64 = 2;
/// How many snapshots an idle shard takes while a quota blocks publishers. The dead messages may be in the open
/// segment, which only the record of a further snapshot closes.
const IDLE_SNAPSHOTS_MAX: u8 = 2;
/// The longest time between snapshots while removed events are on the disk. Erasing them takes four snapshots.
const ERASURE_INTERVAL_MS: u64 = 30_000;
/// The pause between relocation batches. It limits compaction to 8 MiB/s.
const RELOCATION_INTERVAL_MS: u64 = 32;

enum Task {
    Snapshot(Box<Snapshot>),
    Read(Vec<LiveBody>),
}

/// Decides when to take snapshots and relocate bodies. It never waits for its thread while the shard runs.
pub(crate) struct Compactor {
    worker: WorkerPool<Task>,
    pub(crate) pins: Pins,
    /// The newest block since startup.
    last_block: Option<Pos>,
    last_block_ms: u64,
    bytes_since_snapshot: u64,
    /// The first record that the newest snapshot does not cover.
    snapshot_end: Lsn,
    /// The number of queued messages in the newest snapshot.
    snapshot_messages: u64,
    /// The number of consecutive snapshots between which the shard was idle.
    idle_snapshots: u8,
    deadline: Deadline,
    snapshot_requested: bool,
    snapshot_running: bool,
    to_relocate: VecDeque<LiveBody>,
    /// Whether a relocation batch is waiting for its timer or being read.
    batch_pending: bool,
    /// The marks of the removals that the latest snapshot does not cover.
    new_marks: RangeSet,
}

impl Compactor {
    pub(crate) fn start(log: &ShardLog, commands: CommandSender) -> io::Result<Self> {
        let store = Arc::clone(log.store());
        let claim = log.claim();
        let mut previous = None;
        let mut trimmer = Trimmer::default();
        let worker = WorkerPool::spawn(&["compactor"], move |task| {
            commands.send(match task {
                Task::Snapshot(snapshot) => Command::SnapshotWritten(call_store(|| {
                    snapshot.write(&*store, &claim, &mut previous, &mut trimmer)
                })),
                Task::Read(batch) => Command::RelocationRead(relocation::read(&batch, &*store, claim.shard)),
            });
        })?;
        Ok(Self {
            worker,
            pins: Pins::default(),
            last_block: None,
            last_block_ms: 0,
            bytes_since_snapshot: 0,
            snapshot_end: Lsn(0),
            snapshot_messages: 0,
            idle_snapshots: 0,
            deadline: Deadline::default(),
            snapshot_requested: false,
            snapshot_running: false,
            to_relocate: VecDeque::new(),
            batch_pending: false,
            new_marks: RangeSet::default(),
        })
    }

    pub(crate) fn on_block_closed(&mut self, block: &ClosedBlock, time_ms: u64) {
        self.last_block = Some(block.pos);
        self.last_block_ms = time_ms;
        self.bytes_since_snapshot += block.bytes as u64;
    }

    pub(crate) fn on_blob_stored(&mut self, bytes: u32) {
        self.bytes_since_snapshot += u64::from(bytes);
    }

    pub(crate) fn is_snapshot_running(&self) -> bool {
        self.snapshot_running
    }

    /// Starts a snapshot if one is due. All appended records must have been applied in full.
    pub(crate) fn snapshot_if_due(&mut self, log: &ShardLog, ctx: &Context) {
        if self.snapshot_requested
            || self.bytes_since_snapshot >= ctx.shared.limits.snapshot_log_bytes
            || ctx.shared.space.is_snapshot_due()
        {
            self.start_snapshot(log, ctx);
        }
    }

    /// Starts a final snapshot if it is quick to write and shortens the next startup.
    pub(crate) fn snapshot_for_shutdown(&mut self, log: &ShardLog, ctx: &Context) {
        // Standbys have already replayed a shared log, so a snapshot would only delay the handover.
        if log.store().caps().shared {
            return;
        }
        let topics = log.logged().all_topic_totals();
        if self.bytes_since_snapshot >= ctx.shared.limits.snapshot_log_bytes / SHUTDOWN_LOG_DIVISOR
            && queued_messages(log) + topics.events.max(topics.topics) <= SHUTDOWN_ENTRIES_MAX
        {
            self.start_snapshot(log, ctx);
        }
    }

    fn start_snapshot(&mut self, log: &ShardLog, ctx: &Context) {
        let Some(last_block) = self.last_block else { return };
        if self.snapshot_running || log.has_failed() || log.open_records() > 0 {
            return;
        }
        self.snapshot_requested = false;
        if log.open_lsn() <= self.snapshot_end {
            return;
        }
        let started = Instant::now();
        // A takeover adds the age of the last block to the log's time, which may be that of the snapshot.
        let time_ms = if log.store().caps().shared { self.last_block_ms } else { ctx.now.wall_ms };
        let is_urgent =
            ctx.shared.space.has_quota() && ctx.shared.gate.blocked_reason() == Some(BlockedReason::DiskLow);
        let pinned = self.pins.states();
        let new_bytes = self.bytes_since_snapshot;
        let snapshot = Snapshot::freeze(log, pinned, last_block, new_bytes, time_ms, is_urgent);
        let micros = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        ctx.shared.metrics.snapshot_freeze_us.store(micros, Ordering::Relaxed);
        self.snapshot_running = self.worker.send(Task::Snapshot(Box::new(snapshot)));
        self.idle_snapshots = if self.is_idle(log) { self.idle_snapshots.saturating_add(1) } else { 0 };
        self.snapshot_end = log.open_lsn();
        self.snapshot_messages = queued_messages(log);
        self.bytes_since_snapshot = 0;
        self.new_marks = RangeSet::default();
    }

    /// Marks bodies for erasure. The caller must remove them in the same block, and then call `log_erasure`.
    pub(crate) fn mark_for_erasure(&mut self, bodies: impl Iterator<Item = BodyRef>, log: &ShardLog) {
        erasure::mark(&mut self.new_marks, &log.store().extents(log.claim().shard), bodies);
    }

    /// Logs what is left to erase: the `earlier` marks and the new ones.
    pub(crate) fn log_erasure(&mut self, mut earlier: RangeSet, log: &mut ShardLog, ctx: &mut Context) {
        earlier.extend(&self.new_marks.to_seqs());
        if earlier != log.logged().to_erase {
            log.append(Record::Erasure { blocks: earlier.to_seqs() });
            if earlier.len() == 0 {
                erasure::report_end(&**log.store());
            }
        }
        self.schedule_erasure(log, ctx);
    }

    /// Schedules the next step of an erasure, if one is in progress.
    pub(crate) fn schedule_erasure(&mut self, log: &ShardLog, ctx: &mut Context) {
        if log.logged().to_erase.len() > 0 {
            self.schedule_follow_up(ctx);
            self.schedule_within(ERASURE_INTERVAL_MS, ctx);
        }
    }

    /// Schedules the periodic snapshot if the log has grown since the last one.
    pub(crate) fn schedule_periodic(&mut self, log: &ShardLog, ctx: &mut Context) {
        let interval_ms = ctx.shared.limits.snapshot_every_ms;
        if !self.deadline.is_armed() && log.open_lsn() > self.snapshot_end && interval_ms > 0 {
            self.schedule_within(interval_ms, ctx);
        }
    }

    /// Schedules an early snapshot, which frees the segments that were released or emptied.
    pub(crate) fn schedule_follow_up(&mut self, ctx: &mut Context) {
        let interval_ms = ctx.shared.limits.snapshot_every_ms;
        if interval_ms > 0 {
            self.schedule_within(interval_ms / FOLLOW_UP_DIVISOR, ctx);
        }
    }

    /// Schedules an early snapshot, so that consumed messages free their disk space soon.
    pub(crate) fn on_low_disk(&mut self, log: &ShardLog, ctx: &mut Context) {
        if !self.is_idle(log) || (ctx.shared.space.has_quota() && self.idle_snapshots < IDLE_SNAPSHOTS_MAX) {
            self.schedule_follow_up(ctx);
            self.schedule_within(LOW_DISK_INTERVAL_MS, ctx);
        }
    }

    /// Returns whether nothing that could free space has happened since the last snapshot.
    fn is_idle(&self, log: &ShardLog) -> bool {
        // A single record can remove a whole backlog.
        log.open_lsn().0 <= self.snapshot_end.0 + IDLE_RECORDS
            && queued_messages(log) >= self.snapshot_messages
    }

    pub(crate) fn schedule_within(&mut self, delay_ms: u64, ctx: &mut Context) {
        self.deadline.arm(ctx.now.mono_ms + delay_ms.max(1), Timer::Snapshot, &mut ctx.timers);
    }

    pub(crate) fn on_snapshot_timer(&mut self, log: &mut ShardLog, ctx: &Context) {
        if !log.is_writable() || !self.deadline.take_due(ctx.now.mono_ms) {
            return;
        }
        // Snapshots are identified by LSN, so a new one needs a new record. So does the first one after a
        // start, and a quota may be blocking all publishers.
        if log.open_lsn() == self.snapshot_end || (self.last_block.is_none() && ctx.shared.space.has_quota())
        {
            log.append(Record::Tick);
        }
        self.snapshot_requested = true;
    }

    pub(crate) fn on_snapshot_written(
        &mut self,
        result: Result<SnapshotReport, StoreError>,
        log: &mut ShardLog,
        ctx: &mut Context,
    ) {
        self.snapshot_running = false;
        self.schedule_erasure(log, ctx);
        ctx.shared.space.restart_snapshot_interval();
        let metrics = &ctx.shared.metrics;
        let report = match result {
            Ok(report) => report,
            Err(error) => {
                Metrics::add(&metrics.snapshot_failures, 1);
                if log.is_writable() {
                    tracing::warn!(%error, "failed to write a snapshot; keeping the log");
                }
                return;
            }
        };
        ctx.shared.space.set_postponed_snapshot(report.needed_bytes.unwrap_or(0));
        if let Some(needed_bytes) = report.needed_bytes {
            Metrics::add(&metrics.snapshot_failures, 1);
            // The next attempt needs no new record, and follows even if the shard is idle.
            self.snapshot_end = Lsn(0);
            if ctx.should_warn("snapshot") {
                tracing::warn!(
                    needed_bytes,
                    "no room for a snapshot; remove messages or raise the storage limit"
                );
            }
            return;
        }
        ctx.shared.space.reduce_state_charges();
        Metrics::add(&metrics.snapshots, 1);
        metrics.snapshot_entries.store(report.entries, Ordering::Relaxed);
        metrics.snapshot_time_ms.store(report.time_ms, Ordering::Relaxed);
        metrics.live_bytes.store(report.live_bytes, Ordering::Relaxed);
        Metrics::add(&metrics.extents_released, report.released_segments);
        Metrics::add(&metrics.release_failures, report.release_failures);
        if report.needs_follow_up && !log.is_closing() {
            self.schedule_follow_up(ctx);
            if ctx.shared.gate.blocked_reason() == Some(BlockedReason::DiskLow) {
                self.schedule_within(LOW_DISK_INTERVAL_MS, ctx);
            }
        }
        // Under a quota, the next snapshot frees what this one has released, and publishers are waiting for it.
        let is_awaited = ctx.shared.space.has_quota() && ctx.shared.gate.blocked_reason().is_some();
        if is_awaited && report.released_segments > 0 && !log.is_closing() {
            self.schedule_within(QUOTA_FOLLOW_UP_MS, ctx);
        }
        self.relocate(report.to_relocate, ctx);
        if log.is_writable() {
            self.log_erasure(report.to_erase, log, ctx);
        }
    }

    /// Replaces the list of bodies to relocate.
    pub(crate) fn relocate(&mut self, mut bodies: Vec<LiveBody>, ctx: &mut Context) {
        // The block size may have been lowered since a body was stored.
        let selected = bodies.len();
        let bytes_max = ctx.shared.body_bytes_max;
        bodies.retain(|live| live.body.len as usize <= bytes_max);
        if bodies.len() < selected && ctx.should_warn("relocation") {
            let count = selected - bodies.len();
            tracing::warn!(
                count,
                "stored bodies exceed block_bytes_max, and retain log space until they are removed"
            );
        }
        self.to_relocate = bodies.into();
        self.schedule_batch(ctx);
    }

    fn schedule_batch(&mut self, ctx: &mut Context) {
        if !self.to_relocate.is_empty() && !mem::replace(&mut self.batch_pending, true) {
            ctx.schedule_after(RELOCATION_INTERVAL_MS, Timer::Relocation);
        }
    }

    /// Skips one relocation interval.
    pub(crate) fn postpone_batch(&mut self, ctx: &mut Context) {
        self.batch_pending = false;
        self.schedule_batch(ctx);
    }

    /// Starts reading the next batch of bodies to relocate.
    pub(crate) fn read_batch(&mut self, log: &ShardLog) {
        self.batch_pending = false;
        if log.is_writable() {
            let batch = relocation::next_batch(&mut self.to_relocate, log);
            self.batch_pending = !batch.is_empty() && self.worker.send(Task::Read(batch));
        }
    }

    pub(crate) fn on_batch_read(
        &mut self,
        batch: Vec<(LiveBody, FetchedBody)>,
        log: &mut ShardLog,
        ctx: &mut Context,
    ) {
        self.batch_pending = false;
        if !log.is_writable() {
            return;
        }
        if ctx.shared.space.is_reserve_low() {
            // Acknowledgements need the rest. The next snapshot selects the bodies again.
            self.to_relocate.clear();
        } else {
            relocation::rewrite(batch, log, &ctx.shared.metrics);
        }
        if self.to_relocate.is_empty() {
            self.schedule_follow_up(ctx);
        }
        self.schedule_batch(ctx);
    }

    /// Detaches the thread. On a full disk it blocks until the store shuts down, so it cannot be joined.
    pub(crate) fn detach(&mut self) {
        self.worker.detach();
    }

    #[cfg(test)]
    pub(crate) fn is_relocating(&self) -> bool {
        self.batch_pending || !self.to_relocate.is_empty()
    }
}

fn queued_messages(log: &ShardLog) -> u64 {
    log.logged().queues().map(|queue| queue.count).sum()
}
