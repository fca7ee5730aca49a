//! A persistent hash map, for tables that are read through immutable snapshots.
//!
//! The map is a hash trie. Cloning copies one pointer. A change copies the nodes on the path to its key, and
//! only those that a clone still shares.

use std::borrow::Borrow;
use std::fmt;
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use foldhash::quality::RandomState;

/// The bits of the hash that each level consumes.
const BITS: u32 = 4;
const CHILDREN: usize = 1 << BITS;
/// The number of entries at which a leaf is split.
const LEAF_MAX: usize = 16;

#[derive(Clone)]
struct Entry<K, V> {
    hash: u64,
    key: K,
    value: V,
}

#[derive(Clone)]
enum Node<K, V> {
    Empty,
    Leaf(Arc<Vec<Entry<K, V>>>),
    Branch(Arc<[Node<K, V>; CHILDREN]>),
}

/// A hash map whose clones share their unchanged entries. Internal to the workspace.
#[derive(Clone)]
pub struct SharedMap<K, V> {
    root: Node<K, V>,
    len: usize,
    hasher: RandomState,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { root: Node::Empty, len: 0, hasher: RandomState::default() }
    }
}

impl<K, V> SharedMap<K, V> {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the map has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the entries in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.root.entries_unshared_with(&Node::Empty).map(|entry| (&entry.key, &entry.value))
    }

    /// Iterates over the keys in arbitrary order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in arbitrary order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Clone + Eq + Hash, V: Clone> SharedMap<K, V> {
    /// Looks up a key.
    pub fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let hash = self.hasher.hash_one(key);
        let mut node = &self.root;
        let mut rest = hash;
        while let Node::Branch(children) = node {
            node = &children[rest as usize % CHILDREN];
            rest >>= BITS;
        }
        let Node::Leaf(entries) = node else { return None };
        position(entries, hash, key).map(|at| &entries[at].value)
    }

    /// Returns whether the map has a key.
    pub fn contains_key<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Looks up a key for modification. A miss copies nothing.
    pub fn get_mut<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let hash = self.hasher.hash_one(key);
        let entries = self.root.leaf_mut(hash, 0);
        position(entries, hash, key).map(|at| &mut entries[at].value)
    }

    /// Returns the value for `key`, inserting the result of `make` if it is missing.
    pub fn entry(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let hash = self.hasher.hash_one(&key);
        let entries = self.root.leaf_mut(hash, 0);
        let at = position(entries, hash, &key).unwrap_or_else(|| {
            // Most leaves are small, so spare capacity would dominate their size.
            entries.reserve_exact(1);
            entries.push(Entry { hash, key, value: make() });
            self.len += 1;
            entries.len() - 1
        });
        &mut entries[at].value
    }

    /// Inserts a value and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(current) = self.get_mut(&key) {
            return Some(std::mem::replace(current, value));
        }
        self.entry(key, || value);
        None
    }

    /// Removes a key and returns its value.
    pub fn remove<Q: Eq + Hash + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.get(key)?;
        let hash = self.hasher.hash_one(key);
        let entries = self.root.leaf_mut(hash, 0);
        let removed = entries.swap_remove(position(entries, hash, key)?);
        self.len -= 1;
        if entries.is_empty() {
            self.root.prune(hash);
        }
        Some(removed.value)
    }

    /// Iterates over the keys whose value differs from that in `previous`, with the old and the new value.
    ///
    /// If one map descends from a clone of the other, this takes time in proportion to the changes.
    pub fn changes_since<'a>(
        &'a self,
        previous: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)>
    where
        V: PartialEq,
    {
        let removed = previous.root.entries_unshared_with(&self.root);
        let removed = removed.map(|old| (&old.key, Some(&old.value), self.get(&old.key)));
        let written = self.root.entries_unshared_with(&previous.root);
        let written = written.map(|new| (&new.key, previous.get(&new.key), Some(&new.value)));
        removed.filter(|(_, _, new)| new.is_none()).chain(written.filter(|(_, old, new)| old != new))
    }
}

fn position<K: Borrow<Q>, V, Q: Eq + ?Sized>(entries: &[Entry<K, V>], hash: u64, key: &Q) -> Option<usize> {
    entries.iter().position(|entry| entry.hash == hash && entry.key.borrow() == key)
}

impl<K, V> Node<K, V> {
    /// Iterates over the entries below this node, except for the subtrees that it shares with `other`.
    fn entries_unshared_with<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Entry<K, V>> {
        let mut pending = vec![(self, other)];
        let leaves = std::iter::from_fn(move || {
            loop {
                match pending.pop()? {
                    (Self::Empty, _) => {}
                    (Self::Leaf(ours), Self::Leaf(theirs)) if Arc::ptr_eq(ours, theirs) => {}
                    (Self::Leaf(entries), _) => return Some(entries.iter()),
                    (Self::Branch(ours), Self::Branch(theirs)) if Arc::ptr_eq(ours, theirs) => {}
                    (Self::Branch(ours), Self::Branch(theirs)) => pending.extend(ours.iter().zip(&**theirs)),
                    (Self::Branch(ours), other) => pending.extend(ours.iter().map(|child| (child, other))),
                }
            }
        });
        leaves.flatten()
    }
}

impl<K: Clone, V: Clone> Node<K, V> {
    /// Returns the unshared leaf for a hash, of which `shift` bits lead to this node. Splits a full leaf.
    fn leaf_mut(&mut self, hash: u64, shift: u32) -> &mut Vec<Entry<K, V>> {
        match self {
            Self::Empty => *self = Self::Leaf(Arc::default()),
            Self::Leaf(entries) if entries.len() >= LEAF_MAX && shift < u64::BITS => {
                let entries = std::mem::take(Arc::make_mut(entries));
                *self = Self::Branch(Arc::new(std::array::from_fn(|_| Self::Empty)));
                for entry in entries {
                    let leaf = self.leaf_mut(entry.hash, shift);
                    leaf.reserve_exact(1);
                    leaf.push(entry);
                }
            }
            Self::Leaf(entries) => return Arc::make_mut(entries),
            Self::Branch(children) => {
                let child = &mut Arc::make_mut(children)[(hash >> shift) as usize % CHILDREN];
                return child.leaf_mut(hash, shift + BITS);
            }
        }
        self.leaf_mut(hash, shift)
    }

    /// Drops the empty nodes on the path that the remaining bits of a hash select.
    fn prune(&mut self, rest: u64) {
        let is_empty = match self {
            Self::Empty => true,
            Self::Leaf(entries) => entries.is_empty(),
            Self::Branch(children) => {
                Arc::make_mut(children)[rest as usize % CHILDREN].prune(rest >> BITS);
                children.iter().all(|child| matches!(child, Self::Empty))
            }
        };
        if is_empty {
            *self = Self::Empty;
        }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Clone + Eq + Hash, V: Clone + PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.changes_since(other).next().is_none()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_map_and_preserves_snapshots(
            steps in proptest::collection::vec((0_u16..500, 0_u8..4, 0_u8..100), 0..1000),
        ) {
            let mut map = SharedMap::default();
            let mut model = BTreeMap::new();
            let mut snapshots = Vec::new();
            for (key, value, snapshot) in steps {
                match value {
                    0 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    _ => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                }
                prop_assert_eq!(map.len(), model.len());
                if snapshot == 0 {
                    snapshots.push((map.clone(), model.clone()));
                }
            }
            // A map with another hasher shares nothing, but has the same entries.
            snapshots.push((model.clone().into_iter().collect(), model.clone()));
            for (old, old_model) in snapshots {
                prop_assert_eq!(&old.iter().map(|(k, v)| (*k, *v)).collect::<BTreeMap<_, _>>(), &old_model);
                let keys: BTreeSet<_> = model.keys().chain(old_model.keys()).collect();
                let expected = keys.into_iter().map(|key| (key, old_model.get(key), model.get(key)));
                let mut changes: Vec<_> = map.changes_since(&old).collect();
                changes.sort();
                prop_assert_eq!(changes, expected.filter(|(_, old, new)| old != new).collect::<Vec<_>>());
            }
            model.keys().for_each(|key| _ = map.remove(key));
            prop_assert!(matches!(map.root, Node::Empty));
        }
    }

    #[test]
    fn a_change_copies_one_leaf_of_a_large_map() {
        let mut map: SharedMap<u32, u32> = (0..100_000).map(|i| (i, i)).collect();
        let before = map.clone();
        *map.get_mut(&77).unwrap() = 1;
        assert!(map.get_mut(&100_001).is_none());
        assert!((1..=LEAF_MAX).contains(&map.root.entries_unshared_with(&before.root).count()));
        assert_eq!((before.get(&77), map.get(&77)), (Some(&77), Some(&1)));
    }
}
