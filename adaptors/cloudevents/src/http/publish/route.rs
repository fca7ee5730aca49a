//! Handlers of the publish routes.
//!
//! While the broker blocks publishers, a request gets 503 instead of waiting. A client can act on `Retry-After`,
//! but not on a request that hangs.

use axum::body::Body;
use axum::extract::Request as HttpRequest;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Response, StatusCode};
use framegate_adaptor_api::http::EngineTopics;
use framegate_adaptor_api::{Client, Warnings};
use framegate_broker::external::EngineFailure;
use framegate_broker::{Answer, BrokerError, Effect, Publish, Reply, Request, RequestId, Role};
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use super::target::{Target, publish_error, report_too_large};
use super::{
    Accepted, EachAccepted, Mode, PreparedEvent, PublishContext, Submission, batch_accepted, batch_error,
    mistakes, partial, prefers, read, with_position,
};
use crate::http::batch::{self, Label};
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::response::{accepted_response, json_response};
use crate::http::{Context, body};

/// Publishes the events in a request and responds once they are stored.
pub(crate) async fn publish(
    context: &Context,
    client: &Client,
    query: &Query,
    request: HttpRequest,
    target: Option<&Target>,
) -> Result<Response<Body>, Problem> {
    let (mut headers, submission) = read_request(context, client, query, request, target).await?;
    let event = match submission.with_topic_option(query, target)? {
        Submission::Single(prepared) => prepared,
        // Boxed, so that the future of a single event stays small.
        Submission::Batch(events) => {
            return publish_batch(context, client, &headers, target, events).boxed().await;
        }
    };
    let mut warnings = mistakes::find(&headers, &event);
    if let Some(Target::Topic(topic)) = target {
        warnings.check_topic(topic);
    }
    let PreparedEvent { attributes, publish, .. } = event;
    // The values keep the connection's read buffer from being reused. The map itself serves the response.
    headers.clear();
    let published = client.publish(publish).await.map_err(|error| publish_error(target, error))?;
    let accepted = Accepted::new(&attributes, &published);
    warnings.log(&context.codec.state);
    let body = match published.position {
        None if warnings.as_slice().is_empty() => accepted.encode(),
        None => json!(warnings.attach(accepted)).to_string().into(),
        Some(position) => with_position(json!(warnings.attach(accepted)), position).to_string().into(),
    };
    Ok(accepted_response(headers, body))
}

/// Reads and converts the request body. Also returns the request headers.
pub(crate) async fn read_request(
    context: &Context,
    client: &Client,
    query: &Query,
    request: HttpRequest,
    target: Option<&Target>,
) -> Result<(HeaderMap, Submission), Problem> {
    let (Parts { headers, .. }, body) = request.into_parts();
    let mode = Mode::from_headers(&headers)?;
    let permission = match target {
        Some(target) => target.authorize(client),
        None => Target::authorize_any(client, query.get("topic")),
    };
    // A limit of 0 discards a forbidden body without buffering it, so that the connection stays usable.
    let bytes_max = if permission.is_ok() { mode.bytes_max(&context.settings) } else { 0 };
    let body = body::read(&headers, body, bytes_max, &context.http.budget).await;
    let report = |problem: &Problem| report_too_large(client, target, problem);
    let body = permission.and(body).inspect_err(report)?;
    let publish_context = PublishContext {
        codec: &context.codec,
        headers: &headers,
        target,
        fallback: query.get("topic"),
        event_type: query.get("type").filter(|text| !text.is_empty()),
        vhost: &client.vhost,
        user: client.principal.name(),
        account: client.principal.account(),
        now_ms: context.codec.state.calendar_now_ms(),
        settings: &context.settings,
    };
    let submission = read(&publish_context, mode, body).inspect_err(report)?;
    if let Submission::Batch(events) = &submission {
        events.iter().filter_map(|event| event.as_ref().err()).for_each(report);
    }
    Ok((headers, submission))
}

async fn publish_batch(
    context: &Context,
    client: &Client,
    headers: &HeaderMap,
    target: Option<&Target>,
    events: Vec<Result<PreparedEvent, Problem>>,
) -> Result<Response<Body>, Problem> {
    let mut warnings = Warnings::default();
    if let Some(Target::Topic(topic)) = target {
        warnings.check_topic(topic);
    }
    let count = events.len();
    let (status, mut body) = if prefers(headers, "return", "representation") {
        publish_valid(context, client, target, events).await?
    } else if prefers(headers, "results", "each") {
        let attributes: Vec<_> = events.iter().flatten().map(|event| event.attributes.clone()).collect();
        let reply = publish_all(client, target, events).await?;
        warnings.log(&context.codec.state);
        let body = serde_json::to_vec(&warnings.attach(EachAccepted::new(&attributes, reply.published())));
        let body = body.map_err(|error| Problem::new(500, "internal", error.to_string()))?;
        return Ok(accepted_response(HeaderMap::new(), body.into()));
    } else {
        (StatusCode::ACCEPTED, batch_accepted(count, publish_all(client, target, events).await?.published()))
    };
    warnings.log(&context.codec.state);
    if !warnings.as_slice().is_empty() {
        body["warnings"] = json!(warnings.as_slice());
    }
    Ok(json_response(status, &body))
}

/// Publishes a batch atomically.
async fn publish_all(
    client: &Client,
    target: Option<&Target>,
    events: Vec<Result<PreparedEvent, Problem>>,
) -> Result<Reply, Problem> {
    if let Some(problem) = batch_error(&events) {
        return Err(problem);
    }
    if events.is_empty() {
        return Ok(Reply::Done);
    }
    let events: Vec<_> = events.into_iter().flatten().collect();
    let labels: Vec<_> = events.iter().map(Label::of).collect();
    let reply = client.broker.call(&client.principal, &client.vhost, batch::request(events)).await;
    reply.map_err(|error| batch::refusal(error, &labels, |error| publish_error(target, error)))
}

/// Publishes the valid events in order, and reports the others.
async fn publish_valid(
    context: &Context,
    client: &Client,
    target: Option<&Target>,
    events: Vec<Result<PreparedEvent, Problem>>,
) -> Result<(StatusCode, Value), Problem> {
    let mut valid = Vec::new();
    let mut rejected = Vec::new();
    for (index, event) in events.into_iter().enumerate() {
        match event {
            Ok(prepared) => valid.push(((index, Label::of(&prepared)), prepared.publish)),
            Err(problem) => rejected.push((index, problem)),
        }
    }
    let (labels, publishes): (Vec<(usize, Label)>, Vec<Publish>) = valid.into_iter().unzip();
    let failures = publish_each(context, client, publishes).await?;
    let accepted = labels.len() - failures.len();
    let is_outage = |error: &BrokerError| {
        matches!(error, BrokerError::Engine { failure: EngineFailure::Unavailable, .. })
    };
    if let (0, Some((_, error))) = (accepted, failures.iter().find(|(_, error)| is_outage(error))) {
        return Err(error.clone().into());
    }
    rejected.extend(failures.into_iter().map(|(at, error)| {
        let (index, label) = &labels[at];
        (*index, publish_error(target, error).caused_by(label.culprit(*index)))
    }));
    rejected.sort_by_key(|(index, _)| *index);
    if let (0, Some((_, first))) = (accepted, rejected.first()) {
        let detail = format!("no event of the batch was accepted; first error: {}", first.detail);
        let violations =
            rejected.iter().flat_map(|(_, problem)| problem.violations.clone()).take(100).collect();
        let culprit = first.culprit.clone();
        return Err(Problem { violations, culprit, ..Problem::new(422, "nothing_accepted", detail) });
    }
    Ok((StatusCode::OK, partial(accepted, &rejected)))
}

/// Publishes messages in order, each at most once. Returns the index and the error of each that failed.
async fn publish_each(
    context: &Context,
    client: &Client,
    publishes: Vec<Publish>,
) -> Result<Vec<(usize, BrokerError)>, BrokerError> {
    let engines = context.http.state().get::<EngineTopics>();
    let is_external = |publish: &Publish| publish.keys.iter().any(|key| engines.contains(&client.vhost, key));
    if publishes.iter().any(is_external) {
        // An engine keeps its part of a failed atomic batch, so a second attempt would store that part twice.
        // While publishers are blocked, a connection would wait, whereas the calls below are refused.
        if client.broker.publishers_unblocked().now_or_never().is_some() {
            return publish_pipelined(client, publishes).await;
        }
    } else if client.publish_all(publishes.clone()).await.is_ok() {
        return Ok(Vec::new());
    }
    let mut failures = Vec::new();
    for (index, publish) in publishes.into_iter().enumerate() {
        if let Err(error) = client.publish(publish).await {
            failures.push((index, error));
        }
    }
    Ok(failures)
}

/// Publishes over a connection, which keeps the order without waiting for the engine after each message.
async fn publish_pipelined(
    client: &Client,
    publishes: Vec<Publish>,
) -> Result<Vec<(usize, BrokerError)>, BrokerError> {
    // The limit on HTTP connections bounds these connections.
    let (connection, mut outbox) =
        client.broker.connect(&client.principal, &client.vhost, "http batch", Role::Internal)?;
    let mut unanswered = publishes.len();
    let mut requests = Vec::with_capacity(unanswered);
    for (publish, id) in publishes.into_iter().zip(1..) {
        requests.push((RequestId(id), Request::Publish(Publish { answer: Answer::Reply, ..publish })));
    }
    connection.submit(requests).await?;
    let mut failures = Vec::new();
    while unanswered > 0 {
        for effect in outbox.recv().await.ok_or(BrokerError::Stopping)? {
            if let Effect::Reply(id, result) = effect {
                unanswered -= 1;
                failures.extend(result.err().map(|error| (id.0 as usize - 1, error)));
            }
        }
    }
    Ok(failures)
}
