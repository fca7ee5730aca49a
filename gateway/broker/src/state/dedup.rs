//! The deduplication window, which covers the last ten minutes and at most a million keys.
//!
//! A key ends early when its *owner* is deleted: the topic that stored the message, or else the oldest of its
//! queues. In a snapshot, a `Dedup` record with [`OWNER_KEY`] names the owner of the entries after it.

use std::hash::BuildHasher as _;

use foldhash::quality::RandomState;
use framegate_storage::Lsn;
use hashbrown::HashTable;

use super::State;
use super::pages::{Pages, Vacant};
use super::time_shift::{TimeShift, for_each_entry};
use super::vhosts::BROKER_QUEUE_PREFIX;
use crate::record::Record;
use crate::types::ids::{Offset, QueueId, TopicId};
use crate::types::message::Dedup;

const WINDOW_MS: u64 = 10 * 60 * 1000;
const KEYS_MAX: u64 = 1_000_000;
/// The most entries that one publish evicts, so that the first one after a pause does not clear the window.
const EVICTIONS_MAX: usize = 1024;
const OWNER_KEY: [u8; 16] = *b"framegate.owner.";

/// The queue or topic with which a key ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// The entry comes from a snapshot that names no owners.
    Unknown,
    Queue(QueueId),
    Topic(TopicId),
}

impl Owner {
    /// Returns the snapshot record that sets the owner of the following entries.
    pub(super) fn to_record(self) -> Record {
        let content = match self {
            Self::Unknown => 0,
            Self::Queue(id) => (1 << 32) | u64::from(id.0),
            Self::Topic(id) => (2 << 32) | u64::from(id.0),
        };
        Record::Dedup { dedup: Dedup { key: OWNER_KEY, content }, lsn: Lsn(0), offset: None, time_ms: 0 }
    }

    fn from_content(content: u64) -> Self {
        let id = u32::try_from(content & u64::from(u32::MAX)).unwrap_or_default();
        match content >> 32 {
            1 => Self::Queue(QueueId(id)),
            2 => Self::Topic(TopicId(id)),
            _ => Self::Unknown,
        }
    }
}

/// The first publish with a given key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OriginalPublish {
    /// The content hash.
    pub(crate) content: u64,
    /// The record's LSN. The reply to a duplicate also waits for it to be durable.
    pub(crate) lsn: Lsn,
    /// The offset, if the message was appended to a topic.
    pub(crate) offset: Option<Offset>,
    pub(super) owner: Owner,
}

/// An entry in the window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DedupEntry {
    pub(crate) key: [u8; 16],
    pub(crate) original: OriginalPublish,
    /// The publish time, or `u64::MAX` for a vacant entry.
    pub(crate) time_ms: u64,
}

impl Vacant for DedupEntry {
    fn vacant() -> Self {
        let original = OriginalPublish { content: 0, lsn: Lsn(0), offset: None, owner: Owner::Unknown };
        Self { key: [0; 16], original, time_ms: u64::MAX }
    }

    fn is_vacant(&self) -> bool {
        self.time_ms == u64::MAX
    }
}

/// Deduplication entries in arrival order, indexed by key.
#[derive(Debug)]
pub(crate) struct Dedups {
    /// The low bits of each entry's number in `order`, by the hash of its key. The window is far shorter than
    /// 2^32 entries, and a map with its own keys would take five times the memory.
    by_key: HashTable<u32>,
    hasher: RandomState,
    order: Pages<DedupEntry>,
    /// The owner of the entries that a snapshot restores next.
    restored_owner: Owner,
}

impl Default for Dedups {
    fn default() -> Self {
        let (by_key, hasher) = Default::default();
        Self { by_key, hasher, order: Pages::starting_at(0), restored_owner: Owner::Unknown }
    }
}

impl State {
    /// Returns the original publish for a key that is within the window, unless its owner was deleted.
    pub(crate) fn original_publish(&self, key: &[u8; 16], now_ms: u64) -> Option<OriginalPublish> {
        self.dedups.get(key, now_ms).filter(|original| match original.owner {
            Owner::Unknown => true,
            Owner::Queue(id) => self.queue(id).is_some(),
            Owner::Topic(id) => self.topic(id).is_some(),
        })
    }

    /// Records one stored copy of a publish. A message with several targets has several.
    pub(super) fn record_publish(&mut self, key: [u8; 16], copy: OriginalPublish, time_ms: u64) {
        self.dedups.evict(time_ms);
        let Some(first) = self.original_publish(&key, time_ms) else {
            return self.dedups.insert(DedupEntry { key, original: copy, time_ms });
        };
        // The broker's own queues outlive the queue that a finished job or a delayed message belongs to.
        let is_declared =
            |id| self.queue(id).is_some_and(|queue| !queue.spec.name.starts_with(BROKER_QUEUE_PREFIX));
        let original = match (first.owner, copy.owner) {
            // Prefer the topic record, which the cursor in the reply refers to.
            (_, Owner::Topic(_)) if first.offset.is_none() => {
                OriginalPublish { content: first.content, ..copy }
            }
            (Owner::Queue(current), Owner::Queue(id)) if id.0 < current.0 && is_declared(id) => {
                OriginalPublish { owner: copy.owner, ..first }
            }
            _ => return,
        };
        if let Some(entry) = self.dedups.find(&key).and_then(|number| self.dedups.order.get_mut(number)) {
            entry.original = original;
        }
    }
}

/// Returns the number of the newest entry that has these low bits.
fn full_number(order: &Pages<DedupEntry>, low_bits: u32) -> u64 {
    order.next() - u64::from((order.next() as u32).wrapping_sub(low_bits))
}

impl Dedups {
    /// Returns the number of a key's entry.
    fn find(&self, key: &[u8; 16]) -> Option<u64> {
        let number = |low_bits: &u32| full_number(&self.order, *low_bits);
        let has_key =
            |low_bits: &u32| self.order.get(number(low_bits)).is_some_and(|entry| entry.key == *key);
        self.by_key.find(self.hasher.hash_one(key), has_key).map(number)
    }

    fn remove(&mut self, number: u64) {
        let Some(entry) = self.order.take(number) else { return };
        let hash = self.hasher.hash_one(entry.key);
        if let Ok(found) = self.by_key.find_entry(hash, |low_bits| *low_bits == number as u32) {
            found.remove();
        }
    }

    fn get(&self, key: &[u8; 16], now_ms: u64) -> Option<OriginalPublish> {
        let entry = self.order.get(self.find(key)?)?;
        // Expired entries are evicted only by later publishes.
        (entry.time_ms.saturating_add(WINDOW_MS) >= now_ms).then_some(entry.original)
    }

    /// Removes expired entries, and makes room for one more.
    fn evict(&mut self, now_ms: u64) {
        for _ in 0..EVICTIONS_MAX {
            let Some((number, first)) = self.order.at_or_after(0) else { break };
            let is_old = first.time_ms.saturating_add(WINDOW_MS) < now_ms;
            if !is_old && (self.by_key.len() as u64) < KEYS_MAX {
                break;
            }
            self.remove(number);
        }
    }

    /// Appends an entry, which replaces any other with its key.
    fn insert(&mut self, entry: DedupEntry) {
        if let Some(replaced) = self.find(&entry.key) {
            self.remove(replaced);
        }
        let number = self.order.next();
        self.order.put(number, entry);
        let Self { by_key, hasher, order, .. } = self;
        by_key.insert_unique(hasher.hash_one(entry.key), number as u32, |low_bits| {
            order.get(full_number(order, *low_bits)).map_or(0, |entry| hasher.hash_one(entry.key))
        });
    }

    /// Applies a snapshot's `Dedup` record.
    pub(super) fn restore(
        &mut self,
        Dedup { key, content }: Dedup,
        lsn: Lsn,
        offset: Option<Offset>,
        time_ms: u64,
    ) {
        if key == OWNER_KEY && time_ms == 0 {
            self.restored_owner = Owner::from_content(content);
        } else {
            let original = OriginalPublish { content, lsn, offset, owner: self.restored_owner };
            self.insert(DedupEntry { key, original, time_ms });
        }
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        for_each_entry(&mut self.order, |_, entry| shift.apply(&mut entry.time_ms));
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Shares the entries with a snapshot.
    pub(super) fn freeze(&self) -> Pages<DedupEntry> {
        let Self { by_key: _, hasher: _, order, restored_owner: _ } = self;
        order.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(lsn: u64, offset: Option<u64>) -> OriginalPublish {
        let owner = offset.map_or(Owner::Unknown, |_| Owner::Topic(TopicId(0)));
        OriginalPublish { content: 1, lsn: Lsn(lsn), offset: offset.map(Offset), owner }
    }

    #[test]
    fn key_expires_after_the_window() {
        let mut state = State::default();
        state.record_publish([1; 16], copy(1, None), 1000);
        state.record_publish([2; 16], copy(2, None), 1001);
        assert!(state.original_publish(&[1; 16], 1000 + WINDOW_MS).is_some());
        assert_eq!(state.original_publish(&[1; 16], 1001 + WINDOW_MS), None);
        state.record_publish([3; 16], copy(3, None), 1001 + WINDOW_MS);
        assert!(state.original_publish(&[2; 16], 1001 + WINDOW_MS).is_some());
        assert_eq!(state.dedups.freeze().iter().count(), 2);
    }

    #[test]
    fn keys_are_found_and_evicted_where_their_numbers_pass_32_bits() {
        let mut state = State::default();
        state.dedups.order = Pages::starting_at((1 << 32) - 500);
        let key = |number: u64| u128::from(number).to_le_bytes();
        for number in 0..1000 {
            state.record_publish(key(number), copy(number, None), number);
        }
        state.record_publish(key(1000), copy(1000, None), WINDOW_MS + 250);
        assert_eq!(state.dedups.len(), 751);
        for number in 0..=1000 {
            let expected = (number >= 250).then_some(copy(number, None));
            assert_eq!(state.original_publish(&key(number), 0), expected, "{number}");
        }
    }

    #[test]
    fn first_publish_wins_but_gains_a_topic_offset() {
        let mut state = State::default();
        let spec =
            crate::TopicSpec { name: crate::Name::from_static("t"), age_ms_max: None, bytes_max: None };
        let topic = Record::DefineTopic { id: TopicId(0), vhost: crate::Name::from_static("/"), spec };
        state.apply(topic, crate::state::RecordLocation::of_snapshot(Lsn(0)));
        for (lsn, offset) in [(1, None), (2, Some(7)), (3, Some(8))] {
            state.record_publish([1; 16], copy(lsn, offset), 5);
        }
        assert_eq!(state.original_publish(&[1; 16], 5), Some(copy(2, Some(7))));
    }
}
