//! Handlers of the publish routes.

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::http::{HeaderMap, Response, StatusCode};
use framegate_adaptor_api::{Client, now_ms};
use framegate_broker::external::EngineFailure;
use framegate_broker::sort::SharedSort as _;
use framegate_broker::{BrokerError, Publish};
use serde_json::Value;

use super::target::{Target, publish_error};
use super::{
    Mode, PreparedEvent, PublishContext, Submission, accepted, batch_accepted, batch_error, partial, prefers,
    read, with_position,
};
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::response::json_response;
use crate::http::{Context, body};

/// Publishes the events in a request and responds once they are stored.
pub(crate) async fn publish(
    context: &Context,
    client: &Client,
    query: &Query,
    request: HttpRequest,
    target: Option<&Target>,
) -> Result<Response<Body>, Problem> {
    let (headers, submission) = read_request(context, client, query, request, target).await?;
    let (status, body) = match submission {
        Submission::Single(prepared) => {
            let result = client.publish_with_position(prepared.publish).await;
            let (published, position) = result.map_err(|error| publish_error(target, error))?;
            let body = accepted(&prepared.id, &prepared.source, &published);
            (StatusCode::ACCEPTED, position.into_iter().fold(body, with_position))
        }
        Submission::Batch(events) if prefers(&headers, "return", "representation") => {
            publish_valid(client, target, events).await?
        }
        Submission::Batch(events) => publish_all(client, target, events).await?,
    };
    Ok(json_response(status, &body))
}

/// Reads and converts the request body. Also returns the request headers.
pub(crate) async fn read_request(
    context: &Context,
    client: &Client,
    query: &Query,
    request: HttpRequest,
    target: Option<&Target>,
) -> Result<(HeaderMap, Submission), Problem> {
    let (parts, body) = request.into_parts();
    let mode = Mode::from_headers(&parts.headers)?;
    let body =
        body::read(&parts.headers, body, mode.bytes_max(&context.settings), &context.http.budget).await?;
    let publish_context = PublishContext {
        codec: &context.codec,
        headers: &parts.headers,
        target,
        fallback: query.get("topic"),
        vhost: &client.vhost,
        user: client.principal.name(),
        now_ms: now_ms(),
        settings: &context.settings,
    };
    let submission = read(&publish_context, mode, body)?;
    Ok((parts.headers, submission))
}

/// Publishes a batch atomically.
async fn publish_all(
    client: &Client,
    target: Option<&Target>,
    events: Vec<Result<PreparedEvent, Problem>>,
) -> Result<(StatusCode, Value), Problem> {
    if let Some(problem) = batch_error(&events) {
        return Err(problem);
    }
    let count = events.len();
    let publishes: Vec<Publish> = events.into_iter().flatten().map(|prepared| prepared.publish).collect();
    let positions =
        client.publish_all_with_positions(publishes).await.map_err(|error| publish_error(target, error))?;
    Ok((StatusCode::ACCEPTED, batch_accepted(count, &positions)))
}

/// Publishes the valid events atomically or, if the broker rejects that, one at a time in order.
async fn publish_valid(
    client: &Client,
    target: Option<&Target>,
    events: Vec<Result<PreparedEvent, Problem>>,
) -> Result<(StatusCode, Value), Problem> {
    let (mut valid, mut rejected) = (Vec::new(), Vec::new());
    for (index, event) in events.into_iter().enumerate() {
        match event {
            Ok(prepared) => valid.push((index, prepared.publish)),
            Err(problem) => rejected.push((index, problem)),
        }
    }
    let mut accepted = valid.len();
    if let Err(error) = client.publish_all(valid.iter().map(|(_, publish)| publish.clone()).collect()).await {
        // Do not retry event by event if the engine is unavailable: each attempt would time out as well.
        if matches!(error, BrokerError::Engine { failure: EngineFailure::Unavailable, .. }) {
            return Err(error.into());
        }
        accepted = 0;
        for (index, publish) in valid {
            match client.publish(publish).await {
                Ok(_) => accepted += 1,
                Err(error) => rejected.push((index, publish_error(target, error))),
            }
        }
    }
    rejected.shared_sort_by_key(|(index, _)| *index);
    if let (0, Some((_, first))) = (accepted, rejected.first()) {
        let detail = format!("no event of the batch was accepted; first error: {}", first.detail);
        let violations =
            rejected.iter().flat_map(|(_, problem)| problem.violations.clone()).take(100).collect();
        return Err(Problem { violations, ..Problem::new(422, "nothing_accepted", detail) });
    }
    Ok((StatusCode::OK, partial(accepted, &rejected)))
}
