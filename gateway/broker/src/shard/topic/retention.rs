//! Applies the age, size and count limits of topics, and finds implicit topics that are no longer used.
//!
//! An *implicit* topic was created on first use rather than declared.

use std::collections::BTreeMap;
use std::mem;

use crate::limits::{Limits, WORK_BATCH_MAX};
use crate::shard::context::Context;
use crate::shard::log::ShardLog;
use crate::shard::timers::Timer;
use crate::state::TopicState;
use crate::types::ids::{Offset, TopicId};

const INTERVAL_MS: u64 = 1000;
/// The interval while one batch per sweep is not enough, so that a busy topic cannot outgrow its limits.
const CATCH_UP_INTERVAL_MS: u64 = 10;

#[derive(Default)]
pub(crate) struct RetentionPlan {
    /// Topics to truncate, with the first offset to keep.
    pub(crate) truncate: Vec<(TopicId, Offset)>,
    pub(crate) delete: Vec<TopicId>,
}

pub(super) struct Retention {
    /// The monotonic time since which each empty implicit topic has been unused.
    idle_since_ms: BTreeMap<TopicId, u64>,
}

impl Retention {
    pub(super) fn start(ctx: &mut Context) -> Self {
        ctx.timers.add(INTERVAL_MS, Timer::Retention);
        Self { idle_since_ms: BTreeMap::new() }
    }

    /// Selects one batch of excess events per topic and the idle topics to delete, and schedules the next
    /// sweep. `keep_from` returns the offset from which a topic's events stay regardless of its limits.
    pub(super) fn plan(
        &mut self,
        log: &ShardLog,
        in_use: impl Fn(&TopicState) -> bool,
        keep_from: impl Fn(&TopicState) -> u64,
        ctx: &mut Context,
    ) -> RetentionPlan {
        let (limits, now) = (&ctx.shared.limits, ctx.now);
        let previously_idle = mem::take(&mut self.idle_since_ms);
        let mut plan = RetentionPlan::default();
        let mut interval_ms = INTERVAL_MS;
        for topic in log.logged().topics() {
            let kept = keep_from(topic);
            let mut excess = excess_offsets(topic, limits, now.wall_ms).take_while(|offset| *offset < kept);
            if let Some(last) = excess.by_ref().take(WORK_BATCH_MAX).last() {
                plan.truncate.push((topic.id, Offset(last + 1)));
            }
            if excess.next().is_some() {
                interval_ms = CATCH_UP_INTERVAL_MS;
            }

            let is_empty = topic.bytes == 0 && topic.entries.first() == topic.entries.next();
            if is_empty && topic.is_implicit() && !in_use(topic) {
                let since_ms = previously_idle.get(&topic.id).copied().unwrap_or(now.mono_ms);
                self.idle_since_ms.insert(topic.id, since_ms);
                if now.mono_ms.saturating_sub(since_ms) >= limits.topic_idle_ms {
                    plan.delete.push(topic.id);
                }
            }
        }
        ctx.schedule_after(interval_ms, Timer::Retention);
        plan
    }

    pub(super) fn forget(&mut self, topic: TopicId) {
        self.idle_since_ms.remove(&topic);
    }
}

/// Returns the offsets to remove from the start of a topic so that it is within its limits.
pub(crate) fn excess_offsets(topic: &TopicState, limits: &Limits, now_ms: u64) -> impl Iterator<Item = u64> {
    let oldest_ms = now_ms.saturating_sub(topic.age_ms_max(limits));
    let bytes_max = topic.bytes_max(limits);
    let count_max = topic.policy.count_max.unwrap_or(u64::MAX);
    let (mut bytes, mut count) = (topic.bytes, topic.count);
    let excess = topic.entries.iter().take_while(move |(_, entry)| {
        let is_excess = entry.time_ms < oldest_ms || bytes > bytes_max || count > count_max;
        bytes -= u64::from(entry.len);
        count -= 1;
        is_excess
    });
    excess.map(|(offset, _)| offset)
}
