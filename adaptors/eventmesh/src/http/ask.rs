//! A request as the routes see it: query, client, body. Who may ask is decided here, once for every route (reference
//! `eventmesh.md` 4.9).

use std::borrow::Cow;
use std::str::FromStr;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use bytes::Bytes;
use framegate_adaptor_api::http::KnownParameters;
use framegate_adaptor_api::{
    Client, Credentials, HttpContext, Secret, credentials_of, origin_may_ask, read_body, read_object,
};
use framegate_broker::Name;
use serde::de::DeserializeOwned;

use super::answer::Refusal;

/// The query parameters of all routes.
static PARAMETERS: KnownParameters = KnownParameters::new(
    "eventmesh",
    &["access_token", "clientId", "lite", "max", "queueCount", "rate", "timeoutMs", "topic"],
);

/// The query of a request, decoded.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    /// Reads it.
    ///
    /// # Errors
    /// 400.
    pub(crate) fn of(uri: &Uri) -> Result<Self, Refusal> {
        PARAMETERS.warn_about_query(uri.query());
        let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(uri);
        Ok(Self(query.map_err(|error| Refusal::bad(error.body_text()))?.0))
    }

    /// A query parameter that is there and not empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(given, _)| given == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// A query parameter that must be there.
    ///
    /// # Errors
    /// 400.
    pub(crate) fn need(&self, name: &str) -> Result<&str, Refusal> {
        self.get(name).ok_or_else(|| Refusal::bad(format!("missing query param '{name}'")))
    }

    /// A topic that the query names.
    ///
    /// # Errors
    /// 400.
    pub(crate) fn topic(&self) -> Result<Name, Refusal> {
        Ok(Name::topic(self.need("topic")?)?)
    }

    /// A number of the query, at most `max`.
    ///
    /// # Errors
    /// 400 when it is none.
    pub(crate) fn number<N: FromStr + Ord>(&self, name: &str, default: N, max: N) -> Result<N, Refusal> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let number = text.parse::<N>().map_err(|_| Refusal::bad(format!("{name} '{text}' is no number")))?;
        Ok(number.min(max))
    }
}

/// A request whose client is let in.
pub(crate) struct Ask {
    pub(crate) client: Client,
    pub(crate) head: Parts,
    pub(crate) query: Query,
    body: Body,
    context: HttpContext,
}

/// Credentials, also those of the published clients, whose `Authorization` is the token and nothing else.
fn credentials(headers: &HeaderMap, query_token: Option<&str>) -> Credentials {
    let whole = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    match whole.map(str::trim) {
        Some(token) if !token.is_empty() && !token.contains(' ') => {
            Credentials::Token(Secret(token.to_owned()))
        }
        _ => credentials_of(headers, query_token),
    }
}

/// Whether a browser's page of another origin asks: its user did not mean to.
fn is_foreign(headers: &HeaderMap) -> bool {
    !origin_may_ask(&Uri::default(), headers, &serde_json::Value::Null)
}

impl Ask {
    /// Looks at who asks.
    ///
    /// # Errors
    /// 401, or 403 for a page of another origin.
    pub(crate) async fn new(context: &HttpContext, request: axum::extract::Request) -> Result<Self, Refusal> {
        let (head, body) = request.into_parts();
        if is_foreign(&head.headers) {
            return Err(Refusal::new(StatusCode::FORBIDDEN, "pages of this origin may not call"));
        }
        let query = Query::of(&head.uri)?;
        let token = query.get("access_token");
        let credentials = credentials(&head.headers, token);
        let principal = context.authenticator.authenticate(&credentials, context.anonymous).await?;
        let client = Client { broker: context.broker.clone(), principal, vhost: context.vhost.clone() };
        client.check_vhost()?;
        Ok(Self { client, head, query, body, context: context.clone() })
    }

    /// The body; gives the head too.
    ///
    /// # Errors
    /// 413 and what a broken body is answered with.
    pub(crate) async fn read(self, bytes_max: usize) -> Result<(Client, Parts, Bytes), Refusal> {
        let bytes_max = bytes_max.min(self.context.message_bytes_max);
        let body = read_body(&self.head.headers, self.body, bytes_max, &self.context.budget).await?;
        Ok((self.client, self.head, body))
    }

    /// The body as JSON; an empty one is an empty object.
    ///
    /// # Errors
    /// 400 for another shape.
    pub(crate) async fn json<T: DeserializeOwned>(self, bytes_max: usize) -> Result<(Client, T), Refusal> {
        let (client, _, body) = self.read(bytes_max).await?;
        let body = if body.is_empty() { Cow::Borrowed(&b"{}"[..]) } else { Cow::Owned(body.into()) };
        let value = read_object(&body);
        Ok((client, value.map_err(|error| Refusal::bad(format!("invalid JSON: {error}")))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(header::HeaderName, &'static str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), header::HeaderValue::from_static(value))).collect()
    }

    #[test]
    fn authorization_may_be_the_token_alone() {
        let token = |text: &str| Credentials::Token(Secret(text.to_owned()));
        assert_eq!(credentials(&headers(&[(header::AUTHORIZATION, "s3cret")]), None), token("s3cret"));
        assert_eq!(credentials(&headers(&[(header::AUTHORIZATION, "Bearer s3cret")]), None), token("s3cret"));
        assert_eq!(credentials(&HeaderMap::new(), Some("q")), token("q"));
        assert_eq!(credentials(&HeaderMap::new(), None), Credentials::Anonymous);
    }

    #[test]
    fn pages_of_other_origins_are_told_from_clients() {
        let of = |origin| is_foreign(&headers(&[(header::HOST, "here:10105"), (header::ORIGIN, origin)]));
        assert!(!is_foreign(&HeaderMap::new()));
        assert!(!of("http://here:10105"));
        assert!(of("http://there") && of("null"));
    }
}
