//! A subscription, which replays retained events and then follows live ones.
//!
//! A *watch* is shared by all subscriptions to the same patterns and keeps their unread events in a *ring*.
//! A subscription switches from replaying to live once the ring holds every event after its position, and
//! back if its position is evicted. It ends when the watch closes or a page cannot be read.
//!
//! A subscription joins its watch before reading the store. Any event published during replay is therefore
//! either in the ring or at or below the ring's eviction floor. Replay reads pages up to that floor and no
//! further, and ring events at or below the current position are skipped, so nothing is missed or duplicated.
//!
//! Live-only events, which no topic retains, go to the subscriptions that had joined when they were
//! published. If one is evicted unread, the subscriber gets a loss notice. Ephemeral events are missed silently.
//!
//! With a lossy `SlowConsumerPolicy`, replay stops at the position where the subscription joined. It then
//! stays live and skips events when it falls behind.

mod replaying;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use framegate_storage::Lsn;

use self::replaying::Replaying;
use super::authorizer::TopicAuthorizer;
use super::parts::{Start, SubscriptionParts};
use super::replay::Replay;
use super::ring::Reader;
use super::runs::Runs;
use super::slow::{SlowConsumerPolicy, latest_per_topic};
use super::waiters::Slot;
use super::watch::Watch;
use crate::access::Principal;
use crate::presence::{PresenceGuard, PresenceWatcher};
use crate::types::cursor::Cursor;
use crate::types::feed_event::FeedItem;
use crate::types::fence::{Fence, Wait};
use crate::types::headers::HeaderTable;
use crate::types::headers::redaction::Redactor;
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;
use crate::types::name::Name;

/// The number of consecutive, fully filtered batches after which the task yields.
const FILTERED_BATCHES_MAX: usize = 16;

/// A live or replaying subscription to topics. Dropping it ends it.
pub struct Subscription {
    watch: Arc<Watch>,
    replay: Arc<dyn Replay>,
    slot: Slot,
    /// Keeps the events from `next` in the ring, or those from `live_from` during a replay.
    reader: Reader,
    phase: Phase,
    /// Items waiting to be returned.
    ready: VecDeque<FeedItem>,
    /// The position to continue from once `ready` is drained.
    position: Lsn,
    /// The cursor after the last item returned.
    cursor: Cursor,
    runs: Runs,
    /// The ring index of the next event to read while live.
    next: u64,
    /// The ring index from which live-only events are delivered.
    live_from: u64,
    /// The number of live-only events accounted for: pushed before the subscription joined, delivered,
    /// skipped or reported as lost.
    live_only_seen: u64,
    /// Whether the requested start was available.
    resumed_exactly: bool,
    /// The LSN up to which losses have been reported.
    reported_to: Lsn,
    /// The newest position and next ring index at the time of joining. Earlier events are never skipped.
    joined_at: (Lsn, u64),
    policy: SlowConsumerPolicy,
    /// The per-topic permission check, or `None` if every topic is readable.
    authorizer: Option<Box<TopicAuthorizer>>,
    /// `None` if the subscriber receives every event unchanged.
    redactor: Option<Box<Redactor>>,
    /// Counts the events returned.
    counter: Option<Arc<AtomicU64>>,
    /// Lists the subscriber as present until the subscription ends.
    presence_guard: PresenceGuard,
    fence: Fence,
    /// Set while the subscription waits for the fence to open. The second box makes the pointer thin.
    fence_wait: Option<Box<Wait>>,
    on_drop: Option<Box<dyn FnOnce(WatchId) + Send>>,
}

enum Phase {
    Replaying(Box<Replaying>),
    Live,
    Ended,
}

/// The result of polling the ring.
enum RingPoll {
    Ready,
    Empty,
    Lagged,
    Closed,
}

impl Subscription {
    /// Joins the watch. The subscription yields all retained events after the start, and all future events.
    pub(crate) fn new(parts: SubscriptionParts) -> Self {
        let SubscriptionParts {
            watch,
            replay,
            start,
            authorizer,
            lost,
            reported_to,
            runs,
            generation,
            on_drop,
        } = parts;
        let (slot, reader, live_from, live_only_seen, head) = {
            let mut state = watch.state();
            let slot = state.waiters.join();
            let reader = state.ring.add_reader();
            let end = state.ring.end();
            (slot, reader, end, state.ring.live_only_before(end), state.ring.head())
        };
        let (position, phase) = match start {
            Start::Live => (head, Phase::Live),
            Start::After(position) => (position, Replaying::start(&watch, None)),
            Start::LastEvents { after, at } => (after, Replaying::start(&watch, Some(at))),
        };
        let resumed_exactly = lost.is_none();
        let notice = lost.map(|(requested, resumed_from)| FeedItem::Lost { requested, resumed_from });
        let cursor = Cursor { generation, position };
        let ready = notice.into_iter().collect();
        let on_drop = Some(on_drop);
        Self {
            watch,
            replay,
            slot,
            reader,
            phase,
            ready,
            position,
            cursor,
            runs,
            next: live_from,
            live_from,
            live_only_seen,
            resumed_exactly,
            reported_to,
            joined_at: (head, live_from),
            policy: SlowConsumerPolicy::default(),
            authorizer: authorizer.map(Box::new),
            redactor: None,
            counter: None,
            presence_guard: PresenceGuard::default(),
            fence: Fence::default(),
            fence_wait: None,
            on_drop,
        }
    }

    /// Restricts the subscription to the topics that a user may read.
    #[cfg(test)]
    pub(crate) fn with_authorizer(mut self, authorizer: Option<TopicAuthorizer>) -> Self {
        self.authorizer = authorizer.map(Box::new);
        self
    }

    /// Makes the subscription omit what `principal` must not receive.
    pub(crate) fn redacted_for(mut self, principal: &Principal, vhost: &Name, headers: &HeaderTable) -> Self {
        // After a renewal, a pattern may also match the topics of new browser scopes.
        if self.authorizer.is_some() || !principal.always_reads_as_service() {
            self.redactor = Some(Box::new(Redactor::new(principal, vhost, headers)));
        }
        self
    }

    pub(crate) fn with_counter(mut self, counter: Option<Arc<AtomicU64>>) -> Self {
        self.counter = counter;
        self
    }

    pub(crate) fn with_presence_guard(mut self, presence_guard: PresenceGuard) -> Self {
        self.presence_guard = presence_guard;
        self
    }

    /// Starts watching who subscribes to the topics that this subscription names without wildcards. This also
    /// shows its user to untrusted readers.
    #[must_use]
    pub fn watch_presence(&self) -> PresenceWatcher {
        match self.replay.watch_presence() {
            Some(remote) => PresenceWatcher::remote(remote),
            None => self.presence_guard.watch(),
        }
    }

    pub(crate) fn with_fence(mut self, fence: Fence) -> Self {
        self.fence = fence;
        self
    }

    /// Sets the policy that applies when the subscriber falls behind.
    pub fn set_slow_consumer_policy(&mut self, policy: SlowConsumerPolicy) {
        self.policy = policy;
    }

    /// Waits for items and appends between one and `max` of them to `items`. Returns `false` once the broker
    /// has stopped.
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self, items: &mut Vec<FeedItem>, max: usize) -> bool {
        poll_fn(|context| self.poll_next(context, items, max)).await
    }

    /// The poll-based form of [`next`](Self::next), for response bodies and drivers.
    pub fn poll_next(
        &mut self,
        context: &mut Context<'_>,
        items: &mut Vec<FeedItem>,
        max: usize,
    ) -> Poll<bool> {
        if self.fence_wait.is_some() || !self.fence.is_open() {
            let wait = self.fence_wait.get_or_insert_with(|| Box::new(self.fence.wait()));
            let result = ready!(Pin::new(wait).poll(context));
            self.fence_wait = None;
            if result.is_err() {
                return Poll::Ready(false);
            }
        }
        let max = max.max(1);
        let before = items.len();
        let mut filtered_batches = 0;
        loop {
            if !self.ready.is_empty() {
                self.watch.drop_removed(&mut self.ready);
            }
            if !self.ready.is_empty() {
                self.drain_ready(items, max);
                return self.hand_over(&mut items[before..]);
            }
            self.cursor = self.cursor_at(self.position);
            if self.policy.is_lossy() && matches!(self.phase, Phase::Live) && self.skip_backlog() {
                continue;
            }
            match &mut self.phase {
                Phase::Live => match self.poll_ring(context, items, max) {
                    RingPoll::Ready if self.retain_authorized(items, before) => {
                        return self.hand_over(&mut items[before..]);
                    }
                    RingPoll::Ready if filtered_batches < FILTERED_BATCHES_MAX => filtered_batches += 1,
                    RingPoll::Ready => {
                        context.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    RingPoll::Empty => return Poll::Pending,
                    RingPoll::Lagged if self.policy.is_lossy() => {}
                    RingPoll::Lagged => self.phase = Replaying::start(&self.watch, None),
                    RingPoll::Closed => self.phase = Phase::Ended,
                },
                Phase::Replaying(replaying) => {
                    let result = match &mut replaying.page {
                        Some(page) => page.as_mut().poll(context),
                        None => {
                            self.request_page_or_go_live();
                            continue;
                        }
                    };
                    match result {
                        Poll::Ready(Ok(page)) => self.apply_page(page),
                        Poll::Ready(Err(_)) => self.phase = Phase::Ended,
                        Poll::Pending => {
                            let mut watch = self.watch.state();
                            if !watch.closed {
                                watch.waiters.wait(self.slot, context.waker(), false);
                                return Poll::Pending;
                            }
                            drop(watch);
                            self.phase = Phase::Ended;
                        }
                    }
                }
                Phase::Ended => return Poll::Ready(false),
            }
        }
    }

    /// Drops the events that have been removed from their topic since the subscription returned them.
    pub fn drop_removed(&self, items: &mut VecDeque<FeedItem>) {
        self.watch.drop_removed(items);
    }

    /// Waits for the next live event without taking it, and returns it with a number that orders the entries of all
    /// rings of the shard. Returns `None` if [`poll_next`](Self::poll_next) has other work, such as a replay.
    pub(crate) fn poll_peek(&self, context: &Context<'_>) -> Poll<Option<(u64, SharedEvent)>> {
        let is_live = matches!(self.phase, Phase::Live) && self.ready.is_empty() && self.fence_wait.is_none();
        let mut state = self.watch.state();
        if !is_live || state.closed || state.ring.first() > self.next {
            return Poll::Ready(None);
        }
        if let Some(next) = state.ring.get_distributed(self.next) {
            return Poll::Ready(Some(next));
        }
        state.waiters.wait(self.slot, context.waker(), true);
        Poll::Pending
    }

    /// Returns the cursor for resuming after the last item returned.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        if self.has_unread_retained_messages() { Cursor::of_retained_message(0) } else { self.cursor }
    }

    /// Returns the furthest cursor from which the subscriber can resume, once it has handled every item
    /// returned. It lies beyond the events that the user may not read.
    ///
    /// Send it to an idle client from time to time. A client that resumes from an older cursor gets a loss
    /// notice once the skipped events have expired.
    pub fn position(&mut self) -> Cursor {
        if self.ready.is_empty() {
            // The ring is checked last, so that it has every event up to the new position.
            if matches!(self.phase, Phase::Live)
                && let Some(position) = self.replay.renew_position(self.position)
                && self.watch.state().ring.end() == self.next
            {
                self.position = self.position.max(position);
            }
            self.cursor = self.cursor_at(self.position);
        }
        self.cursor()
    }

    /// Returns whether every event from before the subscription started has been returned, and no replay is
    /// in progress.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        matches!(self.phase, Phase::Live) && self.ready.is_empty() && self.next >= self.joined_at.1
    }

    /// Replaces the principal after a renewal of its credentials. Patterns then also match the topics that
    /// only the new principal may read.
    ///
    /// The new principal must have every right of the previous one. Otherwise, end the subscription.
    pub fn set_principal(&mut self, principal: &Principal) {
        if let Some(redactor) = &mut self.redactor {
            redactor.principal = principal.clone();
        }
        if let Some(authorizer) = &mut self.authorizer {
            authorizer.set_principal(principal);
            if let Phase::Replaying(replaying) = &mut self.phase {
                replaying.forget_plan();
            }
        }
    }

    /// Returns whether the requested start was available. If not, the first item is a loss notice.
    #[must_use]
    pub fn resumed_exactly(&self) -> bool {
        self.resumed_exactly
    }

    /// Returns whether a replay page is being read.
    #[cfg(test)]
    pub(crate) fn is_replaying(&self) -> bool {
        matches!(&self.phase, Phase::Replaying(replaying) if replaying.page.is_some())
    }

    /// Redacts and counts the items that a successful poll returns.
    fn hand_over(&self, items: &mut [FeedItem]) -> Poll<bool> {
        if let Some(redactor) = &self.redactor {
            for item in &mut *items {
                if let FeedItem::Event(event) = item {
                    redactor.redact_event(event);
                }
            }
        }
        if let Some(counter) = &self.counter {
            let events = items.iter().filter(|item| matches!(item, FeedItem::Event(_))).count();
            counter.fetch_add(events as u64, Ordering::Relaxed);
        }
        Poll::Ready(true)
    }

    /// The cursor after advancing to `position`.
    fn cursor_at(&self, position: Lsn) -> Cursor {
        if position <= self.cursor.position {
            return self.cursor;
        }
        self.replay.cursor(position).unwrap_or_else(|| self.runs.cursor(position))
    }

    fn drain_ready(&mut self, items: &mut Vec<FeedItem>, max: usize) {
        for item in self.ready.drain(..max.min(self.ready.len())) {
            let cursor = match &item {
                FeedItem::Event(event) => event.cursor,
                FeedItem::Lost { resumed_from, .. } => *resumed_from,
            };
            if cursor.position > self.cursor.position {
                self.cursor = cursor;
            }
            items.push(item);
        }
        if self.ready.is_empty() {
            self.ready = VecDeque::new();
        }
    }

    /// Removes unauthorized events after the first `before` items. Returns whether any new items remain.
    fn retain_authorized(&mut self, items: &mut Vec<FeedItem>, before: usize) -> bool {
        if let Some(authorizer) = &mut self.authorizer {
            let mut at = 0;
            items.retain(|item| {
                at += 1;
                at <= before || !matches!(item, FeedItem::Event(event) if !authorizer.may_read(&event.topic))
            });
        }
        items.len() > before
    }

    /// Skips the events that the policy allows dropping. Returns `true` if it queued a loss notice.
    fn skip_backlog(&mut self) -> bool {
        let (to, position, live_only_before) = {
            let state = self.watch.state();
            let ring = &state.ring;
            let oldest = match self.policy {
                SlowConsumerPolicy::DropsOldest(events) if self.next >= self.joined_at.1 => {
                    ring.end().saturating_sub(events.max(1).into())
                }
                _ => 0,
            };
            let to = oldest.max(ring.first());
            if to <= self.next {
                return false;
            }
            (to, ring.position_after_skip(self.next, to), ring.live_only_before(to))
        };
        let has_loss = position > self.position || live_only_before > self.live_only_seen;
        self.next = to;
        self.live_from = self.live_from.max(to);
        self.live_only_seen = live_only_before;
        self.position = self.position.max(position);
        if has_loss {
            self.report_loss();
        }
        has_loss
    }

    /// Under `LatestOnly`, marks the pending events that are the newest of their topic. Works on a copy to
    /// keep the lock short.
    fn latest_pending_flags(&self) -> Vec<bool> {
        if self.policy != SlowConsumerPolicy::LatestOnly || self.next < self.joined_at.1 {
            return Vec::new();
        }
        let waiting: Vec<_> = {
            let state = self.watch.state();
            state.ring.iter_from(self.next.max(state.ring.first())).cloned().collect()
        };
        if waiting.len() > 1 { latest_per_topic(&waiting) } else { Vec::new() }
    }

    /// Reads available events from the ring, or registers the waker if there are none.
    fn poll_ring(&mut self, context: &Context<'_>, items: &mut Vec<FeedItem>, max: usize) -> RingPoll {
        let mut newest = self.latest_pending_flags().into_iter();
        let mut state = self.watch.state();
        if state.ring.first() > self.next {
            return RingPoll::Lagged;
        }
        let full = items.len() + max;
        for event in state.ring.iter_from(self.next) {
            if items.len() == full {
                break;
            }
            let position = event.cursor.position;
            let is_new = match event.kept {
                Some(_) => position > self.position,
                // A mirror's ring can be behind the subscriber, whose cursor must not move back.
                None if event.is_ephemeral() && position < self.position => false,
                None => self.next >= self.live_from,
            };
            if event.is_live_only() && is_new {
                self.live_only_seen += 1;
            }
            self.next += 1;
            // Events pushed after `latest_pending_flags` ran count as the newest of their topic.
            let is_newest = newest.next().unwrap_or(true);
            if is_new {
                self.position = self.position.max(position);
                if position == self.position {
                    self.cursor = event.cursor;
                }
                if is_newest && !event.is_withdrawn() {
                    items.push(FeedItem::Event(Arc::clone(event)));
                }
            }
        }
        self.live_from = self.live_from.max(self.next);
        state.ring.move_reader(&mut self.reader, self.next);
        if items.len() > full - max {
            RingPoll::Ready
        } else if state.closed {
            RingPoll::Closed
        } else {
            state.waiters.wait(self.slot, context.waker(), true);
            RingPoll::Empty
        }
    }

    /// Queues a loss notice at the current position, merging it with an adjacent one.
    fn report_loss(&mut self) {
        let resumed_from = self.cursor_at(self.position);
        if let Some(FeedItem::Lost { resumed_from: previous, .. }) = self.ready.back_mut() {
            *previous = resumed_from;
        } else {
            self.ready.push_back(FeedItem::Lost { requested: None, resumed_from });
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = self.watch.state();
        state.waiters.leave(self.slot);
        state.ring.remove_reader(&self.reader);
        drop(state);
        if let Some(on_drop) = self.on_drop.take() {
            on_drop(self.watch.id());
        }
    }
}
