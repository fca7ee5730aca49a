//! The `[auth]` section: users, tokens and permissions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize, Serializer};

use super::one_or_many::OneOrMany;

/// `[auth]`: users and tokens of all protocols.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct AuthSection {
    /// Gives clients without credentials full access on every listener.
    pub(crate) allow_anonymous: bool,
    /// Refuses clients without credentials even if this section has none, because users are stored.
    pub(crate) require_login: bool,
    /// The topics that web pages may read without credentials, each as `NAME[@VHOST]`.
    pub(crate) anonymous_read: Vec<String>,
    /// Adds `framegateuser` to the messages of every login, and not only to those of JWT users.
    pub(crate) identify_publishers: bool,
    /// The rules that follow each user's own `topic_rules`.
    pub(crate) topic_rules: Vec<String>,
    /// Lets a client certificate that names no user log in, with `topic_rules` as its permissions.
    pub(crate) any_certificate: bool,
    pub(crate) users: Vec<UserSection>,
    pub(crate) tokens: Vec<TokenSection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jwt: Option<JwtSection>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<LoginServiceSection>,
}

/// `[auth.http]`: the service that decides the logins which the server does not know.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct LoginServiceSection {
    pub(crate) url: String,
    /// The scopes that every accepted login has.
    pub(crate) default_scopes: OneOrMany,
    pub(crate) allow_administrator: bool,
    /// The bearer token by which the service recognizes this server.
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) token: SecretText,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<PathBuf>,
    /// Replaces the system's certificate authorities.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) authority_file: Option<PathBuf>,
    /// Allows sending credentials without TLS beyond loopback.
    pub(crate) plain_http: bool,
    pub(crate) timeout_ms: u64,
    /// The most concurrent requests.
    pub(crate) requests_max: u32,
    /// How long an acceptance is reused.
    pub(crate) cache_ms: u64,
    pub(crate) browser_limits: BrowserLimitsSection,
    pub(crate) service_limits: ServiceLimitsSection,
}

impl Default for LoginServiceSection {
    fn default() -> Self {
        Self {
            url: String::new(),
            default_scopes: OneOrMany::default(),
            allow_administrator: false,
            token: SecretText::default(),
            token_file: None,
            authority_file: None,
            plain_http: false,
            timeout_ms: 5000,
            requests_max: 64,
            cache_ms: 30_000,
            browser_limits: BrowserLimitsSection::default(),
            service_limits: ServiceLimitsSection::default(),
        }
    }
}

/// `[auth.jwt]`: the JSON Web Tokens that are accepted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct JwtSection {
    pub(crate) issuer: OneOrMany,
    pub(crate) audience: OneOrMany,
    /// The claims of which one must name the audience.
    pub(crate) audience_claim: OneOrMany,
    /// The first of these claims that a token has identifies the user.
    pub(crate) user_claim: OneOrMany,
    /// The first of these claims that a token has is the name that other users see.
    pub(crate) name_claim: OneOrMany,
    /// The first of these claims that a token has is the object that other users see in presence.
    pub(crate) info_claim: OneOrMany,
    /// The issuer's key set or discovery document. Without this and `keys`, it is derived from `issuer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jwks_url: Option<String>,
    /// Replaces the system's certificate authorities for `jwks_url`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jwks_authority_file: Option<PathBuf>,
    /// The HTTP proxy through which the keys are fetched. Its URL may contain a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) jwks_proxy: Option<SecretText>,
    /// Allows fetching the keys without TLS beyond loopback.
    pub(crate) jwks_plain_http: bool,
    pub(crate) jwks_refresh_ms: u64,
    /// How far the claim `nbf` may be in the future.
    pub(crate) leeway_ms: u64,
    pub(crate) scope_claim: OneOrMany,
    /// Scopes without this prefix are ignored.
    pub(crate) scope_prefix: String,
    /// The scopes that stand for a role, a group or any other entry of the scope claims.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) scope_aliases: BTreeMap<String, OneOrMany>,
    /// The scopes that every token has.
    pub(crate) default_scopes: OneOrMany,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rabbitmq_scopes: Option<bool>,
    pub(crate) keys: Vec<JwtKeySection>,
    pub(crate) browser_limits: BrowserLimitsSection,
    pub(crate) service_limits: ServiceLimitsSection,
}

impl JwtSection {
    /// Without a prefix, a scope such as `read:*/*` may be meant for another service.
    pub(crate) fn accepts_rabbitmq_scopes(&self) -> bool {
        self.rabbitmq_scopes.unwrap_or(!self.scope_prefix.is_empty())
    }
}

impl Default for JwtSection {
    fn default() -> Self {
        Self {
            issuer: "".into(),
            audience: "".into(),
            audience_claim: "aud".into(),
            user_claim: "sub".into(),
            name_claim: "name".into(),
            info_claim: "info".into(),
            jwks_url: None,
            jwks_authority_file: None,
            jwks_proxy: None,
            jwks_plain_http: false,
            jwks_refresh_ms: 300_000,
            leeway_ms: 5000,
            scope_claim: "scope".into(),
            scope_prefix: String::new(),
            scope_aliases: BTreeMap::new(),
            default_scopes: OneOrMany::default(),
            rabbitmq_scopes: None,
            keys: Vec::new(),
            browser_limits: BrowserLimitsSection::default(),
            service_limits: ServiceLimitsSection::default(),
        }
    }
}

/// `[auth.jwt.browser_limits]`: the limits per user for tokens that have only browser scopes. Zero is unlimited.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct BrowserLimitsSection {
    pub(crate) connections_max: u32,
    pub(crate) publishes_per_second: u32,
    pub(crate) new_topics_per_hour: u32,
}

impl Default for BrowserLimitsSection {
    fn default() -> Self {
        Self { connections_max: 100, publishes_per_second: 100, new_topics_per_hour: 1000 }
    }
}

/// `[auth.jwt.service_limits]`: the limits per user for all other tokens. Zero is unlimited.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ServiceLimitsSection {
    pub(crate) connections_max: u32,
    pub(crate) publishes_per_second: u32,
    pub(crate) new_topics_per_hour: u32,
    pub(crate) webhooks_max: u32,
}

/// `[[auth.jwt.keys]]`: a public key, or the shared secret of an HMAC algorithm.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct JwtKeySection {
    pub(crate) algorithm: String,
    /// If set, the key is not tried for tokens with another `kid`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) public_key_file: Option<PathBuf>,
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) secret: SecretText,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret_file: Option<PathBuf>,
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
    /// A hash of the password, in place of the password itself.
    #[serde(skip_serializing_if = "SecretText::is_empty")]
    pub(crate) password_hash: SecretText,
    pub(crate) tags: Vec<String>,
    /// What the login may do, in place of the two kinds of permissions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) scopes: Vec<String>,
    pub(crate) permissions: Vec<PermissionSection>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) topic_permissions: Vec<TopicPermissionSection>,
    /// Allows and denies topics, in place of the two kinds of permissions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic_rules: Option<Vec<String>>,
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
    /// What the login may do, in place of the two kinds of permissions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) scopes: Vec<String>,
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
