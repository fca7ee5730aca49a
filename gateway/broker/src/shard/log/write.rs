//! Adds records to the open block and applies them to the state.

use framegate_frame::Frame;
use framegate_storage::Lsn;

use super::{ShardLog, is_in_open_block};
use crate::metrics::add_in_pass;
use crate::record::{Body, Record, SeqSet};
use crate::state::{BodyOwner, NO_BLOCK, OPEN_BLOCK, RecordLocation};
use crate::types::ids::{QueueId, Seq};
use crate::types::message::Envelope;

const UNLOGGED: RecordLocation = RecordLocation { lsn: Lsn(0), block: NO_BLOCK, logged: false };

fn is_definition(record: &Record) -> bool {
    match record {
        Record::DefineQueue { .. }
        | Record::UpdateQueue { .. }
        | Record::DeleteQueue { .. }
        | Record::DefineExchange { .. }
        | Record::DeleteExchange { .. }
        | Record::Bind { .. }
        | Record::Unbind { .. }
        | Record::DefineTopic { .. }
        | Record::DeclareTopic { .. }
        | Record::DeleteTopic { .. }
        | Record::DefineGroup { .. }
        | Record::DeleteGroup { .. } => true,
        // The keys of sessions and retained messages change as often as messages arrive.
        Record::Put { key, .. } | Record::Delete { key } => !key.is_of_session() && !key.is_retained(),
        _ => false,
    }
}

impl ShardLog {
    /// Appends and applies a record that need not be synced.
    #[inline]
    pub(crate) fn append(&mut self, record: Record) -> Lsn {
        self.write(record, None, false).0
    }

    /// Appends and applies a record, and makes the store sync its block.
    #[inline]
    pub(crate) fn append_synced(&mut self, record: Record) -> Lsn {
        self.write(record, None, true).0
    }

    /// Appends and applies a record. Returns its LSN and, if `frame` was written, the frame's location.
    pub(crate) fn write(
        &mut self,
        mut record: Record,
        frame: Option<&Frame>,
        sync: bool,
    ) -> (Lsn, Option<Body>) {
        let written = self.block.push(&mut record, frame, &self.logged);
        self.block.sync |= sync;
        add_in_pass(&self.shared.metrics.records, 1);
        let lsn = self.last_lsn();
        if is_definition(&record) {
            self.last_definition_lsn = lsn;
        }
        let position = RecordLocation { lsn, block: OPEN_BLOCK, logged: true };
        match record {
            Record::Spill { queue, .. } => self.state_mut(queue).apply(record, position),
            Record::Put { ref key, body } if is_in_open_block(body) => {
                let key = key.clone();
                self.logged.apply(record, position);
                self.block.bodies.extend(self.logged.kv.id(&key).map(BodyOwner::Value));
            }
            Record::Append { topic, .. }
            | Record::Retain { topic, .. }
            | Record::Remove { topic, .. }
            | Record::DeclareTopic { id: topic, .. }
            | Record::DefineTopic { id: topic, .. } => {
                let is_append = matches!(record, Record::Append { .. });
                self.logged.apply(record, position);
                self.changed_topics.note(self.logged.topic(topic), is_append, &self.shared.limits);
            }
            _ => self.logged.apply(record, position),
        }
        (lsn, written)
    }

    /// Appends a record that the caller applies later, in batches.
    pub(crate) fn append_unapplied(&mut self, record: &Record) {
        self.block.encoder.put(record, None, 0, "");
        add_in_pass(&self.shared.metrics.records, 1);
    }

    /// Applies a record without writing it.
    pub(crate) fn apply_unlogged(&mut self, queue: QueueId, record: Record) {
        self.state_mut(queue).apply(record, UNLOGGED);
    }

    /// Appends and applies a `Record::Enqueue`, and makes the store sync its block. Returns the same as `write`.
    pub(crate) fn enqueue(
        &mut self,
        location: (QueueId, Seq),
        envelope: &Envelope,
        body: Body,
        frame: Option<&Frame>,
        payload_bytes: Option<u32>,
    ) -> (Lsn, Option<Body>) {
        let written = self.block.push_enqueue(location, envelope, body, frame, &self.logged);
        self.block.sync = true;
        add_in_pass(&self.shared.metrics.records, 1);
        let lsn = self.last_lsn();
        let position = RecordLocation { lsn, block: OPEN_BLOCK, logged: true };
        self.logged.enqueue(location, envelope, written.unwrap_or(body), payload_bytes, position);
        if let Some(annotations) = &envelope.annotations {
            self.annotate(location.0, &SeqSet::one(location.1), annotations);
        }
        (lsn, written)
    }

    /// Applies a `Record::Enqueue` without writing it.
    pub(crate) fn enqueue_unlogged(
        &mut self,
        location: (QueueId, Seq),
        envelope: &Envelope,
        body: Body,
        payload_bytes: Option<u32>,
    ) {
        self.state_mut(location.0).enqueue(location, envelope, body, payload_bytes, UNLOGGED);
        if let Some(annotations) = &envelope.annotations {
            self.annotate(location.0, &SeqSet::one(location.1), annotations);
        }
    }
}
