//! Single active consumer: one consumer receives all messages while the others stand by.

use std::cmp::Reverse;

use crate::shard::ids::ConsumerKey;

#[derive(Debug, Default)]
pub(super) struct SingleActive {
    active: Option<ConsumerKey>,
    /// Standby consumers with their priorities, oldest first.
    standby: Vec<(i32, ConsumerKey)>,
}

impl SingleActive {
    /// Adds a consumer. It never preempts the active one, even with a higher priority.
    pub(super) fn join(&mut self, priority: i32, key: ConsumerKey) {
        if self.active.is_none() {
            self.active = Some(key);
        } else {
            self.standby.push((priority, key));
        }
    }

    /// Removes a consumer. If it was active, promotes and returns the oldest one of the highest priority.
    pub(super) fn leave(&mut self, key: ConsumerKey) -> Option<ConsumerKey> {
        self.standby.retain(|(_, other)| *other != key);
        if !self.is_active(key) {
            return None;
        }
        let next = (0..self.standby.len()).min_by_key(|&index| Reverse(self.standby[index].0));
        self.active = next.map(|index| self.standby.remove(index).1);
        self.active
    }

    pub(super) fn is_active(&self, key: ConsumerKey) -> bool {
        self.active == Some(key)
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
