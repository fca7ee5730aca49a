//! Records of jobs.
//!
//! ```text
//! Job             queue, sequence number, vhost, queue name, packed job (see `packed.rs`)
//! JobLog          queue, sequence number, lines to keep, [time ms, level u8, text]
//! PauseJobs       queue, paused u8
//! JobRules        queue, rate limit (0: none), [rate period ms, optional expiry], concurrency (0: none)
//! JobQueuePolicy  queue, flags u8 (bit 0 stall detection, 1 auto-retry), stall timeout ms, grace period ms,
//!                 stall limit, retry delay ms, retry limit, optional DLQ retention, DLQ capacity
//! JobLock         queue, sequence number, locked u8, [token (16 bytes), start ms, renewal ms, duration ms]
//! JobMinutes      queue, completed and failed totals of expired minutes,
//!                 list of (minutes since the previous entry, completed, failed)
//! ```
//! Every change rewrites the whole job except its log. Optional numbers are stored plus one, with 0 for
//! `None`. Lists are length-prefixed.

use std::sync::Arc;

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use super::packed::{JobHome, PackedJob, unpack_job};
use super::{Record, RecordKind};
use crate::types::ids::{QueueId, Seq, Token};
use crate::types::job::{JobLock, JobLogLine, JobMinute, JobQueuePolicy, JobRate, JobRules};

/// Encodes a job record. Returns `false` for other records.
pub(super) fn encode(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::Job(job) => {
            put_varint(out, job.location.0.0.into());
            put_varint(out, job.location.1.0);
            encode_text(out, &job.home.vhost);
            encode_text(out, &job.home.queue);
            out.extend_from_slice(&job.bytes);
        }
        Record::JobLog { queue, seq, keep, line } => {
            put_varint(out, queue.0.into());
            put_varint(out, seq.0);
            put_varint(out, (*keep).into());
            if let Some(line) = line {
                put_varint(out, line.at_ms);
                out.push(line.level);
                encode_text(out, &line.text);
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
                encode_optional(out, rate.until_ms);
            }
            put_varint(out, rules.concurrency.map_or(0, u64::from));
        }
        Record::JobQueuePolicy { queue, policy } => {
            put_varint(out, queue.0.into());
            out.push(u8::from(policy.detects_stalls) | u8::from(policy.auto_retry) << 1);
            put_varint(out, policy.heartbeat_timeout_ms);
            put_varint(out, policy.grace_ms);
            put_varint(out, policy.stalls_max.into());
            put_varint(out, policy.auto_retry_delay_ms);
            put_varint(out, policy.auto_retries_max.into());
            encode_optional(out, policy.dlq_retention_ms);
            put_varint(out, policy.dlq_capacity.into());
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

pub(super) fn encode_optional(out: &mut Vec<u8>, number: Option<u64>) {
    put_varint(out, number.map_or(0, |number| number.saturating_add(1)));
}

/// Decodes a job record.
pub(super) fn decode(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    if kind == RecordKind::JobLog {
        let queue = QueueId(f.varint32("queue")?);
        let seq = Seq(f.varint("sequence number")?);
        let keep = f.varint32("lines to keep")?;
        let line = match f.rest.is_empty() {
            true => None,
            false => Some(JobLogLine {
                at_ms: f.varint("time")?,
                level: f.byte("log level")?,
                text: text(f, "log line")?,
            }),
        };
        return Ok(Record::JobLog { queue, seq, keep, line });
    }
    if kind == RecordKind::PauseJobs {
        return Ok(Record::PauseJobs {
            queue: QueueId(f.varint32("queue")?),
            paused: f.byte("pause flag")? != 0,
        });
    }
    if kind == RecordKind::JobRules {
        let queue = QueueId(f.varint32("queue")?);
        let rate = match f.varint32("rate limit")? {
            0 => None,
            max => Some(JobRate {
                max,
                per_ms: f.varint("rate period")?,
                until_ms: decode_optional(f, "rate limit expiry")?,
            }),
        };
        let concurrency = Some(f.varint32("concurrency")?).filter(|max| *max > 0);
        return Ok(Record::JobRules { queue, rules: JobRules { rate, concurrency } });
    }
    if kind == RecordKind::JobQueuePolicy {
        let queue = QueueId(f.varint32("queue")?);
        let bits = f.byte("policy flags")?;
        let policy = JobQueuePolicy {
            detects_stalls: bits & 1 != 0,
            auto_retry: bits & 2 != 0,
            heartbeat_timeout_ms: f.varint("stall timeout")?,
            grace_ms: f.varint("grace period")?,
            stalls_max: f.varint32("stall limit")?,
            auto_retry_delay_ms: f.varint("retry delay")?,
            auto_retries_max: f.varint32("retry limit")?,
            dlq_retention_ms: decode_optional(f, "DLQ retention")?,
            dlq_capacity: f.varint32("DLQ capacity")?,
        };
        return Ok(Record::JobQueuePolicy { queue, policy });
    }
    if kind == RecordKind::JobLock {
        let queue = QueueId(f.varint32("queue")?);
        let seq = Seq(f.varint("sequence number")?);
        let lock = match f.byte("lock flag")? {
            0 => None,
            _ => Some(JobLock {
                token: Token(f.bytes(16, "token")?.try_into().map_or(0, u128::from_le_bytes)),
                started_ms: f.varint("attempt start time")?,
                renewed_ms: f.varint("lock renewal time")?,
                lock_ms: f.varint("lock duration")?,
            }),
        };
        return Ok(Record::JobLock { queue, seq, lock });
    }
    if kind == RecordKind::JobMinutes {
        let queue = QueueId(f.varint32("queue")?);
        let earlier = [f.varint("completed count")?, f.varint("failed count")?];
        let mut previous = 0_u64;
        let minutes = list(f, "minutes", |f| {
            previous = previous.saturating_add(f.varint("minute")?);
            Ok(JobMinute {
                minute: previous,
                finished: [f.varint32("completed count")?, f.varint32("failed count")?],
            })
        })?;
        return Ok(Record::JobMinutes { queue, earlier, minutes });
    }
    decode_job(f).map(Record::Job)
}

pub(super) fn text(f: &mut Fields<'_>, field: &str) -> Result<Arc<str>, DecodeError> {
    Ok(Arc::from(f.text(field)?))
}

pub(super) fn decode_optional(f: &mut Fields<'_>, field: &str) -> Result<Option<u64>, DecodeError> {
    Ok(f.varint(field)?.checked_sub(1))
}

/// Decodes a length-prefixed list without preallocating, since the count is untrusted.
pub(super) fn list<T>(
    f: &mut Fields<'_>,
    field: &str,
    mut decode_item: impl FnMut(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut items = Vec::new();
    for _ in 0..f.varint(field)? {
        items.push(decode_item(f)?);
    }
    Ok(items)
}

fn decode_job(f: &mut Fields<'_>) -> Result<PackedJob, DecodeError> {
    let location = (QueueId(f.varint32("queue")?), Seq(f.varint("sequence number")?));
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
