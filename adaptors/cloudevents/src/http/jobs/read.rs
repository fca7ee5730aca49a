//! `GET /v1/jobs/{id}`: shows a job, at once or when it has finished.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::http::{LongPoll, extend_timeout};
use framegate_adaptor_api::internal::state_name;
use framegate_adaptor_api::payload::{Accept, MediaClass};
use framegate_adaptor_api::sharding::client_stopping;
use framegate_broker::{BrokerError, JobError, JobInfo, JobReply, JobRequest, JobState};
use framegate_frame::names::{DATACONTENTTYPE, TYPE};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{call, charged_response, format_time, job_refusal, not_found};
use crate::http::Context;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::routes::track_poll;
use crate::limits::POLL_WAIT_MAX;

pub(super) async fn get(
    context: &Context,
    client: &Client,
    id: &str,
    query: &Query,
    request: Request,
) -> Result<Response<Body>, Problem> {
    let mut outcome = None;
    if let Some(wait_s) = query.number("wait", 0, POLL_WAIT_MAX.as_secs())?.filter(|seconds| *seconds > 0) {
        LongPoll::begin(request.extensions());
        extend_timeout(Duration::from_secs(wait_s));
        let tracked = track_poll(context, client, &request)?;
        let mut stopping = client_stopping(&context.http.stopping);
        let wait = async {
            tokio::select! {
                reply = call(client, JobRequest::WaitOutcome(id.into(), wait_s * 1000)) => reply,
                Ok(_) = stopping.wait_for(|stopping| *stopping) => Err(BrokerError::Stopping),
            }
        };
        let reply = tracked.run(Box::pin(wait)).await.map_err(|order| Problem::from(&order))?;
        outcome = Some(reply.map_err(|error| job_refusal(id, error))?);
    }
    match (call(client, JobRequest::Get(id.into())).await, outcome) {
        (Ok(JobReply::Jobs(jobs)), _) if !jobs.is_empty() => describe(context, client, &jobs[0]),
        // The job was removed as it finished.
        (Err(BrokerError::Job(JobError::Unknown(_))), Some(JobReply::Waited(Some(result)))) => respond(
            context,
            client,
            &json!({"id": id, "state": state_name(JobState::Completed)}),
            None,
            result.as_ref(),
        ),
        (Err(BrokerError::Job(JobError::Unknown(_))), Some(JobReply::Failed(error))) => {
            let members = json!({"id": id, "state": state_name(JobState::Failed), "error": error.as_deref()});
            respond(context, client, &members, None, None)
        }
        (Err(error), _) => Err(job_refusal(id, error)),
        (Ok(_), _) => Err(not_found("job", id)),
    }
}

fn describe(context: &Context, client: &Client, info: &JobInfo) -> Result<Response<Body>, Problem> {
    let job = &info.job;
    let time = |ms| format_time(context, ms);
    let frame = context.codec.with_accept(Accept::Json).to_event(&info.frame);
    let members = json!({
        "id": &*job.id,
        "queue": job.queue.as_str(),
        "name": frame.attr(TYPE),
        "state": state_name(info.state),
        "priority": job.options.priority,
        "attempts": job.options.max_attempts,
        "failedAttempts": job.attempts,
        "progress": Some(job.progress).filter(|progress| *progress > 0.0),
        "createdAt": time(job.created_ms),
        "runAt": time(job.run_ms),
        "startedAt": info.active_ms.or(job.started_ms).map(time),
        "finishedAt": job.finished_ms.map(time),
        "error": job.failures.last().and_then(|failure| failure.error.as_deref()),
    });
    let data = (frame.attr(DATACONTENTTYPE).unwrap_or_default(), frame.data());
    respond(context, client, &members, Some(data).filter(|(_, data)| !data.is_empty()), job.result.as_ref())
}

/// A member of the response. Payloads are not parsed into a `Value`, which would round their numbers.
#[derive(Serialize)]
#[serde(untagged)]
enum Member<'a> {
    Value(&'a Value),
    Json(&'a RawValue),
    Text(&'a str),
    Base64(String),
}

/// Responds with the `members` that are not null, the data with its media type, and the stored result.
fn respond(
    context: &Context,
    client: &Client,
    members: &Value,
    data: Option<(&str, &[u8])>,
    result: Option<&Bytes>,
) -> Result<Response<Body>, Problem> {
    let result = result.map(|result| client.broker.job_result(result));
    let members = members.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    let mut body: BTreeMap<&str, Member<'_>> =
        members.map(|(name, value)| (name.as_str(), Member::Value(value))).collect();
    body.extend(data.map(|(media_type, data)| payload(["data", "data_base64"], media_type, data)));
    body.extend(
        result.as_ref().map(|(media_type, data)| payload(["result", "result_base64"], media_type, data)),
    );
    charged_response(context, &body)
}

fn payload<'a>([name, binary_name]: [&'a str; 2], media_type: &str, data: &'a [u8]) -> (&'a str, Member<'a>) {
    let readable = match MediaClass::of(media_type) {
        MediaClass::Json => serde_json::from_slice(data).ok().map(Member::Json),
        MediaClass::Text => str::from_utf8(data).ok().map(Member::Text),
        _ => None,
    };
    readable.map_or_else(|| (binary_name, Member::Base64(STANDARD.encode(data))), |member| (name, member))
}
