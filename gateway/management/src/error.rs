//! The error type of the management service, and its form as an RFC 9457 problem document.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use framegate_adaptor_api::LoginError;
use framegate_adaptor_api::http::{engine_problem, problem_with_reason};
use framegate_broker::routes::RouteError;
use framegate_broker::{BrokerError, JobError, Kind, Reply};
use serde::{Deserialize, Serialize};

/// The prefixes of the queue arguments that a policy can set.
const POLICY_ARGUMENTS: [&str; 6] =
    ["x-dead-letter-", "x-delivery-limit", "x-expires", "x-max-length", "x-message-ttl", "x-overflow"];

/// A failed management operation: an HTTP status, a stable code and a message for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    status: u16,
    code: Box<str>,
    message: String,
    #[serde(skip)]
    cause: Option<Box<BrokerError>>,
    /// Why a login was refused.
    #[serde(skip)]
    reason: Option<Box<str>>,
}

impl Error {
    /// Creates an error. `code` is in snake case.
    pub fn new(status: u16, code: &str, message: impl Into<String>) -> Self {
        Self { status, code: code.into(), message: message.into(), cause: None, reason: None }
    }

    /// The request has an invalid value (400).
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(400, "invalid", message)
    }

    /// The request cannot be parsed (400).
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "bad_request", message)
    }

    /// The user lacks a tag or a permission (403).
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(403, "forbidden", message)
    }

    /// The object does not exist (404).
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, "not_found", message)
    }

    /// The object's current state does not allow the change (409).
    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(409, "refused", message)
    }

    /// The object is not in the state that the request expects (412).
    pub fn precondition_failed(message: impl Into<String>) -> Self {
        Self::new(412, "precondition_failed", message)
    }

    /// A shard has no reachable owner (503).
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(503, "shard_unavailable", message)
    }

    /// The server has a defect (500).
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(500, "internal", message)
    }

    /// Reports a reply that does not match its request, instead of panicking.
    #[must_use]
    pub fn unexpected(reply: &Reply) -> Self {
        let message = format!("unexpected reply from the broker: {reply:?}");
        Self::internal(message.chars().take(200).collect::<String>())
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> u16 {
        self.status
    }

    /// Returns the machine-readable code, such as `not_found`.
    #[must_use]
    pub fn code(&self) -> &str {
        &self.code
    }

    /// Returns the broker's error, if it caused this one on this node.
    #[must_use]
    pub fn broker(&self) -> Option<&BrokerError> {
        self.cause.as_deref()
    }
}

impl From<BrokerError> for Error {
    fn from(error: BrokerError) -> Self {
        let (status, code) = match &error {
            BrokerError::NotFound { .. } | BrokerError::Job(JobError::Unknown(_)) => (404, "not_found"),
            BrokerError::Forbidden { .. } => (403, "forbidden"),
            BrokerError::Inequivalent { .. } => (409, "inequivalent"),
            BrokerError::Locked { .. } => (409, "locked"),
            BrokerError::InUse { .. } => (409, "in_use"),
            BrokerError::QueueFull { .. } => (409, "queue_full"),
            BrokerError::NotEmpty { .. } => (409, "not_empty"),
            BrokerError::SchemaViolation { .. } => (400, "schema_violation"),
            BrokerError::Invalid { .. } => (400, "invalid"),
            BrokerError::TooLarge { .. } => (413, "too_large"),
            BrokerError::Limit { .. } => (429, "limit"),
            BrokerError::NotSupported { .. } => (501, "not_supported"),
            BrokerError::Blocked { .. } => (503, "held"),
            BrokerError::Stopping => (503, "stopping"),
            BrokerError::StorageFailed => (503, "storage_failed"),
            BrokerError::Engine { failure, .. } => {
                let (status, code) = engine_problem(*failure);
                (status.as_u16(), code)
            }
            _ => (409, "refused"),
        };
        let mut message = error.to_string();
        if let BrokerError::Inequivalent { kind: Kind::Queue, argument, .. } = &error
            && POLICY_ARGUMENTS.iter().any(|prefix| argument.starts_with(*prefix))
        {
            message.push_str("; to change an existing queue, use a policy: `framegate policies set`");
        }
        Self { cause: Some(Box::new(error)), ..Self::new(status, code, message) }
    }
}

impl From<LoginError> for Error {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Broker(error) => error.into(),
            LoginError::Unavailable => Self::new(503, "auth_unavailable", error.to_string()),
            _ => Self {
                reason: error.reason().map(Box::from),
                ..Self::new(401, "unauthenticated", error.to_string())
            },
        }
    }
}

impl From<RouteError> for Error {
    fn from(error: RouteError) -> Self {
        let (status, code) = match error {
            RouteError::Broker(error) => return error.into(),
            RouteError::Invalid { .. } => (400, "invalid"),
            RouteError::NotFound(_) => (404, "not_found"),
            RouteError::Cycle(_) => (409, "cycle"),
            RouteError::Exists(_) => (409, "inequivalent"),
            _ => (409, "refused"),
        };
        Self::new(status, code, error.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = problem_with_reason(status, &self.code, &self.message, self.reason.as_deref());
        if status == StatusCode::UNAUTHORIZED {
            // Chromium reads only the first challenge of each header, and some programs only the first header.
            for challenge in ["Bearer, Basic realm=\"framegate\"", "Basic realm=\"framegate\""] {
                response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
        }
        response
    }
}
