//! A hash of the durable state that is independent of its memory layout, for determinism checks.

use std::hash::{DefaultHasher, Hash, Hasher};

use framegate_storage::{BodyRef, Pos};

use super::State;

impl State {
    /// Hashes the durable content. Transient messages are excluded.
    pub(crate) fn content_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        let hash_location =
            &mut |at: BodyRef, mut hasher: &mut dyn Hasher| (at.block.0, at.offset).hash(&mut hasher);
        self.hash_content(&mut hasher, hash_location);
        hasher.finish()
    }

    /// Feeds the durable content to `hasher`. The `body` callback hashes either a body's location or its
    /// bytes.
    pub(crate) fn hash_content(
        &self,
        mut hasher: &mut impl Hasher,
        body: &mut dyn FnMut(BodyRef, &mut dyn Hasher),
    ) {
        let at = |block, offset, len| BodyRef { block: Pos(block), offset, len };
        for queue in self.queues() {
            (queue.id, &queue.vhost, queue.next_logged, queue.delivered).hash(&mut hasher);
            format!("{:?}", queue.spec).hash(&mut hasher);
            for (seq, slot) in queue.slots.iter().filter(|(_, s)| !s.is_transient()) {
                (seq, slot.len, slot.attempts).hash(&mut hasher);
                if let Some(reason) = slot.parked_reason() {
                    reason.as_str().hash(&mut hasher);
                }
                body(at(slot.block, slot.offset, slot.len), hasher);
                format!("{:?}", queue.envelope(crate::types::ids::Seq(seq))).hash(&mut hasher);
            }
        }
        for topic in self.topics() {
            (topic.id, &topic.vhost, topic.entries.next(), topic.bytes, topic.trimmed_to.0).hash(&mut hasher);
            format!("{:?}", topic.spec).hash(&mut hasher);
            // Hashed only when set, so that fingerprints of format 1 data do not change.
            if topic.declared {
                topic.declared.hash(&mut hasher);
            }
            if let Some(removed) = &topic.removed {
                removed.hash(&mut hasher);
            }
            for (offset, entry) in topic.entries.iter() {
                (offset, entry.lsn, entry.len).hash(&mut hasher);
                body(at(entry.block, entry.offset, entry.len), hasher);
                format!("{:?}", topic.envelope(crate::types::ids::Offset(offset))).hash(&mut hasher);
            }
        }
        for group in self.groups() {
            (group.id, group.topic, &group.vhost, group.delivered_below, group.floor(), group.settled())
                .hash(&mut hasher);
            group.failed().for_each(|failed| failed.hash(&mut hasher));
            // The start position is stored only as the floor.
            let spec = crate::types::group::GroupSpec {
                start: crate::types::group::GroupStart::Latest,
                ..group.spec.clone()
            };
            format!("{spec:?} {:?}", group.counts).hash(&mut hasher);
        }
        for ((vhost, name), spec) in &self.exchanges {
            (vhost, name, format!("{spec:?}")).hash(&mut hasher);
        }
        for (vhost, binding) in &self.bindings {
            (vhost, format!("{binding:?}")).hash(&mut hasher);
        }
        for (_, d) in self.dedups.freeze().iter() {
            (d.key, d.original.content, d.original.lsn.0, d.original.offset, d.time_ms).hash(&mut hasher);
        }
        for value in self.kv.iter() {
            value.key.hash(&mut hasher);
            body(value.body, hasher);
        }
        if self.clock_lag_ms > 0 {
            self.clock_lag_ms.hash(&mut hasher);
        }
        self.jobs.hash_content(&mut hasher);
        self.schedules.hash_content(&mut hasher);
        (self.queues.allocated(), self.topics.table().allocated()).hash(&mut hasher);
    }
}

#[cfg(test)]
mod tests {
    use framegate_storage::Lsn;

    use super::*;
    use crate::record::{Body, Record, SeqSet};
    use crate::state::RecordLocation;
    use crate::types::definition::QueueSpec;
    use crate::types::ids::{QueueId, Seq};
    use crate::types::message::{Dedup, Envelope};
    use crate::types::name::Name;

    fn queue_with(messages: &[(u64, bool)]) -> State {
        let mut state = State::default();
        let id = QueueId(0);
        let vhost = Name::from_static("/");
        let spec = QueueSpec { name: Name::from_static("q"), durable: true, ..QueueSpec::default() };
        let at = |lsn, logged| RecordLocation { lsn: Lsn(lsn), block: 7, logged };
        state.apply(Record::DefineQueue { id, vhost, spec: Box::new(spec) }, at(1, true));
        for (seq, logged) in messages {
            let dedup = Some(Dedup { key: [*seq as u8; 16], content: *seq });
            let envelope =
                Envelope { keys: smallvec::smallvec![Name::from_static("q")], dedup, ..Envelope::default() };
            let body = Body::InBlock { offset: 3, len: 5 };
            state.apply(Record::Enqueue { queue: id, seq: Seq(*seq), envelope, body }, at(*seq, *logged));
        }
        state
    }

    #[test]
    fn hash_follows_the_content() {
        let state = queue_with(&[(1, true), (2, true)]);
        assert_eq!(state.content_hash(), queue_with(&[(1, true), (2, true)]).content_hash());
        assert_ne!(state.content_hash(), queue_with(&[(1, true)]).content_hash());
        let mut acked = queue_with(&[(1, true), (2, true)]);
        let ack = Record::Ack { queue: QueueId(0), seqs: SeqSet::one(Seq(1)) };
        acked.apply(ack, RecordLocation { lsn: Lsn(9), block: 8, logged: true });
        assert_ne!(state.content_hash(), acked.content_hash());
    }

    #[test]
    fn unlogged_messages_do_not_affect_the_hash() {
        let state = queue_with(&[(1, true), (2, true)]);
        assert_eq!(state.content_hash(), queue_with(&[(1, true), (2, true), (3, false)]).content_hash());
    }
}
