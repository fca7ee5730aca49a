//! The HTTP routes: credentials, body, broker, answer. What they decide is decided in the pure files beside this one.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request as HttpRequest, State};
use axum::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::any;
use bytes::Bytes;
use framegate_adaptor_api::http::LongPoll;
use framegate_adaptor_api::{Client, HttpContext};
use framegate_broker::feed::From as Start;
use framegate_broker::{HeaderTable, Name, Subscribe};
use serde_json::Value;
use uuid::Uuid;

use super::publish::{ACCEPT_POST, Asked};
use super::publish_route::{publish, read_request};
use super::query::{PARAMETERS, Query};
use super::resource::{Resource, decoded};
use super::sse::{Ask, Source, lifetime, refused_in_band, response};
use super::sse_body::{Options as BodyOptions, SseBody};
use super::sse_filter::Filtered;
use super::sse_queue::{Options as QueueOptions, QueueStream};
use super::table::{Does, RESOURCES};
use super::{about, acks, body, call, cors, describe, poll, problem::Problem, resume};
use crate::event::Place;
use crate::limits::ACKS_BYTES_MAX;
use crate::settings::Settings;

/// What all routes work with.
pub(super) struct Context {
    pub(super) http: HttpContext,
    pub(super) settings: Settings,
    headers: Arc<HeaderTable>,
    /// What is served here, as OpenAPI.
    document: Bytes,
}

type Shared = State<Arc<Context>>;

/// The routes of this protocol under `/v1`.
pub(crate) fn router(http: &HttpContext) -> Router {
    let mut settings = Settings::of(&http.settings);
    settings.event_bytes_max = settings.event_bytes_max.min(http.message_bytes_max);
    let headers = Arc::new(http.adaptors.headers().clone());
    let webhooks = crate::webhook::router(http, &settings);
    let document = describe::document(&settings, http.anonymous).json().to_string().into();
    let context = Arc::new(Context { http: http.clone(), settings, headers, document });
    let webhooks = webhooks.route_layer(from_fn_with_state(Arc::clone(&context), check_webhook_query));
    routes().with_state(context).merge(webhooks)
}

/// Webhook subscriptions belong to the listener's vhost, so a request for another one is refused.
async fn check_webhook_query(State(context): Shared, request: HttpRequest, next: Next) -> Response<Body> {
    PARAMETERS.warn_about_query(request.uri().query());
    match Query::parse(request.uri().query()).get("vhost") {
        Some(vhost) if vhost != context.http.vhost.as_str() && request.method() != Method::OPTIONS => {
            let detail = format!("{vhost:?} is not supported: subscriptions use the listener's vhost");
            let mut response = Problem::at(Place::Query("vhost"), &detail).response();
            cors::decorate(&context.settings.cors_origins, request.headers(), response.headers_mut());
            response
        }
        _ => next.run(request).await,
    }
}

fn routes() -> Router<Arc<Context>> {
    Router::new().route("/v1/{*rest}", any(serve))
}

async fn serve(State(context): Shared, request: HttpRequest) -> Response<Body> {
    let (headers, path) = (request.headers().clone(), request.uri().path().to_owned());
    let mut answer = match Resource::find(RESOURCES, &path) {
        None => Problem::new(404, "not_found", format!("there is nothing at {path}")).response(),
        Some((resource, _)) if request.method() == Method::OPTIONS => {
            options(resource, &headers, &context.settings)
        }
        Some((resource, texts)) => match resource.does(request.method()) {
            None => resource.not_allowed(),
            Some(does) => {
                let query = Query::parse(request.uri().query());
                let in_band = does == Does::Stream && query.get("errors") == Some("inband");
                match answer(&context, does, texts.first().copied(), &query, request).await {
                    Ok(answer) => answer,
                    Err(problem) if in_band => refused_in_band(&problem),
                    Err(problem) => problem.response(),
                }
            }
        },
    };
    cors::decorate(&context.settings.cors_origins, &headers, answer.headers_mut());
    answer
}

async fn answer(
    context: &Context,
    does: Does,
    topic: Option<&str>,
    query: &Query,
    request: HttpRequest,
) -> Result<Response<Body>, Problem> {
    cors::check(&context.settings.cors_origins, request.headers())?;
    let mut client = context.http.client(request.headers(), query.get("access_token")).await?;
    PARAMETERS.warn_about_query(request.uri().query());
    if let Some(vhost) = query.vhost()? {
        client.vhost = vhost;
    }
    client.check_vhost()?;
    let topic = topic.map(decoded).transpose()?;
    let (named, headers, stopping) =
        (topic.as_deref().unwrap_or_default(), &context.headers, context.http.stopping.clone());
    match does {
        Does::Publish => publish(context, &client, query, request, Some(named)).await,
        Does::PublishAnywhere => {
            // also when each event has a subject: what is wrong is told the first time
            query.get("topic").map(Name::topic).transpose()?;
            publish(context, &client, query, request, None).await
        }
        Does::Poll | Does::PollQueue => {
            let ask = if does == Does::Poll {
                poll::Ask::read(named, query)?
            } else {
                poll::Ask::read_queue(named, query)?
            };
            if ask.waits() {
                LongPoll::begin(request.extensions());
            }
            poll::poll(client, ask, headers, stopping).await
        }
        Does::Call => call_route(context, &client, query, request, named).await,
        Does::Presence => Ok(json_response(StatusCode::OK, &about::presence(&client, named).await?)),
        Does::History => about::history(&client, about::read(named, query)?, headers).await,
        Does::Settle => {
            let (parts, body) = request.into_parts();
            let body = body::read(&parts.headers, body, ACKS_BYTES_MAX, &context.http.budget).await?;
            Ok(json_response(StatusCode::OK, &acks::settle_all(&client, &body).await?))
        }
        Does::Stream => stream(context, client, Ask::read(request.headers(), query)?).await,
        Does::StreamHead => {
            // what `GET` would answer, without a subscription: a look must not create a topic or lease a message
            Ask::read(request.headers(), query)?;
            Ok(response(Body::empty(), None))
        }
        Does::Describe => Ok(json_text(context.document.clone())),
    }
}

/// An event that wants an answer.
async fn call_route(
    context: &Context,
    client: &Client,
    query: &Query,
    request: HttpRequest,
    topic: &str,
) -> Result<Response<Body>, Problem> {
    let wait = call::wait(request.headers());
    match read_request(context, client, query, request, Some(topic)).await?.1 {
        Asked::One(ready) => {
            call::call(client, *ready, wait, &context.headers, context.http.stopping.clone()).await
        }
        Asked::Batch(_) => Err(Problem::new(415, "unsupported_format", "a batch has no reply")),
    }
}

async fn stream(context: &Context, client: Client, ask: Ask) -> Result<Response<Body>, Problem> {
    let settings = &context.settings;
    let (heartbeat, format) = (settings.heartbeat(), ask.format);
    let lifetime: Option<Duration> = lifetime(settings, Uuid::new_v4());
    let (headers, stopping) = (Arc::clone(&context.headers), context.http.stopping.clone());
    match &ask.source {
        Source::Topics(patterns, from, slow) => {
            let what = Subscribe { patterns: patterns.clone(), from: from.clone() };
            let mut subscription = client.subscribe(what).await?;
            subscription.when_slow(*slow);
            let word = resume::word(from, subscription.resumed_exactly());
            let start = (!matches!(from, Start::After(_))).then(|| subscription.cursor());
            let opening = ask.opening(settings, start);
            let options = BodyOptions { opening, format, headers, heartbeat, lifetime, stopping };
            let feed = Filtered::new(subscription, ask.filters.clone(), Arc::clone(&context.headers));
            Ok(response(Body::new(SseBody::new(feed, options)), Some(word)))
        }
        Source::Leased(what) => {
            what.ensure(&client).await?;
            let line = client.connect(&format!("cloudevents sse {}", what.name()))?;
            let (opening, credit) = (ask.opening(settings, None), ask.credit);
            let options = QueueOptions { credit, opening, format, headers, heartbeat, lifetime, stopping };
            let stream = QueueStream::start(line, what, options).await?;
            Ok(response(Body::from_stream(stream.into_stream()), Some("exact")))
        }
    }
}

/// `OPTIONS`: what a route takes, the web-hook handshake, and the CORS preflight; all that are asked for.
fn options(resource: &Resource<Does>, request: &HeaderMap, settings: &Settings) -> Response<Body> {
    let mut answer = resource.options(request);
    let headers = answer.headers_mut();
    if resource.takes.iter().any(|(_, does)| does.publishes()) {
        headers.insert("accept-post", HeaderValue::from_static(ACCEPT_POST));
    }
    if let Some(origin) = request.get("webhook-request-origin") {
        let named =
            |allowed: &String| allowed == "*" || allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
        if settings.webhook_origins.iter().any(named) {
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
    answer
}

pub(super) fn json_response(status: StatusCode, body: &Value) -> Response<Body> {
    let mut answer = json_text(body.to_string().into());
    *answer.status_mut() = status;
    answer
}

fn json_text(text: Bytes) -> Response<Body> {
    let mut answer = Response::new(Body::from(text));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

/// Milliseconds since the Unix epoch: the one clock that is read here, for `expirytime`.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(pairs: &[(&'static str, &'static str)], settings: &Settings) -> HeaderMap {
        let request = pairs.iter().map(|(n, v)| (n.parse().unwrap(), HeaderValue::from_static(v))).collect();
        let (resource, _) = Resource::find(RESOURCES, "/v1/events").unwrap();
        options(resource, &request, settings).headers().clone()
    }

    #[test]
    fn routes_live_beside_the_websocket() {
        let websocket: Router<Arc<Context>> = Router::new().route(crate::ws::PATH, any(|| async {}));
        let _ = routes().merge(websocket); // a clash of paths would panic
    }

    #[test]
    fn options_tells_what_a_publish_route_takes() {
        let answer = asked(&[], &Settings::default());
        assert_eq!(answer["allow"], "POST, OPTIONS");
        assert!(answer["accept-post"].to_str().unwrap().contains("application/cloudevents-batch+json"));
        assert!(!answer.contains_key("webhook-allowed-origin"));
    }

    #[test]
    fn web_hook_senders_on_the_list_are_consented_to() {
        let hook = [("webhook-request-origin", "events.example"), ("webhook-request-rate", "120")];
        let answer = asked(&hook, &Settings::default());
        assert_eq!(
            (&answer["webhook-allowed-origin"], &answer["webhook-allowed-rate"]),
            (&HeaderValue::from_static("events.example"), &HeaderValue::from_static("*"))
        );
        let some = Settings {
            webhook_origins: vec!["Events.Example".to_owned()],
            webhook_rate: 60,
            ..Settings::default()
        };
        assert_eq!(asked(&hook, &some)["webhook-allowed-rate"], "60");
        assert!(!asked(&hook[..1], &some).contains_key("webhook-allowed-rate"), "not asked for");
        let none = Settings { webhook_origins: Vec::new(), ..Settings::default() };
        assert!(!asked(&hook, &none).contains_key("webhook-allowed-origin"));
    }

    #[test]
    fn a_preflight_and_a_handshake_are_answered_together() {
        let both = [
            ("webhook-request-origin", "events.example"),
            ("origin", "https://page.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "ce-id"),
        ];
        let answer = asked(&both, &Settings::default());
        assert!(
            answer.contains_key("webhook-allowed-origin")
                && answer.contains_key("access-control-allow-headers")
        );
    }
}
