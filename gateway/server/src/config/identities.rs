//! The `[auth]` section: users, tokens and permissions.

use std::path::PathBuf;

use serde::{Deserialize, Serialize, Serializer};

/// `[auth]`: users and tokens of all protocols.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct AuthSection {
    /// Gives clients without credentials full access on every listener.
    pub(crate) allow_anonymous: bool,
    pub(crate) users: Vec<UserSection>,
    pub(crate) tokens: Vec<TokenSection>,
}

/// `[[auth.users]]`: a name with a password.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct UserSection {
    pub(crate) name: String,
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) password: SecretText,
    /// File that holds the password (first line).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) tags: Vec<String>,
    pub(crate) permissions: Vec<PermissionSection>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) topic_permissions: Vec<TopicPermissionSection>,
}

/// `[[auth.tokens]]`: a bearer token.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TokenSection {
    /// The user name that the token authenticates as.
    pub(crate) name: String,
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) token: SecretText,
    /// File that holds the token (first line).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<PathBuf>,
    pub(crate) tags: Vec<String>,
    pub(crate) permissions: Vec<PermissionSection>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) topic_permissions: Vec<TopicPermissionSection>,
}

/// A user's permissions in one vhost. Each is a regular expression that must match the whole name; an empty
/// one matches nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct PermissionSection {
    /// Vhost, or `*`.
    pub(crate) vhost: String,
    /// Declare, delete, bind, purge.
    pub(crate) configure: String,
    /// Publish.
    pub(crate) write: String,
    /// Consume and subscribe.
    pub(crate) read: String,
}

impl Default for PermissionSection {
    fn default() -> Self {
        Self { vhost: "*".to_owned(), configure: String::new(), write: String::new(), read: String::new() }
    }
}

/// The keys that a user may use with one exchange, as patterns like those of [`PermissionSection`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct TopicPermissionSection {
    pub(crate) vhost: String,
    pub(crate) exchange: String,
    /// Routing keys.
    pub(crate) write: String,
    /// Binding keys.
    pub(crate) read: String,
}

impl Default for TopicPermissionSection {
    fn default() -> Self {
        let exchange = framegate_broker::AMQ_TOPIC.to_owned();
        Self { vhost: "*".to_owned(), exchange, write: String::new(), read: String::new() }
    }
}

/// A string that is printed as `***`.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecretText(pub(crate) String);

impl SecretText {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl Serialize for SecretText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str("***")
    }
}
