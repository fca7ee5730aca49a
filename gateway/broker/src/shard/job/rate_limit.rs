//! Per-queue delivery rate limits. Usage is not persisted, so a restart allows a full burst.

use std::collections::HashMap;
use std::time::Duration;

use crate::clock::Now;
use crate::rate_limit::RateLimiter;
use crate::shard::context::Context;
use crate::shard::timers::Timer;
use crate::types::ids::QueueId;
use crate::types::job::{JobRate, JobRules};

/// Returns the queue's rate limit unless it has expired.
pub(crate) fn effective_rate(rules: &JobRules, now: Now) -> Option<JobRate> {
    rules.rate.filter(|rate| rate.until_ms.is_none_or(|until_ms| until_ms > now.wall_ms))
}

struct QueueLimit {
    rate: JobRate,
    limiter: RateLimiter,
    /// The monotonic deadline of the timer that waits for the next token, or 0.
    timer_ms: u64,
}

/// The limiters of all rate-limited queues.
#[derive(Default)]
pub(crate) struct QueueRateLimits {
    limits: HashMap<QueueId, QueueLimit>,
}

impl QueueRateLimits {
    /// Returns whether a token is available. If not, schedules a dispatch for when the next token arrives or
    /// the limit expires.
    pub(crate) fn poll_ready(&mut self, queue: QueueId, rate: JobRate, ctx: &mut Context) -> bool {
        let limiter = RateLimiter::new(rate.max.into(), Duration::from_millis(rate.per_ms), rate.max.into());
        let limit = self.limits.entry(queue).or_insert(QueueLimit { rate, limiter, timer_ms: 0 });
        if limit.rate != rate {
            limit.rate = rate;
            limit.limiter = limiter;
        }
        let token_ms =
            u64::try_from(limit.limiter.next_available().as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        if token_ms <= ctx.now.mono_ms {
            return true;
        }
        let expiry_ms = rate
            .until_ms
            .map_or(u64::MAX, |until_ms| ctx.now.mono_ms + until_ms.saturating_sub(ctx.now.wall_ms));
        let wake_ms = token_ms.min(expiry_ms);
        if limit.timer_ms <= ctx.now.mono_ms || wake_ms < limit.timer_ms {
            limit.timer_ms = wake_ms;
            ctx.timers.add(wake_ms, Timer::Dispatch(queue));
        }
        false
    }

    /// Charges one delivery to the queue's limit, if it has one. `poll_ready` has checked for a token.
    pub(crate) fn take_token(&mut self, queue: QueueId, now: Now) {
        if let Some(limit) = self.limits.get_mut(&queue) {
            limit.limiter.try_acquire(1, Duration::from_millis(now.mono_ms));
        }
    }

    pub(crate) fn reset(&mut self, queue: QueueId) {
        self.limits.remove(&queue);
    }
}
