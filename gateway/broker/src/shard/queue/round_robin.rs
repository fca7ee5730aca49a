//! Round-robin order between the job groups of a queue.
//!
//! Within a group, the lowest priority value goes first, then the oldest message. The caller decides which
//! groups are eligible.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::types::job_group::JobGroup;

/// The messages of one group.
#[derive(Debug, Default)]
struct Lane {
    /// Ready messages by priority.
    ready: BTreeMap<i32, BTreeSet<u64>>,
    /// The number of delayed messages.
    delayed: u64,
    /// The group's key in the order, or `None` if it has no ready message.
    turn: Option<u64>,
}

impl Lane {
    /// Returns the next message with a sequence number of at most `visible`.
    fn next(&self, visible: u64) -> Option<u64> {
        self.ready.values().find_map(|seqs| seqs.first().copied().filter(|seq| *seq <= visible))
    }

    fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.ready.values().flatten().copied()
    }

    fn len(&self) -> u64 {
        self.ready.values().map(|seqs| seqs.len() as u64).sum()
    }
}

/// The ready and delayed messages of a queue that belong to job groups.
#[derive(Debug, Default)]
pub(crate) struct RoundRobin {
    lanes: HashMap<JobGroup, Lane>,
    /// The groups that have ready messages, in the order in which they are served.
    order: BTreeMap<u64, JobGroup>,
    last_turn: u64,
    /// A message that could not be delivered because its body was not cached.
    urgent: Option<u64>,
}

impl RoundRobin {
    /// Adds a ready message.
    pub(super) fn insert(&mut self, group: JobGroup, priority: i32, seq: u64) {
        let lane = self.lanes.entry(group).or_default();
        lane.ready.entry(priority).or_default().insert(seq);
        if lane.turn.is_none() {
            self.last_turn += 1;
            lane.turn = Some(self.last_turn);
            self.order.insert(self.last_turn, group);
        }
    }

    /// Counts a delayed message.
    pub(super) fn delay(&mut self, group: JobGroup) {
        self.lanes.entry(group).or_default().delayed += 1;
    }

    pub(super) fn end_delay(&mut self, group: JobGroup) {
        if let Some(lane) = self.lanes.get_mut(&group) {
            lane.delayed = lane.delayed.saturating_sub(1);
            self.remove_if_empty(group);
        }
    }

    /// Removes a message if it is ready.
    pub(super) fn remove(&mut self, group: JobGroup, priority: i32, seq: u64) {
        self.urgent = self.urgent.filter(|urgent| *urgent != seq);
        let Some(lane) = self.lanes.get_mut(&group) else { return };
        if let Some(seqs) = lane.ready.get_mut(&priority) {
            seqs.remove(&seq);
            if seqs.is_empty() {
                lane.ready.remove(&priority);
            }
        }
        if lane.ready.is_empty()
            && let Some(turn) = lane.turn.take()
        {
            self.order.remove(&turn);
        }
        self.remove_if_empty(group);
    }

    fn remove_if_empty(&mut self, group: JobGroup) {
        if self.lanes.get(&group).is_some_and(|lane| lane.ready.is_empty() && lane.delayed == 0) {
            self.lanes.remove(&group);
        }
    }

    /// Moves a group that was served, and those that were skipped before it, to the end of the order.
    pub(super) fn end_turn(&mut self, group: JobGroup) {
        let Some(turn) = self.lanes.get(&group).and_then(|lane| lane.turn) else { return };
        let rest = self.order.split_off(&(turn + 1));
        for (_, group) in std::mem::replace(&mut self.order, rest) {
            self.last_turn += 1;
            self.order.insert(self.last_turn, group);
            if let Some(lane) = self.lanes.get_mut(&group) {
                lane.turn = Some(self.last_turn);
            }
        }
    }

    /// Returns the next message of the first eligible group.
    pub(crate) fn next(&self, visible: u64, mut is_eligible: impl FnMut(JobGroup) -> bool) -> Option<u64> {
        self.order.values().find_map(|group| {
            let next = self.lanes.get(group)?.next(visible)?;
            is_eligible(*group).then_some(next)
        })
    }

    /// Returns the next message of one group.
    pub(crate) fn next_of(&self, group: JobGroup, visible: u64) -> Option<u64> {
        self.lanes.get(&group)?.next(visible)
    }

    /// Marks the message whose body should be read first.
    pub(super) fn set_urgent(&mut self, seq: u64) {
        self.urgent = Some(seq);
    }

    /// Returns the number of ready and delayed messages in a group.
    pub(crate) fn count(&self, group: JobGroup) -> u64 {
        self.lanes.get(&group).map_or(0, |lane| lane.len() + lane.delayed)
    }

    /// Returns the number of ready and delayed messages in all groups.
    pub(crate) fn count_all(&self) -> u64 {
        self.lanes.values().map(|lane| lane.len() + lane.delayed).sum()
    }

    /// Returns each group's ready counts by priority.
    pub(super) fn by_priority(&self) -> impl Iterator<Item = (i32, u64)> + '_ {
        self.lanes
            .values()
            .flat_map(|lane| lane.ready.iter().map(|(priority, seqs)| (*priority, seqs.len() as u64)))
    }

    pub(super) fn contains(&self, group: JobGroup, priority: i32, seq: u64) -> bool {
        self.lanes
            .get(&group)
            .and_then(|lane| lane.ready.get(&priority))
            .is_some_and(|seqs| seqs.contains(&seq))
    }

    /// Removes all ready messages.
    pub(super) fn clear(&mut self) {
        for lane in self.lanes.values_mut() {
            lane.ready.clear();
            lane.turn = None;
        }
        self.lanes.retain(|_, lane| lane.delayed > 0);
        self.order.clear();
        self.urgent = None;
    }

    pub(super) fn urgent(&self) -> Option<u64> {
        self.urgent
    }

    /// Returns the ready messages except the urgent one, starting with the first of each group.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = u64> + '_ {
        let lanes = || self.order.values().filter_map(|group| self.lanes.get(group));
        let first = lanes().filter_map(|lane| lane.iter().next());
        let others = lanes().flat_map(|lane| lane.iter().skip(1));
        first.chain(others).filter(|seq| Some(*seq) != self.urgent)
    }
}
