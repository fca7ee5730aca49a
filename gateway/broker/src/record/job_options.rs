//! The encoding of job options, and field helpers shared with job state. Default values are omitted.
//!
//! ```text
//! options  presence mask varint, [deduplication key, expiry, TTL, flags u8 (bit 0 extend, 1 replace)],
//!          the other present fields in the order of `decode_options`
//! ```
//! Optional numbers are stored plus one, with 0 for `None`. Optional strings follow a presence byte.

use std::sync::Arc;

use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use super::job::{decode_optional, encode_optional, text};
use super::schedule::{decode_timing, encode_timing};
use crate::types::job::{BackoffStrategy, JobBackoff, JobOptions, JobRepeat, JobUnique};

const STRATEGIES: [BackoffStrategy; 3] =
    [BackoffStrategy::Plain, BackoffStrategy::Fixed, BackoffStrategy::Exponential];

/// The values of omitted options. They belong to the format and must not follow `JobOptions::default`.
const DEFAULT_ATTEMPTS: u32 = 3;
const DEFAULT_BACKOFF: JobBackoff = JobBackoff { delay_ms: 1000, growth: BackoffStrategy::Plain };
const DEFAULT_STACK_LINES: u32 = 10;

/// Presence bits.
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

/// Combines the bits whose condition is true.
pub(super) fn bits(table: &[(u64, bool)]) -> u64 {
    table.iter().fold(0, |bits, (bit, is_set)| if *is_set { bits | bit } else { bits })
}

/// Returns the stored code of `value`, which is its index in `table`.
pub(super) fn code<T: PartialEq>(table: &[T], value: &T) -> u8 {
    table.iter().position(|entry| entry == value).unwrap_or(0) as u8
}

pub(super) fn from_code<T: Copy>(table: &[T], code: u8, field: &str) -> Result<T, DecodeError> {
    table.get(usize::from(code)).copied().ok_or_else(|| DecodeError(format!("unknown {field} {code}")))
}

pub(super) fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub(super) fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

pub(super) fn encode_optional_text(out: &mut Vec<u8>, text: Option<&str>) {
    out.push(u8::from(text.is_some()));
    if let Some(text) = text {
        encode_text(out, text);
    }
}

pub(super) fn decode_optional_text(f: &mut Fields<'_>, field: &str) -> Result<Option<Arc<str>>, DecodeError> {
    Ok(if f.byte(field)? != 0 { Some(text(f, field)?) } else { None })
}

/// Encodes a job's options.
pub(super) fn encode_options(out: &mut Vec<u8>, options: &JobOptions) {
    let mask = bits(&[
        (KEY, options.unique.is_some()),
        (TIMEOUT, options.timeout_ms.is_some()),
        (PRIORITY, options.priority != 0),
        (REMOVE_ON_COMPLETE, options.remove_on_complete),
        (REMOVE_ON_FAIL, options.remove_on_fail),
        (MAX_ATTEMPTS, options.max_attempts != DEFAULT_ATTEMPTS),
        (BACKOFF, options.backoff != DEFAULT_BACKOFF),
        (NEWEST_FIRST, options.newest_first),
        (TTL, options.ttl_ms.is_some()),
        (STALL, options.stall_ms.is_some()),
        (STACK_LINES, options.stack_lines_max != DEFAULT_STACK_LINES),
        (REPEAT, options.repeat.is_some()),
    ]);
    put_varint(out, mask);
    if let Some(unique) = &options.unique {
        encode_text(out, &unique.key);
        encode_optional(out, unique.until_ms);
        encode_optional(out, unique.ttl_ms);
        out.push(u8::from(unique.extend) | u8::from(unique.replace) << 1);
    }
    options.timeout_ms.iter().for_each(|ms| put_varint(out, *ms));
    if mask & PRIORITY != 0 {
        put_varint(out, zigzag(options.priority.into()));
    }
    if mask & MAX_ATTEMPTS != 0 {
        put_varint(out, options.max_attempts.into());
    }
    if mask & BACKOFF != 0 {
        put_varint(out, options.backoff.delay_ms);
        out.push(code(&STRATEGIES, &options.backoff.growth));
    }
    options.ttl_ms.iter().chain(&options.stall_ms).for_each(|ms| put_varint(out, *ms));
    if mask & STACK_LINES != 0 {
        put_varint(out, options.stack_lines_max.into());
    }
    if let Some(repeat) = &options.repeat {
        encode_timing(out, &repeat.timing);
        put_varint(out, repeat.count);
        put_varint(out, repeat.offset_ms);
        [repeat.max, repeat.from_ms, repeat.until_ms, repeat.last_ms]
            .iter()
            .for_each(|ms| encode_optional(out, *ms));
        encode_optional_text(out, repeat.successor.as_deref());
    }
}

/// A deduplication key, and whether the job still holds it.
pub(crate) type Key<'a> = (&'a str, bool);

/// Decodes only the deduplication key and whether a timeout is set.
pub(super) fn decode_key<'a>(f: &mut Fields<'a>) -> Result<(Option<Key<'a>>, bool), DecodeError> {
    let mask = f.varint("options mask")?;
    let key = match mask & KEY != 0 {
        true => Some((f.text("deduplication key")?, decode_optional(f, "deduplication expiry")? != Some(0))),
        false => None,
    };
    Ok((key, mask & TIMEOUT != 0))
}

/// Decodes a job's options.
pub(super) fn decode_options(f: &mut Fields<'_>) -> Result<JobOptions, DecodeError> {
    let mask = f.varint("options mask")?;
    let has = |bit: u64| mask & bit != 0;
    let unique = match has(KEY) {
        true => {
            let key = text(f, "deduplication key")?;
            let until_ms = decode_optional(f, "deduplication expiry")?;
            let ttl_ms = decode_optional(f, "deduplication TTL")?;
            let bits = f.byte("deduplication flags")?;
            Some(JobUnique { key, until_ms, ttl_ms, extend: bits & 1 != 0, replace: bits & 2 != 0 })
        }
        false => None,
    };
    let timeout_ms = if has(TIMEOUT) { Some(f.varint("timeout")?) } else { None };
    let priority = if has(PRIORITY) { unzigzag(f.varint("priority")?) } else { 0 };
    let max_attempts = if has(MAX_ATTEMPTS) { f.varint32("attempt limit")? } else { DEFAULT_ATTEMPTS };
    let backoff = match has(BACKOFF) {
        true => JobBackoff {
            delay_ms: f.varint("backoff delay")?,
            growth: from_code(&STRATEGIES, f.byte("backoff strategy")?, "backoff strategy")?,
        },
        false => DEFAULT_BACKOFF,
    };
    let ttl_ms = if has(TTL) { Some(f.varint("ttl")?) } else { None };
    let stall_ms = if has(STALL) { Some(f.varint("stall timeout")?) } else { None };
    let stack_lines_max = if has(STACK_LINES) { f.varint32("stack lines")? } else { DEFAULT_STACK_LINES };
    let repeat = if has(REPEAT) { Some(Box::new(decode_repeat(f)?)) } else { None };
    Ok(JobOptions {
        priority: i32::try_from(priority)
            .map_err(|_| DecodeError(format!("priority {priority} is out of range")))?,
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

fn decode_repeat(f: &mut Fields<'_>) -> Result<JobRepeat, DecodeError> {
    Ok(JobRepeat {
        timing: decode_timing(f)?,
        count: f.varint("repeat count")?,
        offset_ms: f.varint("repeat offset")?,
        max: decode_optional(f, "repeat limit")?,
        from_ms: decode_optional(f, "repeat start time")?,
        until_ms: decode_optional(f, "repeat end time")?,
        last_ms: decode_optional(f, "last run time")?,
        successor: decode_optional_text(f, "successor")?,
    })
}
