//! Applies the rate and concurrency limits of job queues and job groups during dispatch.

use crate::limits::WORK_BATCH_MAX;
use crate::shard::handlers::{Shard, expiry, lifecycle};
use crate::shard::job::effective_rate;
use crate::shard::log::QueueKind;
use crate::shard::queue::{Queue, RoundRobin};
use crate::types::ids::{QueueId, Seq};
use crate::types::job::JobRules;
use crate::types::job_group::{JobGroup, JobGroupInfo, JobSelector, JobSource};
use crate::types::message::Delivery;
use crate::types::request::JobLimits;

/// Whether the queue's limits allow another delivery. If the rate limit does not, schedules a later dispatch.
pub(crate) fn may_deliver(shard: &mut Shard, queue: QueueId) -> bool {
    if shard.jobs.attempts.is_stopping()
        && (shard.log.kind(queue) == QueueKind::Job
            || shard.log.properties(queue).is_some_and(|queue| queue.is_job_queue))
    {
        return false;
    }
    let Some(rules) = shard.log.logged().jobs.rules(queue) else { return true };
    !is_at_concurrency_limit(shard, queue, rules) && has_token(shard, queue)
}

/// Whether the queue's rate limit allows another delivery. If not, schedules a later dispatch.
pub(crate) fn has_token(shard: &mut Shard, queue: QueueId) -> bool {
    let rate = shard.log.logged().jobs.rules(queue).and_then(|rules| effective_rate(rules, shard.ctx.now));
    rate.is_none_or(|rate| shard.jobs.rate_limits.poll_ready(queue, rate, &mut shard.ctx))
}

/// The jobs that a route is examining are not running, so they take no slot.
fn is_at_concurrency_limit(shard: &Shard, queue: QueueId, rules: &JobRules) -> bool {
    let Some(max) = rules.concurrency.map(u64::from) else { return false };
    let leased = shard.queues.get(queue).map_or(0, Queue::leased);
    leased >= max && leased >= max + shard.route_pulls.leased(queue, &shard.consumers)
}

/// Returns the next unexpired message that `selector` accepts. Ungrouped messages come before grouped ones.
pub(crate) fn next_message(shard: &mut Shard, queue: QueueId, selector: &JobSelector) -> Option<u64> {
    if !matches!(selector.from, JobSource::Group(_))
        && let Some(seq) = expiry::next_unexpired(shard, queue)
    {
        return Some(seq);
    }
    if selector.from == JobSource::NoGroup {
        return None;
    }
    for _ in 0..WORK_BATCH_MAX {
        let seq = next_grouped(shard, queue, selector)?;
        let state = shard.log.logged().queue(queue)?;
        let expires_ms = state.times(Seq(seq)).expires_at_ms;
        if expires_ms == 0 || expires_ms > shard.ctx.now.wall_ms {
            return Some(seq);
        }
        shard.queues.get_mut(queue)?.remove_ready(seq, state.delivery_attrs(Seq(seq)));
        lifecycle::expire(shard, queue, vec![Seq(seq)]);
    }
    shard.queues.mark_dirty(queue);
    None
}

/// Returns the first message of the next group that is not throttled. If there is none, schedules a dispatch
/// for when the first limit expires.
fn next_grouped(shard: &mut Shard, id: QueueId, selector: &JobSelector) -> Option<u64> {
    let queue = shard.queues.get(id)?;
    let groups = queue.ready().job_groups()?;
    let mut wake_ms: Option<u64> = None;
    let mut is_allowed = |group| {
        let result = shard.jobs.group_limits.check(shard.log.logged(), id, group, selector, shard.ctx.now);
        if let Err(throttled) = &result {
            wake_ms = wake_ms.into_iter().chain(throttled.until_ms).min();
        }
        result.is_ok()
    };
    let next = match selector.from {
        JobSource::Group(group) => groups.next_of(group, queue.visible_up_to()).filter(|_| is_allowed(group)),
        _ => groups.next(queue.visible_up_to(), is_allowed),
    };
    if let (None, Some(due_ms)) = (next, wake_ms) {
        shard.jobs.group_limits.wake_at(id, due_ms, &mut shard.ctx);
    }
    next
}

/// Charges a delivery to its group's rate limit, if the pull applies one.
pub(crate) fn count_group_delivery(
    shard: &mut Shard,
    queue: QueueId,
    delivery: &Delivery,
    selector: &JobSelector,
) {
    let (Some(group), Some(default_rate)) = (delivery.envelope.job_group, selector.rate) else { return };
    let rate = shard.log.logged().jobs.group(queue, group).rate.unwrap_or(default_rate);
    shard.jobs.group_limits.count_delivery(queue, group, rate, shard.ctx.now);
}

/// Returns the job groups of a queue, if it uses any.
pub(super) fn job_groups(shard: &Shard, queue: QueueId) -> Option<&RoundRobin> {
    shard.queues.get(queue)?.ready().job_groups()
}

pub(super) fn describe_limits(shard: &Shard, queue: QueueId) -> JobLimits {
    let now = shard.ctx.now;
    let rules = shard.log.logged().jobs.rules(queue).copied().unwrap_or_default();
    let rate = effective_rate(&rules, now);
    JobLimits {
        rate,
        rate_ends_in_ms: rate.and_then(|rate| Some(rate.until_ms?.saturating_sub(now.wall_ms))),
        concurrency: rules.concurrency,
        is_maxed: is_at_concurrency_limit(shard, queue, &rules),
    }
}

pub(super) fn describe_group(shard: &Shard, queue: QueueId, group: JobGroup) -> JobGroupInfo {
    let queued = job_groups(shard, queue).map_or(0, |groups| groups.count(group));
    shard.jobs.group_limits.describe(shard.log.logged(), queue, group, queued, shard.ctx.now)
}
