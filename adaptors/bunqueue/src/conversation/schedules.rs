//! Schedule commands: Cron, CronGet, CronList and CronDelete.

use std::sync::Arc;

use framegate_adaptor_api::Outbound;
use framegate_broker::{JobRequest, JobUnique, NewSchedule, PatternError, Schedule, Timing};

use super::produce::new_job;
use super::{Beside, Call, Conversation, Waiting};
use crate::adaptor::name_of;
use crate::codec::{Item, MapWriter, put_list_head};
use crate::commands::{Fields, JobInput, Op, Refusal, checked_queue, warn_ignored, warn_unused_options};
use crate::job::ms;
use crate::reply::{ReqId, put_done, put_error, put_ok};

/// Each job field and the schedule field that supplies it.
const OF_JOB: [(&str, &str); 5] = [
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

impl Conversation {
    pub(super) fn schedule(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let fields = call.fields;
        let (name, what, is_legacy) = new_schedule(fields)?;
        self.is_legacy |= is_legacy;
        let at_once = fields.is_truthy("immediately");
        let request = JobRequest::Schedule { name, what: Box::new(what), at_once };
        self.ask(call, Beside::Nothing, false, request);
        Ok(())
    }

    pub(super) fn ask_schedules(&mut self, call: &mut Call<'_, '_>) -> Result<(), Refusal> {
        let request = match call.op {
            Op::CronList => JobRequest::Schedules(None),
            Op::CronGet => JobRequest::Schedules(Some(Arc::from(call.fields.need_text("name")?))),
            _ => JobRequest::Unschedule(Arc::from(call.fields.need_text("name")?)),
        };
        self.ask(call, Beside::Nothing, false, request);
        Ok(())
    }

    pub(super) fn scheduled(req_id: &ReqId, waiting: &Waiting, found: &[Arc<Schedule>], out: &mut Outbound) {
        if waiting.op == Op::CronList {
            return put_ok(req_id, out, |map| {
                let buffer = map.name("crons");
                put_list_head(buffer, found.len());
                for schedule in found {
                    let mut entry = MapWriter::begin(buffer);
                    put_schedule(&mut entry, schedule);
                    entry.end();
                }
            });
        }
        let Some(schedule) = found.first() else { return put_error(req_id, NOT_FOUND, out) };
        put_ok(req_id, out, |map| {
            let mut map = map.map("cron");
            put_schedule(&mut map, schedule);
            map.end();
        });
    }

    pub(super) fn unscheduled(req_id: &ReqId, count: u64, out: &mut Outbound) {
        if count == 0 { put_error(req_id, NOT_FOUND, out) } else { put_done(req_id, out) }
    }
}

const NOT_FOUND: &str = "Cron job not found";

/// Parses a schedule. Returns its name, its definition, and whether the job name was inside the data.
pub(crate) fn new_schedule(fields: &Fields<'_>) -> Result<(Arc<str>, NewSchedule, bool), Refusal> {
    let name = fields.need_text("name")?;
    let queue = checked_queue(fields)?;
    let timing = timing(fields)?;
    let mut of_job = Fields::default();
    of_job.take(fields, &OF_JOB);
    if let Some(options) = fields.map("jobOptions")? {
        of_job.take(&options, &OPTIONS);
        warn_unused_options(&options, "in jobOptions", |name| OPTIONS.iter().any(|(used, _)| *used == name));
    }
    let job = JobInput::read(&of_job, "jobId")?;
    let is_legacy = job.is_legacy;
    let mut job = new_job(&queue, &job, &of_job)?;
    let is_false = |name: &str| fields.item(name) == Some(Item::Bool(false));
    if job.terms.unique.is_none() && !is_false("preventOverlap") {
        // A job holds this key until it finishes, which prevents overlapping runs.
        let key = Arc::from(format!("cron:{name}"));
        let unique = JobUnique { key, until_ms: None, ttl_ms: None, extend: false, replace: false };
        job.terms.unique = Some(unique);
    }
    let runs_max = fields.lenient("maxLimit").and_then(|max| u64::try_from(max).ok());
    let what = NewSchedule {
        queue: job.queue,
        frame: job.frame,
        delay_ms: job.delay_ms,
        terms: job.terms,
        timing,
        runs_max: runs_max.filter(|max| *max > 0),
        skips_missed: !is_false("skipMissedOnRestart"),
        needs_worker: fields.is_truthy("skipIfNoWorker"),
    };
    Ok((Arc::from(name), what, is_legacy))
}

fn timing(fields: &Fields<'_>) -> Result<Timing, Refusal> {
    if let Some(text) = fields.text("schedule").filter(|text| !text.is_empty()) {
        if fields.is_truthy("repeatEvery") {
            warn_ignored("repeatEvery", "together with schedule");
        }
        let zone = fields.text("timezone").filter(|zone| !zone.is_empty()).map(Arc::from);
        return Ok(Timing::Pattern { text: Arc::from(text), zone });
    }
    if fields.item("repeatEvery").is_none() {
        return Err("Cron job must have either schedule or repeatEvery".into());
    }
    let every = fields.positive("repeatEvery", "Cron repeatEvery");
    let every = every.ok().flatten().and_then(|every| u64::try_from(every).ok());
    let wrong = "Cron repeatEvery must be a positive safe integer number of milliseconds";
    Ok(Timing::Every(every.ok_or(wrong)?))
}

/// Writes the fields that dashboards show.
pub(super) fn put_times(map: &mut MapWriter<'_>, schedule: &Schedule) {
    map.text("name", &schedule.name);
    map.text("queue", &schedule.what.queue);
    put_when(map, schedule);
}

fn put_when(map: &mut MapWriter<'_>, schedule: &Schedule) {
    let (pattern, every_ms) = match &schedule.what.timing {
        Timing::Every(ms) => (None, Some(*ms)),
        timing @ Timing::Pattern { .. } => (timing.expression(), None),
    };
    map.text_or_nil("schedule", pattern);
    map.int_or_nil("repeatEvery", every_ms.map(ms));
    map.int("nextRun", ms(schedule.next_ms));
    map.int("executions", ms(schedule.runs));
}

fn put_schedule(map: &mut MapWriter<'_>, schedule: &Schedule) {
    let what = &schedule.what;
    let zone = match &what.timing {
        Timing::Every(_) => None,
        Timing::Pattern { zone, .. } => zone.as_deref(),
    };
    map.text("name", &schedule.name);
    map.text("jobName", name_of(&what.frame));
    map.text("queue", &what.queue);
    put_when(map, schedule);
    map.int_or_nil("maxLimit", what.runs_max.map(ms));
    map.text_or_nil("timezone", zone);
    map.int("priority", i64::from(what.terms.priority));
}

/// Returns bunqueue's message for an invalid cron expression.
pub(super) fn wrong_pattern(error: &PatternError) -> String {
    format!("Invalid cron expression: {}", why_wrong(error))
}

/// Returns the part of the message that follows its prefix.
pub(super) fn why_wrong(error: &PatternError) -> String {
    match error {
        PatternError::Fields(_) => {
            "Cron expression must have 5 fields, or 6 fields with leading seconds".to_owned()
        }
        PatternError::Field => "Invalid cron expression: value out of range for field".to_owned(),
        PatternError::Zone(_) | PatternError::Never => error.to_string(),
    }
}
