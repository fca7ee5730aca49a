//! Limits the rate of spans, in total and for each user, because any publisher can set the sampled flag.

use std::time::Duration;

use crate::limits::{SPAN_BURST_S, SPAN_RATE_USER_PERCENT};
use crate::rate_limit::RateLimiter;

/// The part of the budget that a publisher uses. It is a hash of the user's name, so that the number of limiters is
/// fixed and a publish can carry it without growing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Share(pub(crate) u8);

#[derive(Debug)]
pub(super) struct Budget {
    total: RateLimiter,
    shares: Vec<RateLimiter>,
}

impl Budget {
    pub(super) fn new(spans_per_second: u64) -> Self {
        let limiter = |rate| RateLimiter::new(rate, Duration::from_secs(1), burst(rate));
        let share = limiter(spans_per_second.saturating_mul(SPAN_RATE_USER_PERCENT).div_ceil(100));
        Self { total: limiter(spans_per_second), shares: vec![share; 1 << u8::BITS] }
    }

    /// Takes the permit for a message's first span. Half of each burst is reserved for later spans, so that an
    /// overload yields fewer traces instead of incomplete ones.
    pub(super) fn admit_message(&mut self, share: Share, now: Duration) -> bool {
        self.has_permits(share, |rate| burst(rate) / 2 + 1, now) && self.admit_span(share, now)
    }

    pub(super) fn admit_span(&mut self, share: Share, now: Duration) -> bool {
        self.has_permits(share, |_| 1, now)
            && self.shares[usize::from(share.0)].try_acquire(1, now)
            && self.total.try_acquire(1, now)
    }

    fn has_permits(&self, share: Share, permits_for_rate: fn(u64) -> u64, now: Duration) -> bool {
        let copies = [self.total, self.shares[usize::from(share.0)]];
        copies.into_iter().all(|mut copy| copy.try_acquire(permits_for_rate(copy.rate()), now))
    }
}

fn burst(rate: u64) -> u64 {
    rate.saturating_mul(SPAN_BURST_S)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_user_gets_a_quarter_of_the_total() {
        let mut budget = Budget::new(100);
        let admitted = |(user, second): (u8, u64)| {
            (0..1000).filter(|_| budget.admit_span(Share(user), Duration::from_secs(second))).count()
        };
        let floods = [(0, 0), (1, 0), (2, 0), (3, 0), (255, 0), (0, 1)];
        assert_eq!(floods.map(admitted), [100, 100, 100, 100, 0, 25]);
    }

    #[test]
    fn new_messages_leave_permits_for_those_already_traced() {
        let mut budget = Budget::new(100);
        assert_eq!((0..1000).filter(|_| budget.admit_message(Share(0), Duration::ZERO)).count(), 50);
        assert_eq!((0..1000).filter(|_| budget.admit_span(Share(0), Duration::ZERO)).count(), 50);
    }
}
