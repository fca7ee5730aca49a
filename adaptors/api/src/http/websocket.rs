//! Validates a WebSocket upgrade request, creates the session and starts its driver.
//!
//! Credentials come from `Authorization`, a subprotocol or the `access_token` query parameter, in that order.
//! The subprotocols are for browsers, which cannot set headers, and are never echoed. `bearer.<token>` holds
//! a token, and `authorization.<value>` holds the header's value in base64url without padding, which also
//! works for passwords and for tokens with characters that a subprotocol must not contain.
//!
//! Without any of these, the session is offered the request's [`DefaultLogin`].

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Query;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use axum::routing::any;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use hyper::upgrade::OnUpgrade;

use crate::connections::HttpPeer;
use crate::driver::{DriverDeps, DriverMetrics, accept_websocket};
use crate::http::client::{HttpContext, credentials_of};
use crate::http::origin::{self, DefaultLogin, OriginAccess, REFUSAL_DETAIL};
use crate::http::origin_pattern;
use crate::http::problem::problem;
use crate::plugin::protocol::Protocol;
use crate::plugin::registry::{Mount, OpenWebSocket, Serve, WebSocketRequest};
use crate::session::auth::Authenticator;
use crate::session::{Credentials, LoginError, Session, SessionContext};
use crate::sharding::client_stopping;

/// The maximum number of query parameters. Further ones are ignored.
const QUERY_MAX: usize = 64;

struct Endpoint {
    protocol: &'static str,
    listener: &'static str,
    subprotocols: &'static [&'static str],
    open: OpenWebSocket,
    has_login_packet: bool,
    context: HttpContext,
    /// The settings without the keys that only the server knows.
    session_settings: Arc<serde_json::Value>,
    metrics: Arc<DriverMetrics>,
}

/// Returns the route of a WebSocket mount, or `None` for other mounts.
///
/// The peer's address comes from `ConnectInfo<SocketAddr>`, if present.
#[must_use]
pub fn websocket_router(
    mount: &'static Mount,
    context: &HttpContext,
    metrics: &Arc<DriverMetrics>,
) -> Option<Router> {
    let Serve::WebSocket { path, subprotocols, open } = mount.serve else { return None };
    let plugin = Protocol::of_mount(mount.name);
    let settings = &context.settings;
    let endpoint = Arc::new(Endpoint {
        protocol: plugin.map_or(mount.name, |plugin| plugin.name),
        session_settings: plugin
            .map_or_else(|| Arc::clone(settings), |plugin| plugin.session_settings(settings)),
        listener: mount.name,
        subprotocols,
        open,
        has_login_packet: plugin.is_some_and(|plugin| plugin.has_login_packet),
        context: context.clone(),
        metrics: Arc::clone(metrics),
    });
    // HTTP/2 uses CONNECT instead of GET.
    let handler = move |uri: Uri,
                        headers: HeaderMap,
                        extensions: Extensions,
                        upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>| {
        let endpoint = Arc::clone(&endpoint);
        async move { endpoint.upgrade(&uri, &headers, &extensions, upgrade).await }
    };
    Some(Router::new().route(path, any(handler)))
}

impl Endpoint {
    async fn upgrade(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        extensions: &Extensions,
        upgrade: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    ) -> Response {
        let upgrade = match upgrade {
            Ok(upgrade) => upgrade,
            Err(rejection) => return reject_upgrade(headers, rejection),
        };
        if *self.context.stopping.borrow() {
            return problem(StatusCode::SERVICE_UNAVAILABLE, "stopping", "the broker is stopping");
        }
        let origin = headers.get(header::ORIGIN).map(|origin| origin.to_str().unwrap_or_default().to_owned());
        let settings = &self.context.settings;
        // Programs behind a proxy send a foreign origin too. Such a client gets only the login of its own packet.
        let is_stranger = !self.context.allows_anonymous()
            && self.has_login_packet
            && origin::is_stranger(headers, extensions, settings);
        // Only the policy reads `cors_origins`, because it tells a listed page from one that `*` admits.
        let access = match is_origin_allowed(uri, headers, &serde_json::Value::Null) {
            true => OriginAccess::Own,
            false if is_stranger => OriginAccess::Unlisted,
            false => origin::check(headers, extensions, settings),
        };
        if access == OriginAccess::Refused {
            return problem(StatusCode::FORBIDDEN, "origin_refused", REFUSAL_DETAIL);
        }
        let offered: Vec<&HeaderValue> = upgrade.requested_protocols().collect();
        let subprotocol = self.subprotocols.iter().copied().find(|s| offered.iter().any(|o| *o == *s));
        let in_subprotocol = offered.iter().find_map(|o| subprotocol_credentials(o.to_str().ok()?));
        let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
        let mut query = query.map(|Query(query)| query).unwrap_or_default();
        query.truncate(QUERY_MAX);
        // A browser adds the password that its visitor once entered to the handshake of any page.
        let is_remembered = access == OriginAccess::Unlisted
            && matches!(credentials_of(headers, None), Credentials::Password { .. });
        let credentials = match is_remembered {
            _ if is_stranger => None,
            true => credentials(&HeaderMap::new(), in_subprotocol, &query),
            false => credentials(headers, in_subprotocol, &query),
        };
        let request = WebSocketRequest { query, subprotocol, credentials, origin };
        let endpoint = HttpPeer::new(self.protocol, headers, extensions).endpoint();
        let context = self.session_context(endpoint.peer);
        let mut session = match (self.open)(&context, &request) {
            Ok(session) => session,
            Err(reason) => return problem(StatusCode::BAD_REQUEST, "bad_request", &reason),
        };
        session.upgraded(uri.path());
        let Some(on_upgrade) = extensions.get::<OnUpgrade>().cloned() else {
            return problem(
                StatusCode::UPGRADE_REQUIRED,
                "upgrade_required",
                "this connection cannot be upgraded",
            );
        };
        // A token in the session's first message takes precedence over a remembered password.
        if !is_remembered && origin::may_be_remembered(headers) {
            session.set_default_login(credentials_of(headers, None));
        }
        let default_login =
            extensions.get::<DefaultLogin>().filter(|_| request.credentials.is_none() && !is_stranger);
        let deps = DriverDeps {
            broker: self.context.broker.clone(),
            authenticator: self.offer_login(default_login, &mut *session),
            context,
            stop: client_stopping(&self.context.stopping),
            metrics: Arc::clone(&self.metrics),
        };
        accept_websocket(on_upgrade, headers, subprotocol, session, deps, endpoint).await
    }

    /// Offers `login` to the session, and returns the authenticator for its driver.
    fn offer_login(&self, login: Option<&DefaultLogin>, session: &mut dyn Session) -> Arc<dyn Authenticator> {
        let users = session.authenticator(Arc::clone(&self.context.authenticator));
        match login {
            Some(DefaultLogin::Cookie(token)) => {
                session.set_default_login(Credentials::Token(token.clone()));
            }
            Some(DefaultLogin::Reader(reader)) if session.set_default_login(Credentials::Anonymous) => {
                return Arc::new(WithReader { users, reader: reader.clone() });
            }
            _ => {}
        }
        users
    }

    fn session_context(&self, peer: SocketAddr) -> SessionContext {
        let context = &self.context;
        SessionContext {
            peer,
            listener: self.listener,
            vhost: Name::clone(&context.vhost),
            anonymous: context.allows_anonymous(),
            headers: context.adaptors.headers().clone(),
            adaptors: context.adaptors.clone(),
            state: context.state.clone(),
            budget: context.budget.clone(),
            settings: Arc::clone(&self.session_settings),
            message_bytes_max: context.message_bytes_max,
        }
    }
}

/// Logs in a client without credentials as the anonymous reader.
struct WithReader {
    users: Arc<dyn Authenticator>,
    reader: Principal,
}

impl Authenticator for WithReader {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        match credentials {
            Credentials::Anonymous => Box::pin(std::future::ready(Ok(self.reader.clone()))),
            _ => self.users.authenticate(credentials, anonymous),
        }
    }
}

/// Returns whether the request has no `Origin`, is same-origin, or matches `cors_origins` in `settings`.
///
/// This suits management routes. Routes for applications use [`origin::check`], which also admits loopback
/// pages and `http.allowed_origins`.
#[must_use]
pub fn is_origin_allowed(uri: &Uri, headers: &HeaderMap, settings: &serde_json::Value) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return true };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or_else(|| uri.authority().map(|authority| authority.as_str()));
    origin_matches(origin.to_str().unwrap_or_default(), host, settings)
}

fn origin_matches(origin: &str, host: Option<&str>, settings: &serde_json::Value) -> bool {
    let authority = origin.split_once("://").map(|(_, authority)| authority);
    if authority.zip(host).is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host)) {
        return true;
    }
    let listed = settings.get("cors_origins").and_then(serde_json::Value::as_array);
    listed
        .into_iter()
        .flatten()
        .filter_map(serde_json::Value::as_str)
        .any(|entry| entry == "*" || origin_pattern::matches(entry, origin))
}

fn subprotocol_credentials(subprotocol: &str) -> Option<Credentials> {
    if let Some(token) = subprotocol.strip_prefix("bearer.") {
        return Some(Credentials::token(token));
    }
    let decoded = URL_SAFE_NO_PAD.decode(subprotocol.strip_prefix("authorization.")?).unwrap_or_default();
    let headers = HeaderValue::from_bytes(&decoded).ok().map(|value| (header::AUTHORIZATION, value));
    Some(match credentials_of(&headers.into_iter().collect(), None) {
        // A malformed value must fail, not log in anonymously.
        Credentials::Anonymous => Credentials::token(""),
        credentials => credentials,
    })
}

fn credentials(
    headers: &HeaderMap,
    in_subprotocol: Option<Credentials>,
    query: &[(String, String)],
) -> Option<Credentials> {
    if headers.contains_key(header::AUTHORIZATION) {
        return Some(credentials_of(headers, None));
    }
    let token = query.iter().find(|(name, _)| name == "access_token").map(|(_, token)| token.as_str());
    in_subprotocol.or_else(|| token.map(Credentials::token))
}

/// Responds with 426 and the supported version unless the client used version 13 (RFC 6455, section 4.4).
fn reject_upgrade(headers: &HeaderMap, rejection: WebSocketUpgradeRejection) -> Response {
    let version = headers.get(header::SEC_WEBSOCKET_VERSION);
    if version.is_some_and(|version| version == "13") {
        return problem(rejection.status(), "bad_request", &rejection.body_text());
    }
    let detail = "this is a WebSocket endpoint, version 13";
    let mut response = problem(StatusCode::UPGRADE_REQUIRED, "upgrade_required", detail);
    for (name, value) in [(header::SEC_WEBSOCKET_VERSION, "13"), (header::UPGRADE, "websocket")] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_the_same_host_or_listed() {
        let listed = serde_json::json!({ "cors_origins": ["https://app.example"] });
        let none = serde_json::Value::Null;
        assert!(origin_matches("http://localhost:8080", Some("localhost:8080"), &none));
        assert!(!origin_matches("http://localhost:8081", Some("localhost:8080"), &none));
        assert!(!origin_matches("null", Some("localhost:8080"), &none));
        assert!(!origin_matches("https://app.example", Some("broker.example"), &none));
        assert!(origin_matches("https://APP.example", Some("broker.example"), &listed));
        assert!(!origin_matches("http://app.example", Some("broker.example"), &listed));
        assert!(origin_matches("null", None, &serde_json::json!({ "cors_origins": ["*"] })));
    }

    #[test]
    fn credentials_prefer_header_then_subprotocol_then_query() {
        let token = |text: &str| Some(Credentials::token(text));
        let query = vec![("access_token".to_owned(), "from-query".to_owned())];
        let mut headers = HeaderMap::new();
        assert_eq!(credentials(&headers, None, &[]), None);
        assert_eq!(credentials(&headers, None, &query), token("from-query"));
        assert_eq!(credentials(&headers, token("from-entry"), &query), token("from-entry"));
        headers.insert(header::AUTHORIZATION, HeaderValue::from_static("Bearer from-header"));
        assert_eq!(credentials(&headers, token("from-entry"), &query), token("from-header"));
    }

    #[test]
    fn subprotocol_carries_an_encoded_authorization_header() {
        let read = |value: &str| {
            subprotocol_credentials(&format!("authorization.{}", URL_SAFE_NO_PAD.encode(value)))
        };
        assert_eq!(read("Bearer a/b+c=="), Some(Credentials::token("a/b+c==")));
        assert_eq!(read("Basic YW5uOmE6Yg=="), Some(Credentials::password("ann", "a:b")));
        for malformed in [read(""), read("Bearer\n"), subprotocol_credentials("authorization.!")] {
            assert_eq!(malformed, Some(Credentials::token("")));
        }
        assert_eq!(subprotocol_credentials("bearer.abc"), Some(Credentials::token("abc")));
        assert_eq!(subprotocol_credentials("chat"), None);
    }
}
