//! The reader of a memory engine.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::state::{Shared, State};
use crate::{EngineError, Partition, ReadEvent, RecordPosition, TopicReader};

struct Cursor {
    next: u64,
    is_paused: bool,
}

struct Membership {
    group: String,
    id: u64,
    /// The offsets to use for partitions that have no committed offset.
    starts: BTreeMap<Partition, u64>,
    /// The commits that wait for the end of an outage.
    pending: BTreeMap<Partition, u64>,
}

pub(super) struct MemoryReader {
    shared: Arc<Shared>,
    membership: Option<Membership>,
    cursors: BTreeMap<Partition, Cursor>,
    has_reported_outage: bool,
}

impl MemoryReader {
    pub(super) fn new(shared: Arc<Shared>, group: Option<&str>) -> Self {
        let membership = group.map(|group| {
            let mut state = shared.lock();
            state.next_reader_id += 1;
            let id = state.next_reader_id;
            Membership { group: group.to_owned(), id, starts: BTreeMap::new(), pending: BTreeMap::new() }
        });
        Self { shared, membership, cursors: BTreeMap::new(), has_reported_outage: false }
    }

    fn rebalance(&mut self, state: &mut State, events: &mut Vec<ReadEvent>) {
        let Some(membership) = &mut self.membership else { return };
        let group = state.groups.entry(membership.group.clone()).or_default();
        group.committed.append(&mut membership.pending);
        for (partition, log) in &state.logs {
            let is_assignee = group.assignee(partition) == Some(membership.id);
            if is_assignee && group.held.insert(partition.clone()) {
                let start = membership.starts.get(partition).copied().unwrap_or(log.offsets().start);
                let next = *group.committed.entry(partition.clone()).or_insert(start);
                self.cursors.insert(partition.clone(), Cursor { next, is_paused: false });
                events.push(ReadEvent::Assigned(RecordPosition::new(partition.clone(), next)));
            } else if !is_assignee && self.cursors.remove(partition).is_some() {
                group.held.remove(partition);
                events.push(ReadEvent::Revoked(partition.clone()));
                self.shared.notify();
            }
        }
    }

    fn read(&mut self, state: &State, records_max: usize, bytes_max: usize, events: &mut Vec<ReadEvent>) {
        let mut records = 0;
        let mut bytes = 0;
        // One record per partition in each round, so that a long partition does not starve the others.
        loop {
            let before = records;
            for (partition, cursor) in self.cursors.iter_mut().filter(|(_, cursor)| !cursor.is_paused) {
                if records >= records_max || bytes >= bytes_max {
                    return;
                }
                let Some(log) = state.logs.get(partition) else { continue };
                let offsets = log.offsets();
                if !(offsets.start..=offsets.end).contains(&cursor.next) {
                    cursor.next = offsets.start;
                    events.push(ReadEvent::OutOfRange(partition.clone()));
                }
                if let Some(record) = log.get(cursor.next) {
                    let position = RecordPosition::new(partition.clone(), cursor.next);
                    events.push(ReadEvent::Record(position, record.clone()));
                    cursor.next += 1;
                    records += 1;
                    bytes += record.size();
                }
            }
            if records == before {
                return;
            }
        }
    }
}

impl TopicReader for MemoryReader {
    fn assign(&mut self, starts: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        let mut state = self.shared.lock();
        state.check_up()?;
        for (partition, &next) in starts {
            if let Some(membership) = &mut self.membership {
                membership.starts.entry(partition.clone()).or_insert(next);
                let group = state.groups.entry(membership.group.clone()).or_default();
                group.members.entry(membership.id).or_default().insert(Arc::clone(&partition.topic));
            } else {
                self.cursors.entry(partition.clone()).or_insert(Cursor { next, is_paused: false });
            }
        }
        self.shared.notify();
        Ok(())
    }

    fn poll(&mut self, records_max: usize, bytes_max: usize, wait: Duration) -> Vec<ReadEvent> {
        let started = Instant::now();
        let shared = Arc::clone(&self.shared);
        let mut state = shared.lock();
        let mut events = Vec::new();
        loop {
            match state.check_up() {
                Ok(()) => {
                    self.rebalance(&mut state, &mut events);
                    self.read(&state, records_max, bytes_max, &mut events);
                }
                Err(_) if self.has_reported_outage => {}
                Err(error) => events.push(ReadEvent::Error(None, error)),
            }
            self.has_reported_outage = state.is_down;
            let remaining = wait.saturating_sub(started.elapsed());
            if !events.is_empty() || remaining.is_zero() {
                return events;
            }
            state = shared.wait(state, remaining);
        }
    }

    fn pause(&mut self, partition: &Partition) {
        if let Some(cursor) = self.cursors.get_mut(partition) {
            cursor.is_paused = true;
        }
    }

    fn resume(&mut self, partition: &Partition, offset: u64) -> Result<(), EngineError> {
        if let Some(cursor) = self.cursors.get_mut(partition) {
            self.shared.lock().check_up()?;
            *cursor = Cursor { next: offset, is_paused: false };
        }
        Ok(())
    }

    fn commit(&mut self, next: &BTreeMap<Partition, u64>) -> Result<(), EngineError> {
        let membership = self.membership.as_mut().ok_or(EngineError::Unsupported("consumer groups"))?;
        let held = next.iter().filter(|(partition, _)| self.cursors.contains_key(partition));
        membership.pending.extend(held.map(|(partition, offset)| (partition.clone(), *offset)));
        let mut state = self.shared.lock();
        if !state.is_down {
            let group = state.groups.entry(membership.group.clone()).or_default();
            group.committed.append(&mut membership.pending);
        }
        Ok(())
    }
}

impl Drop for MemoryReader {
    fn drop(&mut self) {
        let Some(membership) = &mut self.membership else { return };
        let mut state = self.shared.lock();
        let is_down = state.is_down;
        let group = state.groups.entry(membership.group.clone()).or_default();
        if !is_down {
            group.committed.append(&mut membership.pending);
        }
        group.members.remove(&membership.id);
        group.held.retain(|partition| !self.cursors.contains_key(partition));
        self.shared.notify();
    }
}
