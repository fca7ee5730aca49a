//! `/v1/schedules`: creates, lists and deletes the schedules that add jobs.

use axum::body::Body;
use axum::http::{Response, StatusCode};
use framegate_adaptor_api::Client;
use framegate_broker::limits::{SCHEDULE_FRAME_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX};
use framegate_broker::{
    BrokerError, JobError, JobReply, JobRequest, JobUnique, Name, NewJob, NewSchedule, PatternError,
    Schedule, Timing,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::input::{DURATION_MS_MAX, JobInput, in_range, invalid, parse, present};
use super::{call, charged_response, format_time, is_hidden, no_content, not_found, refusal};
use crate::http::Context;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::response::json_response;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ScheduleInput<'a> {
    queue: String,
    #[serde(default, deserialize_with = "present")]
    cron: Option<String>,
    #[serde(default, deserialize_with = "present")]
    timezone: Option<String>,
    #[serde(default, deserialize_with = "present")]
    every: Option<u64>,
    #[serde(default, deserialize_with = "present")]
    max_runs: Option<u64>,
    #[serde(default)]
    overlap: bool,
    #[serde(default)]
    catch_up: bool,
    #[serde(borrow, default, deserialize_with = "present")]
    job: Option<&'a serde_json::value::RawValue>,
}

impl ScheduleInput<'_> {
    fn timing(&self) -> Result<Timing, Problem> {
        match (&self.cron, in_range("", "every", self.every, 1, DURATION_MS_MAX)?) {
            (Some(cron), None) => Ok(Timing::pattern(cron, self.timezone.as_deref())),
            (None, Some(_)) if self.timezone.is_some() => Err(invalid("", "timezone", "requires cron")),
            (None, Some(every_ms)) => Ok(Timing::Every(every_ms)),
            (Some(_), Some(_)) => Err(invalid("", "every", "cannot be combined with cron")),
            (None, None) => Err(invalid("", "cron", "or /every is required")),
        }
    }
}

/// Creates or replaces a schedule.
pub(super) async fn set(
    context: &Context,
    client: &Client,
    name: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let input: ScheduleInput<'_> = parse(body, "")?;
    let queue = Name::declared(&input.queue)?;
    let job: JobInput<'_> = parse(input.job.map_or("{}", |job| job.get()).as_bytes(), "/job")?;
    let NewJob { queue, frame, mut options, .. } = job.into_job(queue, 0, "/job")?;
    // The broker reports these as limits that a retry may pass.
    for (what, bytes, max) in [
        ("name", name.len(), SCHEDULE_NAME_BYTES_MAX),
        ("job", frame.as_bytes().len(), SCHEDULE_FRAME_BYTES_MAX),
    ] {
        if bytes > max {
            let detail = format!("the schedule's {what} has {bytes} bytes: expected at most {max}");
            return Err(Problem::new(413, "too_large", detail));
        }
    }
    options.unique = (!input.overlap).then(|| JobUnique::for_schedule(name));
    let what = NewSchedule {
        queue,
        frame,
        delay_ms: 0,
        options,
        timing: input.timing()?,
        runs_max: in_range("", "maxRuns", input.max_runs, 1, u32::MAX.into())?,
        skips_missed: !input.catch_up,
        needs_worker: false,
    };
    let request = JobRequest::Schedule { name: name.into(), what: Box::new(what), at_once: false };
    let reply = call(client, request).await.map_err(|error| match error {
        BrokerError::Job(JobError::Pattern(PatternError::Zone(zone))) => {
            invalid("", "timezone", &format!("has invalid value {zone:?}: expected an IANA time zone"))
        }
        BrokerError::Job(JobError::Pattern(error)) => {
            let cron = input.cron.as_deref().unwrap_or_default();
            invalid("", "cron", &format!("has invalid value {cron:?}: {error}"))
        }
        error if is_hidden(&error) => {
            Problem::new(409, "exists", format!("schedule {name:?} already exists"))
        }
        error => refusal(error),
    })?;
    Ok(json_response(StatusCode::OK, &describe_all(context, &reply).next().unwrap_or_default()))
}

/// Lists the schedules of the queues that the client may read.
pub(super) async fn list(
    context: &Context,
    client: &Client,
    query: &Query,
) -> Result<Response<Body>, Problem> {
    query.get("queue").map(Name::declared).transpose()?;
    let reply = call(client, JobRequest::Schedules(None)).await?;
    let is_selected = |schedule: &Value| query.get("queue").is_none_or(|queue| schedule["queue"] == queue);
    let schedules: Value = describe_all(context, &reply).filter(is_selected).collect();
    charged_response(context, &json!({"schedules": schedules}))
}

pub(super) async fn delete(client: &Client, name: &str) -> Result<Response<Body>, Problem> {
    match call(client, JobRequest::DeleteSchedule(name.into())).await {
        Ok(JobReply::Count(0)) => Err(not_found("schedule", name)),
        Err(error) if is_hidden(&error) => Err(not_found("schedule", name)),
        Err(error) => Err(refusal(error)),
        Ok(_) => Ok(no_content()),
    }
}

fn describe_all(context: &Context, reply: &JobReply) -> impl Iterator<Item = Value> {
    let schedules = match reply {
        JobReply::Schedules(schedules) => schedules.as_slice(),
        _ => &[],
    };
    schedules.iter().map(move |schedule| describe(context, schedule))
}

fn describe(context: &Context, schedule: &Schedule) -> Value {
    let mut view = json!({
        "name": &*schedule.name,
        "queue": schedule.what.queue.as_str(),
        "nextRunAt": format_time(context, schedule.next_ms),
        "runs": schedule.runs,
    });
    match &schedule.what.timing {
        Timing::Every(every_ms) => view["every"] = json!(every_ms),
        Timing::Pattern { text, zone, .. } => {
            view["cron"] = json!(&**text);
            if let Some(zone) = zone {
                view["timezone"] = json!(&**zone);
            }
        }
    }
    if let Some(max) = schedule.what.runs_max {
        view["maxRuns"] = json!(max);
    }
    view
}
