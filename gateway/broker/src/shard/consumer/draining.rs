//! Marks the connections that the server is about to close, and those whose node it has lost.

use std::sync::atomic::Ordering;

use super::Consumers;
use crate::shard::context::Context;
use crate::shard::ids::DETACHED;
use crate::types::ids::ConnectionId;

impl Consumers {
    pub(crate) fn stop_deliveries(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|_| id != DETACHED) {
            connection.is_stopped = true;
        }
    }

    pub(crate) fn is_stopped(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.is_stopped)
    }

    pub(crate) fn set_draining(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|_| id != DETACHED) {
            connection.is_draining = true;
        }
    }

    pub(crate) fn set_node_lost(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|_| id != DETACHED) {
            connection.is_node_lost = true;
        }
    }

    pub(crate) fn is_node_lost(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.is_node_lost)
    }

    pub(crate) fn is_draining(&self, id: ConnectionId) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.is_draining)
    }

    /// Returns whether the connection ends because this broker stops, or its client's node stops or fails.
    pub(crate) fn is_ended_by_server(&self, id: ConnectionId, ctx: &Context) -> bool {
        ctx.shared.stopping.load(Ordering::Acquire)
            || self
                .connections
                .get(&id)
                .is_some_and(|connection| connection.is_draining || connection.is_node_lost)
    }
}
