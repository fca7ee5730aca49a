//! Changes the settings of a job queue and its groups. Each request creates the queue if it does not exist.

use super::events::emit_for_queue;
use super::queues::ensure_queue;
use super::response::JobResult;
use super::stalls::arm_stall_timer;
use crate::clock::Now;
use crate::limits::{JOB_GROUP_RULES_MAX, WORK_BATCH_MAX};
use crate::record::Record;
use crate::shard::handlers::Shard;
use crate::shard::log::ShardLog;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId};
use crate::types::job::{JobQueuePolicy, JobRate, JobRules};
use crate::types::job_group::{JobGroup, JobGroupChange, JobGroupRules};
use crate::types::name::Name;
use crate::types::request::{JobEventKind, JobQueuePolicyChange, JobReply};

pub(super) fn set_paused(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    paused: bool,
) -> JobResult {
    let queue = ensure_queue(shard, connection, vhost, name)?;
    if shard.log.logged().jobs.is_paused(queue) != paused {
        shard.log.append_synced(Record::PauseJobs { queue, paused });
        shard.queues.mark_dirty(queue);
    }
    let kind = if paused { JobEventKind::Paused } else { JobEventKind::Resumed };
    emit_for_queue(shard, vhost, name, None, kind, None);
    Ok(JobReply::Done)
}

/// Sets or clears the rate limit. The client gives its expiry in system time.
pub(super) fn set_rate(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    mut rate: Option<JobRate>,
) -> JobResult {
    if let Some(rate) = &mut rate {
        rate.until_ms = rate.until_ms.map(|ms| shard.ctx.clock_offset().to_broker(ms));
    }
    update_limits(shard, connection, vhost, name, |rules| rules.rate = rate)
}

/// Changes the rate or concurrency limit.
pub(super) fn update_limits(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    update: impl FnOnce(&mut JobRules),
) -> JobResult {
    let queue = ensure_queue(shard, connection, vhost, name)?;
    let old = shard.log.logged().jobs.rules(queue).copied().unwrap_or_default();
    let mut rules = old;
    update(&mut rules);
    if rules.concurrency == Some(0) || rules.rate.is_some_and(|rate| rate.max == 0 || rate.per_ms == 0) {
        return Err(BrokerError::NotSupported { what: "a rate or concurrency limit of 0" });
    }
    if rules.rate.is_none() {
        shard.jobs.rate_limits.reset(queue);
    }
    if rules != old {
        shard.log.append_synced(Record::JobRules { queue, rules });
    }
    shard.queues.mark_dirty(queue);
    Ok(JobReply::Done)
}

/// Changes the stall and dead-letter policy, and applies it to existing jobs.
pub(super) fn update_policy(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    change: &JobQueuePolicyChange,
) -> JobResult {
    let queue = ensure_queue(shard, connection, vhost, name)?;
    let old = shard.log.logged().jobs.policy(queue);
    let policy = JobQueuePolicy {
        detects_stalls: change.detects_stalls.unwrap_or(old.detects_stalls),
        heartbeat_timeout_ms: change.heartbeat_timeout_ms.unwrap_or(old.heartbeat_timeout_ms),
        grace_ms: change.grace_ms.unwrap_or(old.grace_ms),
        stalls_max: change.stalls_max.unwrap_or(old.stalls_max).max(1),
        auto_retry: change.auto_retry.unwrap_or(old.auto_retry),
        auto_retry_delay_ms: change.auto_retry_delay_ms.unwrap_or(old.auto_retry_delay_ms),
        auto_retries_max: change.auto_retries_max.unwrap_or(old.auto_retries_max),
        dlq_retention_ms: change.dlq_retention_ms.unwrap_or(old.dlq_retention_ms),
        dlq_capacity: change.dlq_capacity.unwrap_or(old.dlq_capacity).max(1),
    };
    if policy == old {
        return Ok(JobReply::Done);
    }
    shard.log.append_synced(Record::JobQueuePolicy { queue, policy });
    for seq in shard.jobs.attempts.in_queue(queue) {
        if let Some(attempt) = shard.jobs.attempts.get((queue, seq)) {
            arm_stall_timer(shard, (queue, seq), &attempt);
        }
    }
    shard.jobs.dlq.schedule(queue, 0, &mut shard.ctx);
    Ok(JobReply::Done)
}

/// Changes the limits of a job group. The reply is 1 if anything changed, and 0 otherwise.
pub(super) fn update_group(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    name: &Name,
    group: JobGroup,
    change: JobGroupChange,
) -> JobResult {
    let queue = ensure_queue(shard, connection, vhost, name)?;
    let now = shard.ctx.now;
    let old = shard.log.logged().jobs.group(queue, group);
    let mut rules = old;
    match change {
        JobGroupChange::Pause(paused) => rules.is_paused = paused,
        JobGroupChange::Rate(rate) => {
            rules.rate = rate;
            shard.jobs.group_limits.reset_window(queue, group, now);
        }
        JobGroupChange::Concurrency(max) => rules.concurrency = max,
        // A cooldown: the group delivers nothing for `ms`.
        JobGroupChange::Rest(ms) => rules.until_ms = Some(now.wall_ms.saturating_add(ms)),
    }
    if rules == old {
        return Ok(JobReply::Count(0));
    }
    if old == JobGroupRules::default() {
        reserve_group_entry(&mut shard.log, now)?;
    }
    shard.log.append_synced(Record::JobGroup { queue, group, rules });
    shard.queues.mark_dirty(queue);
    Ok(JobReply::Count(1))
}

/// Ensures that another group can have limits. If the table is full, clears a batch of the groups whose only
/// limit is an expired cooldown.
fn reserve_group_entry(log: &mut ShardLog, now: Now) -> Result<(), BrokerError> {
    let is_full = |log: &ShardLog| log.logged().jobs.groups_with_rules().len() >= JOB_GROUP_RULES_MAX;
    if is_full(log) {
        let jobs = &log.logged().jobs;
        let expired = jobs.groups_with_rules().filter(|(queue, group)| {
            let rules = jobs.group(*queue, *group);
            rules.until_ms.is_some_and(|until_ms| until_ms <= now.wall_ms)
                && JobGroupRules { until_ms: None, ..rules } == JobGroupRules::default()
        });
        let expired = expired.take(WORK_BATCH_MAX).collect();
        clear_group_limits(log, expired);
    }
    if is_full(log) {
        return Err(BrokerError::Limit { what: "job groups with limits", max: JOB_GROUP_RULES_MAX as u64 });
    }
    Ok(())
}

fn clear_group_limits(log: &mut ShardLog, groups: Vec<(QueueId, JobGroup)>) {
    for (queue, group) in groups {
        log.append_synced(Record::JobGroup { queue, group, rules: JobGroupRules::default() });
    }
}

/// Restores the default settings of a queue and of all its groups.
pub(super) fn reset_settings(shard: &mut Shard, queue: QueueId) {
    let log = &mut shard.log;
    if log.logged().jobs.is_paused(queue) {
        log.append_synced(Record::PauseJobs { queue, paused: false });
    }
    if log.logged().jobs.policy(queue) != JobQueuePolicy::default() {
        log.append_synced(Record::JobQueuePolicy { queue, policy: JobQueuePolicy::default() });
    }
    if log.logged().jobs.rules(queue).is_some() {
        log.append_synced(Record::JobRules { queue, rules: JobRules::default() });
        shard.jobs.rate_limits.reset(queue);
        shard.queues.mark_dirty(queue);
    }
    let groups = log.logged().jobs.groups_with_rules().filter(|(id, _)| *id == queue).collect();
    clear_group_limits(log, groups);
}
