//! Polls a connection's topic subscriptions in round-robin order, buffering at most one batch for each.
//!
//! A few subscriptions are all polled whenever the task runs. Beyond that, each gets its own waker, so that an
//! event costs the same however many subscriptions the connection has.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use framegate_broker::feed::StartFilter;
use framegate_broker::{
    BrokerError, ConsumerId, FeedItem, Name, PresenceWatcher, Principal, SlowConsumerPolicy, Subscribe,
};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::limits::FEED_ITEMS_MAX;
use super::port::{Feed, Port};
use super::starting_feeds::{Pending, Starting};
use super::woken_feeds::{FeedWaker, WokenFeeds};
use crate::session::outbound::Outbound;
use crate::session::{Session, SessionError, Subscribed};

/// The number of subscriptions up to which polling all of them is cheaper than tracking their wake-ups.
const POLL_ALL_MAX: usize = 4;

thread_local! {
    /// The list for the next batch of items. An idle subscription keeps none.
    static SPARE_ITEMS: Cell<Vec<FeedItem>> = const { Cell::new(Vec::new()) };
}

struct Active<F> {
    consumer: ConsumerId,
    patterns: Box<[Name]>,
    feed: F,
    paused: bool,
    /// Whether the session has been told that the replay is complete.
    is_caught_up: bool,
    /// Whether the session has resumed the subscription, and has not been told since that no event is left.
    is_resumed: bool,
    buffered: VecDeque<FeedItem>,
    /// Set if the connection tracks wake-ups.
    waker: Option<Arc<FeedWaker>>,
    presence: Option<Box<PresenceWatcher>>,
}

impl<F: Feed> Active<F> {
    /// Passes up to one batch of presence events and one of items to the session.
    fn deliver(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
        output_max: usize,
    ) -> Result<FeedOutcome, SessionError> {
        let mut count = 0;
        while let Some(watcher) = &mut self.presence
            && count < FEED_ITEMS_MAX
            && out.len() < output_max
            && let Poll::Ready(event) = watcher.poll_next(cx)
        {
            session.presence(self.consumer, &event, out)?;
            count += 1;
        }
        Ok(match self.deliver_items(cx, session, out, output_max)? {
            FeedOutcome::Idle if count > 0 => FeedOutcome::Delivered,
            outcome => outcome,
        })
    }

    fn deliver_items(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
        output_max: usize,
    ) -> Result<FeedOutcome, SessionError> {
        if self.paused {
            return Ok(FeedOutcome::Idle);
        }
        if !self.buffered.is_empty() {
            self.feed.drop_removed(&mut self.buffered);
        }
        if self.buffered.is_empty() {
            self.report_caught_up(session);
            let mut items = SPARE_ITEMS.take();
            match self.feed.poll_next(cx, &mut items, FEED_ITEMS_MAX) {
                Poll::Ready(true) => self.buffered = items.into(),
                Poll::Ready(false) => return Ok(FeedOutcome::Stopped),
                Poll::Pending => {
                    SPARE_ITEMS.set(items);
                    self.report_caught_up(session);
                    return Ok(self.report_drained(session, out));
                }
            }
        }
        while let Some(item) = self.buffered.pop_front() {
            self.paused = !session.feed(self.consumer, &item, out)?;
            let interrupted = !out.unsubscribe.is_empty() || out.close.is_some();
            if self.paused || interrupted || out.len() >= output_max {
                break;
            }
        }
        if self.buffered.is_empty() {
            SPARE_ITEMS.set(std::mem::take(&mut self.buffered).into());
        } else if self.buffered.capacity() > 4 * self.buffered.len() {
            // A paused subscription must not keep the large list of another one.
            self.buffered.shrink_to_fit();
        }
        Ok(FeedOutcome::Delivered)
    }

    fn report_caught_up(&mut self, session: &mut dyn Session) {
        if !self.is_caught_up && self.feed.is_caught_up() {
            self.is_caught_up = true;
            session.feed_caught_up(self.consumer);
        }
    }

    fn report_drained(&mut self, session: &mut dyn Session, out: &mut Outbound) -> FeedOutcome {
        if !self.is_resumed || !self.feed.is_caught_up() {
            return FeedOutcome::Idle;
        }
        self.is_resumed = false;
        let before = (out.len(), out.request_count());
        session.feed_drained(self.consumer, out);
        if (out.len(), out.request_count()) == before { FeedOutcome::Idle } else { FeedOutcome::Delivered }
    }

    /// Makes a later call of [`Feeds::feed`] visit the subscription.
    fn schedule(&self) {
        if let Some(waker) = &self.waker {
            waker.enqueue();
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FeedOutcome {
    Idle,
    Delivered,
    /// The broker has stopped.
    Stopped,
}

pub(super) struct Feeds<F> {
    /// Sorted by consumer.
    active: Vec<Active<F>>,
    /// Set once the connection has had more than `POLL_ALL_MAX` subscriptions.
    woken: Option<Arc<WokenFeeds>>,
    /// Set while a request has yet to be reported.
    starting: Option<Box<Starting<F>>>,
    /// The round-robin position in `active`.
    next: usize,
}

impl<F: Feed + 'static> Feeds<F> {
    pub(super) fn new() -> Self {
        Self { active: Vec::new(), woken: None, starting: None, next: 0 }
    }

    /// Starts a subscription. `poll_started` returns the result.
    pub(super) fn start<P: Port<Feed = F>>(
        &mut self,
        port: &P,
        principal: &Principal,
        vhost: &Name,
        consumer: ConsumerId,
        (request, filter): (Subscribe, Option<StartFilter>),
        subscriptions_max: usize,
    ) {
        let is_active = self.index_of(consumer).is_ok();
        let starting = self.starting.get_or_insert_with(|| Box::new(Starting::new()));
        if is_active || starting.contains(consumer) {
            return starting.reject(consumer, BrokerError::ConsumerExists);
        }
        if self.active.len() + starting.in_flight() >= subscriptions_max {
            let max = subscriptions_max as u64;
            return starting
                .reject(consumer, BrokerError::Limit { what: "subscriptions per connection", max });
        }
        let patterns = request.patterns.as_slice().into();
        starting.add(consumer, patterns, port.subscribe(principal.clone(), vhost.clone(), request, filter));
    }

    /// Returns a future that completes once the starting subscriptions have started, failed or been cancelled. It
    /// omits those that an earlier such future covers.
    pub(super) fn until_started(&mut self) -> BoxFuture<'static, Result<(), BrokerError>> {
        let (sender, guard) = watch::channel(false);
        if let Some(starting) = &mut self.starting {
            starting.hold(&guard);
        }
        Box::pin(async move {
            sender.closed().await;
            Ok(())
        })
    }

    /// Returns whether requests wait for a subscription to start.
    pub(super) fn is_awaited(&self) -> bool {
        self.starting.as_ref().is_some_and(|starting| starting.is_awaited())
    }

    /// Cancels an active or starting subscription. Returns whether it existed.
    pub(super) fn end(&mut self, consumer: ConsumerId) -> bool {
        if let Ok(index) = self.index_of(consumer) {
            self.active.remove(index);
            return true;
        }
        self.starting.as_mut().is_some_and(|starting| starting.cancel(consumer))
    }

    /// Returns whether a subscription is active or starting.
    pub(super) fn has_any(&self) -> bool {
        !self.active.is_empty() || self.starting.as_ref().is_some_and(|starting| starting.has_pending())
    }

    /// Returns whether `poll_started` has a result to come.
    pub(super) fn is_starting(&self) -> bool {
        self.starting.is_some()
    }

    /// Returns whether no subscription is active.
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Returns whether a subscription waits for events that are being read from the store.
    pub(super) fn is_replaying(&self) -> bool {
        self.active.iter().any(|active| !active.paused && !active.feed.is_caught_up())
    }

    /// Iterates over the patterns of the active subscriptions.
    pub(super) fn patterns(&self) -> impl Iterator<Item = &Name> {
        self.active.iter().flat_map(|active| active.patterns.iter())
    }

    pub(super) fn end_all(&mut self) {
        self.active = Vec::new();
        self.woken = None;
        if let Some(starting) = &mut self.starting {
            starting.cancel_all();
        }
        self.starting.take_if(|starting| starting.is_done());
    }

    pub(super) fn pause(&mut self, consumer: ConsumerId) {
        if let Some(active) = self.find(consumer) {
            active.paused = true;
        }
    }

    pub(super) fn resume(&mut self, consumer: ConsumerId) {
        if let Some(active) = self.find(consumer) {
            active.paused = false;
            active.is_resumed = true;
            active.schedule();
        }
    }

    /// Sets the slow-consumer policy of a subscription.
    pub(super) fn set_slow_consumer_policy(&mut self, consumer: ConsumerId, slow: SlowConsumerPolicy) {
        if let Some(active) = self.find(consumer) {
            active.feed.set_slow_consumer_policy(slow);
        }
    }

    /// Starts passing the presence events of a subscription to the session.
    pub(super) fn watch_presence(&mut self, consumer: ConsumerId) {
        if let Some(active) = self.find(consumer) {
            active.presence = active.feed.watch_presence().map(Box::new);
            active.schedule();
        }
    }

    /// Applies a principal that has every right of the previous one.
    pub(super) fn set_principal(&mut self, principal: &Principal) {
        self.active.iter_mut().for_each(|active| active.feed.set_principal(principal));
        if let Some(starting) = &mut self.starting {
            starting.set_principal(principal);
        }
    }

    /// Gives the session the position of each subscription whose items it has all taken.
    pub(super) fn report_positions(&mut self, session: &mut dyn Session, out: &mut Outbound) {
        for active in self.active.iter_mut().filter(|active| !active.paused && active.buffered.is_empty()) {
            session.feed_position(active.consumer, active.feed.position(), out);
        }
    }

    /// Returns the next subscription that has started or failed.
    pub(super) fn poll_started(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<(ConsumerId, Result<Subscribed, BrokerError>)> {
        let Some(starting) = &mut self.starting else { return Poll::Pending };
        let polled = starting.poll_next(cx);
        self.starting.take_if(|starting| starting.is_done());
        let (consumer, result) = ready!(polled);
        Poll::Ready((consumer, result.map(|(pending, feed)| self.activate(pending, feed))))
    }

    /// Passes one batch from each subscription to the session, until `out` holds `output_max` bytes.
    pub(super) fn feed(
        &mut self,
        cx: &mut Context<'_>,
        session: &mut dyn Session,
        out: &mut Outbound,
        output_max: usize,
    ) -> Result<FeedOutcome, SessionError> {
        let mut outcome = FeedOutcome::Idle;
        let count = self.woken.as_ref().map_or(self.active.len(), |woken| woken.register(cx.waker()));
        self.next = self.next.wrapping_add(1);
        for turn in 0..count {
            if out.len() >= output_max {
                break;
            }
            let index = match &self.woken {
                Some(woken) => woken.pop().and_then(|consumer| self.index_of(consumer).ok()),
                None => Some(self.next.wrapping_add(turn) % count),
            };
            let Some(active) = index.and_then(|index| self.active.get_mut(index)) else { continue };
            let result = match active.waker.as_ref().map(FeedWaker::rearm) {
                Some(waker) => active.deliver(&mut Context::from_waker(&waker), session, out, output_max),
                None => active.deliver(cx, session, out, output_max),
            };
            match result? {
                FeedOutcome::Idle => {}
                FeedOutcome::Delivered => {
                    outcome = FeedOutcome::Delivered;
                    // It may have more items, and no wake-up will announce them.
                    active.schedule();
                }
                FeedOutcome::Stopped => return Ok(FeedOutcome::Stopped),
            }
        }
        Ok(outcome)
    }

    fn activate(&mut self, pending: Pending, mut feed: F) -> Subscribed {
        let Pending { consumer, patterns, renewed, .. } = pending;
        if let Some(principal) = renewed {
            feed.set_principal(&principal);
        }
        let subscribed = Subscribed { cursor: feed.cursor(), exact: feed.exact() };
        if self.woken.is_none() && self.active.len() >= POLL_ALL_MAX {
            let woken = self.woken.insert(Arc::default());
            self.active.iter_mut().for_each(|active| active.waker = Some(woken.add(active.consumer)));
        }
        let waker = self.woken.as_ref().map(|woken| woken.add(consumer));
        if self.active.len() == self.active.capacity() {
            // Most connections have one subscription, and doubling would waste much of a large table.
            self.active.reserve_exact(1 + self.active.len() / 8);
        }
        let (Ok(index) | Err(index)) = self.index_of(consumer);
        let buffered = VecDeque::new();
        self.active.insert(
            index,
            Active {
                consumer,
                patterns,
                feed,
                paused: false,
                is_caught_up: false,
                is_resumed: false,
                buffered,
                waker,
                presence: None,
            },
        );
        subscribed
    }

    fn index_of(&self, consumer: ConsumerId) -> Result<usize, usize> {
        self.active.binary_search_by_key(&consumer, |active| active.consumer)
    }

    fn find(&mut self, consumer: ConsumerId) -> Option<&mut Active<F>> {
        let index = self.index_of(consumer).ok()?;
        self.active.get_mut(index)
    }
}
