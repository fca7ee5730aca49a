//! The routes of the HTTP API, and the authentication of their requests.

mod channels;
mod error;
mod events;

use std::sync::Arc;

use framegate_adaptor_api::axum::Router;
use framegate_adaptor_api::axum::extract::{Path, Request};
use framegate_adaptor_api::axum::http::{StatusCode, header};
use framegate_adaptor_api::axum::response::{IntoResponse as _, Response};
use framegate_adaptor_api::axum::routing::{get, post};
use framegate_adaptor_api::broker::{Access, BrokerError, Kind};
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::http::Query;
use framegate_adaptor_api::metadata::TraceContext;
use framegate_adaptor_api::{
    Client, FrameAdaptor, HttpContext, LoginError, now_ms, payload, problem, read_body, tracing,
};
use serde::Deserialize;
use serde_json::Value;

use self::error::ApiError;
use crate::NAME;
use crate::app::App;
use crate::apps::Apps;
use crate::channel::Channel;
use crate::limits::BODY_BYTES_MAX;
use crate::registry::Registry;
use crate::signature::check_body;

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

pub(crate) fn routes(context: &HttpContext) -> Router {
    let apps = Apps::get(context.state(), &context.settings);
    apps.start(context);
    let adaptor = context.adaptors.resolve(NAME);
    let api = Arc::new(Api { context: context.clone(), apps, adaptor, log_limit: LogLimit::default() });
    let handler = |operation: Operation| {
        let api = Arc::clone(&api);
        move |Path(path): Path<PathParameters>, request: Request| async move {
            let result = Box::pin(api.serve(operation, &path, request)).await;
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

struct Api {
    context: HttpContext,
    apps: Arc<Apps>,
    adaptor: Arc<dyn FrameAdaptor>,
    log_limit: LogLimit,
}

impl Api {
    async fn serve(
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

        let client = self
            .log_in(&app)
            .await
            .map_err(|error| ApiError::login(&error, app.describe_login_error(&error)))?;
        let trace = TraceContext::from_http(&head.headers).map(TraceContext::into_owned);
        let caller = Caller { app, client, adaptor: Arc::clone(&self.adaptor), trace };
        match operation {
            Operation::Trigger => events::trigger(&caller, &body).await,
            Operation::TriggerBatch => events::trigger_batch(&caller, &body).await,
            Operation::ListChannels => channels::list(&caller, &query),
            Operation::GetChannel => channels::get(&caller, &path.channel, &query),
            Operation::ListUsers => channels::users(&caller, &path.channel),
            Operation::Terminate => channels::terminate(&caller, &path.user),
        }
    }

    async fn log_in(&self, app: &App) -> Result<Client, LoginError> {
        let broker = self.context.broker.clone();
        let vhost = app.vhost(&self.context.vhost);
        // Queries do not reach the broker, and would report an app without subscribers.
        if !broker.has_vhost(&vhost) {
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
                if let Some(suppressed) = self.log_limit.acquire() {
                    tracing::warn!(code, ?detail, suppressed, "a request to the Pusher API was refused");
                }
                problem(status, code, &detail)
            }
        }
    }
}

/// The app that has signed a request, with its access to the broker.
struct Caller {
    app: Arc<App>,
    client: Client,
    adaptor: Arc<dyn FrameAdaptor>,
    trace: Option<TraceContext<'static>>,
}

impl Caller {
    fn channel(&self, name: &str) -> Result<Channel, ApiError> {
        self.app.channel(name).map_err(ApiError::bad_request)
    }

    /// Authorizes an operation that does not reach the broker.
    fn check(&self, access: Access, channel: &Channel) -> Result<(), BrokerError> {
        self.client.principal.check(access, Kind::Topic, &channel.topic, &self.client.vhost)
    }

    fn registry(&self) -> Arc<Registry> {
        self.app.registry(&self.client.vhost)
    }
}
