//! Errors as RFC 9457 problem documents. HTTP and WebSocket use the same codes.
//!
//! `connection_closed` ends a poll that an operator closes. `interrupted` means that a takeover in a cluster cut
//! off a WebSocket operation, which may have taken effect.

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use framegate_adaptor_api::connections::{Disconnect, DisconnectCause};
use framegate_adaptor_api::http::is_retryable;
use framegate_adaptor_api::http::origin::ANONYMOUS_READER;
use framegate_adaptor_api::internal::broker_problem;
use framegate_adaptor_api::session::{LoginError, TokenFault};
use framegate_broker::BrokerError;
use serde_json::{Map, Value, json};

use super::batch::Culprit;
use crate::event::{EventError, Location, Violation};

/// An error that is reported to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: u16,
    /// A stable, machine-readable code in snake case.
    pub(crate) code: &'static str,
    /// A human-readable explanation.
    pub(crate) detail: String,
    /// Why a login was refused, such as `token_expired`.
    pub(crate) reason: Option<&'static str>,
    pub(crate) violations: Vec<Violation>,
    /// The element of a batch that is at fault.
    pub(crate) culprit: Option<Box<Culprit>>,
    /// The `Retry-After` header.
    pub(crate) retry_after_s: Option<u32>,
    /// The `WWW-Authenticate` header.
    pub(crate) challenge: Option<&'static str>,
}

impl Problem {
    pub(crate) fn new(status: u16, code: &'static str, detail: impl Into<String>) -> Self {
        Self {
            status,
            code,
            detail: detail.into(),
            reason: None,
            violations: Vec::new(),
            culprit: None,
            retry_after_s: None,
            challenge: None,
        }
    }

    /// Creates a 400 error for one part of the request.
    pub(crate) fn at(location: Location, detail: &str) -> Self {
        Self { code: "bad_request", ..EventError::new(location, detail).into() }
    }

    pub(crate) fn caused_by(self, culprit: Culprit) -> Self {
        Self { culprit: Some(Box::new(culprit)), ..self }
    }

    /// Returns whether the same request may succeed later.
    pub(crate) fn retryable(&self) -> bool {
        // The conflicts listed here are temporary, and resolve without any action by the client.
        is_retryable(self.status)
            || matches!(self.code, "busy" | "pending" | "in_use")
            || self.retry_after_s.is_some()
    }

    pub(crate) fn json(&self) -> Value {
        let mut object = Map::new();
        object.insert("type".into(), format!("urn:framegate:error:{}", self.code).into());
        object.insert("title".into(), title(self.status).into());
        object.insert("status".into(), self.status.into());
        object.insert("detail".into(), self.detail.as_str().into());
        object.insert("code".into(), self.code.into());
        if let Some(reason) = self.reason {
            object.insert("reason".into(), reason.into());
        }
        object.insert("retryable".into(), self.retryable().into());
        object.extend(self.culprit.iter().flat_map(|culprit| culprit.members("id")));
        if !self.violations.is_empty() {
            object.insert("errors".into(), self.violations.iter().map(violation_json).collect());
        }
        Value::Object(object)
    }

    pub(crate) fn response(&self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.json().to_string()));
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        let mut set =
            |name: HeaderName, value: &'static str| headers.insert(name, HeaderValue::from_static(value));
        set(header::CONTENT_TYPE, "application/problem+json");
        if let Some(challenge) = self.challenge {
            set(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(seconds) = self.retry_after_s {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

/// Returns one element of the `errors` array.
pub(crate) fn violation_json(violation: &Violation) -> Value {
    match &violation.location {
        Location::Pointer(pointer) => json!({"pointer": pointer, "detail": violation.detail}),
        Location::Header(name) => json!({"header": name, "detail": violation.detail}),
        Location::Query(name) => json!({"parameter": name, "detail": violation.detail}),
    }
}

fn title(status: u16) -> &'static str {
    StatusCode::from_u16(status).ok().and_then(|status| status.canonical_reason()).unwrap_or("Error")
}

impl From<EventError> for Problem {
    fn from(error: EventError) -> Self {
        let detail = error.to_string();
        Self { violations: error.violations, ..Self::new(400, "invalid_event", detail) }
    }
}

impl From<BrokerError> for Problem {
    fn from(error: BrokerError) -> Self {
        // Logging in may help an anonymous reader, so it gets 401 instead of 403.
        if matches!(&error, BrokerError::Forbidden { user, .. } if *user == ANONYMOUS_READER) {
            return Self {
                detail: format!("credentials are required: {error}"),
                ..LoginError::Required.into()
            };
        }
        let (status, code, retry_after_s) = broker_problem(&error);
        let challenge = (status == 403).then_some("Bearer realm=\"framegate\", error=\"insufficient_scope\"");
        Self { retry_after_s, challenge, ..Self::new(status, code, error.to_string()) }
    }
}

impl From<&Disconnect> for Problem {
    fn from(disconnect: &Disconnect) -> Self {
        let detail = disconnect.reason.clone();
        match disconnect.is_access_lost() {
            true if disconnect.cause == DisconnectCause::Expired => {
                Self { detail, reason: Some(TokenFault::Expired.as_str()), ..LoginError::Refused.into() }
            }
            true => Self { detail, ..LoginError::Refused.into() },
            false => Self { retry_after_s: Some(5), ..Self::new(503, "connection_closed", detail) },
        }
    }
}

impl From<LoginError> for Problem {
    fn from(error: LoginError) -> Self {
        let (code, challenge) = match error {
            LoginError::Broker(error) => return error.into(),
            LoginError::Unavailable => {
                let problem = Self::new(503, "auth_unavailable", error.to_string());
                return Self { retry_after_s: Some(2), ..problem };
            }
            LoginError::Required => ("unauthenticated", "Bearer realm=\"framegate\""),
            _ => ("unauthenticated", "Bearer realm=\"framegate\", error=\"invalid_token\""),
        };
        Self { challenge: Some(challenge), reason: error.reason(), ..Self::new(401, code, error.to_string()) }
    }
}

impl From<framegate_frame::FrameError> for Problem {
    fn from(error: framegate_frame::FrameError) -> Self {
        let status = if error.is_limit() { 413 } else { 400 };
        Self::new(status, if status == 413 { "too_large" } else { "invalid_event" }, error.to_string())
    }
}

impl From<framegate_adaptor_api::AdaptError> for Problem {
    fn from(error: framegate_adaptor_api::AdaptError) -> Self {
        match error {
            framegate_adaptor_api::AdaptError::Frame(error) => error.into(),
            other => Self::new(400, "invalid_event", other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serializes_all_members() {
        let problem = Problem::from(EventError::new(Location::member("/3", "source"), "is missing"));
        assert_eq!(
            problem.json(),
            json!({
                "type": "urn:framegate:error:invalid_event", "title": "Bad Request", "status": 400,
                "detail": "/3/source is missing", "code": "invalid_event", "retryable": false,
                "errors": [{"pointer": "/3/source", "detail": "is missing"}],
            })
        );
        let response = problem.response();
        assert_eq!(response.status(), 400);
        assert_eq!(response.headers()["content-type"], "application/problem+json");
    }

    #[test]
    fn temporary_errors_are_retryable() {
        let response = Problem::from(BrokerError::Stopping).response();
        assert_eq!(
            (response.status().as_u16(), &response.headers()["retry-after"]),
            (503, &HeaderValue::from(5))
        );
        let limit = Problem::from(BrokerError::Limit { what: "topics", max: 1 });
        assert_eq!((limit.status, limit.retryable(), limit.retry_after_s), (429, true, Some(5)));
        let conflict = Problem::from(BrokerError::Conflict);
        assert_eq!((conflict.status, conflict.retryable()), (409, false));
        let unsupported = Problem::from(BrokerError::NotSupported { what: "x" });
        assert!(!unsupported.retryable());
    }

    #[test]
    fn bad_credentials_are_challenged() {
        let response = Problem::from(LoginError::Refused).response();
        assert_eq!(response.status(), 401);
        assert!(response.headers()["www-authenticate"].to_str().unwrap().contains("invalid_token"));
    }
}
