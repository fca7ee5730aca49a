//! The channels on which a publish has failed, and whose sessions have yet to close them.

use super::ids::{IdMap, IdSet};
use crate::types::ids::{ConnectionId, RequestId};

#[derive(Default)]
pub(crate) struct FailedChannels {
    /// The connections that stop at a failed publish, each with the bits of its request ids that name a channel.
    masks: IdMap<ConnectionId, u32>,
    /// Usually empty, which makes the check of each request cheap.
    failed: IdSet<(ConnectionId, u64)>,
}

impl FailedChannels {
    pub(crate) fn add_connection(&mut self, connection: ConnectionId, channel_mask: u32) {
        self.masks.insert(connection, channel_mask);
    }

    pub(crate) fn remove_connection(&mut self, connection: ConnectionId) {
        if self.masks.remove(&connection).is_some() && !self.failed.is_empty() {
            self.failed.retain(|key| key.0 != connection);
        }
    }

    /// Marks the channel of a request, if its connection stops at a failed publish.
    pub(crate) fn insert(&mut self, connection: ConnectionId, id: RequestId) {
        if let Some(key) = self.key(connection, id) {
            self.failed.insert(key);
        }
    }

    pub(crate) fn remove(&mut self, connection: ConnectionId, channel: u32) {
        self.failed.remove(&(connection, channel.into()));
    }

    /// Returns whether a request belongs to a failed channel.
    #[inline]
    pub(crate) fn contains(&self, connection: ConnectionId, id: RequestId) -> bool {
        !self.failed.is_empty() && self.key(connection, id).is_some_and(|key| self.failed.contains(&key))
    }

    fn key(&self, connection: ConnectionId, id: RequestId) -> Option<(ConnectionId, u64)> {
        Some((connection, id.0 & u64::from(*self.masks.get(&connection)?)))
    }
}
