//! HTTP error responses in the format of RFC 9457 (`application/problem+json`).

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use framegate_broker::BrokerError;
use serde_json::json;

use super::engine::engine_problem;
use crate::session::LoginError;

const RETRY_AFTER_SECONDS: &str = "1";

/// Returns whether a request that failed with `status` may succeed if it is repeated unchanged.
#[must_use]
pub fn is_retryable(status: u16) -> bool {
    matches!(status, 408 | 429 | 500 | 502..=504)
}

/// Returns the status, the code and the seconds of `Retry-After` for an error of the broker.
#[must_use]
pub fn broker_problem(error: &BrokerError) -> (u16, &'static str, Option<u32>) {
    match error {
        BrokerError::NotFound { .. } => (404, "not_found", None),
        BrokerError::UnknownDelivery => (404, "unknown_delivery", None),
        BrokerError::Forbidden { .. } => (403, "forbidden", None),
        BrokerError::Reserved { .. } => (403, "reserved", None),
        BrokerError::Conflict => (409, "conflict", None),
        BrokerError::Locked { .. } => (409, "locked", Some(1)),
        BrokerError::InUse { .. } | BrokerError::NotEmpty { .. } => (409, "in_use", None),
        BrokerError::Inequivalent { .. } => (409, "inequivalent", None),
        BrokerError::ConsumerExists => (409, "exists", None),
        BrokerError::QueueFull { .. } => (429, "queue_full", Some(1)),
        BrokerError::Limit { .. } => (429, "limit", Some(5)),
        BrokerError::TooLarge { .. } => (413, "too_large", None),
        BrokerError::SchemaViolation { .. } => (400, "schema_violation", None),
        BrokerError::Invalid { .. } => (400, "bad_request", None),
        BrokerError::NotSupported { .. } => (501, "not_implemented", None),
        BrokerError::Blocked { .. } => (503, "held", Some(5)),
        BrokerError::Stopping => (503, "draining", Some(5)),
        BrokerError::Interrupted => (503, "interrupted", Some(1)),
        BrokerError::StorageFailed => (503, "storage_failed", Some(30)),
        BrokerError::Engine { failure, .. } => {
            let (status, code) = engine_problem(*failure);
            (status.as_u16(), code, status.is_server_error().then_some(5))
        }
        _ => (500, "internal", None),
    }
}

/// Builds an error response from a stable snake_case `code` and a human-readable `detail`.
#[must_use]
pub fn problem(status: StatusCode, code: &str, detail: &str) -> Response {
    problem_with_reason(status, code, detail, None)
}

/// Like [`problem`], with the [reason](crate::LoginError::reason) for which a login was refused.
#[must_use]
pub fn problem_with_reason(status: StatusCode, code: &str, detail: &str, reason: Option<&str>) -> Response {
    let retryable = is_retryable(status.as_u16());
    let mut body = json!({
        "type": format!("urn:framegate:error:{code}"),
        "title": status.canonical_reason().unwrap_or("Error"),
        "status": status.as_u16(),
        "detail": detail,
        "code": code,
        "retryable": retryable,
    });
    if let Some((members, reason)) = body.as_object_mut().zip(reason) {
        members.insert("reason".to_owned(), reason.into());
    }
    let mut response = (status, body.to_string()).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    if retryable {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
    }
    response
}

/// Builds the response to a failed login: 401 with `code` and a Bearer challenge, or 503 if it may be retried.
#[must_use]
pub fn login_problem(error: &LoginError, code: &str, detail: &str) -> Response {
    if *error == LoginError::Unavailable {
        return problem(StatusCode::SERVICE_UNAVAILABLE, "auth_unavailable", detail);
    }
    let mut response = problem_with_reason(StatusCode::UNAUTHORIZED, code, detail, error.reason());
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}
