//! Frames that were read back and nobody has been given yet: a budget of their own, so that what is published meanwhile does not
//! push them out before their turn. A queue whose read finds no room waits for its turn to read. Over the budget the oldest
//! frame goes, and is read again when it is needed; that is after it could have been taken, so somebody always gets on.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use framegate_frame::Frame;
use framegate_storage::{BodyRef, Pos};

use super::Shard;
use super::cache::ENTRY_BYTES;
use crate::limits::READ_AHEAD_BYTES;
use crate::metrics::Metrics;
use crate::state::is_group;
use crate::types::ids::{QueueId, Seq};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// In which order frames came. May name some that are no longer ahead.
    order: VecDeque<(QueueId, u64)>,
    /// What they take in memory.
    bytes: usize,
    /// Frame bytes that readers were asked for.
    asked: usize,
    /// Queues that wait for their turn. They count as loading.
    waiting: VecDeque<QueueId>,
}

#[cfg(test)]
impl ReadAhead {
    /// What is ahead takes so much, and readers were asked for so much.
    pub(super) fn bytes(&self) -> (usize, usize) {
        (self.bytes, self.asked)
    }
}

/// What one read of a queue asks for: whole blocks where possible, since a block is read as a whole.
#[derive(Debug)]
pub(super) struct Wanted {
    bodies: Vec<(Seq, BodyRef)>,
    bytes: usize,
    /// Bytes after which it ends with the block.
    room: usize,
}

impl Wanted {
    /// Takes a body, or says that there is enough.
    pub(super) fn take(&mut self, seq: Seq, body: BodyRef) -> bool {
        let last: Option<Pos> = self.bodies.last().map(|(_, last)| last.block);
        let is_enough = self.bytes >= self.room && last != Some(body.block);
        if is_enough || (self.bytes >= 2 * READ_AHEAD_BYTES && last.is_some()) {
            return false;
        }
        self.bodies.push((seq, body));
        self.bytes += body.len as usize;
        true
    }
}

impl Shard {
    /// Room for a read of a queue; None when it has to wait for its turn.
    pub(super) fn room_to_read(&mut self, queue: QueueId) -> Option<Wanted> {
        let room = self.shared.limits.read_ahead_bytes_max.saturating_sub(self.ahead.asked);
        // one that is larger than the budget is read alone
        if room == 0 && self.ahead.asked > 0 {
            if let Some(live) = self.live.get_mut(&queue) {
                live.loading = true;
                self.ahead.waiting.push_back(queue);
            }
            return None;
        }
        Some(Wanted { bodies: Vec::new(), bytes: 0, room: room.min(READ_AHEAD_BYTES) })
    }

    /// Has bodies read; they come back through the inbox. False when there is nothing to be read.
    pub(super) fn read_bodies(&mut self, queue: QueueId, wanted: Wanted) -> bool {
        let Some(live) = self.live.get_mut(&queue).filter(|_| !wanted.bodies.is_empty()) else {
            return false;
        };
        live.loading = true;
        self.ahead.asked += wanted.bytes;
        Metrics::add(&self.shared.metrics.paused_loading, 1);
        self.reader.load(queue, wanted.bodies, wanted.bytes);
        true
    }

    /// A read has come back.
    pub(super) fn read_has_ended(&mut self, bytes: usize) {
        self.ahead.asked -= bytes;
    }

    /// Queues whose turn to read has come are looked at again.
    pub(super) fn go_on_with_reads(&mut self) {
        for _ in 0..self.ahead.waiting.len() {
            if self.ahead.asked > 0 && self.ahead.asked >= self.shared.limits.read_ahead_bytes_max {
                return;
            }
            let Some(queue) = self.ahead.waiting.pop_front() else { return };
            if let Some(live) = self.live.get_mut(&queue) {
                live.loading = false;
                self.dispatch(queue);
            }
        }
    }

    /// A frame that was read.
    pub(super) fn keep_ahead(&mut self, queue: QueueId, seq: Seq, frame: Frame) {
        let Some(live) = self.live.get_mut(&queue).filter(|l| !l.frames.contains_key(&seq.0)) else { return };
        let bytes = frame.as_bytes().len() + ENTRY_BYTES;
        live.frames.insert(seq.0, frame);
        live.ahead.insert(seq.0, ());
        live.ahead_bytes += bytes;
        self.ahead.bytes += bytes;
        self.ahead.order.push_back((queue, seq.0));
    }

    /// A frame that is ahead is given to somebody: it goes to the cache, should it come back.
    pub(super) fn leave_ahead(&mut self, queue: QueueId, seq: u64) {
        let Some(live) = self.live.get_mut(&queue) else { return };
        if live.ahead.is_empty() || live.ahead.remove(&seq).is_none() {
            return;
        }
        let Some(frame) = live.frames.remove(&seq) else { return };
        let bytes = frame.as_bytes().len() + ENTRY_BYTES;
        live.ahead_bytes -= bytes;
        self.ahead.bytes -= bytes;
        self.cache_frame(queue, Seq(seq), frame);
    }

    /// A frame that may be ahead is gone from its queue. `bytes`: what it takes. True when it was.
    pub(super) fn forget_ahead(&mut self, queue: QueueId, seq: Seq, bytes: usize) -> bool {
        let Some(live) = self.live.get_mut(&queue) else { return false };
        let was_ahead = !live.ahead.is_empty() && live.ahead.remove(&seq.0).is_some();
        if was_ahead {
            live.ahead_bytes -= bytes;
            self.ahead.bytes -= bytes;
        }
        was_ahead
    }

    /// A queue's frames are gone.
    pub(super) fn forget_queue_ahead(&mut self, queue: QueueId) {
        if let Some(live) = self.live.get_mut(&queue) {
            live.ahead.clear();
            self.ahead.bytes -= std::mem::take(&mut live.ahead_bytes);
        }
    }

    /// Drops the oldest frames until the budget holds; one that could not be read again now stays.
    pub(super) fn shrink_ahead(&mut self) {
        let budget = self.shared.limits.read_ahead_bytes_max;
        let mut looks = self.ahead.order.len();
        while looks > 0
            && (self.ahead.bytes > budget
                || self.ahead.order.len() > 1024 + 2 * self.ahead.bytes / ENTRY_BYTES)
        {
            looks -= 1;
            let Some((queue, seq)) = self.ahead.order.pop_front() else { break };
            if !self.live.get(&queue).is_some_and(|l| l.ahead.contains_key(&seq)) {
                continue;
            }
            let readable = match is_group(queue) {
                true => self.group_body(queue, seq).is_some(),
                false => {
                    let slot = self.state(queue).queue(queue).and_then(|q| q.slots.get(seq));
                    slot.is_none_or(|slot| slot.body().is_some())
                }
            };
            if readable && self.ahead.bytes > budget {
                self.uncache(queue, Seq(seq));
                Metrics::add(&self.shared.metrics.read_ahead_dropped, 1);
            } else {
                self.ahead.order.push_back((queue, seq));
            }
        }
        self.shared.metrics.read_ahead_bytes.store(self.ahead.bytes as u64, Relaxed);
    }
}
