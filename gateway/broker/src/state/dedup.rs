//! The deduplication window, which covers the last ten minutes and at most a million keys.

use std::collections::HashMap;

use framegate_storage::Lsn;

use super::pages::{Pages, Vacant};
use super::time_shift::{TimeShift, for_each_entry};
use crate::types::ids::Offset;
use crate::types::message::Dedup;

const WINDOW_MS: u64 = 10 * 60 * 1000;
const KEYS_MAX: u64 = 1_000_000;

/// The first publish with a given key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OriginalPublish {
    /// The content hash.
    pub(crate) content: u64,
    /// The record's LSN. The reply to a duplicate also waits for it to be durable.
    pub(crate) lsn: Lsn,
    /// The offset, if the message was appended to a topic.
    pub(crate) offset: Option<Offset>,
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
        let original = OriginalPublish { content: 0, lsn: Lsn(0), offset: None };
        Self { key: [0; 16], original, time_ms: u64::MAX }
    }

    fn is_vacant(&self) -> bool {
        self.time_ms == u64::MAX
    }
}

/// Deduplication entries in arrival order, indexed by key.
#[derive(Debug)]
pub(crate) struct Dedups {
    /// Indices into `order`.
    by_key: HashMap<[u8; 16], u64>,
    order: Pages<DedupEntry>,
}

impl Default for Dedups {
    fn default() -> Self {
        Self { by_key: HashMap::new(), order: Pages::starting_at(0) }
    }
}

impl Dedups {
    /// Returns the original publish for a key that is still within the window.
    pub(crate) fn get(&self, key: &[u8; 16], now_ms: u64) -> Option<OriginalPublish> {
        let entry = self.order.get(*self.by_key.get(key)?)?;
        // Expired entries are evicted only by the next `put`.
        (entry.time_ms.saturating_add(WINDOW_MS) >= now_ms).then_some(entry.original)
    }

    /// Records a publish. A message routed to several queues has several records, and the first one wins.
    pub(super) fn put(&mut self, dedup: &Dedup, lsn: Lsn, offset: Option<Offset>, time_ms: u64) {
        while let Some((number, first)) = self.order.at_or_after(0) {
            let is_old = first.time_ms.saturating_add(WINDOW_MS) < time_ms;
            if !is_old && (self.by_key.len() as u64) < KEYS_MAX {
                break;
            }
            let key = first.key;
            self.by_key.remove(&key);
            self.order.take(number);
        }
        let original = self.by_key.get(&dedup.key).and_then(|number| self.order.get_mut(*number));
        if let Some(DedupEntry { original, .. }) = original {
            // Prefer the topic record, which the cursor in the reply refers to.
            if let (None, Some(_)) = (original.offset, offset) {
                (original.offset, original.lsn) = (offset, lsn);
            }
            return;
        }
        self.restore(DedupEntry {
            key: dedup.key,
            original: OriginalPublish { content: dedup.content, lsn, offset },
            time_ms,
        });
    }

    /// Appends an entry without evicting others.
    pub(super) fn restore(&mut self, entry: DedupEntry) {
        let number = self.order.next();
        self.by_key.insert(entry.key, number);
        self.order.put(number, entry);
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        for_each_entry(&mut self.order, |_, entry| shift.apply(&mut entry.time_ms));
    }

    pub(crate) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Shares the entries with a snapshot.
    pub(super) fn freeze(&self) -> Pages<DedupEntry> {
        let Self { by_key: _, order } = self;
        order.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dedup(n: u8) -> Dedup {
        Dedup { key: [n; 16], content: n.into() }
    }

    #[test]
    fn key_expires_after_the_window() {
        let mut dedups = Dedups::default();
        dedups.put(&dedup(1), Lsn(1), None, 1000);
        dedups.put(&dedup(2), Lsn(2), None, 1001);
        assert!(dedups.get(&[1; 16], 1000 + WINDOW_MS).is_some());
        assert_eq!(dedups.get(&[1; 16], 1001 + WINDOW_MS), None);
        dedups.put(&dedup(3), Lsn(3), None, 1001 + WINDOW_MS);
        assert!(dedups.get(&[2; 16], 1001 + WINDOW_MS).is_some());
        assert_eq!(dedups.freeze().iter().count(), 2);
    }

    #[test]
    fn first_publish_wins_but_gains_a_topic_offset() {
        let mut dedups = Dedups::default();
        dedups.put(&dedup(1), Lsn(1), None, 5);
        dedups.put(&dedup(1), Lsn(2), Some(Offset(7)), 5);
        dedups.put(&dedup(1), Lsn(3), Some(Offset(8)), 5);
        let original = OriginalPublish { content: 1, lsn: Lsn(2), offset: Some(Offset(7)) };
        assert_eq!(dedups.get(&[1; 16], 5), Some(original));
    }
}
