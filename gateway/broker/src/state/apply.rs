//! Applies records to the state. This is infallible: a record for an object that no longer exists has no
//! effect.

use std::sync::Arc;

use framegate_storage::{BodyRef, Lsn, Pos};

use super::dedup::{OriginalPublish, Owner};
use super::time_shift::TimeShift;
use super::{GROUP_BIT, GroupState, NO_BLOCK, QueueState, RangeSet, State, TopicEntry, TopicState, index};
use crate::limits::SEQ_STEP_AFTER_CRASH;
use crate::record::{Body, Record, Settled};
use crate::types::dead_letter_store::DeadLetter;
use crate::types::definition::BindTarget;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::message::Envelope;

/// The location of a record in the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordLocation {
    /// The record's LSN, or 0 if it is not logged.
    pub(crate) lsn: Lsn,
    /// The block position, `OPEN_BLOCK` or `NO_BLOCK`.
    pub(crate) block: u64,
    /// Whether replay will see the record.
    pub(crate) logged: bool,
}

impl RecordLocation {
    /// Returns the location of a snapshot record, which is durable but belongs to no block.
    pub(crate) fn of_snapshot(lsn: Lsn) -> Self {
        Self { lsn, block: NO_BLOCK, logged: true }
    }

    /// Returns whether the record comes from the log rather than from a snapshot. Snapshots restore id
    /// counters and deduplication entries explicitly, so their other records must not update them.
    fn is_in_log(self) -> bool {
        self.logged && self.block != NO_BLOCK
    }
}

impl State {
    /// Applies a `Record::Enqueue`. `payload_bytes` is not part of the record, so a replay does not know it.
    pub(crate) fn enqueue(
        &mut self,
        (queue, seq): (QueueId, Seq),
        envelope: &Envelope,
        body: Body,
        payload_bytes: Option<u32>,
        at: RecordLocation,
    ) {
        self.recover_queue(queue);
        self.jobs.note_use(queue);
        if let Some(dedup) = envelope.dedup.filter(|_| at.is_in_log()) {
            let owner = Owner::Queue(queue);
            let copy = OriginalPublish { content: dedup.content, lsn: at.lsn, offset: None, owner };
            self.record_publish(dedup.key, copy, envelope.time_ms);
        }
        if let Some(queue) = self.queue_mut(queue) {
            queue.enqueue(seq, envelope, body, payload_bytes, at.block, at.logged);
        }
    }

    /// Applies one record.
    pub(crate) fn apply(&mut self, record: Record, at: RecordLocation) {
        match record {
            Record::Enqueue { queue, seq, envelope, body } => {
                self.enqueue((queue, seq), &envelope, body, None, at);
            }
            Record::Ack { queue, seqs } => {
                for (first, len) in seqs.runs() {
                    self.jobs.remove_range(queue, *first, *len);
                }
                if let Some(queue) = self.queue_mut(queue) {
                    for (first, len) in seqs.runs() {
                        queue.remove_run(*first, *len);
                    }
                }
            }
            Record::Return { queue, seqs } => {
                if let Some(queue) = self.queue_mut(queue) {
                    for (first, len) in seqs.runs() {
                        queue.count_attempts(*first, *len);
                    }
                }
            }
            Record::Annotate { queue, seqs, annotations } => {
                if let Some(queue) = self.queue_mut(queue) {
                    for (first, len) in seqs.runs() {
                        queue.annotate(*first, *len, &annotations);
                    }
                }
            }
            Record::Park { queue, seq, reason } => {
                if let Some(queue) = self.queue_mut(queue) {
                    queue.park(seq, reason);
                }
            }
            Record::Delivered { queue, upto } => {
                if let Some(group) = self.group_mut(queue) {
                    group.delivered_below = group.delivered_below.max(upto.0.saturating_add(1));
                }
                if let Some(queue) = self.queue_mut(queue) {
                    queue.delivered = queue.delivered.max(upto.0);
                    // Never reuse a delivered sequence number, even if its message was not logged.
                    queue.next_logged = queue.next_logged.max(upto.0 + 1);
                    queue.slots.skip_to(queue.next_logged);
                }
            }
            Record::Append { topic, offset, envelope, body } => {
                self.recover_topic(topic);
                if let Some(dedup) = envelope.dedup.filter(|_| at.is_in_log()) {
                    let owner = Owner::Topic(topic);
                    let copy =
                        OriginalPublish { content: dedup.content, lsn: at.lsn, offset: Some(offset), owner };
                    self.record_publish(dedup.key, copy, envelope.time_ms);
                }
                let (block, start) = match body {
                    Body::InBlock { offset, .. } => (at.block, offset),
                    Body::At(at) => (at.block.0, at.offset),
                    Body::Memory { .. } => return,
                };
                let time_ms = envelope.time_ms;
                let entry = TopicEntry { lsn: at.lsn.0, block, time_ms, offset: start, len: body.len() };
                if let Some(recipient) = DeadLetter::resent_to(&envelope) {
                    for group in self.groups_of(topic) {
                        if let Some(other) =
                            self.groups.get_mut(group).filter(|group| group.spec.name != *recipient)
                        {
                            other.settle(&[(offset.0, 1)], Settled::Acked);
                        }
                    }
                }
                self.topics.update(topic, |topic| topic.append(offset, entry, envelope));
            }
            Record::Retain { topic, first } => {
                self.topics.update(topic, |topic| topic.apply_retention(first, at.lsn));
                for group in self.groups_of(topic) {
                    if let Some(group) = self.groups.get_mut(group) {
                        group.apply_retention(first.0);
                    }
                }
            }
            Record::Remove { topic, offsets } => {
                self.topics.update(topic, |topic| topic.remove(&offsets));
                for group in self.groups_of(topic) {
                    if let Some(group) = self.groups.get_mut(group) {
                        group.settle(offsets.runs(), Settled::Acked);
                    }
                }
            }
            Record::Erasure { blocks } => {
                self.to_erase = RangeSet::default();
                self.to_erase.extend(&blocks);
            }
            Record::DefineQueue { id, vhost, spec } => {
                let mut queue = QueueState::new(id, vhost, *spec);
                if at.is_in_log() {
                    queue.begin_after(self.queues.allocate(index(id.0)));
                }
                self.queues.put(index(id.0), queue);
            }
            Record::DeleteQueue { id } => {
                self.delete_queue(id);
                self.jobs.remove_queue(id);
            }
            Record::Job(job) => self.jobs.put(job),
            Record::JobLog { queue, seq, keep, line } => self.jobs.change_log((queue, seq), keep, line),
            Record::PauseJobs { queue, paused } => self.jobs.pause(queue, paused),
            Record::JobLock { queue, seq, lock } => self.jobs.lock(queue, seq, lock),
            Record::JobQueuePolicy { queue, policy } => self.jobs.set_policy(queue, policy),
            Record::JobMinutes { queue, earlier, minutes } => self.jobs.add_minutes(queue, earlier, &minutes),
            Record::JobRules { queue, rules } => self.jobs.set_rules(queue, rules),
            Record::JobGroup { queue, group, rules } => self.jobs.set_group_rules(queue, group, rules),
            Record::JobLinks { key, links } => self.jobs.flows.put(key, *links),
            Record::JobDependency { key, target, dependency } => {
                self.jobs.flows.put_dependency(&key, target, dependency.map(|dependency| *dependency));
            }
            Record::Schedule { vhost, schedule } => self.schedules.put(vhost, *schedule),
            Record::ScheduleRan { key, next_ms, runs } => self.schedules.advance(&key, next_ms, runs),
            Record::DeleteSchedule { key } => self.schedules.remove(&key),
            Record::DefineExchange { vhost, spec } => {
                self.exchanges.insert((vhost, spec.name.clone()), spec);
            }
            Record::DeleteExchange { vhost, name } => {
                self.exchanges.remove(&(vhost.clone(), name.clone()));
                self.bindings.remove_by_source(&vhost, &name);
                self.bindings.remove_by_target(&vhost, &BindTarget::Exchange(name));
            }
            Record::Bind { vhost, binding } => self.bindings.insert(vhost, binding),
            Record::Unbind { vhost, binding } => self.bindings.remove(&vhost, &binding),
            Record::DefineTopic { id, vhost, spec } => {
                let mut topic = TopicState::new(id, vhost, spec);
                if at.is_in_log() {
                    topic.entries.skip_to(self.topics.allocate(id));
                }
                self.topics.insert(topic);
            }
            Record::DeclareTopic { id, spec } => {
                // After a repair the id may belong to a recovered topic with another name.
                if self.topic(id).is_some_and(|topic| topic.spec.name == spec.name) {
                    self.topics.update(id, |topic| {
                        topic.spec.age_ms_max = spec.age_ms_max;
                        topic.spec.bytes_max = spec.bytes_max;
                        topic.declared = true;
                    });
                }
            }
            Record::UpdateQueue { id, spec } => {
                self.jobs.note_use(id);
                if let Some(queue) = self.queue_mut(id).filter(|queue| queue.spec.name == spec.name) {
                    queue.set_spec(*spec);
                }
            }
            Record::DeleteTopic { id } => {
                if let Some(topic) = self.topic(id) {
                    let vhost = topic.vhost.clone();
                    let target = BindTarget::Topic(topic.spec.name.clone());
                    self.bindings.remove_by_target(&vhost, &target);
                }
                if let Some(topic) = self.topics.remove(id) {
                    self.feeds.topic_deleted(&topic);
                }
                for group in self.groups_of(id) {
                    self.delete_group(group);
                }
            }
            Record::DefineGroup { id, topic, vhost, spec, floor } => {
                let group = GroupState::new(id, topic, vhost, *spec, floor);
                if at.is_in_log() {
                    self.groups.allocate(group_index(id));
                }
                self.delete_group(group_index(id));
                self.groups_by_topic.insert((topic, group_index(id)));
                self.groups.put(group_index(id), group);
                self.skip_hidden_events(id);
            }
            Record::DeleteGroup { id } => self.delete_group(group_index(id)),
            Record::GroupState { id, delivered_below, counts, settled, failed } => {
                if let Some(group) = self.group_mut(id) {
                    group.restore(delivered_below, counts, settled.runs(), &failed);
                }
            }
            Record::SeekGroup { id, floor } => {
                if let Some(group) = self.group_mut(id) {
                    group.seek(floor);
                }
                self.skip_hidden_events(id);
            }
            Record::SettleGroup { id, outcome, offsets } => {
                if let Some(group) = self.group_mut(id) {
                    group.settle(offsets.runs(), outcome);
                }
            }
            Record::FailGroup { id, failed } => {
                if let Some(group) = self.group_mut(id) {
                    for (offset, due_ms) in failed {
                        group.fail(offset, due_ms);
                    }
                }
            }
            Record::Clock { shift_ms, lag_ms } => {
                if shift_ms > 0 {
                    TimeShift(shift_ms).apply_to_state(self);
                }
                self.clock_lag_ms = lag_ms;
            }
            Record::Start { clean } => {
                if !clean {
                    for queue in self.queues.iter_mut().map(Arc::make_mut) {
                        // Advance even from an exact multiple, which may have been delivered before the
                        // crash.
                        let next = (queue.slots.next() / SEQ_STEP_AFTER_CRASH + 1) * SEQ_STEP_AFTER_CRASH;
                        queue.slots.skip_to(next);
                        queue.next_logged = next;
                    }
                }
            }
            Record::Spill { queue, seq, body } => {
                let slot = self.queue_mut(queue).and_then(|q| q.slots.get_mut(seq.0));
                if let (Some(slot), Body::InBlock { offset, .. }) = (slot, body) {
                    slot.block = at.block;
                    slot.offset = offset;
                }
            }
            Record::Move { queue, seq, body } => {
                if let (Some(queue), Some((block, offset))) = (self.queue_mut(queue), body_location(body, at))
                {
                    queue.move_body(seq, block, offset, body.len());
                }
            }
            Record::MoveEvent { topic, offset, body } => {
                if let Some(entry) = self.topics.entry_mut(topic, offset)
                    && let Some((block, start)) = body_location(body, at)
                {
                    entry.block = block;
                    entry.offset = start;
                }
            }
            Record::SnapshotStart { queues, topics, .. } => {
                self.queues.restore_allocated(queues);
                self.topics.restore_allocated(topics);
            }
            Record::QueueCounters { queue, next, delivered } => {
                if let Some(queue) = self.queue_mut(queue) {
                    queue.next_logged = next.0;
                    queue.delivered = delivered.0;
                    queue.slots.skip_to(next.0);
                }
            }
            Record::TopicCounters { topic, next, trimmed_to } => {
                self.topics.update(topic, |topic| {
                    topic.trimmed_to = trimmed_to;
                    topic.entries.skip_to(next.0);
                });
            }
            Record::DeletedEvents { topic, count } => {
                self.topics.update(topic, |topic| topic.deleted = count);
            }
            Record::Dedup { dedup, lsn, offset, time_ms } => self.dedups.restore(dedup, lsn, offset, time_ms),
            Record::Put { key, body } => {
                if let Some((block, offset)) = body_location(body, at) {
                    self.kv.put(key, BodyRef { block: Pos(block), offset, len: body.len() });
                }
            }
            Record::Delete { key } => self.kv.delete(&key),
            Record::Feed(record) => self.feeds.apply(record),
            Record::RepairGap => {
                self.has_lost_records = true;
                self.feeds.deleted.raise(None, at.lsn);
            }
            Record::Tick | Record::OriginalLsn { .. } => {}
        }
    }

    /// Settles the offsets that a group must never get: those of removed events, and of copies resent to other groups.
    fn skip_hidden_events(&mut self, id: QueueId) {
        let Some((group, topic)) = self.group(id).and_then(|group| Some((group, self.topic(group.topic)?)))
        else {
            return;
        };
        let mut skipped = topic.removed.as_deref().cloned().unwrap_or_default();
        for offset in topic.resent_copies() {
            if DeadLetter::resent_to(&topic.envelope(Offset(offset))) != Some(&group.spec.name) {
                skipped.insert(offset, offset + 1);
            }
        }
        if let Some(group) = self.group_mut(id) {
            group.settle(skipped.to_seqs().runs(), Settled::Acked);
        }
    }

    /// Returns the table indexes of a topic's groups.
    fn groups_of(&self, topic: TopicId) -> Vec<u32> {
        self.groups_by_topic.range((topic, 0)..=(topic, u32::MAX)).map(|(_, group)| *group).collect()
    }

    fn delete_group(&mut self, index: u32) {
        if let Some(group) = self.groups.take(index) {
            self.groups_by_topic.remove(&(group.topic, index));
        }
    }

    fn delete_queue(&mut self, id: QueueId) {
        if let Some(queue) = self.queues.take(index(id.0)) {
            let target = BindTarget::Queue(queue.spec.name.clone());
            self.bindings.remove_by_target(&queue.vhost, &target);
        }
    }
}

/// Returns the block and offset of a stored body.
fn body_location(body: Body, at: RecordLocation) -> Option<(u64, u32)> {
    match body {
        Body::InBlock { offset, .. } => Some((at.block, offset)),
        Body::At(body) => Some((body.block.0, body.offset)),
        Body::Memory { .. } => None,
    }
}

fn group_index(id: QueueId) -> u32 {
    index(id.0 & !GROUP_BIT)
}
