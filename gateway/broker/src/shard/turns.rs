//! Groups of a queue's messages take turns: whose is next, and which of its messages. Within a group the lowest priority goes
//! first, then the first that came. Volatile: rebuilt after a start.
//!
//! Knows nothing of takers, limits and records; whoever asks says which groups may have their turn.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::types::job_group::JobGroup;

/// One group.
#[derive(Debug, Default)]
struct Lane {
    /// Ready messages by priority.
    ready: BTreeMap<i32, BTreeSet<u64>>,
    /// Messages that wait for their time.
    delayed: u64,
    /// Its place in the order; None: it has nothing ready.
    turn: Option<u64>,
}

impl Lane {
    /// The next one that is not above `visible`.
    fn next(&self, visible: u64) -> Option<u64> {
        self.ready.values().find_map(|of| of.first().copied().filter(|seq| *seq <= visible))
    }

    fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.ready.values().flatten().copied()
    }

    fn len(&self) -> u64 {
        self.ready.values().map(|of| of.len() as u64).sum()
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    lanes: HashMap<JobGroup, Lane>,
    /// Groups with something ready, by their turn.
    order: BTreeMap<u64, JobGroup>,
    newest: u64,
    /// Somebody would have taken it, were it in memory.
    wanted: Option<u64>,
}

impl Turns {
    /// A message is ready.
    pub(super) fn arrive(&mut self, group: JobGroup, rank: i32, seq: u64) {
        let lane = self.lanes.entry(group).or_default();
        lane.ready.entry(rank).or_default().insert(seq);
        if lane.turn.is_none() {
            self.newest += 1;
            lane.turn = Some(self.newest);
            self.order.insert(self.newest, group);
        }
    }

    /// A message waits for its time.
    pub(super) fn delay(&mut self, group: JobGroup) {
        self.lanes.entry(group).or_default().delayed += 1;
    }

    /// A message waits no more.
    pub(super) fn end_delay(&mut self, group: JobGroup) {
        if let Some(lane) = self.lanes.get_mut(&group) {
            lane.delayed = lane.delayed.saturating_sub(1);
            self.forget_empty(group);
        }
    }

    /// A message is not ready any more, if it was.
    pub(super) fn leave(&mut self, group: JobGroup, rank: i32, seq: u64) {
        self.wanted = self.wanted.filter(|wanted| *wanted != seq);
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        if let Some(of) = lane.ready.get_mut(&rank) {
            of.remove(&seq);
            if of.is_empty() {
                lane.ready.remove(&rank);
            }
        }
        if lane.ready.is_empty()
            && let Some(turn) = lane.turn.take()
        {
            self.order.remove(&turn);
        }
        self.forget_empty(group);
    }

    fn forget_empty(&mut self, group: JobGroup) {
        if self.lanes.get(&group).is_some_and(|lane| lane.ready.is_empty() && lane.delayed == 0) {
            self.lanes.remove(&group);
        }
    }

    /// A group has had its turn, and so have those that were passed over for it.
    pub(super) fn end_turn(&mut self, group: JobGroup) {
        let Some(own) = self.lanes.get(&group).and_then(|lane| lane.turn) else { return };
        let rest = self.order.split_off(&(own + 1));
        for (_, group) in std::mem::replace(&mut self.order, rest) {
            self.newest += 1;
            self.order.insert(self.newest, group);
            if let Some(lane) = self.lanes.get_mut(&group) {
                lane.turn = Some(self.newest);
            }
        }
    }

    /// The next message whose group may have its turn.
    pub(super) fn next(&self, visible: u64, mut may: impl FnMut(JobGroup) -> bool) -> Option<u64> {
        self.order.values().find_map(|group| {
            let next = self.lanes.get(group)?.next(visible)?;
            may(*group).then_some(next)
        })
    }

    /// The next message of one group.
    pub(super) fn next_of(&self, group: JobGroup, visible: u64) -> Option<u64> {
        self.lanes.get(&group)?.next(visible)
    }

    /// A message of a group is to be read before all others.
    pub(super) fn want(&mut self, seq: u64) {
        self.wanted = Some(seq);
    }

    /// Messages of a group, ready or not.
    pub(super) fn count(&self, group: JobGroup) -> u64 {
        self.lanes.get(&group).map_or(0, |lane| lane.len() + lane.delayed)
    }

    /// Messages of all groups, ready or not.
    pub(super) fn count_all(&self) -> u64 {
        self.lanes.values().map(|lane| lane.len() + lane.delayed).sum()
    }

    /// How many are ready, by priority.
    pub(super) fn by_priority(&self) -> impl Iterator<Item = (i32, u64)> + '_ {
        self.lanes.values().flat_map(|lane| lane.ready.iter().map(|(rank, of)| (*rank, of.len() as u64)))
    }

    pub(super) fn contains(&self, group: JobGroup, rank: i32, seq: u64) -> bool {
        self.lanes.get(&group).and_then(|lane| lane.ready.get(&rank)).is_some_and(|of| of.contains(&seq))
    }

    /// Nothing is ready any more.
    pub(super) fn clear(&mut self) {
        for lane in self.lanes.values_mut() {
            lane.ready.clear();
            lane.turn = None;
        }
        self.lanes.retain(|_, lane| lane.delayed > 0);
        self.order.clear();
        self.wanted = None;
    }

    /// What somebody would have taken, were it in memory.
    pub(super) fn wanted(&self) -> Option<u64> {
        self.wanted
    }

    /// What else is ready, in about the order in which it will be given: the first of each group before the others.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = u64> + '_ {
        let lanes = || self.order.values().filter_map(|group| self.lanes.get(group));
        let first = lanes().filter_map(|lane| lane.iter().next());
        let others = lanes().flat_map(|lane| lane.iter().skip(1));
        first.chain(others).filter(|seq| Some(*seq) != self.wanted)
    }
}
