//! The authentication interface. The server implements it once for all protocols.

use std::future::{Future, ready};
use std::pin::Pin;
use std::time::Duration;

use framegate_broker::Principal;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::session::{Credentials, LoginError};

/// Resolves credentials to a principal. It may wait, and never runs on the shard's thread.
pub trait Authenticator: Send + Sync + 'static {
    /// Verifies credentials in constant time. `anonymous` is whether the listener accepts clients without
    /// any.
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>>;

    /// Accepts a bearer token, or a client without credentials if `token` is `None`, without waiting.
    ///
    /// HTTP requests try this first, because it needs no allocation. It must return what
    /// [`authenticate`](Self::authenticate) would, or `None` to leave the decision to that method.
    fn authenticate_now(&self, _token: Option<&str>, _anonymous: bool) -> Option<Principal> {
        None
    }

    /// Returns the principals that can currently log in as `name`, or `None` if users cannot be looked up.
    ///
    /// Stored webhooks use this to check their owner's permissions. A user and several tokens may share a
    /// name.
    fn principals(&self, _name: &str, _anonymous: bool) -> Option<Vec<Principal>> {
        None
    }

    /// Returns whether the token behind a [stored grant](crate::state::Owner) is still trusted in `vhost`, apart from its
    /// expiry. `reference` is from [`LoginValidator::reference`](framegate_broker::LoginValidator::reference).
    fn accepts_grant(&self, _login: &Principal, _reference: &str, _vhost: &str) -> bool {
        false
    }

    /// Closes the connections of a JWT user, such as `jwt:ann`, in `vhost`, and refuses the user's earlier tokens
    /// there for `ttl`, or forever if that is [`Duration::MAX`]. Returns once that is durable and in effect on every
    /// node.
    ///
    /// The caller must authorize `actor`, which is only logged.
    fn revoke<'a>(
        &'a self,
        _actor: &'a Principal,
        _vhost: &'a str,
        _user: &'a str,
        _ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        Box::pin(ready(Err(RevokeError::NotFound("this server has no JWT users".to_owned()))))
    }

    /// Like [`revoke`](Self::revoke), but also refuses the tokens in every other vhost, and their tags.
    #[doc(hidden)]
    fn revoke_everywhere<'a>(
        &'a self,
        actor: &'a Principal,
        vhost: &'a str,
        user: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        self.revoke(actor, vhost, user, ttl)
    }

    /// Returns whether a vhost is known to exist. The server asks after
    /// a login, so that it finds a vhost that was created after the client connected.
    fn has_vhost(&self, _vhost: &str) -> bool {
        false
    }

    /// Returns whether `credentials` cannot be checked, because the server has no users, tokens or JWT keys.
    #[doc(hidden)]
    fn has_no_use_for(&self, _credentials: &Credentials) -> bool {
        false
    }

    /// Returns `false` once clients must log in, even on a listener that started with anonymous access.
    fn allows_anonymous(&self) -> bool {
        true
    }

    /// Returns a receiver that is notified when [`principals`](Self::principals) may have changed.
    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// Why [`Authenticator::revoke`] failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The name is not that of a JWT user, the vhost does not exist, or the server accepts no JWTs.
    #[error("{0}")]
    NotFound(String),
    /// Too many users are revoked already.
    #[error("{0}")]
    Limit(String),
    /// The revocation may not have been stored. It is safe to retry.
    #[error("{0}")]
    Unavailable(String),
}
