//! The origin policy: which web pages may use a protocol, and how their requests log in.
//!
//! The server adds its [`OriginPolicy`] to each request that has an `Origin`. A route calls [`check`].

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{Extensions, HeaderMap, Method, header};
use framegate_broker::Principal;
use serde_json::Value;

use super::cors::is_same_origin;
use super::sse::event_source::StreamRoute;
use super::{host_name, origin_pattern};
use crate::session::Secret;

/// The user name of the clients that `auth.anonymous_read` admits.
pub const ANONYMOUS_READER: &str = "(anonymous)";
/// The `detail` of an `origin_refused` problem.
pub const REFUSAL_DETAIL: &str = "this origin is not allowed; add it to http.allowed_origins";
/// The `detail` of an `origin_refused` problem for a request that [may be forged](may_be_forged).
pub const FORGERY_DETAIL: &str = "another site may have caused this request; send the header X-Requested-With, \
    or add the page to http.allowed_origins";

/// The media types that a browser sends without a preflight.
const SIMPLE_TYPES: [&str; 5] = [
    "text/plain",
    "multipart/form-data",
    "application/x-www-form-urlencoded",
    "text/ping",
    "application/csp-report",
];
/// Prefixes of the request headers that only a script adds, and only after a preflight.
const SCRIPT_HEADERS: [&str; 7] =
    ["x-requested-with", "ce-", "hx-", "framegate-", "x-framegate-", "idempotency-key", "prefer"];

/// How the policy treats the page that sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OriginAccess {
    /// The request has no `Origin`, or the server's own.
    Own,
    /// An entry other than `*` matches the origin.
    Listed,
    /// `*` or the protocol's default admits the origin. It must not use the visitor's cookies.
    Unlisted,
    /// The page must not use the protocol.
    Refused,
}

/// A request extension: an anonymous listener has admitted a browser without learning which page it shows.
#[derive(Debug, Clone, Copy)]
pub struct UnknownPage;

/// Receives each origin that was refused.
type Reporter = Box<dyn Fn(&str) + Send + Sync>;

/// The origins of `http.allowed_origins`, which apply to every protocol of a listener.
pub struct OriginPolicy {
    allowed: Vec<String>,
    report: Reporter,
}

impl OriginPolicy {
    /// Creates a policy that passes each origin that [`check`] refuses to `report`.
    #[must_use]
    pub fn new(allowed: Vec<String>, report: Reporter) -> Self {
        Self { allowed, report }
    }

    /// Validates an entry of a list of origins.
    ///
    /// # Errors
    /// Describes the valid forms.
    pub fn check_entry(entry: &str) -> Result<(), &'static str> {
        if origin_pattern::is_valid(entry) { Ok(()) } else { Err(origin_pattern::EXPECTED) }
    }

    /// Decides about a request to the protocol that has these `settings`.
    ///
    /// By default, a protocol admits loopback pages, or all pages if `is_open`. Its `cors_origins` replaces
    /// that default, and also a `*` in `http.allowed_origins`.
    #[must_use]
    pub fn access(&self, headers: &HeaderMap, settings: &Value, is_open: bool) -> OriginAccess {
        access(&self.allowed, headers, settings, is_open)
    }
}

fn access(allowed: &[String], headers: &HeaderMap, settings: &Value, is_open: bool) -> OriginAccess {
    let Some(value) = headers.get(header::ORIGIN) else { return OriginAccess::Own };
    let origin = value.to_str().unwrap_or_default();
    let own_list = settings["cors_origins"].as_array();
    let own_entries = own_list.into_iter().flatten().filter_map(Value::as_str);
    let mut entries = allowed.iter().map(String::as_str).chain(own_entries);
    if entries.any(|entry| origin_pattern::matches(entry, origin)) {
        return OriginAccess::Listed;
    }
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    if host.is_some_and(|host| is_same_origin(value, host)) {
        return OriginAccess::Own;
    }
    let is_admitted = match own_list {
        Some(entries) => entries.iter().any(|entry| entry == "*"),
        None => {
            is_open
                || allowed.iter().any(|entry| entry == "*")
                || origin.split_once("://").is_some_and(|(_, authority)| is_loopback(authority))
        }
    };
    if is_admitted { OriginAccess::Unlisted } else { OriginAccess::Refused }
}

/// Applies the listener's policy to a request. A refusal is logged and counted.
///
/// `settings` is the protocol's configuration section.
#[must_use]
pub fn check(headers: &HeaderMap, extensions: &Extensions, settings: &Value) -> OriginAccess {
    let Some(origin) = headers.get(header::ORIGIN) else { return OriginAccess::Own };
    let policy = extensions.get::<Arc<OriginPolicy>>();
    // The server has already decided about a request to a `BrowserApi`.
    let decided = extensions.get::<OriginAccess>().copied();
    let allowed = policy.map_or(&[][..], |policy| &policy.allowed);
    let access = decided.unwrap_or_else(|| access(allowed, headers, settings, false));
    if let (OriginAccess::Refused, Some(policy)) = (access, policy) {
        (policy.report)(&String::from_utf8_lossy(origin.as_bytes()));
    }
    access
}

/// Returns whether only a protocol that admits all pages by default would admit this request.
pub(super) fn is_stranger(headers: &HeaderMap, extensions: &Extensions, settings: &Value) -> bool {
    let allowed = extensions.get::<Arc<OriginPolicy>>().map_or(&[][..], |policy| &policy.allowed);
    let is_refused = |is_open| access(allowed, headers, settings, is_open) == OriginAccess::Refused;
    is_refused(false) && !is_refused(true)
}

/// Returns whether a request [is suspect](is_suspect). The caller refuses it, so it is logged and counted.
///
/// The server applies this to every `POST`. A route applies it to a `GET` that changes something, such as a poll.
#[must_use]
pub fn may_be_forged(
    method: &Method,
    headers: &HeaderMap,
    extensions: &Extensions,
    access: OriginAccess,
) -> bool {
    let is_forged = is_suspect(method, headers, extensions, access);
    if is_forged
        && let (Some(origin), Some(policy)) =
            (headers.get(header::ORIGIN), extensions.get::<Arc<OriginPolicy>>())
    {
        (policy.report)(origin.to_str().unwrap_or_default());
    }
    is_forged
}

/// Returns whether an image or a page that is not listed may have sent a request with its visitor's access: a
/// password that the browser remembers, or that of an [`UnknownPage`]. `access` is the result of [`check`].
///
/// A request that needed a preflight is safe, because only listed pages may send credentials after one.
#[must_use]
pub fn is_suspect(
    method: &Method,
    headers: &HeaderMap,
    extensions: &Extensions,
    access: OriginAccess,
) -> bool {
    if !has_password(headers) && extensions.get::<UnknownPage>().is_none() {
        return false;
    }
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let is_get = method == Method::GET;
    let is_foreign = match (text("origin"), text("sec-fetch-site")) {
        // Users may post images even on trusted pages.
        _ if is_get && text("accept").is_some_and(|types| types.starts_with("image/")) => true,
        (_, Some("same-origin" | "none")) => false,
        (Some(_), _) => !matches!(access, OriginAccess::Own | OriginAccess::Listed),
        (None, Some(_)) => true,
        // Over plain HTTP, there is no fetch metadata, and a page can withhold the referrer.
        (None, None) => {
            is_get
                && is_from_browser(headers)
                && text("referer").and_then(|url| url.split('/').nth(2)) != text("host")
        }
    };
    is_foreign && !needs_preflight(method, headers)
}

/// Returns whether a request has `Basic` credentials that a browser may have added by itself.
#[must_use]
pub fn may_be_remembered(headers: &HeaderMap) -> bool {
    has_password(headers) && is_from_browser(headers)
}

fn has_password(headers: &HeaderMap) -> bool {
    let scheme = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().get(..6));
    scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic "))
}

/// Returns whether a request has the headers that a browser sends, whatever its page does.
///
/// No test is exact, because a program can send the same bytes. Many programs copy a browser's `User-Agent`, so
/// that alone is not enough. A page can change `Accept-Language`, but cannot remove it.
fn is_from_browser(headers: &HeaderMap) -> bool {
    let has = |name: &str| headers.contains_key(name);
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    has("sec-fetch-site")
        || (agent.is_some_and(|agent| agent.contains("Gecko"))
            && (has("accept-language") || has("origin"))
            // Only the `fetch` of Node.js sends this without `Sec-Fetch-Site`.
            && !has("sec-fetch-mode"))
}

/// Returns `true` only if a browser cannot send the request to another origin without a preflight. `Authorization`
/// does not count, because it looks the same whether a script or the browser has added it.
fn needs_preflight(method: &Method, headers: &HeaderMap) -> bool {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
    !matches!(*method, Method::GET | Method::HEAD | Method::POST)
        || !(media_type.is_empty() || SIMPLE_TYPES.iter().any(|simple| media_type.starts_with(simple)))
        || headers.keys().any(|name| SCRIPT_HEADERS.iter().any(|prefix| name.as_str().starts_with(prefix)))
}

/// Returns whether `HOST[:PORT]` is a loopback address, `localhost` or a name under it.
#[must_use]
pub fn is_loopback(authority: &str) -> bool {
    host_name(authority).is_some_and(|name| match name.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => name.rsplit('.').next().is_some_and(|label| label.eq_ignore_ascii_case("localhost")),
    })
}

/// Returns whether nobody can register a host name in public DNS, as DNS rebinding requires: it is an address, has no
/// dot, or is under `localhost`.
#[must_use]
pub fn is_outside_public_dns(name: &str) -> bool {
    name.parse::<IpAddr>().is_ok() || !name.contains('.') || is_loopback(name)
}

/// The routes under a path prefix that are an API for web pages. Pass it to [`Protocol::browser_api`](crate::Protocol::browser_api).
///
/// Such an API admits every origin by default. The server adds the CORS headers to its responses, and a
/// [`DefaultLogin`] to its requests. The routes must still call [`check`].
#[derive(Debug)]
#[non_exhaustive]
pub struct BrowserApi {
    /// The protocol's registry name.
    pub protocol: &'static str,
    /// The start of the paths.
    pub prefix: &'static str,
    /// The response headers that scripts may read, separated by commas.
    pub exposed_headers: &'static str,
    /// See [`with_own_credentials`](Self::with_own_credentials).
    pub has_own_credentials: bool,
    stream: Option<StreamRoute>,
}

impl BrowserApi {
    /// Creates the descriptor.
    #[must_use]
    pub const fn new(protocol: &'static str, prefix: &'static str, exposed_headers: &'static str) -> Self {
        Self { protocol, prefix, exposed_headers, has_own_credentials: false, stream: None }
    }

    /// Declares that no route of the protocol uses the server's anonymous access or the user `guest`.
    ///
    /// Even a server without credentials then admits remote pages to this API, and lets a listener that serves only such
    /// protocols have a public address. That listener has no `/metrics`, and cannot use the last tenth of the server's
    /// subscriber connections.
    #[must_use]
    pub const fn with_own_credentials(self) -> Self {
        Self { has_own_credentials: true, ..self }
    }

    /// Declares the route that serves event streams.
    #[must_use]
    pub const fn with_stream(self, route: StreamRoute) -> Self {
        Self { stream: Some(route), ..self }
    }

    /// Returns the route that serves event streams at `path`, if an API has declared one.
    pub(super) fn find_stream(path: &str) -> Option<&'static StreamRoute> {
        let apis = Self::all().filter(|api| path.starts_with(api.prefix));
        apis.filter_map(|api| api.stream.as_ref()).find(|route| route.path == path.trim_end_matches('/'))
    }

    /// Returns the API of a protocol, if it has one.
    #[must_use]
    pub fn find(protocol: &str) -> Option<&'static Self> {
        Self::all().find(|api| api.protocol == protocol)
    }

    fn all() -> impl Iterator<Item = &'static Self> {
        crate::plugin::table::active().filter_map(|protocol| protocol.browser_api.as_ref())
    }
}

/// A request extension with the login that applies if the client sends no credentials of its own.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum DefaultLogin {
    /// The token in the login cookie, from a page that may use it.
    Cookie(Secret),
    /// The rights of `auth.anonymous_read`.
    Reader(Principal),
}
