//! Validates `[auth.jwt]`, and finds the key that signed a token.

use std::sync::Arc;

use framegate_adaptor_api::session::{LoginError, TokenFault};
use framegate_management::identity::Identity;
use framegate_management::internal::Scopes;
use jsonwebtoken::AlgorithmFamily;
use serde_json::{Value, json};

use super::claims::shown;
use super::jwks::Jwks;
use super::keys::{self, Digest, Key, digest};
use super::token::Token;
use crate::config::{ConfigError, JwtSection, LoginServiceSection, Origins};

const LEEWAY_MS_MAX: u64 = 300_000;
/// The entries of a list of issuers, audiences or claims.
const ENTRIES_MAX: usize = 64;

/// Stands for the key of a login service, whose answers are not signed.
pub(super) const SERVICE_KEY: Digest = [0; 32];

/// The validated `[auth.jwt]` section, or the rules for the claims of a login service.
pub(in crate::auth) struct JwtSettings {
    pub(super) section: JwtSection,
    /// Covers the settings that decide which tokens are accepted and what they allow, except for the keys.
    pub(super) rules_id: Digest,
    /// The entries of `anonymous_read`, which every token may read too.
    pub(super) public_topics: Arc<[String]>,
    keys: Vec<Arc<Key>>,
    pub(super) jwks: Option<Arc<Jwks>>,
    origin: ClaimOrigin,
}

#[derive(Clone, Copy, PartialEq)]
enum ClaimOrigin {
    Token,
    Service { allows_administrator: bool },
}

impl JwtSettings {
    pub(in crate::auth) fn load(section: &JwtSection, origins: &Origins) -> Result<Self, ConfigError> {
        validate(section, origins)?;
        let jwks = Jwks::load(section, origins)?.map(Arc::new);
        Ok(Self {
            rules_id: rules_id(section),
            public_topics: Arc::default(),
            keys: keys::load(section, origins)?,
            jwks,
            section: section.clone(),
            origin: ClaimOrigin::Token,
        })
    }

    pub(super) fn of_service(service: &LoginServiceSection) -> Self {
        let allows_administrator = service.allow_administrator;
        Self {
            section: JwtSection {
                default_scopes: service.default_scopes.clone(),
                browser_limits: service.browser_limits.clone(),
                service_limits: service.service_limits.clone(),
                ..JwtSection::default()
            },
            rules_id: digest(
                json!(["auth.http", service.url, service.default_scopes, allows_administrator]).to_string(),
            ),
            public_topics: Arc::default(),
            keys: Vec::new(),
            jwks: None,
            origin: ClaimOrigin::Service { allows_administrator },
        }
    }

    /// Removes the scopes that the source of the claims may not grant.
    pub(super) fn restrict(&self, scopes: Scopes) -> Scopes {
        match self.origin {
            ClaimOrigin::Service { allows_administrator: false } => scopes.without_administrator(),
            _ => scopes,
        }
    }

    pub(in crate::auth) fn with_public_topics(self, topics: &[String]) -> Self {
        Self { public_topics: topics.into(), ..self }
    }

    /// Describes what the nodes of a cluster compare.
    pub(in crate::auth) fn describe(&self) -> Value {
        let mut keys: Vec<_> = self.keys.iter().map(|key| key.digest).collect();
        keys.sort();
        json!([self.rules_id, keys, self.section.jwks_url])
    }

    pub(super) fn has_key(&self, digest: &Digest) -> bool {
        if self.origin != ClaimOrigin::Token {
            return *digest == SERVICE_KEY;
        }
        let is_in = |keys: &[Arc<Key>]| keys.iter().any(|key| key.digest == *digest);
        is_in(&self.keys) || self.jwks.as_ref().is_some_and(|jwks| is_in(&jwks.keys()))
    }

    fn find_keys(&self, is_wanted: impl Fn(&Key) -> bool) -> Vec<Arc<Key>> {
        let fetched = self.jwks.as_ref().map(|jwks| jwks.keys()).unwrap_or_default();
        self.keys.iter().chain(fetched.iter()).filter(|key| is_wanted(key)).cloned().collect()
    }

    /// Returns the key that signed a token. `identity` is notified if a fetch withdraws a key.
    pub(super) async fn signer(
        &self,
        token: &Token<'_>,
        identity: &Arc<Identity>,
    ) -> Result<Digest, LoginError> {
        let tried = self.find_keys(|key| key.fits(token));
        if let Some(key) = tried.iter().find(|key| token.is_signed_by(key)) {
            return Ok(key.digest);
        }
        // The issuer may have added a key since the last fetch. Its key set never supplies a secret.
        let is_current =
            match self.jwks.as_ref().filter(|_| token.algorithm.family() != AlgorithmFamily::Hmac) {
                Some(jwks) => {
                    jwks.refresh(std::time::Duration::ZERO, token.key_id.as_deref(), identity).await
                }
                None => true,
            };
        let keys = self.find_keys(|key| key.fits(token));
        let mut added = keys.iter().filter(|key| tried.iter().all(|old| old.digest != key.digest));
        if let Some(key) = added.find(|key| token.is_signed_by(key)) {
            return Ok(key.digest);
        }
        if !is_current && !keys.iter().any(|key| key.id.is_some() && key.id == token.key_id) {
            return Err(LoginError::Unavailable);
        }
        if !keys.is_empty() {
            return Err(LoginError::Token(TokenFault::BadSignature, "its signature is invalid".to_owned()));
        }
        let id = token.key_id.as_deref().map(|id| format!(" and the id {}", shown(&id.into())));
        let detail = format!("no key has its algorithm {:?}{}", token.algorithm, id.unwrap_or_default());
        Err(LoginError::Token(TokenFault::UnknownKey, detail))
    }
}

fn validate(section: &JwtSection, origins: &Origins) -> Result<(), ConfigError> {
    let error =
        |key: &str, value: Value, detail: String| origins.error(&format!("auth.jwt.{key}"), value, detail);
    for (key, list, is_required) in [
        ("issuer", &section.issuer, true),
        ("audience", &section.audience, true),
        ("audience_claim", &section.audience_claim, true),
        ("user_claim", &section.user_claim, true),
        ("name_claim", &section.name_claim, false),
        ("info_claim", &section.info_claim, false),
        ("scope_claim", &section.scope_claim, true),
    ] {
        if is_required && (list.is_empty() || list.iter().any(String::is_empty)) {
            return Err(error(key, json!(list), "must be set".to_owned()));
        }
        if list.len() > ENTRIES_MAX {
            return Err(error(key, "..".into(), format!("must have at most {ENTRIES_MAX} entries")));
        }
    }
    if section.leeway_ms > LEEWAY_MS_MAX {
        return Err(error("leeway_ms", section.leeway_ms.into(), format!("must be at most {LEEWAY_MS_MAX}")));
    }
    let aliases = section.scope_aliases.iter().map(|(name, list)| (format!("scope_aliases.{name}"), list));
    for (key, list) in aliases.chain([("default_scopes".to_owned(), &section.default_scopes)]) {
        Scopes::validate(list, &section.scope_prefix).map_err(|detail| error(&key, json!(list), detail))?;
    }
    Ok(())
}

/// The later settings count only if they are used, so that a node of release 0.1.4 computes the same digest.
fn rules_id(section: &JwtSection) -> Digest {
    let later = |s: &JwtSection| {
        json!([
            s.audience_claim,
            s.user_claim,
            s.name_claim,
            s.scope_aliases,
            s.default_scopes,
            s.rabbitmq_scopes
        ])
    };
    let mut text =
        json!([section.issuer, section.audience, section.scope_claim, section.scope_prefix]).to_string();
    if later(section) != later(&JwtSection::default()) {
        text.push_str(&later(section).to_string());
    }
    digest(text)
}
