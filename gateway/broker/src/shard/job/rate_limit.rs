//! Per-queue delivery rate limits. The token buckets are not persisted, so they are full after a restart.

use std::collections::HashMap;

use crate::clock::Now;
use crate::shard::context::Context;
use crate::shard::timers::Timer;
use crate::types::ids::QueueId;
use crate::types::job::{JobRate, JobRules};

/// Returns the queue's rate limit unless it has expired.
pub(crate) fn effective_rate(rules: &JobRules, now: Now) -> Option<JobRate> {
    rules.rate.filter(|rate| rate.until_ms.is_none_or(|until_ms| until_ms > now.wall_ms))
}

/// All times are monotonic.
#[derive(Debug, Clone, Copy)]
struct TokenBucket {
    rate: JobRate,
    /// When the bucket will be full if no more tokens are taken.
    full_ms: f64,
    /// The deadline of the timer that waits for the next token, or 0.
    timer_ms: u64,
}

impl TokenBucket {
    fn ms_per_token(&self) -> f64 {
        self.rate.per_ms as f64 / f64::from(self.rate.max)
    }

    /// A token is available once at most `max - 1` are missing.
    fn next_token_ms(&self) -> u64 {
        (self.full_ms - self.ms_per_token() * f64::from(self.rate.max - 1)).ceil().max(0.0) as u64
    }
}

/// The token buckets of all rate-limited queues.
#[derive(Default)]
pub(crate) struct RateLimiter {
    buckets: HashMap<QueueId, TokenBucket>,
}

impl RateLimiter {
    /// Returns whether a token is available. If not, schedules a dispatch for when the next token arrives or
    /// the limit expires.
    pub(crate) fn poll_ready(&mut self, queue: QueueId, rate: JobRate, ctx: &mut Context) -> bool {
        let full = TokenBucket { rate, full_ms: 0.0, timer_ms: 0 };
        let bucket = self.buckets.entry(queue).or_insert(full);
        if bucket.rate != rate {
            *bucket = TokenBucket { timer_ms: bucket.timer_ms, ..full };
        }
        let token_ms = bucket.next_token_ms();
        if token_ms <= ctx.now.mono_ms {
            return true;
        }
        let expiry_ms = rate
            .until_ms
            .map_or(u64::MAX, |until_ms| ctx.now.mono_ms + until_ms.saturating_sub(ctx.now.wall_ms));
        let wake_ms = token_ms.min(expiry_ms);
        if bucket.timer_ms <= ctx.now.mono_ms || wake_ms < bucket.timer_ms {
            bucket.timer_ms = wake_ms;
            ctx.timers.add(wake_ms, Timer::Dispatch(queue));
        }
        false
    }

    /// Charges one delivery to the queue's bucket, if it has one.
    pub(crate) fn take_token(&mut self, queue: QueueId, now: Now) {
        if let Some(bucket) = self.buckets.get_mut(&queue) {
            bucket.full_ms = bucket.full_ms.max(now.mono_ms as f64) + bucket.ms_per_token();
        }
    }

    pub(crate) fn reset(&mut self, queue: QueueId) {
        self.buckets.remove(&queue);
    }
}
