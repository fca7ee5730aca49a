//! The keys of an ordered group.
//!
//! The oldest unsettled event of a key is its *head*. Only heads are delivered, and the group treats them like the events
//! of a load-balanced group. The later events of the key *wait* here, as offsets without their bodies.
//!
//! Nothing here is stored: after a restart, the group reads its unsettled events again, oldest first. A key's events
//! are settled in order and a crash only shortens the log, so the key resumes at an event from which all later ones follow.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasher;
use std::ops::Range;

use super::sticky::hash_bytes;
use crate::limits::{BLOCKED_KEYS_LISTED_MAX, GROUP_KEYS_MAX, GROUP_WAITING_MAX};
use crate::shard::ids::IdMap;
use crate::state::GroupState;
use crate::types::group::{BlockedKey, BlockedKeys};
use crate::types::ids::Offset;

/// How much of a key is kept for operators.
const NAME_BYTES_MAX: usize = 128;
/// The memory of a head: its entries in the tables, and its name.
const HEAD_BYTES: u64 = 256;
/// The memory of a waiting event: its offset, and the gap that it may leave in the settled ranges.
const WAITING_BYTES: u64 = 48;
/// The memory that a group may use while the index is full, because only delivering events can free the index.
const RESERVED_BYTES: u64 = 64 * 1024;
/// Tables of up to this capacity are not shrunk.
const CAPACITY_MIN: usize = 64;

struct Key {
    name: Box<str>,
    waiting: VecDeque<u64>,
}

/// The heads and waiting events of one group.
#[derive(Default)]
pub(super) struct Keys {
    /// Two keys with the same hash share their order, which is only stricter.
    by_hash: HashMap<u64, Key>,
    /// The hash of each head's key. An event without a key is a head that nothing waits for.
    heads: IdMap<u64, Option<u64>>,
    /// No head is below this, so retention need not look there again.
    released_below: u64,
    /// The heads of keys that have failed or were refused.
    blocked: BTreeSet<u64>,
    waiting: u64,
}

impl Keys {
    /// Adds an event that is newer than all others. Returns how many events of its key precede it.
    pub(super) fn push(&mut self, offset: u64, key: Option<&str>) -> usize {
        self.released_below = self.released_below.min(offset);
        let Some(key) = key.filter(|key| !key.is_empty()) else {
            self.heads.insert(offset, None);
            return 0;
        };
        match self.by_hash.entry(hash_bytes(key.as_bytes())) {
            Entry::Occupied(entry) => {
                let waiting = &mut entry.into_mut().waiting;
                waiting.push_back(offset);
                self.waiting += 1;
                waiting.len()
            }
            Entry::Vacant(entry) => {
                self.heads.insert(offset, Some(*entry.key()));
                let name = key[..key.floor_char_boundary(NAME_BYTES_MAX)].into();
                entry.insert(Key { name, waiting: VecDeque::new() });
                0
            }
        }
    }

    /// Removes the heads in `settled`, and adds their successors to `ready`.
    pub(super) fn release(&mut self, settled: Range<u64>, stored: &GroupState, ready: &mut BTreeSet<u64>) {
        let settled = settled.start.max(self.released_below)..settled.end;
        if settled.start == self.released_below {
            self.released_below = settled.end.max(settled.start);
        }
        if settled.end.saturating_sub(settled.start) <= self.heads.len() as u64 {
            settled.for_each(|offset| self.release_head(offset, stored, ready));
        } else {
            let heads: Vec<u64> =
                self.heads.keys().copied().filter(|offset| settled.contains(offset)).collect();
            heads.into_iter().for_each(|offset| self.release_head(offset, stored, ready));
        }
        shrink(&mut self.heads);
        shrink(&mut self.by_hash);
    }

    fn release_head(&mut self, offset: u64, stored: &GroupState, ready: &mut BTreeSet<u64>) {
        let Some(hash) = self.heads.remove(&offset) else { return };
        self.blocked.remove(&offset);
        if let Some(next) = hash.and_then(|hash| self.pop_waiting(hash, stored)) {
            self.heads.insert(next, hash);
            ready.insert(next);
        }
    }

    /// Takes the next event of a key, or forgets the key if it has none.
    fn pop_waiting(&mut self, hash: u64, stored: &GroupState) -> Option<u64> {
        let waiting = &mut self.by_hash.get_mut(&hash)?.waiting;
        while let Some(offset) = waiting.pop_front() {
            self.waiting -= 1;
            // Retention or a client may have removed the event while it waited.
            if stored.is_unsettled(offset) {
                if waiting.capacity() > CAPACITY_MIN.max(4 * waiting.len()) {
                    waiting.shrink_to(2 * waiting.len());
                }
                return Some(offset);
            }
        }
        self.by_hash.remove(&hash);
        None
    }

    /// Lists a head's key as blocked until the head is settled.
    pub(super) fn mark_blocked(&mut self, offset: u64) {
        if self.heads.get(&offset).is_some_and(Option::is_some) {
            self.blocked.insert(offset);
        }
    }

    /// Whether no further event may be added.
    pub(super) fn is_full(&self, is_index_full: bool) -> bool {
        self.waiting >= GROUP_WAITING_MAX
            || self.heads.len() >= GROUP_KEYS_MAX
            || (is_index_full && self.memory_bytes() >= RESERVED_BYTES)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.heads.len() as u64 * HEAD_BYTES + self.waiting * WAITING_BYTES
    }

    /// Counts the blocked keys, and describes those with the oldest heads. After a restart, the failed events from
    /// `unread` on block keys whose names are not known yet.
    pub(super) fn describe_blocked(&self, stored: &GroupState, unread: u64, now_ms: u64) -> BlockedKeys {
        let describe = |offset: u64| {
            let key = self.heads.get(&offset).and_then(|hash| self.by_hash.get(hash.as_ref()?));
            BlockedKey {
                key: key.map(|key| key.name.to_string()).unwrap_or_default(),
                offset: Offset(offset),
                waiting: key.map_or(0, |key| key.waiting.len() as u64),
                attempts: stored.attempts(offset),
                next_attempt_ms: Some(stored.retry_due_ms(offset)).filter(|due_ms| *due_ms > now_ms),
            }
        };
        let unnamed = stored.failed_from(unread);
        let count = (self.blocked.len() + unnamed.clone().count()) as u64;
        let offsets = self.blocked.iter().copied().chain(unnamed);
        BlockedKeys { count, oldest: offsets.take(BLOCKED_KEYS_LISTED_MAX).map(describe).collect() }
    }

    /// Returns the unsettled waiting offsets, after checking that the tables agree.
    #[cfg(test)]
    pub(super) fn checked_waiting(&self, stored: &GroupState) -> Vec<u64> {
        assert!(
            self.heads.keys().all(|offset| stored.is_unsettled(*offset)),
            "a settled event holds its key"
        );
        assert!(self.blocked.iter().all(|offset| self.heads.contains_key(offset)));
        assert_eq!(self.heads.values().flatten().count(), self.by_hash.len());
        let waiting: Vec<u64> = self.by_hash.values().flat_map(|key| &key.waiting).copied().collect();
        assert_eq!(waiting.len() as u64, self.waiting);
        waiting.into_iter().filter(|offset| stored.is_unsettled(*offset)).collect()
    }
}

fn shrink<V>(table: &mut HashMap<u64, V, impl BuildHasher>) {
    if table.capacity() > CAPACITY_MIN.max(8 * table.len()) {
        table.shrink_to(2 * table.len());
    }
}
