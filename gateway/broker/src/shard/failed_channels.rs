//! The channels on which a publish has failed, and whose sessions have yet to close them.

use super::ids::{IdMap, IdSet};
use crate::types::connection::FailureScope;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::request::Answer;

impl FailureScope {
    fn is_ended_by(self, id: RequestId, answer: Answer, error: &BrokerError) -> bool {
        use BrokerError::{Conflict, Engine, Forbidden, NotFound, QueueFull, SchemaViolation, StorageFailed};
        match self {
            Self::Channel { .. } => {
                let is_nack = matches!(error, QueueFull { .. } | Engine { .. } | Conflict | StorageFailed);
                answer == Answer::Reply || !is_nack
            }
            Self::Connection { last_id, last_exempt_id } => match error {
                NotFound { .. } => false,
                Forbidden { .. } | SchemaViolation { .. } if id.0 <= last_exempt_id => false,
                _ => (1..=last_id).contains(&id.0),
            },
        }
    }

    fn channel_of(self, id: RequestId) -> u64 {
        match self {
            Self::Channel { mask } => id.0 & u64::from(mask),
            Self::Connection { .. } => 0,
        }
    }
}

#[derive(Default)]
pub(crate) struct FailedChannels {
    /// The connections that stop at a failed publish.
    scopes: IdMap<ConnectionId, FailureScope>,
    /// Usually empty, which makes the check of each request cheap.
    failed: IdSet<(ConnectionId, u64)>,
}

impl FailedChannels {
    pub(crate) fn add_connection(&mut self, connection: ConnectionId, scope: FailureScope) {
        self.scopes.insert(connection, scope);
    }

    pub(crate) fn remove_connection(&mut self, connection: ConnectionId) {
        if self.scopes.remove(&connection).is_some() && !self.failed.is_empty() {
            self.failed.retain(|key| key.0 != connection);
        }
    }

    /// Marks the channel of a failed request, if the failure ends it.
    pub(crate) fn on_failure(
        &mut self,
        connection: ConnectionId,
        id: RequestId,
        answer: Answer,
        error: &BrokerError,
    ) {
        if let Some(scope) = self.scopes.get(&connection)
            && scope.is_ended_by(id, answer, error)
        {
            self.failed.insert((connection, scope.channel_of(id)));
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
        Some((connection, self.scopes.get(&connection)?.channel_of(id)))
    }
}
