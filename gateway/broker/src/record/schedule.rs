//! Records of schedules.
//!
//! ```text
//! Schedule        vhost, name, number, next run ms, run count, queue name, delay ms,
//!                 flags u8 (bit 0 skips missed runs, 1 needs a worker), run limit plus one (0: none),
//!                 timing, job options, frame length, frame
//! ScheduleRan     vhost, name, next run ms, run count
//! DeleteSchedule  vhost, name
//!
//! timing          type u8, then for 0: interval ms; 1 and 3: cron expression; 2 and 4: expression, time zone
//! ```

use bytes::Bytes;
use framegate_frame::{Frame, Limits};
use framegate_storage::put_varint;

use super::decode::{DecodeError, Fields};
use super::envelope::encode_text;
use super::job::{decode_optional, encode_optional, text};
use super::job_options::{decode_options, encode_options};
use super::{Record, RecordKind};
use crate::schedule::{NewSchedule, Schedule, Timing};

const EVERY: u8 = 0;
const PATTERN: u8 = 1;
const PATTERN_IN_ZONE: u8 = 2;
/// Format 2: patterns that match either day field, where the types above would require both.
const EITHER_DAY: u8 = 3;
const EITHER_DAY_IN_ZONE: u8 = 4;

/// Encodes a schedule record. Returns `false` for other records.
pub(super) fn encode(out: &mut Vec<u8>, record: &Record) -> bool {
    match record {
        Record::Schedule { vhost, schedule } => encode_schedule(out, vhost, schedule),
        Record::ScheduleRan { key: (vhost, name), next_ms, runs } => {
            encode_text(out, vhost);
            encode_text(out, name);
            put_varint(out, *next_ms);
            put_varint(out, *runs);
        }
        Record::DeleteSchedule { key: (vhost, name) } => {
            encode_text(out, vhost);
            encode_text(out, name);
        }
        _ => return false,
    }
    true
}

/// Returns whether format 1 requires both day fields of an expression to match, although a new schedule would
/// accept either. That is so if one of them starts with `*`, as in `0 9 */2 * 1`.
fn day_rules_differ(expression: &str) -> bool {
    let mut fields = expression.split_whitespace().rev();
    let (Some(weekdays), Some(days)) = (fields.next(), fields.nth(1)) else { return false };
    days != "*" && weekdays != "*" && (days.starts_with('*') || weekdays.starts_with('*'))
}

pub(super) fn encode_timing(out: &mut Vec<u8>, timing: &Timing) {
    match timing {
        Timing::Every(ms) => {
            out.push(EVERY);
            put_varint(out, *ms);
        }
        Timing::Pattern { text, zone, needs_both_days } => {
            let [plain, in_zone] = if day_rules_differ(text) && !needs_both_days {
                [EITHER_DAY, EITHER_DAY_IN_ZONE]
            } else {
                [PATTERN, PATTERN_IN_ZONE]
            };
            out.push(if zone.is_some() { in_zone } else { plain });
            encode_text(out, text);
            if let Some(zone) = zone {
                encode_text(out, zone);
            }
        }
    }
}

pub(super) fn decode_timing(f: &mut Fields<'_>) -> Result<Timing, DecodeError> {
    Ok(match f.byte("timing")? {
        EVERY => Timing::Every(f.varint("interval")?),
        tag @ PATTERN..=EITHER_DAY_IN_ZONE => {
            let pattern = text(f, "cron expression")?;
            let zone = matches!(tag, PATTERN_IN_ZONE | EITHER_DAY_IN_ZONE)
                .then(|| text(f, "time zone"))
                .transpose()?;
            let needs_both_days = tag < EITHER_DAY && day_rules_differ(&pattern);
            Timing::Pattern { text: pattern, zone, needs_both_days }
        }
        other => return Err(DecodeError(format!("unknown schedule timing type {other}"))),
    })
}

fn encode_schedule(out: &mut Vec<u8>, vhost: &str, schedule: &Schedule) {
    let template = &schedule.what;
    encode_text(out, vhost);
    encode_text(out, &schedule.name);
    put_varint(out, schedule.number);
    put_varint(out, schedule.next_ms);
    put_varint(out, schedule.runs);
    encode_text(out, &template.queue);
    put_varint(out, template.delay_ms);
    out.push(u8::from(template.skips_missed) | u8::from(template.needs_worker) << 1);
    encode_optional(out, template.runs_max);
    encode_timing(out, &template.timing);
    encode_options(out, &template.options);
    let frame = template.frame.as_bytes();
    put_varint(out, frame.len() as u64);
    out.extend_from_slice(frame);
}

/// Decodes a schedule record.
pub(super) fn decode(kind: RecordKind, f: &mut Fields<'_>) -> Result<Record, DecodeError> {
    let key = (f.name("vhost")?, text(f, "name")?);
    match kind {
        RecordKind::ScheduleRan => {
            Ok(Record::ScheduleRan { key, next_ms: f.varint("next run time")?, runs: f.varint("run count")? })
        }
        RecordKind::DeleteSchedule => Ok(Record::DeleteSchedule { key }),
        _ => {
            let (vhost, name) = key;
            let number = f.varint("schedule number")?;
            let next_ms = f.varint("next run time")?;
            let runs = f.varint("run count")?;
            let template = decode_template(f)?;
            let schedule = Box::new(Schedule { name, what: template, number, next_ms, runs });
            Ok(Record::Schedule { vhost, schedule })
        }
    }
}

fn decode_template(f: &mut Fields<'_>) -> Result<NewSchedule, DecodeError> {
    let queue = f.name("queue")?;
    let delay_ms = f.varint("delay")?;
    let bits = f.byte("flags")?;
    let runs_max = decode_optional(f, "run limit")?;
    let timing = decode_timing(f)?;
    let options = decode_options(f)?;
    let length = usize::try_from(f.varint("frame length")?).unwrap_or(usize::MAX);
    let bytes = Bytes::copy_from_slice(f.bytes(length, "frame")?);
    let frame =
        Frame::parse(bytes, &Limits::GATEWAY).map_err(|error| DecodeError(format!("frame: {error}")))?;
    let skips_missed = bits & 1 != 0;
    let needs_worker = bits & 2 != 0;
    Ok(NewSchedule { queue, frame, delay_ms, options, timing, runs_max, skips_missed, needs_worker })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn encode(timing: &Timing) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_timing(&mut bytes, timing);
        bytes
    }

    #[test]
    fn stored_schedules_keep_their_day_field_rule() {
        let first = |timing: &Timing| timing.parse().unwrap().first(0).unwrap();
        let format_1 = b"\x02\x0b0 0 */2 * 1\x03UTC";
        let old = decode_timing(&mut Fields { rest: format_1 }).unwrap();
        assert_eq!(first(&old), 4 * DAY_MS, "Monday, 5 January 1970");
        assert!(matches!(&old, Timing::Pattern { text, .. } if &**text == "0 0 */2 * 1"), "{old:?}");
        assert_eq!(encode(&old), format_1);

        let mut new = Timing::pattern("0 0 */2 * 1", Some("UTC"));
        assert_eq!(first(&new), 2 * DAY_MS, "Saturday, 3 January 1970");
        assert_eq!(encode(&new), b"\x04\x0b0 0 */2 * 1\x03UTC");
        assert_eq!(decode_timing(&mut Fields { rest: &encode(&new) }).unwrap(), new);
        new.inherit_day_rule(&old);
        assert_eq!(new, old);
    }
}
