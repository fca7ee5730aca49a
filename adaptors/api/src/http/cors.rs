//! Cross-origin resource sharing (CORS).
//!
//! These are helpers rather than a middleware layer, because routes also use `OPTIONS` for other purposes,
//! such as the CloudEvents webhook handshake.

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::origin_pattern;

/// The origins whose pages may read an API's responses.
///
/// ```
/// use axum::http::{HeaderMap, HeaderValue};
/// use framegate_adaptor_api::http::cors::Cors;
///
/// let cors = Cors::new(&["https://app.example"]);
/// let mut response = HeaderMap::new();
/// cors.apply(Some(&HeaderValue::from_static("https://app.example")), &mut response);
/// assert_eq!(response["access-control-allow-origin"], "https://app.example");
/// ```
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Cors<'a, S> {
    origins: &'a [S],
    credentials: bool,
}

impl<'a, S: AsRef<str>> Cors<'a, S> {
    /// Allows `origins`, ignoring case and a trailing slash. The entry `*` allows every origin, and an entry
    /// such as `https://*.example.org:*` allows subdomains and ports.
    pub const fn new(origins: &'a [S]) -> Self {
        Self { origins, credentials: false }
    }

    /// Also allows credentials, but only for origins that are listed by name.
    pub const fn with_credentials(self) -> Self {
        Self { credentials: true, ..self }
    }

    /// Returns whether `origin` is listed or covered by `*`.
    #[must_use]
    pub fn allows(&self, origin: &HeaderValue) -> bool {
        self.has_wildcard() || self.lists(origin)
    }

    /// Adds the response headers for a request from `origin`, and returns whether access was granted.
    pub fn apply(&self, origin: Option<&HeaderValue>, response: &mut HeaderMap) -> bool {
        let has_wildcard = self.has_wildcard();
        let allowed = match origin.filter(|origin| self.lists(origin)) {
            Some(origin) if self.credentials => {
                response.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
                Some(origin.clone())
            }
            _ if has_wildcard => Some(HeaderValue::from_static("*")),
            listed => listed.cloned(),
        };
        let depends_on_origin =
            if has_wildcard { self.credentials && self.origins.len() > 1 } else { !self.origins.is_empty() };
        if depends_on_origin {
            response.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        let Some(allowed) = allowed else { return false };
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        true
    }

    fn has_wildcard(&self) -> bool {
        self.origins.iter().any(|entry| entry.as_ref() == "*")
    }

    fn lists(&self, origin: &HeaderValue) -> bool {
        let origin = origin.to_str().unwrap_or_default();
        self.origins.iter().any(|entry| origin_pattern::matches(entry.as_ref(), origin))
    }
}

/// Validates an entry of `cors_origins`.
///
/// # Errors
/// Fails unless it is `*` or has a scheme, a host and an optional port. The host may start with `*.`, and the
/// port may be `*`.
pub fn check_origin(origin: &str) -> Result<(), String> {
    if origin_pattern::is_valid(origin) {
        return Ok(());
    }
    Err(format!("cors_origins = {origin:?}: {}", origin_pattern::EXPECTED))
}

/// Returns whether `origin` has the authority `host`, which means that this server served the page.
#[must_use]
pub fn is_same_origin(origin: &HeaderValue, host: &str) -> bool {
    let parts = origin.to_str().ok().and_then(|origin| origin.split_once("://"));
    parts.is_some_and(|(_, authority)| authority.eq_ignore_ascii_case(host))
}

/// Returns whether an `OPTIONS` request with these headers is a preflight request.
#[must_use]
pub fn is_preflight(request: &HeaderMap) -> bool {
    request.contains_key(header::ORIGIN) && request.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Builds the 204 response to a preflight request. Like any response, it still needs [`Cors::apply`].
#[must_use]
pub fn preflight(methods: &str, allowed_headers: &str, max_age_s: u32) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    let headers = response.headers_mut();
    for (name, list) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, methods),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed_headers),
    ] {
        headers.extend(HeaderValue::from_str(list).map(|value| (name, value)));
    }
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, max_age_s.into());
    response
}
