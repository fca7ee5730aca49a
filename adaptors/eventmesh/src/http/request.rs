//! Authenticates a request and parses its query and body.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use bytes::Bytes;
use framegate_adaptor_api::connections::{HttpPeer, Tracked, Transport};
use framegate_adaptor_api::http::{Client, HttpContext, Query, credentials_of, extend_timeout, read_body};
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::{Credentials, Secret};
use framegate_adaptor_api::util::read_object;
use framegate_broker::{Access, Kind, Name};
use serde::de::DeserializeOwned;

use super::response::HttpError;
use crate::convert::parse_accept;

/// A decoded query string.
pub(crate) struct QueryParams(Query);

impl QueryParams {
    pub(crate) fn parse(uri: &Uri) -> Self {
        Self(Query::parse(uri.query()))
    }

    /// Returns a parameter, treating an empty value as absent.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|value| !value.is_empty())
    }

    /// Returns a parameter, or fails with 400.
    pub(crate) fn require(&self, name: &str) -> Result<&str, HttpError> {
        self.get(name).ok_or_else(|| HttpError::bad_request(format!("missing query param '{name}'")))
    }

    /// Parses the required `topic` parameter.
    pub(crate) fn topic(&self) -> Result<Name, HttpError> {
        Ok(Name::topic(self.require("topic")?)?)
    }

    pub(crate) fn accept(&self) -> Result<Accept, HttpError> {
        parse_accept(self.get("accept")).map_err(HttpError::bad_request)
    }

    /// Parses a numeric parameter and clamps it to `max`.
    pub(crate) fn number<N: FromStr + Ord>(&self, name: &str, default: N, max: N) -> Result<N, HttpError> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let number = text.parse::<N>().map_err(|_| {
            HttpError::bad_request(format!("invalid {name} '{text}': expected a non-negative integer"))
        })?;
        Ok(number.min(max))
    }

    /// Parses `timeoutMs`, and extends the server's request timeout accordingly.
    pub(crate) fn timeout(&self, default: Duration, max: Duration) -> Result<Duration, HttpError> {
        let timeout =
            Duration::from_millis(self.number("timeoutMs", default.as_millis(), max.as_millis())? as u64);
        extend_timeout(timeout);
        Ok(timeout)
    }
}

/// An authenticated request.
pub(crate) struct RequestContext {
    pub(crate) client: Client,
    pub(crate) head: Parts,
    pub(crate) query: QueryParams,
    body: Body,
    context: HttpContext,
}

/// Extracts credentials. The EventMesh SDKs send a bare token in `Authorization`.
fn credentials(headers: &HeaderMap, query_token: Option<&str>) -> Credentials {
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    match authorization.map(str::trim) {
        Some(token) if !token.is_empty() && !token.contains(' ') => {
            Credentials::Token(Secret(token.to_owned()))
        }
        _ => credentials_of(headers, query_token),
    }
}

impl RequestContext {
    /// Authenticates a request. Fails with 401.
    pub(crate) async fn new(
        context: &HttpContext,
        request: axum::extract::Request,
    ) -> Result<Self, HttpError> {
        let (head, body) = request.into_parts();
        let query = QueryParams::parse(&head.uri);
        let token = query.get("access_token");
        let credentials = credentials(&head.headers, token);
        let principal = context.authenticator.authenticate(&credentials, context.anonymous).await?;
        let client = Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() };
        client.check_vhost()?;
        Ok(Self { client, head, query, body, context: context.clone() })
    }

    /// Enters a stream or a long poll in the connection registry.
    pub(crate) fn track(&self, transport: Transport) -> Result<Tracked, HttpError> {
        let peer = HttpPeer::new("eventmesh", &self.head.headers, &self.head.extensions);
        let tracked = peer.track(self.context.state(), &self.client, transport)?;
        if let Some(name) = self.query.get("clientId") {
            tracked.set_name(name);
        }
        Ok(tracked)
    }

    /// Reads the body. Fails with 413 if it exceeds `bytes_max`.
    pub(crate) async fn read(self, bytes_max: usize) -> Result<(Client, Parts, Bytes), HttpError> {
        let bytes_max = bytes_max.min(self.context.message_bytes_max);
        let body = read_body(&self.head.headers, self.body, bytes_max, &self.context.budget).await?;
        Ok((self.client, self.head, body))
    }

    /// Like [`Self::read`], for a publish. A client that may publish nowhere gets 403, and its body is discarded.
    pub(crate) async fn read_publish(
        self,
        topic: &Name,
        bytes_max: usize,
    ) -> Result<(Client, Parts, Bytes), HttpError> {
        let Client { principal, vhost, .. } = &self.client;
        let permission = if principal.may_write(vhost) {
            Ok(())
        } else {
            principal
                .check(Access::Write, Kind::Topic, topic, vhost)
                .inspect_err(|error| self.client.report_refusal(error))
        };
        let read = self.read(if permission.is_ok() { bytes_max } else { 0 }).await;
        permission?;
        read
    }

    /// Parses the body as a JSON object. An empty body counts as `{}`.
    pub(crate) async fn json<T: DeserializeOwned>(self, bytes_max: usize) -> Result<(Client, T), HttpError> {
        let (client, _, body) = self.read(bytes_max).await?;
        let body = if body.is_empty() { Cow::Borrowed(&b"{}"[..]) } else { Cow::Owned(body.into()) };
        let value = read_object(&body);
        Ok((client, value.map_err(|error| HttpError::bad_request(format!("invalid JSON: {error}")))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), header::HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn accepts_a_bare_token() {
        let token = |text: &str| Credentials::Token(Secret(text.to_owned()));
        assert_eq!(credentials(&headers(&[(header::AUTHORIZATION, "s3cret")]), None), token("s3cret"));
        assert_eq!(credentials(&headers(&[(header::AUTHORIZATION, "Bearer s3cret")]), None), token("s3cret"));
        assert_eq!(credentials(&HeaderMap::new(), Some("q")), token("q"));
        assert_eq!(credentials(&HeaderMap::new(), None), Credentials::Anonymous);
    }
}
