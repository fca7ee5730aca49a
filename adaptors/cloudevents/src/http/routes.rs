//! Authenticates requests and dispatches them to their handlers.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use axum::routing::any;
use bytes::Bytes;
use framegate_adaptor_api::connections::{Connections, HttpPeer, Tracked, Transport};
use framegate_adaptor_api::http::{DirectRoute, LongPoll, base_url, extend_timeout, is_retryable};
use framegate_adaptor_api::internal::is_event_source;
use framegate_adaptor_api::sharding::{VhostRoutes, client_stopping};
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::Name;
use futures_util::future::BoxFuture;

use super::input::Route;
use super::poll::PollRequest;
use super::problem::Problem;
use super::publish::route::{publish, read_request};
use super::publish::{ACCEPT_POST, Submission, Target};
use super::query::Query;
use super::resource::{Resource, decoded};
use super::response::{json_response, typed_response};
use super::table::{Action, RESOURCES};
use super::topic_info::{PresenceRequest, presence};
use super::{Context, acks, call, history, jobs, poll, revoke};
use crate::limits::ACKS_BYTES_MAX;
use crate::settings::Settings;
use crate::{asyncapi, sse, webhook};

pub(crate) fn router(http: &HttpContext) -> Router {
    let context = Arc::new(Context::new(http));
    let routes = routes().with_state(Arc::clone(&context));
    // Only the shard's owner sends webhooks.
    if http.broker.is_mirror() { routes } else { routes.merge(webhook::router(context)) }
}

fn routes() -> Router<Arc<Context>> {
    Router::new().route("/v1/{*rest}", any(serve))
}

pub(crate) const VHOST_ROUTES: VhostRoutes = VhostRoutes::new(
    "cloudevents",
    |path| {
        Resource::find_named(RESOURCES, path).is_some()
            || Resource::find(webhook::table::RESOURCES, path.trim_end_matches('/')).is_some()
    },
    router,
)
.with_direct(|http| Box::new(Publishes(Context::new(http))))
.with_mirrored(is_mirrored)
.with_batched(is_batched);

/// Returns whether a request publishes with a single call to the broker. `Prefer` can ask for a partial batch, which
/// takes several.
fn is_batched(request: &Request) -> bool {
    request.method() == Method::POST
        && !request.headers().contains_key("prefer")
        && find_publish(request.uri().path()).is_some()
}

/// Returns whether a gateway of a cluster serves a request itself: a WebSocket, or a stream without explicit
/// acks. The owner would acknowledge the events of a forwarded stream before they have reached the client's socket.
fn is_mirrored(method: &Method, uri: &Uri) -> bool {
    if uri.path() == crate::ws::PATH {
        return true;
    }
    let resource = Resource::find_named(RESOURCES, uri.path().trim_end_matches('/'));
    resource.is_some_and(|(resource, _)| matches!(resource.action(method), Some((Action::Stream, _)))) && {
        let query = Query::parse(uri.query());
        (query.get("queue").is_none() && query.get("group").is_none()) || query.get("ack") != Some("explicit")
    }
}

/// The publish routes, which the server calls without its router.
struct Publishes(Context);

impl DirectRoute for Publishes {
    fn matches(&self, method: &Method, path: &str) -> bool {
        method == Method::POST && find_publish(path).is_some()
    }

    fn serve(&self, request: Request) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            let uri = request.uri().clone();
            let Some((action, route, name)) = find_publish(uri.path()) else { return not_found(uri.path()) };
            let query = Query::parse(uri.query());
            let published = async {
                let client =
                    authorize(&self.0, action, route, request.headers(), request.extensions(), &query)
                        .await?;
                let target = publish_target(action, &decoded(name)?, &query)?;
                publish(&self.0, &client, &query, request, target.as_ref()).await
            };
            published.await.unwrap_or_else(|problem| problem.response())
        })
    }
}

/// Returns the action, the route and the name in the path, if a `POST` to `path` is a publish.
fn find_publish(path: &str) -> Option<(Action, Route, &str)> {
    let (resource, name) = Resource::find_named(RESOURCES, path.trim_end_matches('/'))?;
    let (action, route) = resource.action(&Method::POST)?;
    action.only_publishes().then_some((action, route, name))
}

fn not_found(path: &str) -> Response<Body> {
    Problem::new(404, "not_found", format!("no route for {path}")).response()
}

async fn serve(State(context): State<Arc<Context>>, request: Request) -> Response<Body> {
    let uri = request.uri().clone();
    match Resource::find_named(RESOURCES, uri.path().trim_end_matches('/')) {
        None => not_found(uri.path()),
        Some((resource, _)) if request.method() == Method::OPTIONS => {
            options(resource, request.headers(), &context.settings)
        }
        Some((resource, name)) => match resource.action(request.method()) {
            None => resource.not_allowed(),
            Some((action, route)) => {
                let query = Query::parse(request.uri().query());
                let in_band = action == Action::Stream && query.get("errors") == Some("inband");
                let is_source = in_band && is_event_source(request.headers());
                match dispatch(&context, action, route, name, &query, request).await {
                    Ok(response) => response,
                    // The server turns this into a stream, which also keeps the client's position.
                    Err(problem) if is_source && is_retryable(problem.status) => problem.response(),
                    Err(problem) if in_band => sse::in_band_error(&problem),
                    Err(problem) => problem.response(),
                }
            }
        },
    }
}

/// Logs a request in to its vhost, and refuses the query parameters that its route does not take.
async fn authorize(
    context: &Context,
    action: Action,
    route: Route,
    headers: &HeaderMap,
    extensions: &Extensions,
    query: &Query,
) -> Result<Client, Problem> {
    let is_read = matches!(
        action,
        Action::Stream | Action::StreamHead | Action::History | Action::Presence | Action::Cursor
    );
    // The login of a refresh is for its stream, whichever vhost the request names.
    let stream = query.get("stream").filter(|_| action == Action::RefreshStream);
    let stream_vhost =
        stream.and_then(|id| context.http.state().get::<Connections>().stream_client(id)?.vhost);
    let vhost = stream_vhost.as_ref().map(Name::as_str).or(query.get("vhost"));
    let mut client = super::access::log_in(context, headers, extensions, query, vhost, is_read).await?;
    if matches!(action, Action::Poll | Action::PollQueue)
        || (action == Action::Stream && query.get("queue").or(query.get("group")).is_some())
    {
        super::access::check_consumer(context, headers, extensions)?;
    } else if matches!(action, Action::Stream | Action::Cursor) {
        super::access::restrict_subscriber(context, headers, extensions, &mut client);
    }
    if let Some(vhost) = query.vhost()? {
        client.vhost = vhost;
    }
    if action == Action::Revoke {
        // Its refusal names the permissions that revoking needs.
        revoke::authorize(&client)?;
    }
    client.check_vhost()?;
    route.check_query(query)?;
    Ok(client)
}

/// Returns the destination of an action that publishes, or `None` if each event names its own.
fn publish_target(action: Action, name: &str, query: &Query) -> Result<Option<Target>, Problem> {
    Ok(Some(match action {
        Action::PublishBySubject => {
            // Validate `topic` even if every event has a subject, so that the client notices an invalid name
            // early.
            query.get("topic").map(Name::topic).transpose()?;
            return Ok(None);
        }
        Action::PublishToExchange => Target::exchange(name, query.get("key").unwrap_or_default())?,
        Action::PublishToQueue | Action::CallQueue => Target::Queue(Name::declared(name)?),
        _ => Target::Topic(Name::topic(name)?),
    }))
}

/// Authenticates a request and runs its action. `name` is the topic, queue, exchange or user in the path, and is
/// empty for routes without one.
async fn dispatch(
    context: &Context,
    action: Action,
    route: Route,
    name: &str,
    query: &Query,
    mut request: Request,
) -> Result<Response<Body>, Problem> {
    let codec = &context.codec;
    let client = authorize(context, action, route, request.headers(), request.extensions(), query).await?;
    let name = &*decoded(name)?;
    let body = if action.publishes() || matches!(action, Action::Jobs(_)) {
        Bytes::new()
    } else {
        let (head, body) = request.into_parts();
        let body = route.read_body(context, &head.headers, body, ACKS_BYTES_MAX).await?;
        request = Request::from_parts(head, Body::empty());
        body
    };
    match action {
        Action::Publish | Action::PublishToQueue | Action::PublishToExchange | Action::PublishBySubject => {
            let target = publish_target(action, name, query)?;
            publish(context, &client, query, request, target.as_ref()).await
        }
        Action::Poll | Action::PollQueue => {
            let poll = if action == Action::Poll {
                PollRequest::read(name, query)?
            } else {
                PollRequest::read_queue(name, query)?
            };
            let codec = codec.with_accept(query.accept()?);
            let stopping = client_stopping(&context.http.stopping);
            if !poll.wait().is_zero() {
                let checked = LongPoll::cancel_if_ended(request.extensions(), context.http.state());
                checked.await;
            } else {
                let checked = LongPoll::cancel_if_abandoned(request.extensions(), context.http.state());
                checked.await;
            }
            if poll.wait().is_zero() {
                return poll::poll(client, poll, &codec, stopping).await;
            }
            LongPoll::begin(request.extensions());
            extend_timeout(poll.wait());
            let tracked = track_poll(context, &client, &request)?;
            tracked
                .run(Box::pin(poll::poll(client, poll, &codec, stopping)))
                .await
                .map_err(|order| Problem::from(&order))?
        }
        Action::Call | Action::CallQueue => {
            let target = publish_target(action, name, query)?;
            request_reply(context, &client, query, request, target.as_ref()).await
        }
        Action::Presence => {
            Ok(json_response(StatusCode::OK, &presence(&client, &PresenceRequest::read(name, query)?).await?))
        }
        Action::History => history::read(&client, name, query, &codec.with_accept(query.accept()?)).await,
        Action::Cursor => history::current_cursor(&client, name).await,
        Action::RemoveHistory => {
            Ok(json_response(StatusCode::OK, &history::remove(&client, name, query).await?))
        }
        Action::EraseTopics => Ok(json_response(StatusCode::OK, &history::erase(&client, query).await?)),
        Action::Settle => Ok(json_response(StatusCode::OK, &acks::settle_all(&client, codec, &body).await?)),
        Action::Jobs(action) => {
            Box::pin(jobs::serve(context, &client, action, route, name, query, request)).await
        }
        Action::Stream => {
            let peer = HttpPeer::new("cloudevents", request.headers(), request.extensions());
            let tracked = peer.track_stream(&context.http, &client).await?;
            // The end of an abandoned consumer could delete its queue, or count against a delivery limit.
            let checked = LongPoll::cancel_if_ended(request.extensions(), context.http.state());
            checked.await;
            sse::open(context, client, tracked, request.headers(), query).await
        }
        Action::StreamHead => sse::head(request.headers(), query),
        Action::RefreshStream => {
            let credentials = super::access::credentials(request.headers(), request.extensions(), query);
            sse::refresh(context, &client, credentials, query).await
        }
        Action::Revoke => revoke::revoke(context, &client, name, query).await,
        Action::Describe => Ok(typed_response("application/json", context.openapi())),
        Action::DescribeChannels => {
            let url = base_url(request.headers());
            asyncapi::describe(&context.http, &client, &url).await
        }
    }
}

/// Enters a long poll in the connection registry.
pub(super) fn track_poll(context: &Context, client: &Client, request: &Request) -> Result<Tracked, Problem> {
    let peer = HttpPeer::new("cloudevents", request.headers(), request.extensions());
    Ok(peer.track(context.http.state(), client, Transport::LongPoll)?)
}

async fn request_reply(
    context: &Context,
    client: &Client,
    query: &Query,
    request: Request,
    target: Option<&Target>,
) -> Result<Response<Body>, Problem> {
    let codec = context.codec.with_accept(query.accept()?);
    let (headers, Submission::Single(event)) = read_request(context, client, query, request, target).await?
    else {
        return Err(Problem::new(415, "unsupported_format", "expected one event, not a batch"));
    };
    let wait = call::wait(&headers);
    extend_timeout(wait);
    call::call(client, event, wait, &codec, context.http.stopping.clone()).await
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
