//! Record decoding. Arbitrary input yields records or an error, never a panic.

use framegate_storage::{BodyRef, Pos, take_varint};

use super::{
    Body, Record, RecordKind, SeqSet, definition, envelope, flow, group, job, kv, schedule, snapshot,
};
use crate::types::annotations::Annotations;
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::name::Name;

/// A malformed or unsupported record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DecodeError(pub(crate) String);

/// The state needed to restore fields that the encoder omitted.
pub(crate) trait DecodeContext {
    /// Returns a queue's next sequence number and its name.
    fn queue(&self, id: QueueId) -> Option<(u64, Name)>;
    /// Returns a topic's next offset and its name.
    fn topic(&self, id: TopicId) -> Option<(u64, Name)>;
}

/// Decodes the records of a block in order.
pub(crate) struct Reader<'a> {
    block: &'a [u8],
    rest: &'a [u8],
}

/// A cursor over a record's content. Errors name the field being read.
pub(super) struct Fields<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(records: &'a [u8]) -> Self {
        Self { block: records, rest: records }
    }

    /// Decodes the next record. Returns `Some(None)` for a skipped record and `None` at the end of the block.
    ///
    /// # Errors
    /// Fails on malformed input, and on an unknown kind that is not marked as skippable.
    pub(crate) fn next(
        &mut self,
        context: &dyn DecodeContext,
    ) -> Result<Option<Option<Record>>, DecodeError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let mut fields = Fields { rest: self.rest };
        let code = fields.byte("kind")?;
        let flags = fields.byte("flags")?;
        let len = fields.varint("length")?;
        let len = usize::try_from(len).ok().filter(|l| *l <= fields.rest.len());
        let len = len.ok_or_else(|| DecodeError("record is longer than its block".to_owned()))?;
        let start = self.block.len() - fields.rest.len();
        let content = &fields.rest[..len];
        self.rest = &fields.rest[len..];
        let Some(kind) = RecordKind::from_code(code) else {
            if flags & super::kind::MAY_BE_SKIPPED != 0 {
                return Ok(Some(None));
            }
            return Err(DecodeError(format!("record kind {code} is unknown to this version")));
        };
        if kind == RecordKind::Spill {
            // The message that owns this body is not in the log.
            return Ok(Some(None));
        }
        if kind == RecordKind::RepairGap {
            // The content is padding.
            return Ok(Some(Some(Record::RepairGap)));
        }
        decode_content(kind, flags, content, start, context).map(|record| Some(Some(record)))
    }
}

/// Decodes one record's content, which begins at offset `start` of its block.
fn decode_content(
    kind: RecordKind,
    flags: u8,
    content: &[u8],
    start: usize,
    context: &dyn DecodeContext,
) -> Result<Record, DecodeError> {
    let mut fields = Fields { rest: content };
    let f = &mut fields;
    let inline_body = |f: &Fields<'_>| {
        let len = f.rest.len();
        let offset = start + content.len() - len;
        match (u32::try_from(offset), u32::try_from(len)) {
            (Ok(offset), Ok(len)) => Ok(Body::InBlock { offset, len }),
            _ => Err(DecodeError("a body is larger than 4 GiB".to_owned())),
        }
    };
    let record = match kind {
        RecordKind::Enqueue | RecordKind::EnqueueRef => {
            let queue = QueueId(f.varint32("queue")?);
            let (next, name) =
                context.queue(queue).ok_or_else(|| DecodeError(format!("queue {queue} is not defined")))?;
            let (seq, envelope) = envelope::decode(f, flags, next, &name)?;
            let body = if kind == RecordKind::Enqueue { inline_body(f)? } else { f.body()? };
            return Ok(Record::Enqueue { queue, seq: Seq(check_sequence(seq)?), envelope, body });
        }
        RecordKind::Append | RecordKind::AppendRef => {
            let topic = TopicId(f.varint32("topic")?);
            let (next, name) =
                context.topic(topic).ok_or_else(|| DecodeError(format!("topic {topic} is not defined")))?;
            let (offset, envelope) = envelope::decode(f, flags, next, &name)?;
            let body = if kind == RecordKind::Append { inline_body(f)? } else { f.body()? };
            return Ok(Record::Append { topic, offset: Offset(check_sequence(offset)?), envelope, body });
        }
        RecordKind::Ack => Record::Ack { queue: QueueId(f.varint32("queue")?), seqs: f.seqs()? },
        RecordKind::Return => Record::Return { queue: QueueId(f.varint32("queue")?), seqs: f.seqs()? },
        RecordKind::Park => Record::Park {
            queue: QueueId(f.varint32("queue")?),
            seq: Seq(f.varint("sequence number")?),
            reason: envelope::reason_from_code(f.byte("reason")?)?,
        },
        RecordKind::Annotate => Record::Annotate {
            queue: QueueId(f.varint32("queue")?),
            annotations: f.annotations()?,
            seqs: f.seqs()?,
        },
        RecordKind::Delivered => Record::Delivered {
            queue: QueueId(f.varint32("queue")?),
            upto: Seq(f.varint("delivery watermark")?),
        },
        RecordKind::Retain => Record::Retain {
            topic: TopicId(f.varint32("topic")?),
            first: Offset(f.varint("first retained offset")?),
        },
        RecordKind::Remove => Record::Remove { topic: TopicId(f.varint32("topic")?), offsets: f.seqs()? },
        RecordKind::Erasure => Record::Erasure { blocks: f.seqs()? },
        RecordKind::DeleteQueue => Record::DeleteQueue { id: QueueId(f.varint32("queue")?) },
        RecordKind::DeleteTopic => Record::DeleteTopic { id: TopicId(f.varint32("topic")?) },
        RecordKind::Put | RecordKind::PutRef => {
            let key = kv::decode_key(f)?;
            let body = if kind == RecordKind::Put { inline_body(f)? } else { f.body()? };
            return Ok(Record::Put { key, body });
        }
        RecordKind::Delete => Record::Delete { key: kv::decode_key(f)? },
        RecordKind::Feed => Record::Feed(super::FeedRecord::decode(f)?),
        RecordKind::Clock => {
            Record::Clock { shift_ms: f.varint("clock shift")?, lag_ms: f.varint("clock lag")? }
        }
        RecordKind::Start => Record::Start { clean: f.byte("clean shutdown flag")? != 0 },
        RecordKind::Tick | RecordKind::Spill | RecordKind::RepairGap => Record::Tick,
        RecordKind::Move | RecordKind::MoveRef => {
            let queue = QueueId(f.varint32("queue")?);
            let seq = Seq(f.varint("sequence number")?);
            let body = if kind == RecordKind::Move { inline_body(f)? } else { f.body()? };
            return Ok(Record::Move { queue, seq, body });
        }
        RecordKind::MoveEvent | RecordKind::MoveEventRef => {
            let topic = TopicId(f.varint32("topic")?);
            let offset = Offset(f.varint("offset")?);
            let body = if kind == RecordKind::MoveEvent { inline_body(f)? } else { f.body()? };
            return Ok(Record::MoveEvent { topic, offset, body });
        }
        RecordKind::SnapshotStart
        | RecordKind::OriginalLsn
        | RecordKind::QueueCounters
        | RecordKind::TopicCounters
        | RecordKind::DeletedEvents
        | RecordKind::Dedup => {
            snapshot::decode(kind, f)?.ok_or_else(|| DecodeError("not a snapshot record".to_owned()))?
        }
        RecordKind::DefineQueue
        | RecordKind::DefineExchange
        | RecordKind::DeleteExchange
        | RecordKind::Bind
        | RecordKind::Unbind
        | RecordKind::DeclareTopic
        | RecordKind::UpdateQueue
        | RecordKind::DefineTopic => definition::decode(kind, f)?,
        RecordKind::DefineGroup
        | RecordKind::DeleteGroup
        | RecordKind::SeekGroup
        | RecordKind::SettleGroup
        | RecordKind::FailGroup
        | RecordKind::GroupState => group::decode(kind, f)?,
        RecordKind::Part => return Err(DecodeError("unexpected block part inside a block".to_owned())),
        RecordKind::Job
        | RecordKind::JobLog
        | RecordKind::PauseJobs
        | RecordKind::JobRules
        | RecordKind::JobQueuePolicy
        | RecordKind::JobLock
        | RecordKind::JobMinutes => job::decode(kind, f)?,
        RecordKind::JobGroup | RecordKind::JobLinks | RecordKind::JobDependency => flow::decode(kind, f)?,
        RecordKind::Schedule | RecordKind::ScheduleRan | RecordKind::DeleteSchedule => {
            schedule::decode(kind, f)?
        }
    };
    if !fields.rest.is_empty() {
        return Err(DecodeError(format!("{} bytes after a record of kind {kind:?}", fields.rest.len())));
    }
    Ok(record)
}

impl<'a> Fields<'a> {
    pub(super) fn byte(&mut self, field: &str) -> Result<u8, DecodeError> {
        let (first, rest) =
            self.rest.split_first().ok_or_else(|| DecodeError(format!("{field} is missing")))?;
        self.rest = rest;
        Ok(*first)
    }

    pub(super) fn varint(&mut self, field: &str) -> Result<u64, DecodeError> {
        take_varint(&mut self.rest).ok_or_else(|| DecodeError(format!("{field} is not a valid varint")))
    }

    pub(super) fn varint32(&mut self, field: &str) -> Result<u32, DecodeError> {
        u32::try_from(self.varint(field)?).map_err(|_| DecodeError(format!("{field} is larger than 32 bits")))
    }

    pub(super) fn bytes(&mut self, len: usize, field: &str) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) =
            self.rest.split_at_checked(len).ok_or_else(|| DecodeError(format!("{field} is truncated")))?;
        self.rest = rest;
        Ok(bytes)
    }

    pub(super) fn text(&mut self, field: &str) -> Result<&'a str, DecodeError> {
        let len = self.varint32(field)? as usize;
        let bytes = self.bytes(len, field)?;
        std::str::from_utf8(bytes).map_err(|_| DecodeError(format!("{field} is not UTF-8")))
    }

    pub(super) fn name(&mut self, field: &str) -> Result<Name, DecodeError> {
        Name::stored(self.text(field)?).map_err(|e| DecodeError(e.to_string()))
    }

    fn annotations(&mut self) -> Result<Annotations, DecodeError> {
        let mut entries = Vec::new();
        for _ in 0..self.varint("annotation count")? {
            let name = self.name("annotation name")?;
            let len = self.varint32("annotation length")? as usize;
            entries.push((name, self.bytes(len, "annotation")?.into()));
        }
        Ok(Annotations::stored(entries))
    }

    pub(super) fn seqs(&mut self) -> Result<SeqSet, DecodeError> {
        let mut set = SeqSet::default();
        let mut end = 0_u64;
        while !self.rest.is_empty() {
            let gap = self.varint("gap before a range")?;
            let len = self.varint("range length")?;
            let first = end
                .checked_add(gap)
                .ok_or_else(|| DecodeError("sequence number range overflows".to_owned()))?;
            if !set.push_run(first, len) {
                return Err(DecodeError("sequence number ranges are not ascending".to_owned()));
            }
            end = first + len;
        }
        Ok(set)
    }

    /// Reads a body location. The block position is stored plus one, with 0 for the record's own block.
    fn body(&mut self) -> Result<Body, DecodeError> {
        let block = self.varint("block")?;
        let offset = self.varint32("offset")?;
        let len = self.varint32("length")?;
        Ok(match block.checked_sub(1) {
            None => Body::InBlock { offset, len },
            Some(block) => Body::At(BodyRef { block: Pos(block), offset, len }),
        })
    }
}

/// Rejects a sequence number or offset so large that incrementing it could overflow.
fn check_sequence(number: u64) -> Result<u64, DecodeError> {
    if number >> 63 != 0 {
        return Err(DecodeError(format!("sequence number {number} is larger than 63 bits")));
    }
    Ok(number)
}
