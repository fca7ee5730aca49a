//! Logins with JSON Web Tokens.

mod jwks;
mod keys;
mod recent;
mod scopes;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use framegate_adaptor_api::{CREDENTIAL_BYTES_MAX, LoginError, now_ms};
use framegate_broker::sort::SharedSort as _;
use framegate_broker::{LoginValidator, Name, Principal, Revocation};
use framegate_management::identity::{Identity, JWT_USER_PREFIX};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use self::jwks::{FETCH_INTERVAL_MIN, Jwks};
use self::keys::{Digest, Key, digest};
use self::recent::RecentLogins;
use crate::config::{ConfigError, JwtSection, Origins};

const LEEWAY_MS_MAX: u64 = 300_000;

type Claims = Map<String, Value>;

/// The validated `[auth.jwt]` section.
pub(super) struct JwtSettings {
    section: JwtSection,
    /// Covers the settings that decide which tokens are accepted and what they allow, except for the keys.
    rules_id: Digest,
    keys: Vec<Arc<Key>>,
    jwks: Option<Arc<Jwks>>,
}

impl JwtSettings {
    pub(super) fn load(section: &JwtSection, origins: &Origins) -> Result<Self, ConfigError> {
        let JwtSection { issuer, audience, scope_claim, scope_prefix, leeway_ms, .. } = section;
        for (key, value) in [("issuer", issuer), ("audience", audience), ("scope_claim", scope_claim)] {
            if value.is_empty() {
                return Err(origins.error(&format!("auth.jwt.{key}"), "\"\"", "must be set"));
            }
        }
        if *leeway_ms > LEEWAY_MS_MAX {
            return Err(origins.error(
                "auth.jwt.leeway_ms",
                leeway_ms,
                format!("must be at most {LEEWAY_MS_MAX}"),
            ));
        }
        let jwks = Jwks::load(section, origins)?.map(Arc::new);
        if section.keys.is_empty() && jwks.is_none() {
            return Err(origins.error("auth.jwt.keys", "[]", "add a key, or set jwks_url"));
        }
        Ok(Self {
            rules_id: digest(json!([issuer, audience, scope_claim, scope_prefix]).to_string()),
            keys: keys::load(section, origins)?,
            jwks,
            section: section.clone(),
        })
    }

    /// Describes what the nodes of a cluster compare.
    pub(super) fn describe(&self) -> Value {
        let mut keys: Vec<_> = self.keys.iter().map(|key| key.digest).collect();
        keys.shared_sort();
        json!([self.rules_id, keys, self.section.jwks_url])
    }

    fn find_keys(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<Arc<Key>> {
        let fetched = self.jwks.as_ref().map(|jwks| jwks.keys()).unwrap_or_default();
        self.keys.iter().chain(fetched.iter()).filter(|key| is_wanted(key)).cloned().collect()
    }

    /// Checks the signature, issuer, audience and `nbf`. Returns the claims and the key that signed them.
    fn decode(&self, token: &str, header: &Header) -> Result<(Claims, Digest), Refusal> {
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        validation.set_issuer(&[&self.section.issuer]);
        validation.set_audience(&[&self.section.audience]);
        validation.validate_nbf = true;
        validation.leeway = self.section.leeway_ms.div_ceil(1000);
        for key in self.find_keys(|key| key.fits(header)) {
            match jsonwebtoken::decode::<Claims>(token, &key.decoding, &validation) {
                Ok(data) => return Ok((data.claims, key.digest)),
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Refusal::UnknownKey)
    }
}

/// Why a token was refused. Clients are not told.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("no configured key with its algorithm and key id verifies the signature")]
    UnknownKey,
    #[error("it has expired")]
    Expired,
    #[error("{0}")]
    Invalid(String),
}

impl From<jsonwebtoken::errors::Error> for Refusal {
    fn from(error: jsonwebtoken::errors::Error) -> Self {
        Self::Invalid(match error.kind() {
            ErrorKind::ExpiredSignature => return Self::Expired,
            ErrorKind::ImmatureSignature => "it is not valid yet".to_owned(),
            ErrorKind::InvalidIssuer => "its issuer is not auth.jwt.issuer".to_owned(),
            ErrorKind::InvalidAudience => "its audience is not auth.jwt.audience".to_owned(),
            ErrorKind::MissingRequiredClaim(claim) => format!("the claim {claim} is missing or invalid"),
            _ => "it is malformed, or its algorithm is not supported".to_owned(),
        })
    }
}

/// Verifies tokens with the current settings.
pub(super) struct JwtLogins {
    settings: ArcSwapOption<JwtSettings>,
    identity: Arc<Identity>,
    recent: RecentLogins,
}

impl JwtLogins {
    pub(super) fn new(settings: Option<JwtSettings>, identity: Arc<Identity>) -> Arc<Self> {
        let settings = ArcSwapOption::new(settings.map(Arc::new));
        Arc::new(Self { settings, identity, recent: RecentLogins::default() })
    }

    /// Replaces the settings. Keys that were fetched from the same URL stay valid until the next fetch.
    pub(super) fn reconfigure(&self, settings: Option<JwtSettings>) {
        let previous = self.settings.load().as_ref().and_then(|settings| settings.jwks.clone());
        if let Some((jwks, previous)) = settings.as_ref().and_then(|new| new.jwks.as_ref()).zip(previous) {
            jwks.inherit(&previous);
        }
        self.settings.store(settings.map(Arc::new));
    }

    /// Returns whether JWTs are accepted and `secret` has the form of one.
    pub(super) fn recognizes(&self, secret: &str) -> bool {
        let has_header = |(header, _): (&str, &str)| {
            URL_SAFE_NO_PAD
                .decode(header)
                .is_ok_and(|json| json.starts_with(b"{") && json.trim_ascii_end().ends_with(b"}"))
        };
        self.settings.load().is_some()
            && secret.split('.').count() == 3
            && secret.split_once('.').is_some_and(has_header)
    }

    pub(super) async fn login(self: &Arc<Self>, token: &str) -> Result<Principal, LoginError> {
        let settings = self.settings.load_full().ok_or(LoginError::Refused)?;
        self.verify(&settings, token).await.map_err(|refusal| {
            tracing::info!("JWT refused: {refusal}");
            LoginError::Refused
        })
    }

    async fn verify(self: &Arc<Self>, settings: &JwtSettings, token: &str) -> Result<Principal, Refusal> {
        if token.len() > CREDENTIAL_BYTES_MAX {
            return Err(Refusal::Invalid(format!("it is longer than {CREDENTIAL_BYTES_MAX} bytes")));
        }
        let header = Box::new(jsonwebtoken::decode_header(token)?);
        if header.crit.is_some() {
            return Err(Refusal::Invalid("critical header parameters are not supported".to_owned()));
        }
        let (claims, key) = match (settings.decode(token, &header), &settings.jwks) {
            // The issuer may have added a key since the last fetch.
            (Err(Refusal::UnknownKey), Some(jwks)) => {
                jwks.refresh(Duration::ZERO, &self.identity).await;
                settings.decode(token, &header)?
            }
            (result, _) => result?,
        };
        // The expiry has no leeway, because the connection would be closed at once.
        let expires_at_ms = (claims.get("exp").and_then(Value::as_f64).unwrap_or(0.0) * 1000.0) as u64;
        if expires_at_ms <= now_ms() {
            return Err(Refusal::Expired);
        }
        let subject = claims.get("sub").and_then(Value::as_str).filter(|subject| !subject.is_empty());
        let name = subject.and_then(|subject| Name::declared(&format!("{JWT_USER_PREFIX}{subject}")).ok());
        let name =
            name.ok_or_else(|| Refusal::Invalid("the claim sub is not a valid user name".to_owned()))?;

        let login_id = digest([&settings.rules_id[..], &key[..], token.as_bytes()].concat());
        if let Some(principal) = self.recent.get(&name, &login_id) {
            return Ok(principal);
        }
        let JwtSection { scope_claim, scope_prefix, .. } = &settings.section;
        let validator = Validator { logins: Arc::downgrade(self), rules_id: settings.rules_id, key };
        let principal = scopes::principal(name, claims.get(scope_claim), scope_prefix)
            .map_err(Refusal::Invalid)?
            .with_expiry_ms(expires_at_ms)
            .with_publisher_identity()
            .with_validator(Arc::new(validator));
        self.recent.insert(login_id, principal.clone(), now_ms());
        Ok(principal)
    }

    /// Returns the logins of `name` on this node whose tokens are still valid.
    pub(super) fn principals(&self, name: &str) -> Vec<Principal> {
        let mut principals = self.recent.unexpired(name, now_ms());
        // The default vhost always exists, so only the token itself is checked.
        principals.retain(|principal| principal.revocation("/").is_none());
        principals
    }

    pub(super) async fn refresh_keys(self: Arc<Self>) {
        loop {
            let jwks = self.settings.load_full().and_then(|settings| settings.jwks.clone());
            if let Some(jwks) = &jwks {
                jwks.refresh(jwks.refresh_interval(), &self.identity).await;
            }
            sleep(jwks.map_or(FETCH_INTERVAL_MIN, |jwks| jwks.retry_interval())).await;
        }
    }
}

/// Ends the logins of a key or issuer that is no longer trusted.
struct Validator {
    logins: Weak<JwtLogins>,
    rules_id: Digest,
    key: Digest,
}

impl LoginValidator for Validator {
    fn revocation(&self, _: &Principal, vhost: &str) -> Option<Revocation> {
        let logins = self.logins.upgrade()?;
        let is_trusted = logins.settings.load_full().is_some_and(|settings| {
            settings.rules_id == self.rules_id && !settings.find_keys(|key| key.digest == self.key).is_empty()
        });
        if !is_trusted {
            return Some(Revocation::CredentialsChanged);
        }
        logins.identity.directory().vhost(vhost).is_none().then_some(Revocation::VhostDeleted)
    }
}

impl fmt::Debug for Validator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Validator").finish_non_exhaustive()
    }
}
