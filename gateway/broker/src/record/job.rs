//! Records of jobs.
//!
//! ```text
//! JOB    queue, seq, vhost, queue name, packed job (see `packed.rs`)
//! LOG    queue, seq, lines to keep, then optionally: time ms, level u8, text
//! PAUSE  queue, paused u8
//! RULES  queue, rate (0: none, else max), if set: ms, until + 1 or 0; concurrency (0: none)
//! POLICY queue, bits u8 (0 stall detection, 1 auto-retry), stall ms, grace ms, max stalls, retry ms,
//!        max retries, DLQ retention + 1 or 0, DLQ capacity
//! LOCK   queue, seq, locked u8, when locked: token (16 bytes), began ms, renewed ms, lock ms
//! STATS  queue, earlier completed, earlier failed, count, (minute delta, completed, failed) each
//! ```
//! Every change rewrites the whole job except its log. Optional numbers are stored plus one, with 0 for
//! `None`. Lists are length-prefixed.

use std::sync::Arc;

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::put_text;
use super::packed::{JobHome, PackedJob, unpack_job};
use super::{Record, RecordKind};
use crate::types::ids::{QueueId, Seq, Token};
use crate::types::job::{JobLock, JobLogLine, JobMinute, JobQueuePolicy, JobRate, JobRules};

/// Encodes a job record. Returns `false` for other records.
pub(super) fn put(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::Job(job) => {
            put_varint(out, job.location.0.0.into());
            put_varint(out, job.location.1.0);
            put_text(out, &job.home.vhost);
            put_text(out, &job.home.queue);
            out.extend_from_slice(&job.bytes);
        }
        Record::JobLog { queue, seq, keep, line } => {
            put_varint(out, queue.0.into());
            put_varint(out, seq.0);
            put_varint(out, (*keep).into());
            if let Some(line) = line {
                put_varint(out, line.at_ms);
                out.push(line.level);
                put_text(out, &line.text);
            }
        }
        Record::PauseJobs { queue, paused } => {
            put_varint(out, queue.0.into());
            out.push(u8::from(*paused));
        }
        Record::JobRules { queue, rules } => {
            put_varint(out, queue.0.into());
            put_varint(out, rules.rate.map_or(0, |rate| rate.max.into()));
            if let Some(rate) = rules.rate {
                put_varint(out, rate.per_ms);
                put_optional(out, rate.until_ms);
            }
            put_varint(out, rules.concurrency.map_or(0, u64::from));
        }
        Record::JobQueuePolicy { queue, policy } => {
            put_varint(out, queue.0.into());
            out.push(u8::from(policy.watches_silence) | u8::from(policy.revives) << 1);
            put_varint(out, policy.silence_ms);
            put_varint(out, policy.grace_ms);
            put_varint(out, policy.stalls_max.into());
            put_varint(out, policy.revive_ms);
            put_varint(out, policy.revivals_max.into());
            put_optional(out, policy.dead_ms);
            put_varint(out, policy.dead_max.into());
        }
        Record::JobLock { queue, seq, lock } => {
            put_varint(out, queue.0.into());
            put_varint(out, seq.0);
            out.push(u8::from(lock.is_some()));
            if let Some(lock) = lock {
                out.extend_from_slice(&lock.token.0.to_le_bytes());
                put_varint(out, lock.started_ms);
                put_varint(out, lock.renewed_ms);
                put_varint(out, lock.lock_ms);
            }
        }
        Record::JobMinutes { queue, earlier, minutes } => {
            put_varint(out, queue.0.into());
            earlier.iter().for_each(|count| put_varint(out, *count));
            put_varint(out, minutes.len() as u64);
            let mut previous = 0;
            for minute in minutes {
                put_varint(out, minute.minute.saturating_sub(previous));
                minute.finished.iter().for_each(|count| put_varint(out, (*count).into()));
                previous = minute.minute;
            }
        }
        _ => return false,
    }
    true
}

pub(super) fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    put_varint(out, number.map_or(0, |number| number.saturating_add(1)));
}

/// Decodes a job record.
pub(super) fn take(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    if kind == RecordKind::JobLog {
        let (queue, seq, keep) = (QueueId(f.number32("queue")?), Seq(f.number("seq")?), f.number32("keep")?);
        let line = match f.rest.is_empty() {
            true => None,
            false => {
                Some(JobLogLine { at_ms: f.number("time")?, level: f.byte("level")?, text: text(f, "line")? })
            }
        };
        return Ok(Record::JobLog { queue, seq, keep, line });
    }
    if kind == RecordKind::PauseJobs {
        return Ok(Record::PauseJobs {
            queue: QueueId(f.number32("queue")?),
            paused: f.byte("paused")? != 0,
        });
    }
    if kind == RecordKind::JobRules {
        let queue = QueueId(f.number32("queue")?);
        let rate = match f.number32("rate")? {
            0 => None,
            max => Some(JobRate { max, per_ms: f.number("per")?, until_ms: take_optional(f, "until")? }),
        };
        let concurrency = Some(f.number32("concurrency")?).filter(|max| *max > 0);
        return Ok(Record::JobRules { queue, rules: JobRules { rate, concurrency } });
    }
    if kind == RecordKind::JobQueuePolicy {
        let queue = QueueId(f.number32("queue")?);
        let bits = f.byte("bits")?;
        let policy = JobQueuePolicy {
            watches_silence: bits & 1 != 0,
            revives: bits & 2 != 0,
            silence_ms: f.number("stall timeout")?,
            grace_ms: f.number("grace")?,
            stalls_max: f.number32("stalls")?,
            revive_ms: f.number("retry delay")?,
            revivals_max: f.number32("retry limit")?,
            dead_ms: take_optional(f, "dead")?,
            dead_max: f.number32("dead max")?,
        };
        return Ok(Record::JobQueuePolicy { queue, policy });
    }
    if kind == RecordKind::JobLock {
        let (queue, seq) = (QueueId(f.number32("queue")?), Seq(f.number("seq")?));
        let lock = match f.byte("locked")? {
            0 => None,
            _ => Some(JobLock {
                token: Token(f.bytes(16, "token")?.try_into().map_or(0, u128::from_le_bytes)),
                started_ms: f.number("began")?,
                renewed_ms: f.number("renewed")?,
                lock_ms: f.number("lock")?,
            }),
        };
        return Ok(Record::JobLock { queue, seq, lock });
    }
    if kind == RecordKind::JobMinutes {
        let queue = QueueId(f.number32("queue")?);
        let earlier = [f.number("completed")?, f.number("dead")?];
        let mut previous = 0_u64;
        let minutes = list(f, "minutes", |f| {
            previous = previous.saturating_add(f.number("minute")?);
            Ok(JobMinute { minute: previous, finished: [f.number32("completed")?, f.number32("dead")?] })
        })?;
        return Ok(Record::JobMinutes { queue, earlier, minutes });
    }
    take_job(f).map(Record::Job)
}

pub(super) fn text(f: &mut Fields<'_>, field: &str) -> Result<Arc<str>, DecodeError> {
    Ok(Arc::from(f.text(field)?))
}

pub(super) fn take_optional(f: &mut Fields<'_>, field: &str) -> Result<Option<u64>, DecodeError> {
    Ok(f.number(field)?.checked_sub(1))
}

/// Decodes a length-prefixed list without preallocating, since the count is untrusted.
pub(super) fn list<T>(
    f: &mut Fields<'_>,
    field: &str,
    mut take_item: impl FnMut(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    for _ in 0..f.number(field)? {
        items.push(take_item(f)?);
    }
    Ok(items)
}

fn take_job(f: &mut Fields<'_>) -> Result<PackedJob, DecodeError> {
    let location = (QueueId(f.number32("queue")?), Seq(f.number("seq")?));
    // The job index packs a location into 24 and 48 bits.
    if location.0.0 >> 24 != 0 || location.1.0 >> 48 != 0 {
        return Err(DecodeError(format!("job location {location:?} is out of range")));
    }
    let home = JobHome { vhost: f.name("vhost")?, queue: f.name("queue name")? };
    let job = PackedJob { home, location, bytes: std::mem::take(&mut f.rest).to_vec() };
    // Validate now, because later reads assume that the packed job is well formed.
    unpack_job(&job.bytes, location, |_| Some(&job.home))?;
    Ok(job)
}
