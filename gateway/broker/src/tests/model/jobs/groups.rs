//! Models job groups: delivery order, limits and fairness.

use std::collections::BTreeMap;

use super::{JobResult, Model};
use crate::tests::model::{Gate, Message, MessageStatus, Queue};
use crate::types::ids::ConnectionId;
use crate::types::job_group::{
    JobGroup, JobGroupChange, JobGroupInfo, JobGroupRules, JobSelector, JobSource, NewGroup,
};
use crate::types::name::Name;
use crate::types::request::JobReply;

/// A queue's recent deliveries by job group. Lost on restart.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupUsage {
    windows: BTreeMap<JobGroup, RateWindow>,
    waiting: BTreeMap<JobGroup, WaitingGroup>,
}

/// A fixed window in which deliveries are counted.
#[derive(Debug, Clone)]
struct RateWindow {
    /// The maximum number of deliveries and the window length in ms.
    rate: (u64, u64),
    end_ms: u64,
    count: u64,
}

/// A group that has been eligible, but not served, since the pass `since`.
#[derive(Debug, Clone)]
struct WaitingGroup {
    since: usize,
    /// The uids of the group's ready messages.
    ready: Vec<u64>,
    /// The groups served in the meantime, and the pass of each.
    served: BTreeMap<JobGroup, usize>,
}

impl Queue {
    /// Counts the unleased messages of a group.
    fn queued_in_group(&self, group: JobGroup) -> u64 {
        self.in_group(group).filter(|message| message.lease().is_none()).count() as u64
    }

    fn in_group(&self, group: JobGroup) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |message| self.group_of(message) == Some(group))
    }
}

impl Model {
    /// Returns the indices of the messages that may be delivered next for `selector`. Ungrouped messages come
    /// first; otherwise the broker picks the group.
    ///
    /// `bound` is `earliest_lsn` to consider every message that may be visible, or `latest_lsn` for only
    /// those that must be.
    fn candidates(&self, queue: &Queue, selector: &JobSelector, bound: fn(&Self, Gate) -> u64) -> Vec<usize> {
        let end = self.first_invisible(queue, bound);
        let is_available = |message: &Message| message.status == MessageStatus::Ready && message.uid < end;
        let ungrouped = queue.first(is_available).filter(|_| !matches!(selector.from, JobSource::Group(_)));
        if ungrouped.is_some() || selector.from == JobSource::NoGroup {
            return ungrouped.into_iter().collect();
        }
        let mut heads: BTreeMap<JobGroup, (i32, usize)> = BTreeMap::new();
        for (index, message) in queue.messages.iter().enumerate().filter(|(_, message)| is_available(message))
        {
            let Some(group) = queue.group_of(message) else { continue };
            let rank = queue.spec.properties.rank(message.envelope.priority);
            let first = heads.entry(group).or_insert((rank, index));
            *first = (*first).min((rank, index));
        }
        let is_selected = |group: &JobGroup| match selector.from {
            JobSource::Group(expected) => expected == *group,
            _ => true,
        };
        let eligible =
            |group: &JobGroup| is_selected(group) && self.is_group_eligible(queue, *group, selector);
        heads.into_iter().filter(|(group, _)| eligible(group)).map(|(_, (_, index))| index).collect()
    }

    /// Returns the messages that the broker may deliver next for `selector`.
    pub(crate) fn next_for(&self, queue: &Queue, selector: &JobSelector) -> Vec<usize> {
        match self.may_deliver(queue) {
            true => self.candidates(queue, selector, Self::earliest_lsn),
            false => Vec::new(),
        }
    }

    /// Whether the broker must deliver a message for `selector`.
    pub(crate) fn must_deliver_for(&self, queue: &Queue, selector: &JobSelector) -> bool {
        self.latest_lsn(queue.gate) <= self.durable
            && self.may_deliver(queue)
            && !self.candidates(queue, selector, Self::latest_lsn).is_empty()
            && self.limits_allow_delivery(queue)
    }

    fn group_rules(&self, queue: &Name, group: JobGroup) -> JobGroupRules {
        self.settings_of(queue).groups.get(&group).copied().unwrap_or_default()
    }

    /// Whether a group's pause flag, suspension, concurrency limit and rate limit all allow a delivery.
    fn is_group_eligible(&self, queue: &Queue, group: JobGroup, selector: &JobSelector) -> bool {
        let rules = self.group_rules(&queue.spec.name, group);
        let active = queue.in_group(group).filter(|message| message.lease().is_some()).count() as u64;
        let is_full = selector.concurrency.is_some_and(|max| active >= rules.concurrency.unwrap_or(max));
        let is_rate_limited = selector.rate.is_some_and(|rate| {
            let rate = rules.rate.unwrap_or(rate);
            let (max, _) = rate;
            let window =
                queue.group_usage.windows.get(&group).filter(|window| window.end_ms > self.now.mono_ms);
            window.is_some_and(|window| window.rate == rate && window.count >= max)
        });
        let in_cooldown = rules.until_ms.is_some_and(|until| until > self.now.wall_ms);
        !(rules.is_paused || in_cooldown || is_full || is_rate_limited)
    }

    /// Returns the queue's `GroupUsage` after the message at `index` is delivered. Fails if its group is
    /// served twice while another eligible group waits.
    pub(crate) fn usage_after(
        &self,
        queue: &Queue,
        index: usize,
        selector: &JobSelector,
    ) -> Result<GroupUsage, String> {
        let pass = self.pass();
        let mono_ms = self.now.mono_ms;
        let mut usage = queue.group_usage.clone();
        let Some(group) = queue.group_of(&queue.messages[index]) else { return Ok(usage) };
        if selector.from == JobSource::Any {
            let eligible = self.next_for(queue, selector);
            let eligible: Vec<_> =
                eligible.into_iter().filter_map(|index| queue.group_of(&queue.messages[index])).collect();
            usage.waiting.retain(|other, _| eligible.contains(other));
            for other in eligible.into_iter().filter(|other| *other != group) {
                let ready = queue.in_group(other).filter(|message| message.status == MessageStatus::Ready);
                let ready: Vec<u64> = ready.map(|message| message.uid).collect();
                // If all of a group's ready messages are new, it may have been empty in between.
                let was_waiting =
                    |existing: &WaitingGroup| existing.ready.iter().any(|uid| ready.contains(uid));
                let existing = usage.waiting.remove(&other).filter(was_waiting);
                let (since, mut served) =
                    existing.map_or((pass, BTreeMap::new()), |existing| (existing.since, existing.served));
                let previous_pass = served.insert(group, pass);
                if previous_pass.is_some_and(|previous_pass| previous_pass > since && previous_pass < pass) {
                    return Err(format!("{group:?} was served twice while {other:?} waits"));
                }
                usage.waiting.insert(other, WaitingGroup { since, ready, served });
            }
        }
        usage.waiting.remove(&group);
        if let Some(rate) = selector.rate {
            let rate = self.group_rules(&queue.spec.name, group).rate.unwrap_or(rate);
            let (_, window_ms) = rate;
            let current =
                usage.windows.remove(&group).filter(|window| window.end_ms > mono_ms && window.rate == rate);
            let mut window = current.unwrap_or(RateWindow { rate, end_ms: mono_ms + window_ms, count: 0 });
            window.count += 1;
            usage.windows.insert(group, window);
        }
        Ok(usage)
    }

    /// Whether a new job's group has reached its size limit.
    pub(super) fn is_group_full(&self, queue: &Name, group: &NewGroup) -> bool {
        let id = JobGroup::named(&group.name);
        let count = self.state.queues.get(queue).map_or(0, |queue| queue.queued_in_group(id));
        group.max.is_some_and(|max| count >= max)
    }

    pub(super) fn change_group(
        &mut self,
        id: ConnectionId,
        queue: &Name,
        group: JobGroup,
        change: JobGroupChange,
    ) -> JobResult {
        self.ensure_job_queue(id, queue)?;
        let old = self.group_rules(queue, group);
        let mut rules = old;
        match change {
            JobGroupChange::Pause(paused) => rules.is_paused = paused,
            JobGroupChange::Rate(rate) => rules.rate = rate,
            JobGroupChange::Concurrency(max) => rules.concurrency = max,
            JobGroupChange::Rest(ms) => rules.until_ms = Some(self.now.wall_ms + ms),
        }
        if let (JobGroupChange::Rate(_), Some(queue)) = (change, self.queue_mut(queue)) {
            queue.group_usage.windows.remove(&group);
        }
        if rules != old {
            self.record_job_write();
            self.jobs_mut().queues.entry(queue.clone()).or_default().groups.insert(group, rules);
            self.record_coverage("job group limits changed");
        }
        Ok(JobReply::Count(u64::from(rules != old)))
    }

    pub(super) fn group_info(&self, name: &Name, group: JobGroup) -> JobGroupInfo {
        let Some(queue) = self.state.queues.get(name) else { return JobGroupInfo::default() };
        let rules = self.group_rules(name, group);
        let now = self.now;
        let window = queue.group_usage.windows.get(&group).filter(|window| window.end_ms > now.mono_ms);
        JobGroupInfo {
            queued: queue.queued_in_group(group),
            active: queue.in_group(group).filter(|message| message.lease().is_some()).count() as u64,
            rules,
            rest_ms: rules.until_ms.filter(|until| *until > now.wall_ms).map(|until| until - now.wall_ms),
            window: window.map(|window| (window.count, window.end_ms - now.mono_ms)),
        }
    }

    pub(super) fn count_grouped(&self, name: &Name) -> u64 {
        let Some(queue) = self.state.queues.get(name) else { return 0 };
        let is_available =
            |message: &&Message| queue.group_of(message).is_some() && message.lease().is_none();
        queue.messages.iter().filter(is_available).count() as u64
    }
}
