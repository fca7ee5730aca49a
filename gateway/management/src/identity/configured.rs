//! The users, tokens and vhosts of the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use framegate_broker::{Name, Principal};

use super::account::{TokenAccount, UserAccount};
use super::change::Password;
use super::model::{Permission, Source, Token, TopicPermission, User};
use super::password::{PasswordHash, digest};
use super::topic_rules::TopicRule;

type CertificateRights = Arc<dyn Fn(Name) -> Option<Principal> + Send + Sync>;

/// The read-only part of a directory.
#[derive(Default)]
pub struct Configured {
    /// Whether clients without credentials are served even if there are users.
    pub allows_anonymous: bool,
    /// Whether clients must log in even if no user is stored. Adding a user or token sets this.
    pub requires_login: bool,
    /// Whether another authenticator decides every login, so that stored users would have no effect.
    pub has_own_authenticator: bool,
    /// The rights of clients without credentials, on the routes that admit anonymous readers.
    pub anonymous_reader: Option<Principal>,
    pub(super) certificate_rights: Option<CertificateRights>,
    /// The rules that follow those of a stored user.
    pub(super) shared_rules: Arc<[TopicRule]>,
    pub(super) vhosts: BTreeSet<String>,
    pub(super) users: BTreeMap<String, Arc<UserAccount>>,
    pub(super) tokens: Vec<Arc<TokenAccount>>,
}

impl Configured {
    /// Creates a configuration without users or tokens.
    #[must_use]
    pub fn new(vhosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { vhosts: vhosts.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Adds a user who logs in as `principal`. The permissions describe that principal in lists and exports.
    pub fn add_user(
        &mut self,
        principal: Principal,
        password: &Password,
        permissions: Vec<Permission>,
        topic_permissions: Vec<TopicPermission>,
    ) {
        let (password, plain) = match password {
            Password::Plain(plain) if !plain.is_empty() => {
                (Some(PasswordHash::sha256(plain)), Some(&**plain))
            }
            Password::Hash(hash) => (Some(hash.clone()), None),
            _ => (None, None),
        };
        let (name, tags, scopes) = describe(&principal);
        let user = User {
            name: name.clone(),
            source: Source::Config,
            tags,
            password,
            scopes,
            permissions,
            topic_permissions,
            topic_rules: principal.topic_rules().map(<[String]>::to_vec),
            ..User::default()
        };
        self.users.insert(name, Arc::new(UserAccount::configured(user, plain, principal)));
        self.requires_login = true;
    }

    /// Lets a client certificate without a user log in, as the principal that `rights` builds for its name.
    pub fn accept_any_certificate(
        &mut self,
        rights: impl Fn(Name) -> Option<Principal> + Send + Sync + 'static,
    ) {
        self.certificate_rights = Some(Arc::new(rights));
        self.requires_login = true;
    }

    /// Sets the topic rules that follow those of each stored user who has any.
    pub fn set_shared_topic_rules(&mut self, rules: Vec<TopicRule>) {
        self.shared_rules = rules.into();
    }

    /// Like [`add_user`](Self::add_user), for a token. Several tokens may share a name.
    pub fn add_token(
        &mut self,
        principal: Principal,
        secret: &str,
        permissions: Vec<Permission>,
        topic_permissions: Vec<TopicPermission>,
    ) {
        let (name, tags, scopes) = describe(&principal);
        let token = Token {
            name,
            source: Source::Config,
            tags,
            scopes,
            permissions,
            topic_permissions,
            ..Token::default()
        };
        self.tokens.push(Arc::new(TokenAccount::new(token, &digest(secret), Some(principal))));
        self.requires_login = true;
    }
}

/// Returns the name, the tags and the scopes.
fn describe(principal: &Principal) -> (String, Vec<String>, Vec<String>) {
    let tags = principal.tags().iter().map(Name::to_string).collect();
    (principal.name().to_string(), tags, principal.scopes().unwrap_or_default().to_vec())
}
