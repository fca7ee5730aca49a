//! Lists and deletes job schedules.

use axum::Router;
use axum::extract::Path;
use axum::routing::{delete, get};
use framegate_broker::{JobReply, JobRequest, Schedule, Timing};
use serde::Serialize;

use super::jobs::unexpected_job_reply;
use super::paging::Listing;
use super::{Admin, ApiResult, Json};

pub(super) fn routes() -> Router {
    Router::new().route("/schedules", get(list)).route("/schedules/{name}", delete(remove))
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
    runs: u64,
    runs_max: Option<u64>,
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
    }
}

async fn remove(admin: Admin, Path(name): Path<String>) -> ApiResult {
    admin.vhost()?.delete_schedule(&name).await?;
    Ok(Json::empty())
}
