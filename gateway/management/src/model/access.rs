//! Users, tokens, vhosts and permissions, without their secrets.

use serde::{Deserialize, Serialize};

use crate::identity::{Permission, Source, Token, TopicPermission, User, Vhost};

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "User"))]
#[non_exhaustive]
pub struct UserEntry {
    /// The user's name.
    pub name: String,
    /// The user's tags.
    pub tags: Vec<String>,
    /// `config` for an entry of the configuration file, and otherwise `stored`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["config", "stored"])))]
    pub source: String,
    /// Whether the user can log in with a password.
    pub has_password: bool,
    /// The user's connection limit.
    pub connections_max: Option<u32>,
    /// The user's channel limit.
    pub channels_max: Option<u32>,
    /// The scopes that the user has in place of permissions. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// The user's topic rules, followed by the shared ones. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topic_rules: Vec<String>,
    /// The `topic_rules` that a stored user was given, without the shared ones. Absent for other users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_topic_rules: Option<Vec<String>>,
}

impl From<&User> for UserEntry {
    fn from(user: &User) -> Self {
        Self {
            name: user.name.clone(),
            tags: user.tags.clone(),
            source: user.source.as_str().to_owned(),
            has_password: user.password.is_some(),
            connections_max: user.max_connections,
            channels_max: user.max_channels,
            scopes: user.scopes.clone(),
            topic_rules: user.topic_rules.clone().unwrap_or_default(),
            own_topic_rules: user.topic_rules.clone().filter(|_| user.source == Source::Stored),
        }
    }
}

/// A token.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Token"))]
#[non_exhaustive]
pub struct TokenEntry {
    /// The token's name, which is also the user name of its connections.
    pub name: String,
    /// The token's tags.
    pub tags: Vec<String>,
    /// `config` for an entry of the configuration file, and otherwise `stored`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["config", "stored"])))]
    pub source: String,
    /// The scopes that the token has in place of permissions. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// The token's permissions.
    pub permissions: Vec<Permission>,
    /// The token's topic permissions.
    pub topic_permissions: Vec<TopicPermission>,
    /// When the token was created, in Unix milliseconds.
    pub created_at_ms: Option<u64>,
    /// When the token expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

impl From<&Token> for TokenEntry {
    fn from(token: &Token) -> Self {
        Self {
            name: token.name.clone(),
            tags: token.tags.clone(),
            source: token.source.as_str().to_owned(),
            scopes: token.scopes.clone(),
            permissions: token.permissions.clone(),
            topic_permissions: token.topic_permissions.clone(),
            created_at_ms: token.created_at_ms,
            expires_at_ms: token.expires_at_ms,
        }
    }
}

/// A vhost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Vhost"))]
#[non_exhaustive]
pub struct VhostEntry {
    /// The vhost's name.
    pub name: String,
    /// A description for operators.
    pub description: String,
    /// Labels for operators.
    pub tags: Vec<String>,
    /// The type of queues that are declared without one.
    pub default_queue_type: Option<String>,
    /// The vhost's connection limit.
    pub connections_max: Option<u32>,
    /// The shard that holds the vhost.
    pub shard: u16,
    /// `config` for an entry of the configuration file, and otherwise `stored`.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["config", "stored"])))]
    pub source: String,
}

impl VhostEntry {
    pub(crate) fn new(vhost: &Vhost, shard: u16) -> Self {
        Self {
            name: vhost.name.clone(),
            description: vhost.description.clone(),
            tags: vhost.tags.clone(),
            default_queue_type: vhost.default_queue_type.clone(),
            connections_max: vhost.max_connections,
            shard,
            source: vhost.source.as_str().to_owned(),
        }
    }
}

/// A user's permissions in a vhost. Each pattern is searched in object names; an empty one allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "Permission"))]
#[non_exhaustive]
pub struct PermissionEntry {
    /// The user.
    pub user: String,
    /// The vhost, or `*` for all.
    pub vhost: String,
    /// The objects that the user may declare and delete.
    pub configure: String,
    /// The objects that the user may publish to.
    pub write: String,
    /// The objects that the user may consume from.
    pub read: String,
}

impl PermissionEntry {
    pub(crate) fn new(user: &str, permission: &Permission) -> Self {
        let Permission { vhost, configure, write, read } = permission.clone();
        Self { user: user.to_owned(), vhost, configure, write, read }
    }
}

/// The routing keys that a user may use on one exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(rename = "TopicPermission"))]
#[non_exhaustive]
pub struct TopicPermissionEntry {
    /// The user.
    pub user: String,
    /// The vhost, or `*` for all.
    pub vhost: String,
    /// The exchange.
    pub exchange: String,
    /// The keys that the user may publish with.
    pub write: String,
    /// The keys that the user may bind with.
    pub read: String,
}

impl TopicPermissionEntry {
    pub(crate) fn new(user: &str, permission: &TopicPermission) -> Self {
        let TopicPermission { vhost, exchange, write, read } = permission.clone();
        Self { user: user.to_owned(), vhost, exchange, write, read }
    }
}
