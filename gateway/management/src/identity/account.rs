//! Users and tokens together with what a login needs. An account lives as long as its entry is unchanged.

use std::sync::{Arc, OnceLock};

use aws_lc_rs::hmac;
use framegate_broker::{AccessRules, Grant, Name, NamePattern, Principal, TopicGrant};
use subtle::ConstantTimeEq as _;

use super::GUEST;
use super::change::IdentityError;
use super::model::{Permission, Token, TopicPermission, User};
use super::password::digest;
use super::scopes::account::principal_with_scopes;
use super::topic_rules::{TopicRule, principal_with_rules};

/// The account id of a configured user. Zero is that of a user whom release 0.1.1 has stored.
pub(super) const CONFIGURED_USER: u64 = 1;
/// The account id that the configured tokens of one name share.
pub(super) const CONFIGURED_TOKEN: u64 = Principal::TOKEN_ACCOUNT;

/// Returns a digest that changes with the user's password hash, including its salt.
fn password_id(user: &User) -> String {
    digest(&user.password.as_ref().map(|hash| hash.encode()).unwrap_or_default())
}

pub(super) struct UserAccount {
    pub(super) user: Arc<User>,
    /// Changes exactly when the password does.
    pub(super) password_id: Arc<str>,
    shared_rules: Arc<[TopicRule]>,
    /// Compiled at the first login, so that loading many users is cheap.
    principal: OnceLock<Principal>,
    /// The keyed digest of the password, once Argon2 has verified it.
    verified: OnceLock<hmac::Tag>,
}

impl UserAccount {
    pub(super) fn stored(user: Arc<User>, shared_rules: Arc<[TopicRule]>) -> Self {
        let password_id = password_id(&user).into();
        Self { user, password_id, shared_rules, principal: OnceLock::new(), verified: OnceLock::new() }
    }

    /// Returns whether this is the account of `user` under these shared rules.
    pub(super) fn is_current(&self, user: &Arc<User>, shared_rules: &Arc<[TopicRule]>) -> bool {
        self.user == *user && (user.topic_rules.is_none() || self.shared_rules == *shared_rules)
    }

    /// `plain` is the configured password, whose hash has a new salt after every reload.
    pub(super) fn configured(user: User, plain: Option<&str>, principal: Principal) -> Self {
        let account = Self::stored(Arc::new(User { created_at_ms: CONFIGURED_USER, ..user }), Arc::default());
        let password_id = plain.map_or(account.password_id, |plain| digest(plain).into());
        Self { password_id, principal: principal.with_account(CONFIGURED_USER).into(), ..account }
    }

    pub(super) fn principal(&self) -> &Principal {
        self.principal.get_or_init(|| {
            let User { name, tags, scopes, permissions, topic_permissions, max_connections, .. } =
                &*self.user;
            // Rules that have become too large together with the shared ones allow nothing.
            let with_rules = |own: &Vec<String>| compile_rules(name, tags, own, &self.shared_rules).ok();
            let principal = self.user.topic_rules.as_ref().and_then(with_rules);
            let principal =
                principal.unwrap_or_else(|| compile(name, tags, scopes, permissions, topic_permissions));
            let mut principal = principal.with_account(self.user.created_at_ms);
            if let Some(max) = *max_connections {
                principal = principal.with_connections_max(max);
            }
            if name == GUEST { principal.loopback_only() } else { principal }
        })
    }

    pub(super) fn has_verified(&self, tag: &hmac::Tag) -> bool {
        self.verified.get().is_some_and(|known| known.as_ref().ct_eq(tag.as_ref()).into())
    }

    pub(super) fn set_verified(&self, tag: hmac::Tag) {
        self.verified.get_or_init(|| tag);
    }
}

pub(super) struct TokenAccount {
    pub(super) token: Token,
    pub(super) digest: Arc<str>,
    principal: OnceLock<Principal>,
    /// The principal with its validator, which all logins share.
    pub(super) login: OnceLock<Principal>,
}

impl TokenAccount {
    pub(super) fn new(token: Token, digest: &str, principal: Option<Principal>) -> Self {
        let principal =
            principal.map(|known| known.with_account(CONFIGURED_TOKEN).into()).unwrap_or_default();
        Self { token, digest: digest.into(), principal, login: OnceLock::new() }
    }

    pub(super) fn principal(&self) -> &Principal {
        self.principal.get_or_init(|| {
            let Token { name, tags, scopes, permissions, topic_permissions, expires_at_ms, .. } = &self.token;
            let principal =
                compile(name, tags, scopes, permissions, topic_permissions).with_account(self.id());
            match *expires_at_ms {
                Some(at) => principal.with_expiry_ms(at),
                None => principal,
            }
        })
    }

    /// Distinguishes the token from a user, and from earlier tokens, of its name.
    pub(super) fn id(&self) -> u64 {
        self.token.created_at_ms.unwrap_or(0) | Principal::TOKEN_ACCOUNT
    }

    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        self.token.expires_at_ms.is_some_and(|at| at <= now_ms)
    }
}

/// Builds the principal of a stored user who has topic rules.
pub(super) fn compile_rules(
    name: &str,
    tags: &[String],
    own: &[String],
    shared: &[TopicRule],
) -> Result<Principal, IdentityError> {
    let to_name = |text: &str| Name::new(text).unwrap_or_default();
    let parse = |rule: &String| {
        TopicRule::parse(rule).map_err(|reason| IdentityError::invalid("topic rule", rule, reason))
    };
    let own: Vec<TopicRule> = own.iter().map(parse).collect::<Result<_, _>>()?;
    let tags = tags.iter().map(|tag| to_name(tag)).collect();
    principal_with_rules(to_name(name), tags, &own, shared).map_err(IdentityError::Invalid)
}

/// Builds the principal of a stored entry. Its values were validated, and any that is invalid allows nothing.
fn compile(
    name: &str,
    tags: &[String],
    scopes: &[String],
    permissions: &[Permission],
    topic_permissions: &[TopicPermission],
) -> Principal {
    let to_name = |text: &str| Name::new(text).unwrap_or_default();
    let tags = tags.iter().map(|tag| to_name(tag)).collect();
    // Release 0.1.4 drops the scopes of an entry that it changes, so no entry has both.
    if !scopes.is_empty() {
        return principal_with_scopes(to_name(name), tags, scopes);
    }
    let pattern = |text: &str| NamePattern::new(text).ok().filter(|_| !text.is_empty());
    let grants = permissions.iter().map(|Permission { vhost, configure, write, read }| {
        Grant::new(to_name(vhost), AccessRules::new(pattern(configure), pattern(write), pattern(read)))
    });
    let topic_grants = topic_permissions.iter().map(|TopicPermission { vhost, exchange, write, read }| {
        TopicGrant::new(to_name(vhost), to_name(exchange), pattern(write), pattern(read))
    });
    Principal::new(to_name(name), tags, grants.collect()).with_topic_grants(topic_grants.collect())
}
