//! Checksums of the records that were read from a partition.
//!
//! An offset does not identify a record: after a truncation, or in a topic that was created again, it holds
//! another one. Comparing checksums shows up to which offset the engine's log is still the one that was read.
//!
//! After a truncation of more than 512 records, or of more than 64 after a restart, some surviving records are
//! delivered again. A change can go unnoticed at an offset that another gateway committed with `read = "shared"`.

use std::ops::Range;

use bytes::{Buf, BufMut};
use framegate_engine::Record;

/// How many of the latest records all have a mark, in memory and in storage. Older marks are thinned out.
const DENSE_MARKS: usize = 512;
const DENSE_MARKS_STORED: usize = 64;
const FORMAT_VERSION: u8 = 1;

/// The offset and checksum of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) offset: u64,
    checksum: u32,
}

impl Mark {
    /// Checksums are stored, so their algorithm belongs to the format.
    pub(crate) fn new(offset: u64, record: &Record) -> Self {
        // An engine may reorder the headers.
        let headers = record.headers.iter().map(|(name, value)| hash(hash(0, name.as_bytes()), value));
        let seed = headers.fold(record.timestamp_ms.unwrap_or(0), u64::wrapping_add);
        let parts = [&record.key, &record.value].map(|part| part.as_deref().unwrap_or_default());
        Self { offset, checksum: (parts.into_iter().fold(seed, hash) >> 32) as u32 }
    }
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let mix = |state: u64, word: u64| (state.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = bytes.as_chunks::<8>();
    let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.chain([rest, bytes.len() as u64]).fold(seed, mix)
}

/// A partition's next offset, and marks of the records below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct History {
    next: u64,
    /// Whether the partition's first offset was above zero. It returns to zero only in a new topic.
    was_trimmed: bool,
    /// In the order of their offsets.
    marks: Vec<Mark>,
}

impl History {
    pub(crate) fn starting_at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn marks(&self) -> &[Mark] {
        &self.marks
    }

    /// Adds the marks that follow the last one, and sets the next offset.
    pub(crate) fn extend(&mut self, marks: impl IntoIterator<Item = Mark>, next: u64) {
        let last = self.marks.last().map(|mark| mark.offset);
        self.marks.extend(marks.into_iter().filter(|mark| Some(mark.offset) > last));
        self.next = next;
        self.marks = thin(&self.marks, DENSE_MARKS).collect();
    }

    /// Moves the next offset, and forgets the marks from there on.
    pub(crate) fn move_to(&mut self, next: u64) {
        self.next = next;
        self.forget(next..u64::MAX);
    }

    pub(crate) fn forget(&mut self, offsets: Range<u64>) {
        self.marks.retain(|mark| !offsets.contains(&mark.offset));
    }

    /// Records the partition's first offset. Returns whether it has returned to zero.
    pub(crate) fn set_start(&mut self, start: u64) -> bool {
        self.forget(0..start);
        std::mem::replace(&mut self.was_trimmed, start > 0) && start == 0
    }

    /// Returns the version, `was_trimmed` and `next`, and then for each mark its distance from the previous one
    /// (LEB128) and its checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT_VERSION, self.was_trimmed.into()];
        bytes.put_u64(self.next);
        let mut previous = 0;
        for mark in thin(&self.marks, DENSE_MARKS_STORED) {
            let mut distance = mark.offset - std::mem::replace(&mut previous, mark.offset);
            while distance >= 0x80 {
                bytes.push(distance as u8 | 0x80);
                distance >>= 7;
            }
            bytes.push(distance as u8);
            bytes.put_u32(mark.checksum);
        }
        bytes
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        bytes.try_get_u8().ok().filter(|version| *version == FORMAT_VERSION)?;
        let was_trimmed = bytes.try_get_u8().ok()? != 0;
        let next = bytes.try_get_u64().ok()?;
        let mut marks = Vec::new();
        let mut offset = 0_u64;
        while !bytes.is_empty() {
            for shift in (0..64).step_by(7) {
                let byte = bytes.try_get_u8().ok()?;
                offset = offset.checked_add(u64::from(byte & 0x7f) << shift)?;
                if byte < 0x80 {
                    break;
                }
            }
            marks.push(Mark { offset, checksum: bytes.try_get_u32().ok()? });
        }
        Some(Self { next, was_trimmed, marks })
    }
}

/// Keeps the last `dense` marks. Of the others, it keeps the first in each aligned span of offsets, which is
/// at most a quarter of the distance to the last mark.
fn thin(marks: &[Mark], dense: usize) -> impl Iterator<Item = Mark> {
    let (older, latest) = marks.split_at(marks.len().saturating_sub(dense));
    let last = marks.last().map_or(0, |mark| mark.offset);
    let mut previous: Option<u64> = None;
    let sparse = older.iter().filter(move |mark| {
        let level = ((last - mark.offset) / 4).max(1).ilog2();
        previous.replace(mark.offset).is_none_or(|previous| previous >> level != mark.offset >> level)
    });
    sparse.chain(latest).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_history_stays_small_and_has_a_mark_near_every_offset() {
        let mut history = History::default();
        for first in (0..100_000).step_by(100) {
            history.extend((first..first + 100).map(|offset| Mark { offset, checksum: 7 }), first + 100);
        }
        let bytes = history.encode();
        assert!(bytes.len() < 800, "{} bytes", bytes.len());
        let stored = History::decode(&bytes).unwrap();
        assert_eq!((stored.next(), stored.marks()[0].offset), (100_000, 0));
        for pair in stored.marks().windows(2) {
            let gap = pair[1].offset - pair[0].offset;
            let lost = 100_000 - pair[1].offset;
            assert!(gap == 1 || (lost >= 64 && gap <= lost / 2), "{pair:?}");
        }
        assert_eq!(History::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn format_and_checksum_do_not_change() {
        let mut record =
            Record::new(Some("key".into()), vec![("a".into(), "b".into())], Some("nine bytes".into()));
        record.timestamp_ms = Some(1_700_000_000_000);
        let mut history = History::default();
        history.extend([Mark::new(300, &record)], 301);
        assert_eq!(history.encode(), b"\x01\0\0\0\0\0\0\0\x01\x2d\xac\x02\x66\xcd\xa5\xec");
    }
}
