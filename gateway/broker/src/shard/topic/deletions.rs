//! Decides whether a running subscription has lost events to the deletion of a topic.
//!
//! The log's state has the last event of each deleted topic. This module adds when it was deleted, so that a
//! subscriber is told once, and only about deletions since it subscribed.

use framegate_storage::Lsn;

use crate::feed::{LossKey, LossTable, PageQuery};
use crate::shard::log::ShardLog;
use crate::state::TopicState;
use crate::topology::pattern_matches;
use crate::types::name::Name;

pub(super) struct Deletions {
    /// The LSN at which each deleted topic lost its last event.
    removed_at: LossTable<Lsn>,
    /// The highest of these.
    latest: Lsn,
}

impl Deletions {
    /// Dates all earlier deletions to now, because a mirror's subscriptions outlive the shard's owner.
    pub(super) fn new(log: &ShardLog) -> Self {
        let mut removed_at = LossTable::default();
        let latest = log.last_lsn();
        removed_at.raise(None, latest);
        Self { removed_at, latest }
    }

    /// Records a topic that the log is about to delete.
    pub(super) fn record(&mut self, topic: &TopicState, log: &ShardLog) {
        let at = if topic.count == 0 { topic.trimmed_at } else { Lsn(log.last_lsn().0 + 1) };
        if at > Lsn(0) {
            self.removed_at.raise(Some((topic.vhost.clone(), topic.spec.name.clone())), at);
            self.latest = self.latest.max(at);
        }
    }

    /// Returns whether a readable topic had events after the query's position, and was deleted since the
    /// subscriber's last report.
    pub(super) fn has_new_loss(
        &self,
        vhost: &Name,
        patterns: &[Name],
        query: &PageQuery,
        log: &ShardLog,
    ) -> bool {
        if query.last_events_at.is_some() || self.latest <= query.reported_to {
            return false;
        }
        let last_events = &log.logged().feeds.deleted;
        let mut authorizer = query.authorizer.as_deref().cloned();
        let mut is_subscribed = |key: &LossKey| {
            key.as_ref().is_none_or(|(topic_vhost, name)| {
                topic_vhost == vhost
                    && patterns.iter().any(|pattern| pattern_matches(pattern, name))
                    && authorizer.as_mut().is_none_or(|authorizer| authorizer.may_read(name))
            })
        };
        self.removed_at.iter().filter(|(_, at)| *at > query.reported_to).any(|(key, _)| match key {
            Some(_) => {
                last_events.get(key).or(last_events.get(&None)) > Some(query.after) && is_subscribed(key)
            }
            // The catch-all entry may stand for any deleted topic.
            None => last_events.iter().any(|(key, last)| last > query.after && is_subscribed(key)),
        })
    }
}
