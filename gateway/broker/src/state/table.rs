//! A paged table of objects by id, which also allocates the ids.
//!
//! Ids are allocated round-robin, which maximizes the time before one is reused. Each reuse is a new
//! generation, whose sequence numbers start at the next multiple of `GENERATION_STEP`. A stale reference
//! therefore never matches a message of the new object.

use std::sync::Arc;

/// Ids per page. The first change to a page after a snapshot copies this many pointers.
const PAGE: u32 = 256;
/// The size of the id space.
const IDS: u32 = super::GROUP_BIT;
/// The distance between the first sequence numbers of consecutive generations.
pub(super) const GENERATION_STEP: u64 = 1 << 40;

#[cfg(test)]
thread_local! {
    static ID_LIMIT: std::cell::Cell<u32> = const { std::cell::Cell::new(IDS) };
}

/// Shrinks the id space on this thread until the guard is dropped.
#[cfg(test)]
#[must_use]
pub(crate) fn limit_ids(count: u32) -> impl Drop {
    struct Guard;
    impl Drop for Guard {
        fn drop(&mut self) {
            ID_LIMIT.set(IDS);
        }
    }
    ID_LIMIT.set(count);
    Guard
}

#[cfg(not(test))]
fn ids() -> u32 {
    IDS
}

#[cfg(test)]
fn ids() -> u32 {
    ID_LIMIT.get()
}

/// Copy-on-write objects by id. Empty pages are freed.
#[derive(Debug, Clone)]
pub(crate) struct Table<T> {
    pages: Vec<Option<Arc<Page<T>>>>,
    /// The allocation counter, which also counts ids skipped because they were in use.
    allocated: u64,
}

#[derive(Debug, Clone)]
struct Page<T> {
    entries: Vec<Option<Arc<T>>>,
    count: u32,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { pages: Vec::new(), allocated: 0 }
    }
}

impl<T: Clone> Table<T> {
    pub(crate) fn get(&self, id: u32) -> Option<&T> {
        let page = self.pages.get((id / PAGE) as usize)?.as_ref()?;
        page.entries.get((id % PAGE) as usize)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        let page = Arc::make_mut(self.pages.get_mut((id / PAGE) as usize)?.as_mut()?);
        page.entries.get_mut((id % PAGE) as usize)?.as_mut().map(Arc::make_mut)
    }

    pub(crate) fn put(&mut self, id: u32, value: T) {
        let at = (id / PAGE) as usize;
        if self.pages.len() <= at {
            self.pages.resize_with(at + 1, || None);
        }
        let page = self.pages[at].get_or_insert_with(|| Arc::new(Page { entries: Vec::new(), count: 0 }));
        let page = Arc::make_mut(page);
        let at = (id % PAGE) as usize;
        if page.entries.len() <= at {
            page.entries.resize_with(at + 1, || None);
        }
        page.count += u32::from(page.entries[at].replace(Arc::new(value)).is_none());
        self.allocated = self.allocated.max(u64::from(id) + 1);
    }

    pub(crate) fn take(&mut self, id: u32) -> Option<Arc<T>> {
        let slot = self.pages.get_mut((id / PAGE) as usize)?;
        let page = Arc::make_mut(slot.as_mut()?);
        let removed = page.entries.get_mut((id % PAGE) as usize)?.take()?;
        page.count -= 1;
        if page.count == 0 {
            *slot = None;
        }
        Some(removed)
    }

    /// Iterates in id order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flatten().flat_map(|page| page.entries.iter().flatten()).map(|entry| &**entry)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Arc<T>> {
        self.pages.iter_mut().flatten().flat_map(|page| Arc::make_mut(page).entries.iter_mut().flatten())
    }

    /// Returns the first entry at or after `id`.
    pub(crate) fn at_or_after(&self, id: u32) -> Option<(u32, &T)> {
        let mut from = id % PAGE;
        for at in id / PAGE..u32::try_from(self.pages.len()).unwrap_or(u32::MAX) {
            if let Some(page) = &self.pages[at as usize] {
                let entries = page.entries.iter().enumerate().skip(from as usize);
                if let Some((n, entry)) = entries.flat_map(|(n, e)| e.as_ref().map(|e| (n, e))).next() {
                    return Some((at * PAGE + u32::try_from(n).unwrap_or(0), &**entry));
                }
            }
            from = 0;
        }
        None
    }

    /// Returns the next free id, if any.
    pub(crate) fn next(&self) -> Option<u32> {
        let count = u64::from(ids());
        let id = |number: u64| u32::try_from(number % count).unwrap_or(0);
        (self.allocated..self.allocated + count).map(id).find(|id| self.get(*id).is_none())
    }

    /// Marks `id` as allocated and returns the base sequence number of its generation.
    pub(crate) fn allocate(&mut self, id: u32) -> u64 {
        let count = u64::from(ids());
        let ahead = (u64::from(id) + count - self.allocated % count) % count;
        let number = self.allocated + ahead;
        self.allocated = number + 1;
        number / count * GENERATION_STEP
    }

    /// Returns the allocation counter.
    pub(crate) fn allocated(&self) -> u64 {
        self.allocated
    }

    /// Restores the allocation counter from a snapshot.
    pub(crate) fn restore_allocated(&mut self, allocated: u64) {
        self.allocated = self.allocated.max(allocated);
    }

    #[cfg(test)]
    fn pages(&self) -> usize {
        self.pages.iter().flatten().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_sequential_and_empty_pages_are_freed() {
        let mut table = Table::default();
        for n in 0..10_000 {
            let id = table.next().expect("free id");
            assert_eq!((id, table.allocate(id)), (n, 0));
            table.put(id, n);
            if n % 1000 != 999 {
                table.take(id);
            }
        }
        assert_eq!(
            table.iter().copied().collect::<Vec<_>>(),
            (0..10).map(|n| n * 1000 + 999).collect::<Vec<_>>()
        );
        assert_eq!(table.at_or_after(1000), Some((1999, &1999)));
        assert_eq!(table.at_or_after(9999), Some((9999, &9999)));
        assert_eq!(table.at_or_after(10_000), None);
        table.take(9999);
        assert_eq!(table.pages(), 9);
    }

    #[test]
    fn reused_ids_start_a_new_generation() {
        let _guard = limit_ids(4);
        let mut table = Table::default();
        for id in 0..4 {
            assert_eq!((table.next(), table.allocate(id)), (Some(id), 0));
            table.put(id, ());
        }
        assert_eq!(table.next(), None);
        table.take(2);
        assert_eq!((table.next(), table.allocate(2)), (Some(2), GENERATION_STEP));
        table.put(2, ());
        table.take(1);
        table.take(2);
        assert_eq!((table.next(), table.allocate(1)), (Some(1), 2 * GENERATION_STEP));
    }
}
