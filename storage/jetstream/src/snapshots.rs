//! Snapshots: parts written between blocks, followed by a message that commits them. The newest two are
//! retained, and the older one is the fallback.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use framegate_storage::{Lsn, Pos, Snapshot, StoreError};

use crate::Result;
use crate::format::{BODY_BYTES_MAX, Message, SnapshotBody, subject, to_json};
use crate::replicas::Query;
use crate::retry::Retry;
use crate::stream::{POLL_TIMEOUT, Stream};
use crate::writer::Writer;

const RETAINED: usize = 2;

/// Writes and commits a snapshot. Only one message is queued at a time, so blocks are not delayed for long.
pub(crate) fn write(
    stream: &Stream,
    writer: &Writer,
    upto: Lsn,
    replay_from: Pos,
    parts: &mut dyn Iterator<Item = Bytes>,
) -> Result<()> {
    let mut commit =
        SnapshotBody { upto: upto.0, replay_from: replay_from.0, first: u64::MAX, last: 0, messages: 0 };
    let mut bytes = 0;
    let mut send = |body: BytesMut| {
        bytes += body.len() as u64;
        writer.write(&subject::part(upto.0), body.freeze()).map(|sequence| {
            commit.first = commit.first.min(sequence);
            commit.last = sequence;
            commit.messages += 1;
        })
    };
    let mut buffer = BytesMut::new();
    for part in parts {
        buffer.put_u64_le(part.len() as u64);
        buffer.put(part);
        while buffer.len() > BODY_BYTES_MAX {
            send(buffer.split_to(BODY_BYTES_MAX))?;
        }
    }
    send(buffer)?;
    stream.quota.record_snapshot(bytes);
    writer.check_appended(upto)?;
    writer.write(subject::SNAPSHOT, to_json(&commit)).map(drop)
}

/// Purges obsolete and uncommitted snapshots, and the released extents below the older retained snapshot.
pub(crate) fn prune(stream: &Stream, writer: &Writer, retry: Retry<'_>) -> Result<()> {
    let Some(&older) = retry.run(|| retained(stream))?.first() else { return Ok(()) };
    purge_before(stream, writer, &older)
}

/// Purges the older snapshot too, once the newer one has been read back whole.
pub(crate) fn release_fallback(stream: &Stream, writer: &Writer, retry: Retry<'_>) -> Result<()> {
    let [_, newest] = retry.run(|| retained(stream))?[..] else { return Ok(()) };
    assemble(stream, &newest, read_messages(stream, &newest, retry)??)?;
    writer.check()?;
    purge_before(stream, writer, &newest)
}

fn purge_before(stream: &Stream, writer: &Writer, oldest: &SnapshotBody) -> Result<()> {
    writer.extents().set_floor(Pos(oldest.replay_from));
    stream.purge(subject::SNAPSHOT, oldest.first)?;
    stream.purge(subject::PARTS, oldest.first)?;
    writer.reclaim()
}

/// Loads the newest intact snapshot.
pub(crate) fn newest(stream: &Stream, retry: Retry<'_>) -> Result<Option<Snapshot>> {
    let mut commits = retry.run(|| retained(stream))?;
    loop {
        let mut failure = None;
        for commit in commits.iter().rev() {
            let error = match read_messages(stream, commit, retry) {
                Ok(Ok(bodies)) => match assemble(stream, commit, bodies) {
                    Ok(snapshot) => return Ok(Some(snapshot)),
                    Err(error) => error,
                },
                Ok(Err(error)) | Err(error @ StoreError::Corrupt { .. }) => error,
                Err(error) => return Err(error),
            };
            tracing::warn!(%error, "skipping a damaged snapshot");
            // An outage takes precedence, because that snapshot may be readable later.
            if !matches!(failure, Some(StoreError::Unavailable { .. })) {
                failure = Some(error);
            }
        }
        let Some(error) = failure else { return Ok(None) };
        // The owner may have replaced both snapshots while they were read.
        if std::mem::replace(&mut commits, retry.run(|| retained(stream))?) == commits {
            return Err(error);
        }
    }
}

/// Lists the retained snapshots, oldest first. Nothing shows that a commit is missing, so every reachable
/// replica is asked.
pub(crate) fn retained(stream: &Stream) -> Result<Vec<SnapshotBody>> {
    let mut commits = Vec::new();
    let mut from = 1;
    let tail = stream.tail(POLL_TIMEOUT)?;
    while from <= tail
        && let Some(message) = stream.find(Query::Next(subject::SNAPSHOT, from), &|_| false)?.message
    {
        commits.push(stream.parse(&message)?);
        from = message.header.sequence + 1;
    }
    Ok(commits.split_off(commits.len().saturating_sub(RETAINED)))
}

fn incomplete(stream: &Stream, commit: &SnapshotBody) -> StoreError {
    stream.corrupt(format_args!("the snapshot at LSN {} is incomplete", commit.upto))
}

/// Reads the whole snapshot in order to verify it. The inner error says why messages are missing.
fn read_messages(
    stream: &Stream,
    commit: &SnapshotBody,
    retry: Retry<'_>,
) -> Result<Result<VecDeque<Bytes>>> {
    let filter = subject::part(commit.upto);
    let is_part = |message: &Message| message.header.sequence <= commit.last;
    let mut bodies = BTreeMap::new();
    let mut from = commit.first;
    while from <= commit.last {
        let mut batch = stream.scan(&filter, from, commit.messages.saturating_sub(bodies.len()).max(1));
        if batch.is_empty() {
            batch.extend(retry.run(|| stream.find(Query::Next(&filter, from), &is_part))?.message);
        }
        let Some(last) = batch.last() else { break };
        from = from.max(last.header.sequence) + 1;
        bodies.extend(batch.into_iter().filter(is_part).map(|part| (part.header.sequence, part.body)));
    }
    // Blocks lie between the parts, so only the count shows that a replica has skipped some. Search each gap.
    let mut from = commit.first;
    let mut error = incomplete(stream, commit);
    while bodies.len() < commit.messages && from <= commit.last {
        let known = bodies.range(from..).next().map_or(commit.last + 1, |(sequence, _)| *sequence);
        if known > from {
            let is_first = |message: &Message| message.header.sequence == from;
            let found = retry.run(|| stream.find(Query::Next(&filter, from), &is_first))?;
            error = found.check_complete(stream).err().unwrap_or(error);
            if let Some(part) = found.message.filter(|part| part.header.sequence < known) {
                from = part.header.sequence + 1;
                bodies.insert(part.header.sequence, part.body);
                continue;
            }
        }
        from = known + 1;
    }
    Ok(if bodies.len() == commit.messages { Ok(bodies.into_values().collect()) } else { Err(error) })
}

/// Splits the messages of a snapshot into its parts, whose memory is freed as they are consumed.
fn assemble(stream: &Stream, commit: &SnapshotBody, mut bodies: VecDeque<Bytes>) -> Result<Snapshot> {
    stream.quota.record_snapshot(bodies.iter().map(|body| body.len() as u64).sum());
    let incomplete = || incomplete(stream, commit);
    let mut parts = Vec::new();
    while let Some(mut len) = take_bytes(&mut bodies, size_of::<u64>()) {
        parts.push(take_bytes(&mut bodies, len.get_u64_le() as usize).ok_or_else(incomplete)?);
    }
    Ok(Snapshot {
        upto: Lsn(commit.upto),
        replay_from: Pos(commit.replay_from),
        parts: Box::new(parts.into_iter().map(Ok)),
    })
}

/// Removes `len` bytes from the front of `chunks`. Returns `None` if there are fewer.
fn take_bytes(chunks: &mut VecDeque<Bytes>, len: usize) -> Option<Bytes> {
    if let Some(first) = chunks.front_mut().filter(|first| first.len() > len) {
        return Some(first.split_to(len));
    }
    let mut out = BytesMut::new();
    while out.len() < len {
        let first = chunks.front_mut()?;
        out.put(first.split_to(first.len().min(len - out.len())));
        if first.is_empty() {
            chunks.pop_front();
        }
    }
    Some(out.freeze())
}
