//! Enforces the rates of each user's limits. A login without limits takes no lock.

use std::time::{Duration, Instant};

use crate::access::Principal;
use crate::limits::{RATE_LIMITED_USERS_MAX, USER_PUBLISH_BURST_S};
use crate::rate_limit::{KeyedRateLimiter, RateLimiter};
use crate::types::error::{BrokerError, PUBLISH_RATE};

/// The remaining allowances by user name, so that a new token or connection does not reset them.
pub(crate) struct UserRates {
    started: Instant,
    publishes: KeyedRateLimiter,
    new_topics: KeyedRateLimiter,
}

impl UserRates {
    pub(super) fn new() -> Self {
        Self {
            started: Instant::now(),
            publishes: KeyedRateLimiter::new(RATE_LIMITED_USERS_MAX),
            new_topics: KeyedRateLimiter::new(RATE_LIMITED_USERS_MAX),
        }
    }

    /// Counts one published message, or refuses it.
    #[inline]
    pub(crate) fn admit_publish(&self, user: &Principal) -> Result<(), BrokerError> {
        let Some(rate) = user.limits().publishes_per_second else { return Ok(()) };
        let max = u64::from(rate.get());
        let initial = RateLimiter::new(max, Duration::from_secs(1), max * USER_PUBLISH_BURST_S);
        if self.publishes.try_acquire_with(user.name(), initial, self.started.elapsed()) {
            return Ok(());
        }
        Err(BrokerError::Limit { what: PUBLISH_RATE, max })
    }

    /// Counts one new topic, or refuses it. `now_ms` is the shard's monotonic time.
    pub(crate) fn admit_topic(&self, user: &Principal, now_ms: u64) -> Result<(), BrokerError> {
        let Some(rate) = user.limits().new_topics_per_hour else { return Ok(()) };
        let max = u64::from(rate.get());
        let initial = RateLimiter::new(max, Duration::from_secs(3600), max);
        if self.new_topics.try_acquire_with(user.name(), initial, Duration::from_millis(now_ms)) {
            return Ok(());
        }
        Err(BrokerError::Limit { what: "new topics per hour per user", max })
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::access::UserLimits;
    use crate::types::name::Name;

    #[test]
    fn an_allowance_refills_and_then_follows_a_changed_limit() {
        let rates = UserRates::new();
        let admitted = |(max, minutes): (u32, u64)| {
            let limits = UserLimits { new_topics_per_hour: NonZeroU32::new(max), ..UserLimits::default() };
            let user = Principal::unrestricted(Name::from_static("ann")).with_limits(limits);
            (0..100).filter(|_| rates.admit_topic(&user, minutes * 60_000).is_ok()).count()
        };
        assert_eq!([(4, 0), (4, 30), (8, 30), (8, 90), (0, 90)].map(admitted), [4, 2, 0, 8, 100]);
    }
}
