//! Routes the keys of `amq.topic` to the queues of stored sessions.
//!
//! Their patterns are not bindings: clients cannot list or remove them, and they have their own limits.

use smallvec::SmallVec;

use super::editor::TopologyEditor;
use super::entries::{Destination, Entry};
use super::pattern::pattern_matches;
use super::route::Matches;
use super::targets::Targets;
use super::topology::{Topology, Vhost};
use crate::types::ids::QueueId;
use crate::types::job_message::JOB_REPLY_PREFIX;
use crate::types::reply_address::has_reply_prefix;

/// A key with this prefix is hidden from the patterns that start with a wildcard.
const HIDDEN_PREFIX: char = '$';

/// Returns whether the pattern of a session's subscription matches a key.
pub(crate) fn session_matches(pattern: &str, key: &str) -> bool {
    let is_hidden = key.starts_with(HIDDEN_PREFIX) && !pattern.starts_with(HIDDEN_PREFIX);
    !is_hidden && pattern_matches(pattern, key)
}

impl TopologyEditor {
    /// Routes a pattern to a session's queue. `order` must exceed that of every earlier call, and is odd if the
    /// pattern excludes the session's own messages.
    pub(crate) fn add_session_pattern(&mut self, vhost: &str, pattern: &str, queue: QueueId, order: u64) {
        if let Some(tables) = self.edit(vhost) {
            tables.sessions.bind(pattern, Entry { order, destination: Destination::Queue(queue) });
        }
    }

    pub(crate) fn remove_session_pattern(&mut self, vhost: &str, pattern: &str, order: u64) {
        if let Some(tables) = self.edit(vhost) {
            tables.sessions.unbind(pattern, order);
        }
    }
}

impl Topology {
    /// Returns the queues of the sessions that subscribe to a key.
    pub(crate) fn sessions(&self, vhost: &str, key: &str) -> SmallVec<[QueueId; 4]> {
        let mut targets = Targets::default();
        if self.vhosts.get(vhost).is_some_and(|tables| tables.route_to_sessions(key, &mut targets)) {
            targets.dedup();
        }
        targets.sessions
    }

    /// Returns whether a session receives its own messages with this key.
    pub(crate) fn echoes_to_session(&self, vhost: &str, key: &str, queue: QueueId) -> bool {
        let Some(tables) = self.vhosts.get(vhost) else { return false };
        let mut matches = Matches::default();
        tables.find_sessions(key, &mut matches);
        matches
            .entries
            .iter()
            .any(|entry| entry.destination == Destination::Queue(queue) && entry.order & 1 == 0)
    }

    /// Adds the sessions that wait for a reply under `key`. A pattern that starts with a wildcard does not
    /// count, because it would also catch the replies to every client that has gone.
    pub(crate) fn route_reply_to_sessions(&self, vhost: &str, key: &str, out: &mut Targets) {
        // A generated name belonged to a deleted queue, so no session may receive its replies.
        let is_generated =
            key.starts_with("amq.") || key.starts_with(JOB_REPLY_PREFIX) || has_reply_prefix(key);
        let Some(tables) = self.vhosts.get(vhost).filter(|_| !is_generated) else { return };
        let mut matches = Matches::default();
        tables.sessions.find_by_first_word(key, &mut matches);
        add_matches(&matches, out);
        out.dedup();
    }
}

impl Vhost {
    fn find_sessions<'t>(&'t self, key: &str, matches: &mut Matches<'t>) {
        if key.starts_with(HIDDEN_PREFIX) {
            self.sessions.find_by_first_word(key, matches);
        } else {
            self.sessions.find(key, matches);
        }
    }

    /// Adds the sessions whose patterns match `key`, and returns whether there are any.
    #[inline]
    pub(super) fn route_to_sessions(&self, key: &str, out: &mut Targets) -> bool {
        if self.sessions.is_empty() {
            return false;
        }
        let mut matches = Matches::default();
        self.find_sessions(key, &mut matches);
        add_matches(&matches, out);
        !matches.entries.is_empty()
    }
}

fn add_matches(matches: &Matches<'_>, out: &mut Targets) {
    out.comparisons += matches.comparisons;
    out.sessions.extend(matches.entries.iter().filter_map(|entry| match entry.destination {
        Destination::Queue(id) => Some(id),
        Destination::Watch(_) | Destination::Exchange(_) | Destination::Topic(_) => None,
    }));
}
