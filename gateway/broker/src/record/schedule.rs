//! Records of schedules.
//!
//! ```text
//! SCHEDULE  vhost, name, number, next ms, runs, queue name, delay ms, bits u8 (0 skips missed, 1 needs a worker), runs max + 1 or 0, timing u8 (0 every: ms; 1 pattern: text; 2 pattern with zone: text, zone; 3, 4: as 1, 2), terms as a job's, frame length, frame
//! RAN       vhost, name, next ms, runs
//! GONE      vhost, name
//! ```

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::put_text;
use super::job::{maybe, option, text};
use super::terms::{put_terms, take_terms};
use super::{Record, RecordKind};
use crate::schedule::{NewSchedule, Schedule, Timing, legacy};

const EVERY: u8 = 0;
const PATTERN: u8 = 1;
const PATTERN_IN_ZONE: u8 = 2;
/// Format 2: patterns whose day fields would combine differently under format 1 (see `schedule::legacy`).
const EITHER_DAY: u8 = 3;
const EITHER_DAY_IN_ZONE: u8 = 4;

/// Appends the content of a schedule's record; false when it is another one.
pub(super) fn put(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::Schedule { vhost, schedule } => put_schedule(out, vhost, schedule),
        Record::ScheduleRan { key: (vhost, name), next_ms, runs } => {
            put_text(out, vhost);
            put_text(out, name);
            put_varint(out, *next_ms);
            put_varint(out, *runs);
        }
        Record::ScheduleGone { key: (vhost, name) } => {
            put_text(out, vhost);
            put_text(out, name);
        }
        _ => return false,
    }
    true
}

/// Appends when something is.
pub(super) fn put_timing(out: &mut Vec<u8>, timing: &Timing) {
    match timing {
        Timing::Every(ms) => {
            out.push(EVERY);
            put_varint(out, *ms);
        }
        Timing::Pattern { text, zone } => {
            let (text, [plain, in_zone]) = match legacy::unmark(text) {
                None if legacy::is_affected(text) => (&**text, [EITHER_DAY, EITHER_DAY_IN_ZONE]),
                unmarked => (unmarked.unwrap_or(text), [PATTERN, PATTERN_IN_ZONE]),
            };
            out.push(if zone.is_some() { in_zone } else { plain });
            put_text(out, text);
            if let Some(zone) = zone {
                put_text(out, zone);
            }
        }
    }
}

/// What `put_timing` wrote.
pub(super) fn take_timing(f: &mut Fields<'_>) -> Result<Timing, DecodeError> {
    Ok(match f.byte("timing")? {
        EVERY => Timing::Every(f.number("every")?),
        tag @ PATTERN..=EITHER_DAY_IN_ZONE => {
            let pattern = text(f, "pattern")?;
            let zone =
                matches!(tag, PATTERN_IN_ZONE | EITHER_DAY_IN_ZONE).then(|| text(f, "zone")).transpose()?;
            Timing::Pattern { text: if tag < EITHER_DAY { legacy::mark(pattern) } else { pattern }, zone }
        }
        other => return Err(DecodeError(format!("timing {other} is unknown"))),
    })
}

fn put_schedule(out: &mut Vec<u8>, vhost: &str, schedule: &Schedule) {
    let what = &schedule.what;
    put_text(out, vhost);
    put_text(out, &schedule.name);
    put_varint(out, schedule.number);
    put_varint(out, schedule.next_ms);
    put_varint(out, schedule.runs);
    put_text(out, &what.queue);
    put_varint(out, what.delay_ms);
    out.push(u8::from(what.skips_missed) | u8::from(what.needs_worker) << 1);
    option(out, what.runs_max);
    put_timing(out, &what.timing);
    put_terms(out, &what.terms);
    let frame = what.frame.as_bytes();
    put_varint(out, frame.len() as u64);
    out.extend_from_slice(frame);
}

/// Reads the content of a schedule's record.
pub(super) fn take(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    let key = (f.name("vhost")?, text(f, "name")?);
    match kind {
        RecordKind::ScheduleRan => {
            Ok(Record::ScheduleRan { key, next_ms: f.number("next")?, runs: f.number("runs")? })
        }
        RecordKind::ScheduleGone => Ok(Record::ScheduleGone { key }),
        _ => {
            let (vhost, name) = key;
            let (number, next_ms, runs) = (f.number("number")?, f.number("next")?, f.number("runs")?);
            let what = take_what(f)?;
            let schedule = Box::new(Schedule { name, what, number, next_ms, runs });
            Ok(Record::Schedule { vhost, schedule })
        }
    }
}

fn take_what(f: &mut Fields<'_>) -> Result<NewSchedule, DecodeError> {
    let queue = f.name("queue")?;
    let delay_ms = f.number("delay")?;
    let bits = f.byte("bits")?;
    let runs_max = maybe(f, "runs max")?;
    let timing = take_timing(f)?;
    let terms = take_terms(f)?;
    let length = usize::try_from(f.number("length")?).unwrap_or(usize::MAX);
    let bytes = Bytes::copy_from_slice(f.bytes(length, "frame")?);
    let frame =
        Frame::parse(bytes, &Limits::GATEWAY).map_err(|error| DecodeError(format!("frame: {error}")))?;
    let (skips_missed, needs_worker) = (bits & 1 != 0, bits & 2 != 0);
    Ok(NewSchedule { queue, frame, delay_ms, terms, timing, runs_max, skips_missed, needs_worker })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn encode(timing: &Timing) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_timing(&mut bytes, timing);
        bytes
    }

    #[test]
    fn stored_schedules_keep_their_day_field_rule() {
        let first = |timing: &Timing| timing.clock().unwrap().first(0).unwrap();
        let format_1 = b"\x02\x0b0 0 */2 * 1\x03UTC";
        let old = take_timing(&mut Fields { rest: format_1 }).unwrap();
        assert_eq!(first(&old), 4 * DAY_MS, "Monday, 5 January 1970");
        assert_eq!(old.expression(), Some("0 0 */2 * 1"));
        assert_eq!(encode(&old), format_1);

        let mut new = Timing::Pattern { text: "0 0 */2 * 1".into(), zone: Some("UTC".into()) };
        assert_eq!(first(&new), 2 * DAY_MS, "Saturday, 3 January 1970");
        assert_eq!(take_timing(&mut Fields { rest: &encode(&new) }).unwrap(), new);
        new.inherit_day_rule(&old);
        assert_eq!(new, old);
    }
}
