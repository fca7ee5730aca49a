//! Reads the last hour of a vhost and its objects.

use framegate_broker::{Name, Query, Request};

use super::VhostAdmin;
use crate::history::HistoryTable;
use crate::rates::{Object, RateTable};
use crate::{Error, History, Role};

/// Each method returns the samples after `since_ms`, and needs [`Role::Monitor`].
///
/// A shard keeps the history of 256 objects: its busiest, its deepest, and those that were requested most
/// recently. The history of any other object begins with the first request for it.
impl VhostAdmin {
    /// Returns the vhost's totals and its traffic by protocol.
    pub fn history(&self, since_ms: u64) -> Result<History, Error> {
        self.caller.require(Role::Monitor)?;
        Ok(self.read_history(|table| table.of_vhost(self.name(), since_ms)))
    }

    /// Returns the history of a queue.
    pub async fn queue_history(&self, name: &Name, since_ms: u64) -> Result<History, Error> {
        let object = Object::Queue(self.name().clone(), name.clone());
        self.object_history(Query::Queue(name.clone()), &object, since_ms).await
    }

    /// Returns the history of a topic.
    pub async fn topic_history(&self, name: &Name, since_ms: u64) -> Result<History, Error> {
        let object = Object::Topic(self.name().clone(), name.clone());
        self.object_history(Query::Topic(name.clone()), &object, since_ms).await
    }

    /// Returns the history of a consumer group.
    pub async fn group_history(&self, topic: &Name, name: &Name, since_ms: u64) -> Result<History, Error> {
        let object = Object::Group(self.name().clone(), topic.clone(), name.clone());
        self.object_history(Query::Group { topic: topic.clone(), group: name.clone() }, &object, since_ms)
            .await
    }

    /// `lookup` fails if the object is missing or hidden.
    async fn object_history(&self, lookup: Query, object: &Object, since_ms: u64) -> Result<History, Error> {
        self.caller.require(Role::Monitor)?;
        self.client.call(Request::Query(lookup)).await?;
        Ok(self.read_history(|table| table.of_object(object, since_ms)))
    }

    fn read_history(&self, read: impl FnOnce(&HistoryTable) -> History) -> History {
        let state = self.caller.management().state();
        History { interval_ms: state.get::<RateTable>().latest().interval_ms(), ..read(&state.get()) }
    }
}
