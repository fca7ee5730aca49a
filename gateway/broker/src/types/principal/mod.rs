//! Authenticated users and their permissions.

mod encoding;
mod grant;
mod groups;
mod info;
mod key_rules;
mod limits;
mod login;
mod overlap;
mod session;
mod topic_rules;
mod visibility;

use std::sync::Arc;

pub use self::grant::{AccessRules, Grant, VhostGrant};
pub use self::groups::PrivateGroups;
pub use self::limits::UserLimits;
use self::login::LoginTerms;
pub use self::login::{LoginValidator, Revocation};
use crate::types::backlog::is_backlog;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::internal;
use crate::types::name::Name;
use crate::types::name_pattern::NamePattern;
use crate::types::presence_key;
use crate::types::topic_grant::{self, TopicGrant};

/// An authenticated user.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Access, Kind, Name, Principal};
///
/// let (vhost, queue) = (Name::new("/")?, Name::new("orders")?);
/// let user = Principal::reader(Name::new("ann")?, vhost.clone(), "^orders$");
/// assert!(user.check(Access::Read, Kind::Queue, &queue, &vhost).is_ok());
/// assert!(user.check(Access::Write, Kind::Queue, &queue, &vhost).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Principal {
    inner: Arc<Inner>,
    /// Whether internal queues are reachable. No login sets this.
    is_internal: bool,
    protocol: Option<&'static str>,
    has_client_id: bool,
    joins_private_groups: bool,
    /// Whether the client has disconnected. A stopping broker still accepts its publishes, such as a last will,
    /// because the client cannot retry them.
    pub(crate) is_leaving: bool,
    /// The topic permission on `amq.topic` for this client, if it differs from the user's.
    client_keys: Option<Arc<AccessRules>>,
}

#[derive(Debug, Clone)]
struct Inner {
    name: Name,
    tags: Vec<Name>,
    grants: Vec<VhostGrant>,
    topic_grants: Vec<TopicGrant>,
    terms: LoginTerms,
}

/// The name under which permission patterns match the default exchange.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// Replaces a name in an error for a user who must not learn it.
pub(crate) const HIDDEN_NAME: &str = "<hidden>";

/// The scope of a user's read permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadScope {
    /// No queue or topic.
    Nothing,
    /// The queues and topics that match a pattern.
    ByName,
    /// Every queue and topic.
    Everything,
}

impl Principal {
    /// Creates a user with the given tags and permissions.
    #[must_use]
    pub fn new(name: Name, tags: Vec<Name>, grants: Vec<Grant>) -> Self {
        Self::with_grants(name, tags, grants.into_iter().map(VhostGrant::from).collect())
    }

    /// Like [`new`](Self::new), with PCRE-style patterns. The first grant for a vhost applies to it.
    #[must_use]
    pub fn with_grants(name: Name, tags: Vec<Name>, grants: Vec<VhostGrant>) -> Self {
        let inner = Inner { name, tags, grants, topic_grants: Vec::new(), terms: LoginTerms::default() };
        Self::from_inner(inner)
    }

    fn from_inner(inner: Inner) -> Self {
        Self {
            inner: Arc::new(inner),
            is_internal: false,
            protocol: None,
            has_client_id: false,
            joins_private_groups: false,
            is_leaving: false,
            client_keys: None,
        }
    }

    /// Sets the user's topic permissions. The first one that names an exchange applies to it.
    #[must_use]
    pub fn with_topic_grants(mut self, grants: Vec<TopicGrant>) -> Self {
        Arc::make_mut(&mut self.inner).topic_grants = grants;
        self
    }

    /// An administrator with every permission in every vhost. Internal queues remain inaccessible.
    #[must_use]
    pub fn unrestricted(name: Name) -> Self {
        let all = NamePattern::new("").ok();
        let grant = VhostGrant::new(Name::from_static("*"), AccessRules::new(all.clone(), all.clone(), all));
        Self::with_grants(name, vec![Name::from_static("administrator")], vec![grant])
    }

    /// The gateway itself: unrestricted, and with access to [internal queues](crate::InternalQueue).
    #[must_use]
    pub fn internal(name: Name) -> Self {
        Self { is_internal: true, ..Self::unrestricted(name).with_account(Self::INTERNAL_ACCOUNT) }
    }

    /// Restores a stored [`read_pattern`](Self::read_pattern) as a read-only principal. An invalid pattern
    /// allows nothing.
    #[must_use]
    pub fn reader(name: Name, vhost: Name, pattern: &str) -> Self {
        let rules = AccessRules::new(None, None, NamePattern::restore(pattern).ok());
        Self::with_grants(name, Vec::new(), vec![VhostGrant::new(vhost, rules)])
    }

    /// Returns whether this is [the gateway itself](Self::internal).
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.is_internal
    }

    /// The user's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.inner.name
    }

    /// The user's tags.
    #[must_use]
    pub fn tags(&self) -> &[Name] {
        &self.inner.tags
    }

    /// Returns whether the user has a tag, such as `administrator` or `monitoring`.
    #[must_use]
    pub fn has_tag(&self, tag: &str) -> bool {
        self.inner.tags.iter().any(|t| t == tag)
    }

    /// Returns whether the user has a grant in the vhost.
    #[must_use]
    pub fn may_enter(&self, vhost: &str) -> bool {
        self.grant(vhost).is_some()
    }

    /// Checks that the user has a grant in the vhost.
    ///
    /// # Errors
    /// `Forbidden` otherwise.
    pub fn check_vhost(&self, vhost: &Name) -> Result<(), BrokerError> {
        if self.may_enter(vhost) {
            Ok(())
        } else {
            Err(self.forbidden(Access::Read, Kind::Vhost, vhost, vhost))
        }
    }

    /// Whether the user has the tag `administrator` or `monitoring`.
    #[must_use]
    pub fn may_monitor(&self) -> bool {
        self.has_tag("administrator") || self.has_tag("monitoring")
    }

    /// Whether the user may manage an object, such as a webhook, that `owner` created.
    #[must_use]
    pub fn may_manage(&self, owner: &str) -> bool {
        self.inner.name == owner || self.has_tag("administrator")
    }

    /// Whether this login owns an object that records the name `owner` and an [account id](Self::account).
    ///
    /// A user, a token and an internal login of one name are different owners, but one that replaces another of
    /// its kind inherits, which is how a token is rotated. An object without an id belongs to every login of
    /// the name.
    #[must_use]
    pub fn is_owner(&self, owner: &str, account: Option<u64>) -> bool {
        let kinds = Self::TOKEN_ACCOUNT | Self::INTERNAL_ACCOUNT;
        let is_same_kind = |account: u64| (account ^ self.account()) & kinds == 0;
        self.inner.name == owner && account.is_none_or(is_same_kind)
    }

    /// Like [`may_manage`](Self::may_manage), but tells [owners](Self::is_owner) of one name apart.
    #[must_use]
    pub fn may_manage_owned(&self, owner: &str, account: Option<u64>) -> bool {
        self.is_owner(owner, account) || self.has_tag("administrator")
    }

    /// Whether lists show the object to this user, which requires any permission on it or a monitoring tag.
    #[must_use]
    pub fn may_see(&self, kind: Kind, name: &str, vhost: &str) -> bool {
        if kind == Kind::Queue && !self.is_internal && internal::is_internal(name) {
            return false;
        }
        let rights = if kind == Kind::Group { self.service_rights() } else { self };
        let allows = |access| rights.allows_name(access, kind, name, vhost);
        (self.may_monitor() && self.may_enter(vhost))
            || [Access::Read, Access::Write, Access::Configure].into_iter().any(allows)
    }

    /// The regular expression of the read permission on a vhost's queues. It is empty if all are readable,
    /// and `None` if none is.
    #[must_use]
    pub fn read_pattern(&self, vhost: &str) -> Option<&str> {
        let pattern = self.grant(vhost)?.pattern(Access::Read, Kind::Queue)?;
        Some(if pattern.matches_all() { "" } else { pattern.as_str() })
    }

    /// Checks a permission. Patterns match the default exchange as `amq.default`. Reading or writing a topic
    /// also needs the topic permission on `amq.topic`, with the topic's name as the key.
    ///
    /// # Errors
    /// Returns `Forbidden` if no grant in the vhost allows the access, or if the queue is internal.
    pub fn check(&self, access: Access, kind: Kind, name: &Name, vhost: &Name) -> Result<(), BrokerError> {
        if self.allows(access, kind, name, vhost) {
            Ok(())
        } else {
            Err(self.forbidden(access, kind, name, vhost))
        }
    }

    /// Checks a routing or binding key against the topic permissions of `exchange`. A `key` of `None`
    /// requires every key, for a route that forwards messages with their own keys.
    ///
    /// # Errors
    /// `Forbidden` if the user has a topic permission for the exchange, and it does not allow the key.
    pub fn check_key(
        &self,
        access: Access,
        exchange: &str,
        key: Option<&Name>,
        vhost: &Name,
    ) -> Result<(), BrokerError> {
        let exchange = if exchange.is_empty() { DEFAULT_EXCHANGE } else { exchange };
        if self.allows_key(access, exchange, key.map(Name::as_str), vhost) {
            return Ok(());
        }
        Err(self.forbidden(access, Kind::Topic, key.unwrap_or(&Name::from_static("#")), vhost))
    }

    /// Returns whether [`check_key`](Self::check_key) can refuse a key in the vhost.
    pub(crate) fn has_key_rules(&self, vhost: &str) -> bool {
        !self.inner.topic_grants.is_empty() || self.grant(vhost).is_some_and(|g| !g.key_rules.is_empty())
    }

    /// Checks that the user may send a reply to a queue, either by its name or through the default exchange.
    pub(crate) fn check_reply(&self, address: &Name, vhost: &Name) -> Result<(), BrokerError> {
        if !internal::is_private(address)
            && self.allows(Access::Write, Kind::Exchange, "", vhost)
            && self.check_key(Access::Write, "", Some(address), vhost).is_ok()
        {
            return Ok(());
        }
        self.check(Access::Write, Kind::Queue, address, vhost)
    }

    /// Checks access to a queue that a request reaches through a job, schedule or worker without naming it.
    /// The error reveals the queue's name only to a user who may read the queue.
    pub(crate) fn check_indirect(
        &self,
        access: Access,
        queue: &Name,
        vhost: &Name,
    ) -> Result<(), BrokerError> {
        if self.allows(access, Kind::Queue, queue, vhost) {
            return Ok(());
        }
        let is_visible = self.allows(Access::Read, Kind::Queue, queue, vhost);
        let name = if is_visible { queue } else { &Name::from_static(HIDDEN_NAME) };
        Err(self.forbidden(access, Kind::Queue, name, vhost))
    }

    /// Returns whether the user has `access` to the named object.
    pub(crate) fn allows(&self, access: Access, kind: Kind, name: &str, vhost: &str) -> bool {
        let is_key = kind == Kind::Topic && access != Access::Configure;
        self.allows_name(access, kind, name, vhost)
            && (!is_key || self.allows_key(access, crate::AMQ_TOPIC, Some(name), vhost))
    }

    fn allows_key(&self, access: Access, exchange: &str, key: Option<&str>, vhost: &str) -> bool {
        let key = match key {
            Some(key) if presence_key::is_reserved(key) && exchange == crate::AMQ_TOPIC => {
                if access != Access::Read || !self.sees_presence() {
                    return false;
                }
                Some(presence_key::topic_of(key))
            }
            key => key,
        };
        let is_granted = match self.client_keys.as_ref().filter(|_| exchange == crate::AMQ_TOPIC) {
            Some(keys) => topic_grant::allows(keys, access, key),
            None => {
                let grant = self.topic_grant(vhost, exchange);
                grant.is_none_or(|grant| grant.allows_user(self.name(), vhost, access, key))
            }
        };
        is_granted && self.grant(vhost).is_none_or(|grant| grant.allows_key(access, exchange, key))
    }

    /// Like `allows`, without topic permissions.
    fn allows_name(&self, access: Access, kind: Kind, name: &str, vhost: &str) -> bool {
        // This covers every kind, because a queue's name can stand for a topic.
        if is_backlog(name) && !self.is_internal {
            return false;
        }
        let is_relay_operator = || {
            access != Access::Write && internal::is_local_relay_queue(name) && self.has_tag("administrator")
        };
        if kind == Kind::Queue
            && !self.is_internal
            && internal::QueueRole::of(name).denies(access)
            && !is_relay_operator()
        {
            return false;
        }
        self.grant(vhost).is_some_and(|grant| {
            let subject = match kind {
                Kind::Exchange if name.is_empty() => DEFAULT_EXCHANGE,
                Kind::Topic if access == Access::Read => presence_key::topic_of(name),
                _ => name,
            };
            grant.pattern(access, kind).is_some_and(|pattern| pattern.is_match(subject))
        })
    }

    pub(crate) fn forbidden(&self, access: Access, kind: Kind, name: &Name, vhost: &Name) -> BrokerError {
        BrokerError::Forbidden {
            kind,
            name: name.clone(),
            vhost: vhost.clone(),
            user: self.inner.name.clone(),
            access,
        }
    }

    /// Returns whether the user has a write pattern in the vhost, other than RabbitMQ's `^$` for none.
    #[must_use]
    pub fn may_write(&self, vhost: &str) -> bool {
        let allows_any = |rules: &AccessRules| {
            rules.pattern(Access::Write).is_some_and(|pattern| !matches!(pattern.as_str(), "^$" | "^(?:^$)$"))
        };
        self.grant(vhost).is_some_and(|grant| grant.rules.iter().any(allows_any))
    }

    /// Returns the scope of the user's read permission in the vhost.
    pub(crate) fn read_scope(&self, vhost: &str) -> ReadScope {
        let read = |kind| self.grant(vhost).and_then(|grant| grant.pattern(Access::Read, kind));
        match (read(Kind::Queue), read(Kind::Topic)) {
            (None, None) => ReadScope::Nothing,
            (Some(queues), Some(topics)) if queues.matches_all() && topics.matches_all() => {
                ReadScope::Everything
            }
            _ => ReadScope::ByName,
        }
    }

    fn grant(&self, vhost: &str) -> Option<&VhostGrant> {
        if self.inner.terms.excluded_vhosts.iter().any(|excluded| **excluded == *vhost) {
            return None;
        }
        self.inner.grants.iter().find(|g| g.vhost == *vhost || g.vhost == "*")
    }

    fn topic_grant(&self, vhost: &str, exchange: &str) -> Option<&TopicGrant> {
        self.inner.topic_grants.iter().find(|grant| grant.applies_to(vhost, exchange))
    }
}
