//! Reads stored blocks in order, and bodies by reference.
//!
//! It uses direct gets instead of a JetStream consumer, so a replay needs no state in NATS.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use framegate_storage::{BodyRef, Epoch, Lsn, Pos, StoreError, StoredBlock};

use crate::cache::Cache;
use crate::format::{BlockHeader, Header, LogMessage, Message, first_lsn, locate, sequence_of, subject};
use crate::replicas::{Answer, Found, Query};
use crate::retry::Retry;
use crate::stream::{BATCH_MESSAGES_MAX, POLL_TIMEOUT, Stream};
use crate::{Result, lock, snapshots};

/// Messages that are at most this far apart are fetched in one batch.
const READ_AHEAD_GAP_MAX: u64 = 4;

/// The sequences of the messages that one `fetch` call needs.
pub(crate) struct ReadAhead(BTreeSet<u64>);

impl ReadAhead {
    pub(crate) fn new(bodies: &[BodyRef]) -> Self {
        let sequences = |at: &BodyRef| {
            locate(at.block, at.offset as usize).0..=locate(at.block, at.offset as usize + at.len as usize).0
        };
        Self(bodies.iter().flat_map(sequences).collect())
    }

    /// Returns the number of messages to request together with `first`.
    fn batch(&self, first: u64) -> usize {
        let mut last = first;
        for &next in self.0.range(first..).take(BATCH_MESSAGES_MAX) {
            if next - last > READ_AHEAD_GAP_MAX {
                break;
            }
            last = next;
        }
        (last - first + 1) as usize
    }
}

/// A message that no reachable replica has.
#[derive(Default)]
struct Absent {
    /// Set if a replica could not be asked.
    outage: Option<StoreError>,
}

type Lookup = Result<Arc<LogMessage>, Absent>;

/// Where a sequential read continues.
#[derive(Clone, Copy)]
struct Cursor {
    sequence: u64,
    /// The LSN after the last complete block before `sequence`.
    next: Lsn,
}

impl Cursor {
    /// Returns whether no part of the log lies between the cursor and this log message. Sequences alone do not
    /// tell, because heartbeats, claims and snapshots use them too.
    fn is_at(self, header: &Header, body: &[u8]) -> bool {
        header.sequence == self.sequence
            || (header.sequence > self.sequence
                && header.continued == 0
                && first_lsn(body) == Some(self.next))
    }
}

pub(crate) struct Reader {
    stream: Arc<Stream>,
    cache: Mutex<Cache>,
    /// Nothing below this position is served.
    trimmed: AtomicU64,
    bytes_read: AtomicU64,
}

impl Reader {
    pub(crate) fn new(stream: Arc<Stream>) -> Self {
        Self { stream, cache: Mutex::default(), trimmed: 0.into(), bytes_read: 0.into() }
    }

    pub(crate) fn trim(&self, before: Pos) {
        self.trimmed.fetch_max(before.0, Ordering::Relaxed);
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Returns the complete blocks at or after `from`. Purged extents after the first block are skipped.
    pub(crate) fn read(&self, from: Pos, bytes_max: usize, retry: Retry<'_>) -> Result<Vec<StoredBlock>> {
        let start = from.max(Pos(self.trimmed.load(Ordering::Relaxed)));
        let mut cursor = Cursor { sequence: sequence_of(start), next: Lsn(1) };
        if from != Pos(0) {
            let message = self
                .first_message(from, || BATCH_MESSAGES_MAX, retry)?
                .map_err(|_| StoreError::NotFound { pos: from })?;
            // If `from` points just after the start of a block, that block has been read. Skip the messages
            // that continue it.
            if let Some(previous) = message.block(Pos(from.0 - 1)) {
                let next = message.header.next.max(Lsn(previous.first.0 + u64::from(previous.count)));
                cursor = Cursor { sequence: locate(previous.pos, previous.len).0, next };
            }
        }
        let mut blocks = Assembler { from: start, bytes_max, ..Assembler::default() };
        let mut batch = VecDeque::new();
        let mut end = None;
        while !blocks.is_full() {
            if batch.is_empty() {
                // A busy owner writes as fast as this reads, so stop where the log ended during this call.
                if end.is_none() && !blocks.complete.is_empty() {
                    end = Some(retry.run(|| self.stream.tail(POLL_TIMEOUT))?);
                }
                if end.is_some_and(|end| cursor.sequence > end) {
                    break;
                }
                batch = self.scan(cursor.sequence, BATCH_MESSAGES_MAX);
            }
            let message = match batch.pop_front() {
                Some(message) if cursor.is_at(&message.header, &message.body) => message,
                later => {
                    let Some(message) = retry.run(|| self.confirm_next(cursor))? else { break };
                    self.stream.report_hole(message.header.sequence);
                    // The rest of the batch is still useful, if its replica only has a hole.
                    if let Some(later) = later {
                        batch.push_front(later);
                    }
                    while batch.front().is_some_and(|next| next.header.sequence <= message.header.sequence) {
                        batch.pop_front();
                    }
                    self.insert(message)
                }
            };
            blocks.push(&message);
            cursor = Cursor { sequence: message.header.sequence + 1, next: message.header.next };
        }
        Ok(blocks.complete)
    }

    /// Returns a copy of a body, so that the caller does not pin its whole message.
    pub(crate) fn fetch(&self, at: BodyRef, ahead: &ReadAhead, retry: Retry<'_>) -> Result<Bytes> {
        let not_found = || StoreError::NotFound { pos: at.block };
        // A body is wanted because it is live, so a replica that could not be asked may well have it.
        let absent = |Absent { outage }| {
            outage.inspect(|outage| self.stream.report_outage(outage)).unwrap_or_else(not_found)
        };
        let offset = at.offset as usize;
        let len = at.len as usize;
        let mut message =
            self.first_message(at.block, || ahead.batch(sequence_of(at.block)), retry)?.map_err(absent)?;
        message.block(at.block).filter(|block| offset + len <= block.len).ok_or_else(not_found)?;
        let epoch = message.header.epoch;
        let mut body = BytesMut::with_capacity(len);
        while body.len() < len {
            let (sequence, start) = locate(at.block, offset + body.len());
            if sequence != message.header.sequence {
                message = self.message(sequence, || ahead.batch(sequence), retry)?.map_err(absent)?;
            }
            if message.header.epoch != epoch || start >= message.body.len() {
                return Err(not_found());
            }
            body.extend_from_slice(&message.body[start..message.body.len().min(start + len - body.len())]);
        }
        Ok(body.freeze())
    }

    /// Returns the message in which the block at `pos` starts, unless it was trimmed or purged.
    fn first_message(&self, pos: Pos, batch: impl FnOnce() -> usize, retry: Retry<'_>) -> Result<Lookup> {
        if pos.0 < self.trimmed.load(Ordering::Relaxed) {
            return Ok(Err(Absent::default()));
        }
        self.message(sequence_of(pos), batch, retry)
    }

    /// Returns one message. On a cache miss, `batch` says how many to load.
    fn message(&self, sequence: u64, batch: impl FnOnce() -> usize, retry: Retry<'_>) -> Result<Lookup> {
        if let Some(cached) = lock(&self.cache).get(sequence) {
            return Ok(Ok(cached));
        }
        let first = self.scan(sequence, batch()).pop_front();
        if let Some(message) = first.filter(|message| message.header.sequence == sequence) {
            return Ok(Ok(message));
        }
        retry.run(|| {
            if self.stream.tail(POLL_TIMEOUT)? < sequence {
                return Ok(Err(Absent::default()));
            }
            let is_wanted = |message: &Message| message.header.sequence == sequence;
            let mut found = self.stream.find(Query::Next(subject::LOGS, sequence), &is_wanted)?;
            let Some(message) = found.message.take().filter(is_wanted) else {
                return self.check_absence(sequence, &found).map(Err);
            };
            self.stream.report_hole(sequence);
            Ok(Ok(self.insert(message)))
        })
    }

    /// Returns the next log message after one replica has skipped it or had none. The result skips messages only
    /// if the other replicas lack them too.
    fn confirm_next(&self, cursor: Cursor) -> Result<Option<Message>> {
        let tail = self.stream.tail(POLL_TIMEOUT)?;
        if tail < cursor.sequence.max(1) {
            return Ok(None);
        }
        let query = Query::Next(subject::LOGS, cursor.sequence);
        let is_next = |message: &Message| cursor.is_at(&message.header, &message.body);
        match self.stream.ask_leader(query)? {
            Answer::Intact(message) if is_next(&message) => return Ok(Some(message)),
            // Every header says how long the log is.
            _ if self.stream.last_header(tail)?.next <= cursor.next => return Ok(None),
            _ => {}
        }
        let found = self.stream.find(query, &is_next)?;
        if !found.message.as_ref().is_some_and(is_next) {
            self.check_absence(cursor.sequence, &found)?;
        }
        Ok(found.message)
    }

    /// Fails with `Unavailable` if a replica that could not be asked may have the message at `sequence`. Below
    /// the newest snapshot, messages are purged routinely, so there is no point in waiting for that replica.
    fn check_absence(&self, sequence: u64, found: &Found) -> Result<Absent> {
        let Err(outage) = found.check_complete(&self.stream) else { return Ok(Absent::default()) };
        match snapshots::retained(&self.stream)?.last() {
            Some(newest) if sequence < sequence_of(Pos(newest.replay_from)) => {
                Ok(Absent { outage: Some(outage) })
            }
            _ => Err(outage),
        }
    }

    /// Returns up to `count` log messages of any one replica, starting at sequence `from`, or only that message
    /// if it is cached.
    fn scan(&self, from: u64, count: usize) -> VecDeque<Arc<LogMessage>> {
        if let Some(cached) = lock(&self.cache).get(from) {
            return [cached].into();
        }
        self.stream.scan(subject::LOGS, from, count).into_iter().map(|message| self.insert(message)).collect()
    }

    fn insert(&self, message: Message) -> Arc<LogMessage> {
        self.bytes_read.fetch_add(message.body.len() as u64, Ordering::Relaxed);
        let message = Arc::new(LogMessage::new(message));
        lock(&self.cache).insert(Arc::clone(&message));
        message
    }
}

/// Reassembles blocks that span several messages. Drops a block that is incomplete because a new owner
/// claimed the stream.
#[derive(Default)]
struct Assembler {
    from: Pos,
    bytes_max: usize,
    complete: Vec<StoredBlock>,
    bytes: usize,
    partial: Option<(BlockHeader, BytesMut)>,
}

impl Assembler {
    fn is_full(&self) -> bool {
        !self.complete.is_empty() && self.bytes >= self.bytes_max
    }

    fn push(&mut self, message: &LogMessage) {
        let header = message.header;
        if let Some((block, mut records)) = self.partial.take()
            && locate(block.pos, records.len()).0 == header.sequence
        {
            records.extend_from_slice(&message.body[..header.continued as usize]);
            if records.len() == block.len {
                self.finish(block, header.epoch, records.freeze());
            } else {
                self.partial = Some((block, records));
            }
        }
        for block in &message.blocks[message.blocks.partition_point(|block| block.pos < self.from)..] {
            if self.is_full() {
                break;
            }
            let records = message.records(block);
            if records.len() == block.len {
                self.finish(*block, header.epoch, records);
            } else {
                self.partial = Some((*block, records.into()));
            }
        }
    }

    fn finish(&mut self, block: BlockHeader, epoch: Epoch, records: Bytes) {
        let BlockHeader { pos, len, count, first, time_ms, flags } = block;
        self.bytes += len;
        self.complete.push(StoredBlock { pos, epoch, first, count, time_ms, flags, records });
    }
}
