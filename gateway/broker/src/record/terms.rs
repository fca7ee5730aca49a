//! How a job is ordered, retried and removed, as bytes: what is usual is not said. Also how the rest of its life says things.
//!
//! ```text
//! terms  said varint, key (text, until, ttl, bits u8: 0 extends, 1 replaces), then what `said` has a bit for, in the order of `take_terms`
//! ```
//! Optional numbers are one more than they are, 0 for none; optional texts stand behind a byte.

use std::sync::Arc;

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::put_text;
use super::job::{maybe, option, text};
use super::schedule::{put_timing, take_timing};
use crate::types::job::{JobBackoff, JobGrowth, JobRepeat, JobTerms, JobUnique};

const GROWTHS: [JobGrowth; 3] = [JobGrowth::Plain, JobGrowth::Fixed, JobGrowth::Exponential];

/// Terms that are not said. They are the format's: they stay as they are, whatever `JobTerms::default` becomes.
const USUAL_ATTEMPTS: u32 = 3;
const USUAL_BACKOFF: JobBackoff = JobBackoff { delay_ms: 1000, growth: JobGrowth::Plain };
const USUAL_STACK_LINES: u32 = 10;

/// What can be said of terms.
const KEY: u64 = 1;
const TIMEOUT: u64 = 1 << 1;
const PRIORITY: u64 = 1 << 2;
const REMOVE_ON_COMPLETE: u64 = 1 << 3;
const REMOVE_ON_FAIL: u64 = 1 << 4;
const MAX_ATTEMPTS: u64 = 1 << 5;
const BACKOFF: u64 = 1 << 6;
const NEWEST_FIRST: u64 = 1 << 7;
const TTL: u64 = 1 << 8;
const STALL: u64 = 1 << 9;
const STACK_LINES: u64 = 1 << 10;
const REPEAT: u64 = 1 << 11;

/// The bits of what is so.
pub(super) fn bits(all: &[(u64, bool)]) -> u64 {
    all.iter().fold(0, |bits, (bit, is_set)| if *is_set { bits | bit } else { bits })
}

pub(super) fn code<T: PartialEq>(all: &[T], one: &T) -> u8 {
    all.iter().position(|each| each == one).unwrap_or(0) as u8
}

pub(super) fn of<T: Copy>(all: &[T], code: u8, what: &str) -> Result<T, DecodeError> {
    all.get(usize::from(code)).copied().ok_or_else(|| DecodeError(format!("{what} {code} is unknown")))
}

pub(super) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

pub(super) fn optional_text(out: &mut Vec<u8>, text: Option<&str>) {
    out.push(u8::from(text.is_some()));
    if let Some(text) = text {
        put_text(out, text);
    }
}

pub(super) fn maybe_text(f: &mut Fields<'_>, what: &str) -> Result<Option<Arc<str>>, DecodeError> {
    Ok(if f.byte(what)? != 0 { Some(text(f, what)?) } else { None })
}

/// Appends how a job is ordered, retried and removed.
pub(super) fn put_terms(out: &mut Vec<u8>, terms: &JobTerms) {
    let said = bits(&[
        (KEY, terms.unique.is_some()),
        (TIMEOUT, terms.timeout_ms.is_some()),
        (PRIORITY, terms.priority != 0),
        (REMOVE_ON_COMPLETE, terms.remove_on_complete),
        (REMOVE_ON_FAIL, terms.remove_on_fail),
        (MAX_ATTEMPTS, terms.max_attempts != USUAL_ATTEMPTS),
        (BACKOFF, terms.backoff != USUAL_BACKOFF),
        (NEWEST_FIRST, terms.newest_first),
        (TTL, terms.ttl_ms.is_some()),
        (STALL, terms.stall_ms.is_some()),
        (STACK_LINES, terms.stack_lines_max != USUAL_STACK_LINES),
        (REPEAT, terms.repeat.is_some()),
    ]);
    put_varint(out, said);
    if let Some(unique) = &terms.unique {
        put_text(out, &unique.key);
        option(out, unique.until_ms);
        option(out, unique.ttl_ms);
        out.push(u8::from(unique.extend) | u8::from(unique.replace) << 1);
    }
    terms.timeout_ms.iter().for_each(|ms| put_varint(out, *ms));
    if said & PRIORITY != 0 {
        put_varint(out, zigzag(terms.priority.into()));
    }
    if said & MAX_ATTEMPTS != 0 {
        put_varint(out, terms.max_attempts.into());
    }
    if said & BACKOFF != 0 {
        put_varint(out, terms.backoff.delay_ms);
        out.push(code(&GROWTHS, &terms.backoff.growth));
    }
    terms.ttl_ms.iter().chain(&terms.stall_ms).for_each(|ms| put_varint(out, *ms));
    if said & STACK_LINES != 0 {
        put_varint(out, terms.stack_lines_max.into());
    }
    if let Some(repeat) = &terms.repeat {
        put_timing(out, &repeat.timing);
        put_varint(out, repeat.count);
        put_varint(out, repeat.offset_ms);
        [repeat.max, repeat.from_ms, repeat.until_ms, repeat.last_ms].iter().for_each(|ms| option(out, *ms));
        optional_text(out, repeat.successor.as_deref());
    }
}

/// A job's key, and whether no other job has taken it.
pub(crate) type Key<'a> = (&'a str, bool);

/// Reads the key, and whether attempts have a time, and no further.
pub(super) fn take_key<'a>(f: &mut Fields<'a>) -> Result<(Option<Key<'a>>, bool), DecodeError> {
    let said = f.number("terms")?;
    let key = match said & KEY != 0 {
        true => Some((f.text("key")?, maybe(f, "until")? != Some(0))),
        false => None,
    };
    Ok((key, said & TIMEOUT != 0))
}

/// What `put_terms` wrote.
pub(super) fn take_terms(f: &mut Fields<'_>) -> Result<JobTerms, DecodeError> {
    let said = f.number("terms")?;
    let has = |bit: u64| said & bit != 0;
    let unique = match has(KEY) {
        true => {
            let (key, until_ms, ttl_ms) = (text(f, "key")?, maybe(f, "until")?, maybe(f, "key ttl")?);
            let bits = f.byte("key bits")?;
            Some(JobUnique { key, until_ms, ttl_ms, extend: bits & 1 != 0, replace: bits & 2 != 0 })
        }
        false => None,
    };
    let timeout_ms = if has(TIMEOUT) { Some(f.number("timeout")?) } else { None };
    let priority = if has(PRIORITY) { unzigzag(f.number("priority")?) } else { 0 };
    let max_attempts = if has(MAX_ATTEMPTS) { f.number32("attempts")? } else { USUAL_ATTEMPTS };
    let backoff = match has(BACKOFF) {
        true => {
            JobBackoff { delay_ms: f.number("backoff")?, growth: of(&GROWTHS, f.byte("growth")?, "growth")? }
        }
        false => USUAL_BACKOFF,
    };
    let ttl_ms = if has(TTL) { Some(f.number("ttl")?) } else { None };
    let stall_ms = if has(STALL) { Some(f.number("stall")?) } else { None };
    let stack_lines_max = if has(STACK_LINES) { f.number32("stack lines")? } else { USUAL_STACK_LINES };
    let repeat = if has(REPEAT) { Some(Box::new(take_repeat(f)?)) } else { None };
    Ok(JobTerms {
        priority: i32::try_from(priority)
            .map_err(|_| DecodeError(format!("priority {priority} is too far")))?,
        newest_first: has(NEWEST_FIRST),
        max_attempts,
        backoff,
        ttl_ms,
        timeout_ms,
        stall_ms,
        remove_on_complete: has(REMOVE_ON_COMPLETE),
        remove_on_fail: has(REMOVE_ON_FAIL),
        stack_lines_max,
        unique,
        repeat,
    })
}

fn take_repeat(f: &mut Fields<'_>) -> Result<JobRepeat, DecodeError> {
    Ok(JobRepeat {
        timing: take_timing(f)?,
        count: f.number("count")?,
        offset_ms: f.number("offset")?,
        max: maybe(f, "max")?,
        from_ms: maybe(f, "from")?,
        until_ms: maybe(f, "until")?,
        last_ms: maybe(f, "last")?,
        successor: maybe_text(f, "successor")?,
    })
}
