//! A bounded log of a task's recent events, which readers consume at their own pace.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use framegate_broker::lock::LockExt as _;

use super::event::{Event, EventBody, Resolution};
use crate::limits::{EVENT_BYTES_MAX, EVENTS_MAX};

#[derive(Debug, Default)]
struct Inner {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    /// The sequence number of the next event.
    next: u64,
    /// Wakers of the readers that have caught up, by reader ID.
    waiting: BTreeMap<u64, Waker>,
    last_reader_id: u64,
}

#[derive(Debug)]
pub(crate) struct EventLog(Mutex<Inner>);

impl EventLog {
    pub(super) fn new(next: u64) -> Self {
        Self(Mutex::new(Inner { next, ..Inner::default() }))
    }

    pub(super) fn next(&self) -> u64 {
        self.0.locked().next
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.locked().bytes
    }

    pub(super) fn push(&self, body: EventBody, last: bool, resolution: Resolution) {
        let mut inner = self.0.locked();
        let event = Event::new(inner.next, body, last, resolution);
        inner.next += 1;
        inner.bytes += event.bytes();
        inner.events.push_back(Arc::new(event));
        while inner.events.len() > EVENTS_MAX || (inner.bytes > EVENT_BYTES_MAX && inner.events.len() > 1) {
            let freed = inner.events.pop_front().map_or(0, |event| event.bytes());
            inner.bytes -= freed;
        }
        let waiting = std::mem::take(&mut inner.waiting);
        drop(inner);
        waiting.into_values().for_each(Waker::wake);
    }
}

#[derive(Debug)]
pub(crate) enum LogItem {
    Event(Arc<Event>),
    /// Events were dropped before the reader got to them. It should fetch the current task.
    Lagged,
}

/// A cursor into an [`EventLog`].
#[derive(Debug)]
pub(crate) struct EventReader {
    log: Arc<EventLog>,
    next: u64,
    id: u64,
}

impl EventReader {
    /// Creates a reader that starts at sequence number `next`.
    pub(super) fn new(log: &Arc<EventLog>, next: u64) -> Self {
        let mut inner = log.0.locked();
        inner.last_reader_id += 1;
        Self { log: Arc::clone(log), next, id: inner.last_reader_id }
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<LogItem> {
        let mut inner = self.log.0.locked();
        let first = inner.events.front().map_or(inner.next, |event| event.seq);
        if self.next < first {
            self.next = first;
            return Poll::Ready(LogItem::Lagged);
        }
        let index = usize::try_from(self.next - first).unwrap_or(usize::MAX);
        if let Some(event) = inner.events.get(index) {
            self.next += 1;
            return Poll::Ready(LogItem::Event(Arc::clone(event)));
        }
        let waiting = inner.waiting.entry(self.id).or_insert_with(|| context.waker().clone());
        waiting.clone_from(context.waker());
        Poll::Pending
    }

    /// Waits for the next item. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> LogItem {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// The sequence number of the next event.
    pub(crate) fn position(&self) -> u64 {
        self.next
    }

    pub(crate) fn skip_to(&mut self, next: u64) {
        self.next = next;
    }
}

impl Drop for EventReader {
    /// Unregisters the waker, so that an idle task does not accumulate them.
    fn drop(&mut self) {
        self.log.0.locked().waiting.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropped_readers_unregister_their_wakers() {
        let log = Arc::new(EventLog::new(0));
        let active = EventReader::new(&log, 0);
        let pending = tokio::spawn(async move { { active }.next().await });
        while log.0.locked().waiting.is_empty() {
            tokio::task::yield_now().await;
        }
        for _ in 0..3 {
            let mut dropped = EventReader::new(&log, 0);
            for _ in 0..2 {
                assert!(tokio::time::timeout(std::time::Duration::ZERO, dropped.next()).await.is_err());
            }
            assert_eq!(log.0.locked().waiting.len(), 2);
        }
        assert_eq!(log.0.locked().waiting.len(), 1);
        log.push(EventBody::End, false, Resolution::Pending);
        assert!(matches!(pending.await, Ok(LogItem::Event(_))));
    }

    #[tokio::test]
    async fn dropping_a_reader_keeps_other_wakers() {
        let log = Arc::new(EventLog::new(0));
        let mut active = EventReader::new(&log, 0);
        let mut dropped = EventReader::new(&log, 0);
        poll_fn(|context| {
            assert!(active.poll_next(context).is_pending() && dropped.poll_next(context).is_pending());
            Poll::Ready(())
        })
        .await;
        drop(dropped);
        assert_eq!(log.0.locked().waiting.len(), 1);
    }

    #[tokio::test]
    async fn readers_are_independent_and_detect_lag() {
        let log = Arc::new(EventLog::new(5));
        let mut slow = EventReader::new(&log, 5);
        let mut early = EventReader::new(&log, 0);
        assert!(matches!(early.next().await, LogItem::Lagged));
        for _ in 0..3 {
            log.push(EventBody::End, false, Resolution::Pending);
        }
        for seq in 5..8 {
            assert!(matches!(early.next().await, LogItem::Event(event) if event.seq == seq));
        }
        assert!(early.poll_next(&mut Context::from_waker(Waker::noop())).is_pending());
        for _ in 0..EVENTS_MAX {
            log.push(EventBody::End, false, Resolution::Pending);
        }
        assert!(matches!(slow.next().await, LogItem::Lagged));
        assert!(matches!(slow.next().await, LogItem::Event(event) if event.seq == 8));
    }
}
