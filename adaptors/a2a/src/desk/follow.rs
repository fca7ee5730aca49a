//! The events of a task in a ring, and those who follow it at their own pace. Who falls behind the ring gets the task as it is.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use super::event::{Body, Event, Settles};
use crate::limits::{EVENT_BYTES_MAX, EVENTS_MAX};

#[derive(Debug, Default)]
struct Kept {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    /// Number of the next event.
    next: u64,
    /// Followers that have seen everything, by their number.
    waiting: BTreeMap<u64, Waker>,
    followers: u64,
}

/// The ring.
#[derive(Debug)]
pub(crate) struct Ring(Mutex<Kept>);

impl Ring {
    pub(super) fn new(next: u64) -> Self {
        Self(Mutex::new(Kept { next, ..Kept::default() }))
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn next(&self) -> u64 {
        self.kept().next
    }

    pub(super) fn bytes(&self) -> usize {
        self.kept().bytes
    }

    pub(super) fn push(&self, body: Body, last: bool, settles: Settles) {
        let mut kept = self.kept();
        let event = Event::new(kept.next, body, last, settles);
        kept.next += 1;
        kept.bytes += event.bytes();
        kept.events.push_back(Arc::new(event));
        while kept.events.len() > EVENTS_MAX || (kept.bytes > EVENT_BYTES_MAX && kept.events.len() > 1) {
            let gone = kept.events.pop_front().map_or(0, |event| event.bytes());
            kept.bytes -= gone;
        }
        let waiting = std::mem::take(&mut kept.waiting);
        drop(kept);
        waiting.into_values().for_each(Waker::wake);
    }
}

/// What a follower finds.
#[derive(Debug)]
pub(crate) enum Item {
    /// The next event.
    Event(Arc<Event>),
    /// Events are gone that come before the next one.
    Gone,
}

/// A follower.
#[derive(Debug)]
pub(crate) struct Follow {
    ring: Arc<Ring>,
    next: u64,
    number: u64,
}

impl Follow {
    /// Follows from the event with number `next` on.
    pub(super) fn new(ring: &Arc<Ring>, next: u64) -> Self {
        let mut kept = ring.kept();
        kept.followers += 1;
        Self { ring: Arc::clone(ring), next, number: kept.followers }
    }

    /// The next thing; else sees to it that the task is woken when it is there.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Item> {
        let mut kept = self.ring.kept();
        let first = kept.events.front().map_or(kept.next, |event| event.seq);
        if self.next < first {
            self.next = first;
            return Poll::Ready(Item::Gone);
        }
        let place = usize::try_from(self.next - first).unwrap_or(usize::MAX);
        if let Some(event) = kept.events.get(place) {
            self.next += 1;
            return Poll::Ready(Item::Event(Arc::clone(event)));
        }
        let waiting = kept.waiting.entry(self.number).or_insert_with(|| context.waker().clone());
        waiting.clone_from(context.waker());
        Poll::Pending
    }

    /// Waits for the next thing. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Item {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Number of the next event.
    pub(crate) fn position(&self) -> u64 {
        self.next
    }

    /// Goes on at another place.
    pub(crate) fn skip_to(&mut self, next: u64) {
        self.next = next;
    }
}

impl Drop for Follow {
    /// A task that says nothing for days does not collect those who have looked at it.
    fn drop(&mut self) {
        self.ring.kept().waiting.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_leaves_a_silent_task_leaves_nothing_there() {
        let ring = Arc::new(Ring::new(0));
        let stays = Follow::new(&ring, 0);
        let staying = tokio::spawn(async move { { stays }.next().await });
        while ring.kept().waiting.is_empty() {
            tokio::task::yield_now().await;
        }
        for _ in 0..3 {
            let mut leaves = Follow::new(&ring, 0);
            for _ in 0..2 {
                assert!(tokio::time::timeout(std::time::Duration::ZERO, leaves.next()).await.is_err());
            }
            assert_eq!(ring.kept().waiting.len(), 2);
        }
        assert_eq!(ring.kept().waiting.len(), 1);
        ring.push(Body::End, false, Settles::No);
        assert!(matches!(staying.await, Ok(Item::Event(_))));
    }

    #[tokio::test]
    async fn a_follower_that_leaves_takes_no_place_but_its_own() {
        let ring = Arc::new(Ring::new(0));
        let (mut stays, mut leaves) = (Follow::new(&ring, 0), Follow::new(&ring, 0));
        poll_fn(|context| {
            assert!(stays.poll_next(context).is_pending() && leaves.poll_next(context).is_pending());
            Poll::Ready(())
        })
        .await;
        drop(leaves);
        assert_eq!(ring.kept().waiting.len(), 1, "one that leaves takes its own place only");
    }

    #[tokio::test]
    async fn followers_are_independent_and_hear_of_a_gap() {
        let ring = Arc::new(Ring::new(5));
        let mut slow = Follow::new(&ring, 5);
        let mut early = Follow::new(&ring, 0);
        assert!(matches!(early.next().await, Item::Gone));
        for _ in 0..3 {
            ring.push(Body::End, false, Settles::No);
        }
        for seq in 5..8 {
            assert!(matches!(early.next().await, Item::Event(event) if event.seq == seq));
        }
        assert!(early.poll_next(&mut Context::from_waker(Waker::noop())).is_pending());
        for _ in 0..EVENTS_MAX {
            ring.push(Body::End, false, Settles::No);
        }
        assert!(matches!(slow.next().await, Item::Gone));
        assert!(matches!(slow.next().await, Item::Event(event) if event.seq == 8));
    }
}
