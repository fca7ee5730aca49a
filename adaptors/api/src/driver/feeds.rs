//! Polls a connection's topic subscriptions in round-robin order, buffering at most one batch for each.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use framegate_broker::{BrokerError, ConsumerId, FeedItem, Name, Principal, SlowConsumerPolicy, Subscribe};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use super::limits::{FEED_ITEMS_MAX, SUBSCRIPTIONS_MAX};
use super::port::{Feed, Port};
use crate::session::outbound::Outbound;
use crate::session::{Session, SessionError, Subscribed};

/// The consumer, the serial number and the result of a subscribe request.
type Started<F> = (ConsumerId, u64, Result<F, BrokerError>);

struct Active<F> {
    consumer: ConsumerId,
    patterns: Vec<Name>,
    feed: F,
    paused: bool,
    buffered: VecDeque<FeedItem>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FeedOutcome {
    Idle,
    Delivered,
    /// The broker has stopped.
    Stopped,
}

pub(super) struct Feeds<F> {
    active: Vec<Active<F>>,
    starting: FuturesUnordered<BoxFuture<'static, Started<F>>>,
    /// The entries of `starting` that have not been cancelled.
    pending: Vec<(ConsumerId, u64, Vec<Name>)>,
    /// Requests that failed without reaching the broker. `poll_started` reports them.
    rejected: Vec<(ConsumerId, BrokerError)>,
    /// The number of the latest request. It distinguishes a cancelled request from a new one by the same
    /// consumer.
    serial: u64,
    /// The round-robin position in `active`.
    next: usize,
}

impl<F: Feed + 'static> Feeds<F> {
    pub(super) fn new() -> Self {
        Self {
            active: Vec::new(),
            starting: FuturesUnordered::new(),
            pending: Vec::new(),
            rejected: Vec::new(),
            serial: 0,
            next: 0,
        }
    }

    /// Starts a subscription. `poll_started` returns the result.
    pub(super) fn start<P: Port<Feed = F>>(
        &mut self,
        port: &P,
        principal: &Principal,
        vhost: &Name,
        consumer: ConsumerId,
        request: Subscribe,
    ) {
        let exists = self.active.iter().any(|entry| entry.consumer == consumer)
            || self.pending.iter().any(|(id, ..)| *id == consumer);
        if exists {
            return self.rejected.push((consumer, BrokerError::ConsumerExists));
        }
        if self.active.len() + self.starting.len() >= SUBSCRIPTIONS_MAX {
            let max = SUBSCRIPTIONS_MAX as u64;
            let limit = BrokerError::Limit { what: "subscriptions per connection", max };
            return self.rejected.push((consumer, limit));
        }
        self.serial += 1;
        let serial = self.serial;
        self.pending.push((consumer, serial, request.patterns.clone()));
        let started = port.subscribe(principal.clone(), vhost.clone(), request);
        self.starting.push(started.map(move |result| (consumer, serial, result)).boxed());
    }

    /// Cancels an active or starting subscription. Returns whether it existed.
    pub(super) fn end(&mut self, consumer: ConsumerId) -> bool {
        let before = self.active.len() + self.pending.len();
        self.active.retain(|entry| entry.consumer != consumer);
        self.pending.retain(|(id, ..)| *id != consumer);
        self.active.len() + self.pending.len() < before
    }

    /// Returns whether no subscription is active.
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Iterates over the patterns of the active subscriptions.
    pub(super) fn patterns(&self) -> impl Iterator<Item = &Name> {
        self.active.iter().flat_map(|active| &active.patterns)
    }

    pub(super) fn end_all(&mut self) {
        self.active = Vec::new();
        self.pending = Vec::new();
        self.starting = FuturesUnordered::new();
    }

    pub(super) fn resume(&mut self, consumer: ConsumerId) {
        if let Some(active) = self.active.iter_mut().find(|entry| entry.consumer == consumer) {
            active.paused = false;
        }
    }

    /// Sets the slow-consumer policy of a subscription.
    pub(super) fn set_slow_consumer_policy(&mut self, consumer: ConsumerId, slow: SlowConsumerPolicy) {
        if let Some(active) = self.active.iter_mut().find(|entry| entry.consumer == consumer) {
            active.feed.set_slow_consumer_policy(slow);
        }
    }

    /// Returns the next subscription that has started or failed.
    pub(super) fn poll_started(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<(ConsumerId, Result<Subscribed, BrokerError>)> {
        if let Some((consumer, error)) = self.rejected.pop() {
            return Poll::Ready((consumer, Err(error)));
        }
        while !self.starting.is_empty()
            && let Poll::Ready(Some((consumer, serial, result))) = self.starting.poll_next_unpin(cx)
        {
            let Some(index) = self.pending.iter().position(|entry| entry.1 == serial) else { continue };
            let (.., patterns) = self.pending.swap_remove(index);
            let result = result.map(|feed| {
                let subscribed = Subscribed { cursor: feed.cursor(), exact: feed.exact() };
                let buffered = VecDeque::new();
                // Most connections have one subscription, and `push` would reserve four.
                self.active.reserve_exact(1);
                self.active.push(Active { consumer, patterns, feed, paused: false, buffered });
                subscribed
            });
            return Poll::Ready((consumer, result));
        }
        Poll::Pending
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
        let count = self.active.len();
        self.next = self.next.wrapping_add(1);
        for turn in 0..count {
            let index = (self.next.wrapping_add(turn)) % count;
            let Some(active) = self.active.get_mut(index).filter(|entry| !entry.paused) else { continue };
            if out.len() >= output_max {
                break;
            }
            if active.buffered.is_empty() {
                let mut items = Vec::new();
                match active.feed.poll_next(cx, &mut items, FEED_ITEMS_MAX) {
                    Poll::Ready(true) => active.buffered = items.into(),
                    Poll::Ready(false) => return Ok(FeedOutcome::Stopped),
                    Poll::Pending => continue,
                }
            }
            while let Some(item) = active.buffered.pop_front() {
                outcome = FeedOutcome::Delivered;
                active.paused = !session.feed(active.consumer, &item, out)?;
                let interrupted = !out.unsubscribe.is_empty() || out.close.is_some();
                if active.paused || interrupted || out.len() >= output_max {
                    break;
                }
            }
            if active.buffered.is_empty() {
                active.buffered = VecDeque::new();
            }
        }
        Ok(outcome)
    }
}
