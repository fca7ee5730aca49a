//! Jobs and their schedules.
//!
//! All users of a vhost share the ids of jobs and the names of schedules. One that belongs to a queue which the
//! caller may not read is answered like a missing one, unless the caller's permissions allow the request.

mod add;
mod input;
mod read;
mod schedules;

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::internal::state_name;
use framegate_broker::internal::HIDDEN_NAME;
use framegate_broker::{BrokerError, JobChange, JobError, JobReply, JobRequest, Reply, Request};
use serde::{Deserialize, Serialize};

use super::Context;
use super::input::Route;
use super::problem::Problem;
use super::query::Query;
use super::response::{charged_json, typed_response};
use super::table::JobAction;
use crate::limits::JOB_CHANGE_BYTES_MAX;

/// Runs an action. `name` is the queue, job id or schedule in the path.
pub(super) async fn serve(
    context: &Context,
    client: &Client,
    action: JobAction,
    route: Route,
    name: &str,
    query: &Query,
    request: HttpRequest,
) -> Result<Response<Body>, Problem> {
    match action {
        JobAction::Add => add::add(context, client, route, name, request).await,
        JobAction::Get => read::get(context, client, name, query, request).await,
        JobAction::Reschedule => {
            let Due { delay, run_at } = input::parse(&read_body(context, route, request).await?, "")?;
            let now_ms = context.codec.state.calendar_now_ms();
            let delay_ms = input::delay_ms(delay, run_at.as_deref(), now_ms, "")?
                .ok_or_else(|| input::invalid("", "delay", "or /runAt is required"))?;
            change(client, name, JobChange::Reschedule(now_ms + delay_ms)).await
        }
        JobAction::Cancel => {
            read_body(context, route, request).await?;
            change(client, name, JobChange::CancelPending).await
        }
        JobAction::ListSchedules => schedules::list(context, client, query).await,
        JobAction::SetSchedule => {
            let body = read_body(context, route, request).await?;
            schedules::set(context, client, name, &body).await
        }
        JobAction::DeleteSchedule => {
            read_body(context, route, request).await?;
            schedules::delete(client, name).await
        }
    }
}

async fn read_body(context: &Context, route: Route, request: HttpRequest) -> Result<Bytes, Problem> {
    let (head, body) = request.into_parts();
    route.read_body(context, &head.headers, body, JOB_CHANGE_BYTES_MAX).await
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Due {
    #[serde(default, deserialize_with = "input::present")]
    delay: Option<u64>,
    #[serde(default, deserialize_with = "input::present")]
    run_at: Option<String>,
}

async fn change(client: &Client, id: &str, change: JobChange) -> Result<Response<Body>, Problem> {
    call(client, JobRequest::Change(id.into(), None, change))
        .await
        .map_err(|error| job_refusal(id, error))?;
    Ok(no_content())
}

async fn call(client: &Client, request: JobRequest) -> Result<JobReply, BrokerError> {
    match client.call(Request::Job(Box::new(request))).await? {
        Reply::Job(reply) => Ok(reply),
        _ => Ok(JobReply::Done),
    }
}

/// Responds to a read. A large response is refused once half of the budget is used, to leave room for publishers.
fn charged_response(context: &Context, body: &impl Serialize) -> Result<Response<Body>, Problem> {
    let json = serde_json::to_vec(body).map_err(|error| Problem::new(500, "internal", error.to_string()))?;
    // Like a small request, a small response is always served.
    if json.len() <= 32 * 1024 {
        return Ok(typed_response("application/json", json));
    }
    let budget = &context.http.budget;
    if budget.used() > budget.max() / 2 {
        return Err(Problem::new(503, "overloaded", "too little memory is free to send the response"));
    }
    Ok(charged_json(&context.http, json))
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Returns whether a request has reached a queue whose name the caller may not learn.
fn is_hidden(error: &BrokerError) -> bool {
    matches!(error, BrokerError::Forbidden { name, .. } if name.as_str() == HIDDEN_NAME)
}

fn not_found(noun: &str, name: &str) -> Problem {
    let detail = format!("{noun} {name:?} does not exist, or you lack the permission on its queue");
    Problem::new(404, "not_found", detail)
}

/// Converts the error of a request that names a job.
fn job_refusal(id: &str, error: BrokerError) -> Problem {
    if is_hidden(&error) || matches!(error, BrokerError::Job(JobError::Unknown(_))) {
        return not_found("job", id);
    }
    refusal(error)
}

fn refusal(error: BrokerError) -> Problem {
    match error {
        BrokerError::Job(JobError::WrongState { id, state }) => {
            let detail = format!("job {id:?} is {}: expected a waiting or delayed job", state_name(state));
            Problem::new(409, "wrong_state", detail)
        }
        BrokerError::Job(JobError::Exists(id)) => {
            Problem::new(409, "exists", format!("job {id:?} already exists"))
        }
        BrokerError::Job(error @ JobError::TooLarge { .. }) => {
            Problem::new(413, "too_large", error.to_string())
        }
        error => error.into(),
    }
}

/// Formats a time of the broker's clock, which differs from the calendar after the system clock was set.
fn format_time(context: &Context, broker_ms: u64) -> String {
    let offset_ms =
        context.codec.state.calendar_now_ms().cast_signed() - context.http.broker_now_ms().cast_signed();
    // The two clocks are not read at the same instant, and the broker follows steps of less than a second.
    crate::event::format_time(broker_ms.saturating_add_signed(if offset_ms.abs() < 1000 {
        0
    } else {
        offset_ms
    }))
}
