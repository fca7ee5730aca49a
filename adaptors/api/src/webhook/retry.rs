//! Retry policies: which responses are retried, how often and after what delay.

use std::time::{Duration, SystemTime};

use axum::http::HeaderMap;

use super::retry_after::retry_after;

/// What a response means for the events in the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// The receiver accepted the events.
    Delivered,
    /// The failure may be temporary.
    Retry,
    /// The receiver will never accept these events.
    Reject,
    /// The receiver wants no more requests. A [`Worker`](super::Worker) keeps the events.
    Gone,
}

/// How a protocol handles failed requests. A request without a response is always retryable.
///
/// ```
/// use std::time::Duration;
/// use framegate_adaptor_api::webhook::{RetryPolicy, Verdict};
///
/// let policy = RetryPolicy::new(|status| if status < 300 { Verdict::Delivered } else { Verdict::Retry })
///     .delays([1, 2].map(Duration::from_secs))
///     .attempts_max(3)
///     .retry_after(|status| status == 429, Duration::from_secs(60));
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct RetryPolicy {
    pub(super) classify: fn(u16) -> Verdict,
    pub(super) body_check: Option<BodyCheck>,
    delays: Vec<Duration>,
    jitter_percent: u32,
    attempts_max: Option<u32>,
    honors_retry_after: fn(u16) -> bool,
    retry_after_max: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct BodyCheck {
    pub(super) bytes_max: usize,
    pub(super) classify: fn(&[u8]) -> Verdict,
}

impl RetryPolicy {
    /// Creates a policy that classifies responses by status code.
    ///
    /// It has no delays and no attempt limit, so a worker leaves both to its consumer group.
    pub fn new(classify: fn(u16) -> Verdict) -> Self {
        Self {
            classify,
            body_check: None,
            delays: Vec::new(),
            jitter_percent: 0,
            attempts_max: None,
            honors_retry_after: |_| false,
            retry_after_max: Duration::ZERO,
        }
    }

    /// Sets the delay after each failed attempt. The last delay repeats.
    pub fn delays(self, delays: impl IntoIterator<Item = Duration>) -> Self {
        Self { delays: delays.into_iter().collect(), ..self }
    }

    /// Randomly lengthens or shortens each delay by up to `percent`.
    pub fn jitter(self, percent: u32) -> Self {
        Self { jitter_percent: percent.min(100), ..self }
    }

    /// Limits the number of attempts, including the first.
    pub fn attempts_max(self, attempts: u32) -> Self {
        Self { attempts_max: Some(attempts), ..self }
    }

    /// Honors `Retry-After`, up to `max`, for the status codes that `statuses` accepts.
    pub fn retry_after(self, statuses: fn(u16) -> bool, max: Duration) -> Self {
        Self { honors_retry_after: statuses, retry_after_max: max, ..self }
    }

    /// Reclassifies a successful response by at most `bytes_max` bytes of its body.
    pub fn check_body(self, bytes_max: usize, classify: fn(&[u8]) -> Verdict) -> Self {
        Self { body_check: Some(BodyCheck { bytes_max, classify }), ..self }
    }

    pub(super) fn is_exhausted(&self, attempt: u32) -> bool {
        self.attempts_max.is_some_and(|max| attempt >= max)
    }

    /// Returns the delay after `attempt`, which counts from 1. `random` selects the jitter.
    pub(super) fn delay(&self, attempt: u32, random: u32) -> Option<Duration> {
        let delay = self.delays.get(attempt.saturating_sub(1) as usize).or(self.delays.last())?;
        let spread = self.jitter_percent * 100;
        let basis_points = 10_000 - spread + random % (2 * spread + 1);
        Some(delay.saturating_mul(basis_points) / 10_000)
    }

    pub(super) fn requested_delay(&self, status: u16, headers: &HeaderMap) -> Option<Duration> {
        if !(self.honors_retry_after)(status) {
            return None;
        }
        Some(retry_after(headers, SystemTime::now())?.min(self.retry_after_max))
    }
}

#[cfg(test)]
mod tests {
    use axum::http::header::RETRY_AFTER;

    use super::*;

    fn policy() -> RetryPolicy {
        RetryPolicy::new(|_| Verdict::Retry)
    }

    #[test]
    fn delays_stay_within_the_jitter_and_the_last_repeats() {
        let jittered = policy().delays([5, 300, 86_400].map(Duration::from_secs)).jitter(20);
        for (attempt, seconds) in [(1, 5), (2, 300), (3, 86_400), (40, 86_400)] {
            let delays = (0..8001).filter_map(|random| jittered.delay(attempt, random));
            assert_eq!(delays.clone().min(), Some(Duration::from_millis(seconds * 800)));
            assert_eq!(delays.max(), Some(Duration::from_millis(seconds * 1200)));
        }
        assert_eq!(policy().delay(1, 7), None);
        assert!(policy().delays([Duration::MAX]).delay(1, 0) > Some(Duration::ZERO));
    }

    #[test]
    fn retry_after_is_capped_and_depends_on_the_status() {
        let policy = policy().retry_after(|status| status == 429, Duration::from_secs(3600));
        for (status, value, seconds) in [
            (429, "120", Some(120)),
            (429, "99999999999", Some(3600)),
            (429, "soon", None),
            (500, "120", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, value.parse().unwrap())]);
            assert_eq!(policy.requested_delay(status, &headers), seconds.map(Duration::from_secs));
        }
    }
}
