//! A compact map of short byte strings, stored contiguously in copy-on-write pages of 64 entries.
//!
//! ```text
//! page = entry 0, entry 1, ... entry 63, without gaps
//! ends[n] is the offset at which entry n ends. An empty entry is absent.
//! ```
//! Queues remove their oldest entry first. That only advances the page's `start`, and moves no bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

const ENTRIES: usize = 64;
const SIZE: u64 = ENTRIES as u64;
/// Longer values are allocated separately, so that they are not moved when a neighbour changes. A full page
/// of this length still has 16-bit offsets.
const SHORT_MAX: usize = 1000;

/// The growth of a page's buffer, once it has this size. A smaller one doubles.
const STEP: usize = 256;

#[derive(Debug, Clone)]
struct Page {
    /// The offset at which entry 0 begins.
    start: u16,
    ends: [u16; ENTRIES],
    bytes: Vec<u8>,
    /// Long values by their index in the page.
    long: BTreeMap<u8, Arc<[u8]>>,
}

impl Page {
    const EMPTY: Self = Self { start: 0, ends: [0; ENTRIES], bytes: Vec::new(), long: BTreeMap::new() };

    fn begin(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(self.start, |before| self.ends[before]).into()
    }

    fn get(&self, at: usize) -> Option<&[u8]> {
        let short =
            self.bytes.get(self.begin(at)..usize::from(self.ends[at])).filter(|bytes| !bytes.is_empty());
        short.or_else(|| self.long.get(&(at as u8)).map(|bytes| &**bytes))
    }

    fn set(&mut self, at: usize, bytes: &[u8]) {
        let is_long = bytes.len() > SHORT_MAX;
        match is_long {
            true => self.long.insert(at as u8, Arc::from(bytes)),
            false => self.long.remove(&(at as u8)),
        };
        let short = if is_long { &[] } else { bytes };
        if short.is_empty() && self.begin(at) == usize::from(self.start) {
            self.start = self.ends[at];
            return self.ends[..at].fill(self.start);
        }
        if self.start > 0 {
            let start = std::mem::take(&mut self.start);
            self.bytes.drain(..usize::from(start));
            self.ends.iter_mut().for_each(|end| *end -= start);
        }
        let begin = self.begin(at);
        let end = usize::from(self.ends[at]);
        let old_len = end - begin;
        let new_len = short.len();
        let len = self.bytes.len();
        if self.bytes.capacity() < len - old_len + new_len {
            self.bytes.reserve_exact((new_len - old_len).max(len.min(STEP)));
        }
        if begin == len {
            self.bytes.extend_from_slice(short);
        } else {
            self.bytes.resize(len.max(len - old_len + new_len), 0);
            self.bytes.copy_within(end..len, begin + new_len);
            self.bytes.truncate(len - old_len + new_len);
            self.bytes[begin..begin + new_len].copy_from_slice(short);
        }
        // The resulting offsets are at most `ENTRIES * SHORT_MAX`, so wrapping arithmetic is exact.
        let delta = (new_len as u16).wrapping_sub(old_len as u16);
        self.ends[at..].iter_mut().for_each(|end| *end = end.wrapping_add(delta));
    }

    fn is_empty(&self) -> bool {
        self.bytes.len() == usize::from(self.start) && self.long.is_empty()
    }

    fn stored_bytes(&self) -> u64 {
        // The page itself, its reference counts and its share of the map.
        const OVERHEAD: usize = size_of::<Page>() + 40;
        // A long value has about 40 bytes of overhead, for its reference counts and its map entry.
        let long: usize = self.long.values().map(|bytes| bytes.len() + 40).sum();
        (OVERHEAD + self.bytes.capacity() + long) as u64
    }

    fn iter_from(&self, first: usize) -> impl Iterator<Item = (usize, &[u8])> {
        (first..ENTRIES).filter_map(|at| Some((at, self.get(at)?)))
    }
}

/// A sparse map from numbers to non-empty byte strings. Empty pages are freed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Packed {
    pages: BTreeMap<u64, Arc<Page>>,
    /// The memory of the pages.
    bytes: u64,
}

fn slot(number: u64) -> usize {
    (number % SIZE) as usize
}

impl Packed {
    /// Inserts or replaces a value, which must not be empty.
    pub(crate) fn put(&mut self, number: u64, bytes: &[u8]) {
        debug_assert!(!bytes.is_empty(), "an empty value cannot be stored");
        let page = self.pages.entry(number / SIZE).or_insert_with(|| {
            let page = Arc::new(Page::EMPTY);
            self.bytes += page.stored_bytes();
            page
        });
        self.bytes -= page.stored_bytes();
        Arc::make_mut(page).set(slot(number), bytes);
        self.bytes += page.stored_bytes();
    }

    pub(crate) fn get(&self, number: u64) -> Option<&[u8]> {
        self.pages.get(&(number / SIZE))?.get(slot(number))
    }

    pub(crate) fn remove(&mut self, number: u64) {
        if self.get(number).is_none() {
            return;
        }
        let at = number / SIZE;
        let Some(page) = self.pages.get_mut(&at) else { return };
        self.bytes -= page.stored_bytes();
        let page = Arc::make_mut(page);
        page.set(slot(number), &[]);
        if page.is_empty() {
            self.pages.remove(&at);
        } else {
            self.bytes += page.stored_bytes();
        }
    }

    /// Removes all entries below `first`.
    pub(crate) fn remove_below(&mut self, first: u64) {
        while let Some(page) = self.pages.first_entry().filter(|page| *page.key() < first / SIZE) {
            self.bytes -= page.remove().stored_bytes();
        }
        for number in first / SIZE * SIZE..first {
            self.remove(number);
        }
    }

    /// Returns the first entry at or after `number`.
    pub(crate) fn at_or_after(&self, number: u64) -> Option<(u64, &[u8])> {
        self.iter_from(number).next()
    }

    /// Iterates in ascending order from `first`.
    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, &[u8])> {
        self.pages.range(first / SIZE..).flat_map(move |(at, page)| {
            let start = if *at == first / SIZE { slot(first) } else { 0 };
            page.iter_from(start).map(move |(n, bytes)| (at * SIZE + n as u64, bytes))
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.iter_from(0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns the memory used, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(number: u64, len: usize) -> Vec<u8> {
        (0..len).map(|n| (number as usize + n) as u8).collect()
    }

    proptest::proptest! {
        #[test]
        fn behaves_like_a_sorted_map(
            steps in proptest::collection::vec((0_u8..9, 0_u64..400, 1_usize..1200), 1..300)
        ) {
            let mut packed = Packed::default();
            let mut model = BTreeMap::new();
            let mut frozen = None;
            for (op, number, len) in steps {
                match op {
                    0..=4 => {
                        packed.put(number, &content(number, len));
                        model.insert(number, content(number, len));
                    }
                    5 | 6 => {
                        packed.remove(number);
                        model.remove(&number);
                    }
                    7 => frozen = Some((packed.clone(), model.clone())),
                    _ => {
                        packed.remove_below(number / 4);
                        model = model.split_off(&(number / 4));
                    }
                }
                let after = model.range(number..).next().map(|(n, bytes)| (*n, &**bytes));
                assert_eq!(packed.at_or_after(number), after);
                assert_eq!(packed.get(number), model.get(&number).map(|bytes| &**bytes));
                assert_eq!(packed.is_empty(), model.is_empty());
                assert_eq!(packed.bytes, packed.pages.values().map(|page| page.stored_bytes()).sum::<u64>());
            }
            for (packed, model) in frozen.into_iter().chain([(packed, model)]) {
                let actual: Vec<_> = packed.iter().map(|(n, bytes)| (n, bytes.to_vec())).collect();
                assert_eq!(actual, model.into_iter().collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn full_page_of_maximum_inline_values_fits() {
        let mut packed = Packed::default();
        for number in 0..SIZE {
            packed.put(number, &content(number, SHORT_MAX));
        }
        for number in 0..SIZE {
            assert_eq!(packed.get(number), Some(&*content(number, SHORT_MAX)));
        }
        let bytes = packed.stored_bytes();
        assert!(bytes < SIZE * (SHORT_MAX as u64 + 8), "{bytes} bytes");
    }
}
