//! The consumers of one queue, and the order in which they receive messages.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Deref;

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

/// A sorted set. Most queues have one consumer, for which a tree would be ten times as large.
#[derive(Debug, Default)]
pub(super) struct ConsumerSet(SmallVec<[ConsumerKey; 1]>);

impl ConsumerSet {
    pub(super) fn insert(&mut self, key: ConsumerKey) {
        if let Err(index) = self.0.binary_search(&key) {
            self.0.insert(index, key);
        }
    }

    pub(super) fn remove(&mut self, key: &ConsumerKey) {
        if let Ok(index) = self.0.binary_search(key) {
            self.0.remove(index);
        }
    }
}

impl Deref for ConsumerSet {
    type Target = [ConsumerKey];

    fn deref(&self) -> &[ConsumerKey] {
        &self.0
    }
}

/// Serves waiters by descending priority, and round-robin within a priority.
#[derive(Debug, Default)]
pub(super) struct WaitList {
    /// All consumers of the queue, including those that only hold leases or have a pending pull.
    pub(super) consumers: ConsumerSet,
    /// Sorted. Most queues have one priority, for which a tree would be ten times as large.
    waiters: Vec<(Reverse<i32>, VecDeque<Waiter>)>,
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
        if let Some(single_active) = &mut self.single_active {
            single_active.join(request.priority, key);
        }
        self.active_count += 1;
        self.consumers.insert(key);
        Ok(())
    }

    /// Unregisters a push consumer. Returns the standby consumer that takes over, if any.
    pub(super) fn unregister(&mut self, key: ConsumerKey, priority: i32) -> Option<ConsumerKey> {
        self.remove(WaitEntry::consumer(key, priority));
        self.active_count -= 1;
        self.exclusive.take_if(|exclusive| *exclusive == key);
        self.single_active.as_mut()?.leave(key)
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
        // An emptied list keeps its allocation, because the waiter is usually put back.
        self.waiters
            .iter_mut()
            .find_map(|(priority, list)| Some(WaitEntry { waiter: list.pop_front()?, priority: priority.0 }))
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
