//! The error of a plugin's route or task.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use framegate_broker::BrokerError;

use super::body::BodyError;
use super::problem::{broker_problem, problem};
use crate::session::LoginError;

/// Why a request failed. A route returns it as an `application/problem+json` response, whose status tells the client
/// whether to retry.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{detail}")]
pub struct HttpError {
    status: StatusCode,
    code: &'static str,
    detail: String,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, code: &'static str, detail: impl ToString) -> Self {
        Self { status, code, detail: detail.to_string() }
    }

    /// Returns the status of the response, such as 403 for a missing permission, 409 for an id that was used for
    /// another body, or 503 while publishers are blocked.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.status
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let mut response = problem(self.status, self.code, &self.detail);
        if self.code == "unauthenticated" {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, header::HeaderValue::from_static("Bearer"));
        }
        response
    }
}

impl From<BrokerError> for HttpError {
    fn from(error: BrokerError) -> Self {
        let (status, code, _) = broker_problem(&error);
        Self::new(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), code, error)
    }
}

impl From<LoginError> for HttpError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Broker(error) => error.into(),
            LoginError::Unavailable => Self::new(StatusCode::SERVICE_UNAVAILABLE, "auth_unavailable", error),
            _ => Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", error),
        }
    }
}

impl From<BodyError> for HttpError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge { .. } => Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", error),
            BodyError::Stalled => Self::new(StatusCode::REQUEST_TIMEOUT, "timeout", error),
            BodyError::Broken => Self::new(StatusCode::BAD_REQUEST, "bad_request", error),
        }
    }
}
