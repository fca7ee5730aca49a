//! `/v1/sse`: topics, queues and consumer groups as Server-Sent Events.

mod body;
mod encode;
mod ending;
mod filter;
mod queue;
mod request;
mod topic;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use framegate_adaptor_api::connections::{Connections, ControlledBody, RenewalError, Tracked};
use framegate_adaptor_api::http::Clocks;
use framegate_adaptor_api::internal::{AcksOnWrite, StreamRoute, is_event_source};
use framegate_adaptor_api::sharding::client_stopping;
use framegate_adaptor_api::{Client, Credentials, LoginError};
use framegate_broker::feed::From as Start;
use framegate_broker::{BrokerError, Connection, Cursor, Name, Outbox, Role, Subscribe};
use tokio::time::Instant;
use uuid::Uuid;

use self::body::{StreamBody, StreamOptions};
use self::filter::Filtered;
use self::queue::QueueSource;
pub(crate) use self::request::in_band_error;
use self::request::{StreamRequest, lifetime, response};
use self::topic::{Losses, TopicSource};
use crate::event::Location;
use crate::http::Context;
use crate::http::problem::Problem;
use crate::http::query::Query;
use crate::http::response::append_warnings;
use crate::settings::Settings;
use crate::source::{Source, resume};

/// What the server needs in order to queue the requests for streams, and to answer those that it refuses.
pub(crate) const ROUTE: StreamRoute = StreamRoute {
    path: "/v1/sse",
    id_since: resume::id_since,
    has_control: |query| query.get("control") != Some("false"),
};

/// Subscribes and returns the streaming response.
pub(crate) async fn open(
    context: &Context,
    client: Client,
    tracked: Tracked,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Response<Body>, Problem> {
    let request = StreamRequest::read(headers, query)?;
    let settings = &context.settings;
    let id = tracked.stream_id();
    let codec = context.codec.with_accept(request.accept);
    let lifetime = lifetime(settings, Uuid::new_v4());
    let options = |start| StreamOptions {
        opening: opening(&request, settings, headers, start),
        clocks: Clocks::new(settings.heartbeat(), lifetime, context.http.stopping.clone()),
        last_events: context.http.state().get(),
        id: id.as_str().into(),
        broker: Some(client.broker.clone()),
        has_control: request.has_control,
    };
    let (body, resumed): (Box<dyn ControlledBody>, _) = match &request.source {
        Source::Topics(patterns, from, slow) => {
            let Client { broker, principal, vhost } = &client;
            principal.check_patterns(patterns, vhost).inspect_err(|error| client.report_refusal(error))?;
            if Box::pin(request.ending.has_passed(&client, patterns, from, &codec)).await? {
                return Ok(no_content());
            }
            let subscribe = |from: &Start| {
                let subscribe =
                    Subscribe { patterns: patterns.clone(), from: from.clone().with_loss_notice() };
                broker.subscribe_filtered(
                    principal,
                    vhost,
                    subscribe,
                    request.filters.for_start(from, &codec),
                )
            };
            let mut subscription = subscribe(from).await?;
            // A client that returns after a refusal is owed both its `rewind` and the events since that refusal.
            if let Start::Time(_) = from
                && let Some(rewind) = resume::rewind(query)?
            {
                let rewound = subscribe(&rewind).await?;
                if rewound.cursor().position < subscription.cursor().position {
                    subscription = rewound;
                }
            }
            if !request.has_control && !subscription.resumed_exactly() {
                let detail = "events after the requested position are no longer stored; from=earliest reads those that remain";
                return Err(Problem::new(410, "lost", detail));
            }
            tracked.set_subscriptions(patterns);
            request.warnings().log(context.http.state());
            subscription.set_slow_consumer_policy(*slow);
            let resumed = resume::header_value(from, subscription.resumed_exactly());
            let start = subscription.cursor();
            let presence = request.has_presence.then(|| subscription.watch_presence());
            let feed = Filtered::new(subscription, request.filters.clone(), Arc::clone(&codec));
            let source = TopicSource::new(feed, start, request.format, codec)
                .with_connection(connect_for_events(&client, &tracked, patterns)?)
                .with_presence(presence)
                .with_live_notice(request.announces_live)
                .with_ending(&request.ending)
                .with_losses(Losses::new(request.has_control, *slow));
            let has_cursor = matches!(from, Start::After(_) | Start::LastPerTopicAfter(_));
            (
                Box::new(StreamBody::new(source, &client.principal, options((!has_cursor).then_some(start)))),
                resumed,
            )
        }
        Source::Leased(leased) => {
            let ends_at = lifetime.map(|lifetime| Instant::now() + lifetime);
            let stopping = client_stopping(&context.http.stopping);
            let (source, is_lost) =
                QueueSource::start(&client, leased, &request, codec, stopping, ends_at).await?;
            tracked.set_broker_connection(source.connection_id());
            let mut options = options(None);
            if is_lost && request.has_control {
                let notice =
                    encode::control(None, &serde_json::json!({"lost": true, "requested": query.get("from")}));
                options.opening = [options.opening, notice].concat().into();
            }
            (
                Box::new(StreamBody::new(source, &client.principal, options)),
                if is_lost { "gap" } else { "exact" },
            )
        }
    };
    let mut response = response(Body::empty(), Some(resumed));
    if matches!(request.source, Source::Leased(_)) && request.credit.is_none() {
        response.extensions_mut().insert(AcksOnWrite);
    }
    if !request.has_control {
        append_warnings(response.headers_mut(), &request.warnings());
    }
    // By the missing id, a page that has lost its cookie notices that it now sees only public topics.
    if let Ok(id) = HeaderValue::from_str(&id)
        && !client.principal.is_anonymous_reader()
    {
        response.headers_mut().insert("framegate-stream", id);
    }
    Ok(tracked.controlled_stream(response.map(|_| body)))
}

/// Returns the first bytes of a stream. Without control messages, an `EventSource` gets `start` as an id without data,
/// which some other clients would take for an empty event.
fn opening(
    request: &StreamRequest,
    settings: &Settings,
    headers: &HeaderMap,
    start: Option<Cursor>,
) -> Bytes {
    let opening = request.opening(settings, start);
    match start.filter(|_| !request.has_control && is_event_source(headers)) {
        Some(cursor) => [&opening[..], format!("id: {cursor}\n\n").as_bytes()].concat().into(),
        None => opening,
    }
}

/// Opens the connection that causes a topic stream's broker events, if anything receives those. A stream needs it for
/// nothing else.
fn connect_for_events(
    Client { broker, principal, vhost }: &Client,
    tracked: &Tracked,
    patterns: &[Name],
) -> Result<Option<(Connection, Outbox)>, BrokerError> {
    if !broker.has_connection_listeners(vhost) {
        return Ok(None);
    }
    let label = format!("cloudevents sse {}", patterns.first().map_or("", Name::as_str));
    // The stream already counts against the connection limit.
    let (connection, outbox) = broker.connect(principal, vhost, &label, Role::Internal)?;
    tracked.set_broker_connection(connection.id());
    Ok(Some((connection, outbox)))
}

/// Responds to `POST /v1/sse/refresh`, whose credentials replace those of a running stream.
pub(crate) async fn refresh(
    context: &Context,
    client: &Client,
    credentials: Credentials,
    query: &Query,
) -> Result<Response<Body>, Problem> {
    let id = query.get("stream").ok_or_else(|| Problem::at(Location::Query("stream"), "is missing"))?;
    let connections = context.http.state().get::<Connections>();
    connections.renew_stream_anywhere(id, &client.principal, credentials).await.map_err(|error| {
        let detail = error.to_string();
        match error {
            RenewalError::UnknownStream => Problem::new(404, "not_found", detail),
            RenewalError::RightsLost => {
                Problem { reason: Some("rights_lost"), ..Problem::new(403, "forbidden", detail) }
            }
            RenewalError::Unavailable => {
                Problem { retry_after_s: Some(2), ..Problem::new(503, "shard_unavailable", detail) }
            }
            _ => Problem { detail, ..LoginError::Refused.into() },
        }
    })?;
    Ok(no_content())
}

fn no_content() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

/// Responds to `HEAD`, which must not create a topic or lease a message.
pub(crate) fn head(headers: &HeaderMap, query: &Query) -> Result<Response<Body>, Problem> {
    StreamRequest::read(headers, query)?;
    Ok(response(Body::empty(), None))
}
