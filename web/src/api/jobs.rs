//! Job routes: counts by state, lists, details and changes.

use axum::Router;
use axum::body::Bytes;
use axum::extract::Path;
use axum::routing::{get, post};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use framegate_adaptor_api::readable;
use framegate_broker::{
    Job, JobId, JobInfo, JobList, JobOptions, JobQueueStats, JobReason, JobReply, JobRequest, JobState,
    NewDependencies, NewJob, Reply, Request,
};
use framegate_frame::names::{DATACONTENTTYPE, TYPE};
use framegate_management::{Error, VhostAdmin};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::input::{body, integer};
use super::messages::build_frame;
use super::paging::Listing;
use super::{Admin, ApiResult, Json, queue_name};

const DEFAULT_PAGE_SIZE: u32 = 50;
/// The largest payload that a response includes. Larger data and results are reported by size only.
const PAYLOAD_BYTES_MAX: usize = 64 * 1024;
const STATES: [(JobState, &str); 7] = [
    (JobState::Waiting, "waiting"),
    (JobState::Prioritized, "prioritized"),
    (JobState::Delayed, "delayed"),
    (JobState::Active, "active"),
    (JobState::Completed, "completed"),
    (JobState::Failed, "failed"),
    (JobState::Dependent, "dependent"),
];

pub(super) fn routes() -> Router {
    Router::new()
        .route("/job-queues", get(queues))
        .route("/job-queues/{name}", get(show_queue))
        .route("/job-queues/{name}/jobs", get(list).post(add))
        .route("/job-queues/{name}/pause", post(|admin, name| set_paused(admin, name, true)))
        .route("/job-queues/{name}/resume", post(|admin, name| set_paused(admin, name, false)))
        .route("/jobs/{id}", get(get_job).delete(remove))
        .route("/jobs/{id}/retry", post(retry))
        .route("/jobs/{id}/promote", post(promote))
}

pub(super) async fn job_request(vhost: &VhostAdmin, request: JobRequest) -> Result<JobReply, Error> {
    match vhost.client().call(Request::Job(Box::new(request))).await? {
        Reply::Job(reply) => Ok(reply),
        other => Err(Error::unexpected(&other)),
    }
}

pub(super) fn unexpected_job_reply(reply: JobReply) -> Error {
    Error::unexpected(&Reply::Job(reply))
}

/// Lists the queues that have or have had jobs.
async fn read_queues(vhost: &VhostAdmin) -> Result<Vec<JobQueueStats>, Error> {
    match job_request(vhost, JobRequest::Figures).await? {
        JobReply::Figures(stats) => Ok(stats.queues),
        other => Err(unexpected_job_reply(other)),
    }
}

async fn queues(admin: Admin) -> ApiResult {
    let rows = read_queues(&admin.vhost()?).await?.iter().map(queue).collect();
    Listing::new("queues", &["name"]).respond(&admin.query, rows)
}

async fn show_queue(admin: Admin, Path(name): Path<String>) -> ApiResult {
    let (vhost, name) = (admin.vhost()?, queue_name(&name)?);
    // This fails with the usual errors if the queue is missing or hidden.
    vhost.queue(&name).await?;
    let stats = read_queues(&vhost).await?.into_iter().find(|stats| stats.name == name);
    Ok(Json::ok(queue(&stats.ok_or_else(|| Error::not_found(format!("queue '{name}' has no jobs")))?)))
}

fn queue(stats: &JobQueueStats) -> Value {
    let counts = &stats.counts;
    json!({
        "name": stats.name.as_str(),
        "paused": counts.is_paused,
        "waiting": counts.waiting,
        "prioritized": counts.prioritized,
        "delayed": counts.delayed,
        "active": counts.active,
        "completed": counts.completed,
        "failed": counts.failed,
        "dependent": counts.dependent,
    })
}

/// Lists a queue's jobs, newest first.
async fn list(admin: Admin, Path(queue): Path<String>) -> ApiResult {
    let (vhost, query) = (admin.vhost()?, &admin.query);
    let states = match query.get("state") {
        None => Vec::new(),
        Some(label) => {
            let known = STATES.iter().find(|(_, candidate)| candidate == label).map(|(state, _)| *state);
            let labels = STATES.map(|(_, label)| label).join(", ");
            vec![known.ok_or_else(|| {
                Error::bad_request(format!("invalid state {label:?}: expected one of {labels}"))
            })?]
        }
    };
    let (offset, max) =
        (integer(query, "offset")?.unwrap_or(0), integer(query, "max")?.unwrap_or(DEFAULT_PAGE_SIZE));
    // `held_back` also lists the ready jobs of a paused queue, which operators expect to see.
    let is_ready = |state: &JobState| matches!(state, JobState::Waiting | JobState::Prioritized);
    let held_back = states.iter().any(is_ready);
    let list = JobList { queue: queue_name(&queue)?, states, held_back, offset, max, descending: true };
    match job_request(&vhost, JobRequest::List(list)).await? {
        JobReply::Jobs(jobs) => Ok(Json::ok(json!({ "jobs": jobs.iter().map(summary).collect::<Vec<_>>() }))),
        other => Err(unexpected_job_reply(other)),
    }
}

/// A job to add.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobBody {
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
    let mut attributes = vec![(DATACONTENTTYPE, "application/json")];
    attributes.extend(name.as_deref().map(|name| (TYPE, name)));
    let defaults = JobOptions::default();
    let max_attempts = attempts_max.map_or(defaults.max_attempts, u32::from);
    let job = NewJob {
        queue: queue_name(&queue)?,
        id: id.map(JobId::from),
        frame: build_frame(&attributes, data.get().as_bytes())?,
        delay_ms,
        created_ms: None,
        terms: JobOptions { priority, max_attempts, ..defaults },
        ties: NewDependencies::default(),
        group: None,
    };
    let id = vhost.add_job(job).await?;
    Ok(Json::created(current_state(&vhost, &id).await?))
}

async fn set_paused(admin: Admin, Path(queue): Path<String>, is_paused: bool) -> ApiResult {
    admin.vhost()?.set_paused(&queue_name(&queue)?, is_paused).await?;
    Ok(Json::ok(json!({ "name": queue, "paused": is_paused })))
}

async fn get_job(admin: Admin, Path(id): Path<String>) -> ApiResult {
    match job_request(&admin.vhost()?, JobRequest::Get(JobId::from(id))).await? {
        JobReply::Jobs(jobs) if jobs.len() == 1 => Ok(Json::ok(details(&jobs[0]))),
        other => Err(unexpected_job_reply(other)),
    }
}

async fn remove(admin: Admin, Path(id): Path<String>) -> ApiResult {
    admin.vhost()?.delete_job(&JobId::from(id.as_str())).await?;
    Ok(Json::ok(json!({ "id": id })))
}

async fn retry(admin: Admin, Path(id): Path<String>) -> ApiResult {
    let (vhost, id) = (admin.vhost()?, JobId::from(id));
    vhost.retry_job(&id).await?;
    Ok(Json::ok(current_state(&vhost, &id).await?))
}

async fn promote(admin: Admin, Path(id): Path<String>) -> ApiResult {
    let (vhost, id) = (admin.vhost()?, JobId::from(id));
    vhost.promote_job(&id).await?;
    Ok(Json::ok(current_state(&vhost, &id).await?))
}

/// Returns the job's id and its state after a change.
async fn current_state(vhost: &VhostAdmin, id: &JobId) -> Result<Value, Error> {
    Ok(json!({ "id": &**id, "state": vhost.job_state(id).await?.map(state_name) }))
}

fn state_name(state: JobState) -> &'static str {
    STATES.iter().find(|(candidate, _)| *candidate == state).map_or("", |(_, label)| label)
}

/// Describes why an attempt failed.
fn reason(reason: JobReason) -> &'static str {
    match reason {
        JobReason::Explicit => "failed",
        JobReason::Attempts => "last attempt failed",
        JobReason::Timeout => "took too long",
        JobReason::Stalled => "worker was silent",
        JobReason::Discarded => "discarded",
    }
}

/// Returns the fields that lists show.
fn summary(info: &JobInfo) -> Value {
    let job = &info.job;
    json!({
        "id": &*job.id,
        "queue": job.queue.as_str(),
        "type": info.frame.attr("type"),
        "state": state_name(info.state),
        "priority": job.terms.priority,
        "attempts": job.attempts,
        "attempts_max": job.terms.max_attempts,
        "created_ms": job.created_ms,
        "run_ms": job.run_ms,
        "started_ms": info.active_ms.or(job.started_ms),
        "finished_ms": job.finished_ms,
        "error": error(job),
    })
}

/// Returns the error message of the job's last failed attempt.
fn error(job: &Job) -> Option<&str> {
    job.failures.last().and_then(|failure| failure.error.as_deref())
}

/// Returns the summary together with the job's data, result, history, log and dependencies.
fn details(info: &JobInfo) -> Value {
    let (job, frame) = (&info.job, &info.frame);
    let media_type = frame.attr("datacontenttype").unwrap_or_default();
    let mut fields = summary(info);
    let steps = job.steps.iter().map(
        |step| json!({ "state": state_name(step.state), "time_ms": step.at_ms, "error": step.error.as_deref() }),
    );
    let failures = job.failures.iter().map(|failure| {
        json!({
            "attempt": failure.attempt,
            "started_ms": failure.started_ms,
            "failed_ms": failure.failed_ms,
            "reason": reason(failure.reason),
            "error": failure.error.as_deref(),
        })
    });
    let log = job.logs.iter().map(|line| {
        let level = ["info", "warn", "error"].get(usize::from(line.level)).unwrap_or(&"error");
        json!({ "time_ms": line.at_ms, "level": level, "text": &*line.text })
    });
    let dependencies = info.ties.as_deref();
    let ids = |ids: &[JobId]| ids.iter().map(|id| json!(&**id)).collect::<Vec<_>>();
    let extra = json!({
        "media_type": media_type,
        "data": render_payload(media_type, frame.data()),
        // A result has the same media type as the job's data.
        "result": job.result.as_deref().map(|result| render_payload(media_type, result)),
        "progress": job.progress,
        "progress_text": job.progress_message.as_deref(),
        "stalls": job.stalls,
        "stack": job.stack.as_ref().map(|lines| lines.iter().map(|line| json!(&**line)).collect::<Vec<_>>()),
        "steps": steps.collect::<Vec<_>>(),
        "failures": failures.collect::<Vec<_>>(),
        "log": log.collect::<Vec<_>>(),
        "parent": dependencies.and_then(|dependencies| dependencies.parent.as_deref()),
        "children": dependencies.map(|dependencies| ids(&dependencies.children)).unwrap_or_default(),
        "needs": dependencies.map(|dependencies| ids(&dependencies.needs)).unwrap_or_default(),
    });
    if let (Value::Object(fields), Value::Object(extra)) = (&mut fields, extra) {
        fields.extend(extra);
    }
    fields
}

/// Renders a payload as `json`, `text` or `base64`, along with its size.
fn render_payload(media_type: &str, data: &[u8]) -> Value {
    let bytes = data.len();
    if bytes > PAYLOAD_BYTES_MAX {
        return json!({ "bytes": bytes });
    }
    if let Some(value) = readable(media_type, data) {
        return json!({ "bytes": bytes, "json": value });
    }
    match std::str::from_utf8(data) {
        Ok(text) => json!({ "bytes": bytes, "text": text }),
        Err(_) => json!({ "bytes": bytes, "base64": STANDARD.encode(data) }),
    }
}
