//! Job routes: counts by state, lists, details and changes.

use std::collections::HashMap;

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use framegate_adaptor_api::internal::{JOB_STATES, job_frame, state_name};
use framegate_broker::{
    Access, JobId, JobInfo, JobList, JobOptions, JobQueueStats, JobReply, JobRequest, JobState, Kind, NewJob,
    Reply,
};
use framegate_management::{Error, VhostAdmin};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::etags::{Tagged, TaggedResult, Versioned as _, encode, with_etags};
use super::input::{body, integer};
use super::job_model::{JobDetails, JobQueue, JobSummary, contains};
use super::messages::search_text;
use super::paging::Listing;
use super::{Admin, ApiResult, Json, queue_name};

const DEFAULT_PAGE_SIZE: u32 = 50;
/// A search reads this many jobs at a time, between which the shard serves other clients.
const SEARCH_STEP_JOBS: u32 = 100;
/// One request of a search ends once it has examined this many jobs, or this many bytes.
const SEARCHED_JOBS_MAX: u32 = 10_000;
const SEARCHED_BYTES_MAX: usize = 32 * 1024 * 1024;

pub(super) fn routes() -> Router {
    Router::new()
        .route("/job-queues", get(queues))
        .route("/job-queues/{name}", get(show_queue))
        .route("/job-queues/{name}/jobs", get(list).post(add))
        .route("/job-queues/{name}/pause", post(|admin, name| set_paused(admin, name, true)))
        .route("/job-queues/{name}/resume", post(|admin, name| set_paused(admin, name, false)))
        .route("/job-queues/{name}/retry", post(retry_failed))
        .route("/jobs/{id}", get(get_job).delete(remove))
        .route("/jobs/{id}/retry", post(retry))
        .route("/jobs/{id}/promote", post(promote))
}

pub(super) fn unexpected_job_reply(reply: JobReply) -> Error {
    Error::unexpected(&Reply::Job(reply))
}

/// Lists the queues that have or have had jobs.
async fn read_queues(vhost: &VhostAdmin) -> Result<Vec<JobQueueStats>, Error> {
    match vhost.call_jobs(JobRequest::Stats).await? {
        JobReply::Stats(stats) => Ok(stats.queues),
        other => Err(unexpected_job_reply(other)),
    }
}

async fn queues(admin: Admin) -> ApiResult {
    let queues = read_queues(&admin.vhost()?).await?;
    let rows = queues.iter().map(JobQueue::new).collect();
    Listing::new("queues", &["name"]).respond(&admin.query, rows)
}

async fn show_queue(admin: Admin, Path(name): Path<String>) -> TaggedResult {
    let vhost = admin.vhost()?;
    let name = queue_name(&name)?;
    // This fails with the usual errors if the queue is missing or hidden.
    let etag = vhost.queue(&name).await?.etag();
    let stats = read_queues(&vhost).await?.into_iter().find(|stats| stats.name == name);
    if let Some(stats) = stats {
        return Ok(Tagged(etag, Json::ok(JobQueue::new(&stats))));
    }
    // The statistics omit a queue that the user may not read.
    admin.caller.principal().check(Access::Read, Kind::Queue, &name, vhost.name())?;
    Err(Error::not_found(format!("queue '{name}' has no jobs")))
}

/// Lists a queue's jobs, newest first.
async fn list(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    let vhost = admin.vhost()?;
    let query = &admin.query;
    let states = match query.get("state") {
        None => Vec::new(),
        Some(label) => {
            let known = JOB_STATES.iter().find(|(_, candidate)| candidate == label).map(|(state, _)| *state);
            let labels = JOB_STATES.map(|(_, label)| label).join(", ");
            vec![known.ok_or_else(|| {
                Error::bad_request(format!("invalid state {label:?}: expected one of {labels}"))
            })?]
        }
    };
    let offset = integer(query, "offset")?.unwrap_or(0);
    let max = integer(query, "max")?.unwrap_or(DEFAULT_PAGE_SIZE);
    // `include_paused` also lists the ready jobs of a paused queue, which operators expect to see.
    let is_ready = |state: &JobState| matches!(state, JobState::Waiting | JobState::Prioritized);
    let include_paused = states.iter().any(is_ready);
    let list = JobList { queue: queue_name(&queue)?, states, include_paused, offset, max, descending: true };
    let (jobs, next_offset) = match search_text(&admin) {
        Some(text) => search(&vhost, list, text).await?,
        None => (read_jobs(&vhost, list).await?.iter().map(row).collect(), None),
    };
    let (rows, etags): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
    let etags: HashMap<_, _> = rows.iter().map(|row| encode(&row["id"])).zip(etags).collect();
    let mut page = json!({ "jobs": rows });
    if let Some(offset) = next_offset {
        page["next_offset"] = offset.into();
    }
    with_etags(&admin, Json::ok(page), "jobs", &|row| {
        let id = encode(&row["id"]);
        Some((format!("jobs/{id}"), etags.get(&id)?.clone()))
    })
}

/// A job's summary and its entity tag.
type Row = (Value, String);

fn row(job: &JobInfo) -> Row {
    (json!(JobSummary::new(job)), job.etag())
}

async fn read_jobs(vhost: &VhostAdmin, list: JobList) -> Result<Vec<JobInfo>, Error> {
    match vhost.call_jobs(JobRequest::List(list)).await? {
        JobReply::Jobs(jobs) => Ok(jobs),
        other => Err(unexpected_job_reply(other)),
    }
}

/// Lists the jobs that contain `text`, and the offset at which the search continues unless it has reached the end.
async fn search(vhost: &VhostAdmin, list: JobList, text: &str) -> Result<(Vec<Row>, Option<u32>), Error> {
    let end = list.offset.saturating_add(SEARCHED_JOBS_MAX);
    let max = list.max.max(1) as usize;
    let lowercase = text.to_lowercase();
    let mut offset = list.offset;
    let mut found = Vec::new();
    let mut bytes = 0;
    while offset < end && bytes < SEARCHED_BYTES_MAX && found.len() < max {
        let jobs = read_jobs(vhost, JobList { offset, max: SEARCH_STEP_JOBS, ..list.clone() }).await?;
        if jobs.is_empty() {
            return Ok((found, None));
        }
        for job in &jobs {
            if found.len() == max {
                break;
            }
            offset = offset.saturating_add(1);
            bytes += job.frame.as_bytes().len();
            if contains(job, &lowercase) {
                found.push(row(job));
            }
        }
    }
    Ok((found, Some(offset)))
}

async fn retry_failed(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    Ok(Json::ok(json!({ "retried": admin.vhost()?.retry_failed_jobs(&queue_name(&queue)?).await? })))
}

/// A job to add.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "NewJob"))]
#[serde(deny_unknown_fields)]
pub(super) struct JobBody {
    data: Box<RawValue>,
    name: Option<String>,
    id: Option<String>,
    #[serde(default)]
    priority: i32,
    #[serde(default)]
    delay_ms: u64,
    attempts_max: Option<std::num::NonZeroU32>,
}

async fn add(admin: Admin, Path(queue): Path<String>, bytes: Bytes) -> ApiResult {
    let vhost = admin.vhost()?;
    let JobBody { data, name, id, priority, delay_ms, attempts_max } = body(&bytes)?;
    let frame = job_frame(name.as_deref(), None, Some(data.get()))
        .map_err(|error| Error::invalid(format!("invalid message: {error}")))?;
    let defaults = JobOptions::default();
    let max_attempts = attempts_max.map_or(defaults.max_attempts, u32::from);
    let job = NewJob {
        id: id.map(JobId::from),
        delay_ms,
        options: JobOptions { priority, max_attempts, ..defaults },
        ..NewJob::new(queue_name(&queue)?, frame)
    };
    let id = vhost.add_job(job).await?;
    Ok(Json::created(current_state(&vhost, &id).await?))
}

async fn set_paused(admin: Admin, Path(queue): Path<String>, is_paused: bool) -> ApiResult {
    admin.vhost()?.set_paused(&queue_name(&queue)?, is_paused).await?;
    Ok(Json::ok(json!({ "name": queue, "paused": is_paused })))
}

pub(super) async fn read(admin: &Admin, id: &str) -> Result<JobInfo, Error> {
    match admin.vhost()?.call_jobs(JobRequest::Get(JobId::from(id))).await? {
        JobReply::Jobs(mut jobs) if jobs.len() == 1 => Ok(jobs.remove(0)),
        other => Err(unexpected_job_reply(other)),
    }
}

async fn get_job(admin: Admin, Path(id): Path<String>) -> Result<Response, Error> {
    let job = read(&admin, &id).await?;
    Ok(Tagged(job.etag(), Json(StatusCode::OK, JobDetails::new(&job))).into_response())
}

async fn remove(admin: Admin, Path(id): Path<String>) -> ApiResult {
    admin.vhost()?.delete_job(&JobId::from(id.as_str())).await?;
    Ok(Json::ok(json!({ "id": id })))
}

async fn retry(admin: Admin, Path(id): Path<String>) -> ApiResult {
    let vhost = admin.vhost()?;
    let id = JobId::from(id);
    vhost.retry_job(&id).await?;
    Ok(Json::ok(current_state(&vhost, &id).await?))
}

async fn promote(admin: Admin, Path(id): Path<String>) -> ApiResult {
    let vhost = admin.vhost()?;
    let id = JobId::from(id);
    vhost.promote_job(&id).await?;
    Ok(Json::ok(current_state(&vhost, &id).await?))
}

/// Returns the job's id and its state after a change.
async fn current_state(vhost: &VhostAdmin, id: &JobId) -> Result<Value, Error> {
    Ok(json!({ "id": &**id, "state": vhost.job_state(id).await?.map(state_name) }))
}
