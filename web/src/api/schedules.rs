//! Manages job schedules.

use std::num::{NonZeroU32, NonZeroU64};

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use framegate_adaptor_api::internal::job_frame;
use framegate_broker::limits::{SCHEDULE_FRAME_BYTES_MAX, SCHEDULE_NAME_BYTES_MAX};
use framegate_broker::{JobOptions, JobReply, JobRequest, JobUnique, NewSchedule, Schedule, Timing};
use framegate_frame::Frame;
use framegate_frame::names::{DATACONTENTTYPE, TYPE};
use framegate_management::Error;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::etags::{Tagged, Versioned as _};
use super::input::{body, nullable};
use super::job_model::JobData;
use super::jobs::unexpected_job_reply;
use super::messages::build_frame;
use super::paging::Listing;
use super::{Admin, ApiResult, Json, queue_name};

pub(super) fn routes() -> Router {
    Router::new()
        .route("/schedules", get(list))
        .route("/schedules/{name}", get(show).put(store).delete(remove))
}

async fn list(admin: Admin) -> ApiResult {
    let schedules = match admin.vhost()?.call_jobs(JobRequest::Schedules(None)).await? {
        JobReply::Schedules(schedules) => schedules,
        other => return Err(unexpected_job_reply(other)),
    };
    let selected = schedules.iter().filter(|schedule| admin.selects("queue", Some(&schedule.what.queue)));
    let rows = selected.map(|schedule| row(schedule)).collect();
    Listing::new("schedules", &["name", "queue"]).respond(&admin.query, rows)
}

/// A job schedule, which has either a cron `pattern` or an interval.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Schedule"))]
pub(super) struct ScheduleRow<'a> {
    name: &'a str,
    queue: &'a str,
    pattern: Option<&'a str>,
    every_ms: Option<u64>,
    timezone: Option<&'a str>,
    /// The time of the next run, in Unix milliseconds.
    next_ms: u64,
    /// The number of runs that have added a job.
    runs: u64,
    runs_max: Option<u64>,
    /// Whether a run adds a job even if the previous one has not finished.
    overlap: bool,
    /// Whether the runs that were due while the server was down add one job.
    catch_up: bool,
}

fn row(schedule: &Schedule) -> ScheduleRow<'_> {
    let (every_ms, pattern, timezone) = match &schedule.what.timing {
        Timing::Every(every_ms) => (Some(*every_ms), None, None),
        Timing::Pattern { text, zone, .. } => (None, Some(&**text), zone.as_deref()),
    };
    ScheduleRow {
        name: &schedule.name,
        queue: schedule.what.queue.as_str(),
        pattern,
        every_ms,
        timezone,
        next_ms: schedule.next_ms,
        runs: schedule.runs,
        runs_max: schedule.what.runs_max,
        overlap: schedule.what.options.unique.is_none(),
        catch_up: !schedule.what.skips_missed,
    }
}

/// A schedule with the job that it adds.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub(super) struct ScheduleDetails<'a> {
    #[serde(flatten)]
    row: ScheduleRow<'a>,
    job_name: Option<&'a str>,
    data: JobData<'a>,
    priority: i32,
    attempts_max: u32,
}

async fn show(admin: Admin, Path(name): Path<String>) -> Result<Response, Error> {
    let schedule = admin.vhost()?.schedule(&name).await?;
    let NewSchedule { frame, options, .. } = &schedule.what;
    let details = ScheduleDetails {
        row: row(&schedule),
        job_name: frame.attr(TYPE),
        data: JobData::new(frame.attr(DATACONTENTTYPE).unwrap_or_default(), frame.data()),
        priority: options.priority,
        attempts_max: options.max_attempts,
    };
    Ok(Tagged(schedule.etag(), Json(StatusCode::OK, details)).into_response())
}

/// A schedule to create or change. An absent member keeps its value. A new schedule needs `queue`, and either
/// `pattern` or `every_ms`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewSchedule"))]
#[serde(deny_unknown_fields)]
pub(super) struct ScheduleBody {
    queue: Option<String>,
    /// A cron expression, such as `0 9 * * *` or `@daily`.
    pattern: Option<String>,
    /// The time zone of `pattern`, which must be sent with it. The default is the server's.
    timezone: Option<String>,
    every_ms: Option<NonZeroU64>,
    /// The schedule is deleted once it has added this many jobs.
    #[serde(default, deserialize_with = "nullable")]
    runs_max: Option<Option<NonZeroU64>>,
    overlap: Option<bool>,
    catch_up: Option<bool>,
    #[serde(default, deserialize_with = "nullable")]
    job_name: Option<Option<String>>,
    /// The data of each job.
    data: Option<Box<RawValue>>,
    priority: Option<i32>,
    attempts_max: Option<NonZeroU32>,
}

impl ScheduleBody {
    fn timing(&self, stored: Option<&NewSchedule>) -> Result<Timing, Error> {
        match (&self.pattern, self.every_ms, stored) {
            (Some(text), None, _) => {
                let timing = Timing::pattern(text, self.timezone.as_deref());
                timing
                    .check()
                    .map_err(|error| Error::invalid(format!("invalid pattern {text:?}: {error}")))?;
                Ok(timing)
            }
            (None, ..) if self.timezone.is_some() => Err(Error::bad_request("timezone needs a pattern")),
            (None, Some(every_ms), _) => Ok(Timing::Every(every_ms.get())),
            (None, None, Some(stored)) => Ok(stored.timing.clone()),
            _ => Err(Error::bad_request("expected either pattern or every_ms")),
        }
    }

    /// A job client may have stored data that is not JSON, which a new name must leave as it is.
    fn frame(&self, stored: Option<&Frame>) -> Result<Frame, Error> {
        let stored_name = stored.and_then(|frame| frame.attr(TYPE));
        let name = self.job_name.as_ref().map_or(stored_name, Option::as_deref);
        match (stored, &self.data) {
            (Some(frame), None) if name == stored_name => Ok(frame.clone()),
            (Some(frame), None) => {
                let others = frame.attrs().filter(|(attribute, _)| *attribute != TYPE);
                build_frame(&Vec::from_iter(others.chain(name.map(|name| (TYPE, name)))), frame.data())
            }
            (_, data) => job_frame(name, None, data.as_deref().map(RawValue::get))
                .map_err(|error| Error::invalid(format!("invalid job: {error}"))),
        }
    }

    fn apply(self, name: &str, stored: Option<&NewSchedule>) -> Result<NewSchedule, Error> {
        let queue = self.queue.as_deref().map(queue_name).transpose()?;
        let queue = queue.or_else(|| Some(stored?.queue.clone()));
        let queue =
            queue.ok_or_else(|| Error::bad_request("missing queue: expected the queue of the jobs"))?;
        let exclusive = || Some(JobUnique::for_schedule(name));
        let mut options = match stored {
            Some(stored) => stored.options.clone(),
            None => JobOptions { unique: exclusive(), ..JobOptions::default() },
        };
        options.priority = self.priority.unwrap_or(options.priority);
        options.max_attempts = self.attempts_max.map_or(options.max_attempts, u32::from);
        options.unique = match self.overlap {
            None => options.unique,
            Some(true) => None,
            Some(false) => options.unique.or_else(exclusive),
        };
        let catches_up = self.catch_up.unwrap_or_else(|| stored.is_some_and(|stored| !stored.skips_missed));
        Ok(NewSchedule {
            queue,
            frame: self.frame(stored.map(|stored| &stored.frame))?,
            delay_ms: stored.map_or(0, |stored| stored.delay_ms),
            options,
            timing: self.timing(stored)?,
            runs_max: self.runs_max.map_or_else(|| stored?.runs_max, |max| max.map(u64::from)),
            skips_missed: !catches_up,
            needs_worker: stored.is_some_and(|stored| stored.needs_worker),
        })
    }
}

async fn store(admin: Admin, Path(name): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let stored = match vhost.schedule(&name).await {
        Err(error) if error.status() == 404 => None,
        result => Some(result?),
    };
    let what = body::<ScheduleBody>(&bytes)?.apply(&name, stored.as_ref().map(|stored| &stored.what))?;
    // The broker reports these as limits that a retry may pass.
    for (part, bytes, max) in [
        ("name", name.len(), SCHEDULE_NAME_BYTES_MAX),
        ("job", what.frame.as_bytes().len(), SCHEDULE_FRAME_BYTES_MAX),
    ] {
        if bytes > max {
            let detail = format!("the schedule's {part} has {bytes} bytes: expected at most {max}");
            return Err(Error::new(413, "too_large", detail));
        }
    }
    let schedule = vhost.put_schedule(&name, what).await?;
    Ok(Json::stored(stored.is_none(), row(&schedule)))
}

async fn remove(admin: Admin, Path(name): Path<String>) -> ApiResult {
    admin.vhost()?.delete_schedule(&name).await?;
    Ok(Json::empty())
}
