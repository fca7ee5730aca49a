//! The keys of `amq.topic` that a login may receive, in a form that is small and can be stored.

use std::collections::HashMap;
use std::sync::Arc;

use regex_lite::Regex;

use crate::access::name_pattern::NamePattern;
use crate::types::presence_key;

/// The number of filters that stay compiled.
const COMPILED_MAX: usize = 256;

/// The keys that a login may receive.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ReadFilter {
    /// A JSON list of lists of patterns. A key must match a pattern of every list.
    lists: Arc<str>,
    /// The filter without the public topics, if they make a difference.
    own: Option<Arc<ReadFilter>>,
}

impl ReadFilter {
    /// Returns the filter that allows every key.
    pub(crate) fn unrestricted() -> Self {
        Self { lists: "[]".into(), own: None }
    }

    pub(crate) fn from_json(lists: &serde_json::Value) -> Self {
        Self { lists: lists.to_string().into(), own: None }
    }

    /// Adds the filter of the login's own rights, which exclude the public topics.
    pub(crate) fn with_own(self, own: Option<Self>) -> Self {
        let own = own.filter(|own| own.lists != self.lists).map(Arc::new);
        Self { lists: self.lists, own }
    }

    pub(crate) fn own(&self) -> Option<&Self> {
        self.own.as_deref()
    }

    /// Returns the filter for shared subscriptions, which do not deliver public topics.
    pub(crate) fn for_groups(&self) -> &Self {
        self.own().unwrap_or(self)
    }

    /// Returns the patterns, without those of [`own`](Self::own).
    pub(crate) fn to_json(&self) -> serde_json::Value {
        serde_json::from_str(&self.lists).unwrap_or_default()
    }

    /// Returns the estimated memory, including the routing entry and the copy in the definition of the session's queue.
    pub(crate) fn memory_bytes(&self) -> u64 {
        128 + 2 * self.lists.len() as u64 + self.own().map_or(0, Self::memory_bytes)
    }
}

/// Evaluates filters, and caches their compiled patterns.
#[derive(Debug, Default)]
pub(crate) struct FilterCache {
    compiled: HashMap<Arc<str>, Vec<Vec<Option<NamePattern>>>>,
    #[cfg(test)]
    pub(crate) evaluations: u64,
}

impl FilterCache {
    /// Returns whether a filter allows any of `keys`. What cannot be compiled allows every key, because a filter
    /// only decides what counts as a route and what a full queue discards first. Each delivery is checked separately.
    pub(crate) fn allows(&mut self, filter: &ReadFilter, keys: &[impl AsRef<str>]) -> bool {
        #[cfg(test)]
        {
            self.evaluations += 1;
        }
        if self.compiled.len() >= COMPILED_MAX && !self.compiled.contains_key(&filter.lists) {
            self.compiled.clear();
        }
        let lists = self.compiled.entry(Arc::clone(&filter.lists)).or_insert_with(|| {
            let lists: Vec<Vec<String>> = serde_json::from_str(&filter.lists).unwrap_or_default();
            lists.iter().map(|list| list.iter().map(|text| compile(text)).collect()).collect()
        });
        keys.iter().any(|key| {
            let key = presence_key::topic_of(key.as_ref());
            let is_match = |pattern: &Option<NamePattern>| pattern.as_ref().is_none_or(|p| p.is_match(key));
            lists.iter().all(|list| list.iter().any(is_match))
        })
    }
}

/// Prefers `regex_lite`, which compiles much faster, unless flags or escapes could change the meaning.
fn compile(text: &str) -> Option<NamePattern> {
    let is_plain = text.split("(?").skip(1).all(|group| group.starts_with(':'))
        && [r"\b", r"\B", r"\<", r"\>", r"\v"].iter().all(|escape| !text.contains(escape));
    let lite = is_plain.then(|| Regex::new(text).ok()).flatten();
    lite.map(NamePattern::from).or_else(|| NamePattern::restore(text).ok())
}
