//! RabbitMQ's management HTTP API, as a layer over the management service. See `docs/guides/rabbitmq.md`.
//!
//! `routes` is the table of endpoints. A request whose path names a vhost runs on that vhost's shard, so its
//! handler can use the broker directly. Handlers without a vhost gather their rows from all shards.
//!
//! # Minor differences from RabbitMQ
//!
//! - Vhosts and channels have no message statistics. `churn_rates` has only counters, which restart with a
//!   shard and include the server's own connections. A user's limits apply per shard.
//! - Users and vhosts of the configuration file cannot be deleted, nor their permissions changed.
//! - A queue's `arguments` are those of its first declaration, and a consumer's show only `x-priority`.
//!   `consumer_timeout` is 0 on other protocols.
//! - A queue's `memory` is the stored size of its messages. A node's `mem_used` is its resident memory, but
//!   `mem_limit` applies to the message indexes.
//! - A quorum queue has one member. A delivery limit above 65,534, such as NServiceBus sets, is never
//!   reached.
//! - An Argon2 password is shown as an empty `password_hash`. Writing that back with `hashing_algorithm`
//!   keeps the password, and without it removes the password.
//! - `aliveness-test` publishes no message, and feature flags are always enabled.
//! - Another connection's exclusive queue cannot be purged or deleted. `tracing: true`, unknown message
//!   properties and requests from other browser origins are refused.
//! - `use_regex` supports neither look-around nor back-references.

mod bindings;
mod connections;
mod definitions;
mod error;
mod exchanges;
mod features;
mod fields;
mod limits;
mod listing;
mod messages;
mod multipart;
mod policies;
mod preview;
mod queues;
mod request;
mod routes;
mod server;
mod statistics;
pub(crate) mod tables;
mod users;
mod vhosts;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header;
use axum::http::uri::Authority;
use axum::response::{IntoResponse, Redirect, Response};
use framegate_adaptor_api::HttpContext;
use framegate_management::Management;

pub(crate) use self::definitions::{ADMIN_PLUGIN, EXPORT_SHARD, IMPORT_SHARD, RELAY_CONNECTS};
use self::error::ApiResult;
pub(crate) use self::policies::LIST_POLICIES;
pub(crate) use self::preview::render;
use self::request::Call;
pub(crate) use self::routes::vhost_of;
pub(crate) use self::server::READ_CHURN;

/// The name of the listener.
pub(crate) const LISTENER: &str = "amqp-http";

pub(crate) fn router(context: &HttpContext) -> Router {
    Router::new().fallback(serve).with_state(Arc::new(context.clone()))
}

async fn serve(State(context): State<Arc<HttpContext>>, request: Request) -> Response {
    // RabbitMQ serves its web interface here.
    if request.method().is_safe()
        && request.uri().path() == "/"
        && let Some(url) = console_url(&context, &request)
    {
        return Redirect::temporary(&url).into_response();
    }
    dispatch(context, request).await.into_response()
}

/// Returns the URL of the console under the host name that the browser has used.
fn console_url(context: &HttpContext, request: &Request) -> Option<String> {
    let authority: Authority = match request.uri().authority() {
        Some(authority) => authority.clone(),
        None => request.headers().get(header::HOST)?.to_str().ok()?.parse().ok()?,
    };
    let node = Management::new(context).shards().node_status();
    let console = node.listeners.iter().find(|listener| listener.name == "http")?;
    let scheme = if console.certificate_expiry_ms.is_some() { "https" } else { "http" };
    let (_, port) = connections::split(Some(&console.addr));
    Some(format!("{scheme}://{}:{}/", authority.host(), port?))
}

async fn dispatch(context: Arc<HttpContext>, request: Request) -> ApiResult {
    let (route, parameters) = routes::find(request.method().as_str(), request.uri().path())?;
    let call = Call::accept(context, request, route.role, parameters).await?;
    (route.handler)(call).await
}
