//! The CORS policy of the CloudEvents routes.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use framegate_adaptor_api::http::cors::{self, Cors};

use super::problem::Problem;

const EXPOSED: &str = "x-framegate-resume, retry-after, location, www-authenticate";
const ALLOWED: &str =
    "authorization, content-type, last-event-id, cache-control, idempotency-key, x-requested-with, prefer";
/// Request headers that are allowed when a preflight lists them, like the `ce-` headers.
const PUBLISH_HEADERS: [&str; 4] = ["content-encoding", "framegate-header", "traceparent", "tracestate"];
const MAX_AGE_S: u32 = 7200;
/// The number of requested headers that a preflight examines.
const REQUESTED_MAX: usize = 64;

/// Rejects unlisted origins with 403, because browsers send simple requests without a preflight.
pub(crate) fn check(origins: &[String], request: &HeaderMap) -> Result<(), Problem> {
    match request.get(header::ORIGIN) {
        Some(origin) if !Cors::new(origins).allows(origin) && !is_same_origin(origin, request) => {
            Err(Problem::new(403, "origin_refused", "the request's origin is not listed in cors_origins"))
        }
        _ => Ok(()),
    }
}

/// Adds the CORS headers to a response.
pub(crate) fn decorate(origins: &[String], request: &HeaderMap, response: &mut HeaderMap) {
    let Some(origin) = request.get(header::ORIGIN) else { return };
    let policy = Cors::new(origins).with_credentials();
    if policy.allows(origin) {
        policy.apply(Some(origin), response);
        response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
    } else if !is_same_origin(origin, request) {
        response.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}

fn is_same_origin(origin: &HeaderValue, request: &HeaderMap) -> bool {
    let host = request.get(header::HOST).and_then(|host| host.to_str().ok());
    host.is_some_and(|host| cors::is_same_origin(origin, host))
}

/// Responds to a preflight request, also allowing the `ce-` headers that it lists. Returns `None` for any
/// other `OPTIONS` request.
pub(crate) fn preflight(methods: &str, request: &HeaderMap) -> Option<Response<Body>> {
    if !cors::is_preflight(request) {
        return None;
    }
    let mut allowed = ALLOWED.to_owned();
    let requested = request
        .get_all(header::ACCESS_CONTROL_REQUEST_HEADERS)
        .iter()
        .filter_map(|value| value.to_str().ok());
    for name in requested.flat_map(|names| names.split(',')).take(REQUESTED_MAX) {
        let name = name.trim().to_ascii_lowercase();
        let attribute = name.strip_prefix("ce-").unwrap_or_default();
        let is_attribute =
            !attribute.is_empty() && attribute.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if is_attribute || PUBLISH_HEADERS.contains(&name.as_str()) {
            allowed.extend([", ", &name]);
        }
    }
    let mut response = cors::preflight(methods, &allowed, MAX_AGE_S);
    *response.status_mut() = StatusCode::OK;
    Some(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value))).collect()
    }

    fn list(origins: &[&str]) -> Vec<String> {
        origins.iter().map(|origin| (*origin).to_owned()).collect()
    }

    #[test]
    fn only_named_origins_get_credentials() {
        let request = map(&[("origin", "https://a.example")]);
        let mut response = HeaderMap::new();
        decorate(&list(&["https://a.example"]), &request, &mut response);
        assert_eq!(response["access-control-allow-origin"], "https://a.example");
        assert_eq!(response["access-control-allow-credentials"], "true");
        assert_eq!(response["vary"], "Origin");

        let mut response = HeaderMap::new();
        decorate(&list(&["*"]), &request, &mut response);
        assert_eq!(response["access-control-allow-origin"], "*");
        assert!(!response.contains_key("access-control-allow-credentials"));
        assert!(response["access-control-expose-headers"].to_str().unwrap().contains("x-framegate-resume"));
    }

    #[test]
    fn rejects_unlisted_origins_but_not_the_same_origin() {
        let allowed = list(&["https://a.example"]);
        let other = map(&[("origin", "https://evil.example"), ("host", "a.example")]);
        assert_eq!(check(&allowed, &other).unwrap_err().status, 403);
        let mut response = HeaderMap::new();
        decorate(&allowed, &other, &mut response);
        assert!(!response.contains_key("access-control-allow-origin"));
        let own = map(&[("origin", "http://127.0.0.1:8080"), ("host", "127.0.0.1:8080")]);
        assert_eq!(check(&allowed, &own), Ok(()));
        assert_eq!(check(&allowed, &HeaderMap::new()), Ok(()));
        assert!(check(&allowed, &map(&[("origin", "null"), ("host", "null")])).is_err());
    }

    #[test]
    fn preflight_allows_requested_attribute_headers() {
        let request = map(&[
            ("origin", "https://a.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "content-type,Ce-Id, ce-myext,x-other,ce-,ce-a b"),
        ]);
        let response = preflight("GET, POST, OPTIONS", &request).unwrap().headers().clone();
        let listed = response["access-control-allow-headers"].to_str().unwrap();
        assert!(listed.contains("authorization") && listed.ends_with("prefer, ce-id, ce-myext"), "{listed}");
        assert_eq!(response["access-control-max-age"], "7200");
    }
}
