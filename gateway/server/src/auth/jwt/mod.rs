//! Logins with the claims of a JSON Web Token, or with those that a login service has answered.

mod claims;
mod jwks;
mod key_source;
mod keys;
mod limits;
mod scopes;
mod service;
mod settings;
mod sign;
mod token;
mod user_limits;
mod verified;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::connections::LogLimit;
use framegate_adaptor_api::session::{Authenticator as _, LoginError, TokenFault};
use framegate_adaptor_api::util::now_ms;
use framegate_broker::{LoginValidator, Name, Principal, Revocation};
use framegate_management::identity::{Identity, JWT_USER_PREFIX};
use framegate_management::internal::{LoginSize, Scopes};
use tokio::sync::Notify;
use tokio::time::timeout;

use self::claims::Claims;
use self::jwks::FETCH_INTERVAL_MIN;
use self::keys::Digest;
pub(super) use self::service::LoginService;
use self::service::Outcomes;
pub(super) use self::settings::JwtSettings;
pub(crate) use self::sign::JwtCommand;
use self::token::{Token, malformed};
use self::verified::{Basis, Verified, VerifiedTokens};

/// After a burst, at most one warning about an ignored scope is logged in this time.
const SCOPE_WARNING_INTERVAL: Duration = Duration::from_secs(10);
const SCOPE_WARNING_BURST: u64 = 10;
/// Starts the stored reference of a login. The digests of the rules and the key follow.
pub(super) const REFERENCE_PREFIX: &str = "jwt ";

/// Verifies tokens with the current settings.
pub(super) struct JwtLogins {
    settings: ArcSwapOption<JwtSettings>,
    service: ArcSwapOption<LoginService>,
    pub(super) service_outcomes: Outcomes,
    identity: Arc<Identity>,
    verified: VerifiedTokens,
    scope_warnings: LogLimit,
    /// Wakes the task that fetches the keys.
    reconfigured: Notify,
}

impl JwtLogins {
    pub(super) fn new(
        settings: Option<JwtSettings>,
        service: Option<LoginService>,
        identity: Arc<Identity>,
    ) -> Arc<Self> {
        Arc::new(Self {
            settings: ArcSwapOption::new(settings.map(Arc::new)),
            service: ArcSwapOption::new(service.map(Arc::new)),
            service_outcomes: Outcomes::default(),
            identity,
            verified: VerifiedTokens::default(),
            scope_warnings: LogLimit::new(SCOPE_WARNING_INTERVAL, SCOPE_WARNING_BURST),
            reconfigured: Notify::new(),
        })
    }

    /// Replaces the settings and starts a fetch. Keys from the same URL stay valid until a fetch succeeds.
    pub(super) fn reconfigure(&self, settings: Option<JwtSettings>, service: Option<LoginService>) {
        self.service.store(service.map(Arc::new));
        let previous = self.settings.load().as_ref().and_then(|settings| settings.jwks.clone());
        if let Some((jwks, previous)) = settings.as_ref().and_then(|new| new.jwks.as_ref()).zip(previous) {
            jwks.inherit(&previous);
        }
        self.settings.store(settings.map(Arc::new));
        self.reconfigured.notify_one();
    }

    pub(super) fn is_configured(&self) -> bool {
        self.settings.load().is_some()
    }

    pub(super) fn service(&self) -> Option<Arc<LoginService>> {
        self.service.load_full()
    }

    /// Returns the current settings of the issuer, or of the login service, if they have these rules.
    fn settings_with(&self, rules_id: &Digest) -> Option<Arc<JwtSettings>> {
        let has_rules = |settings: &Arc<JwtSettings>| settings.rules_id == *rules_id;
        let of_service = || self.service().map(|service| Arc::clone(&service.rules)).filter(has_rules);
        self.settings.load_full().filter(has_rules).or_else(of_service)
    }

    /// Returns whether JWTs are accepted and `secret` has the form of one.
    pub(super) fn recognizes(&self, secret: &str) -> bool {
        let has_header = |(header, _): (&str, &str)| {
            URL_SAFE_NO_PAD
                .decode(header)
                .is_ok_and(|json| json.starts_with(b"{") && json.trim_ascii_end().ends_with(b"}"))
        };
        self.is_configured()
            && secret.split('.').count() == 3
            && secret.split_once('.').is_some_and(has_header)
    }

    /// Like [`recognizes`](Self::recognizes), but also true for a damaged JWT, whose refusal should say so.
    pub(super) fn resembles(&self, secret: &str) -> bool {
        // This is how `{"` starts in base64.
        self.is_configured() && (secret.starts_with("eyJ") || secret.split('.').count() == 3)
    }

    /// Returns the login of a token that has been verified before, if a verification would accept it now.
    pub(super) fn cached_login(&self, text: &str, now_ms: u64) -> Option<Principal> {
        let settings = self.settings.load();
        let basis = Basis::new(settings.as_ref()?, &self.identity);
        self.verified.get(text, &basis, now_ms)
    }

    pub(super) async fn login(self: &Arc<Self>, text: &str) -> Result<Principal, LoginError> {
        if let Some(principal) = self.cached_login(text, now_ms()) {
            return Ok(principal);
        }
        let settings = self.settings.load_full().ok_or(LoginError::Refused)?;
        // Taken first, so that a change during the verification outdates its result.
        let basis = Basis::new(&settings, &self.identity);
        let mut size = LoginSize::default();
        let principal = self.apply_revocations(self.verify(&settings, text, &mut size).await?)?;
        // A stored token of the same text takes precedence as a bearer token.
        if self.identity.authenticate_now(Some(text), false).is_none() {
            let until_ms = principal.expires_at_ms().unwrap_or(0);
            let verified = Verified { principal: principal.clone(), basis, at_ms: now_ms(), until_ms };
            self.verified.insert(text, verified, size.bytes());
        }
        Ok(principal)
    }

    /// Checks a token and compiles its scopes. Adds the memory of the result to `size`.
    async fn verify(
        self: &Arc<Self>,
        settings: &JwtSettings,
        text: &str,
        size: &mut LoginSize,
    ) -> Result<Principal, LoginError> {
        let token = Token::parse(text.trim_ascii())?;
        let key = settings.signer(&token, &self.identity).await?;
        let claims = token.claims()?;
        claims.check_recipient(&settings.section)?;
        self.admit(settings, &claims, key, size)
    }

    /// Builds the login of trusted claims. Adds its memory to `size`.
    fn admit(
        self: &Arc<Self>,
        settings: &JwtSettings,
        claims: &Claims,
        key: Digest,
        size: &mut LoginSize,
    ) -> Result<Principal, LoginError> {
        let section = &settings.section;
        let expires_at_ms = claims.check_times(section, now_ms())?;
        let user = claims.user(&section.user_claim)?;
        let read_scopes = || scopes::collect(claims, section).map(|scopes| settings.restrict(scopes));
        let mut scopes = read_scopes().map_err(|detail| malformed(&detail))?;
        let is_browser = scopes.has_only_browser_scopes();
        let public_topics = Arc::clone(&settings.public_topics);
        scopes.add_readable(&public_topics).map_err(|detail| malformed(&detail))?;
        let vhosts = self.selected_vhosts(&scopes);

        if let Some((scope, problem)) = &scopes.ignored
            && let Some(suppressed) = self.scope_warnings.acquire()
        {
            let scope = scope.as_str();
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(user = user.as_str(), scope, suppressed, "JWT scope ignored: {problem}");
        }
        if let Some(warning) = scopes.spelling_warning()
            && let Some(suppressed) = self.scope_warnings.acquire()
        {
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(user = user.as_str(), suppressed, "JWT scope: {warning}");
        }
        let with_claims = |principal: Principal| {
            principal
                .with_issue_time_ms(claims.issued_at_ms())
                .with_expiry_ms(expires_at_ms)
                .with_display_name(claims.first_text(&section.name_claim).unwrap_or_default())
                .with_publisher_identity()
                .with_partial_rights()
        };
        let has_browser_scopes = scopes.has_browser_scopes();
        let mut principal =
            scopes.principal(user.clone(), &vhosts, size).map_err(|detail| malformed(&detail))?;
        size.add_details(claims.first(&section.info_claim), claims.first_text(&section.name_claim));
        // The token stays valid, because its issuer may use the claim for another purpose.
        if let Some(info) = claims.first(&section.info_claim)
            && let Err(error) = principal.set_presence_info(info)
            && let Some(suppressed) = self.scope_warnings.acquire()
        {
            let suppressed = (suppressed > 0).then_some(suppressed);
            tracing::warn!(user = user.as_str(), suppressed, "JWT claim ignored: {error}");
        }
        principal = user_limits::apply(principal, section, is_browser);
        if has_browser_scopes || !public_topics.is_empty() {
            let own = read_scopes()
                .and_then(|scopes| scopes.without_browser_scopes().principal(user, &vhosts, size));
            let own = with_claims(own.map_err(|detail| malformed(&detail))?);
            principal = if has_browser_scopes {
                principal.with_service_rights(own)
            } else {
                principal.with_own_rights(own)
            };
        }
        let validator =
            Validator { logins: Arc::downgrade(self), rules_id: settings.rules_id, key, public_topics };
        Ok(with_claims(principal).with_validator(Arc::new(validator)))
    }

    /// Refuses a token that is revoked everywhere, or in all of its vhosts. Otherwise removes the vhosts in which it is.
    fn apply_revocations(&self, login: Principal) -> Result<Principal, LoginError> {
        let detail = match login.issued_at_ms() {
            Some(0) => "the token was revoked; a new token of this user needs the claim iat",
            Some(at_ms) if at_ms > now_ms() => {
                "the token was revoked; its iat is in the future, so check that it counts seconds, and the issuer's clock"
            }
            _ => "the token was revoked",
        };
        let directory = self.identity.directory();
        let remaining = if directory.is_revoked_everywhere(&login) {
            None
        } else {
            directory.revoked_vhosts(&login).try_fold(login, Principal::without_vhost)
        };
        remaining.ok_or_else(|| LoginError::Token(TokenFault::Revoked, detail.to_owned()))
    }

    /// Returns whether a login still has rights that a revocation has removed, in `vhost` or everywhere.
    pub(super) fn is_revoked(&self, login: &Principal, vhost: &str) -> bool {
        let directory = self.identity.directory();
        directory.is_revoked_everywhere(login)
            || (directory.revoked_vhosts(login).any(|revoked| revoked == vhost) && login.may_enter(vhost))
    }

    /// Returns the existing vhosts that scopes select by a pattern.
    fn selected_vhosts(&self, scopes: &Scopes) -> Vec<Name> {
        if !scopes.is_dynamic() {
            return Vec::new();
        }
        let directory = self.identity.directory();
        let selected = directory.vhosts().filter(|vhost| scopes.depends_on(&vhost.name));
        selected.filter_map(|vhost| Name::new(&vhost.name).ok()).collect()
    }

    /// Returns the cached logins of `name` that are still valid. They serve the objects without a valid grant, such
    /// as the webhooks of earlier releases.
    pub(super) fn principals(&self, name: &str) -> Vec<Principal> {
        let cached = self.verified.logins_of(name, now_ms()).into_iter();
        let logins = cached.filter_map(|login| self.apply_revocations(login).ok());
        // The default vhost always exists, so only the token itself is checked.
        logins.filter(|login| login.revocation("/").is_none()).collect()
    }

    /// Restores a login from its reference, if its key and the rules are still trusted. A token's scopes cannot
    /// change and were checked at the login, so the result has no restrictions.
    pub(super) fn restore_login(&self, reference: &str) -> Option<Principal> {
        let (rules_id, key) = reference.strip_prefix(REFERENCE_PREFIX)?.split_once(' ')?;
        let decode = |text: &str| Digest::try_from(URL_SAFE_NO_PAD.decode(text).ok()?).ok();
        let rules_id = decode(rules_id)?;
        let key = decode(key)?;
        let settings = self.settings_with(&rules_id)?;
        // Just after a start, the key set may not have been fetched yet.
        let is_unknown = settings.jwks.as_ref().is_some_and(|jwks| !jwks.has_fetched());
        (is_unknown || settings.has_key(&key))
            .then(|| Principal::unrestricted(Name::from_static(JWT_USER_PREFIX)))
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.verified.bytes()
    }

    pub(super) async fn sweep_cache(self: Arc<Self>) {
        self.verified.sweep().await;
    }

    pub(super) async fn refresh_keys(self: Arc<Self>) {
        loop {
            let jwks = self.settings.load_full().and_then(|settings| settings.jwks.clone());
            if let Some(jwks) = &jwks {
                jwks.refresh(jwks.refresh_interval(), None, &self.identity).await;
            }
            let pause = jwks.map_or(FETCH_INTERVAL_MIN, |jwks| jwks.retry_interval());
            let _ = timeout(pause, self.reconfigured.notified()).await;
        }
    }
}

/// Ends the logins of a revoked user, and those of a key or issuer that is no longer trusted.
struct Validator {
    logins: Weak<JwtLogins>,
    rules_id: Digest,
    key: Digest,
    public_topics: Arc<[String]>,
}

impl LoginValidator for Validator {
    fn revocation(&self, login: &Principal, vhost: &str) -> Option<Revocation> {
        let logins = self.logins.upgrade()?;
        if logins.is_revoked(login, vhost) {
            return Some(Revocation::TokenRevoked);
        }
        let trusted = logins.settings_with(&self.rules_id).filter(|settings| settings.has_key(&self.key));
        let Some(settings) = trusted else { return Some(Revocation::CredentialsChanged) };
        let now = &settings.public_topics;
        let then = &self.public_topics;
        if !Arc::ptr_eq(now, then) && then.iter().any(|topic| !now.contains(topic)) {
            return Some(Revocation::PermissionsReduced);
        }
        logins.identity.directory().vhost(vhost).is_none().then_some(Revocation::VhostDeleted)
    }

    fn reference(&self, _: &Principal) -> Option<String> {
        let [rules_id, key] = [self.rules_id, self.key].map(|digest| URL_SAFE_NO_PAD.encode(digest));
        Some(format!("{REFERENCE_PREFIX}{rules_id} {key}"))
    }
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator").finish_non_exhaustive()
    }
}
