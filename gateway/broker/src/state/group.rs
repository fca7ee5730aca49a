//! The durable state of a consumer group. Members and leases are not stored and belong to the shard.
//!
//! The *floor* is the lowest unsettled offset: every event below it has been acknowledged or given up on.
//!
//! A group works like a queue whose messages are the offsets of a topic. Besides the floor, it stores the settled
//! ranges above the floor and the events that have failed.

use std::collections::BTreeMap;

use super::runs::RangeSet;
use super::time_shift::TimeShift;
use crate::record::{Record, Settled};
use crate::types::group::{GroupCounts, GroupSpec};
use crate::types::ids::{QueueId, TopicId};
use crate::types::name::Name;

/// The memory of a failed event: its [`RetryState`], its timer in the shard, and the gap that it leaves in the settled ranges.
const FAILED_EVENT_BYTES: u64 = 192;

/// The retry state of an unsettled event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct RetryState {
    /// Failed deliveries.
    pub(crate) attempts: u32,
    /// The earliest retry time, in Unix milliseconds.
    pub(crate) due_ms: u64,
}

/// A group's definition and progress.
#[derive(Debug, Clone)]
pub(crate) struct GroupState {
    /// Groups share the queue id space.
    pub(crate) id: QueueId,
    pub(crate) topic: TopicId,
    pub(crate) vhost: Name,
    pub(crate) spec: GroupSpec,
    pub(crate) counts: GroupCounts,
    /// Offsets below this one may have been delivered.
    pub(crate) delivered_below: u64,
    floor: u64,
    settled: RangeSet,
    failed: BTreeMap<u64, RetryState>,
}

impl GroupState {
    /// Creates a group that starts at `floor`.
    pub(crate) fn new(id: QueueId, topic: TopicId, vhost: Name, spec: GroupSpec, floor: u64) -> Self {
        let settled = RangeSet::default();
        let failed = BTreeMap::new();
        Self {
            id,
            topic,
            vhost,
            spec,
            counts: GroupCounts::default(),
            delivered_below: 0,
            floor,
            settled,
            failed,
        }
    }

    /// Returns the lowest unsettled offset.
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the settled offsets above the floor.
    pub(crate) fn settled(&self) -> &RangeSet {
        &self.settled
    }

    /// Returns whether an offset is unsettled. The topic need not contain it.
    pub(crate) fn is_unsettled(&self, offset: u64) -> bool {
        offset >= self.floor && !self.settled.contains(offset)
    }

    /// Returns the first unsettled offset at or after `offset`.
    pub(crate) fn next_unsettled(&self, offset: u64) -> u64 {
        self.settled.next_free(offset.max(self.floor))
    }

    /// Returns the number of failed deliveries of an event.
    pub(crate) fn attempts(&self, offset: u64) -> u32 {
        self.failed.get(&offset).map_or(0, |f| f.attempts)
    }

    /// Returns the time of an event's next attempt in Unix milliseconds, or 0 if it has no delay.
    pub(crate) fn retry_due_ms(&self, offset: u64) -> u64 {
        self.failed.get(&offset).map_or(0, |f| f.due_ms)
    }

    /// Iterates over the unsettled events that have failed.
    pub(crate) fn failed(&self) -> impl Iterator<Item = (u64, RetryState)> + '_ {
        self.failed.iter().map(|(offset, failed)| (*offset, *failed))
    }

    /// Iterates over the offsets of the failed events from `start` on.
    pub(crate) fn failed_from(&self, start: u64) -> impl Iterator<Item = u64> + Clone + '_ {
        self.failed.range(start..).map(|(offset, _)| *offset)
    }

    /// Returns the number of unsettled events that have failed.
    pub(crate) fn failed_count(&self) -> usize {
        self.failed.len()
    }

    /// Returns the memory of the events that wait for a retry, in bytes.
    pub(super) fn index_bytes(&self) -> u64 {
        self.failed.len() as u64 * FAILED_EVENT_BYTES
    }

    /// Settles ranges of offsets, given as `(first, length)`, and advances the floor.
    pub(super) fn settle(&mut self, runs: &[(u64, u64)], outcome: Settled) {
        let mut added = 0;
        for (first, len) in runs {
            let end = first.saturating_add(*len);
            let first = (*first).max(self.floor);
            added += self.settled.insert(first, end);
            let cleared: Vec<u64> = self.failed.range(first.min(end)..end).map(|f| *f.0).collect();
            for offset in cleared {
                self.failed.remove(&offset);
            }
        }
        if let Some(end) = self.settled.take_from(self.floor) {
            self.floor = end;
        }
        // An empty tree keeps its root node, which adds up over many idle groups.
        if self.failed.is_empty() {
            self.failed.clear();
        }
        if self.settled.len() == 0 {
            self.settled = RangeSet::default();
        }
        let counts = &mut self.counts;
        match outcome {
            Settled::Acked => {}
            Settled::Skipped => counts.skipped += added,
            Settled::Expired => counts.expired += added,
            Settled::DeadLettered => counts.dead_lettered += added,
            Settled::Dropped => counts.dropped += added,
            Settled::DroppedNested => counts.dropped_nested += added,
            Settled::Damaged => counts.damaged += added,
        }
    }

    pub(super) fn shift_times(&mut self, shift: TimeShift) {
        for failed in self.failed.values_mut() {
            shift.apply(&mut failed.due_ms);
        }
    }

    /// Records a failed delivery.
    pub(super) fn fail(&mut self, offset: u64, due_ms: u64) {
        if self.is_unsettled(offset) {
            let failed = self.failed.entry(offset).or_insert(RetryState { attempts: 0, due_ms });
            failed.attempts = failed.attempts.saturating_add(1);
            failed.due_ms = due_ms;
        }
    }

    /// Returns the snapshot records that rebuild this group.
    pub(crate) fn records(&self) -> [Record; 2] {
        let Self { id, topic, vhost, spec, counts, delivered_below, floor, settled, failed } = self;
        let failed = failed.iter().map(|(offset, f)| (*offset, f.attempts, f.due_ms)).collect();
        let id = *id;
        let topic = *topic;
        let vhost = vhost.clone();
        let floor = *floor;
        [
            Record::DefineGroup { id, topic, vhost, spec: Box::new(spec.clone()), floor },
            Record::GroupState {
                id,
                delivered_below: *delivered_below,
                counts: *counts,
                settled: settled.to_seqs(),
                failed,
            },
        ]
    }

    /// Restores progress from a snapshot.
    pub(super) fn restore(
        &mut self,
        delivered_below: u64,
        counts: GroupCounts,
        settled: &[(u64, u64)],
        failed: &[(u64, u32, u64)],
    ) {
        self.settle(settled, Settled::Acked);
        self.delivered_below = delivered_below;
        self.counts = counts;
        let failed = failed.iter().filter(|f| self.is_unsettled(f.0));
        self.failed = failed
            .map(|(o, attempts, due_ms)| (*o, RetryState { attempts: *attempts, due_ms: *due_ms }))
            .collect();
    }

    /// Resets the group to start at `floor`.
    pub(super) fn seek(&mut self, floor: u64) {
        self.floor = floor;
        self.settled = RangeSet::default();
        self.failed.clear();
    }

    /// Skips the offsets that retention removed, counting unsettled ones as lost.
    pub(super) fn apply_retention(&mut self, first: u64) {
        if first > self.floor {
            let settled = self.settled.remove_below(first);
            self.counts.lost += first - self.floor - settled;
            self.floor = self.settled.take_from(first).unwrap_or(first);
            self.failed = self.failed.split_off(&self.floor);
        }
    }
}

#[cfg(test)]
mod tests {
    use framegate_storage::Lsn;

    use super::*;
    use crate::record::SeqSet;
    use crate::state::{GROUP_BIT, RecordLocation, State};
    use crate::types::ids::Seq;

    fn set(offsets: &[u64]) -> SeqSet {
        SeqSet::from_unsorted(offsets.iter().map(|o| Seq(*o)).collect())
    }

    fn apply(state: &mut State, record: Record) {
        state.apply(record, RecordLocation { lsn: Lsn(1), block: 7, logged: true });
    }

    fn group() -> (State, QueueId) {
        let mut state = State::default();
        let id = QueueId(GROUP_BIT | 3);
        let name = Name::from_static;
        let spec = Box::new(GroupSpec::new(name("t"), name("g")));
        apply(&mut state, Record::DefineGroup { id, topic: TopicId(0), vhost: name("/"), spec, floor: 10 });
        (state, id)
    }

    #[test]
    fn settling_advances_the_floor_and_clears_failures() {
        let (mut state, id) = group();
        apply(&mut state, Record::FailGroup { id, failed: vec![(9, 0), (10, 0), (12, 55)] });
        apply(&mut state, Record::FailGroup { id, failed: vec![(12, 77)] });
        let ack =
            |offsets: &[u64]| Record::SettleGroup { id, outcome: Settled::Acked, offsets: set(offsets) };
        apply(&mut state, ack(&[11, 13]));
        let g = state.group(id).expect("group exists");
        assert_eq!(
            (g.floor(), g.settled().len(), g.attempts(9), g.attempts(10), g.attempts(12)),
            (10, 2, 0, 1, 2)
        );
        assert_eq!((g.next_unsettled(0), g.next_unsettled(11), g.next_unsettled(13)), (10, 12, 14));
        apply(&mut state, ack(&[10]));
        let g = state.group(id).expect("group exists");
        assert_eq!((g.floor(), g.settled().len(), g.failed().count()), (12, 1, 1));
        apply(&mut state, Record::SettleGroup { id, outcome: Settled::Expired, offsets: set(&[5, 12]) });
        let g = state.group(id).expect("group exists");
        assert_eq!((g.floor(), g.settled().len(), g.failed().count(), g.counts.expired), (14, 0, 0, 1));
    }

    #[test]
    fn snapshot_records_rebuild_the_group() {
        let (mut state, id) = group();
        apply(&mut state, Record::FailGroup { id, failed: vec![(10, 0), (12, 55)] });
        apply(&mut state, Record::SettleGroup { id, outcome: Settled::Skipped, offsets: set(&[11, 14, 15]) });
        apply(&mut state, Record::Delivered { queue: id, upto: Seq(20) });
        let mut restored = State::default();
        for record in state.group(id).expect("group exists").records() {
            apply(&mut restored, record);
        }
        assert_eq!(state.content_hash(), restored.content_hash());
        assert_eq!(
            restored.group(id).map(|g| (g.counts.skipped, g.delivered_below, g.attempts(12))),
            Some((3, 21, 1))
        );
    }
}
