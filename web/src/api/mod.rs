//! The admin API's router and shared helpers. Bodies are JSON, and errors are RFC 9457 problem documents.
//!
//! A list over all shards calls each shard's owner, and fails with 503 while a shard has none. A call carries at most
//! 128 MiB and runs for at most 60 seconds, and a node has at most 256 open at once.

mod clients;
mod etags;
mod exchanges;
mod filter;
mod groups;
mod identity;
mod input;
mod inspector;
mod job_model;
#[cfg(test)]
mod job_tests;
mod jobs;
mod messages;
pub(crate) mod openapi;
mod paging;
mod payload;
mod plugins;
mod policies;
mod preconditions;
mod problems;
mod queues;
mod retained;
mod routes;
mod schedules;
mod schemas;
mod sessions;
mod status;
#[cfg(test)]
mod tests;
mod topics;
mod traffic;

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::{self, JsonBody};
use framegate_adaptor_api::session::UnfinishedBudget;
use framegate_broker::{Name, Reply};
use framegate_management::{AdminPlugin, Caller, Error, Management, Role, VhostAdmin};
use serde::Serialize;
use serde_json::{Value, json};

use self::preconditions::Expected;
use crate::access::check_site;
use crate::{assets, manual};

const PREFIX: &str = "/admin/v1";

type Query = HashMap<String, String>;
type ApiResult = Result<Json, Error>;

/// Returns the routes of the console and the admin API.
pub fn router(context: &HttpContext) -> Router {
    let shared = Arc::new(context.clone());
    let check = from_fn_with_state(context.budget.clone(), check_request);
    let api = Router::new()
        .merge(status::routes())
        .merge(problems::routes())
        .merge(queues::routes())
        .merge(messages::routes())
        .merge(inspector::routes())
        .merge(jobs::routes())
        .merge(schedules::routes())
        .merge(exchanges::routes())
        .merge(topics::routes())
        .merge(groups::routes())
        .merge(retained::routes())
        .merge(routes::routes())
        .merge(clients::routes())
        .merge(sessions::routes())
        .merge(traffic::routes())
        .merge(plugins::routes())
        .merge(policies::routes())
        .merge(schemas::routes())
        .merge(identity::routes())
        .merge(AdminPlugin::build_all(context))
        // Each layer covers the routes above it.
        .route_layer(from_fn(preconditions::check))
        .route_layer(check.clone())
        .route_layer(from_fn(require_role))
        .route("/whoami", get(identity::whoami).route_layer(check))
        .route_layer(from_fn_with_state(shared, authenticate))
        .route("/openapi.json", get(openapi::serve));
    Router::new().nest(PREFIX, api).merge(assets::routes()).merge(manual::routes())
}

/// Rejects cross-site requests, and authenticates before a request body is read.
async fn authenticate(
    State(context): State<Arc<HttpContext>>,
    axum::extract::Query(query): axum::extract::Query<Query>,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    check_site(&request, context.allows_anonymous())?;
    let [vhost, token] = ["vhost", "access_token"].map(|name| query.get(name).map(String::as_str));
    let client = context.client_for(vhost, request.headers(), token).await?;
    let caller = Management::new(&context).caller(client.principal);
    request.extensions_mut().insert(caller.clone());
    request.extensions_mut().insert(Admin { caller, context, query, expected: Expected::Anything });
    Ok(next.run(request).await)
}

/// Lets monitoring users read, and only administrators change anything.
async fn require_role(request: Request, next: Next) -> Result<Response, Error> {
    let role = if request.method().is_safe() { Role::Monitor } else { Role::Administrator };
    request.extensions().get::<Caller>().ok_or_else(not_authenticated)?.require(role)?;
    Ok(next.run(request).await)
}

/// Refuses the query parameters and members that the OpenAPI document does not declare for a request. `path` starts
/// with `/admin/v1`. The router calls this for its own routes.
///
/// # Errors
/// Fails with 400, and names the input.
pub fn check_input(method: &Method, path: &str, query: Option<&str>, body: &[u8]) -> Result<(), Error> {
    if query.is_none() && body.is_empty() {
        return Ok(());
    }
    let inputs = openapi::DOCUMENT.inputs(method.as_str(), path);
    let query = http::Query::parse(query);
    inputs.check_query(query.iter()).and_then(|()| inputs.check_body(body)).map_err(Error::bad_request)
}

/// Checks the input of an authorized request. Reads the body of a change, and charges its parsed size until the handler
/// has returned.
async fn check_request(
    State(budget): State<UnfinishedBudget>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let path = format!("{PREFIX}{}", request.uri().path());
    if request.method().is_safe() {
        check_input(request.method(), &path, request.uri().query(), b"")?;
        return Ok(next.run(request).await);
    }
    let (head, body) = request.into_parts();
    let body = JsonBody::read(body, &budget).await.map_err(|(status, reason)| {
        let code = match status {
            StatusCode::PAYLOAD_TOO_LARGE => "body_too_large",
            StatusCode::SERVICE_UNAVAILABLE => "overloaded",
            StatusCode::REQUEST_TIMEOUT => "timeout",
            _ => "bad_request",
        };
        Error::new(status.as_u16(), code, reason)
    })?;
    check_input(&head.method, &path, head.uri.query(), body.bytes())?;
    Ok(next.run(Request::from_parts(head, Body::from(body.bytes().clone()))).await)
}

fn not_authenticated() -> Error {
    Error::internal("the route has no authentication layer")
}

/// An authenticated request.
#[derive(Clone)]
struct Admin {
    caller: Caller,
    context: Arc<HttpContext>,
    query: Query,
    expected: Expected,
}

impl<S: Sync> FromRequestParts<S> for Admin {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        parts.extensions.remove().ok_or_else(not_authenticated)
    }
}

impl Admin {
    /// Returns the `vhost` parameter, or else the listener's vhost.
    fn vhost_name(&self) -> Result<Name, Error> {
        self.query.get("vhost").map_or_else(|| Ok(self.context.vhost.clone()), |vhost| name(vhost))
    }

    /// Returns the operations in the request's vhost.
    fn vhost(&self) -> Result<VhostAdmin, Error> {
        self.caller.vhost(&self.vhost_name()?)
    }

    /// Returns the vhost that a list covers, or `None` for all.
    fn scope(&self) -> Result<Option<Name>, Error> {
        match input::flag(&self.query, "all_vhosts")? {
            true if self.query.contains_key("vhost") => {
                Err(Error::bad_request("expected either vhost or all_vhosts"))
            }
            true => Ok(None),
            false => self.vhost_name().map(Some),
        }
    }

    /// Returns whether `value` equals the parameter `key`, or that parameter is absent.
    fn selects(&self, key: &str, value: Option<&str>) -> bool {
        self.query.get(key).is_none_or(|wanted| Some(wanted.as_str()) == value)
    }
}

/// A JSON response and its status.
struct Json<T = Value>(StatusCode, T);

impl Json {
    fn ok(value: impl Serialize) -> Self {
        Self(StatusCode::OK, json!(value))
    }

    fn created(value: impl Serialize) -> Self {
        Self(StatusCode::CREATED, json!(value))
    }

    /// The response to a request that creates an object unless it exists.
    fn stored(is_new: bool, value: impl Serialize) -> Self {
        if is_new { Self::created(value) } else { Self::ok(value) }
    }

    fn empty() -> Self {
        Self::ok(json!({}))
    }

    /// Reports how many messages a deletion or purge removed.
    fn removed(reply: &Reply) -> Self {
        match reply {
            Reply::Removed { messages } => Self::ok(json!({ "messages": messages })),
            _ => Self::empty(),
        }
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
        (self.0, headers, serde_json::to_string(&self.1).unwrap_or_default()).into_response()
    }
}

/// Validates a name from a path or body.
fn name(text: &str) -> Result<Name, Error> {
    Ok(Name::declared(text)?)
}

/// Validates the name of an existing queue, which may be a job queue with a longer name.
fn queue_name(text: &str) -> Result<Name, Error> {
    Ok(Name::job_queue(text)?)
}

/// Validates the name of an existing exchange. A path cannot hold the default exchange's empty name.
fn exchange_name(text: &str) -> Result<Name, Error> {
    if text == "amq.default" { Ok(Name::default()) } else { name(text) }
}
