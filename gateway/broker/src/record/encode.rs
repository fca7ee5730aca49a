//! Record encoding. Small records share a buffer, while a large frame becomes its own chunk to avoid a copy.

use bytes::{BufMut, Bytes, BytesMut};
use framegate_frame::Frame;
use framegate_storage::put_varint;

use super::{
    Body, OPEN_BLOCK, Record, RecordKind, SeqSet, definition, envelope, flow, group, job, kv, schedule,
    snapshot,
};
use crate::limits::{CACHE_COPY_BELOW_BYTES, PASS_BYTES_MAX};
use crate::types::ids::{QueueId, Seq};
use crate::types::message::Envelope;

/// Collects the records of a block.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    chunks: Vec<Bytes>,
    current: BytesMut,
    scratch: Vec<u8>,
    /// The total size of `chunks`.
    chunked_len: usize,
    count: u32,
}

impl Encoder {
    /// Returns the number of records in the open block.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Returns the size of the open block in bytes.
    pub(crate) fn len(&self) -> usize {
        self.chunked_len + self.current.len()
    }

    /// Returns the block's chunks and record count, and starts a new block.
    pub(crate) fn take(&mut self) -> (Vec<Bytes>, u32) {
        self.finish_chunk();
        self.chunked_len = 0;
        // One large record must not pin its buffer for the life of the process.
        self.scratch.clear();
        self.scratch.shrink_to(PASS_BYTES_MAX);
        (std::mem::take(&mut self.chunks), std::mem::take(&mut self.count))
    }

    /// Appends a record, followed by `frame` unless the body is stored elsewhere. Returns the frame's
    /// location if it was written.
    ///
    /// `next` is the sequence number that the decoder will expect, and `name` is the queue or topic name.
    /// Fields equal to them are omitted.
    pub(crate) fn put(
        &mut self,
        record: &Record,
        frame: Option<&Frame>,
        next: u64,
        name: &str,
    ) -> Option<Body> {
        let mut content = std::mem::take(&mut self.scratch);
        content.clear();
        let kind = RecordKind::for_record(record);
        let mut flags = kind.flags();
        let mut inline_frame = None;
        match record {
            Record::Enqueue { queue, seq, envelope, body } => {
                self.scratch = content;
                return self.put_enqueue((*queue, *seq), envelope, *body, frame, (next, name));
            }
            Record::Append { topic, offset, envelope, body } => {
                put_varint(&mut content, topic.0.into());
                flags |= envelope::encode(&mut content, offset.0, next, envelope, name);
                inline_frame = encode_body(&mut content, *body, frame);
            }
            Record::Ack { queue, seqs } | Record::Return { queue, seqs } => {
                put_varint(&mut content, queue.0.into());
                encode_seqs(&mut content, seqs);
            }
            Record::Park { queue, seq, reason } => {
                put_varint(&mut content, queue.0.into());
                put_varint(&mut content, seq.0);
                content.push(envelope::reason_code(*reason));
            }
            Record::Annotate { queue, seqs, annotations } => {
                put_varint(&mut content, queue.0.into());
                put_varint(&mut content, annotations.iter().count() as u64);
                for (name, value) in annotations.iter() {
                    envelope::encode_text(&mut content, name);
                    put_varint(&mut content, value.len() as u64);
                    content.extend_from_slice(value);
                }
                encode_seqs(&mut content, seqs);
            }
            Record::Delivered { queue, upto } => {
                put_varint(&mut content, queue.0.into());
                put_varint(&mut content, upto.0);
            }
            Record::Retain { topic, first } => {
                put_varint(&mut content, topic.0.into());
                put_varint(&mut content, first.0);
            }
            Record::Remove { topic, offsets } => {
                put_varint(&mut content, topic.0.into());
                encode_seqs(&mut content, offsets);
            }
            Record::Erasure { blocks } => encode_seqs(&mut content, blocks),
            Record::DeleteQueue { id } => put_varint(&mut content, id.0.into()),
            Record::DeleteTopic { id } => put_varint(&mut content, id.0.into()),
            Record::Put { key, body } => {
                kv::encode_key(&mut content, key);
                inline_frame = encode_body(&mut content, *body, frame);
            }
            Record::Delete { key } => kv::encode_key(&mut content, key),
            Record::Feed(record) => record.encode(&mut content),
            Record::Clock { shift_ms, lag_ms } => {
                put_varint(&mut content, *shift_ms);
                put_varint(&mut content, *lag_ms);
            }
            Record::Start { clean } => content.push(u8::from(*clean)),
            Record::Spill { queue, seq, .. } => {
                put_varint(&mut content, queue.0.into());
                put_varint(&mut content, seq.0);
                inline_frame = frame;
            }
            Record::Move { queue, seq, body } => {
                put_varint(&mut content, queue.0.into());
                put_varint(&mut content, seq.0);
                inline_frame = encode_body(&mut content, *body, frame);
            }
            Record::MoveEvent { topic, offset, body } => {
                put_varint(&mut content, topic.0.into());
                put_varint(&mut content, offset.0);
                inline_frame = encode_body(&mut content, *body, frame);
            }
            Record::Tick | Record::RepairGap => {}
            Record::DefineGroup { .. }
            | Record::DeleteGroup { .. }
            | Record::SeekGroup { .. }
            | Record::SettleGroup { .. }
            | Record::FailGroup { .. }
            | Record::GroupState { .. } => group::encode(&mut content, record),
            other => {
                if !snapshot::encode(&mut content, other)
                    && !job::encode(&mut content, other)
                    && !flow::encode(&mut content, other)
                    && !schedule::encode(&mut content, other)
                {
                    definition::encode(&mut content, other);
                }
            }
        }
        self.finish_record(kind, flags, content, inline_frame)
    }

    /// Like `put` for a `Record::Enqueue`, whose envelope is too large to move into a record for each message.
    pub(crate) fn put_enqueue(
        &mut self,
        (queue, seq): (QueueId, Seq),
        envelope: &Envelope,
        body: Body,
        frame: Option<&Frame>,
        (next, name): (u64, &str),
    ) -> Option<Body> {
        let mut content = std::mem::take(&mut self.scratch);
        content.clear();
        let kind = if matches!(body, Body::At(_)) { RecordKind::EnqueueRef } else { RecordKind::Enqueue };
        put_varint(&mut content, queue.0.into());
        let flags = kind.flags() | envelope::encode(&mut content, seq.0, next, envelope, name);
        let inline_frame = encode_body(&mut content, body, frame);
        self.finish_record(kind, flags, content, inline_frame)
    }

    /// Appends a record's header, its content and its frame. `content` becomes the scratch buffer.
    fn finish_record(
        &mut self,
        kind: RecordKind,
        flags: u8,
        content: Vec<u8>,
        inline_frame: Option<&Frame>,
    ) -> Option<Body> {
        if self.current.len() >= PASS_BYTES_MAX {
            // Growing one buffer by doubling would reserve up to twice the size of a large block.
            self.finish_chunk();
            self.current = BytesMut::new();
        }
        let frame_len = inline_frame.map_or(0, |f| f.as_bytes().len());
        self.current.extend_from_slice(&[kind as u8, flags]);
        let len = (content.len() + frame_len) as u64;
        encode_len(&mut self.current, len);
        self.current.put_slice(&content);
        self.scratch = content;
        self.count += 1;
        let frame = inline_frame?;
        let offset = u32::try_from(self.len()).ok()?;
        if frame_len < CACHE_COPY_BELOW_BYTES {
            self.current.put_slice(frame.as_bytes());
        } else {
            self.finish_chunk();
            self.chunks.push(frame.as_bytes().clone());
            self.chunked_len += frame_len;
        }
        Some(Body::InBlock { offset, len: u32::try_from(frame_len).ok()? })
    }

    fn finish_chunk(&mut self) {
        if !self.current.is_empty() {
            self.chunked_len += self.current.len();
            self.chunks.push(self.current.split().freeze());
        }
    }
}

/// Writes a varint directly into the chunk.
fn encode_len(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.extend_from_slice(&[(value as u8) | 0x80]);
        value >>= 7;
    }
    out.extend_from_slice(&[value as u8]);
}

/// Writes the location of a body that is already stored. Otherwise returns the frame, to be written inline.
fn encode_body<'f>(content: &mut Vec<u8>, body: Body, frame: Option<&'f Frame>) -> Option<&'f Frame> {
    if let Body::At(at) = body {
        // Zero refers to the current block.
        put_varint(content, if at.block.0 == OPEN_BLOCK { 0 } else { at.block.0 + 1 });
        put_varint(content, at.offset.into());
        put_varint(content, at.len.into());
        return None;
    }
    frame
}

pub(super) fn encode_seqs(content: &mut Vec<u8>, seqs: &SeqSet) {
    let mut end = 0;
    for (first, len) in seqs.runs() {
        put_varint(content, first - end);
        put_varint(content, *len);
        end = first + len;
    }
}
