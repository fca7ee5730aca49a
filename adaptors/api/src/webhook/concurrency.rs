//! Adapts the number of a worker's concurrent requests to its receiver.
//!
//! A receiver with spare capacity answers more requests in the same time, while a busy one queues them. So after each
//! round of answers, the limit moves towards the value at which a request takes [`TOLERANCE`] times as long as usual.
//! Failures halve it, and it then grows by one request per round until it is well past the value at which they began.

use std::ops::RangeInclusive;
use std::time::Duration;

/// How much slower the receiver may become. This is also the growth per round while it does not slow down.
const TOLERANCE: f64 = 1.5;
/// The fewest answers in a round, so that a single slow or refused event decides nothing.
const ROUND_ANSWERS_MIN: u32 = 16;
/// A round has failed if the receiver has refused more than one in this many requests.
const REFUSED_ONE_IN: u32 = 10;

/// The end of a request.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    /// The receiver has taken this long to accept the events.
    Accepted(Duration),
    /// An error that may be about the events alone.
    Refused,
    /// The receiver is down or overloaded.
    Unavailable,
}

pub(super) struct Concurrency {
    min: u32,
    max: u32,
    limit: u32,
    /// Below this limit, growth is one request per round.
    cautious_below: u32,
    /// The duration of a request that the receiver does not queue, in seconds.
    usual_s: f64,
    /// The longest tolerated duration, which leaves a margin to the timeout.
    tolerated_max_s: f64,
    round: Round,
}

#[derive(Default)]
struct Round {
    /// Outstanding requests of the previous round, which say nothing about the current limit.
    earlier: u32,
    /// The most requests that were in flight at once.
    peak: u32,
    accepted: u32,
    refused: u32,
    duration: Duration,
}

impl Concurrency {
    pub(super) fn new(range: &RangeInclusive<u32>, timeout: Duration) -> Self {
        Self {
            min: *range.start(),
            max: *range.end(),
            limit: *range.start(),
            cautious_below: 0,
            usual_s: f64::INFINITY,
            tolerated_max_s: timeout.as_secs_f64() / 3.0,
            round: Round::default(),
        }
    }

    pub(super) fn limit(&self) -> u32 {
        self.limit
    }

    /// Returns how many requests may be in flight now. Those above the minimum must not outnumber the server's spare
    /// connections, so a worker takes at most half of what the others leave.
    pub(super) fn allowed(&self, spare_connections: usize) -> u32 {
        self.limit.min(self.min.saturating_add(u32::try_from(spare_connections).unwrap_or(u32::MAX)))
    }

    /// `in_flight` includes the new request.
    pub(super) fn on_request(&mut self, in_flight: u32) {
        self.round.peak = self.round.peak.max(in_flight);
    }

    /// `in_flight` counts the requests that remain.
    pub(super) fn on_answer(&mut self, answer: Answer, in_flight: u32) {
        let round = &mut self.round;
        match answer {
            Answer::Unavailable => return self.back_off(in_flight),
            _ if round.earlier > 0 => round.earlier -= 1,
            Answer::Refused => round.refused += 1,
            Answer::Accepted(duration) => {
                round.accepted += 1;
                round.duration += duration;
            }
        }
        let answers = round.accepted + round.refused;
        if answers < self.limit.max(ROUND_ANSWERS_MIN) {
            return;
        }
        if round.refused * REFUSED_ONE_IN > answers {
            self.back_off(in_flight);
        } else {
            self.adapt(in_flight);
        }
    }

    fn back_off(&mut self, in_flight: u32) {
        self.cautious_below = self.cautious_below.max(self.limit.saturating_mul(2));
        self.start_round(self.limit / 2, in_flight);
    }

    fn adapt(&mut self, in_flight: u32) {
        let Round { peak, accepted, duration, .. } = self.round;
        let mean_s = duration.as_secs_f64() / f64::from(accepted);
        // A receiver that has become slower for another reason brings the limit to its minimum, and is measured anew.
        // Averaging keeps one lucky round from setting the standard.
        self.usual_s =
            if self.limit == self.min { mean_s } else { self.usual_s.min(self.usual_s.midpoint(mean_s)) };
        let tolerated_s = (self.usual_s * TOLERANCE).min(self.tolerated_max_s);
        let factor = (tolerated_s / mean_s.max(f64::MIN_POSITIVE)).clamp(0.5, TOLERANCE);
        let wanted = (f64::from(self.limit) * factor).round() as u32;
        // Requests do not reach the limit exactly, because each waits for the previous one to be settled.
        let is_used = peak > self.limit - self.limit.div_ceil(4);
        let most = match is_used {
            false => self.limit.min(peak.saturating_mul(2)),
            true if self.limit < self.cautious_below => self.limit + 1,
            true => self.max,
        };
        self.start_round(wanted.min(most), in_flight);
    }

    fn start_round(&mut self, limit: u32, in_flight: u32) {
        self.limit = limit.clamp(self.min, self.max);
        self.round = Round { earlier: in_flight, ..Round::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adaptive() -> Concurrency {
        Concurrency::new(&(4..=256), Duration::from_secs(15))
    }

    fn after_ms(ms: u32) -> Answer {
        Answer::Accepted(Duration::from_millis(ms.into()))
    }

    /// Sends requests, at most `demand` at once. `receiver` gets a request's number, and how many are in flight.
    /// Returns the lowest and the highest limit during the second half.
    fn run(
        concurrency: &mut Concurrency,
        demand: u32,
        requests: u32,
        receiver: impl Fn(u32, u32) -> Answer,
    ) -> (u32, u32) {
        let mut limits = (u32::MAX, 0);
        for number in 0..requests {
            let in_flight = concurrency.limit().min(demand);
            concurrency.on_request(in_flight);
            concurrency.on_answer(receiver(number, in_flight), in_flight - 1);
            if number >= requests / 2 {
                limits = (limits.0.min(concurrency.limit()), limits.1.max(concurrency.limit()));
            }
        }
        limits
    }

    #[test]
    fn the_limit_settles_at_what_the_receiver_and_the_events_allow() {
        type Receiver = fn(u32, u32) -> Answer;
        let rows: [(&str, u32, Receiver, RangeInclusive<u32>); 10] = [
            ("steady", 1000, |_, _| after_ms(50), 256..=256),
            ("uneven", 1000, |number, _| after_ms(if number % 23 == 0 { 500 } else { 30 }), 256..=256),
            (
                "a few bad events",
                1000,
                |n, _| if n % 50 == 0 { Answer::Refused } else { after_ms(50) },
                256..=256,
            ),
            ("idle", 3, |_, _| after_ms(50), 4..=4),
            ("little to send", 20, |_, _| after_ms(50), 20..=40),
            ("20 threads", 1000, |_, in_flight| after_ms(50 * in_flight.max(20) / 20), 20..=30),
            ("one slow thread", 1000, |_, in_flight| after_ms(2000 * in_flight), 4..=4),
            ("429 above 40", 1000, |_, n| if n > 40 { Answer::Unavailable } else { after_ms(50) }, 20..=41),
            ("500 above 40", 1000, |_, n| if n > 40 { Answer::Refused } else { after_ms(50) }, 20..=41),
            ("failing", 1000, |_, _| Answer::Refused, 4..=4),
        ];
        for (name, demand, receiver, expected) in rows {
            let (lowest, highest) = run(&mut adaptive(), demand, 20_000, receiver);
            assert!(
                expected.contains(&lowest) && expected.contains(&highest),
                "{name}: {lowest} to {highest}"
            );
        }
    }

    #[test]
    fn a_high_limit_falls_and_then_recovers() {
        for (demand, answer) in
            [(1000, after_ms(200)), (1000, Answer::Refused), (1000, Answer::Unavailable), (1, after_ms(50))]
        {
            let mut concurrency = adaptive();
            assert_eq!(run(&mut concurrency, 1000, 4000, |_, _| after_ms(50)), (256, 256));
            let mut lowest = u32::MAX;
            for _ in 0..2000 {
                lowest = lowest.min(run(&mut concurrency, demand, 1, |_, _| answer).0);
            }
            assert_eq!(lowest, 4);
            assert_eq!(run(&mut concurrency, 1000, 200_000, |_, _| after_ms(200)), (256, 256));
        }
    }
}
