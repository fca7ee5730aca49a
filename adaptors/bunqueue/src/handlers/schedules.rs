//! Schedule commands: Cron, CronGet, CronList and CronDelete.

use std::sync::Arc;

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobRequest, JobUnique, NewSchedule, PatternError, Schedule, Timing};

use super::produce::new_job;
use super::{Call, Pending};
use crate::adaptor::job_name;
use crate::codec::{Item, JobCodec, MapWriter, put_array_header};
use crate::commands::numbers::{OptionSource, check_numeric_options};
use crate::commands::{CommandError, Fields, JobInput, Op, checked_queue, warn_ignored, warn_unused_options};
use crate::limits::DURATION_MS_MAX;
use crate::reply::job::to_i64;
use crate::reply::{ReqId, put_done, put_error, put_ok};

/// Each job field and the schedule field that supplies it.
const JOB_FIELDS: [(&str, &str); 5] = [
    ("name", "jobName"),
    ("data", "data"),
    ("priority", "priority"),
    ("uniqueKey", "uniqueKey"),
    ("dedup", "dedup"),
];
/// The job fields that `jobOptions` can supply.
const OPTIONS: [(&str, &str); 7] = [
    ("maxAttempts", "maxAttempts"),
    ("backoff", "backoff"),
    ("timeout", "timeout"),
    ("delay", "delay"),
    ("stallTimeout", "stallTimeout"),
    ("removeOnComplete", "removeOnComplete"),
    ("removeOnFail", "removeOnFail"),
];

pub(super) fn schedule(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let fields = call.fields;
    let (name, spec, is_legacy) = new_schedule(call.codec, fields)?;
    call.codec.is_legacy |= is_legacy;
    let at_once = fields.is_truthy("immediately");
    let request = JobRequest::Schedule { name, what: Box::new(spec), at_once };
    call.submit(request);
    Ok(())
}

pub(super) fn manage_schedules(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let request = match call.op {
        Op::CronList => JobRequest::Schedules(None),
        Op::CronGet => JobRequest::Schedules(Some(Arc::from(call.fields.required_text("name")?))),
        _ => JobRequest::DeleteSchedule(Arc::from(call.fields.required_text("name")?)),
    };
    call.submit(request);
    Ok(())
}

pub(super) fn reply_schedules(
    req_id: &ReqId,
    pending: &Pending,
    schedules: &[Arc<Schedule>],
    out: &mut Outbound,
) {
    if pending.op == Op::CronList {
        return put_ok(req_id, out, |map| {
            let buffer = map.name("crons");
            put_array_header(buffer, schedules.len());
            for schedule in schedules {
                let mut entry = MapWriter::begin(buffer);
                put_schedule(&mut entry, schedule);
                entry.end();
            }
        });
    }
    let Some(schedule) = schedules.first() else { return put_error(req_id, NOT_FOUND, out) };
    put_ok(req_id, out, |map| {
        let mut map = map.map("cron");
        put_schedule(&mut map, schedule);
        map.end();
    });
}

pub(super) fn reply_deleted(req_id: &ReqId, count: u64, out: &mut Outbound) {
    if count == 0 { put_error(req_id, NOT_FOUND, out) } else { put_done(req_id, out) }
}

const NOT_FOUND: &str = "Cron job not found";

/// Parses a schedule. Returns its name, its definition, and whether the job name was inside the data.
pub(crate) fn new_schedule(
    codec: &JobCodec,
    fields: &Fields<'_>,
) -> Result<(Arc<str>, NewSchedule, bool), CommandError> {
    let name = fields.required_text("name")?;
    let queue = checked_queue(fields)?;
    let timing = timing(codec, fields)?;
    let mut job_fields = Fields::default();
    job_fields.copy_from(fields, &JOB_FIELDS);
    if let Some(options) = fields.map("jobOptions")? {
        job_fields.copy_from(&options, &OPTIONS);
        warn_unused_options(codec.server_state(), &options, "in jobOptions", |name| {
            OPTIONS.iter().any(|(used, _)| *used == name)
        });
    }
    check_numeric_options(&job_fields, OptionSource::Schedule)?;
    let job = JobInput::read_unchecked(&job_fields, "jobId")?;
    let is_legacy = job.is_legacy;
    let mut job = new_job(codec, &queue, &job, &job_fields)?;
    let is_false = |name: &str| fields.item(name) == Some(Item::Bool(false));
    if job.options.unique.is_none() && !is_false("preventOverlap") {
        job.options.unique = Some(JobUnique::for_schedule(name));
    }
    let runs_max = fields.lenient_int("maxLimit").and_then(|max| u64::try_from(max).ok());
    let spec = NewSchedule {
        queue: job.queue,
        frame: job.frame,
        delay_ms: job.delay_ms,
        options: job.options,
        timing,
        runs_max: runs_max.filter(|max| *max > 0),
        skips_missed: !is_false("skipMissedOnRestart"),
        needs_worker: fields.is_truthy("skipIfNoWorker"),
    };
    Ok((Arc::from(name), spec, is_legacy))
}

fn timing(codec: &JobCodec, fields: &Fields<'_>) -> Result<Timing, CommandError> {
    if let Some(text) = fields.text("schedule").filter(|text| !text.is_empty()) {
        if fields.is_truthy("repeatEvery") {
            warn_ignored(codec.server_state(), "repeatEvery", "together with schedule");
        }
        return Ok(Timing::pattern(text, fields.text("timezone").filter(|zone| !zone.is_empty())));
    }
    if fields.item("repeatEvery").is_none() {
        return Err("Cron job must have either schedule or repeatEvery".into());
    }
    let every = fields.positive("repeatEvery", "Cron repeatEvery");
    let every = every.ok().flatten().and_then(|every| u64::try_from(every).ok());
    let error = "Cron repeatEvery must be a positive safe integer number of milliseconds";
    match every.ok_or(error)? {
        ms if ms > DURATION_MS_MAX.unsigned_abs() => {
            Err(format!("Cron repeatEvery must be at most {DURATION_MS_MAX} milliseconds").into())
        }
        ms => Ok(Timing::Every(ms)),
    }
}

/// Writes the fields that dashboards show.
pub(super) fn put_times(map: &mut MapWriter<'_>, schedule: &Schedule) {
    map.text("name", &schedule.name);
    map.text("queue", &schedule.what.queue);
    put_timing(map, schedule);
}

fn put_timing(map: &mut MapWriter<'_>, schedule: &Schedule) {
    let (pattern, every_ms) = match &schedule.what.timing {
        Timing::Every(ms) => (None, Some(*ms)),
        Timing::Pattern { text, .. } => (Some(&**text), None),
    };
    map.text_or_nil("schedule", pattern);
    map.int_or_nil("repeatEvery", every_ms.map(to_i64));
    map.int("nextRun", to_i64(schedule.next_ms));
    map.int("executions", to_i64(schedule.runs));
}

fn put_schedule(map: &mut MapWriter<'_>, schedule: &Schedule) {
    let spec = &schedule.what;
    let zone = match &spec.timing {
        Timing::Every(_) => None,
        Timing::Pattern { zone, .. } => zone.as_deref(),
    };
    map.text("name", &schedule.name);
    map.text("jobName", job_name(&spec.frame));
    map.text("queue", &spec.queue);
    put_timing(map, schedule);
    map.int_or_nil("maxLimit", spec.runs_max.map(to_i64));
    map.text_or_nil("timezone", zone);
    map.int("priority", i64::from(spec.options.priority));
}

/// Returns bunqueue's message for an invalid cron expression.
pub(super) fn pattern_error(error: &PatternError) -> String {
    format!("Invalid cron expression: {}", describe_pattern_error(error))
}

/// Returns the part of the message that follows its prefix.
pub(super) fn describe_pattern_error(error: &PatternError) -> String {
    match error {
        PatternError::Fields(_) => {
            "Cron expression must have 5 fields, or 6 fields with leading seconds".to_owned()
        }
        PatternError::Field => "Invalid cron expression: value out of range for field".to_owned(),
        PatternError::Zone(_) | PatternError::Never => error.to_string(),
    }
}
