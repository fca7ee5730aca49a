//! A bounded set of recently inserted values.

use std::collections::{HashSet, VecDeque};

const CAPACITY: usize = 10_000;

/// A set that evicts its oldest value when it is full.
#[derive(Debug)]
pub(super) struct RecentSet<T> {
    order: VecDeque<T>,
    values: HashSet<T>,
}

impl<T> Default for RecentSet<T> {
    fn default() -> Self {
        Self { order: VecDeque::new(), values: HashSet::new() }
    }
}

impl<T: Clone + Eq + std::hash::Hash> RecentSet<T> {
    pub(super) fn insert(&mut self, value: T) {
        if self.values.insert(value.clone()) {
            self.order.push_back(value);
        }
        if self.order.len() > CAPACITY
            && let Some(oldest) = self.order.pop_front()
        {
            self.values.remove(&oldest);
        }
    }

    pub(super) fn contains(&self, value: &T) -> bool {
        self.values.contains(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_oldest_value() {
        let mut recent = RecentSet::default();
        (0..=CAPACITY).for_each(|value| recent.insert(value));
        recent.insert(CAPACITY);
        assert!(!recent.contains(&0));
        assert!(recent.contains(&1) && recent.contains(&CAPACITY));
    }
}
