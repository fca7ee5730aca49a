//! An allocation-free index for attribute lookup and duplicate detection.
//!
//! Each name sets one bit in a 64-bit filter. For each group of four bits, a hint stores the offset of the
//! first matching attribute, so lookups rarely scan.
//!
//! A filter collision among the first [`PAIRWISE`] attributes is resolved by direct comparison (at most 496
//! in total). Later collisions are deferred to avoid quadratic work on hostile input. For client input they
//! are resolved by sorting offsets in a 4 KiB stack table (about 10,000 comparisons at worst). For trusted
//! input, lookups simply assume that duplicates exist.
//!
//! An `area` is the encoded attributes of a frame, and offsets are relative to its start.

use crate::layout::RawAttribute;
use crate::limits::ATTRIBUTES_CEILING;

/// Number of leading attributes for which a collision is resolved immediately.
const PAIRWISE: u16 = 32;

/// Number of hints. Each covers four bits of the filter.
const HINTS: usize = 16;

/// The multiplier of `hash`, chosen by random search so that well-known names that occur together get
/// distinct hints.
const HASH_MULTIPLIER: u64 = 0xC55E_BBEB_998A_5C4F;

/// Marks an unused hint.
const NO_HINT: u16 = u16::MAX;

/// The lookup index of a frame's attribute names.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NameIndex {
    filter: u64,
    hints: [u16; HINTS],
    unique: bool,
}

impl NameIndex {
    /// Looks up `name` in the indexed `area`. For duplicates, the last wins.
    #[inline]
    pub(crate) fn find<'a>(&self, area: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
        let hash = hash(name);
        if self.filter & 1 << hash == 0 {
            return None;
        }
        let from = self.hints[hint_index(hash)].into();
        if self.unique { find_first(area, from, name) } else { find_last(area, from, name) }
    }

    /// Whether all names are known to be distinct.
    #[cfg(test)]
    fn unique(&self) -> bool {
        self.unique
    }
}

/// Builds a [`NameIndex`] incrementally.
#[derive(Debug)]
pub(crate) struct NameIndexBuilder {
    filter: u64,
    hints: [u16; HINTS],
    /// The latest attribute offset that fits in a hint.
    last_hint: u16,
    /// The number of names added.
    seen: u16,
    duplicate: bool,
    /// Whether a collision was left unresolved, so that duplicates may exist.
    deferred: bool,
}

impl NameIndexBuilder {
    #[inline]
    pub(crate) fn new() -> Self {
        let hints = [NO_HINT; HINTS];
        Self { filter: 0, hints, last_hint: 0, seen: 0, duplicate: false, deferred: false }
    }

    /// Adds a name, given the encoded attributes before it. Returns false if it is a known duplicate.
    #[inline(always)]
    pub(crate) fn add(&mut self, before: &[u8], name: &[u8]) -> bool {
        let hash = hash(name);
        // An offset beyond 64 KiB does not fit in a hint. Keep the last offset that did, because a lookup
        // that starts too early is still correct.
        if before.len() < usize::from(NO_HINT) {
            self.last_hint = before.len() as u16;
        }
        let hint = &mut self.hints[hint_index(hash)];
        if *hint == NO_HINT {
            *hint = self.last_hint;
        }
        let from = usize::from(*hint);
        let is_new = self.filter & 1 << hash == 0 || self.resolve_collision(before, from, name);
        self.filter |= 1 << hash;
        self.seen += 1;
        is_new
    }

    /// Handles a name whose filter bit is already set. Returns false if it is a known duplicate.
    #[inline(never)]
    fn resolve_collision(&mut self, before: &[u8], from: usize, name: &[u8]) -> bool {
        if self.seen >= PAIRWISE {
            self.deferred = true;
            return true;
        }
        let duplicate = find_first(before, from, name).is_some();
        self.duplicate |= duplicate;
        !duplicate
    }

    /// Returns the index without resolving deferred collisions.
    #[inline]
    pub(crate) fn finish(&self) -> NameIndex {
        let unique = !self.duplicate && !self.deferred;
        NameIndex { filter: self.filter, hints: self.hints, unique }
    }

    /// Returns the index after verifying that all names are distinct.
    ///
    /// # Errors
    /// Returns the offset of a duplicate in `area`.
    #[inline]
    pub(crate) fn finish_unique(&self, area: &[u8]) -> Result<NameIndex, usize> {
        if (self.deferred || self.duplicate)
            && let Some(offset) = find_duplicate(area)
        {
            return Err(offset);
        }
        Ok(NameIndex { unique: true, ..self.finish() })
    }
}

/// Returns the first value of `name` at or after offset `from`.
#[inline(always)]
fn find_first<'a>(area: &'a [u8], from: usize, name: &[u8]) -> Option<&'a [u8]> {
    let mut rest = area.get(from..)?;
    while let Some(attribute) = RawAttribute::split(rest) {
        if attribute.name == name {
            return Some(attribute.value);
        }
        rest = attribute.rest;
    }
    None
}

/// Returns the last value of `name` at or after offset `from`.
fn find_last<'a>(area: &'a [u8], from: usize, name: &[u8]) -> Option<&'a [u8]> {
    let mut rest = area.get(from..)?;
    let mut last = None;
    while let Some(attribute) = RawAttribute::split(rest) {
        if attribute.name == name {
            last = Some(attribute.value);
        }
        rest = attribute.rest;
    }
    last
}

/// Computes a 6-bit hash from the length and the first, middle and last bytes.
#[inline(always)]
fn hash(name: &[u8]) -> u32 {
    let (Some(&first), Some(&middle), Some(&last)) = (name.first(), name.get(name.len() / 2), name.last())
    else {
        return 0;
    };
    let key = u64::from(first) | u64::from(middle) << 8 | u64::from(last) << 16 | (name.len() as u64) << 24;
    (key.wrapping_mul(HASH_MULTIPLIER) >> 58) as u32
}

#[inline(always)]
fn hint_index(hash: u32) -> usize {
    hash as usize / 4 % HINTS
}

/// Returns the offset of a duplicate attribute. `area` holds at most `ATTRIBUTES_CEILING` attributes.
#[cold]
fn find_duplicate(area: &[u8]) -> Option<usize> {
    let mut offsets = [0u32; ATTRIBUTES_CEILING];
    let mut rest = area;
    let mut count = 0;
    for slot in &mut offsets {
        let Some(attribute) = RawAttribute::split(rest) else { break };
        *slot = u32::try_from(area.len() - rest.len()).ok()?;
        count += 1;
        rest = attribute.rest;
    }
    let offsets = offsets.get_mut(..count)?;
    let name_at = |offset: u32| {
        area.get(offset as usize..).and_then(RawAttribute::split).map_or(&[][..], |attribute| attribute.name)
    };
    offsets.sort_unstable_by(|&a, &b| name_at(a).cmp(name_at(b)));
    let neighbours = offsets.iter().zip(offsets.iter().skip(1));
    neighbours.map(|(&a, &b)| (a, b)).find(|&(a, b)| name_at(a) == name_at(b)).map(|(a, b)| a.max(b) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan<'a>(names: impl IntoIterator<Item = &'a str>) -> (NameIndexBuilder, Vec<u8>) {
        let mut scan = NameIndexBuilder::new();
        let mut area = Vec::new();
        for name in names {
            scan.add(&area, name.as_bytes());
            area.extend_from_slice(&u16::try_from(name.len()).unwrap().to_be_bytes());
            area.extend_from_slice(name.as_bytes());
            area.extend_from_slice(&[0; 4]);
        }
        (scan, area)
    }

    #[test]
    fn duplicates_are_detected_at_any_attribute_count() {
        for others in [1, 10, 31, 32, 100, 1022] {
            let names: Vec<String> = (0..others).map(|i| format!("name{i}")).collect();
            let (distinct, area) = scan(names.iter().map(String::as_str));
            assert!(distinct.finish_unique(&area).unwrap().unique(), "{others}");
            let (duplicated, area) = scan(names.iter().map(String::as_str).chain(["name0"]));
            assert!(!duplicated.finish().unique(), "{others}");
            let offset = duplicated.finish_unique(&area).unwrap_err();
            assert_eq!(RawAttribute::split(&area[offset..]).unwrap().name, b"name0", "{others}");
            assert_ne!(offset, 0);
        }
    }

    #[test]
    fn colliding_names_are_not_duplicates() {
        let names = ["a1b2c", "a2b1c", "a3b3c", "a4b4c"];
        let (scan, area) = scan(names);
        assert!(scan.finish().unique());
        assert!(names.iter().all(|name| scan.finish().find(&area, name.as_bytes()).is_some()));
    }

    #[test]
    fn well_known_names_have_distinct_hints() {
        use crate::names::{CONTEXT, FRAMEWORK};
        let event: Vec<&str> = CONTEXT.into_iter().chain(FRAMEWORK).collect();
        for names in [&event[..], &["sid", "replyTo", "model", "conv"], &["sid", "err", "etype", "meta"]] {
            let hints: std::collections::HashSet<usize> =
                names.iter().map(|name| hint_index(hash(name.as_bytes()))).collect();
            assert_eq!(hints.len(), names.len(), "{names:?}");
        }
    }

    #[test]
    fn lookup_has_no_false_negatives() {
        for length in [1, 700, 9_000] {
            let names: Vec<String> = (0..200).map(|i| format!("{i:0length$}")).collect();
            let (scan, area) = scan(names.iter().map(String::as_str));
            assert!(names.iter().all(|name| scan.finish().find(&area, name.as_bytes()).is_some()));
            assert_eq!(scan.finish().find(&area, b"200"), None);
            let index = scan.finish_unique(&area).unwrap();
            assert!(names.iter().all(|name| index.find(&area, name.as_bytes()).is_some()));
        }
    }
}
