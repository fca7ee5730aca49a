//! Sorting for code off the message path.
//!
//! The standard library compiles its whole sorting algorithm again for every element type and comparison.
//! These methods share one copy, at the price of an indirect call per comparison and a list of indices.

use std::cmp::Ordering;

/// Stable sorts that generate little code. Internal to the workspace.
pub trait SharedSort<T> {
    /// Sorts like [`slice::sort_by`].
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering);

    /// Sorts like [`slice::sort_by_key`].
    fn shared_sort_by_key<K: Ord>(&mut self, key: impl Fn(&T) -> K) {
        self.shared_sort_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Sorts like [`slice::sort`].
    fn shared_sort(&mut self)
    where
        T: Ord,
    {
        self.shared_sort_by(T::cmp);
    }
}

impl<T> SharedSort<T> for [T] {
    fn shared_sort_by(&mut self, compare: impl Fn(&T, &T) -> Ordering) {
        let mut order = sorted_indices(self.len(), &|a, b| compare(&self[a], &self[b]));
        permute(&mut order, &mut |a, b| self.swap(a, b));
    }
}

/// Collects into a `BTreeMap` or `BTreeSet` without the sort that `collect` compiles. Internal to the workspace.
pub fn insert_all<T, C: Default + Extend<T>>(items: impl IntoIterator<Item = T>) -> C {
    let mut collection = C::default();
    collection.extend(items);
    collection
}

#[inline(never)]
fn sorted_indices(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|&a, &b| compare(a, b));
    order
}

/// Moves the element at `order[i]` to `i`, one cycle of the permutation at a time.
#[inline(never)]
fn permute(order: &mut [usize], swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut at = start;
        while order[at] != start {
            let source = std::mem::replace(&mut order[at], at);
            swap(at, source);
            at = source;
        }
        order[at] = at;
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    #[test]
    fn order_equals_that_of_the_standard_stable_sort() {
        let mut random = SmallRng::seed_from_u64(1);
        for len in 0..200 {
            let mut actual: Vec<(u8, usize)> = (0..len).map(|i| (random.random_range(0..20), i)).collect();
            let mut expected = actual.clone();
            actual.shared_sort_by_key(|(key, _)| *key);
            expected.sort_by_key(|(key, _)| *key);
            assert_eq!(actual, expected);
        }
    }
}
