//! Logs, counts and explains failed HTTP logins, and ends a request whose login is revoked.
//!
//! The response status does not reveal a failure, because some protocols report it with 200. The
//! authenticator records each outcome instead. Only the last one of a request counts, as a route may fall
//! back to anonymous access.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::http::{until_revoked, watch_login};
use framegate_adaptor_api::internal::LoginClient;
use framegate_adaptor_api::session::{Authenticator, Credentials, LoginError, RevokeError};
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::listeners::ListenerStats;

/// Logged user names are truncated to this length.
const USER_CHARS_MAX: usize = 80;

tokio::task_local! {
    static REQUEST: RefCell<RequestLogin>;
}

/// The client of the current request, and its latest login if that failed.
struct RequestLogin {
    peer: IpAddr,
    /// Whether the request starts a stream, and so leaves `http.requests_max` to others.
    is_stream: bool,
    failure: Option<Box<Failure>>,
}

struct Failure {
    user: Option<String>,
    error: LoginError,
    log: Arc<LogLimit>,
}

impl Failure {
    fn new(credentials: &Credentials, error: &LoginError, log: &Arc<LogLimit>) -> Self {
        let user = match credentials {
            Credentials::Password { user, .. } => Some(user.chars().take(USER_CHARS_MAX).collect()),
            _ => None,
        };
        Self { user, error: error.clone(), log: Arc::clone(log) }
    }

    /// Adds what the standard headers can say about the failure, whichever protocol built the response.
    fn explain(&self, response: &mut Response) {
        match (&self.error, response.status()) {
            // A client that sent its token as a password needs the Basic challenge.
            (LoginError::Token(_, detail), StatusCode::UNAUTHORIZED) if self.user.is_none() => {
                // RFC 6750 allows no escapes in the description.
                let allowed = |c: char| match c {
                    '"' => '\'',
                    ' '..='[' | ']'..='~' => c,
                    _ => '?',
                };
                let detail: String = detail.chars().map(allowed).collect();
                let challenge = format!(
                    r#"Bearer realm="framegate", error="invalid_token", error_description="{detail}""#
                );
                if let Ok(challenge) = HeaderValue::try_from(challenge) {
                    response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
                }
            }
            // A plugin that does not know this error would make its client discard a valid token.
            (LoginError::Unavailable, StatusCode::UNAUTHORIZED | StatusCode::SERVICE_UNAVAILABLE) => {
                *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                response.headers_mut().remove(header::WWW_AUTHENTICATE);
                response.headers_mut().entry(header::RETRY_AFTER).or_insert(HeaderValue::from_static("2"));
            }
            _ => {}
        }
    }

    fn report(self, stats: &ListenerStats, peer: Option<SocketAddr>) {
        stats.login_refused();
        let listener = stats.name();
        let peer = peer.map(tracing::field::display);
        match self.error {
            // Many clients send credentials only after a challenge.
            LoginError::Required => tracing::debug!(listener, peer, "login needs credentials"),
            error => {
                let Some(suppressed) = self.log.acquire() else { return };
                let user = self.user.as_deref();
                let suppressed = (suppressed > 0).then_some(suppressed);
                tracing::warn!(listener, peer, user, %error, suppressed, "login failed");
            }
        }
    }
}

/// Runs a request for as long as its login is valid, and reports the login if it failed.
pub(super) async fn audit(
    stats: &ListenerStats,
    peer: Option<SocketAddr>,
    is_stream: bool,
    request: impl Future<Output = Response> + Unpin,
) -> Response {
    let login = RequestLogin {
        peer: peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip()),
        is_stream,
        failure: None,
    };
    let mut scope = pin!(REQUEST.scope(RefCell::new(login), until_revoked(request)));
    let mut response = scope.as_mut().await;
    if let Some(failure) = scope.take_value().and_then(|login| login.into_inner().failure) {
        failure.explain(&mut response);
        failure.report(stats, peer);
    }
    response
}

/// The authenticator that HTTP routes are given.
pub(in crate::http) struct AuditedAuthenticator {
    inner: Arc<dyn Authenticator>,
    stats: Arc<ListenerStats>,
    /// `None` if failed logins are neither logged nor counted.
    log: Option<Arc<LogLimit>>,
    protocol: &'static str,
    /// The listener's vhost.
    vhost: Name,
}

impl AuditedAuthenticator {
    /// Wraps `inner` for one protocol of a listener.
    pub(in crate::http) fn new(
        inner: &Arc<dyn Authenticator>,
        stats: &Arc<ListenerStats>,
        log: &Arc<LogLimit>,
        protocol: &'static str,
        vhost: Name,
    ) -> Self {
        Self {
            inner: Arc::clone(inner),
            stats: Arc::clone(stats),
            log: Some(Arc::clone(log)),
            protocol,
            vhost,
        }
    }

    /// Stops reporting failed logins, for requests that are then forwarded. The owner reports those.
    pub(in crate::http) fn without_reports(self) -> Self {
        Self { log: None, ..self }
    }

    /// Ties the current request to a login, unless that is not allowed from the client's address.
    fn admit(&self, principal: Principal) -> Option<Principal> {
        // Outside a request, the connection's driver checks the address.
        if !REQUEST.try_with(|login| principal.allows_peer(login.borrow().peer)).unwrap_or(true) {
            return None;
        }
        let principal = principal.with_protocol(self.protocol);
        watch_login(&principal, &self.vhost, self.inner.changes());
        Some(principal)
    }
}

impl Authenticator for AuditedAuthenticator {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async move {
            let address = REQUEST.try_with(|login| login.borrow().peer).ok();
            let selected = LoginClient::current().and_then(|client| client.vhost);
            let client = LoginClient {
                protocol: self.protocol,
                address,
                client_id: None,
                vhost: Some(selected.unwrap_or_else(|| self.vhost.clone())),
                is_provisional: false,
                is_request: REQUEST.try_with(|login| !login.borrow().is_stream).unwrap_or(false),
            };
            let result = client.scope(self.inner.authenticate(credentials, anonymous)).await;
            let result = result.and_then(|principal| self.admit(principal).ok_or(LoginError::Refused));
            let Some(log) = &self.log else { return result };
            let mut failure =
                result.as_ref().err().map(|error| Box::new(Failure::new(credentials, error, log)));
            // A login on an upgraded connection runs outside any request.
            if REQUEST.try_with(|login| login.borrow_mut().failure = failure.take()).is_err()
                && let Some(failure) = failure
            {
                failure.report(&self.stats, None);
            }
            result
        })
    }

    fn authenticate_now(&self, token: Option<&str>, anonymous: bool) -> Option<Principal> {
        // After a refusal, the caller tries `authenticate`, which records it.
        let principal = self.admit(self.inner.authenticate_now(token, anonymous)?)?;
        let _ = REQUEST.try_with(|login| login.borrow_mut().failure = None);
        Some(principal)
    }

    fn principals(&self, name: &str, anonymous: bool) -> Option<Vec<Principal>> {
        self.inner.principals(name, anonymous)
    }

    fn accepts_grant(&self, login: &Principal, reference: &str, vhost: &str) -> bool {
        self.inner.accepts_grant(login, reference, vhost)
    }

    fn revoke<'a>(
        &'a self,
        actor: &'a Principal,
        vhost: &'a str,
        user: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        self.inner.revoke(actor, vhost, user, ttl)
    }

    fn revoke_everywhere<'a>(
        &'a self,
        actor: &'a Principal,
        vhost: &'a str,
        user: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        self.inner.revoke_everywhere(actor, vhost, user, ttl)
    }

    fn allows_anonymous(&self) -> bool {
        self.inner.allows_anonymous()
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        self.inner.changes()
    }
}
