//! The topics of one vhost in name order, for prefix searches and paging.
//!
//! Unlike a `BTreeMap`, the index can also find an entry by its rank.

use std::ops::Bound;

use crate::types::ids::TopicId;
use crate::types::name::Name;

/// The number of entries at which a leaf is split.
const LEAF_MAX: usize = 256;
/// The number of entries by which a leaf's buffer grows.
const LEAF_STEP: usize = 32;

/// The id is part of the key, because a repair can leave two topics with one name.
type Entry = (Name, TopicId);

/// A sorted list that is divided into non-empty leaves.
#[derive(Debug, Default)]
pub(super) struct NameIndex {
    leaves: Vec<Vec<Entry>>,
}

impl NameIndex {
    pub(super) fn insert(&mut self, entry: Entry) {
        let (index, at) = self.partition_point(&|other| *other < entry);
        let Some(leaf) = self.leaves.get_mut(index) else { return self.leaves.push(vec![entry]) };
        if leaf.len() == leaf.capacity() {
            leaf.reserve_exact(LEAF_STEP);
        }
        leaf.insert(at, entry);
        if leaf.len() >= LEAF_MAX {
            let upper = leaf.split_off(LEAF_MAX / 2);
            *leaf = leaf.to_vec();
            self.leaves.insert(index + 1, upper);
        }
    }

    pub(super) fn remove(&mut self, entry: &Entry) {
        let (index, at) = self.partition_point(&|other| other < entry);
        let Some(leaf) = self.leaves.get_mut(index).filter(|leaf| leaf.get(at) == Some(entry)) else {
            return;
        };
        leaf.remove(at);
        if leaf.is_empty() {
            self.leaves.remove(index);
        } else if leaf.len() < leaf.capacity() / 4 {
            leaf.shrink_to_fit();
        }
    }

    /// Iterates in name order, starting at `from`.
    pub(super) fn range<'a>(&'a self, from: Bound<&str>) -> impl Iterator<Item = TopicId> + use<'a> {
        let (index, at) = self.partition_point(&|(name, _)| match from {
            Bound::Included(first) => name.as_str() < first,
            Bound::Excluded(previous) => name.as_str() <= previous,
            Bound::Unbounded => false,
        });
        self.leaves[index..].iter().flatten().skip(at).map(|(_, id)| *id)
    }

    /// Returns the entry that has `rank` entries before it. This visits the leaves, but not their entries.
    pub(super) fn at(&self, mut rank: usize) -> Option<TopicId> {
        for leaf in &self.leaves {
            match leaf.get(rank) {
                Some((_, id)) => return Some(*id),
                None => rank -= leaf.len(),
            }
        }
        None
    }

    /// Returns the leaf and position of the first entry that fails `is_before`, or the end of the last leaf.
    fn partition_point(&self, is_before: &dyn Fn(&Entry) -> bool) -> (usize, usize) {
        let Some((_, others)) = self.leaves.split_last() else { return (0, 0) };
        let index = others.partition_point(|leaf| leaf.last().is_some_and(is_before));
        (index, self.leaves[index].partition_point(is_before))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn behaves_like_a_sorted_set() {
        let entry = |n: u32| (Name::new(&(n * 7919 % 3001).to_string()).unwrap(), TopicId(n));
        let mut index = NameIndex::default();
        let mut model = BTreeSet::new();
        let check = |index: &NameIndex, model: &BTreeSet<Entry>| {
            assert!(index.range(Bound::Unbounded).eq(model.iter().map(|(_, id)| *id)));
            for (rank, (name, id)) in model.iter().enumerate() {
                assert_eq!(index.at(rank), Some(*id));
                assert_eq!(index.range(Bound::Included(name.as_str())).next(), Some(*id));
                assert_eq!(index.range(Bound::Excluded(name.as_str())).next(), index.at(rank + 1));
            }
        };
        for n in 0..3000 {
            index.insert(entry(n));
            model.insert(entry(n));
        }
        check(&index, &model);
        for divisor in [2, 3, 1] {
            for n in (0..3000).step_by(divisor) {
                index.remove(&entry(n));
                model.remove(&entry(n));
            }
            check(&index, &model);
        }
        assert!(index.leaves.is_empty());
    }
}
