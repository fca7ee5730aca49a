//! The backlogs of shared subscriptions that are withheld from members which do not acknowledge.

use crate::types::ids::{ConnectionId, ConsumerId, QueueId};

/// The messages that a group's queue held when a member began to receive.
#[derive(Clone, Copy)]
pub(crate) struct Backlog {
    pub(crate) queue: QueueId,
    pub(crate) connection: ConnectionId,
    /// The position after its last persistent message.
    pub(crate) end: u64,
    /// The member's consumer, once a message has been hidden from it.
    pub(crate) hidden_from: Option<ConsumerId>,
}

/// Sorted by queue and connection.
#[derive(Default)]
pub(crate) struct Backlogs(Vec<Backlog>);

impl Backlogs {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn position(&self, queue: QueueId, connection: ConnectionId) -> Result<usize, usize> {
        self.0.binary_search_by(|other| (other.queue, other.connection).cmp(&(queue, connection)))
    }

    pub(crate) fn get_mut(&mut self, queue: QueueId, connection: ConnectionId) -> Option<&mut Backlog> {
        let index = self.position(queue, connection).ok()?;
        self.0.get_mut(index)
    }

    pub(crate) fn of_group(&mut self, queue: QueueId) -> impl Iterator<Item = &mut Backlog> {
        let (Ok(first) | Err(first)) = self.position(queue, ConnectionId::default());
        self.0[first..].iter_mut().take_while(move |backlog| backlog.queue == queue)
    }

    /// Returns the first backlog of a group, or that of one connection.
    pub(crate) fn find(&self, queue: QueueId, connection: Option<ConnectionId>) -> Option<Backlog> {
        let (Ok(index) | Err(index)) = self.position(queue, connection.unwrap_or_default());
        let found = *self.0.get(index)?;
        (found.queue == queue && connection.is_none_or(|id| id == found.connection)).then_some(found)
    }

    pub(crate) fn withhold(&mut self, queue: QueueId, connection: ConnectionId, end: u64) {
        match self.position(queue, connection) {
            Ok(index) => self.0[index].end = end,
            Err(index) => self.0.insert(index, Backlog { queue, connection, end, hidden_from: None }),
        }
    }

    pub(crate) fn remove(&mut self, queue: QueueId, connection: ConnectionId) {
        if let Ok(index) = self.position(queue, connection) {
            self.0.remove(index);
        }
    }

    pub(crate) fn remove_connection(&mut self, connection: ConnectionId) {
        self.0.retain(|backlog| backlog.connection != connection);
    }
}
