//! A trie of topic patterns, used for topic exchanges and live subscriptions.
//!
//! Matching advances a set of active nodes through the key, one word at a time. A `#` node stays active once
//! reached, because it accepts any further word. The cost is at most words times active nodes. Matching does
//! not recurse, and does not allocate while the set is small.

use std::sync::Arc;

use smallvec::SmallVec;

use super::entries::{Entries, Entry};
use super::pattern::words;
use super::route::Matches;
use super::seen::VisitedSet;
use crate::shared_map::SharedMap;
use crate::types::backlog::is_backlog;
use crate::types::name::Name;

/// A persistent trie. Cloning copies one pointer, and a change copies the nodes on its path.
#[derive(Debug, Clone, Default)]
pub(super) struct Trie {
    root: Arc<Node>,
}

#[derive(Debug, Clone, Default)]
struct Node {
    /// Patterns that end here.
    entries: Entries,
    /// The children for literal words.
    words: SharedMap<Name, Arc<Node>>,
    /// The child for `*`.
    star: Option<Arc<Node>>,
    /// The child for `#`. A `#` node never has one, because `#.#` is normalized to `#`.
    hash: Option<Arc<Node>>,
}

type Nodes<'t> = SmallVec<[&'t Node; 16]>;

impl Trie {
    pub(super) fn bind(&mut self, pattern: &str, entry: Entry) {
        let mut node = Arc::make_mut(&mut self.root);
        for word in normalized_words(pattern) {
            let child = match word {
                "*" => node.star.get_or_insert_default(),
                "#" => node.hash.get_or_insert_default(),
                // This cannot fail, because the word is part of a valid name.
                _ => node.words.entry(Name::new(word).unwrap_or_default(), Arc::default),
            };
            node = Arc::make_mut(child);
        }
        node.entries.push(entry);
    }

    pub(super) fn unbind(&mut self, pattern: &str, order: u64) {
        let segments: SmallVec<[&str; 16]> = normalized_words(pattern).collect();
        Arc::make_mut(&mut self.root).unbind(&segments, order);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.root.is_empty()
    }

    /// Adds each entry whose pattern matches `key` once, in arbitrary order.
    pub(super) fn find<'t>(&'t self, key: &str, matches: &mut Matches<'t>) {
        if !is_backlog(key) {
            Self::find_below(&self.root, words(key), matches);
        }
    }

    /// Adds every entry.
    pub(super) fn find_all<'t>(&'t self, matches: &mut Matches<'t>) {
        let mut pending = vec![&self.root];
        while let Some(node) = pending.pop() {
            matches.entries.extend(node.entries.iter());
            pending.extend(node.words.values().chain(&node.star).chain(&node.hash));
        }
    }

    /// Returns whether any pattern starts with this literal word.
    pub(super) fn has_first_word(&self, word: &str) -> bool {
        self.root.words.get(word).is_some()
    }

    /// Like `find`, without the patterns that start with a wildcard.
    pub(super) fn find_by_first_word<'t>(&'t self, key: &str, matches: &mut Matches<'t>) {
        let mut words = words(key);
        if let Some(node) = words.next().and_then(|first| self.root.words.get(first)) {
            Self::find_below(node, words, matches);
        }
    }

    fn find_below<'t, 'k>(root: &'t Node, words: impl Iterator<Item = &'k str>, matches: &mut Matches<'t>) {
        let mut active = Nodes::new();
        let mut next = Nodes::new();
        let mut hash_nodes = HashNodes::default();
        active.push(root);
        hash_nodes.enter(root);
        for word in words {
            // A `#` node reached by this word starts matching at the next word.
            let hash_node_count = hash_nodes.nodes.len();
            for node in active.drain(..) {
                node.step(word, &mut next, matches);
            }
            for node in &hash_nodes.nodes[..hash_node_count] {
                node.step(word, &mut next, matches);
            }
            for node in &next {
                hash_nodes.enter(node);
            }
            std::mem::swap(&mut active, &mut next);
            if active.is_empty() && hash_nodes.nodes.is_empty() {
                return;
            }
        }
        for node in active.iter().chain(&hash_nodes.nodes) {
            matches.entries.extend(node.entries.iter());
        }
    }
}

/// Splits a pattern into words, collapsing consecutive `#` wildcards.
fn normalized_words(pattern: &str) -> impl Iterator<Item = &str> {
    let mut after_hash = false;
    words(pattern).filter(move |word| {
        let repeated = after_hash && *word == "#";
        after_hash = *word == "#";
        !repeated
    })
}

/// The `#` nodes reached so far.
#[derive(Default)]
struct HashNodes<'t> {
    nodes: Nodes<'t>,
    seen: Option<VisitedSet>,
}

impl<'t> HashNodes<'t> {
    /// Activates the `#` child of a newly reached node, since `#` also matches zero words.
    fn enter(&mut self, node: &'t Node) {
        if let Some(hash) = node.hash.as_deref()
            && self.seen.get_or_insert_default().insert_ref(hash)
        {
            self.nodes.push(hash);
        }
    }
}

impl Node {
    fn step<'t>(&'t self, word: &str, next: &mut Nodes<'t>, matches: &mut Matches<'t>) {
        if !self.words.is_empty() {
            matches.comparisons += 1;
            next.extend(self.words.get(word).map(|child| &**child));
        }
        if let Some(star) = self.star.as_deref() {
            matches.comparisons += 1;
            next.push(star);
        }
    }

    /// Removes an entry and returns whether this node is now empty. Name length limits the recursion depth to
    /// 256.
    fn unbind(&mut self, segments: &[&str], order: u64) -> bool {
        match segments.split_first() {
            None => self.entries.remove(order),
            Some((&"*", rest)) => prune(&mut self.star, rest, order),
            Some((&"#", rest)) => prune(&mut self.hash, rest, order),
            Some((&word, rest)) => {
                if let Some(child) = self.words.get_mut(word)
                    && Arc::make_mut(child).unbind(rest, order)
                {
                    self.words.remove(word);
                }
            }
        }
        self.is_empty()
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.words.is_empty() && self.star.is_none() && self.hash.is_none()
    }
}

fn prune(child: &mut Option<Arc<Node>>, rest: &[&str], order: u64) {
    if let Some(node) = child
        && Arc::make_mut(node).unbind(rest, order)
    {
        *child = None;
    }
}
