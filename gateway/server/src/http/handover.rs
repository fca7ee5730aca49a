//! The admin route that moves a shard to another node. Every node answers it itself.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use framegate_adaptor_api::Authenticator;
use framegate_adaptor_api::http::{Query, credentials_of, login_problem, problem};
use serde_json::json;

use super::health::json_response;
use crate::cluster::{HandoverError, hand_over};
use crate::node::Node;

/// A body is read only to name the member that does not belong there.
const BODY_BYTES_MAX: usize = 4096;

pub(super) fn routes(node: &Arc<Node>, authenticator: Arc<dyn Authenticator>) -> Router {
    Router::new()
        .route("/admin/v1/shards/{shard}/handover", post(handover))
        .with_state((Arc::clone(node), authenticator))
}

async fn handover(
    State((node, authenticator)): State<(Arc<Node>, Arc<dyn Authenticator>)>,
    Path(shard): Path<String>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    // Browsers send `Origin` with every POST, so this excludes cross-site requests and DNS rebinding alike.
    if headers.contains_key(header::ORIGIN) {
        return problem(StatusCode::FORBIDDEN, "forbidden", "a web page may not start a handover");
    }
    let query = Query::parse(uri.query());
    let credentials = credentials_of(&headers, query.get("access_token"));
    let user = match authenticator.authenticate(&credentials, node.allows_anonymous()).await {
        Ok(user) => user,
        Err(error) => return login_problem(&error, "unauthenticated", &error.to_string()),
    };
    if !user.has_tag("administrator") {
        let detail = format!("user '{}' needs the tag administrator", user.name());
        return problem(StatusCode::FORBIDDEN, "forbidden", &detail);
    }
    let Ok(body) = to_bytes(body, BODY_BYTES_MAX).await else {
        return problem(StatusCode::BAD_REQUEST, "bad_request", "this route takes no body");
    };
    if let Err(error) = framegate_web::check_input(&Method::POST, uri.path(), uri.query(), &body) {
        return error.into_response();
    }
    let shards = node.config.shards;
    let Some(index) = shard.parse().ok().filter(|index: &u16| *index < shards) else {
        let detail = format!("unknown shard {shard:?}: expected an integer from 0 to {}", shards - 1);
        return problem(StatusCode::NOT_FOUND, "not_found", &detail);
    };
    let Some(successor) = query.get("node") else {
        return problem(StatusCode::BAD_REQUEST, "bad_request", "missing query parameter `node`");
    };
    if node.links.is_none() && successor != node.name {
        let detail = format!("cannot hand over to node {successor:?}: listeners.cluster is off");
        return problem(StatusCode::CONFLICT, "refused", &detail);
    }
    tracing::info!(user = user.name().as_str(), shard = index, successor, "handover requested");
    match hand_over(&node, index, successor).await {
        Ok(epoch) => json_response(&json!({ "shard": index, "owner": successor, "epoch": epoch.0 })),
        Err(HandoverError::Rejected(detail)) => problem(StatusCode::CONFLICT, "refused", &detail),
        Err(HandoverError::Unavailable(detail)) => super::shard_unavailable(&detail),
    }
}
