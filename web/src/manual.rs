//! The manual's contents, pictures and example files, which `build.rs` collects. They need no credentials.
//!
//! The browser decompresses, renders and searches the pages. The server only sends constant bytes from its binary, so
//! the manual takes no heap memory.

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use framegate_management::Error;

use crate::assets::is_cached;

// Defines `FILES`, the pictures and examples by path, and `ENTITY_TAG`, which changes with any part of the manual.
include!(concat!(env!("OUT_DIR"), "/manual.rs"));

const CONTENTS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/contents.gz"));

/// A picture that is opened on its own can use its styles, but cannot run a script in the console's origin.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'; sandbox";

pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    Router::new()
        // The location is relative, so that it keeps a proxy's path prefix.
        .route("/console/manual", get(|| async { Redirect::temporary("manual/") }))
        .route("/console/manual/contents.gz", get(contents))
        .route("/console/manual/{*path}", get(file))
}

async fn contents(request: HeaderMap) -> Response {
    respond(&request, "application/gzip", CONTENTS)
}

async fn file(Path(path): Path<String>, request: HeaderMap) -> Result<Response, Error> {
    let (_, content) = FILES
        .iter()
        .find(|(name, _)| *name == path)
        .ok_or_else(|| Error::new(404, "not_found", "the manual has no such picture or example"))?;
    let content_type = match path.rsplit('.').next() {
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        // This includes the examples in HTML and JavaScript, which must be shown instead of run.
        _ => "text/plain; charset=utf-8",
    };
    Ok(respond(&request, content_type, content))
}

fn respond(request: &HeaderMap, content_type: &'static str, content: &'static [u8]) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::ETAG, ENTITY_TAG),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    if is_cached(request, ENTITY_TAG) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, content).into_response()
    }
}
