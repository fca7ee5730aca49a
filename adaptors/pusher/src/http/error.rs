//! The errors of the HTTP API.

use framegate_adaptor_api::LoginError;
use framegate_adaptor_api::axum::http::StatusCode;
use framegate_adaptor_api::broker::BrokerError;
use framegate_adaptor_api::http::BodyError;

pub(super) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) code: &'static str,
    pub(super) detail: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &'static str, detail: String) -> Self {
        Self { status, code, detail }
    }

    pub(super) fn bad_request(detail: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", detail.to_string())
    }

    pub(super) fn unauthorized(detail: impl ToString) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", detail.to_string())
    }

    pub(super) fn too_large(detail: impl ToString) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", detail.to_string())
    }

    pub(super) fn login(error: &LoginError, detail: String) -> Self {
        match error {
            LoginError::Unavailable => Self::new(StatusCode::SERVICE_UNAVAILABLE, "auth_unavailable", detail),
            _ => Self::new(StatusCode::FORBIDDEN, "forbidden", detail),
        }
    }
}

impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        // The text may quote a value of any length.
        let reason = error.to_string();
        Self::bad_request(format!("invalid body: {reason:.200}"))
    }
}

impl From<BodyError> for ApiError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge { .. } => Self::too_large(error),
            BodyError::Stalled | BodyError::Broken => Self::bad_request(error),
        }
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        let (status, code) = match &error {
            BrokerError::Invalid { .. }
            | BrokerError::SchemaViolation { .. }
            | BrokerError::NotSupported { .. } => {
                return Self::bad_request(error);
            }
            BrokerError::TooLarge { .. } => return Self::too_large(error),
            BrokerError::Forbidden { .. } | BrokerError::Reserved { .. } => {
                (StatusCode::FORBIDDEN, "forbidden")
            }
            BrokerError::NotFound { .. } => (StatusCode::NOT_FOUND, "not_found"),
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } => {
                (StatusCode::TOO_MANY_REQUESTS, "limit")
            }
            _ => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        Self::new(status, code, error.to_string())
    }
}
