//! JSON responses and errors. As in Apache EventMesh, an error body is `{"error": "..."}`.

use axum::body::Body;
use axum::http::{HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use framegate_adaptor_api::connections::Disconnect;
use framegate_adaptor_api::http::{BodyError, Clocks, SegmentedBody, engine_problem, sse};
use framegate_adaptor_api::{AdaptError, HttpContext, LoginError};
use framegate_broker::BrokerError;
use futures_util::Stream;
use serde_json::{Value, json};

use crate::limits::KEEP_ALIVE;

pub(crate) type HttpResult = Result<Response<Body>, HttpError>;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpError {
    pub(crate) status: StatusCode,
    pub(crate) error: String,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: error.into() }
    }

    pub(crate) fn bad_request(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// Prefixes the message with `context`.
    pub(crate) fn with_context(self, context: &str) -> Self {
        Self { error: format!("{context}: {}", self.error), ..self }
    }

    pub(crate) fn response(self) -> Response<Body> {
        let mut response = json_response(self.status, &json!({"error": self.error}));
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("5"));
        }
        response
    }
}

impl From<BrokerError> for HttpError {
    fn from(error: BrokerError) -> Self {
        let status = match &error {
            BrokerError::NotFound { .. } | BrokerError::UnknownDelivery => StatusCode::NOT_FOUND,
            BrokerError::Forbidden { .. } | BrokerError::Reserved { .. } => StatusCode::FORBIDDEN,
            BrokerError::Limit { .. } | BrokerError::QueueFull { .. } => StatusCode::TOO_MANY_REQUESTS,
            BrokerError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            BrokerError::Invalid { .. } | BrokerError::SchemaViolation { .. } => StatusCode::BAD_REQUEST,
            BrokerError::Blocked { .. } | BrokerError::Stopping | BrokerError::StorageFailed => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            BrokerError::Engine { failure, .. } => engine_problem(*failure).0,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<Disconnect> for HttpError {
    fn from(disconnect: Disconnect) -> Self {
        let is_final = disconnect.is_access_lost();
        let status = if is_final { StatusCode::UNAUTHORIZED } else { StatusCode::SERVICE_UNAVAILABLE };
        Self::new(status, disconnect.reason)
    }
}

impl From<AdaptError> for HttpError {
    fn from(error: AdaptError) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<LoginError> for HttpError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Broker(error) => error.into(),
            LoginError::Required => Self::new(StatusCode::UNAUTHORIZED, "missing credential"),
            LoginError::Unavailable => Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
            _ => Self::new(StatusCode::UNAUTHORIZED, error.explain("invalid credential")),
        }
    }
}

impl From<BodyError> for HttpError {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::TooLarge { max, .. } => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, format!("payload too large (max {max} bytes)"))
            }
            BodyError::Stalled => Self::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
            BodyError::Broken => Self::bad_request(error.to_string()),
        }
    }
}

pub(crate) fn json_response(status: StatusCode, body: &Value) -> Response<Body> {
    with_content_type(status, "application/json", body.to_string().into())
}

pub(crate) fn ok(body: &Value) -> Response<Body> {
    json_response(StatusCode::OK, body)
}

pub(crate) fn with_content_type(
    status: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns a JSON array without copying its elements, each of which is encoded in several segments.
pub(crate) fn array_response<E: IntoIterator<Item = Bytes>>(
    elements: impl IntoIterator<Item = E>,
) -> Response<Body> {
    let elements =
        elements.into_iter().flat_map(|element| [Bytes::from(",")].into_iter().chain(element)).skip(1);
    let segments = [Bytes::from("[")].into_iter().chain(elements).chain([Bytes::from("]")]);
    with_content_type(StatusCode::OK, "application/json", Body::new(SegmentedBody::new(segments)))
}

/// Streams encoded events, with keep-alive comments, until they end or the server stops.
pub(crate) fn event_stream(
    context: &HttpContext,
    events: impl Stream<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    let clocks = Clocks::new(Some(KEEP_ALIVE), None, context.stopping.clone());
    sse::response(sse::keep_alive(events, clocks, b": keep-alive\n\n"), "no-cache")
}
