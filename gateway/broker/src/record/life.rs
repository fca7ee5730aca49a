//! The life of a job as bytes, the same in the log and in memory. What is usual is not said, and what a job is listed by comes first.
//!
//! ```text
//! life   bits u8 (0 and 1 phase, 2 the client gave the id, 3 it came as a message of another protocol, 4 its log is unchanged),
//!        said varint, created ms, finished, terms, then what `said` has a bit for, in the order of `take_life`
//! ```
//! Times are differences from the creation, zigzag; lists stand behind their length.

use bytes::Bytes;
use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::put_text;
use super::job::{list, maybe, option, text};
use super::terms::{
    Key, bits, code, maybe_text, of, optional_text, put_terms, take_key, take_terms, unzigzag, zigzag,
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

/// Bits of the first byte beside the phase.
const NAMED: u8 = 1 << 2;
const PASSING: u8 = 1 << 3;
const LOG_UNCHANGED: u8 = 1 << 4;

/// What can be said of a job: those that most have have the lowest bits.
const STEPS: u64 = 1;
const FINISHED: u64 = 1 << 1;
const STARTED: u64 = 1 << 2;
const HEARTBEAT: u64 = 1 << 3;
const RESULT: u64 = 1 << 4;
const RUN: u64 = 1 << 5;
const ATTEMPTS: u64 = 1 << 6;
const STALLS: u64 = 1 << 7;
const REVIVALS: u64 = 1 << 8;
const PROGRESS: u64 = 1 << 9;
const STACK: u64 = 1 << 10;
const FAILURES: u64 = 1 << 11;
const LOGS: u64 = 1 << 12;

/// What a job record says about the job's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogLines {
    Empty,
    /// The record contains all lines. Used by imports and by journal format 1.
    Inline,
    /// The job keeps the lines that it has.
    Unchanged,
}

/// What a job is listed by, and whether its attempts have a time.
#[derive(Debug)]
pub(crate) struct Listed<'a> {
    pub(crate) phase: JobPhase,
    pub(crate) created_ms: u64,
    pub(crate) finished_ms: Option<u64>,
    pub(crate) key: Option<Key<'a>>,
    pub(crate) has_timeout: bool,
    pub(crate) log: LogLines,
}

/// Appends everything of a job but its id and where it is.
pub(super) fn put_life(out: &mut Vec<u8>, job: &Job, log: LogLines) {
    let log = if job.logs.is_empty() { LogLines::Empty } else { log };
    let time =
        |out: &mut Vec<u8>, at_ms: u64| put_varint(out, zigzag(at_ms.wrapping_sub(job.created_ms) as i64));
    let has_progress = job.progress.to_bits() != 0 || job.progress_message.is_some();
    let said = bits(&[
        (STEPS, !job.steps.is_empty()),
        (FINISHED, job.finished_ms.is_some()),
        (STARTED, job.started_ms.is_some()),
        (HEARTBEAT, job.heartbeat_ms != job.created_ms),
        (RESULT, job.result.is_some()),
        (RUN, job.run_ms != job.created_ms),
        (ATTEMPTS, job.attempts != 0),
        (STALLS, job.stalls != 0),
        (REVIVALS, job.revivals != 0 || job.revived_ms.is_some()),
        (PROGRESS, has_progress),
        (STACK, job.stack.is_some()),
        (FAILURES, !job.failures.is_empty()),
        (LOGS, log == LogLines::Inline),
    ]);
    let first = code(&PHASES, &job.phase) | if log == LogLines::Unchanged { LOG_UNCHANGED } else { 0 };
    out.push(first | if job.is_named { NAMED } else { 0 } | if job.is_passing { PASSING } else { 0 });
    put_varint(out, said);
    put_varint(out, job.created_ms);
    job.finished_ms.iter().for_each(|at_ms| time(out, *at_ms));
    put_terms(out, &job.terms);
    job.started_ms.iter().for_each(|at_ms| time(out, *at_ms));
    if said & HEARTBEAT != 0 {
        time(out, job.heartbeat_ms);
    }
    if let Some(result) = &job.result {
        put_varint(out, result.len() as u64);
        out.extend_from_slice(result);
    }
    if said & RUN != 0 {
        time(out, job.run_ms);
    }
    if said & ATTEMPTS != 0 {
        put_varint(out, job.attempts.into());
    }
    if said & STALLS != 0 {
        put_varint(out, job.stalls.into());
    }
    if said & REVIVALS != 0 {
        put_varint(out, job.revivals.into());
        option(out, job.revived_ms);
    }
    if has_progress {
        out.extend_from_slice(&job.progress.to_bits().to_le_bytes());
        optional_text(out, job.progress_message.as_deref());
    }
    if let Some(lines) = &job.stack {
        put_varint(out, lines.len() as u64);
        lines.iter().for_each(|line| put_text(out, line));
    }
    if said & STEPS != 0 {
        put_varint(out, job.steps.len() as u64);
        for step in &job.steps {
            let (has_error, has_attempt) = (u8::from(step.error.is_some()), u8::from(step.attempt.is_some()));
            out.push(code(&STATES, &step.state) | has_error << 3 | has_attempt << 4);
            time(out, step.at_ms);
            step.error.iter().for_each(|error| put_text(out, error));
            step.attempt.iter().for_each(|attempt| put_varint(out, (*attempt).into()));
        }
    }
    if said & FAILURES != 0 {
        put_varint(out, job.failures.len() as u64);
        for failure in &job.failures {
            put_varint(out, failure.attempt.into());
            time(out, failure.started_ms);
            time(out, failure.failed_ms);
            out.push(code(&REASONS, &failure.reason));
            optional_text(out, failure.error.as_deref());
        }
    }
    if said & LOGS != 0 {
        put_varint(out, job.logs.len() as u64);
        for line in &job.logs {
            time(out, line.at_ms);
            out.push(line.level);
            put_text(out, &line.text);
        }
    }
}

/// What a reader of a life has come by so far.
struct Begun {
    first: u8,
    said: u64,
    phase: JobPhase,
    created_ms: u64,
    finished_ms: Option<u64>,
}

fn take_time(f: &mut Fields<'_>, created_ms: u64, what: &str) -> Result<u64, DecodeError> {
    Ok(created_ms.wrapping_add_signed(unzigzag(f.number(what)?)))
}

fn begin(f: &mut Fields<'_>) -> Result<Begun, DecodeError> {
    let first = f.byte("bits")?;
    let (said, created_ms) = (f.number("said")?, f.number("created")?);
    let phase = of(&PHASES, first & 3, "phase")?;
    let finished_ms = if said & FINISHED != 0 { Some(take_time(f, created_ms, "finished")?) } else { None };
    Ok(Begun { first, said, phase, created_ms, finished_ms })
}

/// Reads what a job is listed by, and no further.
pub(super) fn take_listed<'a>(f: &mut Fields<'a>) -> Result<Listed<'a>, DecodeError> {
    let Begun { first, said, phase, created_ms, finished_ms } = begin(f)?;
    let (key, has_timeout) = take_key(f)?;
    let log = match (said & LOGS != 0, first & LOG_UNCHANGED != 0) {
        (true, _) => LogLines::Inline,
        (false, true) => LogLines::Unchanged,
        (false, false) => LogLines::Empty,
    };
    Ok(Listed { phase, created_ms, finished_ms, key, has_timeout, log })
}

/// Reads a job's priority without decoding its history.
pub(super) fn take_priority(f: &mut Fields<'_>) -> Result<i32, DecodeError> {
    begin(f)?;
    Ok(take_terms(f)?.priority)
}

/// What `put_life` wrote.
pub(super) fn take_life(f: &mut Fields<'_>, id: JobId, queue: Name) -> Result<Job, DecodeError> {
    let Begun { first, said, phase, created_ms, finished_ms } = begin(f)?;
    let terms = take_terms(f)?;
    let has = |bit: u64| said & bit != 0;
    let time = |f: &mut Fields<'_>, what| take_time(f, created_ms, what);
    let started_ms = if has(STARTED) { Some(time(f, "started")?) } else { None };
    let heartbeat_ms = if has(HEARTBEAT) { time(f, "heartbeat")? } else { created_ms };
    let result = match has(RESULT) {
        true => {
            let length = usize::try_from(f.number("result")?).unwrap_or(usize::MAX);
            Some(Bytes::copy_from_slice(f.bytes(length, "result")?))
        }
        false => None,
    };
    let run_ms = if has(RUN) { time(f, "run")? } else { created_ms };
    let attempts = if has(ATTEMPTS) { f.number32("attempts")? } else { 0 };
    let stalls = if has(STALLS) { f.number32("stalls")? } else { 0 };
    let (revivals, revived_ms) =
        if has(REVIVALS) { (f.number32("revivals")?, maybe(f, "revived")?) } else { (0, None) };
    let (progress, progress_message) = match has(PROGRESS) {
        true => (take_float(f, "progress")?, maybe_text(f, "progress message")?),
        false => (0.0, None),
    };
    let stack = if has(STACK) { Some(list(f, "stack", |f| text(f, "line"))?) } else { None };
    let steps = match has(STEPS) {
        true => list(f, "steps", |f| take_step(f, created_ms))?,
        false => Vec::new(),
    };
    let failures = match has(FAILURES) {
        true => list(f, "failures", |f| take_failure(f, created_ms))?,
        false => Vec::new(),
    };
    let line = |f: &mut Fields<'_>| {
        Ok(JobLogLine { at_ms: time(f, "at")?, level: f.byte("level")?, text: text(f, "line")? })
    };
    let logs = if has(LOGS) { list(f, "logs", line)? } else { Vec::new() };
    Ok(Job {
        id,
        queue,
        phase,
        is_named: first & NAMED != 0,
        is_passing: first & PASSING != 0,
        terms,
        created_ms,
        run_ms,
        started_ms,
        finished_ms,
        attempts,
        stalls,
        revivals,
        revived_ms,
        heartbeat_ms,
        progress,
        progress_message,
        stack,
        result,
        steps,
        failures,
        logs,
    })
}

fn take_float(f: &mut Fields<'_>, what: &str) -> Result<f64, DecodeError> {
    Ok(f.bytes(8, what)?.try_into().map_or(0.0, |bytes| f64::from_bits(u64::from_le_bytes(bytes))))
}

fn take_step(f: &mut Fields<'_>, created_ms: u64) -> Result<JobStep, DecodeError> {
    let first = f.byte("state")?;
    let (state, at_ms) = (of(&STATES, first & 7, "state")?, take_time(f, created_ms, "at")?);
    let error = if first & 1 << 3 != 0 { Some(text(f, "error")?) } else { None };
    let attempt = if first & 1 << 4 != 0 { Some(f.number32("attempt")?) } else { None };
    Ok(JobStep { state, at_ms, error, attempt })
}

fn take_failure(f: &mut Fields<'_>, created_ms: u64) -> Result<JobFailure, DecodeError> {
    Ok(JobFailure {
        attempt: f.number32("attempt")?,
        started_ms: take_time(f, created_ms, "started")?,
        failed_ms: take_time(f, created_ms, "failed")?,
        reason: of(&REASONS, f.byte("reason")?, "reason")?,
        error: maybe_text(f, "error")?,
    })
}
