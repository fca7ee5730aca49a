//! The embedded static files, which `web/console/build` and `web/client/build` generate. They contain no
//! broker data, so they need no credentials.

use std::hash::{DefaultHasher, Hasher};

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// Allows only the server's own files and requests. Trusted Types make the browser refuse to parse a string
/// as HTML, so a name or payload cannot become markup even through a bug in the console.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      object-src 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";
const CLIENT: &str = include_str!("../static/client.js");

pub(crate) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let tag = entity_tag(CLIENT);
    Router::new()
        .route("/v1/client.js", get(move |request: HeaderMap| async move { client(&request, &tag) }))
        .route("/", get(|| file(HTML, include_str!("../static/index.html"))))
        .route("/console/app.js", get(|| file(SCRIPT, include_str!("../static/app.js"))))
        .route("/console/style.css", get(|| file(STYLE, include_str!("../static/style.css"))))
        .route("/console/icon.svg", get(|| file("image/svg+xml", include_str!("../static/icon.svg"))))
        .route("/console/manual/", get(|| file(HTML, include_str!("../static/manual.html"))))
        .route("/console/manual.js", get(|| file(SCRIPT, include_str!("../static/manual.js"))))
}

async fn file(content_type: &'static str, text: &'static str) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, text)
}

fn entity_tag(text: &str) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    format!("\"{:016x}\"", hasher.finish())
}

/// Serves the JavaScript client to pages of any origin. Browsers revalidate it, because it must match the
/// server's release.
fn client(request: &HeaderMap, tag: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, SCRIPT),
        (header::ETAG, tag),
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-cache"),
    ];
    if is_cached(request, tag) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, CLIENT).into_response()
    }
}

/// Returns whether the client already has the content with this entity tag.
pub(crate) fn is_cached(request: &HeaderMap, tag: &str) -> bool {
    // A proxy that compresses the response makes its tag weak.
    request
        .get_all(header::IF_NONE_MATCH)
        .iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .map(|cached| cached.trim().trim_start_matches("W/"))
        .any(|cached| cached == tag || cached == "*")
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use tower::ServiceExt;

    use super::*;

    const PAGE: &str = include_str!("../static/index.html");

    #[tokio::test]
    async fn every_file_of_the_page_is_served_with_the_policy() {
        let names: Vec<&str> =
            PAGE.split("\"console/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert_eq!(names, ["icon.svg", "style.css", "app.js"]);
        for name in names {
            let request = Request::get(format!("/console/{name}")).body(Body::empty()).expect("a request");
            let response = routes::<()>().oneshot(request).await.expect("a response");
            assert_eq!(response.status(), StatusCode::OK, "{name}");
            assert_eq!(response.headers()[header::CONTENT_SECURITY_POLICY], POLICY, "{name}");
        }
    }

    #[test]
    fn page_has_no_external_or_inline_resources() {
        for forbidden in ["://", "=\"/", "<style", " style=", " onclick=", "<script>"] {
            assert!(!PAGE.contains(forbidden), "{forbidden}");
        }
    }
}
