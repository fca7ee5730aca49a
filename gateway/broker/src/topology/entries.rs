//! The destinations of one key, pattern or header criterion, in binding order.
//!
//! Long lists are paged and copy-on-write, so a change to a large fanout copies only one page.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::types::ids::{QueueId, TopicId, WatchId};
use crate::types::name::Name;

/// The number of entries above which the list is paged.
const INLINE_MAX: usize = 16;
/// Entries per page.
const PAGE: usize = 256;

/// The resolved target of a binding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Destination {
    /// A queue.
    Queue(QueueId),
    /// An exchange of the same vhost.
    Exchange(Name),
    /// A topic.
    Topic(TopicId),
    /// A set of patterns with live subscriptions.
    Watch(WatchId),
}

/// A binding in a routing table. `order` is unique within the exchange and increases in creation order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) order: u64,
    pub(super) destination: Destination,
}

impl AsRef<Entry> for Entry {
    fn as_ref(&self) -> &Entry {
        self
    }
}

/// Entries by ascending order. `T` adds what a type of exchange needs to know about each binding.
#[derive(Debug, Clone)]
pub(super) enum Entries<T = Entry> {
    Inline(SmallVec<[T; 1]>),
    Pages(Vec<Arc<Vec<T>>>),
}

impl<T> Default for Entries<T> {
    fn default() -> Self {
        Self::Inline(SmallVec::new())
    }
}

impl<T: AsRef<Entry> + Clone> Entries<T> {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Inline(inline) => inline.len(),
            Self::Pages(pages) => pages.iter().map(|page| page.len()).sum(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match self {
            Self::Inline(inline) => inline.is_empty(),
            Self::Pages(pages) => pages.is_empty(),
        }
    }

    /// Appends an entry, which must have the highest order number.
    pub(super) fn push(&mut self, entry: T) {
        match self {
            Self::Inline(inline) if inline.len() < INLINE_MAX => inline.push(entry),
            Self::Inline(inline) => {
                let mut page = std::mem::take(inline).into_vec();
                page.push(entry);
                *self = Self::Pages(vec![Arc::new(page)]);
            }
            Self::Pages(pages) => match pages.last_mut() {
                Some(last) if last.len() < PAGE => Arc::make_mut(last).push(entry),
                _ => pages.push(Arc::new(vec![entry])),
            },
        }
    }

    /// Removes the entry with this order number, if any.
    pub(super) fn remove(&mut self, order: u64) {
        match self {
            Self::Inline(inline) => inline.retain(|entry| entry.as_ref().order != order),
            Self::Pages(pages) => {
                let after = pages
                    .partition_point(|page| page.first().is_some_and(|first| first.as_ref().order <= order));
                let Some(at) = after.checked_sub(1) else { return };
                if let Ok(index) = pages[at].binary_search_by_key(&order, |entry| entry.as_ref().order) {
                    Arc::make_mut(&mut pages[at]).remove(index);
                }
                if pages[at].is_empty() {
                    pages.remove(at);
                }
            }
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        let (inline, pages) = match self {
            Self::Inline(inline) => (inline.as_slice(), &[][..]),
            Self::Pages(pages) => (&[][..], pages.as_slice()),
        };
        inline.iter().chain(pages.iter().flat_map(|page| page.iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_preserves_order_and_snapshots_across_pages() {
        let mut entries = Entries::default();
        for order in 0..1000 {
            entries.push(Entry { order, destination: Destination::Queue(QueueId(order as u32)) });
        }
        let snapshot = entries.clone();
        for order in (0..1000).filter(|order| order % 3 != 0) {
            entries.remove(order);
        }
        entries.remove(5000);
        assert!(entries.iter().map(|e| e.order).eq((0..1000).step_by(3)));
        assert!(snapshot.iter().map(|e| e.order).eq(0..1000));
        for order in 0..1000 {
            entries.remove(order);
        }
        assert!(entries.is_empty());
    }
}
