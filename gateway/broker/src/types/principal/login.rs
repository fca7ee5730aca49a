//! The conditions of a login: its expiry, its limits and its revocation.

use std::fmt;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::info::PresenceInfo;
use super::{Principal, UserLimits};
use crate::AMQ_TOPIC;
use crate::types::callback::{DropGuard, contain};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::presence_key;

const DISPLAY_NAME_BYTES_MAX: usize = 128;
const VALIDATOR: &str = "login validator";

/// Why a login is no longer valid. It displays as the reason for closing a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Revocation {
    /// The user or token no longer exists.
    #[error("the user or token was deleted")]
    Deleted,
    /// The password, token or signing key was replaced.
    #[error("the credentials were changed")]
    CredentialsChanged,
    /// A tag or permission was removed or changed.
    #[error("the permissions were changed")]
    PermissionsReduced,
    /// The vhost no longer exists.
    #[error("the vhost was deleted")]
    VhostDeleted,
    /// The server no longer serves anonymous clients.
    #[error("the server now requires a login")]
    LoginRequired,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The tokens of the user were revoked.
    #[error("the token was revoked")]
    TokenRevoked,
}

/// Compares an earlier login with the current users and permissions.
pub trait LoginValidator: fmt::Debug + Send + Sync {
    /// Returns why `principal` may no longer use `vhost`, or `None` if it may. This must not block.
    /// A panic revokes the login.
    fn revocation(&self, principal: &Principal, vhost: &str) -> Option<Revocation>;

    /// Returns the permissions that the user of `principal` has now, if the validator knows them.
    #[doc(hidden)]
    fn current_rights(&self, _principal: &Principal) -> Option<Principal> {
        None
    }

    /// Returns whether a user or token with the name of `principal` and this
    /// [account id](Principal::with_account) exists, or is missing without having been deleted.
    fn has_account(&self, _principal: &Principal, _account: u64) -> bool {
        false
    }

    /// Returns whether `principal` replaces a missing account of its name, and so owns its sessions.
    fn replaces_account(&self, _principal: &Principal, _account: u64) -> bool {
        false
    }

    /// Returns the account id that the sessions of `principal` record. It must be the principal's own, or one
    /// that the principal [replaces](Self::replaces_account).
    #[doc(hidden)]
    fn session_account(&self, principal: &Principal) -> u64 {
        principal.account()
    }

    /// Returns when the last account that `principal` succeeds under its name was deleted, in ms since the Unix
    /// epoch, or zero.
    #[doc(hidden)]
    fn predecessor_deleted_ms(&self, _principal: &Principal) -> u64 {
        0
    }

    /// Returns a text from which the login can be [restored](crate::Broker::set_login_restorer) after a
    /// restart. It is stored in the log, so it must contain neither a secret nor NUL.
    fn reference(&self, _principal: &Principal) -> Option<String> {
        None
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct LoginTerms {
    expires_at_ms: Option<u64>,
    #[serde(default)]
    issued_at_ms: Option<u64>,
    connections_max: Option<u32>,
    #[serde(default)]
    limits: UserLimits,
    is_loopback_only: bool,
    #[serde(default)]
    has_topic_keys: bool,
    #[serde(default)]
    display_name: Option<Box<str>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) presence_info: Option<PresenceInfo>,
    #[serde(default)]
    is_anonymous_reader: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    hides_presence: bool,
    #[serde(default)]
    has_publisher_identity: bool,
    #[serde(default)]
    account: u64,
    #[serde(default)]
    has_partial_rights: bool,
    #[serde(default)]
    may_be_forged: bool,
    #[serde(default)]
    has_browser_scopes: bool,
    /// The vhosts to which no grant applies, not even that for `*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) excluded_vhosts: Vec<Box<str>>,
    /// The rights without public topics and browser scopes, if there are any.
    #[serde(default)]
    own_rights: Option<Principal>,
    /// The source of the permissions, if they were compiled from topic rules.
    #[serde(skip)]
    pub(super) topic_rules: Option<Arc<[String]>>,
    /// A validator only reads, so a panic in it cannot expose a broken state.
    #[serde(skip)]
    validator: Option<Arc<AssertUnwindSafe<DropGuard<dyn LoginValidator>>>>,
}

impl Principal {
    /// Sets the rights that the user has apart from reading public topics. Only they admit it to consumer groups.
    #[must_use]
    pub fn with_own_rights(mut self, own: Self) -> Self {
        Arc::make_mut(&mut self.inner).terms.own_rights = Some(own);
        self
    }

    /// Marks a login that has browser scopes, and sets the rights that it has without them. These are also its
    /// [own rights](Self::with_own_rights).
    #[must_use]
    pub fn with_service_rights(mut self, service: Self) -> Self {
        Arc::make_mut(&mut self.inner).terms.has_browser_scopes = true;
        self.with_own_rights(service)
    }

    /// Returns the login without its browser scopes, which allow only subscribing, history, presence and
    /// publishing. Check any other use of a topic, such as a webhook, against the result.
    #[must_use]
    pub fn service_rights(&self) -> &Self {
        if self.has_browser_scopes() { self.own_rights() } else { self }
    }

    /// Checks that a login that may publish to `topic` may also change its retained message. Retained messages
    /// share a budget and need not expire, so a browser scope does not allow them.
    #[doc(hidden)]
    pub fn check_retain(&self, topic: &Name, vhost: &Name) -> Result<(), BrokerError> {
        if !self.has_browser_scopes() {
            return Ok(());
        }
        self.own_rights().check(Access::Write, Kind::Topic, topic, vhost)
    }

    pub(crate) fn has_browser_scopes(&self) -> bool {
        self.inner.terms.has_browser_scopes
    }

    /// Returns the user without its right to read public topics, and without its browser scopes.
    #[must_use]
    pub fn own_rights(&self) -> &Self {
        self.inner.terms.own_rights.as_ref().unwrap_or(self)
    }

    /// Removes every permission in `vhost`. Returns `None` if that was the login's last vhost.
    #[doc(hidden)]
    #[must_use]
    pub fn without_vhost(mut self, vhost: &str) -> Option<Self> {
        if !self.may_enter(vhost) {
            return Some(self);
        }
        self.exclude_vhost(vhost);
        self.inner.grants.iter().any(|grant| self.may_enter(&grant.vhost)).then_some(self)
    }

    fn exclude_vhost(&mut self, vhost: &str) {
        let terms = &mut Arc::make_mut(&mut self.inner).terms;
        terms.excluded_vhosts.push(vhost.into());
        if let Some(own) = &mut terms.own_rights {
            own.exclude_vhost(vhost);
        }
    }

    /// Sets the time, in ms since the Unix epoch, at which this login's connections are closed.
    #[must_use]
    pub fn with_expiry_ms(mut self, at: u64) -> Self {
        Arc::make_mut(&mut self.inner).terms.expires_at_ms = Some(at);
        self
    }

    /// Marks the login of a token that carries its own permissions, such as a JWT, and sets when the token was
    /// issued, in ms since the Unix epoch. Use zero if the token does not say.
    #[must_use]
    pub fn with_issue_time_ms(mut self, at: u64) -> Self {
        Arc::make_mut(&mut self.inner).terms.issued_at_ms = Some(at);
        self
    }

    /// Returns the [issue time](Self::with_issue_time_ms) of the login's token.
    #[must_use]
    pub fn issued_at_ms(&self) -> Option<u64> {
        self.inner.terms.issued_at_ms
    }

    /// Sets the name that other users see. Control characters and those that change the direction of text
    /// are removed, and the rest is cut to 128 bytes.
    #[must_use]
    pub fn with_display_name(mut self, name: &str) -> Self {
        let is_hidden =
            |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let mut plain = String::new();
        for c in name.trim_start().chars().filter(|c| !is_hidden(*c)) {
            if plain.len() + c.len_utf8() > DISPLAY_NAME_BYTES_MAX {
                break;
            }
            plain.push(c);
        }
        let plain = plain.trim();
        Arc::make_mut(&mut self.inner).terms.display_name = (!plain.is_empty()).then(|| plain.into());
        self
    }

    /// Returns the name that other users see, such as the `name` claim of a JWT.
    #[must_use]
    pub fn display_name(&self) -> Option<&str> {
        self.inner.terms.display_name.as_deref()
    }

    /// Makes the broker name this user in the `framegateuser` extension of every message that it publishes.
    #[must_use]
    pub fn with_publisher_identity(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.has_publisher_identity = true;
        self
    }

    /// Returns the [identity](Self::with_publisher_identity) that the user's messages carry, if any.
    #[must_use]
    pub fn publisher_identity(&self) -> Option<&Name> {
        self.inner.terms.has_publisher_identity.then(|| self.name())
    }

    /// Marks a client that sent no credentials, and may only read public topics.
    #[must_use]
    pub fn anonymous_reader(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.is_anonymous_reader = true;
        self
    }

    /// Returns whether this is an [anonymous reader](Self::anonymous_reader).
    #[must_use]
    pub fn is_anonymous_reader(&self) -> bool {
        self.inner.terms.is_anonymous_reader
    }

    /// Keeps the login from learning who subscribes to the topics that it may read.
    #[doc(hidden)]
    #[must_use]
    pub fn without_presence(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.hides_presence = true;
        self
    }

    /// Returns whether the login may learn the names of a readable topic's subscribers.
    pub(crate) fn sees_presence(&self) -> bool {
        !self.inner.terms.hides_presence && !self.is_anonymous_reader()
    }

    /// Marks a request that another site may have caused. Its subscriptions wait for a missing topic instead of
    /// creating it, and presence does not name the user.
    #[must_use]
    pub fn possibly_forged(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.may_be_forged = true;
        self
    }

    pub(crate) fn may_be_forged(&self) -> bool {
        self.inner.terms.may_be_forged
    }

    /// Limits the number of connections that the user may have open.
    #[must_use]
    pub fn with_connections_max(mut self, max: u32) -> Self {
        Arc::make_mut(&mut self.inner).terms.connections_max = Some(max);
        self
    }

    /// Limits the user's publishes, new topics and webhooks.
    #[doc(hidden)]
    #[must_use]
    pub fn with_limits(mut self, limits: UserLimits) -> Self {
        Arc::make_mut(&mut self.inner).terms.limits = limits;
        self
    }

    pub(crate) fn limits(&self) -> &UserLimits {
        &self.inner.terms.limits
    }

    /// Accepts the user only from loopback addresses.
    #[must_use]
    pub fn loopback_only(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.is_loopback_only = true;
        self
    }

    /// Lets the user publish to and bind `amq.topic` without a permission on that exchange, with keys that
    /// match only topics on which the user has the permission.
    #[must_use]
    pub fn with_topic_keys(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.has_topic_keys = true;
        self
    }

    /// Returns whether the permissions on topics [cover](Self::with_topic_keys) a routing key of `exchange`,
    /// or for `Read` every topic that a binding key matches.
    pub(crate) fn covers_key(&self, access: Access, exchange: &str, key: &str, vhost: &str) -> bool {
        if !(self.inner.terms.has_topic_keys || self.has_client_id) || exchange != AMQ_TOPIC {
            return false;
        }
        let Some(topics) = self.grant(vhost).and_then(|grant| grant.pattern(access, Kind::Topic)) else {
            return false;
        };
        self.allows(access, Kind::Topic, key, vhost)
            && (access != Access::Read || topics.covers_binding(presence_key::topic_of(key)))
    }

    /// Returns whether [`with_topic_keys`](Self::with_topic_keys) gives this user a right on `amq.topic`.
    fn needs_topic_keys(&self, vhost: &str) -> bool {
        let is_indirect = |access| {
            self.grant(vhost).is_some_and(|grant| grant.pattern(access, Kind::Topic).is_some())
                && !self.allows(access, Kind::Exchange, AMQ_TOPIC, vhost)
        };
        self.inner.terms.has_topic_keys && [Access::Write, Access::Read].into_iter().any(is_indirect)
    }

    /// The bit that is set in the [account id](Self::with_account) of a token, and clear in that of a user.
    pub const TOKEN_ACCOUNT: u64 = 1 << 52;

    /// The account id of [internal](Self::internal) logins, whose names a user or token may have too.
    pub(super) const INTERNAL_ACCOUNT: u64 = 1 << 53;

    /// Sets the id that distinguishes this user or token from earlier ones of the same name, whose stored
    /// sessions it must not inherit. The default is zero.
    #[must_use]
    pub fn with_account(mut self, account: u64) -> Self {
        Arc::make_mut(&mut self.inner).terms.account = account;
        self
    }

    /// Returns the [account id](Self::with_account).
    #[must_use]
    pub fn account(&self) -> u64 {
        self.inner.terms.account
    }

    /// Marks a login that shares its objects with other logins, which may have more rights. The JWTs of one
    /// subject are an example.
    #[must_use]
    pub fn with_partial_rights(mut self) -> Self {
        Arc::make_mut(&mut self.inner).terms.has_partial_rights = true;
        self
    }

    /// Returns whether the login needs the permissions of an object that it owns even to see or delete it,
    /// because it has [partial rights](Self::with_partial_rights) and is not an administrator. Other owners may
    /// remove what they can no longer use.
    #[must_use]
    pub fn has_partial_rights(&self) -> bool {
        self.inner.terms.has_partial_rights && !self.has_tag("administrator")
    }

    /// Returns whether this login has the name `user`, and the user or token with that name and `account` was
    /// deleted.
    pub(crate) fn succeeds_deleted(&self, user: &Name, account: u64) -> bool {
        let has_account = |known: &dyn LoginValidator| {
            contain(VALIDATOR, || known.has_account(self, account)).unwrap_or(false)
        };
        self.name() == user && self.account() != account && !self.validator().is_some_and(has_account)
    }

    /// Returns whether this login has the id `account`, or [replaces](LoginValidator::replaces_account) it.
    #[doc(hidden)]
    #[must_use]
    pub fn continues_account(&self, account: u64) -> bool {
        let replaces = |known: &dyn LoginValidator| {
            contain(VALIDATOR, || known.replaces_account(self, account)).unwrap_or(false)
        };
        self.account() == account || self.validator().is_some_and(replaces)
    }

    /// Returns the account id that the login's sessions and tasks record.
    #[doc(hidden)]
    #[must_use]
    pub fn session_account(&self) -> u64 {
        let account = self.account();
        self.validator()
            .map_or(account, |known| contain(VALIDATOR, || known.session_account(self)).unwrap_or(account))
    }

    /// Returns the system time up to which data that records only this login's name belongs to a deleted user or
    /// token. It is zero if there is none.
    #[doc(hidden)]
    #[must_use]
    pub fn predecessor_deleted_ms(&self) -> u64 {
        self.validator()
            .and_then(|known| contain(VALIDATOR, || known.predecessor_deleted_ms(self)))
            .unwrap_or(0)
    }

    /// Returns the login's [reference](LoginValidator::reference), which differs between the tokens of one name.
    #[doc(hidden)]
    #[must_use]
    pub fn login_reference(&self) -> Option<String> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.reference(self))?
    }

    pub(super) fn current_rights(&self) -> Option<Self> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.current_rights(self))?
    }

    fn validator(&self) -> Option<&(dyn LoginValidator + 'static)> {
        self.inner.terms.validator.as_ref()?.get()
    }

    /// Sets what [`revocation`](Self::revocation) asks.
    #[must_use]
    pub fn with_validator(mut self, validator: Arc<dyn LoginValidator>) -> Self {
        Arc::make_mut(&mut self.inner).terms.validator =
            Some(Arc::new(AssertUnwindSafe(DropGuard::new(validator))));
        self
    }

    /// Sets the protocol under which the login's messages are [counted](crate::Broker::take_transfers).
    #[must_use]
    pub fn with_protocol(self, protocol: &'static str) -> Self {
        Self { protocol: Some(protocol), ..self }
    }

    pub(crate) fn protocol(&self) -> Option<&'static str> {
        self.protocol
    }

    /// Returns when the login expires, in ms since the Unix epoch.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.inner.terms.expires_at_ms
    }

    /// Returns how many connections the user may have open.
    #[must_use]
    pub fn connections_max(&self) -> Option<u32> {
        self.inner.terms.connections_max
    }

    /// Returns whether the user may log in from this address.
    #[must_use]
    pub fn allows_peer(&self, peer: IpAddr) -> bool {
        !self.inner.terms.is_loopback_only || peer.to_canonical().is_loopback()
    }

    /// Returns why this login's connections to `vhost` must be closed, apart from its expiry.
    #[must_use]
    pub fn revocation(&self, vhost: &str) -> Option<Revocation> {
        let validator = self.validator()?;
        contain(VALIDATOR, || validator.revocation(self, vhost))
            .unwrap_or(Some(Revocation::PermissionsReduced))
    }

    /// Returns whether this principal has every tag of `earlier`, and certainly all its permissions in
    /// `vhost`. A changed pattern counts as a loss unless it now matches everything, or both are
    /// [globs](crate::NamePattern::from_globs) or come from topic rules.
    #[must_use]
    pub fn covers(&self, earlier: &Self, vhost: &str) -> bool {
        let keeps_objects = earlier
            .grant(vhost)
            .is_none_or(|theirs| self.grant(vhost).is_some_and(|ours| ours.covers(theirs)));
        let keeps_keys = |exchange: &str| {
            self.topic_grant(vhost, exchange).is_none_or(|ours| match earlier.topic_grant(vhost, exchange) {
                Some(theirs) => ours.keys.covers(&theirs.keys),
                None => ours.allows(Access::Write, None) && ours.allows(Access::Read, None),
            })
        };
        let keeps_groups = earlier.is_anonymous_reader()
            || self.inner.terms.own_rights.as_ref().is_none_or(|own| own.covers(earlier.own_rights(), vhost));
        let keeps_patterns =
            keeps_objects && self.inner.topic_grants.iter().all(|grant| keeps_keys(&grant.exchange));
        (keeps_patterns || self.covers_rules(earlier, vhost))
            && keeps_groups
            && (self.inner.terms.has_topic_keys
                || earlier.is_anonymous_reader()
                || !earlier.needs_topic_keys(vhost))
            && earlier.tags().iter().all(|tag| self.has_tag(tag))
    }
}
