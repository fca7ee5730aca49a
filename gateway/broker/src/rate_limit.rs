//! Non-blocking rate limiters based on the generic cell rate algorithm (GCRA).
//!
//! Only [`LogLimit`] reads a clock. For the others, callers pass `now` as the time elapsed since any fixed instant.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::lock::LockExt as _;

/// A limiter that allows an initial burst and then replenishes permits at a constant rate.
///
/// ```
/// use std::time::Duration;
/// use framegate_broker::rate_limit::RateLimiter;
///
/// let mut limiter = RateLimiter::per_second(2);
/// assert!(limiter.try_acquire(2, Duration::ZERO));
/// assert!(!limiter.try_acquire(1, Duration::ZERO));
/// assert_eq!(limiter.next_available(), Duration::from_millis(500));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimiter {
    rate: u64,
    period: Duration,
    burst: u64,
    /// When all permits are available again, in ticks of `1 / rate` nanoseconds, which avoids rounding.
    full_at: u128,
}

impl RateLimiter {
    /// Creates a limiter that grants `rate` permits per `period` and at most `burst` at once.
    #[must_use]
    pub fn new(rate: u64, period: Duration, burst: u64) -> Self {
        Self { rate, period, burst, full_at: 0 }
    }

    /// Creates a limiter that grants `rate` permits per second, with a burst of the same size.
    #[must_use]
    pub fn per_second(rate: u64) -> Self {
        Self::new(rate, Duration::from_secs(1), rate)
    }

    /// Returns the number of permits per period.
    #[must_use]
    pub fn rate(&self) -> u64 {
        self.rate
    }

    /// Acquires `permits` if all of them are available. Otherwise acquires none and returns `false`.
    pub fn try_acquire(&mut self, permits: u64, now: Duration) -> bool {
        let now = self.ticks(now);
        let full_at = self.full_at.max(now).saturating_add(self.cost(permits));
        let allowed = full_at - now <= self.cost(self.burst);
        if allowed {
            self.full_at = full_at;
        }
        allowed
    }

    /// Returns the earliest time at which a permit is available, or `Duration::MAX` if none ever will be.
    #[must_use]
    pub fn next_available(&self) -> Duration {
        let Some(spare) = self.burst.checked_sub(1) else { return Duration::MAX };
        match self.full_at.saturating_sub(self.cost(spare)) {
            0 => Duration::ZERO,
            _ if self.rate == 0 => Duration::MAX,
            ticks => {
                u64::try_from(ticks.div_ceil(self.rate.into())).map_or(Duration::MAX, Duration::from_nanos)
            }
        }
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.full_at <= self.ticks(now)
    }

    fn ticks(&self, time: Duration) -> u128 {
        time.as_nanos().saturating_mul(self.rate.into())
    }

    fn cost(&self, permits: u64) -> u128 {
        self.period.as_nanos().saturating_mul(permits.into())
    }
}

/// A bounded, thread-safe table with one [`RateLimiter`] per key.
#[derive(Debug)]
pub struct KeyedRateLimiter {
    table: Mutex<Table>,
    keys_max: usize,
}

/// A new key removes the idle ones at most this often, unless the table is full.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
struct Table {
    limiters: HashMap<String, RateLimiter>,
    next_sweep: Duration,
}

impl KeyedRateLimiter {
    /// Creates a table that tracks at most `keys_max` keys.
    #[must_use]
    pub fn new(keys_max: usize) -> Self {
        Self { table: Mutex::default(), keys_max }
    }

    /// Acquires one permit for `key`. If the key is new or idle, it gets a rate of `per_second`.
    ///
    /// Idle keys are evicted as new ones arrive. If a full table has none, new keys are rejected.
    pub fn try_acquire(&self, key: &str, per_second: u64, now: Duration) -> bool {
        self.try_acquire_with(key, RateLimiter::per_second(per_second), now)
    }

    /// Like `try_acquire`. A key that is new or idle gets the limiter `initial`.
    pub(crate) fn try_acquire_with(&self, key: &str, initial: RateLimiter, now: Duration) -> bool {
        let Table { limiters, next_sweep } = &mut *self.table.locked();
        if let Some(limiter) = limiters.get_mut(key) {
            if limiter.is_idle(now) {
                *limiter = initial;
            }
            return limiter.try_acquire(1, now);
        }
        if limiters.len() >= self.keys_max || now >= *next_sweep {
            limiters.retain(|_, limiter| !limiter.is_idle(now));
            limiters.shrink_to(2 * limiters.len());
            *next_sweep = now.saturating_add(SWEEP_INTERVAL);
        }
        limiters.len() < self.keys_max
            && limiters.entry(key.to_owned()).or_insert(initial).try_acquire(1, now)
    }
}

/// Limits the rate of one kind of log line. The default allows 100 lines at once, and then 5 per second.
#[derive(Debug)]
pub struct LogLimit {
    started: Instant,
    /// The limiter, and the number of lines that it has refused since the last one that it allowed.
    state: Mutex<(RateLimiter, u64)>,
}

impl LogLimit {
    /// Allows `burst` lines at once, and then one per `interval`.
    #[must_use]
    pub fn new(interval: Duration, burst: u64) -> Self {
        Self { started: Instant::now(), state: Mutex::new((RateLimiter::new(1, interval, burst), 0)) }
    }

    /// Returns the number of suppressed lines to report, or `None` if this line is suppressed too.
    #[must_use]
    pub fn acquire(&self) -> Option<u64> {
        self.acquire_at(self.started.elapsed())
    }

    fn acquire_at(&self, now: Duration) -> Option<u64> {
        let (limiter, suppressed) = &mut *self.state.locked();
        if limiter.try_acquire(1, now) {
            return Some(std::mem::take(suppressed));
        }
        *suppressed += 1;
        None
    }
}

impl Default for LogLimit {
    fn default() -> Self {
        Self::new(Duration::from_millis(200), 100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_rate_are_counted_in_the_next_line() {
        let budget = LogLimit::default();
        assert_eq!((0..1000).filter_map(|_| budget.acquire_at(Duration::ZERO)).count(), 100);
        assert_eq!(budget.acquire_at(Duration::from_secs(1)), Some(900));
        assert_eq!(budget.acquire_at(Duration::from_secs(1)), Some(0));
    }

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn allows_a_burst_and_then_a_constant_rate() {
        let mut limiter = RateLimiter::per_second(10);
        let drain = |now| (0..100).filter(|_| limiter.try_acquire(1, now)).count();
        assert_eq!([Duration::ZERO, SECOND / 2, SECOND / 2, SECOND * 100].map(drain), [10, 5, 0, 10]);
    }

    #[test]
    fn rejected_batch_consumes_no_permits() {
        let mut limiter = RateLimiter::per_second(3);
        assert!(!limiter.try_acquire(4, SECOND));
        assert!(limiter.try_acquire(3, SECOND));
        assert!(!RateLimiter::per_second(0).try_acquire(1, SECOND));
    }

    #[test]
    fn next_available_is_exact() {
        let mut limiter = RateLimiter::new(7, SECOND * 60, 1);
        assert!(limiter.try_acquire(1, SECOND));
        let next = limiter.next_available();
        assert!(!limiter.try_acquire(1, next - Duration::from_nanos(1)));
        assert!(limiter.try_acquire(1, next));
    }

    #[test]
    fn full_table_evicts_only_idle_keys() {
        let limiter = KeyedRateLimiter::new(2);
        let allowed = ["a", "a", "b", "c"].map(|key| limiter.try_acquire(key, 1, Duration::ZERO));
        assert_eq!(allowed, [true, false, true, false]);
        assert!(limiter.try_acquire("c", 1, SECOND));
    }
}
