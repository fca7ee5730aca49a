//! Lets one route at a time hold leases on a queue.
//!
//! A route *skips* a message that its filter rejects, which returns it to the queue. If two routes held
//! leases at once, one could overtake a message that the other is about to skip.

use super::consumer::{Consumers, WaitEntry};
use super::ids::{IdMap, PullId};
use super::queue::Queues;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::route::ROUTE_CONSUMER;

#[derive(Default)]
pub(crate) struct RoutePulls {
    /// The queue that each route's connection pulls from.
    sources: IdMap<ConnectionId, QueueId>,
    /// Pulls that were removed from their wait lists to wait for another route, oldest first.
    deferred: Vec<PullId>,
}

impl RoutePulls {
    pub(crate) fn register(&mut self, connection: ConnectionId, source: QueueId) {
        self.sources.insert(connection, source);
    }

    pub(crate) fn unregister(&mut self, connection: ConnectionId) {
        self.sources.remove(&connection);
    }

    /// Returns whether a connection belongs to a route or a move.
    pub(crate) fn contains(&self, connection: ConnectionId) -> bool {
        self.sources.contains_key(&connection)
    }

    /// Returns the number of running routes and moves.
    pub(crate) fn count(&self) -> usize {
        self.sources.len()
    }

    /// Returns the number of messages that routes have leased from a queue.
    pub(crate) fn leased(&self, source: QueueId, consumers: &Consumers) -> u64 {
        let routes = self.sources.iter().filter(|(_, queue)| **queue == source);
        routes.map(|(connection, _)| consumers.lease_count((*connection, ROUTE_CONSUMER)) as u64).sum()
    }

    /// Defers a pull that was taken from its wait list if it must wait for another route. Returns whether it
    /// did.
    pub(crate) fn defer(&mut self, id: PullId, consumers: &Consumers) -> bool {
        let Some(source) = consumers.pull(id).and_then(|pull| self.sources.get(&pull.key.0)) else {
            return false;
        };
        let is_busy = self.leased(*source, consumers) > 0;
        if is_busy {
            self.deferred.push(id);
        }
        is_busy
    }

    /// Returns the pending pulls of a queue, including the deferred ones, which its wait list lacks.
    pub(crate) fn with_deferred(
        &self,
        queue: QueueId,
        consumers: &Consumers,
    ) -> impl Iterator<Item = PullId> {
        let is_for_queue = move |id: &PullId| consumers.pull(*id).is_some_and(|pull| pull.queue == queue);
        consumers.pulls_of(queue).chain(self.deferred.iter().copied().filter(is_for_queue))
    }

    /// Returns the deferred pulls to their wait lists, after a route has ended its leases.
    pub(crate) fn resume(&mut self, consumers: &mut Consumers, queues: &mut Queues) {
        for id in self.deferred.drain(..) {
            if let Some(queue) = consumers.pull(id).map(|pull| pull.queue) {
                consumers.push_back(queue, WaitEntry::pull(id));
                queues.mark_dirty(queue);
            }
        }
    }
}
