//! The HTTP interface: the routes of `table`, for whoever the listener lets in. Every path of the listener is answered here.

mod answer;
mod caller;
mod describe;
mod events;
mod field;
mod fields;
mod find;
mod late;
mod pages;
mod site;
mod socket;
mod table;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::Response;
use framegate_adaptor_api::HttpContext;
use framegate_adaptor_api::http::KnownParameters;

use answer::{allow_origin, json, preflight};
use caller::failure;
use site::Site;

/// The query parameters of all routes.
static PARAMETERS: KnownParameters = KnownParameters::new(
    "bunqueue",
    &["access_token", "includeJobs", "limit", "offset", "state", "states", "status", "timeout"],
);

/// The routes of the listener `bunqueue-http`.
pub(crate) fn router(context: &HttpContext) -> Router {
    Router::new().fallback(serve).with_state(Arc::new(Site::new(context)))
}

async fn serve(State(site): State<Arc<Site>>, request: Request) -> Response {
    PARAMETERS.warn_about_query(request.uri().query());
    let origin = request.headers().get(axum::http::header::ORIGIN).cloned();
    let response = match *request.method() {
        Method::OPTIONS => preflight(),
        // a page that somebody visits commands no server on their machine
        _ if !site.may_ask(&request) => json(&failure("Origin not allowed"), 403),
        _ => site.answer(request).await,
    };
    allow_origin(response, origin.as_ref(), &site.settings.cors_origins)
}
