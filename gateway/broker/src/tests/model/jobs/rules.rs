//! How fast the jobs of a queue are handed out: held back, so many at once, and so many in a time.

use super::{Done, Model};
use crate::tests::model::Queue;
use crate::types::ids::ConnectionId;
use crate::types::job::{JobRate, JobRules};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobLimits, JobReply};

/// What a queue with a rate has handed out.
#[derive(Debug, Clone)]
pub(crate) struct Bucket {
    rate: JobRate,
    /// Monotonic time in ms at which all of it is there again.
    full_ms: f64,
}

impl Bucket {
    fn each_ms(&self) -> f64 {
        self.rate.per_ms as f64 / f64::from(self.rate.max)
    }
}

impl Model {
    fn rate_now(&self, rules: &JobRules) -> Option<JobRate> {
        rules.rate.filter(|rate| rate.until_ms.is_none_or(|until| until > self.now.wall_ms))
    }

    /// One more message may be handed out now.
    pub(crate) fn may_hand_out(&self, queue: &Queue) -> bool {
        let Some(known) = self.world.jobs.queues.get(&queue.spec.name) else { return true };
        let is_maxed = known.rules.concurrency.is_some_and(|max| queue.unacked() >= u64::from(max));
        let is_spent = self.rate_now(&known.rules).is_some_and(|rate| {
            let bucket = queue.bucket.as_ref().filter(|bucket| bucket.rate == rate);
            // all but one may be missing
            bucket
                .is_some_and(|b| b.full_ms - b.each_ms() * f64::from(rate.max - 1) > self.now.mono_ms as f64)
        });
        !known.paused && !is_maxed && !is_spent
    }

    /// One more was handed out.
    pub(crate) fn handed_out(&mut self, name: &Name) {
        let pass = self.pass();
        if let Some(queue) = self.queue_mut(name) {
            queue.given = (pass, queue.given_in(pass) + 1);
        }
        let Some(rate) = self.world.jobs.queues.get(name).and_then(|known| self.rate_now(&known.rules))
        else {
            return;
        };
        let mono_ms = self.now.mono_ms as f64;
        let Some(queue) = self.queue_mut(name) else { return };
        let mut bucket = match queue.bucket.take() {
            Some(bucket) if bucket.rate == rate => bucket,
            _ => Bucket { rate, full_ms: 0.0 },
        };
        bucket.full_ms = bucket.full_ms.max(mono_ms) + bucket.each_ms();
        queue.bucket = Some(bucket);
        self.met("one of a rate");
    }

    pub(super) fn rule(
        &mut self,
        id: ConnectionId,
        queue: &Name,
        change: impl FnOnce(&mut JobRules),
    ) -> Done {
        self.home_of(id, queue)?;
        let old = self.rules_of(queue).rules;
        let mut rules = old;
        change(&mut rules);
        if rules.concurrency == Some(0) || rules.rate.is_some_and(|rate| rate.max == 0 || rate.per_ms == 0) {
            return Err("other");
        }
        if rules.rate.is_none()
            && let Some(queue) = self.queue_mut(queue)
        {
            queue.bucket = None;
        }
        if rules != old {
            self.job_written();
            self.jobs_mut().queues.entry(queue.clone()).or_default().rules = rules;
        }
        Ok(JobReply::Done)
    }

    pub(super) fn pause(&mut self, id: ConnectionId, queue: &Name, paused: bool) -> Done {
        self.home_of(id, queue)?;
        self.news(queue, None, if paused { &JobEventKind::Paused } else { &JobEventKind::Resumed });
        if self.rules_of(queue).paused != paused {
            self.job_written();
            self.jobs_mut().queues.entry(queue.clone()).or_default().paused = paused;
        }
        Ok(JobReply::Done)
    }

    pub(super) fn limits_of(&self, name: &Name) -> JobLimits {
        let Some(queue) = self.world.queues.get(name) else { return JobLimits::default() };
        let rules = self.rules_of(name).rules;
        let rate = self.rate_now(&rules);
        JobLimits {
            rate,
            rate_ends_in_ms: rate.and_then(|rate| Some(rate.until_ms? - self.now.wall_ms)),
            concurrency: rules.concurrency,
            is_maxed: rules.concurrency.is_some_and(|max| queue.unacked() >= u64::from(max)),
        }
    }
}
