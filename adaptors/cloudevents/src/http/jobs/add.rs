//! `POST /v1/queues/{queue}/jobs`: adds a job, or an array of jobs atomically.
//!
//! An `Idempotency-Key` enters the same stored window as that of a publish. It therefore also covers a retry that
//! arrives after the job was completed, removed or cancelled.

use std::collections::HashSet;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Response, StatusCode};
use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::{
    DedupTarget, content_hash, dedup_key, read_array, state_name, strip_byte_order_mark,
};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_broker::{Access, BrokerError, Dedup, JobId, JobReply, JobRequest, Kind, Name, NewJob};
use serde_json::json;
use uuid::Uuid;

use super::input::{JobInput, invalid, parse};
use super::{call, is_hidden, refusal};
use crate::http::batch::Culprit;
use crate::http::input::Route;
use crate::http::problem::Problem;
use crate::http::publish::{IDEMPOTENCY_KEY, Target, report_too_large};
use crate::http::response::json_response;
use crate::http::{Context, body};

pub(super) async fn add(
    context: &Context,
    client: &Client,
    route: Route,
    queue: &str,
    request: Request,
) -> Result<Response<Body>, Problem> {
    let Client { principal, vhost, .. } = client;
    let queue = Name::declared(queue)?;
    let (head, body) = request.into_parts();
    let permission = principal.check(Access::Write, Kind::Queue, &queue, vhost);
    // A limit of 0 discards a forbidden body without buffering it.
    let bytes_max = if permission.is_ok() { context.settings.batch_bytes_max } else { 0 };
    let body = body::read(&head.headers, body, bytes_max, &context.http.budget).await;
    permission.inspect_err(|error| client.report_refusal(error))?;
    let report = |problem: &Problem| report_too_large(client, Some(&Target::Queue(queue.clone())), problem);
    let body = body.inspect_err(report)?;
    let json = strip_byte_order_mark(&body).trim_ascii_start();
    let is_batch = json.starts_with(b"[");
    let mut jobs = if is_batch {
        read_batch(context, route, &queue, json)
    } else {
        route.check_body(json)?;
        read_job(context, &queue, json, "").map(|job| vec![job])
    }
    .inspect_err(report)?;

    let dedup = head.headers.get(IDEMPOTENCY_KEY).map(|key| {
        let identity = [principal.name().as_bytes(), &principal.account().to_be_bytes(), key.as_bytes()];
        Dedup {
            key: dedup_key(&["job", vhost.as_str()], DedupTarget::Queue(&queue), &identity),
            content: content_hash([json]),
        }
    });
    let trace = TraceContext::from_http(&head.headers);
    let has_own_id: Vec<_> = jobs.iter().map(|job| job.has_custom_id).collect();
    let mut ids = Vec::with_capacity(jobs.len());
    for (job, index) in jobs.iter_mut().zip(0..) {
        ids.push(job.id.get_or_insert_with(|| generate_id(dedup, index)).to_string());
        if let Some(trace) = &trace {
            job.frame = trace.apply(job.frame.clone());
        }
    }
    if let Some(last) = jobs.last_mut() {
        last.dedup = dedup;
    }

    let reply = call(client, JobRequest::PushFlow(jobs)).await.map_err(|error| {
        let (index, error) = error.split();
        let problem = match error {
            BrokerError::Conflict => {
                Problem::new(409, "conflict", "the Idempotency-Key was already used with another body")
            }
            error if is_hidden(&error) => Problem::new(409, "exists", "a job with this id already exists"),
            error => refusal(error),
        };
        match index {
            Some(index) => {
                problem.caused_by(Culprit::new(index, has_own_id[index].then(|| ids[index].clone())))
            }
            None => problem,
        }
    })?;
    let mut added = if is_batch { json!({"ids": ids}) } else { json!({"id": ids.first()}) };
    if let JobReply::Jobs(jobs) = &reply
        && let Some(job) = jobs.first().filter(|_| !is_batch)
    {
        added["state"] = state_name(job.state).into();
    }
    added["duplicate"] = matches!(reply, JobReply::Ignored(_)).into();
    Ok(json_response(StatusCode::ACCEPTED, &added))
}

/// With an `Idempotency-Key`, ids derive from it, so that the response to a retry has those of the stored jobs.
fn generate_id(dedup: Option<Dedup>, index: u128) -> JobId {
    let derive = |dedup: Dedup| {
        uuid::Builder::from_custom_bytes((u128::from_be_bytes(dedup.key) ^ index).to_be_bytes()).into_uuid()
    };
    dedup.map_or_else(Uuid::now_v7, derive).to_string().into()
}

fn read_batch(context: &Context, route: Route, queue: &Name, json: &[u8]) -> Result<Vec<NewJob>, Problem> {
    let max = context.settings.batch_events_max;
    let (elements, count) = read_array(json, max)
        .map_err(|error| Problem::new(400, "bad_request", format!("the body is invalid: {error}")))?;
    if count > max {
        return Err(Problem::new(
            413,
            "too_large",
            format!("the batch has {count} jobs: expected at most {max}"),
        ));
    }
    let target = Target::Queue(queue.clone());
    let mut ids = HashSet::new();
    let mut jobs = Vec::with_capacity(count);
    for (index, element) in elements.into_iter().enumerate() {
        let prefix = format!("/{index}");
        let text = element.get().as_bytes();
        let blame = |problem: Problem| problem.caused_by(Culprit::read(index, text, Some(&target), None));
        // The error for the whole body has the element's position in its text.
        route.check_body(text).map_err(|own| blame(route.check_body(json).err().unwrap_or(own)))?;
        let job = read_job(context, queue, text, &prefix).map_err(blame)?;
        if let Some(id) = &job.id
            && !ids.insert(JobId::clone(id))
        {
            return Err(blame(invalid(&prefix, "id", &format!("repeats the id {id:?}"))));
        }
        jobs.push(NewJob { position: Some(index), ..job });
    }
    Ok(jobs)
}

fn read_job(context: &Context, queue: &Name, json: &[u8], prefix: &str) -> Result<NewJob, Problem> {
    let now_ms = context.codec.state.calendar_now_ms();
    parse::<JobInput<'_>>(json, prefix)?.into_job(queue.clone(), now_ms, prefix)
}
