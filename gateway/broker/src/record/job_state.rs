//! The encoding of job state, shared by the log and the in-memory index.
//!
//! Default values are omitted, and indexed fields come first.
//!
//! ```text
//! state  flags u8 (0-1 phase, 2 client-supplied id, 3 published as a plain message, 4 log unchanged),
//!        presence mask varint, created ms, [finished], options, the other present fields
//! ```
//! Times are zigzag deltas from the creation time, and lists are length-prefixed. `decode_job_state` defines
//! the field order.
//!
//! Bits 32 to 63 of the presence mask hold the job's maximum backoff plus one, or 0 if it has none. Release
//! 0.1.1 ignores these bits, whereas it could not skip a new field.

use bytes::Bytes;
use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use super::job::{decode_optional, encode_optional, list, text};
use super::job_options::{
    Key, bits, code, decode_key, decode_optional_text, decode_options, encode_optional_text, encode_options,
    from_code, unzigzag, zigzag,
};
use crate::types::job::{Job, JobFailure, JobId, JobLogLine, JobPhase, JobReason, JobState, JobStep};
use crate::types::name::Name;

const PHASES: [JobPhase; 4] = [JobPhase::Queued, JobPhase::Completed, JobPhase::Failed, JobPhase::Dependent];
const STATES: [JobState; 7] = [
    JobState::Waiting,
    JobState::Prioritized,
    JobState::Delayed,
    JobState::Active,
    JobState::Completed,
    JobState::Failed,
    JobState::Dependent,
];
const REASONS: [JobReason; 5] =
    [JobReason::Explicit, JobReason::Attempts, JobReason::Timeout, JobReason::Stalled, JobReason::Discarded];

/// Flags in the first byte, above the two phase bits.
const CLIENT_ID: u8 = 1 << 2;
const FROM_MESSAGE: u8 = 1 << 3;
const LOG_UNCHANGED: u8 = 1 << 4;

/// Presence bits. Common fields have the lowest bits, to keep the varint short.
const STEPS: u64 = 1;
const FINISHED: u64 = 1 << 1;
const STARTED: u64 = 1 << 2;
const HEARTBEAT: u64 = 1 << 3;
const RESULT: u64 = 1 << 4;
const RUN: u64 = 1 << 5;
const ATTEMPTS: u64 = 1 << 6;
const STALLS: u64 = 1 << 7;
const DLQ_RETRIES: u64 = 1 << 8;
const PROGRESS: u64 = 1 << 9;
const STACK: u64 = 1 << 10;
const FAILURES: u64 = 1 << 11;
const LOGS: u64 = 1 << 12;
/// The position of the maximum backoff in the presence mask.
const MAX_BACKOFF_SHIFT: u32 = 32;

/// How a job record represents the job's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogLines {
    Empty,
    /// The record contains all lines. Used by imports and by journal format 1.
    Inline,
    /// The record has no lines, and the job keeps its existing log.
    Unchanged,
}

/// The fields needed to index a job, which can be decoded without the rest.
#[derive(Debug)]
pub(crate) struct IndexFields<'a> {
    pub(crate) phase: JobPhase,
    pub(crate) created_ms: u64,
    pub(crate) finished_ms: Option<u64>,
    pub(crate) key: Option<Key<'a>>,
    pub(crate) has_timeout: bool,
    pub(crate) is_from_message: bool,
    pub(crate) log: LogLines,
}

/// Encodes everything about a job except its id and location.
pub(super) fn encode_job_state(out: &mut Vec<u8>, job: &Job, max_backoff_ms: Option<u32>, log: LogLines) {
    let log = if job.logs.is_empty() { LogLines::Empty } else { log };
    let time =
        |out: &mut Vec<u8>, at_ms: u64| put_varint(out, zigzag(at_ms.wrapping_sub(job.created_ms) as i64));
    let has_progress = job.progress.to_bits() != 0 || job.progress_message.is_some();
    let mask = bits(&[
        (STEPS, !job.steps.is_empty()),
        (FINISHED, job.finished_ms.is_some()),
        (STARTED, job.started_ms.is_some()),
        (HEARTBEAT, job.heartbeat_ms != job.created_ms),
        (RESULT, job.result.is_some()),
        (RUN, job.run_ms != job.created_ms),
        (ATTEMPTS, job.attempts != 0),
        (STALLS, job.stalls != 0),
        (DLQ_RETRIES, job.auto_retries != 0 || job.auto_retried_ms.is_some()),
        (PROGRESS, has_progress),
        (STACK, job.stack.is_some()),
        (FAILURES, !job.failures.is_empty()),
        (LOGS, log == LogLines::Inline),
    ]);
    let flags = code(&PHASES, &job.phase) | if log == LogLines::Unchanged { LOG_UNCHANGED } else { 0 };
    out.push(
        flags
            | if job.is_named { CLIENT_ID } else { 0 }
            | if job.is_plain_message { FROM_MESSAGE } else { 0 },
    );
    let max_backoff = max_backoff_ms.map_or(0, |ms| ms.saturating_add(1));
    put_varint(out, mask | u64::from(max_backoff) << MAX_BACKOFF_SHIFT);
    put_varint(out, job.created_ms);
    job.finished_ms.iter().for_each(|at_ms| time(out, *at_ms));
    encode_options(out, &job.options);
    job.started_ms.iter().for_each(|at_ms| time(out, *at_ms));
    if mask & HEARTBEAT != 0 {
        time(out, job.heartbeat_ms);
    }
    if let Some(result) = &job.result {
        put_varint(out, result.len() as u64);
        out.extend_from_slice(result);
    }
    if mask & RUN != 0 {
        time(out, job.run_ms);
    }
    if mask & ATTEMPTS != 0 {
        put_varint(out, job.attempts.into());
    }
    if mask & STALLS != 0 {
        put_varint(out, job.stalls.into());
    }
    if mask & DLQ_RETRIES != 0 {
        put_varint(out, job.auto_retries.into());
        encode_optional(out, job.auto_retried_ms);
    }
    if has_progress {
        out.extend_from_slice(&job.progress.to_bits().to_le_bytes());
        encode_optional_text(out, job.progress_message.as_deref());
    }
    if let Some(lines) = &job.stack {
        put_varint(out, lines.len() as u64);
        lines.iter().for_each(|line| encode_text(out, line));
    }
    if mask & STEPS != 0 {
        put_varint(out, job.steps.len() as u64);
        for step in &job.steps {
            let has_error = u8::from(step.error.is_some());
            let has_attempt = u8::from(step.attempt.is_some());
            out.push(code(&STATES, &step.state) | has_error << 3 | has_attempt << 4);
            time(out, step.at_ms);
            step.error.iter().for_each(|error| encode_text(out, error));
            step.attempt.iter().for_each(|attempt| put_varint(out, (*attempt).into()));
        }
    }
    if mask & FAILURES != 0 {
        put_varint(out, job.failures.len() as u64);
        for failure in &job.failures {
            put_varint(out, failure.attempt.into());
            time(out, failure.started_ms);
            time(out, failure.failed_ms);
            out.push(code(&REASONS, &failure.reason));
            encode_optional_text(out, failure.error.as_deref());
        }
    }
    if mask & LOGS != 0 {
        put_varint(out, job.logs.len() as u64);
        for line in &job.logs {
            time(out, line.at_ms);
            out.push(line.level);
            encode_text(out, &line.text);
        }
    }
}

/// The fixed fields at the start of an encoded job.
struct Header {
    flags: u8,
    mask: u64,
    phase: JobPhase,
    created_ms: u64,
    finished_ms: Option<u64>,
}

fn decode_time(f: &mut Fields<'_>, created_ms: u64, field: &str) -> Result<u64, DecodeError> {
    Ok(created_ms.wrapping_add_signed(unzigzag(f.varint(field)?)))
}

fn decode_header(f: &mut Fields<'_>) -> Result<Header, DecodeError> {
    let flags = f.byte("job flags")?;
    let mask = f.varint("presence mask")?;
    let created_ms = f.varint("creation time")?;
    let phase = from_code(&PHASES, flags & 3, "phase")?;
    let finished_ms =
        if mask & FINISHED != 0 { Some(decode_time(f, created_ms, "finish time")?) } else { None };
    Ok(Header { flags, mask, phase, created_ms, finished_ms })
}

/// Decodes only the indexed fields.
pub(super) fn decode_index_fields<'a>(f: &mut Fields<'a>) -> Result<IndexFields<'a>, DecodeError> {
    let Header { flags, mask, phase, created_ms, finished_ms } = decode_header(f)?;
    let (key, has_timeout) = decode_key(f)?;
    let log = match (mask & LOGS != 0, flags & LOG_UNCHANGED != 0) {
        (true, _) => LogLines::Inline,
        (false, true) => LogLines::Unchanged,
        (false, false) => LogLines::Empty,
    };
    Ok(IndexFields {
        phase,
        created_ms,
        finished_ms,
        key,
        has_timeout,
        is_from_message: flags & FROM_MESSAGE != 0,
        log,
    })
}

/// Reads a job's priority without decoding its history.
pub(super) fn decode_priority(f: &mut Fields<'_>) -> Result<i32, DecodeError> {
    decode_header(f)?;
    Ok(decode_options(f)?.priority)
}

/// Decodes a whole job and its maximum backoff.
pub(super) fn decode_job_state(
    f: &mut Fields<'_>,
    id: JobId,
    queue: Name,
) -> Result<(Job, Option<u32>), DecodeError> {
    let Header { flags, mask, phase, created_ms, finished_ms } = decode_header(f)?;
    let options = decode_options(f)?;
    let has = |bit: u64| mask & bit != 0;
    let time = |f: &mut Fields<'_>, field| decode_time(f, created_ms, field);
    let started_ms = if has(STARTED) { Some(time(f, "start time")?) } else { None };
    let heartbeat_ms = if has(HEARTBEAT) { time(f, "heartbeat time")? } else { created_ms };
    let result = match has(RESULT) {
        true => {
            let length = usize::try_from(f.varint("result")?).unwrap_or(usize::MAX);
            Some(Bytes::copy_from_slice(f.bytes(length, "result")?))
        }
        false => None,
    };
    let run_ms = if has(RUN) { time(f, "due time")? } else { created_ms };
    let attempts = if has(ATTEMPTS) { f.varint32("attempts")? } else { 0 };
    let stalls = if has(STALLS) { f.varint32("stall count")? } else { 0 };
    let (auto_retries, auto_retried_ms) = if has(DLQ_RETRIES) {
        (f.varint32("DLQ retry count")?, decode_optional(f, "last DLQ retry time")?)
    } else {
        (0, None)
    };
    let (progress, progress_message) = match has(PROGRESS) {
        true => (decode_float(f, "progress")?, decode_optional_text(f, "progress message")?),
        false => (0.0, None),
    };
    let stack = if has(STACK) { Some(list(f, "stack", |f| text(f, "line"))?) } else { None };
    let steps = match has(STEPS) {
        true => list(f, "timeline", |f| decode_step(f, created_ms))?,
        false => Vec::new(),
    };
    let failures = match has(FAILURES) {
        true => list(f, "failures", |f| decode_failure(f, created_ms))?,
        false => Vec::new(),
    };
    let line = |f: &mut Fields<'_>| {
        Ok(JobLogLine { at_ms: time(f, "timestamp")?, level: f.byte("level")?, text: text(f, "line")? })
    };
    let logs = if has(LOGS) { list(f, "logs", line)? } else { Vec::new() };
    let job = Job {
        id,
        queue,
        phase,
        is_named: flags & CLIENT_ID != 0,
        is_plain_message: flags & FROM_MESSAGE != 0,
        options,
        created_ms,
        run_ms,
        started_ms,
        finished_ms,
        attempts,
        stalls,
        auto_retries,
        auto_retried_ms,
        heartbeat_ms,
        progress,
        progress_message,
        stack,
        result,
        steps,
        failures,
        logs,
    };
    Ok((job, ((mask >> MAX_BACKOFF_SHIFT) as u32).checked_sub(1)))
}

fn decode_float(f: &mut Fields<'_>, field: &str) -> Result<f64, DecodeError> {
    Ok(f.bytes(8, field)?.try_into().map_or(0.0, |bytes| f64::from_bits(u64::from_le_bytes(bytes))))
}

fn decode_step(f: &mut Fields<'_>, created_ms: u64) -> Result<JobStep, DecodeError> {
    let flags = f.byte("state")?;
    let state = from_code(&STATES, flags & 7, "state")?;
    let at_ms = decode_time(f, created_ms, "timestamp")?;
    let error = if flags & 1 << 3 != 0 { Some(text(f, "error")?) } else { None };
    let attempt = if flags & 1 << 4 != 0 { Some(f.varint32("attempt")?) } else { None };
    Ok(JobStep { state, at_ms, error, attempt })
}

fn decode_failure(f: &mut Fields<'_>, created_ms: u64) -> Result<JobFailure, DecodeError> {
    Ok(JobFailure {
        attempt: f.varint32("attempt")?,
        started_ms: decode_time(f, created_ms, "start time")?,
        failed_ms: decode_time(f, created_ms, "failure time")?,
        reason: from_code(&REASONS, f.byte("reason")?, "reason")?,
        error: decode_optional_text(f, "error")?,
    })
}
