//! The consumers of one queue, and the order in which they receive messages.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};

use smallvec::SmallVec;

use super::single_active::SingleActive;
use crate::shard::ids::{ConsumerKey, PullId};
use crate::types::error::{BrokerError, Kind};
use crate::types::request::Consume;

/// A receiver that is waiting for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waiter {
    Consumer(ConsumerKey),
    Pull(PullId),
}

/// An entry of a wait list. It keeps the priority, so that the waiter can be put back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WaitEntry {
    pub(crate) waiter: Waiter,
    priority: i32,
}

impl WaitEntry {
    pub(super) fn consumer(key: ConsumerKey, priority: i32) -> Self {
        Self { waiter: Waiter::Consumer(key), priority }
    }

    pub(crate) fn pull(id: PullId) -> Self {
        Self { waiter: Waiter::Pull(id), priority: 0 }
    }
}

/// The number of consumers up to which a list is cheaper than a tree.
const FEW_MAX: usize = 32;

/// A sorted set, which is in one of its two fields. Most queues have one consumer, for which a tree would be ten
/// times as large.
#[derive(Debug, Default)]
pub(super) struct ConsumerSet {
    few: SmallVec<[ConsumerKey; 1]>,
    many: BTreeSet<ConsumerKey>,
}

impl ConsumerSet {
    pub(super) fn insert(&mut self, key: ConsumerKey) {
        if self.few.len() >= FEW_MAX || !self.many.is_empty() {
            self.many.extend(std::mem::take(&mut self.few));
            self.many.insert(key);
        } else if let Err(index) = self.few.binary_search(&key) {
            self.few.insert(index, key);
        }
    }

    pub(super) fn remove(&mut self, key: &ConsumerKey) {
        match self.few.binary_search(key) {
            Ok(index) => _ = self.few.remove(index),
            Err(_) => _ = self.many.remove(key),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.few.is_empty() && self.many.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConsumerKey> {
        self.few.iter().chain(&self.many)
    }
}

/// Serves waiters by descending priority, and round-robin within a priority.
#[derive(Debug, Default)]
pub(super) struct WaitList {
    /// All consumers of the queue, including those that only hold leases or have a pending pull.
    pub(super) consumers: ConsumerSet,
    /// Sorted. Most queues have one priority, for which a tree would be ten times as large.
    waiters: Vec<(Reverse<i32>, VecDeque<Waiter>)>,
    /// Consumers that have been cancelled, but may still be among the waiters. They are removed together, because a
    /// search for each would make the end of many consumers quadratic.
    cancelled: BTreeSet<ConsumerKey>,
    active_count: u32,
    exclusive: Option<ConsumerKey>,
    single_active: Option<Box<SingleActive>>,
}

impl WaitList {
    pub(super) fn with_single_active(allows_preemption: bool) -> Self {
        Self { single_active: Some(Box::new(SingleActive::new(allows_preemption))), ..Self::default() }
    }

    pub(super) fn single_active_mut(&mut self) -> Option<&mut SingleActive> {
        self.single_active.as_deref_mut()
    }

    /// Returns whether the default list could replace this one.
    pub(super) fn is_unused(&self) -> bool {
        self.consumers.is_empty()
            && self.active_count == 0
            && self.single_active.is_none()
            && self.waiters.iter().all(|(_, list)| list.is_empty())
    }

    pub(super) fn active_count(&self) -> u32 {
        self.active_count
    }

    /// Registers a push consumer, unless that conflicts with exclusive access.
    pub(super) fn register(&mut self, key: ConsumerKey, request: &Consume) -> Result<(), BrokerError> {
        let locked =
            |reason| Err(BrokerError::Locked { kind: Kind::Queue, name: request.queue.clone(), reason });
        if request.exclusive {
            if self.active_count > 0 {
                return locked("it has consumers");
            }
            if self.single_active.is_some() {
                return locked("it uses a single active consumer");
            }
            self.exclusive = Some(key);
        } else if self.exclusive.is_some() {
            return locked("it has an exclusive consumer");
        }
        if self.cancelled.contains(&key) {
            self.remove_cancelled();
        }
        if let Some(single_active) = &mut self.single_active {
            single_active.join(request.priority, key);
        }
        self.active_count += 1;
        self.consumers.insert(key);
        Ok(())
    }

    /// Unregisters a push consumer. Returns the standby consumer that takes over, if any.
    pub(super) fn unregister(&mut self, key: ConsumerKey, priority: i32) -> Option<ConsumerKey> {
        self.active_count -= 1;
        if self.active_count as usize <= FEW_MAX && self.cancelled.is_empty() {
            self.remove(WaitEntry::consumer(key, priority));
        } else if self.cancelled.insert(key) && self.cancelled.len() > self.active_count as usize {
            self.remove_cancelled();
        }
        self.exclusive.take_if(|exclusive| *exclusive == key);
        self.single_active.as_mut()?.leave(key)
    }

    fn remove_cancelled(&mut self) {
        let cancelled = std::mem::take(&mut self.cancelled);
        self.waiters.retain_mut(|(_, list)| {
            list.retain(|waiter| !matches!(waiter, Waiter::Consumer(key) if cancelled.contains(key)));
            !list.is_empty()
        });
    }

    pub(super) fn is_exclusive(&self, key: ConsumerKey) -> bool {
        self.exclusive == Some(key)
    }

    pub(super) fn is_standby(&self, key: ConsumerKey) -> bool {
        self.single_active.as_ref().is_some_and(|single| !single.is_active(key))
    }

    fn position(&self, priority: i32) -> Result<usize, usize> {
        self.waiters.binary_search_by_key(&Reverse(priority), |(other, _)| *other)
    }

    fn list(&mut self, priority: i32) -> &mut VecDeque<Waiter> {
        let index = self.position(priority).unwrap_or_else(|index| {
            self.waiters.reserve_exact(1);
            self.waiters.insert(index, (Reverse(priority), VecDeque::with_capacity(1)));
            index
        });
        &mut self.waiters[index].1
    }

    pub(super) fn push_back(&mut self, entry: WaitEntry) {
        self.list(entry.priority).push_back(entry.waiter);
    }

    pub(super) fn push_front(&mut self, entry: WaitEntry) {
        self.list(entry.priority).push_front(entry.waiter);
    }

    pub(super) fn pop(&mut self) -> Option<WaitEntry> {
        loop {
            // An emptied list keeps its allocation, because the waiter is usually put back.
            let entry = self.waiters.iter_mut().find_map(|(priority, list)| {
                Some(WaitEntry { waiter: list.pop_front()?, priority: priority.0 })
            })?;
            if !matches!(entry.waiter, Waiter::Consumer(key) if self.cancelled.contains(&key)) {
                return Some(entry);
            }
        }
    }

    pub(super) fn remove(&mut self, entry: WaitEntry) {
        if let Ok(index) = self.position(entry.priority) {
            let list = &mut self.waiters[index].1;
            list.retain(|waiter| *waiter != entry.waiter);
            // The list for the default priority is likely to be needed again.
            if list.is_empty() && entry.priority != 0 {
                self.waiters.remove(index);
            }
        }
    }

    pub(super) fn pulls(&self) -> impl Iterator<Item = PullId> {
        self.waiters.iter().flat_map(|(_, list)| list).filter_map(|waiter| match waiter {
            Waiter::Pull(id) => Some(*id),
            Waiter::Consumer(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ids::{ConnectionId, ConsumerId};
    use crate::types::name::Name;

    fn key(id: u32) -> ConsumerKey {
        (ConnectionId(1), ConsumerId(id))
    }

    fn join(list: &mut WaitList, id: u32) {
        list.register(key(id), &Consume::new(ConsumerId(id), Name::default()))
            .expect("no exclusive consumer");
        list.push_back(WaitEntry::consumer(key(id), 0));
    }

    fn leave(list: &mut WaitList, id: u32) {
        list.unregister(key(id), 0);
        list.consumers.remove(&key(id));
    }

    #[test]
    fn among_many_consumers_a_cancelled_one_is_not_served_and_a_returning_one_is_served_once() {
        let mut list = WaitList::default();
        (0..100).for_each(|id| join(&mut list, id));
        (0..10).for_each(|id| leave(&mut list, id));
        join(&mut list, 3);
        (10..20).for_each(|id| leave(&mut list, id));
        let served: Vec<_> = std::iter::from_fn(|| list.pop()).map(|entry| entry.waiter).collect();
        assert_eq!(served, Vec::from_iter((20..100).chain([3]).map(|id| Waiter::Consumer(key(id)))));
        assert!(list.consumers.iter().copied().eq([3].into_iter().chain(20..100).map(key)));
    }

    #[test]
    fn the_end_of_many_consumers_searches_each_entry_a_few_times() {
        let mut list = WaitList::default();
        (0..10_000).for_each(|id| join(&mut list, id));
        let len = |list: &WaitList| list.waiters.iter().map(|(_, waiters)| waiters.len()).sum::<usize>();
        let mut searched = 0;
        for id in (0..10_000).rev() {
            let before = len(&list);
            leave(&mut list, id);
            // Only a search shortens the list.
            searched += if len(&list) < before { before } else { 0 };
        }
        assert!(searched < 30_000, "{searched}");
        assert!(list.is_unused());
    }
}
