//! Batches the input of a client that sends many small writes without waiting for their answers.
//!
//! Each read costs a wakeup, a shard pass and often a disk sync. For a fast stream of acks or pipelined
//! publishes, the driver therefore pauses briefly after a read, so that the next one returns many messages.
//! It does so only while the pause cannot stall the client: the client's *window*, the number of messages that
//! it can send without hearing from the server, must last for several pauses.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use framegate_broker::{Answer, Credit, Effect, Lease, Request, RequestId};
use tokio::time::Instant;

use super::limits::READ_BUFFER_BYTES;

/// The timer rounds this up to its next millisecond.
const PAUSE: Duration = Duration::from_micros(500);
/// The period over which the message rate is measured.
const PERIOD: Duration = Duration::from_millis(32);
/// Messages per second below which a pause would gather too few to pay for its timer.
const RATE_MIN: u128 = 3000;
/// How long the client's window must last at the measured rate.
const WINDOW_TIME_MIN: Duration = Duration::from_millis(4);
/// Periods without pauses after the rate fell during them, in case they were the cause.
const BACKOFF_PERIODS: u8 = 8;

/// The requests since the previous read.
#[derive(Debug, Default)]
struct Tally {
    acks: u32,
    /// Publishes that await a cumulative confirm, and the id of the last one.
    publishes: u32,
    last_publish: Option<RequestId>,
    /// Whether the client may be waiting for the result of some other request.
    is_urgent: bool,
}

#[derive(Debug)]
pub(super) struct ReadBatching {
    tally: Tally,
    /// The last id and the number of the publishes of each read that is not confirmed yet.
    unconfirmed: VecDeque<(RequestId, u32)>,
    unconfirmed_count: u32,
    /// The recent peak of `unconfirmed_count`, once the client has published.
    confirm_window: Option<u32>,
    /// The smallest prefetch limit that the client has set.
    prefetch_min: u32,
    /// Whether the client's latest publish was not pipelined, so that the next one must not wait either.
    is_interactive: bool,
    period_start: Instant,
    period_messages: u32,
    /// The message rate of the previous period, if that had no pauses.
    unbatched_rate: u128,
    backoff_periods: u8,
    is_active: bool,
    paused_until: Option<Instant>,
}

impl ReadBatching {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            tally: Tally::default(),
            unconfirmed: VecDeque::new(),
            unconfirmed_count: 0,
            confirm_window: None,
            prefetch_min: u32::MAX,
            is_interactive: false,
            period_start: now,
            period_messages: 0,
            unbatched_rate: 0,
            backoff_periods: 0,
            is_active: false,
            paused_until: None,
        }
    }

    pub(super) fn on_request(&mut self, id: RequestId, request: &Request) {
        match request {
            Request::Publish(publish) if publish.answer == Answer::Cumulative => {
                self.tally.publishes = self.tally.publishes.saturating_add(1);
                self.tally.last_publish = Some(id);
            }
            Request::Settle(settle) if !settle.answer => {
                let count = match &settle.lease {
                    Lease::Positions(_, seqs) => u32::try_from(seqs.len()).unwrap_or(u32::MAX),
                    Lease::Token(_) => 1,
                };
                self.tally.acks = self.tally.acks.saturating_add(count);
            }
            Request::Consume(consume) => self.on_prefetch(consume.prefetch),
            Request::Credit(Credit::Consumer(_, limit) | Credit::Pool(_, limit)) => self.on_prefetch(*limit),
            // A group may withhold further events until one is settled.
            Request::ConsumeGroup(..) => self.on_prefetch(Some(1)),
            Request::Define(_)
            | Request::DefineAnyDurability(_)
            | Request::Cancel(_)
            | Request::Credit(_)
            | Request::Report(_)
            | Request::Configure(_) => {
                self.tally.is_urgent = true;
            }
            _ => (self.tally.is_urgent, self.is_interactive) = (true, true),
        }
    }

    fn on_prefetch(&mut self, limit: Option<u32>) {
        self.prefetch_min = self.prefetch_min.min(limit.unwrap_or(u32::MAX));
        self.tally.is_urgent = true;
        self.is_active = false;
    }

    pub(super) fn on_effect(&mut self, effect: &Effect) {
        if let Effect::Confirmed { upto } | Effect::Refused { id: upto, .. } = effect {
            while let Some((_, count)) = self.unconfirmed.pop_front_if(|(last, _)| *last <= *upto) {
                self.unconfirmed_count = self.unconfirmed_count.saturating_sub(count);
            }
        }
    }

    /// Accounts for a read whose requests were passed to `on_request`, and starts a pause if that is safe.
    pub(super) fn on_read(&mut self, bytes: usize, now: Instant) {
        let Tally { acks, publishes, last_publish, is_urgent } = mem::take(&mut self.tally);
        if let Some(last) = last_publish {
            self.unconfirmed.push_back((last, publishes));
            self.unconfirmed_count = self.unconfirmed_count.saturating_add(publishes);
            self.confirm_window = self.confirm_window.max(Some(self.unconfirmed_count));
            self.is_interactive = is_urgent || self.unconfirmed_count == 1;
        }
        self.period_messages = self.period_messages.saturating_add(acks.max(publishes));
        if now >= self.period_start + PERIOD {
            self.end_period(now);
        }
        // After a large read, more input is probably waiting.
        let is_small = bytes < READ_BUFFER_BYTES / 2;
        if self.is_active && is_small && !is_urgent && !self.is_interactive && acks.max(publishes) > 0 {
            self.paused_until = Some(now + PAUSE);
        }
    }

    fn end_period(&mut self, now: Instant) {
        let elapsed = now - mem::replace(&mut self.period_start, now);
        let rate = u128::from(mem::take(&mut self.period_messages)) * 1_000_000 / elapsed.as_micros();
        let window = self.prefetch_min.min(self.confirm_window.unwrap_or(u32::MAX));
        let has_headroom = rate * WINDOW_TIME_MIN.as_millis() <= u128::from(window) * 1000;
        self.backoff_periods = match self.is_active && rate < RATE_MIN.max(self.unbatched_rate / 2) {
            true => BACKOFF_PERIODS,
            false => self.backoff_periods.saturating_sub(1),
        };
        self.unbatched_rate = if self.is_active { 0 } else { rate };
        self.is_active = rate >= RATE_MIN && has_headroom && self.backoff_periods == 0;
        // The peak halves in about a second, so that a client that narrows its window is noticed.
        self.confirm_window = self.confirm_window.map(|peak| peak - peak.div_ceil(48));
    }

    /// Returns the end of the current pause.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Ends the pause if it is over.
    pub(super) fn expire(&mut self, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::{Consume, ConsumerId, Name, Outcome, Publish, Seq, Settle};
    use framegate_frame::{Frame, FrameKind, Limits};

    use super::*;

    /// A client that writes one request every 100 microseconds, and whose every write is read at once.
    struct Client {
        batching: ReadBatching,
        now: Instant,
        last_id: u64,
    }

    impl Client {
        fn new() -> Self {
            let now = Instant::now();
            Self { batching: ReadBatching::new(now), now, last_id: 0 }
        }

        /// Returns whether a pause follows the read.
        fn send(&mut self, request: &Request) -> bool {
            self.now += Duration::from_micros(100);
            self.last_id += 1;
            self.batching.expire(self.now + PAUSE);
            self.batching.on_request(RequestId(self.last_id), request);
            self.batching.on_read(300, self.now);
            self.batching.paused_until().is_some()
        }

        /// Publishes with up to `window` confirms outstanding, and returns the number of pauses.
        fn publish(&mut self, count: usize, window: u64) -> usize {
            let request = publish(Answer::Cumulative);
            let mut pauses = 0;
            for _ in 0..count {
                let upto = RequestId((self.last_id + 1).saturating_sub(window));
                self.batching.on_effect(&Effect::Confirmed { upto });
                pauses += usize::from(self.send(&request));
            }
            pauses
        }

        fn consume(&mut self, prefetch: Option<u32>) {
            self.send(&Request::Consume(Consume {
                prefetch,
                ..Consume::new(ConsumerId(1), Name::default())
            }));
        }

        /// Returns the number of pauses.
        fn ack(&mut self, count: usize) -> usize {
            let lease = Lease::Positions(ConsumerId(1), vec![Seq(1)]);
            let request = Request::Settle(Settle::new(lease, Outcome::Ack));
            (0..count).filter(|_| self.send(&request)).count()
        }
    }

    fn publish(answer: Answer) -> Request {
        let frame = Frame::build(FrameKind::Event, [], b"", &Limits::GATEWAY).unwrap();
        Request::Publish(Publish { answer, ..Publish::new(Name::default(), Name::default(), frame) })
    }

    #[test]
    fn a_pipelining_publisher_is_batched_if_its_window_outlasts_the_pause() {
        for (window, pauses) in [(1000, 1000), (10, 0), (1, 0)] {
            let mut client = Client::new();
            client.publish(400, window);
            assert_eq!(client.publish(1000, window), pauses, "window {window}");
        }
    }

    #[test]
    fn a_publisher_that_starts_to_wait_for_each_confirm_is_not_delayed() {
        let mut client = Client::new();
        client.consume(None);
        assert!(client.publish(1000, 1000) > 0);
        assert_eq!(client.publish(10, 1), 0);
        assert_eq!(client.ack(1000), 0, "its acks must not delay its next publish");
    }

    #[test]
    fn a_narrowed_window_is_noticed() {
        let mut client = Client::new();
        client.publish(1000, 1000);
        client.publish(60_000, 10);
        assert_eq!(client.publish(1000, 10), 0);
    }

    #[test]
    fn acks_are_batched_if_every_prefetch_limit_outlasts_the_pause() {
        let mut client = Client::new();
        client.consume(Some(1000));
        client.ack(400);
        assert_eq!(client.ack(1000), 1000);
        client.consume(Some(10));
        assert_eq!(client.ack(1000), 0);
    }

    #[test]
    fn publishes_without_confirms_are_not_delayed() {
        let mut client = Client::new();
        let request = publish(Answer::None);
        assert!(!(0..1000).any(|_| client.send(&request)));
    }

    #[test]
    fn pauses_stop_for_a_while_if_the_rate_falls() {
        let mut client = Client::new();
        assert!(client.ack(420) > 0);
        // This period has less than half the rate of the first one, though more than `RATE_MIN`.
        client.now += Duration::from_millis(22);
        assert_eq!(client.ack(2000), 0);
        assert!(client.ack(1000) > 0);
    }
}
