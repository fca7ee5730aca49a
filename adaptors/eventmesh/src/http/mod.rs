//! The HTTP API: routing and the helpers that all routes share.

pub(crate) mod admin;
pub(crate) mod call;
mod event;
mod events;
mod guard;
mod legacy;
mod lite;
mod request;
mod response;
mod sessions;
mod state;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, Response, StatusCode, header};
use axum::routing::any;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::cors;
use framegate_adaptor_api::http::origin::{self, OriginAccess};
use tokio::sync::watch;

use response::{HttpError, HttpResult};
use state::HttpState;

const PREFLIGHT_MAX_AGE_S: u32 = 600;

/// Builds the router of the client-facing listeners.
pub(crate) fn router(context: &HttpContext) -> Router {
    let paths = ["/", "/events/{*rest}", "/agent/{*rest}", "/session/{*rest}", "/eventmesh/{*rest}"];
    let routes = paths.into_iter().fold(Router::new(), |routes, path| routes.route(path, any(serve)));
    routes.with_state(HttpState::for_vhost(context))
}

async fn serve(State(state): State<Arc<HttpState>>, request: Request) -> Response<Body> {
    // The legacy routes are not meant for pages, which cannot read their responses.
    let is_legacy = request.uri().path() == "/" || request.uri().path().starts_with("/eventmesh/");
    if !is_legacy {
        let headers = request.headers();
        let extensions = request.extensions();
        let access = origin::check(headers, extensions, &state.context.settings);
        if access == OriginAccess::Refused {
            return HttpError::new(StatusCode::FORBIDDEN, "origin not allowed").response();
        }
        // Polls and streams take messages.
        if origin::may_be_forged(request.method(), headers, extensions, access) {
            return HttpError::new(StatusCode::FORBIDDEN, origin::FORGERY_DETAIL).response();
        }
    }
    let Some(origin) = request.headers().get(header::ORIGIN).filter(|_| !is_legacy).cloned() else {
        return route(state, request).await.unwrap_or_else(HttpError::response);
    };
    let mut response = if request.method() == Method::OPTIONS && cors::is_preflight(request.headers()) {
        cors::preflight("GET, POST, OPTIONS", "*, Authorization", PREFLIGHT_MAX_AGE_S)
    } else {
        route(state, request).await.unwrap_or_else(HttpError::response)
    };
    response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    response.headers_mut().append(header::VARY, HeaderValue::from_static("Origin"));
    response
}

async fn route(state: Arc<HttpState>, request: Request) -> HttpResult {
    let path = request.uri().path().to_owned();
    let parts: Vec<&str> = path.split('/').skip(1).filter(|part| !part.is_empty()).collect();
    match parts.as_slice() {
        ["events", rest @ ..] => events::handle(state, rest, request).await,
        [] => {
            require_method(&request, &Method::POST)?;
            Ok(legacy::codes::handle(&state, request).await)
        }
        ["eventmesh", rest @ ..] => legacy::paths::handle(&state, rest, request).await,
        ["agent", action] => sessions::agent(&state, action, request).await,
        ["session", rest @ ..] => sessions::session(state, rest, request).await,
        _ => Err(not_found()),
    }
}

/// Waits until the server stops.
async fn shutdown(stopping: &mut watch::Receiver<bool>) {
    if stopping.wait_for(|stopping| *stopping).await.is_err() {
        // The sender was dropped, so no shutdown signal can arrive.
        std::future::pending::<()>().await;
    }
}

fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "not found")
}

/// Fails with 405 unless the request uses `method`.
fn require_method(request: &Request, method: &Method) -> Result<(), HttpError> {
    match request.method() == method {
        true => Ok(()),
        false => Err(HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed")),
    }
}
