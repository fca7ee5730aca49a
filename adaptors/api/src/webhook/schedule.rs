//! Decides which request a worker sends next, and when.
//!
//! Events are sent oldest first. While those requests fail, one of the concurrent requests is kept for the newest
//! event that has had no attempt, so that it does not wait behind them. If the receiver is unavailable, these are the
//! only requests during the throttle's pause, and at most one is sent each second.
//!
//! A worker with one request at a time promises order, so none of its events overtakes. Neither do those of a worker
//! without a throttle. An ordered group leases one event of a key at a time, so overtaking never reorders a key.

use std::time::Duration;

use framegate_broker::Delivery;
use tokio::time::Instant;

use super::batch::{Batching, NextBatch, UnsentDeliveries};
use super::capacity::Capacity;
use super::concurrency::{Answer, Concurrency};
use super::endpoint::Attempt;
use super::retry::Verdict;
use super::throttle::Throttle;

/// The time between requests for the newest event to an unavailable receiver, and between fetches that find none.
const NEWEST_INTERVAL: Duration = Duration::from_secs(1);

/// The end of the backlog from which a request takes its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Oldest,
    Newest,
}

/// What the worker does next.
pub(super) enum Step {
    Send(End, Vec<Delivery>),
    /// Fetch the group's newest event, and pass it to [`Schedule::on_fetched`].
    FetchNewest,
    /// Wait for an event or a response, or until this time.
    Wait(Option<Instant>),
}

/// The state of the newest end of the backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Newest {
    Idle,
    Fetching,
    Sending,
}

pub(super) struct Schedule<'a> {
    pub(super) backlog: UnsentDeliveries,
    throttle: Option<&'a mut Throttle>,
    batching: Option<Batching>,
    concurrency: Concurrency,
    oldest_in_flight: u32,
    is_oldest_failing: bool,
    newest: Newest,
    /// The ends take turns, so that neither uses up a rate limit.
    last_sent: End,
    next_fetch: Instant,
    /// When an unavailable receiver may get the newest event again.
    next_probe: Instant,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(
        throttle: Option<&'a mut Throttle>,
        batching: Option<Batching>,
        concurrency: Concurrency,
    ) -> Self {
        let now = Instant::now();
        Self {
            backlog: UnsentDeliveries::default(),
            throttle,
            batching,
            concurrency,
            oldest_in_flight: 0,
            is_oldest_failing: false,
            newest: Newest::Idle,
            last_sent: End::Oldest,
            next_fetch: now,
            next_probe: now,
        }
    }

    pub(super) fn throttle(&self) -> Option<&Throttle> {
        self.throttle.as_deref()
    }

    /// Whether no event is unsent or in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.backlog.is_empty() && self.backlog.newest.is_none() && !self.has_request()
    }

    fn has_request(&self) -> bool {
        self.oldest_in_flight > 0 || self.newest != Newest::Idle
    }

    /// Returns how many unsettled events fill all requests.
    pub(super) fn prefetch(&self) -> u32 {
        self.concurrency.limit().saturating_mul(self.events_per_request())
    }

    fn events_per_request(&self) -> u32 {
        self.batching.map_or(1, |batching| batching.events_max)
    }

    /// While half of the server's connections are in use, a worker sends one request at a time, so that receivers which
    /// hang leave connections for the others.
    pub(super) fn next(&mut self, now: Instant, connections: &Capacity) -> Step {
        if !connections.allows_idle() && self.has_request() {
            return Step::Wait(None);
        }
        if let Some(deadline) = self.throttle().and_then(|throttle| throttle.blocked_until(now)) {
            return Step::Wait(Some(deadline));
        }
        let ends = match self.last_sent {
            End::Oldest => [End::Newest, End::Oldest],
            End::Newest => [End::Oldest, End::Newest],
        };
        let allowed = self.concurrency.allowed(connections.spare());
        let mut wake_at = None;
        for end in ends {
            let step = match end {
                End::Oldest => self.next_oldest(now, allowed),
                End::Newest => self.next_newest(now, allowed),
            };
            match step {
                Step::Wait(deadline) => wake_at = wake_at.into_iter().chain(deadline).min(),
                Step::FetchNewest => return step,
                Step::Send(..) => {
                    self.last_sent = end;
                    if let Some(throttle) = &mut self.throttle {
                        throttle.on_request(now);
                    }
                    return step;
                }
            }
        }
        Step::Wait(wake_at)
    }

    /// Takes the result of a fetch: the event to send, if any, and whether the group had no new event.
    pub(super) fn on_fetched(&mut self, delivery: Option<Delivery>, is_drained: bool, now: Instant) {
        self.newest = Newest::Idle;
        self.backlog.newest = delivery;
        if is_drained {
            self.is_oldest_failing = false;
            self.next_fetch = now + NEWEST_INTERVAL;
        }
    }

    /// Ends a [`Step::Send`]. It has no attempt if none of its events could be encoded.
    pub(super) fn on_sent(&mut self, end: End, attempt: Option<&Attempt>, now: Instant) {
        match end {
            End::Oldest => self.oldest_in_flight -= 1,
            End::Newest => self.newest = Newest::Idle,
        }
        let Some(attempt) = attempt else { return };
        let answer = match attempt.verdict {
            _ if attempt.is_unavailable() => Answer::Unavailable,
            Verdict::Delivered => Answer::Accepted(attempt.duration),
            _ => Answer::Refused,
        };
        self.concurrency.on_answer(answer, self.oldest_in_flight);
        if end == End::Oldest {
            self.is_oldest_failing = attempt.verdict != Verdict::Delivered;
        }
        if let Some(throttle) = &mut self.throttle {
            throttle.on_attempt(attempt, now);
        }
    }

    /// Returns the earliest time of the next request if the sender is paused.
    pub(super) fn next_attempt(&self, now: Instant) -> Option<Instant> {
        let throttle = self.throttle()?;
        let end = throttle.paused_until(now)?;
        let will_probe = self.is_overtaking() && self.newest != Newest::Sending && self.backlog.has_untried();
        let next = if will_probe && self.next_probe > now { end.min(self.next_probe) } else { end };
        Some(next).max(throttle.blocked_until(now))
    }

    fn is_unavailable(&self) -> bool {
        self.throttle().is_some_and(Throttle::is_unavailable)
    }

    fn is_overtaking(&self) -> bool {
        self.concurrency.limit() > 1
            && self.throttle.is_some()
            && (self.is_oldest_failing || self.is_unavailable())
    }

    fn next_oldest(&mut self, now: Instant, allowed: u32) -> Step {
        if let Some(end) = self.throttle().and_then(|throttle| throttle.paused_until(now)) {
            return Step::Wait(Some(end));
        }
        let is_shared = self.is_overtaking() || self.newest != Newest::Idle || self.backlog.newest.is_some();
        let limit = if self.is_unavailable() { 1 } else { allowed - u32::from(is_shared) };
        if self.oldest_in_flight >= limit {
            return Step::Wait(None);
        }
        match self.backlog.next_batch(self.batching.as_ref(), now) {
            NextBatch::Ready(batch) => {
                self.oldest_in_flight += 1;
                // While batches have room, more requests would only make them smaller.
                if batch.len() >= self.events_per_request() as usize || !self.backlog.is_empty() {
                    self.concurrency.on_request(self.oldest_in_flight);
                }
                Step::Send(End::Oldest, batch)
            }
            NextBatch::WaitUntil(deadline) => Step::Wait(Some(deadline)),
            NextBatch::Empty => Step::Wait(None),
        }
    }

    fn next_newest(&mut self, now: Instant, allowed: u32) -> Step {
        if self.newest != Newest::Idle || self.oldest_in_flight >= allowed {
            return Step::Wait(None);
        }
        // A worker that holds no events gets each new one without fetching it.
        let is_busy = self.oldest_in_flight > 0 || !self.backlog.is_empty();
        let wants_fetch = self.is_overtaking() && is_busy && self.backlog.newest.is_none();
        if wants_fetch && self.next_fetch <= now {
            self.newest = Newest::Fetching;
            return Step::FetchNewest;
        }
        let fetch_at = wants_fetch.then_some(self.next_fetch);
        // The events that the worker holds need not overtake, unless an unavailable receiver holds them up.
        let is_probe = self.is_overtaking() && self.is_unavailable();
        if is_probe && self.next_probe > now {
            return Step::Wait(fetch_at.into_iter().chain([self.next_probe]).min());
        }
        let delivery = if is_probe { self.backlog.take_untried() } else { self.backlog.newest.take() };
        let Some(delivery) = delivery else { return Step::Wait(fetch_at) };
        self.newest = Newest::Sending;
        self.next_probe = now + NEWEST_INTERVAL;
        Step::Send(End::Newest, vec![delivery])
    }
}
