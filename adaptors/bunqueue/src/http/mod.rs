//! The HTTP API. It serves every path of its listener, using the routes in `table`.

mod body;
mod budget;
mod extract;
mod field;
mod openapi;
mod pages;
mod response;
mod routing;
mod runner;
mod service;
mod sse;
mod table;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::Response;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::origin::{self, OriginAccess};
use framegate_adaptor_api::internal::task;
use response::{allow_origin, json, preflight};
use runner::failure;
use service::HttpService;

use crate::services::{Services, resume_webhooks};

/// The routes of the listener `bunqueue-http` on the shard of its vhost.
pub(crate) fn router(context: &HttpContext) -> Router {
    routes(context, Some(Services::start(context)))
}

/// The routes on the other shards, which get only requests that select one of their vhosts.
pub(crate) fn other_shard_router(context: &HttpContext) -> Router {
    routes(context, None)
}

fn routes(context: &HttpContext, services: Option<Arc<Services>>) -> Router {
    task::spawn(resume_webhooks(context.clone()));
    Router::new().fallback(serve).with_state(Arc::new(HttpService::new(context, services)))
}

async fn serve(State(service): State<Arc<HttpService>>, request: Request) -> Response {
    let origin = request.headers().get(axum::http::header::ORIGIN).cloned();
    let access = origin::check(request.headers(), request.extensions(), &service.context.settings);
    let response = match *request.method() {
        Method::OPTIONS => preflight(),
        // Prevents a web page from sending commands to a server on its visitor's machine.
        _ if access == OriginAccess::Refused => json(&failure("Origin not allowed"), 403),
        _ => service.handle(request).await,
    };
    let admitted =
        origin.as_ref().filter(|_| matches!(access, OriginAccess::Listed | OriginAccess::Unlisted));
    allow_origin(response, admitted, &service.settings.cors_origins)
}
