//! The in-memory frames of all queues and consumer groups.
//!
//! Frames are evicted oldest first and read back in delivery order. Prefetched frames have a separate
//! budget until they are delivered, so that new publishes cannot evict them. Eviction runs after dispatch,
//! which guarantees progress with any budget.
//!
//! The *open block* is the block that the shard is still filling; its bodies cannot be read back yet. The
//! *read alarm* reports unreadable bodies to operators.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{io, mem};

use framegate_frame::Frame;
use framegate_storage::StoreError;

use super::frames::Frames;
use super::read_ahead::ReadBudget;
use super::reader_pool::{BodyRead, ReaderPool};
use crate::limits::PASS_BYTES_MAX;
use crate::metrics::Metrics;
use crate::record::{Body, Record};
use crate::shard::command::{CommandSender, FetchedBody};
use crate::shard::context::Context;
use crate::shard::ids::{IdSet, QueueTable};
use crate::shard::log::ShardLog;
use crate::shard::timers::Timer;
use crate::shared::{BodySource, Shared};
use crate::state::{BodyOwner, NO_BLOCK, is_group};
use crate::types::ids::{QueueId, Seq};

const READ_RETRY_MS: u64 = 500;
const MEMORY_RETRY_MS: u64 = 50;
/// A queue without consumers may use the cache's capacity divided by this.
const IDLE_QUEUE_DIVISOR: usize = 12;
/// Spilling exceeds the need by the capacity divided by this, so that it writes few, large blocks.
const SPILL_AHEAD_DIVISOR: usize = 128;
/// The approximate overhead of a cached frame.
const ENTRY_BYTES: usize = 96;
/// The number of stale entries that an eviction list may have regardless of its size.
const STALE_ENTRIES_MAX: usize = 1024;

fn cost(frame: &Frame) -> usize {
    frame.as_bytes().len() + ENTRY_BYTES
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum ReadState {
    #[default]
    Idle,
    /// A read is in flight, or waits for budget or for the open block to close.
    Pending,
    /// A read failed, or the next message does not fit into memory. The queue will try again.
    Backoff,
}

#[derive(Default)]
struct QueueBodies {
    frames: Frames,
    /// The frames that were read back and not yet delivered.
    prefetched: IdSet<u64>,
    cached_bytes: usize,
    prefetched_bytes: usize,
    /// Messages whose body changed during the current read, which makes its result stale.
    replaced: IdSet<u64>,
    read: ReadState,
}

/// The frames that count against one budget.
#[derive(Default)]
struct EvictionList {
    /// Oldest first. Entries of removed frames are dropped lazily.
    order: VecDeque<(QueueId, u64)>,
    bytes: usize,
}

impl EvictionList {
    fn push(&mut self, queue: QueueId, seq: u64, bytes: usize) {
        self.order.push_back((queue, seq));
        self.bytes += bytes;
    }

    /// Pops the oldest entry if the list is over budget or mostly stale.
    fn pop_excess(&mut self, budget: usize) -> Option<(QueueId, u64)> {
        let is_stale = self.order.len() > STALE_ENTRIES_MAX + 2 * self.bytes / ENTRY_BYTES;
        if self.bytes > budget || is_stale { self.order.pop_front() } else { None }
    }
}

/// The bodies that a finished read did not produce.
#[derive(Default)]
pub(crate) struct ReadOutcome {
    /// Messages whose bodies a repair discarded. The caller removes them.
    pub(crate) discarded: Vec<Seq>,
    /// Whether some body was unreadable and should be retried.
    pub(crate) failed: bool,
}

pub(crate) struct BodyCache {
    queues: QueueTable<QueueBodies>,
    cached: EvictionList,
    prefetched: EvictionList,
    budget: ReadBudget,
    /// Queues whose next body is in the open block.
    awaiting_close: Vec<QueueId>,
    readers: ReaderPool,
    shared: Arc<Shared>,
}

impl BodyCache {
    pub(crate) fn start(log: &ShardLog, shared: Arc<Shared>, commands: CommandSender) -> io::Result<Self> {
        Ok(Self {
            queues: QueueTable::default(),
            cached: EvictionList::default(),
            prefetched: EvictionList::default(),
            budget: ReadBudget::new(shared.limits.read_ahead_bytes_max),
            awaiting_close: Vec::new(),
            readers: ReaderPool::start(log, Arc::clone(&shared), commands)?,
            shared,
        })
    }

    /// Returns the reader pool, for reads that bypass the cache.
    pub(crate) fn readers(&self) -> &ReaderPool {
        &self.readers
    }

    /// Makes a queue try its next delivery again soon. Returns `false` if it is waiting already.
    pub(crate) fn wait_for_memory(&mut self, queue: QueueId, ctx: &mut Context) -> bool {
        let idle = self.queues.get_mut(queue).filter(|bodies| bodies.read == ReadState::Idle);
        let Some(bodies) = idle else { return false };
        bodies.read = ReadState::Backoff;
        ctx.schedule_after(MEMORY_RETRY_MS, Timer::Reload(queue));
        true
    }

    pub(crate) fn add_queue(&mut self, queue: QueueId) {
        self.queues.reset(queue);
    }

    /// Frees the tables of a queue that has no frames and no read.
    pub(crate) fn shrink(&mut self, queue: QueueId) {
        let is_unused = |bodies: &QueueBodies| bodies.frames.len() == 0 && bodies.read == ReadState::Idle;
        if self.queues.get(queue).is_some_and(is_unused) {
            self.queues.reset(queue);
        }
    }

    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        self.clear(queue);
        self.queues.remove(queue);
    }

    pub(crate) fn frame(&self, queue: QueueId, seq: u64) -> Option<&Frame> {
        self.queues.get(queue)?.frames.get(seq)
    }

    pub(crate) fn contains(&self, queue: QueueId, seq: u64) -> bool {
        self.frame(queue, seq).is_some()
    }

    pub(crate) fn insert(&mut self, queue: QueueId, seq: Seq, frame: Frame) {
        let Some(bodies) = self.queues.get_mut(queue) else { return };
        let bytes = cost(&frame);
        if bodies.frames.insert(seq.0, frame) {
            bodies.cached_bytes += bytes;
            self.cached.push(queue, seq.0, bytes);
        }
    }

    /// Replaces a message's frame, and invalidates any read of the old one.
    pub(crate) fn replace(&mut self, queue: QueueId, seq: Seq, frame: Frame) {
        if let Some(bodies) = self.queues.get_mut(queue).filter(|bodies| bodies.read != ReadState::Idle) {
            bodies.replaced.insert(seq.0);
        }
        self.remove(queue, seq);
        self.insert(queue, seq, frame);
    }

    pub(crate) fn remove(&mut self, queue: QueueId, seq: Seq) {
        let Some(bodies) = self.queues.used_mut(queue) else { return };
        let Some(frame) = bodies.frames.remove(seq.0) else { return };
        let bytes = cost(&frame);
        if !bodies.prefetched.is_empty() && bodies.prefetched.remove(&seq.0) {
            bodies.prefetched_bytes -= bytes;
            self.prefetched.bytes -= bytes;
        } else {
            bodies.cached_bytes -= bytes;
            self.cached.bytes -= bytes;
        }
        // Most queues of sessions are idle after one message.
        if bodies.frames.is_unused() && bodies.read == ReadState::Idle && bodies.replaced.is_empty() {
            self.queues.reset(queue);
        }
    }

    pub(crate) fn remove_below(&mut self, queue: QueueId, floor: u64) {
        let stale: Vec<_> = self.seqs(queue).filter(|seq| *seq < floor).collect();
        for seq in stale {
            self.remove(queue, Seq(seq));
        }
    }

    /// Returns the sequence numbers of a queue's frames, in arbitrary order.
    pub(crate) fn seqs(&self, queue: QueueId) -> impl Iterator<Item = u64> {
        self.queues.get(queue).into_iter().flat_map(|bodies| bodies.frames.iter().map(|(seq, _)| seq))
    }

    pub(crate) fn clear(&mut self, queue: QueueId) {
        let Some(bodies) = self.queues.used_mut(queue) else { return };
        bodies.prefetched.clear();
        self.prefetched.bytes -= mem::take(&mut bodies.prefetched_bytes);
        self.cached.bytes -= mem::take(&mut bodies.cached_bytes);
        self.readers.drop_in_background(mem::take(&mut bodies.frames));
    }

    /// Moves a prefetched frame to the main budget, where it stays in case the message is requeued.
    pub(crate) fn mark_delivered(&mut self, queue: QueueId, seq: u64) {
        if self.prefetched.bytes > 0
            && let Some(bodies) = self.queues.get_mut(queue)
            && bodies.prefetched.remove(&seq)
        {
            let bytes = bodies.frames.get(seq).map_or(0, cost);
            bodies.prefetched_bytes -= bytes;
            self.prefetched.bytes -= bytes;
            bodies.cached_bytes += bytes;
            self.cached.push(queue, seq, bytes);
        }
    }

    /// Evicts newly stored frames of idle queues that exceed their share. The head of each queue stays.
    pub(crate) fn evict_idle(&mut self, stored: &[BodyOwner], is_idle: impl Fn(QueueId) -> bool) {
        let share = self.shared.limits.cache_bytes_max / IDLE_QUEUE_DIVISOR;
        if self.cached.bytes <= share {
            return;
        }
        for owner in stored {
            if let BodyOwner::Queue(queue, seq) = *owner
                && self.queues.get(queue).is_some_and(|bodies| bodies.cached_bytes > share)
                && is_idle(queue)
            {
                self.remove(queue, seq);
            }
        }
    }

    /// Evicts frames that can be read back until both budgets are met.
    pub(crate) fn evict(&mut self, log: &mut ShardLog) {
        self.evict_prefetched(log);
        self.evict_cached(log);
        self.shared.metrics.read_ahead_bytes.store(self.prefetched.bytes as u64, Ordering::Relaxed);
        self.shared.metrics.cache_bytes.store(self.cached.bytes as u64, Ordering::Relaxed);
    }

    fn evict_prefetched(&mut self, log: &ShardLog) {
        let budget = self.shared.limits.read_ahead_bytes_max;
        for _ in 0..self.prefetched.order.len() {
            let Some((queue, seq)) = self.prefetched.pop_excess(budget) else { break };
            if !self.queues.get(queue).is_some_and(|bodies| bodies.prefetched.contains(&seq)) {
                continue;
            }
            let is_removed = !is_group(queue) && !log.contains(queue, seq);
            if self.prefetched.bytes > budget && (is_removed || log.body_location(queue, seq).is_some()) {
                self.remove(queue, Seq(seq));
                Metrics::add(&self.shared.metrics.read_ahead_dropped, 1);
            } else {
                self.prefetched.order.push_back((queue, seq));
            }
        }
    }

    /// Evicts frames until the main budget is met. A transient frame has no stored copy, so it is first
    /// written (spilled) to the log, a bounded amount per pass, and evicted later.
    fn evict_cached(&mut self, log: &mut ShardLog) {
        // The frames that become evictable once their block closes. They already count as evicted, so that
        // a pass visits only the excess and not the whole list.
        let mut leaving = Vec::new();
        let mut budget = self.shared.limits.cache_bytes_max;
        let mut spill_ahead = budget / SPILL_AHEAD_DIVISOR;
        let mut spilled = 0;
        for _ in 0..self.cached.order.len() {
            if spilled >= PASS_BYTES_MAX {
                break;
            }
            let Some((queue, seq)) = self.cached.pop_excess(budget) else { break };
            let Some(frame) = self.frame(queue, seq) else { continue };
            if self.cached.bytes <= budget {
                self.cached.order.push_back((queue, seq));
                continue;
            }
            if log.body_location(queue, seq).is_some() {
                self.remove(queue, Seq(seq));
                continue;
            }
            if !is_group(queue) {
                let Some(slot) = log.queue(queue).and_then(|state| state.slots.get(seq)) else { continue };
                if slot.block == NO_BLOCK && !log.has_failed() {
                    spilled += frame.as_bytes().len();
                    let body = Body::Memory { len: slot.len };
                    log.write(Record::Spill { queue, seq: Seq(seq), body }, Some(frame), false);
                    if let Some(rest) = spill_ahead.checked_sub(cost(frame)) {
                        spill_ahead = rest;
                        leaving.push((queue, seq));
                        continue;
                    }
                }
            }
            budget = budget.saturating_add(cost(frame));
            leaving.push((queue, seq));
        }
        for entry in leaving.into_iter().rev() {
            self.cached.order.push_front(entry);
        }
    }

    /// Returns whether a read for the queue is in flight or scheduled.
    pub(crate) fn is_loading(&self, queue: QueueId) -> bool {
        self.queues.get(queue).is_some_and(|bodies| bodies.read != ReadState::Idle)
    }

    /// Starts reading the first missing bodies of `upcoming`, unless the queue is already loading.
    ///
    /// Returns `false` if there is nothing to read, and so no completion to wait for.
    pub(crate) fn read(
        &mut self,
        queue: QueueId,
        upcoming: impl Iterator<Item = u64>,
        log: &ShardLog,
    ) -> bool {
        let Some(bodies) = self.queues.get_mut(queue) else { return false };
        if bodies.read != ReadState::Idle {
            return true;
        }
        bodies.read = ReadState::Pending;
        let Some(mut batch) = self.budget.start_batch(queue) else { return true };
        let mut in_open_block = false;
        for seq in upcoming.filter(|seq| bodies.frames.get(*seq).is_none()) {
            let Some(location) = log.body_location(queue, seq) else {
                in_open_block |= log.is_in_open_block(queue, seq);
                continue;
            };
            if !batch.push(Seq(seq), location) {
                break;
            }
        }
        if !batch.bodies.is_empty() {
            self.budget.acquire(batch.bytes);
            Metrics::add(&self.shared.metrics.paused_loading, 1);
            self.readers.read_ahead(queue, batch);
        } else if in_open_block {
            self.awaiting_close.push(queue);
        } else {
            bodies.read = ReadState::Idle;
        }
        bodies.read == ReadState::Pending
    }

    /// Caches the frames of a finished read and updates the read alarm.
    ///
    /// The queue stays loading until the caller calls `allow_reads` or `retry_later`.
    pub(crate) fn complete_read(
        &mut self,
        queue: QueueId,
        results: Vec<(Seq, FetchedBody)>,
        requested_bytes: usize,
        log: &ShardLog,
    ) -> ReadOutcome {
        self.budget.release(requested_bytes);
        let mut outcome = ReadOutcome::default();
        let (Some(bodies), Some((vhost, name))) = (self.queues.get_mut(queue), log.source_name(queue)) else {
            return outcome;
        };
        let alarm = &self.shared.read_alarm;
        let source = BodySource::Queue(queue);
        let replaced = mem::take(&mut bodies.replaced);
        for (seq, result) in results {
            let Some(location) = log.body_location(queue, seq.0) else { continue };
            let has_moved = matches!(&result, Err(StoreError::NotFound { pos }) if *pos != location.block);
            if has_moved || replaced.contains(&seq.0) {
                continue;
            }
            Metrics::add(&self.shared.metrics.bodies_loaded, 1);
            match BodyRead::new(result, location, &**log.store(), log.claim().shard) {
                BodyRead::Frame(frame) => {
                    alarm.clear(source, seq.0);
                    let bytes = cost(&frame);
                    if bodies.frames.insert(seq.0, frame) {
                        bodies.prefetched.insert(seq.0);
                        bodies.prefetched_bytes += bytes;
                        self.prefetched.push(queue, seq.0, bytes);
                    }
                }
                BodyRead::Failed(error) => {
                    alarm.raise(source, seq.0, vhost, name, &error);
                    outcome.failed = true;
                }
                BodyRead::Interrupted => outcome.failed = true,
                BodyRead::Discarded => {
                    tracing::warn!(?vhost, ?name, %seq, "removing a message whose body a repair discarded");
                    outcome.discarded.push(seq);
                }
            }
        }
        outcome
    }

    /// Lets the queue start its next read.
    pub(crate) fn allow_reads(&mut self, queue: QueueId) {
        if let Some(bodies) = self.queues.get_mut(queue) {
            bodies.read = ReadState::Idle;
        }
    }

    /// Suspends the queue's reads until a retry timer fires.
    pub(crate) fn retry_later(&mut self, queue: QueueId, ctx: &mut Context) {
        if let Some(bodies) = self.queues.get_mut(queue) {
            bodies.read = ReadState::Backoff;
            ctx.schedule_after(READ_RETRY_MS, Timer::Reload(queue));
        }
    }

    /// Returns a queue that was waiting for read budget and may now read.
    pub(crate) fn next_unblocked(&mut self) -> Option<QueueId> {
        let queue = self.budget.next_waiting()?;
        self.allow_reads(queue);
        Some(queue)
    }

    /// Returns the queues that were waiting for the open block to close.
    pub(crate) fn take_awaiting_close(&mut self) -> Vec<QueueId> {
        mem::take(&mut self.awaiting_close)
    }
}

#[cfg(test)]
impl BodyCache {
    /// Returns the bytes that are prefetched and the bytes that are being read.
    pub(crate) fn read_ahead_bytes(&self) -> (usize, usize) {
        (self.prefetched.bytes, self.budget.in_flight())
    }

    pub(crate) fn has_pending_reads(&self) -> bool {
        self.queues.iter().any(|(_, bodies)| bodies.read == ReadState::Pending)
    }

    pub(crate) fn simulate_pending_read(&mut self, queue: QueueId) {
        self.queues.get_mut(queue).expect("the queue exists").read = ReadState::Pending;
    }

    pub(crate) fn check_invariants(&self) {
        let total: usize = self
            .queues
            .iter()
            .flat_map(|(_, bodies)| bodies.frames.iter())
            .map(|(_, frame)| cost(frame))
            .sum();
        assert_eq!(self.cached.bytes + self.prefetched.bytes, total, "bytes in memory");
        let prefetched: usize = self.queues.iter().map(|(_, bodies)| bodies.prefetched_bytes).sum();
        assert_eq!(self.prefetched.bytes, prefetched, "prefetched bytes");
    }
}
