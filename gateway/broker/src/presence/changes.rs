//! The joins and leaves of one topic that some watcher has not read yet.
//!
//! All watchers share the buffer. It drops a change once everybody has read it, or to stay within its limits.
//! A watcher that has missed a change gets the current list instead.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::event::PresenceChange;
use super::watcher::Signal;
use crate::limits::{PRESENCE_CHANGES_MAX, PRESENCE_CHANGES_TOTAL_MAX};

/// The watchers that wait for a change, by the address of their signal, with their index of the topic.
pub(super) type Waiting = HashMap<usize, (Arc<Signal>, usize)>;

pub(super) struct Changes {
    /// Each change with the number of watchers that have yet to read it.
    buffer: VecDeque<(PresenceChange, u32)>,
    /// The sequence number of the next change.
    end: u64,
    watchers: u32,
    waiting: Waiting,
    /// The number of changes in all buffers of the broker.
    total: Arc<AtomicUsize>,
}

impl Changes {
    pub(super) fn new(total: Arc<AtomicUsize>) -> Self {
        Self { buffer: VecDeque::new(), end: 0, watchers: 0, waiting: Waiting::new(), total }
    }

    /// Adds a watcher, and returns its position.
    pub(super) fn add_watcher(&mut self) -> u64 {
        self.watchers += 1;
        self.end
    }

    /// Removes a watcher. Returns whether it was the last, in which case the buffer is empty.
    pub(super) fn remove_watcher(&mut self, signal: &Arc<Signal>, mut position: u64) -> bool {
        self.skip(&mut position);
        self.waiting.remove(&Arc::as_ptr(signal).addr());
        self.watchers -= 1;
        self.watchers == 0
    }

    /// Appends a change, and returns the watchers that the caller must notify.
    pub(super) fn push(&mut self, change: PresenceChange) -> Waiting {
        if self.total.load(Ordering::Relaxed) >= PRESENCE_CHANGES_TOTAL_MAX {
            self.discard(self.buffer.len());
        } else if self.buffer.len() == PRESENCE_CHANGES_MAX {
            self.discard(1);
        }
        self.buffer.push_back((change, self.watchers));
        self.total.fetch_add(1, Ordering::Relaxed);
        self.end += 1;
        std::mem::take(&mut self.waiting)
    }

    /// Returns the change at `position` and advances it, unless that change was dropped.
    pub(super) fn read(&mut self, position: &mut u64) -> Option<PresenceChange> {
        let index = usize::try_from(position.checked_sub(self.start())?).ok()?;
        let (change, unread) = self.buffer.get_mut(index)?;
        let change = change.clone();
        *unread -= 1;
        *position += 1;
        self.discard_read();
        Some(change)
    }

    /// Advances `position` past all changes.
    pub(super) fn skip(&mut self, position: &mut u64) {
        let read = position.saturating_sub(self.start()) as usize;
        self.buffer.range_mut(read..).for_each(|(_, unread)| *unread -= 1);
        *position = self.end;
        self.discard_read();
    }

    /// Registers a watcher for the next change, if it has read all others. Returns whether it has.
    pub(super) fn wait(&mut self, signal: &Arc<Signal>, index: usize, position: u64) -> bool {
        if position == self.end {
            self.waiting.insert(Arc::as_ptr(signal).addr(), (Arc::clone(signal), index));
        }
        position == self.end
    }

    fn start(&self) -> u64 {
        self.end - self.buffer.len() as u64
    }

    fn discard_read(&mut self) {
        self.discard(self.buffer.iter().take_while(|(_, unread)| *unread == 0).count());
    }

    fn discard(&mut self, count: usize) {
        if count > 0 {
            self.buffer.drain(..count);
            self.total.fetch_sub(count, Ordering::Relaxed);
            if self.buffer.len() <= self.buffer.capacity() / 4 {
                self.buffer.shrink_to(self.buffer.len() * 2);
            }
        }
    }
}
