//! Counts the connections, channels and queues that come and go.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::lock::LockExt as _;
use crate::types::ids::ConnectionId;

/// How many connections, channels and queues a shard has opened and closed since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Churn {
    /// Connections opened, including the server's own. A client that logs in again on its socket counts once.
    pub connections_opened: u64,
    /// Connections closed.
    pub connections_closed: u64,
    /// Channels opened.
    pub channels_opened: u64,
    /// Channels closed, including those that ended with their connection.
    pub channels_closed: u64,
    /// Declarations of new and existing queues.
    pub queues_declared: u64,
    /// Queues created.
    pub queues_created: u64,
    /// Queues deleted.
    pub queues_deleted: u64,
}

/// The shard and the connections write the counts, and monitoring reads them.
#[derive(Default)]
pub(crate) struct ChurnCounter {
    counts: Mutex<Churn>,
    /// The open channels of each connection that has opened one.
    channels: Mutex<BTreeMap<ConnectionId, u64>>,
}

impl ChurnCounter {
    pub(crate) fn read(&self) -> Churn {
        *self.counts.locked()
    }

    pub(crate) fn count(&self, counter: fn(&mut Churn) -> &mut u64) {
        *counter(&mut self.counts.locked()) += 1;
    }

    pub(crate) fn open_channel(&self, connection: ConnectionId) {
        *self.channels.locked().entry(connection).or_default() += 1;
        self.count(|churn| &mut churn.channels_opened);
    }

    pub(crate) fn close_channel(&self, connection: ConnectionId) {
        if let Some(open @ 1..) = self.channels.locked().get_mut(&connection) {
            *open -= 1;
            self.count(|churn| &mut churn.channels_closed);
        }
    }

    /// Counts the channels that end with their connection.
    pub(crate) fn close_channels(&self, connection: ConnectionId) {
        let channels = self.channels.locked().remove(&connection).unwrap_or(0);
        self.counts.locked().channels_closed += channels;
    }
}
