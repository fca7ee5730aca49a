//! `/healthz`, `/readyz` and `/clusterz`. Every node answers them itself. They bypass the
//! listener's limits, so that an overloaded server can still be monitored.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use framegate_adaptor_api::http::{Query, problem};
use serde_json::{Value, json};

use crate::cluster::missing_listeners;
use crate::node::{Node, Outage, Readiness};

pub(super) fn routes(node: &Arc<Node>) -> Router {
    Router::new()
        .route("/healthz", get(alive))
        .route("/readyz", get(ready))
        .route("/clusterz", get(cluster))
        .with_state(Arc::clone(node))
}

/// Returns 503 if storage has failed. Shared stores are exempt, because the node then becomes a standby.
fn storage_failure(node: &Node) -> Option<Response> {
    let mut exclusive = node.shards.local().filter(|shard| shard.store().ownership().is_none());
    exclusive
        .any(|shard| shard.broker().failure().borrow().is_some())
        .then(|| problem(StatusCode::SERVICE_UNAVAILABLE, "storage_failed", "storage has failed"))
}

async fn alive(State(node): State<Arc<Node>>) -> Response {
    storage_failure(&node).unwrap_or_else(|| "ok\n".into_response())
}

/// With `?listener=NAME`, also fails unless that listener can serve clients.
async fn ready(State(node): State<Arc<Node>>, uri: Uri) -> Response {
    if let Some(response) = storage_failure(&node) {
        return response;
    }
    if node.shards.is_leaving() || *node.stopping.borrow() {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "stopping", "the server is shutting down");
    }
    let missing = missing_listeners(&node);
    if let Some(name) = Query::parse(uri.query()).get("listener") {
        if node.listeners.iter().all(|listener| listener.plan.name != name) {
            return problem(
                StatusCode::NOT_FOUND,
                "not_found",
                &format!("this node has no listener {name:?}"),
            );
        }
        if let Some((_, reason)) = missing.iter().find(|(listener, _)| *listener == name) {
            return super::shard_unavailable(reason);
        }
    }
    match node.readiness.check(&node) {
        Readiness::Serving => {
            let lines = missing.iter().flat_map(|(_, reason)| [reason.as_str(), "\n"]);
            format!("ready\n{}", String::from_iter(lines)).into_response()
        }
        Readiness::Paused(Outage::Shard(reason) | Outage::StaleDirectory(reason)) => {
            format!("paused: {reason}\n").into_response()
        }
        Readiness::Unavailable(Outage::Shard(reason)) => super::shard_unavailable(&reason),
        Readiness::Unavailable(Outage::StaleDirectory(reason)) => {
            problem(StatusCode::SERVICE_UNAVAILABLE, "directory_stale", &reason)
        }
    }
}

async fn cluster(State(node): State<Arc<Node>>) -> Response {
    let shards = node.shards.iter().map(|(index, location)| {
        json!({ "shard": index, "owner": location.owner(&node.name), "epoch": location.epoch().0 })
    });
    json_response(&json!({ "node": node.name, "role": node.role(), "shards": shards.collect::<Value>() }))
}

pub(super) fn json_response(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")], body.to_string())
        .into_response()
}
