//! Visits the topics that match a subscription's patterns, a bounded number at a time.
//!
//! Only names that start with a pattern's literal prefix are looked at.

use crate::feed::TopicAuthorizer;
use crate::state::{State, TopicState};
use crate::topology::pattern_matches;
use crate::types::name::Name;

/// The work of one call. A step is a look at a topic's name, or a comparison with a further pattern.
pub(crate) const STEPS_MAX: usize = 1024;
/// The steps that a permission check counts for.
const AUTHORIZE_STEPS: usize = 2;

#[cfg(test)]
thread_local! {
    /// The number of topics that this thread has looked at.
    pub(crate) static TOPICS_VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// A position among the readable topics that match a set of patterns.
pub(super) struct MatchingTopics {
    vhost: Name,
    /// Without duplicates, and those with wildcards first.
    patterns: Vec<Name>,
    wildcard_count: usize,
    authorizer: Option<TopicAuthorizer>,
    /// The current pattern, and the last name that was looked at for it.
    index: usize,
    after: Option<Name>,
}

impl MatchingTopics {
    pub(super) fn new(vhost: &Name, patterns: &[Name], authorizer: Option<TopicAuthorizer>) -> Self {
        let mut patterns = patterns.to_vec();
        patterns.sort();
        patterns.dedup();
        let (mut patterns, names): (Vec<_>, Vec<_>) =
            patterns.into_iter().partition(|pattern| pattern.contains(['*', '#']));
        let wildcard_count = patterns.len();
        patterns.extend(names);
        Self { vhost: vhost.clone(), patterns, wildcard_count, authorizer, index: 0, after: None }
    }

    /// Returns whether the subscriber may read the topic or routing key `name`.
    pub(super) fn may_read(&mut self, name: &Name) -> bool {
        self.authorizer.as_mut().is_none_or(|authorizer| authorizer.may_read(name))
    }

    /// Visits the next topics. Returns `true` once it has visited all, each of them once.
    pub(super) fn visit(&mut self, state: &State, visit: &mut dyn FnMut(&TopicState)) -> bool {
        let mut steps = 0;
        while let Some(pattern) = self.patterns.get(self.index) {
            let has_wildcard = self.index < self.wildcard_count;
            let prefix = pattern.split(['*', '#']).next().unwrap_or_default();
            // `a.#` also matches `a`, which precedes the names that start with `a.`.
            let name = if has_wildcard { prefix.strip_suffix('.') } else { Some(prefix) };
            let named = name.filter(|_| self.after.is_none()).and_then(|name| {
                state.topics_in(&self.vhost, name, None).next().filter(|topic| topic.spec.name == name)
            });
            let after = self.after.take();
            let prefixed = has_wildcard.then(|| state.topics_in(&self.vhost, prefix, after.as_ref()));
            let earlier = &self.patterns[..self.index.min(self.wildcard_count)];
            for topic in named.into_iter().chain(prefixed.into_iter().flatten()) {
                #[cfg(test)]
                TOPICS_VISITED.set(TOPICS_VISITED.get() + 1);
                let name = &topic.spec.name;
                steps += 1;
                if pattern_matches(pattern, name) {
                    steps += earlier.len() + self.authorizer.as_ref().map_or(0, |_| AUTHORIZE_STEPS);
                    if !earlier.iter().any(|pattern| pattern_matches(pattern, name))
                        && self.authorizer.as_mut().is_none_or(|authorizer| authorizer.may_read(name))
                    {
                        visit(topic);
                    }
                }
                if steps >= STEPS_MAX {
                    self.after = Some(name.clone());
                    return false;
                }
            }
            self.index += 1;
        }
        true
    }
}
