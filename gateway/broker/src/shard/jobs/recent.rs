//! What happened lately, for who asks late: so many, and the oldest are forgotten first. Volatile.

use std::collections::{HashSet, VecDeque};
use std::hash::Hash;

/// How many are remembered.
const RECENT_MAX: usize = 10_000;

/// See the module.
#[derive(Debug)]
pub(super) struct Recent<T> {
    order: VecDeque<T>,
    known: HashSet<T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { order: VecDeque::new(), known: HashSet::new() }
    }
}

impl<T: Clone + Eq + Hash> Recent<T> {
    pub(super) fn add(&mut self, one: T) {
        if self.known.insert(one.clone()) {
            self.order.push_back(one);
        }
        if self.order.len() > RECENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }

    pub(super) fn has(&self, one: &T) -> bool {
        self.known.contains(one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_are_forgotten_first() {
        let mut recent = Recent::default();
        (0..=RECENT_MAX).for_each(|one| recent.add(one));
        recent.add(RECENT_MAX);
        assert!(!recent.has(&0));
        assert!(recent.has(&1) && recent.has(&RECENT_MAX));
    }
}
