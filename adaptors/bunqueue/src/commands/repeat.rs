//! Parses the `repeat` option, which schedules a successor when a job completes.

use framegate_broker::limits::JOB_ID_BYTES_MAX;
use framegate_broker::{JobRepeat, Timing};

use super::fields::{CommandError, Fields, check_size};
use super::numbers::{duration_ms, numeric};
use super::options::JobInput;
use crate::codec::{Item, Raw};

/// Parses the option, if present. `describe_pattern_error` formats errors in a cron expression.
pub(crate) fn repeat(
    job: &JobInput<'_>,
    describe_pattern_error: fn(&framegate_broker::PatternError) -> String,
) -> Result<Option<JobRepeat>, CommandError> {
    let Some(Item::Map(map)) = job.repeat.map(Raw::item) else { return Ok(None) };
    let fields = Fields::checked(map)?;
    let pattern = match fields.item("pattern") {
        Some(Item::Text(pattern)) => Some(pattern).filter(|pattern| !pattern.trim().is_empty()),
        Some(_) => return Err("repeat.pattern must be a string".into()),
        None => None,
    };
    let timing = match (fields.item("every"), pattern) {
        (Some(_), Some(_)) | (None, None) => {
            return Err("repeat requires exactly one of every or pattern".into());
        }
        (Some(every), None) => match numeric(every) {
            Some(ms) if ms.is_finite() && ms > 0.0 => Timing::Every(duration_ms(ms).max(1)),
            _ => return Err("repeat.every must be a positive finite number".into()),
        },
        (None, Some(pattern)) => {
            check_size("cron expression", pattern.len(), "bytes", JOB_ID_BYTES_MAX)?;
            let timing = Timing::pattern(pattern, fields.text("tz").filter(|zone| !zone.is_empty()));
            timing
                .check()
                .map_err(|error| format!("Invalid repeat pattern: {}", describe_pattern_error(&error)))?;
            timing
        }
    };
    let time = |name: &str| match fields.item(name) {
        None => Ok(None),
        Some(Item::Int(ms)) => Ok(Some(u64::try_from(ms).unwrap_or(0))),
        Some(Item::Float(ms) | Item::BigInt(ms)) if ms.is_finite() => Ok(Some(ms.max(0.0) as u64)),
        Some(_) => Err(CommandError::from(format!("repeat.{name} must be a finite timestamp"))),
    };
    let from_ms = time("startDate")?;
    let until_ms = time("endDate")?;
    let last_ms = time("prevMillis")?;
    let offset_ms = time("offset")?;
    if job.custom_id.is_some() {
        return Err("repeat jobs cannot use JobOptions.jobId; use repeat.jobId instead".into());
    }
    if job.parent_id.is_some() || !job.depends_on.is_empty() || !job.children_ids.is_empty() {
        return Err("repeat jobs cannot participate in parent or dependency relationships".into());
    }
    let number = |name: &str| fields.lenient_int(name).map(|number| u64::try_from(number).unwrap_or(0));
    Ok(Some(JobRepeat {
        timing,
        count: number("count").unwrap_or(0),
        max: number("limit"),
        from_ms,
        until_ms,
        offset_ms: offset_ms.unwrap_or(0),
        last_ms,
        successor: None,
    }))
}
