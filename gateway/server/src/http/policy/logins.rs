//! Logs and counts failed HTTP logins, and ends a request whose login is revoked.
//!
//! The response status does not reveal a failure, because some protocols report it with 200. The
//! authenticator records each outcome instead. Only the last one of a request counts, as a route may fall
//! back to anonymous access.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use axum::response::Response;
use framegate_adaptor_api::http::{until_revoked, watch_login};
use framegate_adaptor_api::{Authenticator, Credentials, LoginError};
use framegate_broker::{Name, Principal};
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
    failure: Option<Failure>,
}

struct Failure {
    user: Option<String>,
    error: LoginError,
}

impl Failure {
    fn new(credentials: &Credentials, error: &LoginError) -> Self {
        let user = match credentials {
            Credentials::Password { user, .. } => Some(user.chars().take(USER_CHARS_MAX).collect()),
            _ => None,
        };
        Self { user, error: error.clone() }
    }

    fn report(self, stats: &ListenerStats, peer: Option<SocketAddr>) {
        stats.login_refused();
        let (listener, peer) = (stats.name(), peer.map(tracing::field::display));
        match self.error {
            // Many clients send credentials only after a challenge.
            LoginError::Required => tracing::debug!(listener, peer, "login needs credentials"),
            error => tracing::warn!(listener, peer, user = self.user.as_deref(), %error, "login failed"),
        }
    }
}

/// Runs a request for as long as its login is valid, and reports the login if it failed.
pub(super) async fn audit(
    stats: &ListenerStats,
    peer: Option<SocketAddr>,
    request: impl Future<Output = Response>,
) -> Response {
    let observed =
        async { (until_revoked(request).await, REQUEST.with(|login| login.borrow_mut().failure.take())) };
    let login =
        RequestLogin { peer: peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip()), failure: None };
    let (response, failure) = REQUEST.scope(RefCell::new(login), observed).await;
    if let Some(failure) = failure {
        failure.report(stats, peer);
    }
    response
}

/// The authenticator that HTTP routes are given.
pub(in crate::http) struct AuditedAuthenticator {
    inner: Arc<dyn Authenticator>,
    stats: Arc<ListenerStats>,
    protocol: &'static str,
    /// The listener's vhost.
    vhost: Name,
}

impl AuditedAuthenticator {
    /// Wraps `inner` for one protocol of a listener.
    pub(in crate::http) fn new(
        inner: &Arc<dyn Authenticator>,
        stats: &Arc<ListenerStats>,
        protocol: &'static str,
        vhost: Name,
    ) -> Self {
        Self { inner: Arc::clone(inner), stats: Arc::clone(stats), protocol, vhost }
    }
}

impl Authenticator for AuditedAuthenticator {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async move {
            let result = self.inner.authenticate(credentials, anonymous).await.and_then(|principal| {
                // Outside a request, the connection's driver checks the address.
                let is_allowed =
                    REQUEST.try_with(|login| principal.allows_peer(login.borrow().peer)).unwrap_or(true);
                is_allowed.then(|| principal.with_protocol(self.protocol)).ok_or(LoginError::Refused)
            });
            if let Ok(principal) = &result {
                watch_login(principal, &self.vhost, self.inner.changes());
            }
            let mut failure = result.as_ref().err().map(|error| Failure::new(credentials, error));
            // A login on an upgraded connection runs outside any request.
            if REQUEST.try_with(|login| login.borrow_mut().failure = failure.take()).is_err()
                && let Some(failure) = failure
            {
                failure.report(&self.stats, None);
            }
            result
        })
    }

    fn principals(&self, name: &str, anonymous: bool) -> Option<Vec<Principal>> {
        self.inner.principals(name, anonymous)
    }

    fn allows_anonymous(&self) -> bool {
        self.inner.allows_anonymous()
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        self.inner.changes()
    }
}
