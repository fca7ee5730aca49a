//! Records of jobs.
//!
//! ```text
//! JOB    place (queue, seq), vhost, queue name, the job as `packed.rs` draws it
//! LOG    queue, seq, lines to keep, then optionally: time ms, level u8, text
//! PAUSE  queue, paused u8
//! RULES  queue, rate (0: none, else max), when there is one: ms, until + 1 or 0; concurrency (0: none)
//! CARE   queue, bits u8 (0 watches silence, 1 revives), silence, grace, stalls, revive ms, revivals, dead ms + 1 or 0, dead max
//! LOCK   queue, seq, locked u8, when locked: token (16 bytes), began ms, renewed ms, lock ms
//! MINUTES  queue, completed and dead ones of earlier minutes, count, each: minutes since the one before (the first: since 1970), completed, dead
//! ```
//! Every change rewrites the whole job except its log. Optional numbers are one more than
//! they are, 0 for none; lists stand behind their length.

use std::sync::Arc;

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::put_text;
use super::packed::{JobHome, PackedJob, unpack_job};
use super::{Record, RecordKind};
use crate::types::ids::{QueueId, Seq, Token};
use crate::types::job::{JobCare, JobLock, JobLogLine, JobMinute, JobRate, JobRules};

/// Appends the content of a job's record; false when it is another one.
pub(super) fn put(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::Job(job) => {
            put_varint(out, job.place.0.0.into());
            put_varint(out, job.place.1.0);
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
                option(out, rate.until_ms);
            }
            put_varint(out, rules.concurrency.map_or(0, u64::from));
        }
        Record::JobCare { queue, care } => {
            put_varint(out, queue.0.into());
            out.push(u8::from(care.watches_silence) | u8::from(care.revives) << 1);
            put_varint(out, care.silence_ms);
            put_varint(out, care.grace_ms);
            put_varint(out, care.stalls_max.into());
            put_varint(out, care.revive_ms);
            put_varint(out, care.revivals_max.into());
            option(out, care.dead_ms);
            put_varint(out, care.dead_max.into());
        }
        Record::JobLock { queue, seq, lock } => {
            put_varint(out, queue.0.into());
            put_varint(out, seq.0);
            out.push(u8::from(lock.is_some()));
            if let Some(lock) = lock {
                out.extend_from_slice(&lock.token.0.to_le_bytes());
                put_varint(out, lock.began_ms);
                put_varint(out, lock.heard_ms);
                put_varint(out, lock.lock_ms);
            }
        }
        Record::JobMinutes { queue, earlier, minutes } => {
            put_varint(out, queue.0.into());
            earlier.iter().for_each(|count| put_varint(out, *count));
            put_varint(out, minutes.len() as u64);
            let mut before = 0;
            for minute in minutes {
                put_varint(out, minute.minute.saturating_sub(before));
                minute.ended.iter().for_each(|count| put_varint(out, (*count).into()));
                before = minute.minute;
            }
        }
        _ => return false,
    }
    true
}

pub(super) fn option(out: &mut Vec<u8>, number: Option<u64>) {
    put_varint(out, number.map_or(0, |number| number.saturating_add(1)));
}

/// Reads the content of a job's record.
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
            max => Some(JobRate { max, per_ms: f.number("per")?, until_ms: maybe(f, "until")? }),
        };
        let concurrency = Some(f.number32("concurrency")?).filter(|max| *max > 0);
        return Ok(Record::JobRules { queue, rules: JobRules { rate, concurrency } });
    }
    if kind == RecordKind::JobCare {
        let queue = QueueId(f.number32("queue")?);
        let bits = f.byte("bits")?;
        let care = JobCare {
            watches_silence: bits & 1 != 0,
            revives: bits & 2 != 0,
            silence_ms: f.number("silence")?,
            grace_ms: f.number("grace")?,
            stalls_max: f.number32("stalls")?,
            revive_ms: f.number("revive")?,
            revivals_max: f.number32("revivals")?,
            dead_ms: maybe(f, "dead")?,
            dead_max: f.number32("dead max")?,
        };
        return Ok(Record::JobCare { queue, care });
    }
    if kind == RecordKind::JobLock {
        let (queue, seq) = (QueueId(f.number32("queue")?), Seq(f.number("seq")?));
        let lock = match f.byte("locked")? {
            0 => None,
            _ => Some(JobLock {
                token: Token(f.bytes(16, "token")?.try_into().map_or(0, u128::from_le_bytes)),
                began_ms: f.number("began")?,
                heard_ms: f.number("renewed")?,
                lock_ms: f.number("lock")?,
            }),
        };
        return Ok(Record::JobLock { queue, seq, lock });
    }
    if kind == RecordKind::JobMinutes {
        let queue = QueueId(f.number32("queue")?);
        let earlier = [f.number("completed")?, f.number("dead")?];
        let mut before = 0_u64;
        let minutes = list(f, "minutes", |f| {
            before = before.saturating_add(f.number("minute")?);
            Ok(JobMinute { minute: before, ended: [f.number32("completed")?, f.number32("dead")?] })
        })?;
        return Ok(Record::JobMinutes { queue, earlier, minutes });
    }
    take_job(f).map(Record::Job)
}

pub(super) fn text(f: &mut Fields<'_>, what: &str) -> Result<Arc<str>, DecodeError> {
    Ok(Arc::from(f.text(what)?))
}

pub(super) fn maybe(f: &mut Fields<'_>, what: &str) -> Result<Option<u64>, DecodeError> {
    Ok(f.number(what)?.checked_sub(1))
}

/// A list: at most as many as there are bytes.
pub(super) fn list<T>(
    f: &mut Fields<'_>,
    what: &str,
    mut one: impl FnMut(&mut Fields<'_>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut all = Vec::new();
    for _ in 0..f.number(what)? {
        all.push(one(f)?);
    }
    Ok(all)
}

fn take_job(f: &mut Fields<'_>) -> Result<PackedJob, DecodeError> {
    let place = (QueueId(f.number32("place")?), Seq(f.number("seq")?));
    let home = JobHome { vhost: f.name("vhost")?, queue: f.name("queue name")? };
    let job = PackedJob { home, place, bytes: std::mem::take(&mut f.rest).to_vec() };
    // whoever reads it later relies on that
    unpack_job(&job.bytes, place, |_| Some(&job.home))?;
    Ok(job)
}
