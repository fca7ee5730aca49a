//! Frames of a group's events: kept as they come in while somebody takes them, read back otherwise.

use bytes::Bytes;
use framegate_frame::Frame;
use framegate_storage::{BodyRef, Lsn, StoreError};

use super::super::Shard;
use super::super::unreadable::{BodyRead, Source};
use super::GroupLive;
use crate::metrics::Metrics;
use crate::record::{SeqSet, Settled};
use crate::state::OPEN_BLOCK;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};

/// Events that are kept in memory for a group before it comes to them, and read ahead at once.
const AHEAD_MAX: u64 = 4096;

impl Shard {
    /// An event came into a topic.
    pub(in crate::shard) fn offer_to_groups(
        &mut self,
        topic: TopicId,
        offset: Offset,
        lsn: Lsn,
        frame: &Frame,
    ) {
        if !self.groups.has(topic) {
            return;
        }
        for id in self.groups.of(topic) {
            // nobody takes it soon: it is read back when somebody does
            let soon = |g: &GroupLive| !g.members.is_empty() && offset.0 < g.cursor.saturating_add(AHEAD_MAX);
            if self.groups.live.get(&id).is_some_and(soon) {
                self.cache_frame(id, Seq(offset.0), frame.clone());
            }
        }
        match self.groups.gated.back_mut() {
            // a block becomes durable as a whole
            Some((gate, last)) if *last == topic && *gate >= self.first => *gate = lsn,
            _ => self.groups.gated.push_back((lsn, topic)),
        }
    }

    pub(super) fn is_resident(&self, id: QueueId, offset: u64) -> bool {
        self.live.get(&id).is_some_and(|l| l.frames.contains_key(&offset))
    }

    /// The body of an event that the group has not settled, where it can be read.
    pub(in crate::shard) fn group_body(&self, id: QueueId, offset: u64) -> Option<BodyRef> {
        let (group, topic) = self.group_and_topic(id)?;
        let entry = topic.entries.get(offset).filter(|e| e.lsn <= self.durable_to.0)?;
        // a body that is being written again can be read when its block is closed
        (group.is_open(offset) && entry.block != OPEN_BLOCK).then(|| entry.body())
    }

    /// Asks for the bodies of what is needed next.
    pub(super) fn load_group(&mut self, id: QueueId) {
        if self.live.get(&id).is_none_or(|l| l.loading) {
            return;
        }
        let Some(mut wanted) = self.room_to_read(id) else { return };
        let Some(live) = self.live.get(&id) else { return };
        let (Some(group), Some(state)) = (self.groups.live.get(&id), self.durable.group(id)) else { return };
        let mut at = group.cursor;
        let fresh = std::iter::from_fn(|| {
            let offset = state.next_open(at);
            at = offset + 1;
            Some(offset)
        });
        // the next of each member first: whoever has credit must not wait behind those that have none
        let heads = group.members.values().filter_map(|m| m.assigned.first().copied());
        let assigned = group.members.values().flat_map(|m| m.assigned.iter().skip(1).copied());
        let wanted_offsets = group.dying.keys().copied().chain(heads).chain(group.returned.iter().copied());
        for offset in wanted_offsets.chain(assigned).chain(fresh.take(AHEAD_MAX as usize)) {
            if live.frames.contains_key(&offset) {
                continue;
            }
            let Some(body) = self.group_body(id, offset) else { continue };
            if !wanted.take(Seq(offset), body) {
                break;
            }
        }
        if !self.read_bodies(id, wanted) {
            self.read_later(id);
        }
    }

    /// Takes the result of a read. An unreadable event stays unsettled, and the group waits at it.
    pub(in crate::shard) fn loaded_group(
        &mut self,
        id: QueueId,
        bodies: Vec<(Seq, Result<Bytes, StoreError>)>,
    ) {
        let (mut again, mut damaged) = (false, Vec::new());
        for (seq, bytes) in bodies {
            let (Some(at), Some((_, topic))) = (self.group_body(id, seq.0), self.group_and_topic(id)) else {
                continue;
            };
            Metrics::add(&self.shared.metrics.bodies_loaded, 1);
            let (alarm, source) = (&self.shared.read_alarm, Source::Queue(id));
            let (vhost, name) = (topic.vhost.as_str(), topic.spec.name.as_str());
            match BodyRead::new(bytes, at, &*self.store, self.claim.shard) {
                BodyRead::Frame(frame) => {
                    alarm.clear(source, seq.0);
                    self.keep_ahead(id, seq, frame);
                    continue;
                }
                BodyRead::Failed(error) => {
                    alarm.raise(source, seq.0, vhost, name, &error);
                    again = true;
                    continue;
                }
                BodyRead::Discarded => {
                    tracing::warn!(vhost, topic = name, offset = %seq, "skipping an event whose body a repair discarded");
                }
            }
            self.drop_offset(id, seq.0);
            damaged.push(seq);
        }
        self.settle_group(id, &SeqSet::from_unsorted(damaged), Settled::Damaged);
        if again {
            // Messages ahead of the unreadable one can still be delivered.
            self.mark_dirty(id);
            return self.read_later(id);
        }
        self.reload(id);
    }

    /// An offset stands nowhere any more.
    fn drop_offset(&mut self, id: QueueId, offset: u64) {
        let (Some(group), Some(live)) = (self.groups.live.get_mut(&id), self.live.get_mut(&id)) else {
            return;
        };
        group.returned.remove(&offset);
        if group.dying.remove(&offset).is_some() {
            live.held -= 1;
        }
        for member in group.members.values_mut() {
            group.assigned -= usize::from(member.assigned.remove(&offset));
        }
    }
}
