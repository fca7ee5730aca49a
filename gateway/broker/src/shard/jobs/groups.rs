//! Groups of a queue's jobs: who may have its turn, and what holds one back. What is counted is volatile: it begins anew after a
//! start, but for the jobs that are locked still.

use std::collections::HashMap;

use framegate_storage::Lsn;

use super::{Active, Answered};
use crate::limits::{JOB_GROUPS_RULED_MAX, SLICE_MESSAGES_MAX};
use crate::record::{Record, SeqSet};
use crate::shard::Shard;
use crate::shard::live::Taker;
use crate::shard::timers::Timer;
use crate::types::error::BrokerError;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::job_group::{JobChoice, JobGroup, JobGroupChange, JobGroupInfo, JobGroupRules, JobSource};
use crate::types::message::{DeathReason, Delivery};
use crate::types::name::Name;
use crate::types::request::{Effect, JobReply};

/// Groups that are counted before anybody looks whether they still have to be.
const COUNTED_MIN: usize = 1024;

/// What a group has going.
#[derive(Debug, Default)]
struct Counted {
    active: u64,
    window: Option<Window>,
}

/// A time in which what is handed out counts.
#[derive(Debug, Clone, Copy)]
struct Window {
    rate: (u64, u64),
    /// Monotonic, in ms.
    end_ms: u64,
    count: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct GroupsLive {
    counted: HashMap<(QueueId, JobGroup), Counted>,
    /// How many there are when they are next looked at.
    look_at: usize,
    /// Monotonic time in ms of the timer that looks at a queue whose groups rest.
    timers: HashMap<QueueId, u64>,
}

impl GroupsLive {
    fn get(&self, queue: QueueId, group: JobGroup, now_ms: u64) -> (u64, Option<Window>) {
        let counted = self.counted.get(&(queue, group));
        let window = counted.and_then(|counted| counted.window).filter(|window| window.end_ms > now_ms);
        (counted.map_or(0, |counted| counted.active), window)
    }

    fn change(&mut self, queue: QueueId, group: JobGroup, now_ms: u64) -> &mut Counted {
        if self.counted.len() >= self.look_at.max(COUNTED_MIN) {
            let is_over = |window: Window| window.end_ms <= now_ms;
            self.counted.retain(|_, one| one.active > 0 || !one.window.is_none_or(is_over));
            self.look_at = self.counted.len() * 2;
        }
        self.counted.entry((queue, group)).or_default()
    }

    /// A queue is gone.
    pub(super) fn forget(&mut self, queue: QueueId) {
        self.counted.retain(|(of, _), _| *of != queue);
        self.timers.remove(&queue);
    }
}

impl Shard {
    /// Somebody works on a message.
    pub(super) fn begin_active(&mut self, queue: QueueId, seq: Seq, active: Active) {
        if let Some(group) = active.group {
            self.jobs.groups.change(queue, group, self.now.mono_ms).active += 1;
        }
        self.jobs.pages.invalidate(queue);
        self.jobs.active.insert((queue, seq.0), active);
    }

    /// Nobody works on a message any more, if somebody did.
    pub(in crate::shard) fn end_active(&mut self, queue: QueueId, seq: Seq) -> Option<Active> {
        let active = self.jobs.active.remove(&(queue, seq.0))?;
        if let Some(group) = active.group {
            let counted = self.jobs.groups.change(queue, group, self.now.mono_ms);
            counted.active = counted.active.saturating_sub(1);
            // somebody may have waited for that
            self.mark_dirty(queue);
        }
        Some(active)
    }

    /// How somebody chooses among the messages of a queue.
    pub(in crate::shard) fn choice_of(&self, taker: Taker) -> JobChoice {
        match taker {
            Taker::Waiter(waiter) => self.jobs.pulls.get(&waiter).map(|pull| pull.choice).unwrap_or_default(),
            Taker::Consumer(..) => JobChoice::default(),
        }
    }

    /// A group may have its turn; else the monotonic time in ms from which it may, if time alone will tell.
    fn may_have_turn(&self, queue: QueueId, group: JobGroup, choice: &JobChoice) -> Result<(), Option<u64>> {
        let (rules, now) = (self.durable.jobs.group(queue, group), self.now);
        if rules.is_paused {
            return Err(None);
        }
        if let Some(rest_ms) =
            rules.until_ms.and_then(|until| until.checked_sub(now.wall_ms)).filter(|ms| *ms > 0)
        {
            return Err(Some(now.mono_ms.saturating_add(rest_ms)));
        }
        let (active, window) = self.jobs.groups.get(queue, group, now.mono_ms);
        if choice.concurrency.is_some_and(|max| active >= rules.concurrency.unwrap_or(max)) {
            return Err(None);
        }
        let Some(rate) = choice.rate.map(|rate| rules.rate.unwrap_or(rate)) else { return Ok(()) };
        match window.filter(|window| window.rate == rate && window.count >= rate.0) {
            Some(window) => Err(Some(window.end_ms)),
            None => Ok(()),
        }
    }

    /// The next message for somebody who chooses like this: those in no group first.
    pub(in crate::shard) fn next_chosen(&mut self, queue: QueueId, choice: &JobChoice) -> Option<u64> {
        if !matches!(choice.from, JobSource::Group(_))
            && let Some(seq) = self.next_fresh(queue)
        {
            return Some(seq);
        }
        if self.live.get(&queue)?.ready.turns().is_none() || choice.from == JobSource::NoGroup {
            return None;
        }
        for _ in 0..SLICE_MESSAGES_MAX {
            let seq = self.next_in_turn(queue, choice)?;
            let state = self.durable.queue(queue)?;
            let expires_ms = state.times(Seq(seq)).expires_at_ms;
            if expires_ms == 0 || expires_ms > self.now.wall_ms {
                return Some(seq);
            }
            let weight = state.weight(Seq(seq));
            self.live.get_mut(&queue)?.ready.forget(seq, weight);
            self.messages_expired(queue, &[Seq(seq)]);
            self.dead_letter(queue, &SeqSet::one(Seq(seq)), DeathReason::Expired);
        }
        self.mark_dirty(queue);
        None
    }

    fn next_in_turn(&mut self, queue: QueueId, choice: &JobChoice) -> Option<u64> {
        let live = self.live.get(&queue)?;
        let (turns, visible) = (live.ready.turns()?, live.visible);
        let mut later_ms: Option<u64> = None;
        let mut may = |group| match self.may_have_turn(queue, group, choice) {
            Ok(()) => true,
            Err(from_ms) => {
                later_ms = later_ms.into_iter().chain(from_ms).min();
                false
            }
        };
        let next = match choice.from {
            JobSource::Group(group) => turns.next_of(group, visible).filter(|_| may(group)),
            _ => turns.next(visible, &mut may),
        };
        if let (None, Some(due_ms)) = (next, later_ms) {
            let timer_ms = self.jobs.groups.timers.entry(queue).or_default();
            if *timer_ms <= self.now.mono_ms || due_ms < *timer_ms {
                *timer_ms = due_ms;
                self.timers.add(due_ms, Timer::Look(queue));
            }
        }
        next
    }

    /// A message was handed out to somebody who chooses like this.
    pub(in crate::shard) fn count_turn(&mut self, queue: QueueId, delivery: &Delivery, choice: &JobChoice) {
        let (Some(group), Some(rate)) = (delivery.envelope.job_group, choice.rate) else { return };
        let rate = self.durable.jobs.group(queue, group).rate.unwrap_or(rate);
        let now_ms = self.now.mono_ms;
        let counted = self.jobs.groups.change(queue, group, now_ms);
        let going_on = counted.window.filter(|window| window.end_ms > now_ms && window.rate == rate);
        let new = Window { rate, end_ms: now_ms.saturating_add(rate.1), count: 0 };
        let window = going_on.unwrap_or(new);
        counted.window = Some(Window { count: window.count + 1, ..window });
    }

    /// Delivers what can be delivered of a queue where what is next depends on who takes it. Takers that nothing is there for
    /// keep their places.
    pub(in crate::shard) fn deliver_in_turns(&mut self, queue: QueueId) {
        if self.ready_count(queue) == 0 {
            return;
        }
        let mut aside = Vec::new();
        let mut delivered = 0;
        while delivered < SLICE_MESSAGES_MAX {
            let Some((priority, taker)) = self.live.get_mut(&queue).and_then(|l| l.pop_taker()) else {
                break;
            };
            let able = match taker {
                Taker::Consumer(id, consumer) => self.can_take(id, consumer),
                Taker::Waiter(waiter) => self.still_waits(waiter),
            };
            if !able {
                continue;
            }
            self.reveal_skipped(queue, taker);
            let next = self.next_chosen(queue, &self.choice_of(taker));
            let may = next.is_none() || self.may_hand_out(queue);
            let is_grouped = next.is_some_and(|seq| self.weight(queue, Seq(seq)).group.is_some());
            let Some(live) = self.live.get_mut(&queue) else { return };
            let Some(seq) = next.filter(|_| may) else {
                aside.push((priority, taker));
                if may {
                    continue;
                }
                break;
            };
            if !live.frames.contains_key(&seq) {
                if is_grouped {
                    live.ready.turns_mut().want(seq);
                }
                aside.push((priority, taker));
                self.load(queue);
                break;
            }
            delivered += 1;
            match taker {
                Taker::Consumer(id, consumer) => {
                    if let Some(delivery) = self.deliver(queue, Seq(seq), id, consumer, None) {
                        self.push_effect(id, Effect::Delivery(delivery));
                    }
                    if let Some(live) = self.live.get_mut(&queue) {
                        live.join(priority, taker);
                    }
                }
                Taker::Waiter(waiter) => self.serve(queue, waiter),
            }
        }
        if let Some(live) = self.live.get_mut(&queue) {
            for (priority, taker) in aside.into_iter().rev() {
                live.rejoin(priority, taker);
            }
        }
        if delivered == SLICE_MESSAGES_MAX {
            self.mark_dirty(queue);
        }
    }

    /// Changes what holds a group back; whether that changed anything. The queue is made when it is missing.
    pub(super) fn change_group(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        queue: &Name,
        group: JobGroup,
        change: JobGroupChange,
    ) -> Answered {
        let id = self.home_of(connection, vhost, queue)?;
        let old = self.durable.jobs.group(id, group);
        let mut rules = old;
        match change {
            JobGroupChange::Pause(paused) => rules.is_paused = paused,
            JobGroupChange::Rate(rate) => rules.rate = rate,
            JobGroupChange::Concurrency(max) => rules.concurrency = max,
            JobGroupChange::Rest(ms) => rules.until_ms = Some(self.now.wall_ms.saturating_add(ms)),
        }
        if matches!(change, JobGroupChange::Rate(_)) {
            self.jobs.groups.change(id, group, self.now.mono_ms).window = None;
        }
        if rules == old {
            return Ok((Lsn(0), JobReply::Count(0)));
        }
        let is_full = |core: &Self| core.durable.jobs.ruled_groups().len() >= JOB_GROUPS_RULED_MAX;
        if old == JobGroupRules::default() && is_full(self) {
            self.forget_rested();
        }
        if old == JobGroupRules::default() && is_full(self) {
            let (what, max) = ("groups of jobs with limits", JOB_GROUPS_RULED_MAX as u64);
            return Err(BrokerError::Limit { what, max });
        }
        let gate = self.log(Record::JobGroup { queue: id, group, rules }, None, true).0;
        self.mark_dirty(id);
        Ok((gate, JobReply::Count(1)))
    }

    /// Forgets groups that were held back for a time that is over, and by nothing else; a slice of them.
    fn forget_rested(&mut self) {
        let now_ms = self.now.wall_ms;
        let has_rested = |(queue, group): &(QueueId, JobGroup)| {
            let rules = self.durable.jobs.group(*queue, *group);
            rules.until_ms.is_some_and(|until| until <= now_ms)
                && JobGroupRules { until_ms: None, ..rules } == JobGroupRules::default()
        };
        let rested: Vec<_> =
            self.durable.jobs.ruled_groups().filter(has_rested).take(SLICE_MESSAGES_MAX).collect();
        for (queue, group) in rested {
            self.log(Record::JobGroup { queue, group, rules: JobGroupRules::default() }, None, true);
        }
    }

    /// Nothing holds the groups of a queue back any more.
    pub(super) fn free_groups(&mut self, queue: QueueId) {
        let ruled = self.durable.jobs.ruled_groups().filter(|(of, _)| *of == queue).collect::<Vec<_>>();
        for (queue, group) in ruled {
            self.log(Record::JobGroup { queue, group, rules: JobGroupRules::default() }, None, true);
        }
    }

    /// A group as it is.
    pub(super) fn job_group_info(&self, vhost: &Name, queue: &Name, group: JobGroup) -> JobGroupInfo {
        let Some(id) = self.job_queue(vhost, queue) else { return JobGroupInfo::default() };
        let (active, window) = self.jobs.groups.get(id, group, self.now.mono_ms);
        let turns = self.live.get(&id).and_then(|live| live.ready.turns());
        let rules = self.durable.jobs.group(id, group);
        let rest_ms =
            rules.until_ms.and_then(|until| until.checked_sub(self.now.wall_ms)).filter(|ms| *ms > 0);
        let left_ms = |window: Window| (window.count, window.end_ms - self.now.mono_ms);
        let queued = turns.map_or(0, |turns| turns.count(group));
        JobGroupInfo { queued, active, rules, rest_ms, window: window.map(left_ms) }
    }

    /// Queued jobs of a queue that are in groups, active ones aside.
    pub(super) fn count_grouped(&self, vhost: &Name, queue: &Name) -> u64 {
        let live = self.job_queue(vhost, queue).and_then(|id| self.live.get(&id));
        live.and_then(|live| live.ready.turns()).map_or(0, |turns| turns.count_all())
    }
}
