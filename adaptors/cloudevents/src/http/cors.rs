//! The CORS preflights of the CloudEvents routes.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, Response, StatusCode, header};
use framegate_adaptor_api::http::cors;

const ALLOWED: &str =
    "authorization, content-type, last-event-id, cache-control, idempotency-key, x-requested-with, prefer";
/// Request headers that are allowed when a preflight lists them, like the `ce-` headers.
const PUBLISH_HEADERS: [&str; 5] =
    ["baggage", "content-encoding", "framegate-header", "traceparent", "tracestate"];
const MAX_AGE_S: u32 = 7200;
/// The number of requested headers that a preflight examines.
const REQUESTED_MAX: usize = 64;

/// Responds to a preflight request, also allowing the `ce-` headers and htmx's `hx-` headers that it lists.
/// Returns `None` for any other `OPTIONS` request.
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
        let is_htmx = name.starts_with("hx-") && HeaderName::try_from(&name).is_ok();
        if is_attribute || is_htmx || PUBLISH_HEADERS.contains(&name.as_str()) {
            allowed.extend([", ", &name]);
        }
    }
    let mut response = cors::preflight(methods, &allowed, MAX_AGE_S);
    *response.status_mut() = StatusCode::OK;
    Some(response)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn map(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn preflight_allows_requested_attribute_headers() {
        let request = map(&[
            ("origin", "https://a.example"),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", "content-type,Ce-Id, ce-myext,baggage,x-other,ce-,ce-a b"),
        ]);
        let response = preflight("GET, POST, OPTIONS", &request).unwrap().headers().clone();
        let listed = response["access-control-allow-headers"].to_str().unwrap();
        assert!(
            listed.contains("authorization") && listed.ends_with("prefer, ce-id, ce-myext, baggage"),
            "{listed}"
        );
        assert_eq!(response["access-control-max-age"], "7200");
    }
}
