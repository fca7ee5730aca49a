//! The ready order of a queue: which message is the next one. A plain queue is a cursor over its numbers and the set of
//! those below it that are ready again; a queue with priorities has one lane per priority. Volatile: rebuilt after a start.
//!
//! Knows nothing of takers, leases and records; whoever takes a message out says what becomes of it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::bits::Bits;
use super::turns::Turns;
use crate::record::SeqSet;
use crate::state::{QueueState, Weight};
use crate::types::ids::Seq;
use crate::types::job_group::JobGroup;
use crate::types::properties::PriorityMode;

/// Messages of one priority.
#[derive(Debug, Default)]
struct Lane {
    /// Before all others, the newest first.
    newest_first: Bits,
    /// In the order of their numbers.
    oldest_first: Bits,
}

impl Lane {
    /// The next one in order that is not above `visible`.
    fn first_visible(&self, visible: u64) -> Option<u64> {
        let newest = self.newest_first.last_upto(visible);
        newest.or_else(|| self.oldest_first.first().filter(|seq| *seq <= visible))
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> u64 {
        self.newest_first.len() + self.oldest_first.len()
    }

    fn contains(&self, seq: u64) -> bool {
        self.newest_first.contains(seq) || self.oldest_first.contains(seq)
    }

    fn insert(&mut self, seq: u64, weight: Weight) {
        if weight.newest_first { &mut self.newest_first } else { &mut self.oldest_first }.insert(seq);
    }

    fn remove(&mut self, seq: u64) {
        if !self.oldest_first.remove(seq) {
            self.newest_first.remove(seq);
        }
    }

    /// Everything, in the order in which it is given.
    fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.newest_first.iter().rev().chain(self.oldest_first.iter())
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Ready {
    /// Plain: nothing from here on was taken out. With priorities: above everything that was.
    cursor: u64,
    /// Plain: below the cursor, ready again.
    returned: BTreeSet<u64>,
    /// Not ready before their time.
    delayed: Bits,
    /// Only with priorities; a lane that is empty is not there.
    lanes: Option<BTreeMap<Reverse<i32>, Lane>>,
    /// Messages in groups, after all others; only with priorities, and once there are some.
    turns: Option<Box<Turns>>,
    /// Messages that count as ready but are out of the order, because some consumer cannot carry them.
    hidden: BTreeMap<u64, Weight>,
    /// What the ready messages count against the byte limit.
    bytes: u64,
}

impl Ready {
    /// From this number on everything is ready; with priorities what is there has to `arrive`.
    pub(crate) fn new(first: u64, priority: PriorityMode) -> Self {
        Self {
            cursor: first,
            returned: BTreeSet::new(),
            delayed: Bits::default(),
            lanes: (priority != PriorityMode::None).then(BTreeMap::new),
            turns: None,
            hidden: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Nothing from here on was ever given to anybody.
    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Moves the begin, before anything was taken out.
    pub(crate) fn start_at(&mut self, first: u64) {
        self.cursor = first;
    }

    /// Messages are in groups, or were, or somebody asked for those of one: what is next depends on who takes it.
    pub(crate) fn turns(&self) -> Option<&Turns> {
        self.turns.as_deref()
    }

    /// The same, to change; there from now on.
    pub(crate) fn turns_mut(&mut self) -> &mut Turns {
        self.turns.get_or_insert_default()
    }

    /// How many are ready with a priority above 0.
    pub(crate) fn prioritized_count(&self) -> u64 {
        let above = self.lanes.iter().flat_map(|lanes| lanes.range(..Reverse(0)));
        let in_groups = self.turns.iter().flat_map(|turns| turns.by_priority()).filter(|(rank, _)| *rank > 0);
        let hidden = self.hidden.values().filter(|weight| weight.rank > 0).count() as u64;
        hidden
            + above.map(|(_, lane)| lane.len()).sum::<u64>()
            + in_groups.map(|(_, count)| count).sum::<u64>()
    }

    /// How many there are of each priority, ready or delayed. `ready`: how many are ready, for a queue without priorities.
    pub(crate) fn by_priority(&self, queue: &QueueState, ready: u64) -> Vec<(i32, u64)> {
        let mut counts = BTreeMap::new();
        match &self.lanes {
            None => *counts.entry(0).or_default() += ready,
            Some(lanes) => {
                for (rank, lane) in lanes {
                    counts.insert(rank.0, lane.len());
                }
                for weight in self.hidden.values() {
                    *counts.entry(weight.rank).or_default() += 1;
                }
            }
        }
        for (rank, count) in self.turns.iter().flat_map(|turns| turns.by_priority()) {
            *counts.entry(rank).or_default() += count;
        }
        for seq in self.delayed.iter() {
            *counts.entry(queue.weight(Seq(seq)).rank).or_default() += 1;
        }
        counts.retain(|_, count| *count > 0);
        counts.into_iter().collect()
    }

    /// Bytes of the ready messages, as far as they are counted.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The next message in order that is in no group, if it is not above `visible`. The cursor passes over those that wait for their time.
    pub(crate) fn next(&mut self, queue: &QueueState, visible: u64) -> Option<u64> {
        if let Some(lanes) = &self.lanes {
            return lanes.values().find_map(|lane| lane.first_visible(visible));
        }
        if let Some(seq) = self.returned.first() {
            return (*seq <= visible).then_some(*seq);
        }
        loop {
            let (seq, _) = queue.slots.at_or_after(self.cursor)?;
            if self.delayed.is_empty() || !self.delayed.contains(seq) {
                return (seq <= visible).then_some(seq);
            }
            self.cursor = seq + 1;
        }
    }

    /// How many numbers were looked at when `next` was found with the cursor at `from`: those that are gone, or wait for
    /// their time, stand between.
    pub(crate) fn looked_at(&self, from: u64, next: u64) -> u64 {
        if self.lanes.is_some() { 1 } else { next.saturating_sub(from) + 1 }
    }

    /// Takes out the message that is next; true when nobody was given it before.
    pub(crate) fn take(&mut self, seq: u64, weight: Weight) -> bool {
        self.unhide(seq);
        self.bytes = self.bytes.saturating_sub(weight.bytes.into());
        let fresh = seq >= self.cursor;
        if self.lanes.is_some() {
            if let (Some(turns), Some(group)) = (&mut self.turns, weight.group) {
                turns.end_turn(group);
            }
            self.leave_lane(seq, weight);
            self.cursor = self.cursor.max(seq + 1);
            return fresh;
        }
        if !self.returned.remove(&seq) {
            self.cursor = seq + 1;
        }
        fresh
    }

    /// After a start: somebody has a message still, and everything before it is as ready as it was. With priorities it did not
    /// arrive. In ascending order.
    pub(crate) fn keep_out(&mut self, queue: &QueueState, seq: u64) {
        if self.lanes.is_none() {
            let mut at = self.cursor;
            while let Some((earlier, _)) = queue.slots.at_or_after(at).filter(|(earlier, _)| *earlier < seq) {
                if !self.delayed.contains(earlier) {
                    self.returned.insert(earlier);
                }
                at = earlier + 1;
            }
        }
        self.cursor = self.cursor.max(seq + 1);
    }

    /// A message came in, ready at once.
    pub(crate) fn arrive(&mut self, seq: u64, weight: Weight) {
        self.bytes += u64::from(weight.bytes);
        if let Some(group) = self.group_of(weight) {
            self.turns_mut().arrive(group, weight.rank, seq);
        } else if let Some(lanes) = &mut self.lanes {
            lanes.entry(Reverse(weight.rank)).or_default().insert(seq, weight);
        }
    }

    /// A message that was taken out is ready again, at its old place.
    pub(crate) fn put_back(&mut self, seq: u64, weight: Weight) {
        self.bytes += u64::from(weight.bytes);
        if let Some(group) = self.group_of(weight) {
            return self.turns_mut().arrive(group, weight.rank, seq);
        }
        match &mut self.lanes {
            Some(lanes) => lanes.entry(Reverse(weight.rank)).or_default().insert(seq, weight),
            None => {
                self.returned.insert(seq);
            }
        }
    }

    /// Makes a message that was taken out ready again, without offering it to anyone.
    pub(crate) fn hide(&mut self, seq: u64, weight: Weight) {
        self.hidden.insert(seq, weight);
        self.bytes += u64::from(weight.bytes);
        if let Some(group) = self.group_of(weight) {
            self.turns_mut().delay(group);
        }
    }

    /// Returns a message to its place in the order if it is hidden.
    pub(crate) fn unhide(&mut self, seq: u64) {
        let Some(weight) = self.hidden.remove(&seq) else { return };
        self.bytes -= u64::from(weight.bytes);
        self.put_back(seq, weight);
        if let Some(group) = self.group_of(weight) {
            self.turns_mut().end_delay(group);
        }
    }

    pub(crate) fn has_hidden(&self) -> bool {
        !self.hidden.is_empty()
    }

    /// A message waits for its time.
    pub(crate) fn is_delayed(&self, seq: u64) -> bool {
        self.delayed.contains(seq)
    }

    /// A message came in that waits for its time.
    pub(crate) fn delay(&mut self, seq: u64, weight: Weight) {
        let is_new = self.delayed.insert(seq);
        if let (Some(group), true) = (self.group_of(weight), is_new) {
            self.turns_mut().delay(group);
        }
    }

    /// It waits no more; true when it did.
    fn end_delay(&mut self, seq: u64, weight: Weight) -> bool {
        let did = self.delayed.remove(seq);
        if let (Some(turns), Some(group), true) = (&mut self.turns, weight.group, did) {
            turns.end_delay(group);
        }
        did
    }

    /// The group of a message, where groups count.
    fn group_of(&self, weight: Weight) -> Option<JobGroup> {
        weight.group.filter(|_| self.lanes.is_some())
    }

    /// A message's time has come, whether it came in delayed or returned with a delay.
    pub(crate) fn due(&mut self, seq: u64, weight: Weight) {
        let came_delayed = self.end_delay(seq, weight);
        if came_delayed && self.lanes.is_none() && seq >= self.cursor {
            // the cursor finds it
            self.bytes += u64::from(weight.bytes);
        } else {
            self.put_back(seq, weight);
        }
    }

    /// A message is gone, wherever it stood in the order.
    pub(crate) fn forget(&mut self, seq: u64, weight: Weight) {
        self.unhide(seq);
        if self.is_ready(seq, weight) {
            self.bytes = self.bytes.saturating_sub(weight.bytes.into());
        }
        self.end_delay(seq, weight);
        self.returned.remove(&seq);
        self.leave_lane(seq, weight);
    }

    fn leave_lane(&mut self, seq: u64, weight: Weight) {
        if let (Some(turns), Some(group)) = (&mut self.turns, weight.group) {
            return turns.leave(group, weight.rank, seq);
        }
        let Some(lanes) = &mut self.lanes else { return };
        if let Some(lane) = lanes.get_mut(&Reverse(weight.rank)) {
            lane.remove(seq);
            if lane.is_empty() {
                lanes.remove(&Reverse(weight.rank));
            }
        }
    }

    /// A message that is in the queue may be given to the next taker, as far as its own time and others' leases go.
    pub(crate) fn is_ready(&self, seq: u64, weight: Weight) -> bool {
        if self.hidden.contains_key(&seq) {
            return true;
        }
        if let (Some(turns), Some(group)) = (&self.turns, weight.group) {
            return turns.contains(group, weight.rank, seq);
        }
        match &self.lanes {
            Some(lanes) => lanes.get(&Reverse(weight.rank)).is_some_and(|lane| lane.contains(seq)),
            None => (seq >= self.cursor && !self.delayed.contains(seq)) || self.returned.contains(&seq),
        }
    }

    /// Nothing below `next` is ready any more; those that wait for their time stay.
    pub(crate) fn clear(&mut self, next: u64) {
        while let Some((&seq, _)) = self.hidden.first_key_value() {
            self.unhide(seq);
        }
        self.cursor = next;
        self.returned.clear();
        if let Some(lanes) = &mut self.lanes {
            lanes.clear();
        }
        if let Some(turns) = &mut self.turns {
            turns.clear();
        }
        self.bytes = 0;
    }

    /// Everything that is ready. In a plain queue the runs may cover numbers that are gone.
    pub(crate) fn all(&self, queue: &QueueState) -> SeqSet {
        if let Some(lanes) = &self.lanes {
            return SeqSet::from_unsorted(
                self.in_lanes(lanes).chain(self.hidden.keys().copied()).map(Seq).collect(),
            );
        }
        let mut seqs = SeqSet::from_unsorted(
            self.returned.iter().chain(self.hidden.keys()).map(|seq| Seq(*seq)).collect(),
        );
        let mut first = self.cursor;
        for end in self.delayed.iter_from(first).chain([queue.slots.next()]) {
            if queue.slots.at_or_after(first).is_some_and(|(seq, _)| seq < end) {
                seqs.extend_run(first, end - first);
            }
            first = end + 1;
        }
        seqs
    }

    fn in_lanes<'a>(&'a self, lanes: &'a BTreeMap<Reverse<i32>, Lane>) -> impl Iterator<Item = u64> + 'a {
        let turns = self.turns.as_deref();
        let wanted = turns.and_then(Turns::wanted).into_iter();
        let in_groups = turns.into_iter().flat_map(Turns::upcoming);
        wanted.chain(lanes.values().flat_map(Lane::iter)).chain(in_groups)
    }

    /// What is ready, in the order in which it will be given.
    pub(crate) fn upcoming<'a>(&'a self, queue: &'a QueueState) -> Box<dyn Iterator<Item = u64> + 'a> {
        if let Some(lanes) = &self.lanes {
            return Box::new(self.in_lanes(lanes));
        }
        let mut at = self.cursor;
        let fresh = std::iter::from_fn(move || {
            let (seq, _) = queue.slots.at_or_after(at)?;
            at = seq + 1;
            Some(seq)
        });
        Box::new(self.returned.iter().copied().chain(fresh))
    }
}
