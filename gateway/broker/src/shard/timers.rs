//! The shard's timers. All times are monotonic milliseconds.
//!
//! Timers that wait for a client are set in service time, so they stand still during an outage.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::ids::{IdMap, PullId};
use crate::types::ids::{ConnectionId, ConsumerId, QueueId};

/// The heap is rebuilt only if it has at least this many stale timers.
const STALE_MIN: usize = 64;

/// A scheduled action. Timers are not cancelled individually, so a handler must check that its timer still
/// applies. Timers with the same deadline fire in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// A consumer's earliest lease expires.
    Lease(ConnectionId, ConsumerId),
    /// A job attempt times out. Holds the queue, the sequence number and the attempt's start time.
    JobTimeout(QueueId, u64, u64),
    /// A job attempt may have stalled. Holds the same values as `JobTimeout`.
    JobStall(QueueId, u64, u64),
    /// A queue's failed jobs are due for retry or removal.
    DeadJobs(QueueId),
    /// A job schedule may be due.
    Schedules,
    /// A minute of job statistics is complete.
    JobMinute,
    /// A rate limit or retry interval of a queue ends.
    Dispatch(QueueId),
    /// A wait for a job's result times out.
    JobWait(u64),
    /// The results of removed jobs expire.
    RemovedResults,
    /// A pull times out.
    Pull(PullId),
    /// A queue's earliest delayed message becomes ready.
    Delayed(QueueId),
    /// A message for a delayed exchange is due for routing.
    DelayedExchange(QueueId, u64),
    /// A consumer group retries failed events.
    Retry(QueueId),
    /// A failed body read is retried.
    Reload(QueueId),
    /// The publishers of a paced queue may continue.
    Pacing(QueueId),
    /// An unused queue expires.
    Unused(QueueId),
    /// The message at the head of a queue expires.
    Expire(QueueId),
    /// A session expires, or its will is due.
    Sessions,
    /// A delayed leave is due.
    Leaves,
    /// Delivery progress is due to be logged.
    DeliveryMarks,
    /// The log may have become idle.
    Idle,
    /// Topic retention runs, and paused subscriptions retry their reads.
    Retention,
    /// A snapshot is due.
    Snapshot,
    /// Compaction relocates the next batch of bodies.
    Relocation,
}

/// The queue or connection whose removal cancels a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Owner {
    Queue(QueueId),
    Connection(ConnectionId),
}

impl Timer {
    pub(crate) fn uses_service_time(self) -> bool {
        matches!(
            self,
            Self::Lease(..) | Self::JobTimeout(..) | Self::JobStall(..) | Self::Unused(_) | Self::Sessions
        )
    }

    fn owner(self) -> Option<Owner> {
        match self {
            Self::Delayed(queue)
            | Self::DelayedExchange(queue, _)
            | Self::Retry(queue)
            | Self::Reload(queue)
            | Self::Pacing(queue)
            | Self::Unused(queue)
            | Self::Expire(queue)
            | Self::Dispatch(queue)
            | Self::DeadJobs(queue)
            | Self::JobStall(queue, ..)
            | Self::JobTimeout(queue, ..) => Some(Owner::Queue(queue)),
            Self::Lease(connection, _) => Some(Owner::Connection(connection)),
            Self::Schedules
            | Self::JobMinute
            | Self::JobWait(_)
            | Self::RemovedResults
            | Self::Pull(_)
            | Self::Sessions
            | Self::Leaves
            | Self::DeliveryMarks
            | Self::Idle
            | Self::Retention
            | Self::Snapshot
            | Self::Relocation => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    due_ms: u64,
    timer: Timer,
    generation: u64,
}

#[derive(Debug)]
struct Registration {
    /// Distinguishes this owner from earlier ones with the same id.
    generation: u64,
    timers: usize,
}

/// Cancelled timers are skipped, and dropped once they make up half of all timers.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// The timers in monotonic time, and those in service time.
    heaps: [BinaryHeap<Reverse<Entry>>; 2],
    /// Monotonic time minus service time.
    pub(super) outage_ms: u64,
    owners: IdMap<Owner, Registration>,
    last_generation: u64,
    stale: usize,
}

impl Timers {
    pub(crate) fn add(&mut self, due_ms: u64, timer: Timer) {
        let generation = timer.owner().map_or(0, |owner| {
            let registration = self.owners.entry(owner).or_insert_with(|| {
                self.last_generation += 1;
                Registration { generation: self.last_generation, timers: 0 }
            });
            registration.timers += 1;
            registration.generation
        });
        self.heaps[usize::from(timer.uses_service_time())].push(Reverse(Entry { due_ms, timer, generation }));
    }

    /// Returns the earliest timer, with its monotonic time if no further outage occurs.
    fn peek(&self) -> Option<(u64, Timer)> {
        let first = |heap: &BinaryHeap<Reverse<Entry>>, lag_ms| {
            heap.peek().map(|Reverse(entry)| (entry.due_ms.saturating_add(lag_ms), entry.timer))
        };
        match (first(&self.heaps[0], 0), first(&self.heaps[1], self.outage_ms)) {
            (Some(monotonic), Some(service)) => Some(monotonic.min(service)),
            (monotonic, service) => monotonic.or(service),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.peek().map(|(due_ms, _)| due_ms)
    }

    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<Timer> {
        while let Some((_, timer)) = self.peek().filter(|(due_ms, _)| *due_ms <= now_ms) {
            let Reverse(Entry { generation, .. }) =
                self.heaps[usize::from(timer.uses_service_time())].pop()?;
            let Some(owner) = timer.owner() else { return Some(timer) };
            let Some(registration) = self.owners.get_mut(&owner).filter(|r| r.generation == generation)
            else {
                self.stale -= 1;
                continue;
            };
            registration.timers -= 1;
            if registration.timers == 0 {
                self.owners.remove(&owner);
            }
            return Some(timer);
        }
        None
    }

    pub(crate) fn cancel_queue(&mut self, queue: QueueId) {
        self.cancel(Owner::Queue(queue));
    }

    pub(crate) fn cancel_connection(&mut self, connection: ConnectionId) {
        self.cancel(Owner::Connection(connection));
    }

    fn cancel(&mut self, owner: Owner) {
        self.stale += self.owners.remove(&owner).map_or(0, |registration| registration.timers);
        if self.stale >= STALE_MIN && self.stale * 2 >= self.len() {
            for heap in &mut self.heaps {
                heap.retain(|Reverse(entry)| {
                    let is_current =
                        |owner| self.owners.get(&owner).is_some_and(|r| r.generation == entry.generation);
                    entry.timer.owner().is_none_or(is_current)
                });
            }
            self.stale = 0;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.heaps.iter().map(BinaryHeap::len).sum()
    }
}

/// Tracks the earliest of many deadlines, so that they share one timer.
#[derive(Debug, Default)]
pub(crate) struct Deadline(Option<u64>);

impl Deadline {
    /// Schedules `timer`, unless it is already scheduled for `due_ms` or earlier.
    pub(crate) fn arm(&mut self, due_ms: u64, timer: Timer, timers: &mut Timers) {
        if self.0.is_none_or(|armed_ms| due_ms < armed_ms) {
            self.0 = Some(due_ms);
            timers.add(due_ms, timer);
        }
    }

    pub(crate) fn is_armed(&self) -> bool {
        self.0.is_some()
    }

    /// Disarms the deadline if it has passed. Returns `false` if the timer that fired was superseded.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> bool {
        self.0.take_if(|due_ms| *due_ms <= now_ms).is_some()
    }
}
