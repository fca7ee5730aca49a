//! Sends one export request, and interprets the collector's response.

use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::internal::http_client_with_tls;
use framegate_adaptor_api::webhook::{
    AddressFilter, ConnectionPool, HttpClient, Response, SendError, Sink, retry_after,
};
use tokio::time::timeout;

use super::message::Answer;
use super::{json, protobuf, tls};
use crate::config::{Config, OtlpProtocol};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits on reading a response body. Beyond them, only the status counts.
const BODY_BYTES_MAX: usize = 64 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// The collector's message is truncated to this length in the log.
const MESSAGE_BYTES_MAX: usize = 512;
/// A shorter header value is no credential, and masking it would garble a message.
const SECRET_BYTES_MIN: usize = 6;

const GRPC_HINT: &str =
    "if this is a gRPC port, such as 4317, use the collector's OTLP/HTTP port instead, usually 4318";
const AUTHORITY_HINT: &str = "set OTEL_EXPORTER_OTLP_CERTIFICATE to the file of the collector's authority";

pub(super) struct Collector {
    pub(super) sink: Sink,
    pub(super) protocol: OtlpProtocol,
    headers: HeaderMap,
    client: HttpClient,
    pool: ConnectionPool,
}

/// A request of which the collector accepted no span.
pub(super) struct Failure {
    pub(super) reason: String,
    /// The least delay before a retry, or `None` if OTLP defines the failure as permanent.
    pub(super) retry_after: Option<Duration>,
}

impl Collector {
    /// Returns `None` if tracing is off. Blocks to read the certificate files.
    pub(super) fn new(config: &Config) -> Option<Self> {
        let section = &config.tracing;
        let sink = section.sink()?;
        let protocol = section.protocol.unwrap_or_default();
        let content_type = match protocol {
            OtlpProtocol::Json => json::CONTENT_TYPE,
            OtlpProtocol::Protobuf => protobuf::CONTENT_TYPE,
        };
        let mut headers = section.http_headers();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        // Only the operator chooses this URL, and collectors usually have a private address.
        let networks = ["0.0.0.0/0", "::/0"].iter().filter_map(|network| network.parse().ok());
        let filter = AddressFilter::new(networks.collect());
        let tls = if sink.secure { tls::client_config(&section.tls) } else { None };
        let client = match tls {
            Some(tls) => http_client_with_tls(filter, REQUEST_TIMEOUT, tls),
            None => HttpClient::new(filter, REQUEST_TIMEOUT),
        };
        Some(Self { sink, protocol, headers, client, pool: ConnectionPool::default() })
    }

    pub(super) async fn send(&self, request: Bytes) -> Result<Answer, Failure> {
        let sent = self.client.send(&self.sink, Method::POST, &self.headers, request, &self.pool).await;
        let mut response =
            sent.map_err(|error| Failure { reason: explain(&error), retry_after: Some(Duration::ZERO) })?;
        let body = timeout(BODY_TIMEOUT, read_body(&mut response)).await.ok().flatten().unwrap_or_default();
        let status = response.status;
        let content_type = response.headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        // A gRPC server behind a proxy reports its errors with the status 200.
        if content_type.starts_with(b"application/grpc") {
            return Err(Failure { reason: format!("the response is gRPC; {GRPC_HINT}"), retry_after: None });
        }
        // A collector that refuses an encoding answers in the other one.
        let is_protobuf = content_type.starts_with(protobuf::CONTENT_TYPE.as_bytes());
        if (200..300).contains(&status) {
            let answer =
                if is_protobuf { protobuf::partial_success(&body) } else { json::partial_success(&body) };
            let Answer { rejected, message } = answer.unwrap_or_default();
            return Ok(Answer { rejected, message: self.for_log(message) });
        }
        let message = if is_protobuf { protobuf::error_message(&body) } else { json::error_message(&body) };
        let message = message.map(|message| format!(": {}", self.for_log(message))).unwrap_or_default();
        let hint = match (status, self.protocol) {
            (415, OtlpProtocol::Json) => "; set tracing.protocol to http/protobuf",
            (415, OtlpProtocol::Protobuf) => "; set tracing.protocol to http/json",
            _ => "",
        };
        let delay = retry_after(&response.headers, SystemTime::now()).unwrap_or_default();
        Err(Failure {
            reason: format!("the collector answered {status}{message}{hint}"),
            retry_after: matches!(status, 429 | 502..=504).then_some(delay),
        })
    }

    /// Shortens the collector's message to one line, and masks the credentials that it may quote.
    fn for_log(&self, mut message: String) -> String {
        let values = self.headers.iter().filter(|(name, _)| **name != header::CONTENT_TYPE);
        // The last word of a value omits a scheme such as `Bearer`.
        let secrets = values.filter_map(|(_, value)| value.to_str().ok()?.split_whitespace().next_back());
        for secret in secrets.filter(|secret| secret.len() >= SECRET_BYTES_MIN) {
            message = message.replace(secret, "***");
        }
        message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)].replace(char::is_control, " ")
    }
}

/// Returns `None` if the body is incomplete or too long.
async fn read_body(response: &mut Response) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(data) = response.data().await {
        body.extend_from_slice(&data.ok()?);
        if body.len() > BODY_BYTES_MAX {
            return None;
        }
    }
    Some(body)
}

fn explain(error: &SendError) -> String {
    match error {
        // A gRPC server answers an HTTP/1.1 request with HTTP/2 frames, or closes the connection.
        SendError::Broken { .. } => format!("{error}; {GRPC_HINT}"),
        SendError::Tls { cause } if cause.contains("UnknownIssuer") => format!("{error}; {AUTHORITY_HINT}"),
        _ => error.to_string(),
    }
}
