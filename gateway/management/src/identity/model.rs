//! The entries of a directory. Their JSON form is also their stored form.

use serde::{Deserialize, Serialize};

use super::ANY_VHOST;
use super::password::PasswordHash;
use super::scopes::account::stored;

/// Where an entry is defined.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Source {
    /// In the configuration. The entry cannot be changed or deleted at run time.
    Config,
    /// In the broker's storage.
    #[default]
    Stored,
}

impl Source {
    /// Returns `config` or `stored`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Stored => "stored",
        }
    }
}

/// A name that logs in with a password or a client certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct User {
    /// The login name.
    pub name: String,
    /// Where the user is defined.
    pub source: Source,
    /// Tags such as `administrator`.
    pub tags: Vec<String>,
    /// `None` if the user can log in only with a certificate.
    pub password: Option<PasswordHash>,
    /// The first entry for a vhost applies to it.
    pub permissions: Vec<Permission>,
    /// Restrictions on routing keys.
    pub topic_permissions: Vec<TopicPermission>,
    /// The maximum number of open connections.
    pub max_connections: Option<u32>,
    /// The maximum number of channels, in protocols that have them.
    pub max_channels: Option<u32>,
    /// The rules that the user has in place of permissions. Those of a configured user include the shared ones.
    /// Release 0.1.3 ignores them, and so gives the user no access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) topic_rules: Option<Vec<String>>,
    /// The scopes that the user has in place of permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "stored")]
    pub scopes: Vec<String>,
    /// Distinguishes the user from earlier ones of its name. Zero if it is the built-in guest, or was
    /// written by release 0.1.1. All configured users have one fixed value.
    #[serde(default)]
    pub(super) created_at_ms: u64,
}

impl User {
    /// Returns the permission that applies to `vhost`, which may be the one for `*`.
    #[must_use]
    pub fn permission(&self, vhost: &str) -> Option<&Permission> {
        self.permissions.iter().find(|entry| entry.vhost == vhost || entry.vhost == ANY_VHOST)
    }

    /// Returns the topic rules that the user has in place of permissions, without those that stored users share.
    #[must_use]
    pub fn own_topic_rules(&self) -> Option<&[String]> {
        self.topic_rules.as_deref()
    }

    /// Returns whether the user has neither scopes, permissions nor topic rules.
    #[must_use]
    pub fn has_no_access(&self) -> bool {
        self.scopes.is_empty() && self.permissions.is_empty() && self.topic_rules.is_none()
    }
}

/// A bearer token, without its secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Token {
    /// The user name that the token logs in as.
    pub name: String,
    /// Where the token is defined.
    pub source: Source,
    /// Tags such as `monitoring`.
    pub tags: Vec<String>,
    /// The first entry for a vhost applies to it.
    pub permissions: Vec<Permission>,
    /// Restrictions on routing keys.
    pub topic_permissions: Vec<TopicPermission>,
    /// The scopes that the token has in place of permissions.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "stored")]
    pub scopes: Vec<String>,
    /// When a stored token was created, in ms since the Unix epoch.
    pub created_at_ms: Option<u64>,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

/// A namespace of queues, exchanges and topics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Vhost {
    /// The name.
    pub name: String,
    /// Where the vhost is defined. The other fields can be changed in either case.
    pub source: Source,
    /// Free text for operators.
    pub description: String,
    /// Labels for operators.
    pub tags: Vec<String>,
    /// The type of a queue that is declared without one: `classic`, `quorum` or `stream`.
    pub default_queue_type: Option<String>,
    /// The maximum number of open connections.
    pub max_connections: Option<u32>,
}

/// Access to one vhost. Each pattern is searched for in an object's name, and an empty one allows nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TokenPermission"))]
#[non_exhaustive]
pub struct Permission {
    /// The vhost, or `*` for every vhost that has no entry of its own.
    pub vhost: String,
    /// The objects that may be declared and deleted.
    pub configure: String,
    /// The objects that may be published to.
    pub write: String,
    /// The objects that may be consumed from.
    pub read: String,
}

impl Permission {
    /// Creates a permission. It is validated when it is applied.
    #[must_use]
    pub fn new(
        vhost: impl Into<String>,
        configure: impl Into<String>,
        write: impl Into<String>,
        read: impl Into<String>,
    ) -> Self {
        Self { vhost: vhost.into(), configure: configure.into(), write: write.into(), read: read.into() }
    }

    /// Creates a permission that allows everything in `vhost`.
    #[must_use]
    pub fn full(vhost: impl Into<String>) -> Self {
        Self::new(vhost, ".*", ".*", ".*")
    }
}

/// The keys that may be used with one exchange, as patterns like those of [`Permission`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TokenTopicPermission"))]
#[non_exhaustive]
pub struct TopicPermission {
    /// The vhost, or `*`.
    pub vhost: String,
    /// The exchange.
    pub exchange: String,
    /// The routing keys.
    pub write: String,
    /// The binding keys.
    pub read: String,
}

impl TopicPermission {
    /// Creates a topic permission. It is validated when it is applied.
    #[must_use]
    pub fn new(
        vhost: impl Into<String>,
        exchange: impl Into<String>,
        write: impl Into<String>,
        read: impl Into<String>,
    ) -> Self {
        Self { vhost: vhost.into(), exchange: exchange.into(), write: write.into(), read: read.into() }
    }
}
