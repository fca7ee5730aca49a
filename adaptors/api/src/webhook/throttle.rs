//! Request pacing, and the pause (a circuit breaker) for a receiver that is unavailable.

use std::time::Duration;

use tokio::time::Instant;

use super::endpoint::Attempt;
use super::retry::Verdict;
use crate::util::rate_limit::RateLimiter;

/// The number of consecutive requests that find the receiver unavailable before the sender pauses.
const PAUSE_THRESHOLD: u32 = 5;
/// The first pause. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Spaces out the requests to a receiver, and pauses them while it is unavailable.
#[derive(Debug, Clone)]
pub struct Throttle {
    limiter: Option<RateLimiter>,
    created: Instant,
    /// The end of the receiver's `Retry-After`.
    not_before: Option<Instant>,
    paused_until: Option<Instant>,
    /// The consecutive requests, outside of pauses, that found the receiver unavailable.
    unavailable_count: u32,
    failing_since: Option<Instant>,
}

impl Throttle {
    /// Creates a throttle with an optional rate limit.
    #[must_use]
    pub fn new(requests_per_minute: Option<u32>) -> Self {
        let limiter =
            requests_per_minute.map(|rate| RateLimiter::new(rate.max(1).into(), Duration::from_secs(60), 1));
        Self {
            limiter,
            created: Instant::now(),
            not_before: None,
            paused_until: None,
            unavailable_count: 0,
            failing_since: None,
        }
    }

    /// Returns how long the rate limit or `Retry-After` forbids all requests.
    pub(super) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        let next_permit = self.limiter.map(|limiter| self.created + limiter.next_available());
        self.not_before.max(next_permit).filter(|deadline| *deadline > now)
    }

    /// Returns the end of the current pause, which `Retry-After` also causes.
    pub(super) fn paused_until(&self, now: Instant) -> Option<Instant> {
        self.paused_until.max(self.not_before).filter(|deadline| *deadline > now)
    }

    /// Returns whether the latest request found the receiver unavailable.
    pub(super) fn is_unavailable(&self) -> bool {
        self.unavailable_count > 0
    }

    /// Returns the time of the first failure since the last success.
    pub(super) fn failing_since(&self) -> Option<Instant> {
        self.failing_since
    }

    pub(super) fn on_request(&mut self, now: Instant) {
        if let Some(limiter) = &mut self.limiter {
            limiter.try_acquire(1, now - self.created);
        }
    }

    pub(super) fn on_attempt(&mut self, attempt: &Attempt, now: Instant) {
        // A receiver that rejects an event is still healthy.
        let has_failed = matches!(attempt.verdict, Verdict::Retry | Verdict::Gone);
        self.failing_since = has_failed.then(|| self.failing_since.unwrap_or(now));
        self.not_before = self.not_before.max(attempt.retry_after.map(|delay| now + delay));
        if !attempt.is_unavailable() {
            self.unavailable_count = 0;
            self.paused_until = None;
        } else if self.paused_until.is_none_or(|end| end <= now) {
            self.unavailable_count = self.unavailable_count.saturating_add(1);
            let excess = self.unavailable_count.checked_sub(PAUSE_THRESHOLD);
            self.paused_until =
                excess.map(|excess| now + PAUSE_MIN.saturating_mul(1 << excess.min(16)).min(PAUSE_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16) -> Attempt {
        let verdict = if status < 300 { Verdict::Delivered } else { Verdict::Retry };
        Attempt {
            status: Ok(status),
            verdict,
            retry_after: None,
            duration: Duration::ZERO,
            response: Vec::new(),
        }
    }

    #[test]
    fn pauses_double_while_the_receiver_is_unavailable_and_end_with_any_other_answer() {
        for (status, is_failing) in [(204, false), (500, true)] {
            let start = Instant::now();
            let mut throttle = Throttle::new(None);
            for _ in 1..PAUSE_THRESHOLD {
                throttle.on_attempt(&answer(503), start);
                assert_eq!(throttle.paused_until(start), None);
            }
            let mut now = start;
            for seconds in [5, 10, 20, 40, 80, 160, 300, 300] {
                let end = now + Duration::from_secs(seconds);
                throttle.on_attempt(&answer(503), now);
                // A failure during the pause does not extend it.
                throttle.on_attempt(&answer(503), now + Duration::from_secs(1));
                assert_eq!(throttle.paused_until(now), Some(end));
                now = end;
            }
            throttle.on_attempt(&answer(503), now);
            throttle.on_attempt(&answer(status), now);
            assert_eq!(throttle.paused_until(now), None);
            assert_eq!(throttle.failing_since(), is_failing.then_some(start));
        }
    }

    #[test]
    fn failures_of_single_events_cause_no_pause() {
        let now = Instant::now();
        let mut throttle = Throttle::new(None);
        for status in [400, 401, 404, 500].repeat(10) {
            throttle.on_attempt(&answer(status), now);
            assert_eq!(throttle.paused_until(now), None);
        }
    }

    #[test]
    fn retry_after_outlasts_a_success() {
        let now = Instant::now();
        let mut throttle = Throttle::new(None);
        throttle.on_attempt(&Attempt { retry_after: Some(PAUSE_MAX * 3), ..answer(429) }, now);
        throttle.on_attempt(&answer(204), now);
        assert_eq!([throttle.blocked_until(now), throttle.paused_until(now)], [Some(now + PAUSE_MAX * 3); 2]);
    }

    #[test]
    fn rate_limit_spaces_requests_evenly() {
        let mut throttle = Throttle::new(Some(120));
        let mut now = Instant::now();
        for _ in 0..5 {
            assert_eq!(throttle.blocked_until(now), None);
            throttle.on_request(now);
            let next = now + Duration::from_millis(500);
            assert_eq!(throttle.blocked_until(now), Some(next));
            now = next;
        }
    }
}
