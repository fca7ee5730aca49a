//! Groups of a queue's jobs: which job may be next for whom, what holds a group back, and that each has its turn.

use std::collections::BTreeMap;

use super::{Done, Model};
use crate::tests::model::{Gate, Message, Place, Queue};
use crate::types::ids::ConnectionId;
use crate::types::job_group::{
    JobChoice, JobGroup, JobGroupChange, JobGroupInfo, JobGroupRules, JobSource, NewGroup,
};
use crate::types::name::Name;
use crate::types::request::JobReply;

/// What a queue has handed out of its groups. A restart forgets it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turns {
    windows: BTreeMap<JobGroup, Window>,
    waiting: BTreeMap<JobGroup, Waiting>,
}

/// A time in which what is handed out counts.
#[derive(Debug, Clone)]
struct Window {
    rate: (u64, u64),
    end_ms: u64,
    count: u64,
}

/// A group that could have had every turn since some pass, and had none.
#[derive(Debug, Clone)]
struct Waiting {
    since: usize,
    /// Its ready messages.
    ready: Vec<u64>,
    /// Who had a turn meanwhile, and in which pass.
    turns: BTreeMap<JobGroup, usize>,
}

impl Queue {
    /// Messages of a group that nobody has.
    fn count_of(&self, group: JobGroup) -> u64 {
        self.in_group(group).filter(|m| m.lease().is_none()).count() as u64
    }

    fn in_group(&self, group: JobGroup) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |m| self.group_of(m) == Some(group))
    }
}

impl Model {
    /// One of these is the next message for somebody who chooses like this: those in no group first; whose group has its turn is the
    /// broker's to say. `bound`: whether what may be shown counts, or what must be.
    fn chosen(&self, queue: &Queue, choice: &JobChoice, bound: fn(&Self, Gate) -> u64) -> Vec<usize> {
        let end = self.end_of_shown(queue, bound);
        let is_meant = |m: &Message| m.place == Place::Ready && m.uid < end;
        let in_none = queue.first(is_meant).filter(|_| !matches!(choice.from, JobSource::Group(_)));
        if in_none.is_some() || choice.from == JobSource::NoGroup {
            return in_none.into_iter().collect();
        }
        let mut firsts: BTreeMap<JobGroup, (i32, usize)> = BTreeMap::new();
        for (at, message) in queue.messages.iter().enumerate().filter(|(_, m)| is_meant(m)) {
            let Some(group) = queue.group_of(message) else { continue };
            let rank = queue.spec.properties.priority.rank(message.envelope.priority);
            let first = firsts.entry(group).or_insert((rank, at));
            *first = (*first).min((rank, at));
        }
        let is_wanted = |group: &JobGroup| match choice.from {
            JobSource::Group(own) => own == *group,
            _ => true,
        };
        let may = |group: &JobGroup| is_wanted(group) && self.may_have_turn(queue, *group, choice);
        firsts.into_iter().filter(|(group, _)| may(group)).map(|(_, (_, at))| at).collect()
    }

    /// One of these may be given to somebody who chooses like this.
    pub(crate) fn next_for(&self, queue: &Queue, choice: &JobChoice) -> Vec<usize> {
        match self.may_show(queue) {
            true => self.chosen(queue, choice, Self::lo),
            false => Vec::new(),
        }
    }

    /// Somebody who chooses like this must be given one.
    pub(crate) fn must_give(&self, queue: &Queue, choice: &JobChoice) -> bool {
        self.hi(queue.gate) <= self.durable
            && self.may_show(queue)
            && !self.chosen(queue, choice, Self::hi).is_empty()
            && self.may_hand_out(queue)
    }

    fn group_rules(&self, queue: &Name, group: JobGroup) -> JobGroupRules {
        self.rules_of(queue).groups.get(&group).copied().unwrap_or_default()
    }

    fn may_have_turn(&self, queue: &Queue, group: JobGroup, choice: &JobChoice) -> bool {
        let rules = self.group_rules(&queue.spec.name, group);
        let active = queue.in_group(group).filter(|m| m.lease().is_some()).count() as u64;
        let is_full = choice.concurrency.is_some_and(|max| active >= rules.concurrency.unwrap_or(max));
        let is_spent = choice.rate.is_some_and(|rate| {
            let rate = rules.rate.unwrap_or(rate);
            let window = queue.turns.windows.get(&group).filter(|w| w.end_ms > self.now.mono_ms);
            window.is_some_and(|window| window.rate == rate && window.count >= rate.0)
        });
        let rests = rules.until_ms.is_some_and(|until| until > self.now.wall_ms);
        !(rules.is_paused || rests || is_full || is_spent)
    }

    /// What a queue remembers once it has given the message at a place to somebody who chooses like this. Of groups that could have had
    /// every turn none is passed over twice for the same other one.
    pub(crate) fn turns_after(&self, queue: &Queue, at: usize, choice: &JobChoice) -> Result<Turns, String> {
        let (pass, mono_ms) = (self.pass(), self.now.mono_ms);
        let mut turns = queue.turns.clone();
        let Some(group) = queue.group_of(&queue.messages[at]) else { return Ok(turns) };
        if choice.from == JobSource::Any {
            let may = self.next_for(queue, choice);
            let may: Vec<_> = may.into_iter().filter_map(|at| queue.group_of(&queue.messages[at])).collect();
            turns.waiting.retain(|other, _| may.contains(other));
            for other in may.into_iter().filter(|other| *other != group) {
                let ready = queue.in_group(other).filter(|m| m.place == Place::Ready);
                let ready: Vec<u64> = ready.map(|m| m.uid).collect();
                // a group of which everything came later may have been empty meanwhile
                let stays = |known: &Waiting| known.ready.iter().any(|uid| ready.contains(uid));
                let known = turns.waiting.remove(&other).filter(stays);
                let (since, mut had) =
                    known.map_or((pass, BTreeMap::new()), |known| (known.since, known.turns));
                let before = had.insert(group, pass);
                if before.is_some_and(|before| before > since && before < pass) {
                    return Err(format!("{group:?} has two turns while {other:?} waits"));
                }
                turns.waiting.insert(other, Waiting { since, ready, turns: had });
            }
        }
        turns.waiting.remove(&group);
        if let Some(rate) = choice.rate {
            let rate = self.group_rules(&queue.spec.name, group).rate.unwrap_or(rate);
            let going_on = turns.windows.remove(&group).filter(|w| w.end_ms > mono_ms && w.rate == rate);
            let mut window = going_on.unwrap_or(Window { rate, end_ms: mono_ms + rate.1, count: 0 });
            window.count += 1;
            turns.windows.insert(group, window);
        }
        Ok(turns)
    }

    /// As many of a new job's group are queued as may be.
    pub(super) fn is_group_full(&self, queue: &Name, group: &NewGroup) -> bool {
        let of = JobGroup::named(&group.name);
        let count = self.world.queues.get(queue).map_or(0, |queue| queue.count_of(of));
        group.max.is_some_and(|max| count >= max)
    }

    pub(super) fn change_group(
        &mut self,
        id: ConnectionId,
        queue: &Name,
        group: JobGroup,
        change: JobGroupChange,
    ) -> Done {
        self.home_of(id, queue)?;
        let old = self.group_rules(queue, group);
        let mut rules = old;
        match change {
            JobGroupChange::Pause(paused) => rules.is_paused = paused,
            JobGroupChange::Rate(rate) => rules.rate = rate,
            JobGroupChange::Concurrency(max) => rules.concurrency = max,
            JobGroupChange::Rest(ms) => rules.until_ms = Some(self.now.wall_ms + ms),
        }
        if let (JobGroupChange::Rate(_), Some(queue)) = (change, self.queue_mut(queue)) {
            queue.turns.windows.remove(&group);
        }
        if rules != old {
            self.job_written();
            self.jobs_mut().queues.entry(queue.clone()).or_default().groups.insert(group, rules);
            self.met("a group got other rules");
        }
        Ok(JobReply::Count(u64::from(rules != old)))
    }

    pub(super) fn group_info(&self, name: &Name, group: JobGroup) -> JobGroupInfo {
        let Some(queue) = self.world.queues.get(name) else { return JobGroupInfo::default() };
        let (rules, now) = (self.group_rules(name, group), self.now);
        let window = queue.turns.windows.get(&group).filter(|w| w.end_ms > now.mono_ms);
        JobGroupInfo {
            queued: queue.count_of(group),
            active: queue.in_group(group).filter(|m| m.lease().is_some()).count() as u64,
            rules,
            rest_ms: rules.until_ms.filter(|until| *until > now.wall_ms).map(|until| until - now.wall_ms),
            window: window.map(|w| (w.count, w.end_ms - now.mono_ms)),
        }
    }

    pub(super) fn count_grouped(&self, name: &Name) -> u64 {
        let Some(queue) = self.world.queues.get(name) else { return 0 };
        let is_meant = |m: &&Message| queue.group_of(m).is_some() && m.lease().is_none();
        queue.messages.iter().filter(is_meant).count() as u64
    }
}
