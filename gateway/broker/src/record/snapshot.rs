//! Records written by snapshots, compaction and repair.
//!
//! ```text
//! SnapshotStart  queue and topic id counters, block time in ms
//! OriginalLsn    the original LSN of the next record
//! QueueCounters  queue, next sequence number, delivery watermark
//! TopicCounters  topic, next offset, LSN of the newest event removed by retention
//! DeletedEvents  topic, number of events that clients have removed
//! Dedup          time ms, LSN, offset plus one (0: none), key (16 bytes), content hash u64
//! Move           queue, sequence number, frame bytes to the end of the record
//! MoveRef        queue, sequence number, block, offset in the block, length
//! MoveEvent      topic, event offset, frame bytes to the end of the record
//! MoveEventRef   topic, event offset, block, offset in the block, length
//! RepairGap      padding in place of damaged data
//! ```
//! Move records are implemented in `encode.rs` and `decode.rs`, with the other records that carry bodies.

use framegate_storage::{Lsn, put_varint};

use super::decode::{DecodeError, Fields};
use super::{Record, RecordKind};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::message::Dedup;

/// Builds `count` placeholder records that occupy exactly `bytes` bytes, for a repair to write over damaged
/// data. Returns `None` if no such encoding exists.
#[must_use]
pub fn lost_records(count: u32, bytes: usize) -> Option<Vec<u8>> {
    const RECORD_BYTES_MIN: usize = 3;
    let kind = RecordKind::RepairGap;
    let encode_record = |out: &mut Vec<u8>, content: usize| {
        out.extend_from_slice(&[kind as u8, kind.flags()]);
        put_varint(out, content as u64);
        out.resize(out.len() + content, 0);
    };
    let others = (count as usize).checked_sub(1)?;
    let last = bytes.checked_sub(others * RECORD_BYTES_MIN)?;
    // The last record takes up the remainder. If its size has no encoding, the first record takes one byte of
    // it.
    let content = |last: usize| {
        (1..=5).find_map(|len| {
            let content = last.checked_sub(2 + len)?;
            (framegate_storage::varint_len(content as u64) == len).then_some(content)
        })
    };
    let (padding, content) = match content(last) {
        Some(content) => (0, content),
        None if others > 0 => (1, content(last.checked_sub(1)?)?),
        None => return None,
    };
    let mut out = Vec::with_capacity(bytes);
    for at in 0..others {
        encode_record(&mut out, if at == 0 { padding } else { 0 });
    }
    encode_record(&mut out, content);
    Some(out)
}

/// Encodes a snapshot record. Returns `false` for other records.
pub(super) fn encode(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::SnapshotStart { queues, topics, time_ms } => {
            put_varint(out, *queues);
            put_varint(out, *topics);
            put_varint(out, *time_ms);
        }
        Record::OriginalLsn { lsn } => put_varint(out, lsn.0),
        Record::QueueCounters { queue, next, delivered } => {
            put_varint(out, queue.0.into());
            put_varint(out, next.0);
            put_varint(out, delivered.0);
        }
        Record::TopicCounters { topic, next, trimmed_to } => {
            put_varint(out, topic.0.into());
            put_varint(out, next.0);
            put_varint(out, trimmed_to.0);
        }
        Record::DeletedEvents { topic, count } => {
            put_varint(out, topic.0.into());
            put_varint(out, *count);
        }
        Record::Dedup { dedup, lsn, offset, time_ms } => {
            put_varint(out, *time_ms);
            put_varint(out, lsn.0);
            put_varint(out, offset.map_or(0, |o| o.0 + 1));
            out.extend_from_slice(&dedup.key);
            out.extend_from_slice(&dedup.content.to_le_bytes());
        }
        _ => return false,
    }
    true
}

/// Decodes a snapshot record. Returns `None` for other kinds.
pub(super) fn decode(kind: RecordKind, f: &mut Fields<'_>) -> Result<Option<Record>, DecodeError> {
    Ok(Some(match kind {
        RecordKind::SnapshotStart => Record::SnapshotStart {
            queues: f.varint("queue id counter")?,
            topics: f.varint("topic id counter")?,
            time_ms: f.varint("time")?,
        },
        RecordKind::OriginalLsn => Record::OriginalLsn { lsn: Lsn(f.varint("LSN")?) },
        RecordKind::QueueCounters => Record::QueueCounters {
            queue: QueueId(f.varint32("queue")?),
            next: Seq(f.varint("next sequence number")?),
            delivered: Seq(f.varint("delivery watermark")?),
        },
        RecordKind::TopicCounters => Record::TopicCounters {
            topic: TopicId(f.varint32("topic")?),
            next: Offset(f.varint("next offset")?),
            trimmed_to: Lsn(f.varint("trimmed LSN")?),
        },
        RecordKind::DeletedEvents => {
            Record::DeletedEvents { topic: TopicId(f.varint32("topic")?), count: f.varint("count")? }
        }
        RecordKind::Dedup => {
            let time_ms = f.varint("time")?;
            let lsn = Lsn(f.varint("LSN")?);
            let offset = f.varint("offset")?.checked_sub(1).map(Offset);
            let mut dedup = Dedup { key: [0; 16], content: 0 };
            dedup.key.copy_from_slice(f.bytes(16, "deduplication key")?);
            let mut content = [0; 8];
            content.copy_from_slice(f.bytes(8, "content hash")?);
            dedup.content = u64::from_le_bytes(content);
            Record::Dedup { dedup, lsn, offset, time_ms }
        }
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Reader;
    use crate::record::tests::FixedContext;

    #[test]
    fn lost_records_have_the_requested_size_and_count() {
        for count in [1, 2, 7] {
            let mut missing = 0;
            for bytes in 0..20_000 {
                let Some(records) = lost_records(count, bytes) else {
                    missing += usize::from(bytes >= 3 * count as usize);
                    continue;
                };
                assert_eq!(records.len(), bytes);
                let mut reader = Reader::new(&records);

                let mut read = 0;
                while let Some(record) = reader.next(&FixedContext).expect("records") {
                    assert_eq!(record, Some(Record::RepairGap));
                    read += 1;
                }
                assert_eq!(read, count);
            }
            // Where the length varint grows, a single record skips a size. That happens twice in this range.
            assert_eq!(missing, if count == 1 { 2 } else { 0 });
        }
    }
}
