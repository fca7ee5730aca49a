//! A densely numbered sequence stored in copy-on-write pages.
//!
//! The front advances past removed entries. Emptied pages in the middle release their memory, so one
//! long-lived entry does not pin the space of later ones. Pages that are skipped entirely are never created.
//! The first page grows from one entry, so a short sequence takes little memory wherever it starts.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::limits::PAGE_ENTRIES;

const SIZE: u64 = PAGE_ENTRIES as u64;

/// An entry type with a built-in vacant value, which avoids the overhead of `Option`.
pub(crate) trait Vacant: Clone {
    fn vacant() -> Self;
    fn is_vacant(&self) -> bool;
}

/// A page of entries. Unless it is the last page, its buffer is freed when it becomes empty.
#[derive(Debug)]
struct Page<T> {
    /// The first number that belongs to the page; a multiple of the page size.
    start: u64,
    /// The number of `entries[0]`. The page's earlier numbers are vacant.
    base: u64,
    entries: Vec<T>,
    /// The number of occupied entries.
    live: usize,
}

/// Keeps the capacity, so that copying on write does not change `Pages::capacity`.
impl<T: Clone> Clone for Page<T> {
    fn clone(&self) -> Self {
        let mut entries = Vec::with_capacity(self.entries.capacity());
        entries.extend_from_slice(&self.entries);
        Self { start: self.start, base: self.base, entries, live: self.live }
    }
}

impl<T> Page<T> {
    fn empty(start: u64) -> Arc<Self> {
        Arc::new(Self { start, base: start, entries: Vec::new(), live: 0 })
    }

    /// Returns the index of `number` in `entries`. It is out of range for a number below `base`.
    fn index(&self, number: u64) -> usize {
        number.wrapping_sub(self.base) as usize
    }
}

/// Returns the capacity to which a page grows: four steps for each doubling, like the allocator's size classes.
/// With many short sequences, such as one topic per user, doubling would leave up to half of the memory unused.
fn next_capacity(capacity: usize) -> usize {
    let step = if capacity < 16 { capacity } else { (1 << capacity.ilog2()) / 4 };
    capacity + step
}

/// An append-only sequence from which any entry can be removed.
#[derive(Debug, Clone)]
pub(crate) struct Pages<T> {
    pages: VecDeque<Arc<Page<T>>>,
    /// Number of the first entry of the first page; a multiple of the page size.
    first_page_start: u64,
    /// A lower bound on the occupied entries.
    first: u64,
    /// Number after the last entry.
    next: u64,
    /// The sum of the pages' capacities, in entries.
    capacity: usize,
}

impl<T: Vacant> Pages<T> {
    /// Creates an empty sequence whose first entry will have the number `first`.
    pub(crate) fn starting_at(first: u64) -> Self {
        Self {
            pages: VecDeque::new(),
            first_page_start: first / SIZE * SIZE,
            first,
            next: first,
            capacity: 0,
        }
    }

    /// Returns the number of the next entry.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Returns a lower bound on the occupied entries.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Appends an entry at `number`, leaving skipped numbers vacant. A number below `next` is ignored.
    pub(crate) fn put(&mut self, number: u64, entry: T) {
        if number < self.next {
            return;
        }
        if self.pages.is_empty() {
            self.first_page_start = number / SIZE * SIZE;
            self.first = number;
        }
        let mut reserved = 1;
        if self.is_past_last_page(number) {
            match self.pages.back_mut() {
                Some(last) if last.live == 0 => {
                    self.capacity -= last.entries.capacity();
                    *last = Page::empty(last.start);
                }
                // A long sequence will probably fill this page too.
                Some(last) => reserved = last.live,
                None => self.pages.reserve_exact(1),
            }
            self.pages.push_back(Page::empty(number / SIZE * SIZE));
        }
        let page = Arc::make_mut(self.pages.back_mut().expect("a page for the number was pushed"));
        if page.live == 0 {
            page.entries.clear();
            page.base = number;
        }
        let at = page.index(number);
        let capacity = page.entries.capacity();
        if at >= capacity {
            let grown = next_capacity(capacity).max(at + 1).max(reserved).min(page.index(page.start + SIZE));
            page.entries.reserve_exact(grown - page.entries.len());
            self.capacity += page.entries.capacity() - capacity;
        }
        page.entries.resize_with(at, T::vacant);
        page.live += usize::from(!entry.is_vacant());
        page.entries.push(entry);
        self.next = number + 1;
    }

    /// Advances `next` to at least `number`.
    pub(crate) fn skip_to(&mut self, number: u64) {
        let is_empty = self.first == self.next;
        self.next = self.next.max(number);
        if is_empty {
            self.first = self.next;
            if self.is_past_last_page(self.next) {
                self.clear();
            }
        }
    }

    /// Frees the space of the entries that were removed from the front, if that is most of their page.
    pub(crate) fn shrink(&mut self) {
        if self.first == self.next {
            self.clear();
            self.pages.shrink_to_fit();
        } else if let Some(page) = self.pages.front_mut() {
            let removed = (self.first.saturating_sub(page.base) as usize).min(page.entries.len());
            if removed > 0 && 2 * removed >= page.entries.len() {
                let base = page.base + removed as u64;
                let entries = page.entries[removed..].to_vec();
                self.capacity -= page.entries.capacity() - entries.capacity();
                *page = Arc::new(Page { start: page.start, base, entries, live: page.live });
            }
        }
    }

    fn clear(&mut self) {
        self.pages.clear();
        self.capacity = 0;
    }

    fn is_past_last_page(&self, number: u64) -> bool {
        self.pages.back().is_none_or(|last| last.start < number / SIZE * SIZE)
    }

    /// Returns the index of the page for `number`, or else that of the next page. Searches only after a gap.
    #[inline]
    fn find_page(&self, number: u64) -> Result<usize, usize> {
        let start = number / SIZE * SIZE;
        let index = (number.saturating_sub(self.first_page_start) / SIZE) as usize;
        if self.pages.get(index).is_some_and(|page| page.start == start) {
            return Ok(index);
        }
        self.pages.binary_search_by_key(&start, |page| page.start)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        let page = &self.pages[self.find_page(number).ok()?];
        page.entries.get(page.index(number)).filter(|e| !e.is_vacant())
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let index = self.find_page(number).ok()?;
        let page = Arc::make_mut(&mut self.pages[index]);
        let at = page.index(number);
        page.entries.get_mut(at).filter(|e| !e.is_vacant())
    }

    /// Removes an entry, advancing the front if it was the first.
    pub(crate) fn take(&mut self, number: u64) -> Option<T> {
        let at = self.find_page(number).ok()?;
        let is_last = at + 1 == self.pages.len();
        let page = Arc::make_mut(&mut self.pages[at]);
        let index = page.index(number);
        let removed = std::mem::replace(page.entries.get_mut(index).filter(|e| !e.is_vacant())?, T::vacant());
        page.live -= 1;
        if page.live == 0 && !is_last {
            self.capacity -= std::mem::take(&mut page.entries).capacity();
        }
        if number == self.first {
            self.advance();
        }
        Some(removed)
    }

    /// Removes the entries from `first` to just below `end`, and passes each to `removed`.
    pub(crate) fn take_range(&mut self, mut first: u64, end: u64, mut removed: impl FnMut(u64, T)) {
        while let Some((from, _)) = self.at_or_after(first).filter(|(number, _)| *number < end)
            && let Ok(at) = self.find_page(from)
        {
            let is_last = at + 1 == self.pages.len();
            let page = Arc::make_mut(&mut self.pages[at]);
            let index = page.index(from);
            for (entry, number) in page.entries[index..].iter_mut().zip(from..end) {
                if !entry.is_vacant() {
                    page.live -= 1;
                    removed(number, std::mem::replace(entry, T::vacant()));
                }
            }
            if page.live == 0 && !is_last {
                self.capacity -= std::mem::take(&mut page.entries).capacity();
            }
            if from == self.first {
                self.advance();
            }
            first = from + 1;
        }
    }

    /// Returns the first entry at or after `number`.
    pub(crate) fn at_or_after(&self, number: u64) -> Option<(u64, &T)> {
        let number = number.max(self.first);
        if number >= self.next {
            return None;
        }
        let (Ok(first_page) | Err(first_page)) = self.find_page(number);
        self.pages.range(first_page..).find_map(|page| {
            let from = number.saturating_sub(page.base) as usize;
            let index = from + page.entries.get(from..)?.iter().position(|e| !e.is_vacant())?;
            Some((page.base + index as u64, &page.entries[index]))
        })
    }

    /// Iterates over the entries from `first` upwards.
    pub(crate) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, &T)> {
        std::iter::successors(self.at_or_after(first), |(number, _)| self.at_or_after(number + 1))
    }

    /// Iterates over the entries below `end`, descending.
    pub(crate) fn iter_below(&self, end: u64) -> impl Iterator<Item = (u64, &T)> {
        let pages = self.pages.range(..self.pages.partition_point(|page| page.start < end)).rev();
        pages
            .flat_map(|page| {
                page.entries.iter().enumerate().rev().map(|(index, entry)| (page.base + index as u64, entry))
            })
            .filter(move |(number, entry)| *number < end && !entry.is_vacant())
    }

    /// Returns the memory used, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        // A page also has two reference counts and a pointer to it.
        let page_bytes = size_of::<Page<T>>() + 3 * size_of::<usize>();
        (self.capacity * size_of::<T>() + self.pages.len() * page_bytes) as u64
    }

    /// Iterates over the occupied entries in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.iter_from(self.first)
    }

    /// Moves `first` to the next occupied entry, and frees the pages before it.
    fn advance(&mut self) {
        self.first = self.at_or_after(self.first).map_or(self.next, |(number, _)| number);
        let start = self.first / SIZE * SIZE;
        while self.first_page_start < start
            && let Some(page) = self.pages.pop_front()
        {
            self.capacity -= page.entries.capacity();
            self.first_page_start = self.pages.front().map_or(start, |page| page.start);
        }
        // Keep an empty last page while later entries can still be appended to it.
        if self.first == self.next && self.next.is_multiple_of(SIZE) {
            self.clear();
            self.first_page_start = self.next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, PartialEq)]
    struct Cell(u64);
    impl Vacant for Cell {
        fn vacant() -> Self {
            Self(0)
        }
        fn is_vacant(&self) -> bool {
            self.0 == 0
        }
    }

    #[test]
    fn long_lived_entry_does_not_pin_later_pages() {
        let mut pages = Pages::starting_at(1);
        pages.put(1, Cell(1));
        for number in 2..100 * SIZE {
            pages.put(number, Cell(number));
            if number % 2 == 0 {
                assert_eq!(pages.take(number), Some(Cell(number)));
            } else if number > 3 {
                assert_eq!(pages.take(number - 2), Some(Cell(number - 2)));
            }
        }
        let stored = pages.pages.iter().filter(|page| page.entries.capacity() > 0).count();
        assert!(stored <= 2, "{stored} pages for two entries");
        assert_eq!(pages.iter().map(|(n, _)| n).collect::<Vec<_>>(), [1, 100 * SIZE - 1]);
        assert_eq!(pages.get(50 * SIZE), None);
        assert_eq!(pages.take(50 * SIZE), None);
        assert_eq!(pages.take(1), Some(Cell(1)));
        assert_eq!(pages.first(), 100 * SIZE - 1);
    }

    #[test]
    fn short_sequence_stays_small_as_it_advances() {
        let mut pages = Pages::starting_at(700);
        pages.put(700, Cell(700));
        for number in 701..3 * SIZE {
            assert_eq!(pages.capacity, 1, "before {number}");
            pages.put(number, Cell(number));
            assert_eq!(pages.take(number - 1), Some(Cell(number - 1)));
            pages.shrink();
        }
    }

    #[test]
    fn growing_sequence_leaves_at_most_a_fifth_of_its_page_unused() {
        let mut pages = Pages::starting_at(0);
        for count in 1..=SIZE {
            pages.put(count - 1, Cell(count));
            assert!(pages.capacity as u64 <= (count + count / 4).max(16), "{} for {count}", pages.capacity);
        }
    }

    #[test]
    fn gap_allocates_no_pages() {
        let mut pages = Pages::starting_at(1);
        let numbers = [1, 1 << 30, 1 << 60];
        for number in numbers {
            pages.put(number, Cell(number));
        }
        assert_eq!(pages.pages.len(), 3);
        assert_eq!(pages.iter().map(|(n, _)| n).collect::<Vec<_>>(), numbers);
        assert_eq!(pages.get(SIZE), None);
        for number in numbers {
            assert_eq!(pages.first(), number);
            assert_eq!(pages.take(number), Some(Cell(number)));
        }
    }

    proptest::proptest! {
        #[test]
        fn behaves_like_a_sorted_map(start in 1_u64..3000, steps in proptest::collection::vec((0_u8..12, 0_u64..1500), 1..400)) {
            let mut pages = Pages::starting_at(start);
            let mut model = std::collections::BTreeMap::new();
            for (op, n) in steps {
                let next = pages.next();
                match op {
                    0..=4 => {
                        pages.put(next, Cell(next));
                        model.insert(next, next);
                    }
                    5 => {
                        pages.put(next + n, Cell(next + n));
                        model.insert(next + n, next + n);
                    }
                    6 => pages.skip_to(next + n),
                    10 => pages.shrink(),
                    11 => {
                        let first = model.keys().nth(n as usize % 4).copied().unwrap_or(0);
                        let mut taken = Vec::new();
                        pages.take_range(first, first + n, |number, cell| taken.push((number, cell.0)));
                        assert_eq!(taken, model.extract_if(first..first + n, |_, _| true).collect::<Vec<_>>());
                    }
                    7 => {
                        let first = model.keys().next().copied().unwrap_or(0);
                        assert_eq!(pages.take(first).map(|c| c.0), model.remove(&first));
                    }
                    _ => {
                        let pick = model.keys().nth(n as usize % model.len().max(1)).copied().unwrap_or(n);
                        assert_eq!(pages.take(pick).map(|c| c.0), model.remove(&pick));
                    }
                }
                let actual: Vec<u64> = pages.iter().map(|(n, _)| n).collect();
                assert_eq!(actual, model.keys().copied().collect::<Vec<_>>());
                assert!(pages.first() <= pages.next());
                assert!(pages.iter_below(u64::MAX).map(|(n, cell)| (n, cell.0)).eq(model.clone().into_iter().rev()));
                assert_eq!(pages.capacity, pages.pages.iter().map(|page| page.entries.capacity()).sum::<usize>());
            }
        }
    }
}
