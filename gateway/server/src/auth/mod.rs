//! Authenticates the clients of all protocols. Authorization is the broker's job.

mod jwt;
mod settings;
#[cfg(test)]
mod tests;

use std::future::{Future, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use framegate_adaptor_api::internal::LoginClient;
use framegate_adaptor_api::session::{Authenticator, Credentials, LoginError, RevokeError};
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{BrokerError, Principal, Revocation};
use framegate_management::identity::{GUEST, Identity, JWT_USER_PREFIX};
use framegate_management::internal::JwtRevocation;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;

pub(crate) use self::jwt::JwtCommand;
use self::jwt::JwtLogins;
pub(crate) use self::settings::{AuthDigests, AuthSettings, defines_logins};

/// How long a login waits for the embedding program's authenticator.
const SUPPLIED_TIMEOUT: Duration = Duration::from_secs(30);

/// Passes each login to the embedding program's authenticator, to the JWT verifier, to the directory or to the login
/// service.
pub(crate) struct Logins {
    identity: Arc<Identity>,
    jwt: Arc<JwtLogins>,
    supplied: Option<Arc<dyn Authenticator>>,
    identifies_publishers: AtomicBool,
}

impl Logins {
    /// A `supplied` authenticator decides every login.
    pub(crate) fn new(mut settings: AuthSettings, supplied: Option<Arc<dyn Authenticator>>) -> Self {
        settings.configured.has_own_authenticator = supplied.is_some();
        settings.configured.requires_login |= supplied.is_some();
        let identity = Identity::new(settings.configured);
        Self {
            jwt: JwtLogins::new(settings.jwt, settings.service, Arc::clone(&identity)),
            identity,
            supplied,
            identifies_publishers: settings.identifies_publishers.into(),
        }
    }

    pub(crate) fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    /// Returns whether clients must log in unless `allow_anonymous` is set. Once true, this stays true.
    pub(crate) fn has_credentials(&self) -> bool {
        self.identity.directory().has_credentials()
    }

    /// Whether a client certificate with this name would log in.
    pub(crate) fn accepts_certificate(&self, name: &str) -> bool {
        self.identity.directory().user(name).is_some()
    }

    /// Replaces the configured users, tokens and keys, which closes the connections that lose access.
    pub(crate) fn reconfigure(&self, mut settings: AuthSettings) {
        settings.configured.has_own_authenticator = self.supplied.is_some();
        self.identifies_publishers.store(settings.identifies_publishers, Ordering::Relaxed);
        self.jwt.reconfigure(settings.jwt, settings.service);
        self.identity.reconfigure(settings.configured);
    }

    /// Returns the task that keeps the keys from `jwks_url` current. It never ends.
    pub(crate) fn refresh_keys(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.jwt).refresh_keys()
    }

    /// Returns the task that removes expired JWTs from the cache. It never ends.
    pub(crate) fn sweep_jwt_cache(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.jwt).sweep_cache()
    }

    /// Returns the estimated memory of the cached JWTs.
    pub(crate) fn jwt_cache_bytes(&self) -> usize {
        self.jwt.cache_bytes()
    }

    /// Returns the number of logins with each outcome at the login service, if there is one.
    pub(crate) fn service_outcomes(&self) -> Option<[(&'static str, u64); 4]> {
        self.jwt.service().map(|_| self.jwt.service_outcomes.read())
    }

    /// Finds the login of a stored will.
    pub(crate) fn restore_login(&self, reference: &str) -> Option<Principal> {
        let own = self.identity.restore_login(reference).or_else(|| self.jwt.restore_login(reference));
        own.or_else(|| self.identity.successor_login(reference))
    }

    /// Finds the login of another node's client. Returns `None` if the directory does not decide it: each
    /// node fetches JWT keys by itself, so this node may not know a valid one yet.
    pub(crate) fn find_login(&self, reference: &str) -> Result<Option<Principal>, Revocation> {
        if self.supplied.is_some() || reference.starts_with(jwt::REFERENCE_PREFIX) {
            return Ok(None);
        }
        self.identity.restore_login(reference).map(Some).ok_or(Revocation::Deleted)
    }

    /// Applies `identify_publishers` to a login with credentials.
    fn identify(&self, principal: Principal) -> Principal {
        // Setting the identity copies the principal.
        if self.identifies_publishers.load(Ordering::Relaxed) && principal.publisher_identity().is_none() {
            principal.with_publisher_identity()
        } else {
            principal
        }
    }

    fn revoke_jwts<'a>(&'a self, revocation: JwtRevocation<'a>) -> BoxFuture<'a, Result<(), RevokeError>> {
        if !self.jwt.is_configured() && self.jwt.service().is_none() {
            let detail = "[auth.jwt] is not configured, and neither is [auth.http]";
            return Box::pin(ready(Err(RevokeError::NotFound(detail.to_owned()))));
        }
        let known_logins = self.jwt.principals(revocation.user());
        Box::pin(self.identity.revoke_jwts(revocation.covering(&known_logins)))
    }

    /// Returns whether neither the directory nor the JWT verifier is responsible for a login. A wrong password of a
    /// known user stays on this server, because it may be nearly right.
    fn is_unknown(&self, credentials: &Credentials) -> bool {
        match credentials {
            Credentials::Password { user, password } => {
                !self.jwt.recognizes(&password.0) && self.identity.directory().user(user).is_none()
            }
            Credentials::Token(token) => {
                !token.0.is_empty()
                    && !self.jwt.recognizes(&token.0)
                    && !self.identity.directory().has_token_secret(&token.0)
            }
            Credentials::Certificate(_) | Credentials::Anonymous => false,
        }
    }

    async fn login(&self, credentials: &Credentials, anonymous: bool) -> Result<Principal, LoginError> {
        if let Some(service) = self.jwt.service() {
            let is_unknown = self.is_unknown(credentials);
            // The service decides by the vhost, so the session's last login asks it. The server's own users wait as
            // well, because an earlier refusal would reveal their names.
            if (is_unknown || matches!(credentials, Credentials::Password { .. }))
                && LoginClient::current().is_some_and(|client| client.is_provisional)
            {
                return Err(BrokerError::NotSupported { what: "a login that names no vhost" }.into());
            }
            if is_unknown {
                return Box::pin(service.login(&self.jwt, credentials)).await;
            }
        }
        match credentials {
            Credentials::Password { password, .. } if self.jwt.recognizes(&password.0) => {
                self.jwt.login(&password.0).await
            }
            // A configured token may itself have the form of a JWT.
            Credentials::Token(token) if self.jwt.resembles(&token.0) => {
                match self.identity.authenticate(credentials, anonymous).await {
                    Err(_) => self.jwt.login(&token.0).await,
                    accepted => accepted,
                }
            }
            _ => self.identity.authenticate(credentials, anonymous).await,
        }
    }
}

async fn ask_supplied(
    supplied: &dyn Authenticator,
    credentials: &Credentials,
    anonymous: bool,
) -> Result<Principal, LoginError> {
    timeout(SUPPLIED_TIMEOUT, supplied.authenticate(credentials, anonymous)).await.unwrap_or_else(|_| {
        tracing::warn!("the supplied authenticator did not answer within {SUPPLIED_TIMEOUT:?}");
        Err(LoginError::Unavailable)
    })
}

impl Authenticator for Logins {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> Pin<Box<dyn Future<Output = Result<Principal, LoginError>> + Send + 'a>> {
        Box::pin(async move {
            let principal = match &self.supplied {
                Some(supplied) => ask_supplied(&**supplied, credentials, anonymous).await?,
                None => self.login(credentials, anonymous).await?,
            };
            Ok(if matches!(credentials, Credentials::Anonymous) {
                principal
            } else {
                self.identify(principal)
            })
        })
    }

    fn authenticate_now(&self, token: Option<&str>, anonymous: bool) -> Option<Principal> {
        let principal = match &self.supplied {
            Some(supplied) => supplied.authenticate_now(token, anonymous),
            // The cache holds no stored token, so it may come first, which saves the hash of a long JWT.
            None => token
                .and_then(|token| self.jwt.cached_login(token, now_ms()))
                .or_else(|| self.identity.authenticate_now(token, anonymous)),
        }?;
        Some(if token.is_none() { principal } else { self.identify(principal) })
    }

    fn principals(&self, name: &str, anonymous: bool) -> Option<Vec<Principal>> {
        if let Some(supplied) = &self.supplied {
            return supplied.principals(name, anonymous);
        }
        let mut principals = self.identity.principals(name, anonymous)?;
        if name.starts_with(JWT_USER_PREFIX) {
            principals.extend(self.jwt.principals(name));
        }
        Some(principals)
    }

    fn accepts_grant(&self, login: &Principal, reference: &str, vhost: &str) -> bool {
        match &self.supplied {
            Some(supplied) => supplied.accepts_grant(login, reference, vhost),
            None => self.jwt.restore_login(reference).is_some() && !self.jwt.is_revoked(login, vhost),
        }
    }

    fn revoke<'a>(
        &'a self,
        actor: &'a Principal,
        vhost: &'a str,
        user: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        match &self.supplied {
            Some(supplied) => supplied.revoke(actor, vhost, user, ttl),
            None => self.revoke_jwts(JwtRevocation::new(actor, vhost, user, ttl)),
        }
    }

    fn revoke_everywhere<'a>(
        &'a self,
        actor: &'a Principal,
        vhost: &'a str,
        user: &'a str,
        ttl: Duration,
    ) -> BoxFuture<'a, Result<(), RevokeError>> {
        match &self.supplied {
            Some(supplied) => supplied.revoke_everywhere(actor, vhost, user, ttl),
            None => self.revoke_jwts(JwtRevocation::new(actor, vhost, user, ttl).everywhere()),
        }
    }

    fn has_vhost(&self, vhost: &str) -> bool {
        self.identity.directory().vhost(vhost).is_some()
    }

    fn has_no_use_for(&self, credentials: &Credentials) -> bool {
        // A server without users still has the built-in guest.
        !self.has_credentials() && *credentials != Credentials::password(GUEST, GUEST)
    }

    fn allows_anonymous(&self) -> bool {
        self.identity.allows_anonymous() && self.supplied.as_ref().is_none_or(|own| own.allows_anonymous())
    }

    fn changes(&self) -> Option<watch::Receiver<()>> {
        match &self.supplied {
            Some(supplied) => supplied.changes(),
            None => self.identity.changes(),
        }
    }
}
