//! The routes of the HTTP API, and the authentication of their requests.

mod channels;
mod error;
mod events;

use std::pin::Pin;
use std::sync::Arc;

use framegate_adaptor_api::axum::Router;
use framegate_adaptor_api::axum::extract::{Path, Request};
use framegate_adaptor_api::axum::http::{Method, StatusCode, header};
use framegate_adaptor_api::axum::response::{IntoResponse as _, Response};
use framegate_adaptor_api::axum::routing::{get, post};
use framegate_adaptor_api::broker::{Access, BrokerError, Kind, Name};
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::http::{DirectRoute, Query, problem};
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::sharding::VhostRoutes;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::{Client, FrameAdaptor, HttpContext, LoginError, payload, read_body, tracing};
use serde::Deserialize;
use serde_json::Value;

use self::error::ApiError;
use crate::app::App;
use crate::apps::Apps;
use crate::channel::Channel;
use crate::limits::BODY_BYTES_MAX;
use crate::membership::{Counts, MIRROR_CHANNEL, Membership, Scope};
use crate::signature::check_body;
use crate::{NAME, WEBSOCKET_PREFIX};

#[derive(Clone, Copy)]
enum Operation {
    Trigger,
    TriggerBatch,
    ListChannels,
    GetChannel,
    ListUsers,
    Terminate,
}

/// The parameters in a path. Those that a route lacks are empty.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PathParameters {
    app: String,
    channel: String,
    user: String,
}

/// Builds the routes on every shard. None of them takes a `vhost` parameter.
pub(crate) const VHOST_ROUTES: VhostRoutes = VhostRoutes::new(NAME, |_| false, routes)
    .with_direct(|context| Box::new(Api::new(context)))
    .with_batched(|request| find_trigger(request.method(), request.uri().path()).is_some())
    .with_mirrored(|_, uri| uri.path().starts_with(WEBSOCKET_PREFIX))
    .with_channel(&MIRROR_CHANNEL);

pub(crate) fn routes(context: &HttpContext) -> Router {
    let api = Arc::new(Api::new(context));
    let handler = |operation: Operation| {
        let api = Arc::clone(&api);
        move |Path(path): Path<PathParameters>, request: Request| async move {
            let result = Box::pin(api.run(operation, &path, request)).await;
            api.respond(result)
        }
    };
    Router::new()
        .route("/apps/{app}/events", post(handler(Operation::Trigger)))
        .route("/apps/{app}/batch_events", post(handler(Operation::TriggerBatch)))
        .route("/apps/{app}/channels", get(handler(Operation::ListChannels)))
        .route("/apps/{app}/channels/{channel}", get(handler(Operation::GetChannel)))
        .route("/apps/{app}/channels/{channel}/users", get(handler(Operation::ListUsers)))
        .route("/apps/{app}/users/{user}/terminate_connections", post(handler(Operation::Terminate)))
}

/// Returns the operation and the app's id, if a request publishes events. The router decodes an escaped id.
fn find_trigger<'a>(method: &Method, path: &'a str) -> Option<(Operation, &'a str)> {
    let (app, rest) = path.strip_prefix("/apps/").filter(|_| method == Method::POST)?.split_once('/')?;
    let operation = match rest {
        "events" => Operation::Trigger,
        "batch_events" => Operation::TriggerBatch,
        _ => return None,
    };
    (!app.contains('%')).then_some((operation, app))
}

struct Api {
    context: HttpContext,
    apps: Arc<Apps>,
    membership: Arc<Membership>,
    adaptor: Arc<dyn FrameAdaptor>,
    log_limit: LogLimit,
}

impl DirectRoute for Api {
    fn matches(&self, method: &Method, path: &str) -> bool {
        find_trigger(method, path).is_some()
    }

    fn serve(&self, request: Request) -> Pin<Box<dyn Future<Output = Response> + Send + '_>> {
        Box::pin(async move {
            let Some((operation, app)) = find_trigger(request.method(), request.uri().path()) else {
                return StatusCode::NOT_FOUND.into_response();
            };
            let path = PathParameters { app: app.to_owned(), ..PathParameters::default() };
            self.respond(self.run(operation, &path, request).await)
        })
    }
}

impl Api {
    fn new(context: &HttpContext) -> Self {
        let apps = Apps::get(context.state(), &context.settings);
        apps.start(context);
        Self {
            context: context.clone(),
            apps,
            membership: context.state().get(),
            adaptor: context.adaptors.resolve(NAME),
            log_limit: LogLimit::default(),
        }
    }

    async fn run(
        &self,
        operation: Operation,
        path: &PathParameters,
        request: Request,
    ) -> Result<Value, ApiError> {
        let (head, body) = request.into_parts();
        let query = Query::parse(head.uri.query());
        let app = self.find_app(&path.app)?;
        app.verifier
            .check_request(&head.method, head.uri.path(), &query, now_ms() / 1000)
            .map_err(ApiError::unauthorized)?;
        let body = read_body(&head.headers, body, BODY_BYTES_MAX, &self.context.budget).await?;
        check_body(&query, &body).map_err(ApiError::unauthorized)?;

        let scope = app.scope(&self.context.vhost);
        let client = self
            .log_in(&app, scope.vhost.clone())
            .await
            .map_err(|error| ApiError::login(&error, app.describe_login_error(&error)))?;
        let trace = TraceContext::from_http(&head.headers).map(TraceContext::into_owned);
        let caller = Caller { api: self, app, scope, client, trace };
        match operation {
            Operation::Trigger => events::trigger(&caller, &body).await,
            Operation::TriggerBatch => events::trigger_batch(&caller, &body).await,
            Operation::ListChannels => channels::list(&caller, &query),
            Operation::GetChannel => channels::get(&caller, &path.channel, &query),
            Operation::ListUsers => channels::users(&caller, &path.channel),
            Operation::Terminate => channels::terminate(&caller, &path.user).await,
        }
    }

    async fn log_in(&self, app: &App, vhost: Name) -> Result<Client, LoginError> {
        let broker = self.context.broker.clone();
        // Queries do not reach the broker, and would report an app without subscribers. A mirror only publishes.
        if !broker.is_mirror() && !broker.has_vhost(&vhost) {
            return Err(BrokerError::NotFound { kind: Kind::Vhost, name: vhost.clone(), vhost }.into());
        }
        let principal = app.log_in(&*self.context.authenticator).await?;
        let client = Client { broker, principal, vhost };
        client.check_vhost()?;
        Ok(client)
    }

    fn find_app(&self, id: &str) -> Result<Arc<App>, ApiError> {
        let app = self.apps.find(|settings| settings.id == id);
        app.ok_or_else(|| {
            ApiError::new(StatusCode::NOT_FOUND, "not_found", format!("no app has the id '{id:.80}'"))
        })
    }

    fn respond(&self, result: Result<Value, ApiError>) -> Response {
        match result {
            Ok(reply) => ([(header::CONTENT_TYPE, payload::JSON)], reply.to_string()).into_response(),
            Err(ApiError { status, code, detail }) => {
                // A mirror forwards the requests that it refuses, and the owner then logs them.
                if !self.context.broker.is_mirror()
                    && let Some(suppressed) = self.log_limit.acquire()
                {
                    tracing::warn!(code, ?detail, suppressed, "a request to the Pusher API was refused");
                }
                problem(status, code, &detail)
            }
        }
    }
}

/// The app that has signed a request, with its access to the broker.
struct Caller<'a> {
    api: &'a Api,
    app: Arc<App>,
    scope: Scope,
    client: Client,
    trace: Option<TraceContext<'static>>,
}

impl Caller<'_> {
    fn channel(&self, name: &str) -> Result<Channel, ApiError> {
        self.app.channel(name).map_err(ApiError::bad_request)
    }

    /// Authorizes an operation that does not reach the broker.
    fn check(&self, access: Access, channel: &Channel) -> Result<(), BrokerError> {
        self.client.principal.check(access, Kind::Topic, &channel.topic, &self.client.vhost)
    }

    fn counts(&self, channel: &Channel) -> Counts {
        self.api.membership.query(&self.scope, |registry| registry.counts(&channel.name))
    }
}
