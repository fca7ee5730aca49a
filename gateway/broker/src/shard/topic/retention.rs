//! Applies the age, size and count limits of topics, and finds implicit topics that are no longer used.
//!
//! The server's default limits spare the events that a consumer group is *owed*: those from the lowest offset that
//! one of the topic's groups has not settled. Like a queue's messages, they are bounded by the disk alarm and by the
//! memory alarm of the index. Limits that were set on the topic or by a policy apply to every event.
//!
//! An *implicit* topic was created on first use rather than declared.
//!
//! A *sweep* runs every second, and visits a bounded number of topics: those that have changed, those whose
//! oldest event has expired, and the next few of those that are empty.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{Limits, WORK_BATCH_MAX};
use crate::shard::context::Context;
use crate::shard::log::ShardLog;
use crate::shard::timers::Timer;
use crate::state::{State, TopicState};
use crate::types::ids::{Offset, TopicId};
use crate::types::name::Name;

const INTERVAL_MS: u64 = 1000;
/// The interval while one batch per sweep is not enough, so that a busy topic cannot outgrow its limits.
const CATCH_UP_INTERVAL_MS: u64 = 10;
/// The number of topics that a sweep visits for each of its reasons.
const BATCH_TOPICS_MAX: usize = 1024;
/// The number of events after which a sweep leaves the remaining topics to the next one.
const SWEEP_EVENTS_MAX: usize = 16 * WORK_BATCH_MAX;
/// After deleting this many topics, a sweep expects to find more among the next empty ones.
const CATCH_UP_DELETIONS_MIN: usize = BATCH_TOPICS_MAX / 8;

/// The offsets from which a topic's groups keep its events. `u64::MAX` keeps none.
#[derive(Clone, Copy)]
pub(crate) struct Kept {
    /// The default limits do not apply from this offset.
    pub(crate) owed_from: u64,
    /// No limit applies from this offset.
    pub(crate) awaited_from: u64,
}

#[derive(Default)]
pub(crate) struct RetentionPlan {
    /// Topics to truncate, with the first offset to keep.
    pub(crate) truncate: Vec<(TopicId, Offset)>,
    pub(crate) delete: Vec<TopicId>,
}

#[derive(Default)]
pub(crate) struct Retention {
    /// The topics that have events, by the broker time of their next visit. No event expires earlier.
    schedule: BTreeSet<(u64, TopicId)>,
    /// Each topic's time in `schedule`.
    due_ms: BTreeMap<TopicId, u64>,
    /// The empty implicit topics, each with the monotonic time since which it has been unused.
    empty: BTreeMap<TopicId, Option<u64>>,
    /// The id at which the next sweep continues in `empty`.
    next_empty: u32,
    /// The id from which the recovered topics have yet to be visited. Doing so at startup would delay it.
    next_recovered: Option<u32>,
    /// The blank topics of each vhost that may make room for new ones.
    evictable: BTreeMap<Name, BTreeSet<TopicId>>,
    #[cfg(test)]
    visits: usize,
}

#[cfg(test)]
impl super::Topics {
    /// Returns how many topics the sweeps have selected.
    pub(crate) fn retention_visits(&self) -> usize {
        self.retention.visits
    }
}

impl Retention {
    pub(super) fn start(state: &State, ctx: &mut Context) -> Self {
        ctx.timers.add(INTERVAL_MS, Timer::Retention);
        let mut retention = Self { next_recovered: Some(0), ..Self::default() };
        state.topics().filter(|topic| topic.is_blank()).for_each(|topic| retention.allow_eviction(topic));
        retention
    }

    /// Selects one batch of excess events per topic and the idle topics to delete, and schedules the next
    /// sweep.
    pub(super) fn plan(
        &mut self,
        log: &mut ShardLog,
        in_use: impl Fn(&TopicState) -> bool,
        kept: impl Fn(&ShardLog, &TopicState) -> Kept,
        ctx: &mut Context,
    ) -> RetentionPlan {
        let limits = &ctx.shared.limits;
        let now = ctx.now;
        let (mut ids, mut has_more) = self.select(log, now.wall_ms);
        let mut plan = RetentionPlan::default();
        let mut events = 0;
        while events < SWEEP_EVENTS_MAX
            && let Some(id) = ids.pop_first()
        {
            let Some(topic) = log.logged().topic(id) else { continue };
            let Some((_, oldest)) = topic.entries.at_or_after(0) else {
                if self.is_idle(topic, &in_use, limits, ctx.served().mono_ms) {
                    plan.delete.push(id);
                }
                continue;
            };
            self.empty.remove(&id);
            self.forbid_eviction(topic);

            let Kept { owed_from, awaited_from } = kept(log, topic);
            let mut excess = excess_offsets(topic, limits, owed_from, now.wall_ms)
                .take_while(|offset| *offset < awaited_from);
            if let Some((index, last)) = excess.by_ref().take(WORK_BATCH_MAX).enumerate().last() {
                // The truncation is a change, so the next sweep visits the topic again.
                plan.truncate.push((id, Offset(last + 1)));
                events += index + 1;
                has_more |= excess.next().is_some();
            } else {
                // Settlements are not reported, so a topic that a group keeps above its limits is due in every
                // regular sweep. If it were due at once, many such topics would keep the sweeps catching up.
                let expiry_ms = oldest.time_ms.saturating_add(topic.age_ms_max(limits));
                let is_kept = topic.is_too_large(limits) || expiry_ms < now.wall_ms;
                let due_ms =
                    if is_kept { now.wall_ms + INTERVAL_MS / 2 } else { expiry_ms.saturating_add(1) };
                self.visit_at(id, due_ms);
            }
        }
        has_more |= !ids.is_empty() || plan.delete.len() >= CATCH_UP_DELETIONS_MIN;
        ids.into_iter().for_each(|id| log.changed_topics.push(id));
        ctx.schedule_after(if has_more { CATCH_UP_INTERVAL_MS } else { INTERVAL_MS }, Timer::Retention);
        plan
    }

    /// Returns the topics that a sweep visits, and whether others are waiting.
    fn select(&mut self, log: &mut ShardLog, now_ms: u64) -> (BTreeSet<TopicId>, bool) {
        let mut ids = BTreeSet::new();
        let mut has_more = false;
        let mut take = |next: &mut dyn FnMut() -> Option<TopicId>| {
            let batch = std::iter::from_fn(next).take(BATCH_TOPICS_MAX);
            has_more |= batch.map(|id| ids.insert(id)).count() == BATCH_TOPICS_MAX;
        };
        take(&mut || log.changed_topics.pop());
        take(&mut || {
            self.schedule.first().filter(|(due_ms, _)| *due_ms <= now_ms)?;
            let (_, id) = self.schedule.pop_first()?;
            self.due_ms.remove(&id);
            Some(id)
        });
        take(&mut || {
            let id = log.logged().topic_at_or_after(TopicId(self.next_recovered.take()?))?.id;
            self.next_recovered = Some(id.0 + 1);
            Some(id)
        });

        // The end of a subscription, binding or group is not reported, so the empty topics take turns.
        let next = TopicId(self.next_empty);
        for (id, _) in self.empty.range(next..).chain(self.empty.range(..next)).take(BATCH_TOPICS_MAX) {
            ids.insert(*id);
            self.next_empty = id.0 + 1;
        }
        #[cfg(test)]
        {
            self.visits += ids.len();
        }
        (ids, has_more)
    }

    /// Schedules a visit, unless an earlier one is scheduled.
    fn visit_at(&mut self, id: TopicId, due_ms: u64) {
        if self.due_ms.get(&id).is_none_or(|current_ms| due_ms < *current_ms) {
            if let Some(previous_ms) = self.due_ms.insert(id, due_ms) {
                self.schedule.remove(&(previous_ms, id));
            }
            self.schedule.insert((due_ms, id));
        }
    }

    /// Visits an empty topic, and returns whether it has been unused for long enough to be deleted.
    fn is_idle(
        &mut self,
        topic: &TopicState,
        in_use: &dyn Fn(&TopicState) -> bool,
        limits: &Limits,
        now_ms: u64,
    ) -> bool {
        if !topic.is_implicit() {
            self.empty.remove(&topic.id);
            return false;
        }
        let since_ms = self.empty.entry(topic.id).or_default();
        *since_ms = (!in_use(topic)).then(|| since_ms.unwrap_or(now_ms));
        since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) >= limits.topic_idle_ms)
    }

    /// Lets a blank topic be deleted when its vhost needs room for another.
    pub(crate) fn allow_eviction(&mut self, topic: &TopicState) {
        self.evictable.entry(topic.vhost.clone()).or_default().insert(topic.id);
    }

    pub(crate) fn forbid_eviction(&mut self, topic: &TopicState) {
        if let Some(ids) = self.evictable.get_mut(&topic.vhost)
            && ids.remove(&topic.id)
            && ids.is_empty()
        {
            self.evictable.remove(&topic.vhost);
        }
    }

    /// Returns the next topic to evict. It may have been used since the last sweep.
    pub(crate) fn first_evictable(&self, vhost: &Name) -> Option<TopicId> {
        self.evictable.get(vhost)?.first().copied()
    }

    pub(super) fn forget(&mut self, topic: &TopicState) {
        self.empty.remove(&topic.id);
        self.forbid_eviction(topic);
        if let Some(due_ms) = self.due_ms.remove(&topic.id) {
            self.schedule.remove(&(due_ms, topic.id));
        }
    }
}

/// Returns the offsets to remove from the start of a topic so that it is within its limits. From `owed_from` on, only
/// the topic's own limits count.
pub(crate) fn excess_offsets(
    topic: &TopicState,
    defaults: &Limits,
    owed_from: u64,
    now_ms: u64,
) -> impl Iterator<Item = u64> {
    let in_force = topic.retention(defaults);
    let own = topic.own_retention();
    let mut bytes = topic.bytes;
    let mut count = topic.count;
    let excess = topic.entries.iter().take_while(move |(offset, entry)| {
        let limits = if *offset < owed_from { in_force } else { own };
        let is_excess = limits.is_too_old(entry, now_ms) || limits.is_too_large(bytes, count);
        bytes -= u64::from(entry.len);
        count -= 1;
        is_excess
    });
    excess.map(|(offset, _)| offset)
}
