//! A bounded buffer of the most recent events that match one set of topic patterns.
//!
//! A *retained* event is stored by a topic and can be replayed. A *live-only* event exists only here.

use std::collections::VecDeque;

use framegate_storage::Lsn;

use crate::limits::{RING_BYTES_MAX, RING_FRAMES_MAX};
use crate::types::message::SharedEvent;

/// The size to which a ring is limited while the global budget is exceeded.
pub(super) const OVER_BUDGET_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug)]
struct Entry {
    event: SharedEvent,
    /// The number of live-only events pushed before this one.
    live_only_before: u64,
}

/// A ring buffer indexed by the number of events pushed before each entry.
#[derive(Debug)]
pub(super) struct Ring {
    entries: VecDeque<Entry>,
    /// The index of the oldest entry.
    first: u64,
    /// The total frame size of the entries.
    bytes: usize,
    /// The number of live-only (not retained) events pushed so far.
    live_only_count: u64,
    /// Every retained event after this position is in the ring or has yet to be pushed.
    floor: Lsn,
    /// The position of the newest event, or the initial `floor` if none was pushed.
    head: Lsn,
}

impl Ring {
    /// Creates an empty ring that will receive every retained event after the log position `floor`.
    pub(super) fn new(floor: Lsn) -> Self {
        Self { entries: VecDeque::new(), first: 0, bytes: 0, live_only_count: 0, floor, head: floor }
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Index of the next event to be pushed.
    pub(super) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(super) fn floor(&self) -> Lsn {
        self.floor
    }

    pub(super) fn head(&self) -> Lsn {
        self.head
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of live-only events before `index`, which must be at least `first`.
    pub(super) fn live_only_before(&self, index: u64) -> u64 {
        let at = (index - self.first) as usize;
        self.entries.get(at).map_or(self.live_only_count, |entry| entry.live_only_before)
    }

    /// Returns the position of the event before `index`, which must be at least `first`.
    pub(super) fn position_before(&self, index: u64) -> Lsn {
        let before = (index - self.first).checked_sub(1).and_then(|at| self.entries.get(at as usize));
        before.map_or(self.floor, |entry| entry.event.cursor.position)
    }

    /// Iterates over the events from `index`, which must be at least `first`.
    pub(super) fn iter_from(&self, index: u64) -> impl Iterator<Item = &SharedEvent> {
        self.entries.range((index - self.first) as usize..).map(|entry| &entry.event)
    }

    /// Returns the index of the first event after `position`, or `end`.
    pub(super) fn index_above(&self, position: Lsn) -> u64 {
        self.first + self.entries.partition_point(|entry| entry.event.cursor.position <= position) as u64
    }

    /// Appends an event and evicts old ones to stay within the limits. The new event stays, whatever its size.
    pub(super) fn push(&mut self, event: SharedEvent, over_budget: bool) {
        self.bytes += frame_len(&event);
        self.head = self.head.max(event.cursor.position);
        let live_only_before = self.live_only_count;
        self.live_only_count += u64::from(event.kept.is_none());
        self.entries.push_back(Entry { event, live_only_before });
        let bytes_max = if over_budget { OVER_BUDGET_BYTES_MAX } else { RING_BYTES_MAX };
        self.evict(bytes_max, 1);
    }

    /// Evicts events, including the newest, until the ring has its size for an exceeded budget.
    pub(super) fn shrink(&mut self) {
        self.evict(OVER_BUDGET_BYTES_MAX, 0);
    }

    fn evict(&mut self, bytes_max: usize, kept_min: usize) {
        while self.entries.len() > kept_min
            && (self.entries.len() > RING_FRAMES_MAX || self.bytes > bytes_max)
        {
            let Some(Entry { event, .. }) = self.entries.pop_front() else { break };
            self.first += 1;
            self.bytes -= frame_len(&event);
            self.floor = self.floor.max(event.cursor.position);
        }
    }
}

fn frame_len(event: &SharedEvent) -> usize {
    event.frame.as_bytes().len()
}
