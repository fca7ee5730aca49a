//! Routes the keys of `amq.topic` to the queues of stored sessions.
//!
//! Their patterns are not bindings: clients cannot list or remove them, and they have their own limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use smallvec::SmallVec;

use super::editor::TopologyEditor;
use super::entries::{Destination, Entry};
use super::pattern::pattern_matches;
use super::route::Matches;
use super::snapshot::{Topology, Vhost};
use super::targets::Targets;
use crate::lock::LockExt as _;
use crate::types::ids::QueueId;
use crate::types::job_message::JOB_REPLY_PREFIX;
use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;
use crate::types::reply_address::has_reply_prefix;
use crate::types::session::SessionSubscription;

/// A key with this prefix is hidden from the patterns that start with a wildcard.
const HIDDEN_PREFIX: char = '$';

/// The order number of a pattern is a multiple of this, plus its [flags](order_flags).
pub(crate) const ORDER_STEP: u64 = 4;
const NO_LOCAL: u64 = 1;
const LIVE_ONLY: u64 = 2;

/// Who receives the messages of a session's or a shared subscription's queue.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Audience {
    Session {
        /// What its last login may read, unless that is everything.
        filter: Option<ReadFilter>,
        /// Whether it is offline and has live-only patterns, which then collect nothing.
        skips_live_only: bool,
    },
    /// The queues of the sessions that share a subscription.
    Members(Arc<BTreeSet<QueueId>>),
}

/// Returns the options of a subscription that routing needs, as the low bits of an order number.
pub(crate) fn order_flags(options: u64) -> u64 {
    let flag = |option: u64, flag: u64| if options & option == 0 { 0 } else { flag };
    flag(SessionSubscription::NO_LOCAL, NO_LOCAL) | flag(SessionSubscription::LIVE_ONLY, LIVE_ONLY)
}

/// Returns whether the pattern of a session's subscription matches a key.
pub(crate) fn session_matches(pattern: &str, key: &str) -> bool {
    let is_hidden = key.starts_with(HIDDEN_PREFIX) && !pattern.starts_with(HIDDEN_PREFIX);
    !is_hidden && pattern_matches(pattern, key)
}

impl TopologyEditor {
    /// Routes a pattern to a session's queue. `order` must exceed that of every earlier call, and include the
    /// [flags](order_flags) of the subscription.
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

    /// Records which of the matching messages a session does not receive. `None` and `false` remove its entry.
    pub(crate) fn restrict_session(
        &mut self,
        vhost: &str,
        queue: QueueId,
        filter: Option<ReadFilter>,
        skips_live_only: bool,
    ) {
        let audience =
            (filter.is_some() || skips_live_only).then_some(Audience::Session { filter, skips_live_only });
        // Most connections change nothing, and so need no new snapshot.
        if self.current.vhosts.get(vhost).and_then(|tables| tables.audiences.get(&queue)) != audience.as_ref()
            && let Some(tables) = self.edit(vhost)
        {
            match audience {
                Some(audience) => tables.audiences.insert(queue, audience),
                None => tables.audiences.remove(&queue),
            };
        }
    }

    /// Adds the queue of a session to the members of a shared subscription's queue.
    pub(crate) fn add_shared_member(&mut self, vhost: &str, shared: QueueId, member: QueueId) {
        if let Some(tables) = self.edit(vhost)
            && let Audience::Members(members) =
                tables.audiences.entry(shared, || Audience::Members(Arc::default()))
        {
            Arc::make_mut(members).insert(member);
        }
    }

    pub(crate) fn remove_shared_member(&mut self, vhost: &str, shared: QueueId, member: QueueId) {
        let Some(tables) = self.edit(vhost) else { return };
        if let Some(Audience::Members(members)) = tables.audiences.get_mut(&shared) {
            Arc::make_mut(members).remove(&member);
            if members.is_empty() {
                tables.audiences.remove(&shared);
            }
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

    /// Returns whether a client can receive a message with these keys from any of the sessions' `queues`.
    pub(crate) fn has_session_receiver(&self, vhost: &str, keys: &[Name], queues: &[QueueId]) -> bool {
        self.vhosts.get(vhost).is_some_and(|tables| tables.has_session_receiver(keys, queues))
    }

    /// Returns whether a session receives its own messages with this key.
    pub(crate) fn echoes_to_session(&self, vhost: &str, key: &str, queue: QueueId) -> bool {
        let Some(tables) = self.vhosts.get(vhost) else { return false };
        let mut matches = Matches::default();
        tables.find_sessions(key, &mut matches);
        matches
            .entries
            .iter()
            .any(|entry| entry.destination == Destination::Queue(queue) && entry.order & NO_LOCAL == 0)
    }

    /// Returns whether the default exchange treats `key` as a topic. For a reply, a waiting session is enough.
    pub(crate) fn leads_to_topic(&self, vhost: &str, key: &str, is_reply: bool) -> bool {
        let has_sessions = || {
            let mut targets = Targets::default();
            self.route_reply_to_sessions(vhost, key, &mut targets);
            !targets.is_empty()
        };
        self.queue(vhost, key).is_none() && (self.topic(vhost, key).is_some() || (is_reply && has_sessions()))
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

    pub(super) fn has_session_receiver(&self, keys: &[Name], queues: &[QueueId]) -> bool {
        keys.iter().any(|key| {
            let mut matches = Matches::default();
            self.find_sessions(key, &mut matches);
            matches.entries.iter().any(|entry| match entry.destination {
                Destination::Queue(queue) => {
                    self.receives(queue, key, entry.order & LIVE_ONLY != 0) && queues.contains(&queue)
                }
                Destination::Watch(_) | Destination::Exchange(_) | Destination::Topic(_) => false,
            })
        })
    }

    fn receives(&self, queue: QueueId, key: &Name, is_live_only: bool) -> bool {
        match self.audiences.get(&queue) {
            None => true,
            Some(Audience::Members(members)) => {
                members.iter().any(|member| match self.audiences.get(member) {
                    Some(Audience::Session { filter: Some(filter), .. }) => {
                        self.filter_cache.locked().allows(filter.for_groups(), std::slice::from_ref(key))
                    }
                    _ => true,
                })
            }
            Some(Audience::Session { skips_live_only: true, .. }) if is_live_only => false,
            Some(Audience::Session { filter, .. }) => filter
                .as_ref()
                .is_none_or(|filter| self.filter_cache.locked().allows(filter, std::slice::from_ref(key))),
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
