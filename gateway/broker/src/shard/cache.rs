//! Frames in memory: a budget for all queues together, oldest out first. A frame that is out is read back by the
//! reader pool in delivery order. A queue that nobody takes from has a small part of the budget, for those that go first.

use std::collections::VecDeque;

use bytes::Bytes;
use framegate_frame::Frame;
use framegate_storage::StoreError;

use super::unreadable::{BodyRead, Source};
use super::{Shard, timers::Timer};
use crate::limits::PASS_BYTES_MAX;
use crate::metrics::Metrics;
use crate::record::{Body, Record, SeqSet};
use crate::state::{NO_BLOCK, OPEN_BLOCK, Placed, is_group};
use crate::types::ids::{QueueId, Seq};

/// Messages that one read-ahead looks at, at most.
const LOOKS_MAX: usize = 4096;
/// Bodies that could not be read are read again after so many ms.
const READ_AGAIN_MS: u64 = 500;
/// A queue that nobody takes from has this part of the budget.
const IDLE_PART: usize = 12;
/// Bytes an entry costs beside its frame.
pub(super) const ENTRY_BYTES: usize = 96;

/// In which order frames came in, and what they take.
#[derive(Debug, Default)]
pub(super) struct CacheOrder {
    order: VecDeque<(QueueId, u64)>,
    bytes: usize,
    /// Queues whose next frame is being written again. They count as loading.
    unclosed: Vec<QueueId>,
}

#[cfg(test)]
impl CacheOrder {
    /// Frame bytes in memory, with what an entry costs.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Shard {
    pub(super) fn cache_frame(&mut self, queue: QueueId, seq: Seq, frame: Frame) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        let bytes = frame.as_bytes().len() + ENTRY_BYTES;
        if live.frames.insert(seq.0, frame).is_none() {
            live.cached_bytes += bytes;
            self.cache.bytes += bytes;
            self.cache.order.push_back((queue, seq.0));
        }
    }

    pub(super) fn uncache(&mut self, queue: QueueId, seq: Seq) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        if let Some(frame) = live.frames.remove(&seq.0) {
            let bytes = frame.as_bytes().len() + ENTRY_BYTES;
            if self.forget_ahead(queue, seq, bytes) {
                return;
            }
            if let Some(live) = self.live.get_mut(&queue) {
                live.cached_bytes -= bytes;
                self.cache.bytes -= bytes;
            }
        }
    }

    /// These stand in the log now. What nobody will be given soon need not be in memory too.
    pub(super) fn leave_to_log(&mut self, placed: &[Placed]) {
        let most = self.shared.limits.cache_bytes_max / IDLE_PART;
        if self.cache.bytes <= most {
            return;
        }
        for placed in placed {
            let Placed::Queue(queue, seq) = placed else { continue };
            let live = self.live.get(queue);
            if live.is_some_and(|live| live.cached_bytes > most && live.holders.is_empty()) {
                self.uncache(*queue, *seq);
            }
        }
    }

    /// Forgets a whole queue.
    pub(super) fn uncache_queue(&mut self, queue: QueueId) {
        self.forget_queue_ahead(queue);
        if let Some(live) = self.live.get_mut(&queue) {
            self.cache.bytes -= std::mem::take(&mut live.cached_bytes);
            self.reader.bury(std::mem::take(&mut live.frames));
        }
    }

    /// Drops the oldest frames that can be read back, until the budget holds. Those that the log does not know are
    /// written out first, a part of them each pass.
    pub(super) fn shrink_cache(&mut self) {
        let budget = self.shared.limits.cache_bytes_max;
        let mut looks = self.cache.order.len();
        let mut spilled = 0;
        while (self.cache.bytes > budget || self.cache.order.len() > 2 * self.cached_frames_max())
            && looks > 0
        {
            looks -= 1;
            let Some((queue, seq)) = self.cache.order.pop_front() else { break };
            if is_group(queue) {
                match self.group_body(queue, seq) {
                    Some(_) if self.cache.bytes > budget => self.uncache(queue, Seq(seq)),
                    _ if self.live.get(&queue).is_some_and(|l| l.frames.contains_key(&seq)) => {
                        self.cache.order.push_back((queue, seq));
                    }
                    _ => {}
                }
                continue;
            }
            let frame = self.live.get(&queue).and_then(|l| l.frames.get(&seq));
            let slot = self.state(queue).queue(queue).and_then(|q| q.slots.get(seq));
            let (Some(frame), Some(slot)) = (frame, slot) else { continue };
            // readable: its block was handed to the store, which serves what is not written yet too
            if slot.body().is_some() && self.cache.bytes > budget {
                self.uncache(queue, Seq(seq));
                continue;
            }
            if slot.block == NO_BLOCK
                && spilled < PASS_BYTES_MAX
                && self.cache.bytes > budget + spilled
                && !self.failed
            {
                let frame = frame.clone();
                spilled += frame.as_bytes().len();
                let body = Body::Memory { len: slot.len };
                self.log(Record::Spill { queue, seq: Seq(seq), body }, Some(&frame), false);
            }
            self.cache.order.push_back((queue, seq));
        }
        self.shared.metrics.cache_bytes.store(self.cache.bytes as u64, std::sync::atomic::Ordering::Relaxed);
    }

    /// How many entries the order can hold for frames that are there, at least.
    fn cached_frames_max(&self) -> usize {
        1024 + self.cache.bytes / ENTRY_BYTES
    }

    /// Asks for the bodies of the next messages in delivery order.
    pub(super) fn load(&mut self, queue: QueueId) {
        if self.live.get(&queue).is_none_or(|l| l.loading) {
            return;
        }
        let Some(mut wanted) = self.room_to_read(queue) else { return };
        let (Some(live), Some(state)) = (self.live.get(&queue), self.state(queue).queue(queue)) else {
            return;
        };
        let (mut looked, mut moving) = (0, false);
        let dying = live.dying.keys().copied();
        for seq in dying.chain(live.ready.upcoming(state)).take(LOOKS_MAX) {
            looked += 1;
            let Some(slot) = state.slots.get(seq) else { continue };
            if live.frames.contains_key(&seq) {
                continue;
            }
            moving |= slot.block == OPEN_BLOCK;
            let Some(body) = slot.body() else { continue };
            if !wanted.take(Seq(seq), body) {
                break;
            }
        }
        self.looked += looked;
        if !self.read_bodies(queue, wanted) && moving {
            self.read_when_closed(queue);
        }
    }

    /// Takes the result of a read. An unreadable message stays, and the queue waits at it.
    pub(super) fn loaded(&mut self, queue: QueueId, bodies: Vec<(Seq, Result<Bytes, StoreError>)>) {
        if is_group(queue) {
            return self.loaded_group(queue, bodies);
        }
        let mut again = false;
        for (seq, bytes) in bodies {
            let Some(state) = self.state(queue).queue(queue) else { continue };
            let Some(at) = state.slots.get(seq.0).and_then(|slot| slot.body()) else { continue };
            let has_moved = matches!(&bytes, Err(StoreError::NotFound { pos }) if *pos != at.block);
            if has_moved || self.jobs.rewritten.contains(&(queue, seq.0)) {
                continue;
            }
            Metrics::add(&self.shared.metrics.bodies_loaded, 1);
            let (alarm, source) = (&self.shared.read_alarm, Source::Queue(queue));
            let (vhost, name) = (state.vhost.as_str(), state.spec.name.as_str());
            match BodyRead::new(bytes, at, &*self.store, self.claim.shard) {
                BodyRead::Frame(frame) => {
                    alarm.clear(source, seq.0);
                    self.keep_ahead(queue, seq, frame);
                    continue;
                }
                BodyRead::Failed(error) => {
                    alarm.raise(source, seq.0, vhost, name, &error);
                    again = true;
                    continue;
                }
                BodyRead::Discarded => {
                    tracing::warn!(vhost, queue = name, %seq, "removing a message whose body a repair discarded");
                }
            }
            let weight = self.weight(queue, seq);
            if let Some(live) = self.live.get_mut(&queue) {
                live.ready.forget(seq.0, weight);
                if live.dying.remove(&seq.0).is_some() {
                    live.held -= 1;
                }
            }
            self.remove(queue, &SeqSet::one(seq), crate::types::removal::RemovalReason::Repaired);
        }
        self.jobs.rewritten.retain(|(of, _)| *of != queue);
        self.bury_dying(queue);
        if again {
            // Messages ahead of the unreadable one can still be delivered.
            self.mark_dirty(queue);
            return self.read_later(queue);
        }
        self.reload(queue);
    }

    /// What comes next stands in the open block, which nobody can read: it is read when that block has gone to the log.
    pub(super) fn read_when_closed(&mut self, queue: QueueId) {
        if let Some(live) = self.live.get_mut(&queue) {
            live.loading = true;
            self.cache.unclosed.push(queue);
        }
    }

    /// The open block was closed.
    pub(super) fn read_what_was_open(&mut self) {
        for queue in std::mem::take(&mut self.cache.unclosed) {
            self.reload(queue);
        }
    }

    /// Bodies may be asked for again.
    pub(super) fn reload(&mut self, queue: QueueId) {
        if let Some(live) = self.live.get_mut(&queue) {
            (live.loading, live.rests) = (false, false);
        }
        self.mark_dirty(queue);
    }

    /// What could not be read is asked for again after a while.
    pub(super) fn read_later(&mut self, queue: QueueId) {
        if let Some(live) = self.live.get_mut(&queue) {
            (live.loading, live.rests) = (true, true);
            self.timers.add(self.now.mono_ms + READ_AGAIN_MS, Timer::Reload(queue));
        }
    }
}
