//! Error responses with RabbitMQ's status codes and its body `{"error": ..., "reason": ...}`.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use framegate_broker::{BrokerError, Name};
use framegate_management::Error;
use serde::Serialize;
use serde_json::json;

use crate::codec::MethodId;
use crate::failure::{Code, Failure};

pub(super) type ApiResult<T = Response> = Result<T, ApiError>;

const CHALLENGE: HeaderValue = HeaderValue::from_static("Basic realm=\"RabbitMQ Management\"");

#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    error: &'static str,
    reason: String,
    header: Option<(HeaderName, HeaderValue)>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        Self { status, error, reason: reason.into(), header: None }
    }

    pub(super) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// The object in the path does not exist. Clients compare both texts.
    pub(super) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    /// Missing credentials and missing rights both have status 401 in RabbitMQ.
    pub(super) fn unauthorized(reason: impl Into<String>) -> Self {
        let header = Some((header::WWW_AUTHENTICATE, CHALLENGE));
        Self { header, ..Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason) }
    }

    pub(super) fn method_not_allowed(allowed: &str) -> Self {
        let header = HeaderValue::from_str(allowed).ok().map(|value| (header::ALLOW, value));
        let reason = format!("this path supports {allowed}");
        Self { header, ..Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", reason) }
    }

    /// Converts the error of an operation in `vhost`, with the text that an AMQP client gets for `method`.
    pub(super) fn in_vhost(error: Error, vhost: &Name, method: MethodId) -> Self {
        match error.broker() {
            Some(cause) if error.status() < 500 => Failure::from_broker(cause.clone(), method, vhost).into(),
            _ => error.into(),
        }
    }

    /// Replaces the description of a missing object with the generic one, as RabbitMQ does for the object
    /// that the path names.
    pub(super) fn for_path(self) -> Self {
        if self.status == StatusCode::NOT_FOUND { Self::not_found() } else { self }
    }
}

/// An invalid request body.
impl From<String> for ApiError {
    fn from(reason: String) -> Self {
        Self::bad_request(reason)
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        match failure.code {
            Code::NotFound => Self::new(StatusCode::NOT_FOUND, "not_found", failure.reason()),
            Code::AccessRefused | Code::NotAllowed => Self::unauthorized(failure.reason()),
            _ => Self::bad_request(failure.reason()),
        }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error.status() {
            401 | 403 => Self::unauthorized(error.to_string()),
            404 => Self::not_found(),
            400..=499 | 501 => Self::bad_request(error.to_string()),
            503 => Self::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", error.to_string()),
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_server_error", error.to_string()),
        }
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        Error::from(error).into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = json_response(self.status, &json!({"error": self.error, "reason": self.reason}));
        response.headers_mut().extend(self.header);
        response
    }
}

pub(super) fn json_response(status: StatusCode, body: &impl Serialize) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (status, headers, serde_json::to_string(body).unwrap_or_default()).into_response()
}

/// The response to a change: 201 if it created the object, and 204 otherwise.
pub(super) fn changed(is_new: bool) -> ApiResult {
    Ok(if is_new { StatusCode::CREATED } else { StatusCode::NO_CONTENT }.into_response())
}

pub(super) fn no_content() -> ApiResult {
    changed(false)
}
