//! Queries that divide the state by vhost, for placing vhosts on shards.

use std::collections::BTreeSet;

use framegate_storage::{Generation, Lsn};

use super::{QueueState, State};
use crate::record::Record;
use crate::types::kv::ScopedKey;
use crate::types::name::Name;

/// The key-value namespace in which a migration records where it copied a vhost from.
const MIGRATION_NAMESPACE: &str = "framegate.migrate";
/// The prefix of the queues in which the broker keeps finished jobs and delayed messages.
pub(super) const BROKER_QUEUE_PREFIX: &str = "amq.framegate.";

impl State {
    /// Returns the vhosts that have messages, definitions or plugin state, in sorted order.
    pub(crate) fn stored_vhosts(&self) -> Vec<Name> {
        let mut vhosts = BTreeSet::new();
        vhosts.extend(self.queues().filter(|queue| !is_disposable(queue)).map(|queue| &queue.vhost));
        vhosts.extend(self.topic_vhosts());
        vhosts.extend(self.exchanges.keys().map(|(vhost, _)| vhost));
        vhosts.extend(self.bindings.iter().map(|(vhost, _)| vhost));
        vhosts.extend(self.schedules.iter().map(|((vhost, _), _)| vhost));
        let values = self.kv.iter().filter(|value| value.key.namespace != MIGRATION_NAMESPACE);
        vhosts.extend(values.map(|value| &value.key.vhost));
        vhosts.into_iter().cloned().collect()
    }

    /// Returns the vhosts that have a definition or a schedule, in sorted order.
    pub(crate) fn defined_vhosts(&self) -> Vec<Name> {
        let mut vhosts = BTreeSet::new();
        vhosts.extend(self.queues().map(|queue| &queue.vhost));
        vhosts.extend(self.topic_vhosts());
        vhosts.extend(self.exchanges.keys().map(|(vhost, _)| vhost));
        vhosts.extend(self.bindings.iter().map(|(vhost, _)| vhost));
        vhosts.extend(self.schedules.iter().map(|((vhost, _), _)| vhost));
        vhosts.into_iter().cloned().collect()
    }

    /// Returns the records that delete everything in `vhosts`. Jobs and consumer groups are deleted with
    /// their queue or topic.
    pub(crate) fn removal_records(&self, vhosts: &[Name]) -> Vec<Record> {
        let mut records = Vec::new();
        let bindings = self.bindings.iter().filter(|(vhost, _)| vhosts.contains(vhost));
        records.extend(bindings.cloned().map(|(vhost, binding)| Record::Unbind { vhost, binding }));
        let exchanges = self.exchanges.keys().filter(|(vhost, _)| vhosts.contains(vhost));
        records.extend(exchanges.cloned().map(|(vhost, name)| Record::DeleteExchange { vhost, name }));
        let queues = self.queues().filter(|queue| vhosts.contains(&queue.vhost));
        records.extend(queues.map(|queue| Record::DeleteQueue { id: queue.id }));
        let topics = self.topic_vhosts().filter(|vhost| vhosts.contains(vhost));
        let topics = topics.flat_map(|vhost| self.topics_in(vhost, "", None));
        records.extend(topics.map(|topic| Record::DeleteTopic { id: topic.id }));
        let schedules = self.schedules.iter().filter(|((vhost, _), _)| vhosts.contains(vhost));
        records.extend(schedules.map(|(key, _)| Record::DeleteSchedule { key: key.clone() }));
        let values = self.kv.iter().filter(|value| vhosts.contains(&value.key.vhost));
        records.extend(values.map(|value| Record::Delete { key: value.key.clone() }));
        records
    }

    /// Returns the key that marks a copy of `vhost` as taken from this state, whose log ends at `next`.
    pub(crate) fn copy_marker(&self, vhost: &Name, generation: Generation, next: Lsn) -> ScopedKey {
        // Copies share a generation, but each run has a random id.
        let run = self.feeds.restarts.last().map_or(generation, |run| run.id);
        let namespace = Name::from_static(MIGRATION_NAMESPACE);
        ScopedKey { vhost: vhost.clone(), namespace, key: format!("{run}/{next}").into() }
    }
}

/// Returns whether a queue is an empty one that the broker or a plugin recreates when it needs it.
fn is_disposable(queue: &QueueState) -> bool {
    queue.count == 0 && (queue.role.is_internal() || queue.spec.name.starts_with(BROKER_QUEUE_PREFIX))
}
