//! The leaves that wait for the leave delay, so that a page which reloads stays present.
//!
//! A subscription that has ended keeps its place in the room until its leave is due. If the user has returned by
//! then, the leave changes nothing. The shard keeps the time.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::rooms::Rooms;
use crate::limits::DELAYED_LEAVES_MAX;
use crate::lock::LockExt as _;
use crate::types::name::Name;

pub(super) struct Leave {
    pub(super) rooms: Arc<Rooms>,
    pub(super) topic: Name,
    /// Empty if the client is not listed.
    pub(super) user: Name,
    pub(super) is_announced: bool,
}

#[derive(Default)]
struct Queues {
    /// The leaves that the shard has not seen yet.
    new: Vec<Leave>,
    /// The others, by the shard's monotonic time at which they are due.
    scheduled: VecDeque<(u64, Leave)>,
}

#[derive(Default)]
pub(crate) struct DelayedLeaves {
    pub(super) delay_ms: u64,
    queues: Mutex<Queues>,
    /// Changes only under the lock. It is atomic so that a pass without leaves takes no lock.
    has_new: AtomicBool,
}

impl DelayedLeaves {
    pub(super) fn new(delay_ms: u64) -> Self {
        Self { delay_ms, ..Self::default() }
    }

    /// Queues a leave, unless too many are waiting.
    pub(super) fn try_push(&self, leave: Leave) -> bool {
        let mut queues = self.queues.locked();
        if queues.new.len() + queues.scheduled.len() >= DELAYED_LEAVES_MAX {
            return false;
        }
        queues.new.push(leave);
        self.has_new.store(true, Ordering::Release);
        true
    }

    pub(crate) fn has_new(&self) -> bool {
        self.has_new.load(Ordering::Acquire)
    }

    /// Starts the delay of the new leaves, and completes up to `max` that are due. Returns when the next is due.
    pub(crate) fn advance(&self, now_ms: u64, max: usize) -> Option<u64> {
        let mut queues = self.queues.locked();
        self.has_new.store(false, Ordering::Release);
        let due_ms = now_ms.saturating_add(self.delay_ms);
        let new = std::mem::take(&mut queues.new);
        queues.scheduled.extend(new.into_iter().map(|leave| (due_ms, leave)));
        let count = queues.scheduled.iter().take(max).take_while(|(due_ms, _)| *due_ms <= now_ms).count();
        let due: Vec<_> = queues.scheduled.drain(..count).collect();
        let next_ms = queues.scheduled.front().map(|(due_ms, _)| *due_ms);
        if next_ms.is_none() {
            queues.scheduled.shrink_to_fit();
        }
        drop(queues);
        for (_, Leave { rooms, topic, user, is_announced }) in due {
            rooms.complete_leave(&topic, &user, is_announced);
        }
        next_ms
    }
}
