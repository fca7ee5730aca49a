//! Validates the settings of the connection to a login service, and sends one request to it.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, Method, header};
use bytes::Bytes;
use framegate_adaptor_api::internal::http_client_with_tls;
use framegate_adaptor_api::webhook::{AddressFilter, ConnectionPool, HttpClient, SendError, Sink};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

use super::super::key_source::{parse_url, quote_url, read_authorities};
use super::answer::{self, Verdict};
use super::limits::LOGIN_ANSWER_BYTES_MAX;
use crate::config::{ConfigError, LoginServiceSection, Origins, read_secret};

const EXPECTED_URL: &str = "expected an https URL without credentials; an http URL needs a loopback address or \
                            auth.http.plain_http";

/// Why the service has not decided. The text quotes nothing of its answer, which may repeat the credentials.
pub(super) enum Failure {
    TimedOut,
    Other(String),
}

pub(super) struct Endpoint {
    sink: Sink,
    headers: HeaderMap,
    client: HttpClient,
    pool: ConnectionPool,
    pub(super) timeout: Duration,
}

impl Endpoint {
    /// Reads the files that the section names, without contacting the service.
    pub(super) fn load(section: &LoginServiceSection, origins: &Origins) -> Result<Self, ConfigError> {
        let sink = parse_url(&section.url, section.plain_http)
            .ok_or_else(|| origins.error("auth.http.url", quote_url(&section.url), EXPECTED_URL))?;
        let timeout = Duration::from_millis(section.timeout_ms);
        // Only the operator chooses this URL, and the service usually has a private address.
        let networks = ["0.0.0.0/0", "::/0"].iter().filter_map(|network| network.parse().ok());
        let filter = AddressFilter::new(networks.collect());
        // The client's own limit does not cover the body, so `ask` applies the shorter one.
        let client = match tls_config(section, &sink, origins)? {
            Some(tls) => http_client_with_tls(filter, 2 * timeout, tls),
            None => HttpClient::new(filter, 2 * timeout),
        };
        let headers = headers(section, origins)?;
        Ok(Self { sink, headers, client, pool: ConnectionPool::default(), timeout })
    }

    pub(super) async fn ask(&self, question: Bytes) -> Result<Verdict, Failure> {
        let result = timeout(self.timeout, self.exchange(question)).await.map_err(|_| Failure::TimedOut)?;
        result.map_err(Failure::Other)
    }

    async fn exchange(&self, question: Bytes) -> Result<Verdict, String> {
        let unpooled = ConnectionPool::default();
        let send = |pool| self.client.send(&self.sink, Method::POST, &self.headers, question.clone(), pool);
        let sent = match send(&self.pool).await {
            // The service may have closed an idle connection as the request was sent, and others with it.
            Err(SendError::Broken { .. }) => send(&unpooled).await,
            sent => sent,
        };
        let mut response = sent.map_err(|error| explain(&error.to_string()))?;
        match response.status {
            200 | 204 => {}
            401 | 403 => {
                response.drain().await;
                return Ok(Verdict::Refused);
            }
            status => return Err(format!("it answered with status {status}; expected 200, 204, 401 or 403")),
        }
        let mut body = Vec::new();
        while let Some(data) = response.data().await {
            body.extend_from_slice(&data.map_err(|error| error.to_string())?);
            if body.len() > LOGIN_ANSWER_BYTES_MAX {
                return Err(format!("its answer is larger than {LOGIN_ANSWER_BYTES_MAX} bytes"));
            }
        }
        answer::read(&body)
    }
}

fn explain(error: &str) -> String {
    let hint = if error.contains("UnknownIssuer") { "; set auth.http.authority_file" } else { "" };
    format!("{error}{hint}")
}

fn headers(section: &LoginServiceSection, origins: &Origins) -> Result<HeaderMap, ConfigError> {
    if !section.token.is_empty() && section.token_file.is_some() {
        return Err(origins.error("auth.http.token", "***", "set only one of token and token_file"));
    }
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
    let token =
        read_secret(&section.token.0, section.token_file.as_deref(), "auth.http.token_file", origins)?;
    if !token.is_empty() {
        let mut value = HeaderValue::try_from(format!("Bearer {token}"))
            .map_err(|_| origins.error("auth.http.token", "***", "must not contain control characters"))?;
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
    Ok(headers)
}

/// Returns `None` if the system's certificate authorities apply.
fn tls_config(
    section: &LoginServiceSection,
    sink: &Sink,
    origins: &Origins,
) -> Result<Option<ClientConfig>, ConfigError> {
    const KEY: &str = "auth.http.authority_file";
    let Some(file) = &section.authority_file else { return Ok(None) };
    let error = |detail: String| origins.error(KEY, format!("{file:?}"), detail);
    if !sink.secure {
        return Err(error("needs an https URL".to_owned()));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_authorities(file, KEY, origins)?);
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|cause| error(cause.to_string()))?;
    Ok(Some(builder.with_root_certificates(roots).with_no_client_auth()))
}
