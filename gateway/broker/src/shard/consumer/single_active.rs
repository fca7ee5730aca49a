//! Single active consumer: one consumer receives all messages while the others stand by.
//!
//! In a quorum queue, a consumer of higher priority *preempts* the active one. That one receives nothing more, and
//! is replaced once it has settled its messages, so that two consumers never work at the same time.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Consumers, WaitEntry};
use crate::shard::ids::ConsumerKey;
use crate::types::ids::QueueId;

/// Orders standby consumers by descending priority, and then by their turn.
type Rank = (Reverse<i32>, i64);

#[derive(Debug, Default)]
pub(super) struct SingleActive {
    allows_preemption: bool,
    /// The active consumer with its priority.
    active: Option<(i32, ConsumerKey)>,
    standby: BTreeMap<Rank, ConsumerKey>,
    ranks: BTreeMap<ConsumerKey, Rank>,
    last_turn: i64,
}

impl SingleActive {
    pub(super) fn new(allows_preemption: bool) -> Self {
        Self { allows_preemption, ..Self::default() }
    }

    pub(super) fn join(&mut self, priority: i32, key: ConsumerKey) {
        if self.active.is_none() {
            self.active = Some((priority, key));
        } else {
            self.last_turn += 1;
            self.stand_by((Reverse(priority), self.last_turn), key);
        }
    }

    fn stand_by(&mut self, rank: Rank, key: ConsumerKey) {
        self.standby.insert(rank, key);
        self.ranks.insert(key, rank);
    }

    /// Removes a consumer. Returns the consumer to wake: its successor, or the one that it may have preempted.
    pub(super) fn leave(&mut self, key: ConsumerKey) -> Option<ConsumerKey> {
        let preempted = self.preempted().map(|(_, active)| active);
        if let Some(rank) = self.ranks.remove(&key) {
            self.standby.remove(&rank);
        }
        if self.active.take_if(|(_, active)| *active == key).is_some() { self.promote() } else { preempted }
    }

    /// Activates and returns the oldest standby consumer of the highest priority. The active one stands by.
    fn promote(&mut self) -> Option<ConsumerKey> {
        let ((Reverse(priority), _), next) = self.standby.pop_first()?;
        self.ranks.remove(&next);
        if let Some((priority, previous)) = self.active.replace((priority, next)) {
            // A negative turn puts it ahead of the others of its priority.
            self.last_turn += 1;
            self.stand_by((Reverse(priority), -self.last_turn), previous);
        }
        Some(next)
    }

    /// Returns the active consumer if another one waits to replace it.
    fn preempted(&self) -> Option<(i32, ConsumerKey)> {
        let active = self.active.filter(|_| self.allows_preemption)?;
        let (Reverse(highest), _) = self.standby.keys().next()?;
        (*highest > active.0).then_some(active)
    }

    pub(super) fn is_active(&self, key: ConsumerKey) -> bool {
        self.active.is_some_and(|(_, active)| active == key) && self.preempted().is_none()
    }
}

impl Consumers {
    /// Stops deliveries to a preempted consumer. If it holds no message, activates and returns its successor.
    pub(super) fn replace_preempted(&mut self, queue: QueueId) -> Option<ConsumerKey> {
        let list = self.wait_lists.get_mut(queue)?;
        let (priority, key) = list.single_active_mut()?.preempted()?;
        list.remove(WaitEntry::consumer(key, priority));
        self.get_mut(key)?.is_waiting = false;
        if self.lease_count(key) > 0 {
            return None;
        }
        self.wait_lists.get_mut(queue)?.single_active_mut()?.promote()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ids::{ConnectionId, ConsumerId};

    #[test]
    fn promotes_the_oldest_consumer_of_the_highest_priority() {
        let key = |id| (ConnectionId(1), ConsumerId(id));
        let mut single = SingleActive::default();
        for (id, priority) in [(1, 0), (2, 0), (3, 5), (4, 5), (5, 9)] {
            single.join(priority, key(id));
            assert!(single.is_active(key(1)), "the active consumer was preempted");
        }
        assert_eq!(single.leave(key(5)), None, "consumer 5 was on standby");
        assert_eq!(single.leave(key(1)), Some(key(3)));
        assert_eq!(single.leave(key(3)), Some(key(4)));
        assert_eq!(single.leave(key(4)), Some(key(2)));
        assert_eq!(single.leave(key(2)), None);
        single.join(0, key(6));
        assert!(single.is_active(key(6)));
    }
}
