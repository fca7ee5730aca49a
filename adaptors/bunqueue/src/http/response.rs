//! Builds JSON, text and CORS responses.

use axum::body::Body;
use axum::http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_TYPE, VARY};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use framegate_adaptor_api::http::cors::{self, Cors};
use serde_json::Value;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

fn response(status: StatusCode, media_type: HeaderValue, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

/// Builds a JSON response. If `ok` is false, the status is `error_status`.
pub(crate) fn json(value: &Value, error_status: u16) -> Response {
    let is_error = value.get("ok") == Some(&Value::Bool(false));
    let status = StatusCode::from_u16(error_status).ok().filter(|_| is_error).unwrap_or(StatusCode::OK);
    response(status, JSON, Body::from(value.to_string()))
}

pub(crate) fn text(status: StatusCode, media_type: &'static str, text: impl Into<Body>) -> Response {
    response(status, HeaderValue::from_static(media_type), text.into())
}

pub(crate) fn preflight() -> Response {
    cors::preflight("GET, POST, PUT, DELETE, OPTIONS", "Content-Type, Authorization", 86_400)
}

/// Adds the CORS headers for an origin that the policy has `admitted`. As in bunqueue, any other request gets an
/// empty value, unless `cors_origins` has `*`.
pub(crate) fn allow_origin(
    mut response: Response,
    admitted: Option<&HeaderValue>,
    cors_origins: &[String],
) -> Response {
    let headers = response.headers_mut();
    if !Cors::new(cors_origins).apply(admitted, headers) {
        if admitted.is_some() {
            headers.insert(VARY, HeaderValue::from_static("Origin"));
        }
        headers
            .insert(ACCESS_CONTROL_ALLOW_ORIGIN, admitted.cloned().unwrap_or(HeaderValue::from_static("")));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_admitted_origins_are_allowed() {
        let allowed = |admitted: Option<&'static str>, listed: &[&str]| {
            let listed: Vec<String> = listed.iter().map(|entry| (*entry).to_owned()).collect();
            let response =
                allow_origin(preflight(), admitted.map(HeaderValue::from_static).as_ref(), &listed);
            response.headers()[ACCESS_CONTROL_ALLOW_ORIGIN].to_str().expect("text").to_owned()
        };
        let origin = "https://a.example";
        assert_eq!(allowed(None, &[]), "");
        assert_eq!(allowed(None, &["https://b.example"]), "");
        assert_eq!(allowed(Some(origin), &[]), origin);
        assert_eq!(allowed(Some(origin), &["https://b.example", "https://A.example/"]), origin);
        assert_eq!(allowed(Some(origin), &["*"]), "*");
    }

    #[test]
    fn error_status_applies_only_to_failures() {
        let status = |text: &str| json(&serde_json::from_str(text).expect("JSON"), 404).status().as_u16();
        assert_eq!(status(r#"{"ok":false}"#), 404);
        assert_eq!(status(r#"{"ok":true}"#), 200);
        assert_eq!(status("[]"), 200);
    }
}
