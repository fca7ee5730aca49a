//! A bounded buffer of the events of one set of topic patterns that some subscriber has yet to read.
//!
//! A *retained* event is stored by a topic and can be replayed. A *live-only* event exists only here.
//! So does an *ephemeral* event, but evicting that causes neither a replay nor a loss notice.

use std::collections::VecDeque;
use std::sync::Arc;

use framegate_storage::Lsn;

use super::budget::RingBudget;
use crate::limits::{RING_BYTES_MAX, RING_FRAMES_MAX};
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;

/// The number of entries for which an empty ring keeps its table.
const CAPACITY_MIN: usize = 4;

#[derive(Debug)]
struct Entry {
    event: SharedEvent,
    /// The number of live-only events pushed before this one.
    live_only_before: u64,
    /// The entry's place among those of all rings.
    number: u64,
    /// The number of readers that need this entry and no earlier one.
    readers: u32,
}

/// A subscriber's claim on the entries from an index on. It follows the oldest entry if they are evicted.
#[derive(Debug)]
pub(super) struct Reader(u64);

/// A ring buffer indexed by the number of events pushed before each entry.
#[derive(Debug)]
pub(super) struct Ring {
    id: WatchId,
    budget: Arc<RingBudget>,
    /// The ring's key in the budget's list, while it has entries.
    listed: Option<u64>,
    entries: VecDeque<Entry>,
    /// The number of readers that have read every entry.
    readers_at_end: u32,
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
    pub(super) fn new(id: WatchId, floor: Lsn, budget: &Arc<RingBudget>) -> Self {
        Self {
            id,
            budget: Arc::clone(budget),
            listed: None,
            entries: VecDeque::new(),
            readers_at_end: 0,
            first: 0,
            bytes: 0,
            live_only_count: 0,
            floor,
            head: floor,
        }
    }

    pub(super) fn budget(&self) -> &RingBudget {
        &self.budget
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

    /// Returns the number of live-only events before `index`, which must be at least `first`.
    pub(super) fn live_only_before(&self, index: u64) -> u64 {
        let at = (index - self.first) as usize;
        self.entries.get(at).map_or(self.live_only_count, |entry| entry.live_only_before)
    }

    /// Returns the position after skipping from the index `from` to `to`, which must be at least `first`.
    /// Ephemeral events do not count.
    pub(super) fn position_after_skip(&self, from: u64, to: u64) -> Lsn {
        let mut skipped =
            self.entries.range(from.saturating_sub(self.first) as usize..(to - self.first) as usize);
        let last = skipped.rfind(|entry| !entry.event.is_ephemeral());
        last.map_or(self.floor, |entry| entry.event.cursor.position)
    }

    /// Iterates over the events from `index`, which must be at least `first`.
    pub(super) fn iter_from(&self, index: u64) -> impl Iterator<Item = &SharedEvent> {
        self.entries.range((index - self.first) as usize..).map(|entry| &entry.event)
    }

    /// Returns the number and the event of the entry at `index`, which must be at least `first`, once the event has
    /// reached all its rings.
    pub(super) fn get_distributed(&self, index: u64) -> Option<(u64, SharedEvent)> {
        let entry = self.entries.get((index - self.first) as usize)?;
        self.budget.is_distributed(entry.number).then(|| (entry.number, Arc::clone(&entry.event)))
    }

    /// Returns the index of the first event after `position`, or `end`.
    pub(super) fn index_above(&self, position: Lsn) -> u64 {
        self.first + self.entries.partition_point(|entry| entry.event.cursor.position <= position) as u64
    }

    /// Appends an event and evicts old ones to stay within the limits. The new event stays, whatever its size,
    /// if the ring has a reader.
    pub(super) fn push(&mut self, event: SharedEvent) {
        self.bytes += frame_len(&event);
        self.head = self.head.max(event.cursor.position);
        let live_only_before = self.live_only_count;
        self.live_only_count += u64::from(event.is_live_only());
        let number = self.budget.add(&event);
        let readers = std::mem::take(&mut self.readers_at_end);
        // Most rings hold one event at a time.
        self.entries.reserve_exact(usize::from(self.entries.is_empty()));
        self.entries.push_back(Entry { event, live_only_before, number, readers });
        while self.entries.len() > 1 && (self.entries.len() > RING_FRAMES_MAX || self.bytes > RING_BYTES_MAX)
        {
            self.pop();
        }
        self.drop_read_entries();
    }

    /// Records that events up to `position` will never be pushed. Every reader finds that it has missed a
    /// live-only event, so it reports a loss and replays the retained ones.
    pub(super) fn skip_to(&mut self, position: Lsn) {
        while !self.entries.is_empty() {
            self.pop();
        }
        self.first += 1;
        self.live_only_count += 1;
        self.head = self.head.max(position);
        self.floor = self.head;
        self.drop_read_entries();
    }

    /// Adds a reader of the events that will be pushed.
    pub(super) fn add_reader(&mut self) -> Reader {
        self.readers_at_end += 1;
        Reader(self.end())
    }

    /// Records that a reader needs the entries from `index` on, which must be between `first` and `end`.
    pub(super) fn move_reader(&mut self, reader: &mut Reader, index: u64) {
        if reader.0 != index {
            *self.readers_at(index) += 1;
            self.remove_reader(reader);
            reader.0 = index;
        }
    }

    pub(super) fn remove_reader(&mut self, reader: &Reader) {
        *self.readers_at(reader.0) -= 1;
        self.drop_read_entries();
    }

    /// Handles the ring's turn in the budget's list, from which `key` has been removed. If the entry with that
    /// number has been read meanwhile, the ring only moves to its proper place.
    pub(super) fn evict_listed(&mut self, key: u64) {
        if self.listed.take_if(|listed| *listed == key).is_some() {
            if self.entries.front().is_some_and(|entry| entry.number == key) {
                self.pop();
            }
            self.drop_read_entries();
        }
    }

    fn readers_at(&mut self, index: u64) -> &mut u32 {
        let entry = self.entries.get_mut(index.saturating_sub(self.first) as usize);
        entry.map_or(&mut self.readers_at_end, |entry| &mut entry.readers)
    }

    /// Drops the entries that no reader needs, and updates the budget's list.
    fn drop_read_entries(&mut self) {
        while self.entries.front().is_some_and(|entry| entry.readers == 0) {
            self.pop();
        }
        if self.entries.capacity() > CAPACITY_MIN.max(4 * self.entries.len()) {
            self.entries.shrink_to(CAPACITY_MIN.max(2 * self.entries.len()));
        }
        match (self.listed, self.entries.front()) {
            (None, Some(oldest)) => {
                self.budget.rings().insert(oldest.number, self.id);
                self.listed = Some(oldest.number);
            }
            (Some(key), None) => {
                self.budget.rings().remove(&key);
                self.listed = None;
            }
            _ => {}
        }
    }

    fn pop(&mut self) {
        let Some(Entry { event, readers, .. }) = self.entries.pop_front() else { return };
        self.first += 1;
        *self.readers_at(self.first) += readers;
        self.bytes -= frame_len(&event);
        if !event.is_ephemeral() {
            self.floor = self.floor.max(event.cursor.position);
        }
        self.budget.remove(&event);
    }
}

fn frame_len(event: &SharedEvent) -> usize {
    event.frame.as_bytes().len()
}
