//! Authenticated users and their permissions.
//!
//! A login has an identity, rights and limits. Every question about what it may do is an [`Action`], and one
//! function in `decision.rs` answers them all.

mod action;
mod checks;
mod comparison;
mod decision;
mod encoding;
mod grant;
pub(crate) mod groups;
mod identity;
mod info;
mod key_rules;
mod limits;
pub(crate) mod name_pattern;
mod overlap;
mod pcre;
mod rights;
mod session;
pub(crate) mod topic_grant;
mod trust;
mod validator;

use std::sync::Arc;

pub use self::action::Action;
pub use self::grant::{AccessRules, Grant};
pub(crate) use self::groups::is_private as is_private_group;
pub(crate) use self::groups::{has_dead_letter_store, webhook_of_group};
use self::identity::Identity;
use self::limits::Limits;
pub use self::limits::UserLimits;
use self::rights::Rights;
use self::session::SessionClient;
pub use self::trust::Trust;
pub use self::validator::{LoginValidator, Revocation};
use crate::access::name_pattern::NamePattern;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::problem::Culprit;

/// An authenticated user.
///
/// # Examples
///
/// ```
/// use framegate_broker::{Access, Kind, Name, Principal};
///
/// let vhost = Name::new("/")?;
/// let queue = Name::new("orders")?;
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
    joins_private_groups: bool,
    /// Whether the client has disconnected. A stopping broker still accepts its publishes, such as a last will,
    /// because the client cannot retry them.
    pub(crate) is_leaving: bool,
    /// Set if the client has a stored session.
    client: Option<Arc<SessionClient>>,
}

/// What all connections of a login share. The other fields of [`Principal`] can be set without copying this.
#[derive(Debug, Clone)]
struct Inner {
    identity: Identity,
    rights: Rights,
    limits: Limits,
}

/// Replaces a name in an error for a user who must not learn it.
pub const HIDDEN_NAME: &str = "<hidden>";

impl Principal {
    /// Creates a user with the given tags and permissions. The first grant for a vhost applies to it.
    #[must_use]
    pub fn new(name: Name, tags: Vec<Name>, grants: Vec<Grant>) -> Self {
        Self::from_inner(Inner {
            identity: Identity { name, ..Identity::default() },
            rights: Rights { tags, grants, ..Rights::default() },
            limits: Limits::default(),
        })
    }

    fn from_inner(inner: Inner) -> Self {
        Self {
            inner: Arc::new(inner),
            is_internal: false,
            protocol: None,
            joins_private_groups: false,
            is_leaving: false,
            client: None,
        }
    }

    /// An administrator with every permission in every vhost. Internal queues remain inaccessible.
    #[must_use]
    pub fn unrestricted(name: Name) -> Self {
        let all = NamePattern::new("").ok();
        let grant = Grant::new(Name::from_static("*"), AccessRules::new(all.clone(), all.clone(), all));
        Self::new(name, vec![Name::from_static("administrator")], vec![grant])
    }

    /// The gateway itself: unrestricted, and with access to [internal queues](crate::ReservedNames).
    #[must_use]
    pub fn internal(name: Name) -> Self {
        Self { is_internal: true, ..Self::unrestricted(name).with_account(Self::INTERNAL_ACCOUNT) }
    }

    /// Restores a stored [`read_pattern`](Self::read_pattern) as a read-only principal. An invalid pattern
    /// allows nothing.
    #[must_use]
    pub fn reader(name: Name, vhost: Name, pattern: &str) -> Self {
        let rules = AccessRules::new(None, None, NamePattern::restore(pattern).ok());
        Self::new(name, Vec::new(), vec![Grant::new(vhost, rules)])
    }

    /// Returns whether this is [the gateway itself](Self::internal).
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.is_internal
    }

    /// Sets the protocol under which the login's messages are [counted](crate::Admin::take_transfers).
    #[must_use]
    pub fn with_protocol(self, protocol: &'static str) -> Self {
        Self { protocol: Some(protocol), ..self }
    }

    pub(crate) fn protocol(&self) -> Option<&'static str> {
        self.protocol
    }

    /// Describes the login in a problem.
    pub(crate) fn culprit(&self) -> Culprit<'_> {
        let client_id = self.client_id().unwrap_or_default();
        Culprit { user: self.name(), label: self.protocol.unwrap_or_default(), client_id }
    }

    /// Returns the error for a missing permission.
    pub(crate) fn forbidden(&self, access: Access, kind: Kind, name: &Name, vhost: &Name) -> BrokerError {
        BrokerError::Forbidden {
            kind,
            name: name.clone(),
            vhost: vhost.clone(),
            user: self.name().clone(),
            access,
        }
    }

    fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    fn rights(&self) -> &Rights {
        &self.inner.rights
    }

    fn identity_mut(&mut self) -> &mut Identity {
        &mut Arc::make_mut(&mut self.inner).identity
    }

    fn rights_mut(&mut self) -> &mut Rights {
        &mut Arc::make_mut(&mut self.inner).rights
    }

    fn limits_mut(&mut self) -> &mut Limits {
        &mut Arc::make_mut(&mut self.inner).limits
    }
}
