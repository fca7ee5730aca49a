//! Authenticates requests and dispatches them to their handlers.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use axum::routing::any;
use framegate_adaptor_api::connections::{HttpPeer, Tracked, Transport};
use framegate_adaptor_api::http::{LongPoll, extend_timeout};
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_adaptor_api::{Client, HttpContext, inventory};
use framegate_broker::Name;

use super::poll::PollRequest;
use super::problem::Problem;
use super::publish::route::{publish, read_request};
use super::publish::{ACCEPT_POST, Submission, Target};
use super::query::Query;
use super::resource::{Resource, decoded};
use super::response::{json_response, typed_response};
use super::table::{Action, RESOURCES};
use super::topic_info::{HistoryRequest, PresenceRequest, history, presence};
use super::{Context, acks, body, call, poll};
use crate::limits::ACKS_BYTES_MAX;
use crate::settings::Settings;
use crate::{sse, webhook};

pub(crate) fn router(http: &HttpContext) -> Router {
    let context = Arc::new(Context::new(http));
    routes().with_state(Arc::clone(&context)).merge(webhook::router(context))
}

fn routes() -> Router<Arc<Context>> {
    Router::new().route("/v1/{*rest}", any(serve))
}

inventory::submit! {
    VhostRoutes::new(
        "cloudevents",
        |path| Resource::find(RESOURCES, path).is_some(),
        |http| routes().with_state(Arc::new(Context::new(http))),
    )
}

async fn serve(State(context): State<Arc<Context>>, request: Request) -> Response<Body> {
    let path = request.uri().path().to_owned();
    match Resource::find(RESOURCES, path.trim_end_matches('/')) {
        None => Problem::new(404, "not_found", format!("no route for {path}")).response(),
        Some((resource, _)) if request.method() == Method::OPTIONS => {
            options(resource, request.headers(), &context.settings)
        }
        Some((resource, params)) => match resource.action(request.method()) {
            None => resource.not_allowed(),
            Some(action) => {
                let query = Query::parse(request.uri().query());
                let in_band = action == Action::Stream && query.get("errors") == Some("inband");
                match dispatch(&context, action, params.first().copied().unwrap_or_default(), &query, request)
                    .await
                {
                    Ok(response) => response,
                    Err(problem) if in_band => sse::in_band_error(&problem),
                    Err(problem) => problem.response(),
                }
            }
        },
    }
}

/// Authenticates a request and runs its action. `name` is the topic, queue or exchange in the path, and is
/// empty for routes without one.
async fn dispatch(
    context: &Context,
    action: Action,
    name: &str,
    query: &Query,
    request: Request,
) -> Result<Response<Body>, Problem> {
    let codec = &context.codec;
    let is_read = matches!(action, Action::Stream | Action::StreamHead | Action::History | Action::Presence);
    let mut client =
        super::access::log_in(context, request.headers(), request.extensions(), query, is_read).await?;
    query.warn_misspelled(codec);
    query.warn_unused(codec, |parameter| may_use(action, parameter));
    if let Some(vhost) = query.vhost()? {
        client.vhost = vhost;
    }
    client.check_vhost()?;
    let name = &decoded(name)?;
    let topic = || Name::topic(name).map(Target::Topic);
    let queue = || Name::declared(name).map(Target::Queue);
    match action {
        Action::Publish => publish(context, &client, query, request, Some(&topic()?)).await,
        Action::PublishToQueue => publish(context, &client, query, request, Some(&queue()?)).await,
        Action::PublishToExchange => {
            let target = Target::exchange(name, query.get("key").unwrap_or_default())?;
            publish(context, &client, query, request, Some(&target)).await
        }
        Action::PublishBySubject => {
            // Validate `topic` even if every event has a subject, so that the client notices an invalid name
            // early.
            query.get("topic").map(Name::topic).transpose()?;
            publish(context, &client, query, request, None).await
        }
        Action::Poll | Action::PollQueue => {
            let poll = if action == Action::Poll {
                PollRequest::read(name, query)?
            } else {
                PollRequest::read_queue(name, query)?
            };
            query.warn_unused(codec, |parameter| poll.uses(parameter));
            let (codec, stopping) = (codec.with_accept(query.accept()?), context.http.stopping.clone());
            if poll.wait().is_zero() {
                return poll::poll(client, poll, &codec, stopping).await;
            }
            LongPoll::begin(request.extensions());
            extend_timeout(poll.wait());
            let tracked = track(context, &client, &request, Transport::LongPoll)?;
            tracked
                .run(Box::pin(poll::poll(client, poll, &codec, stopping)))
                .await
                .map_err(|order| Problem::from(&order))?
        }
        Action::Call => request_reply(context, &client, query, request, &topic()?).await,
        Action::CallQueue => request_reply(context, &client, query, request, &queue()?).await,
        Action::Presence => {
            Ok(json_response(StatusCode::OK, &presence(&client, &PresenceRequest::read(name, query)?).await?))
        }
        Action::History => {
            history(&client, HistoryRequest::read(name, query)?, &codec.with_accept(query.accept()?)).await
        }
        Action::Settle => {
            let (parts, body) = request.into_parts();
            let body = body::read(&parts.headers, body, ACKS_BYTES_MAX, &context.http.budget).await?;
            Ok(json_response(StatusCode::OK, &acks::settle_all(&client, codec, &body).await?))
        }
        Action::Stream => {
            let tracked = track(context, &client, &request, Transport::EventStream)?;
            sse::open(context, client, tracked, request.headers(), query).await
        }
        Action::StreamHead => sse::head(request.headers(), query),
        Action::RefreshStream => sse::refresh(context, &client, query),
        Action::Describe => Ok(typed_response("application/json", context.openapi.clone())),
    }
}

/// Enters a stream or a long poll in the connection registry.
fn track(
    context: &Context,
    client: &Client,
    request: &Request,
    transport: Transport,
) -> Result<Tracked, Problem> {
    let peer = HttpPeer::new("cloudevents", request.headers(), request.extensions());
    Ok(peer.track(context.http.state(), client, transport)?)
}

/// Returns whether a query parameter can have an effect on `action`.
fn may_use(action: Action, parameter: &str) -> bool {
    match action {
        Action::PublishBySubject => parameter == "topic",
        Action::PublishToExchange => parameter == "key",
        Action::RefreshStream => parameter == "stream",
        Action::Call | Action::CallQueue => parameter == "accept",
        Action::Presence => matches!(parameter, "limit" | "after"),
        Action::History => {
            matches!(parameter, "from" | "since" | "before" | "until" | "limit" | "reverse" | "accept")
        }
        // Which parameters these actions use depends on the source, so they are checked after parsing.
        Action::Poll | Action::PollQueue | Action::Stream | Action::StreamHead => true,
        Action::Publish | Action::PublishToQueue | Action::Settle | Action::Describe => false,
    }
}

async fn request_reply(
    context: &Context,
    client: &Client,
    query: &Query,
    request: Request,
    target: &Target,
) -> Result<Response<Body>, Problem> {
    let codec = context.codec.with_accept(query.accept()?);
    let (headers, Submission::Single(event)) =
        read_request(context, client, query, request, Some(target)).await?
    else {
        return Err(Problem::new(415, "unsupported_format", "expected one event, not a batch"));
    };
    let wait = call::wait(&headers);
    extend_timeout(wait);
    call::call(client, *event, wait, &codec, context.http.stopping.clone()).await
}

/// Responds to `OPTIONS`. One request may be both a webhook handshake and a CORS preflight.
fn options(resource: &Resource<Action>, request: &HeaderMap, settings: &Settings) -> Response<Body> {
    let mut response = resource.options(request);
    let headers = response.headers_mut();
    if resource.actions.iter().any(|(_, action)| action.publishes()) {
        headers.insert("accept-post", HeaderValue::from_static(ACCEPT_POST));
    }
    if let Some(origin) = request.get("webhook-request-origin") {
        let is_match =
            |allowed: &String| allowed == "*" || allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
        if settings.webhook_origins.iter().any(is_match) {
            headers.insert("webhook-allowed-origin", origin.clone());
            if request.contains_key("webhook-request-rate") {
                let rate = match settings.webhook_rate {
                    0 => HeaderValue::from_static("*"),
                    rate => rate.into(),
                };
                headers.insert("webhook-allowed-rate", rate);
            }
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options_headers(pairs: &[(&'static str, &'static str)], settings: &Settings) -> HeaderMap {
        let request = pairs.iter().map(|(n, v)| (n.parse().unwrap(), HeaderValue::from_static(v))).collect();
        let (resource, _) = Resource::find(RESOURCES, "/v1/events").unwrap();
        options(resource, &request, settings).headers().clone()
    }

    #[test]
    fn routes_do_not_conflict_with_the_websocket() {
        let websocket: Router<Arc<Context>> = Router::new().route(crate::ws::PATH, any(|| async {}));
        let _ = routes().merge(websocket); // Panics on a conflict.
    }

    #[test]
    fn options_lists_methods_and_content_types() {
        let response = options_headers(&[], &Settings::default());
        assert_eq!(response["allow"], "POST, OPTIONS");
        assert!(response["accept-post"].to_str().unwrap().contains("application/cloudevents-batch+json"));
        assert!(!response.contains_key("webhook-allowed-origin"));
    }

    #[test]
    fn handshake_accepts_only_listed_senders() {
        let handshake = [("webhook-request-origin", "events.example"), ("webhook-request-rate", "120")];
        let response = options_headers(&handshake, &Settings::default());
        assert_eq!(
            (&response["webhook-allowed-origin"], &response["webhook-allowed-rate"]),
            (&HeaderValue::from_static("events.example"), &HeaderValue::from_static("*"))
        );
        let listed = Settings {
            webhook_origins: vec!["Events.Example".to_owned()],
            webhook_rate: 60,
            ..Settings::default()
        };
        assert_eq!(options_headers(&handshake, &listed)["webhook-allowed-rate"], "60");
        assert!(
            !options_headers(&handshake[..1], &listed).contains_key("webhook-allowed-rate"),
            "no rate was requested"
        );
        let none = Settings { webhook_origins: Vec::new(), ..Settings::default() };
        assert!(!options_headers(&handshake, &none).contains_key("webhook-allowed-origin"));
    }

    #[test]
    fn preflight_and_handshake_can_be_combined() {
        let both = [
            ("webhook-request-origin", "events.example"),
            ("origin", "https://page.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "ce-id"),
        ];
        let response = options_headers(&both, &Settings::default());
        assert!(
            response.contains_key("webhook-allowed-origin")
                && response.contains_key("access-control-allow-headers")
        );
    }
}
