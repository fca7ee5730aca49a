//! Requests to change the directory, and their results.

use std::fmt;

use framegate_broker::BrokerError;
use serde::{Deserialize, Serialize};

use super::model::{Permission, TopicPermission};
use super::password::PasswordHash;

/// One change to the stored users, tokens or vhosts.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Change {
    /// Creates a user, or changes the password and tags of one. Permissions and limits are kept.
    PutUser {
        /// The user.
        name: String,
        /// The new password.
        password: Password,
        /// `None` keeps the tags.
        tags: Option<Vec<String>>,
    },
    /// Deletes a user.
    DeleteUser {
        /// The user.
        name: String,
    },
    /// Limits a user's connections. Those that are open stay open.
    SetMaxConnections {
        /// The user.
        user: String,
        /// `None` removes the limit.
        max: Option<u32>,
    },
    /// Limits a user's channels.
    SetMaxChannels {
        /// The user.
        user: String,
        /// `None` removes the limit.
        max: Option<u32>,
    },
    /// Sets a user's permission in a vhost.
    PutPermission {
        /// The user.
        user: String,
        /// The vhost and the patterns.
        permission: Permission,
    },
    /// Removes a user's permission in a vhost.
    DeletePermission {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
    },
    /// Sets a user's topic permission for an exchange.
    PutTopicPermission {
        /// The user.
        user: String,
        /// The vhost, the exchange and the patterns.
        permission: TopicPermission,
    },
    /// Removes a user's topic permissions in a vhost.
    DeleteTopicPermissions {
        /// The user.
        user: String,
        /// The vhost.
        vhost: String,
        /// `None` selects every exchange.
        exchange: Option<String>,
    },
    /// Deletes a token.
    DeleteToken {
        /// The token's name.
        name: String,
    },
    /// Creates a vhost or changes its metadata. `None` keeps a value.
    PutVhost {
        /// The vhost, which may be one of the configuration.
        name: String,
        /// Free text.
        description: Option<String>,
        /// Labels.
        tags: Option<Vec<String>>,
        /// `classic`, `quorum` or `stream`. An empty string or `undefined` removes the default.
        default_queue_type: Option<String>,
    },
    /// Limits the connections to a vhost.
    SetVhostMaxConnections {
        /// The vhost.
        vhost: String,
        /// `None` removes the limit.
        max: Option<u32>,
    },
    /// Deletes a vhost with all its data and the permissions on it.
    DeleteVhost {
        /// The vhost.
        name: String,
    },
    /// Names the cluster.
    SetClusterName {
        /// The name.
        name: String,
    },
    /// Replaces a token's secret. Use [`Caller::rotate_token`](crate::Caller::rotate_token).
    #[non_exhaustive]
    SetTokenSecret {
        /// The token's name.
        name: String,
        /// The digest of the new secret.
        digest: String,
        /// The new expiry, in ms since the Unix epoch. `None` keeps the current one.
        expires_at_ms: Option<u64>,
    },
    /// Revokes the tokens of a JWT user. Use [`Identity::revoke_jwts`](super::Identity::revoke_jwts).
    #[non_exhaustive]
    RevokeJwts {
        /// The user, such as `jwt:ann`.
        user: String,
        /// The vhost in which the tokens are refused.
        vhost: String,
        /// Tokens that were issued before this time, in ms since the Unix epoch, are refused.
        issued_before_ms: u64,
        /// When the revocation is forgotten.
        expires_at_ms: u64,
        /// Whether the tokens are also refused in every other vhost, and lose their tags.
        #[serde(default)]
        is_everywhere: bool,
    },
    /// Gives a user topic rules in place of permissions.
    SetTopicRules {
        /// The user.
        user: String,
        /// The user's own rules, which the shared ones follow. `None` removes both.
        rules: Option<Vec<String>>,
    },
    /// Gives a user scopes in place of permissions.
    SetScopes {
        /// The user.
        user: String,
        /// The new scopes. An empty list removes them.
        scopes: Vec<String>,
    },
    /// Adds to the scopes of a user.
    AddScopes {
        /// The user.
        user: String,
        /// The further scopes.
        scopes: Vec<String>,
    },
    /// Gives a token scopes in place of permissions.
    SetTokenScopes {
        /// The token's name.
        name: String,
        /// The new scopes.
        scopes: Vec<String>,
    },
    /// Creates or replaces a token whose secret exists already. Its scopes follow as [`Self::SetTokenScopes`].
    PutToken {
        /// The token, which may have expired.
        token: NewToken,
        /// The [digest](super::Directory::stored_tokens) of its secret.
        digest: String,
    },
    /// Changes nothing, and fails the batch unless a user was in this state before it.
    RequireUser {
        /// The user.
        name: String,
        /// The user's entity tag, or `None` if the user must not exist.
        etag: Option<String>,
    },
}

/// The password in [`Change::PutUser`].
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Password {
    /// Keeps the current password. A new user gets none.
    Keep,
    /// Allows no login by password.
    None,
    /// A password to hash with Argon2id. An empty one is like `None`.
    Plain(String),
    /// A hash, which is stored as it is.
    Hash(PasswordHash),
    /// Keeps an Argon2 hash and removes any other, which undoes [`PasswordHash::to_rabbitmq`] giving `None`.
    KeepArgon2,
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keep => "Keep",
            Self::KeepArgon2 => "KeepArgon2",
            Self::None => "None",
            Self::Plain(_) => "Plain(***)",
            Self::Hash(_) => "Hash(***)",
        })
    }
}

/// The definition of a token whose secret is yet to be generated.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NewToken {
    /// The user name that the token logs in as. It must differ from the names of other tokens.
    pub name: String,
    /// Tags such as `monitoring`.
    pub tags: Vec<String>,
    /// The scopes that the token has in place of permissions. They travel as a [`Change::SetTokenScopes`], which an
    /// owner of release 0.1.4 refuses. It would ignore this field.
    #[serde(skip)]
    pub scopes: Vec<String>,
    /// At most one entry per vhost.
    pub permissions: Vec<Permission>,
    /// At most one entry per exchange.
    pub topic_permissions: Vec<TopicPermission>,
    /// When the token expires, in ms since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

impl NewToken {
    /// Defines a token without tags, permissions or expiry.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}

/// What a change did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outcome {
    /// The entry is new.
    Created,
    /// The entry existed, possibly with the same content.
    Updated,
    /// The entry was removed.
    Deleted,
}

/// Changes on their way to the owner of shard 0. They contain no plain password or token.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Batch {
    pub(super) actor: String,
    pub(super) changes: Vec<Change>,
    /// A token to create before the changes, with the digest of its secret.
    pub(super) token: Option<(NewToken, String)>,
}

/// The result of a durable [`Batch`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Committed {
    /// The first [revision](super::Directory::revision) that contains the changes.
    pub revision: u64,
    /// One outcome per change.
    pub outcomes: Vec<Outcome>,
}

/// Why a batch of changes was not applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum IdentityError {
    /// A name, pattern, hash or other value is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A change refers to an entry that does not exist.
    #[error("{kind} {name:?} does not exist")]
    NotFound {
        /// `user`, `token`, `vhost`, `permission` or `topic permission`.
        kind: String,
        /// The entry's name. That of a permission is `USER in VHOST`.
        name: String,
    },
    /// The entry is read-only or exists already, no administrator would be left, or a limit is reached.
    #[error("{0}")]
    Conflict(String),
    /// A [`Change::RequireUser`] has failed.
    #[error("user {0:?} was changed in the meantime")]
    Changed(String),
    /// Shard 0 cannot be reached or written. The batch may have been applied.
    #[error("{0}")]
    Unavailable(String),
}

impl IdentityError {
    pub(super) fn invalid(what: &str, value: &str, reason: impl fmt::Display) -> Self {
        Self::Invalid(format!("invalid {what} {:?}: {reason}", excerpt(value)))
    }

    pub(super) fn not_found(kind: &str, name: &str) -> Self {
        Self::NotFound { kind: kind.to_owned(), name: name.chars().take(520).collect() }
    }
}

impl From<BrokerError> for IdentityError {
    fn from(error: BrokerError) -> Self {
        Self::Unavailable(format!("cannot access the stored users and vhosts: {error}"))
    }
}

fn excerpt(text: &str) -> String {
    text.chars().take(80).collect()
}
