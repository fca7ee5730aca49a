//! An immutable view of all users, tokens and vhosts.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use framegate_broker::sort::SharedSort as _;

use super::account::{TokenAccount, UserAccount};
use super::configured::Configured;
use super::model::{Source, Token, User, Vhost};
use super::password::PasswordHash;
use super::records::Records;

/// The configured and the stored entries at one moment. A configured user hides a stored one of its name.
pub struct Directory {
    pub(super) configured: Arc<Configured>,
    pub(super) records: Records,
    users: BTreeMap<String, Arc<UserAccount>>,
    /// Sorted by name.
    tokens: Vec<Arc<TokenAccount>>,
    tokens_by_digest: HashMap<Arc<str>, Arc<TokenAccount>>,
    vhosts: BTreeMap<String, Vhost>,
    /// Whether any user's password takes an Argon2 hash to verify.
    pub(super) has_slow_hashes: bool,
}

impl Directory {
    /// Takes over the unchanged accounts of `previous`, with their compiled patterns and verified passwords.
    pub(super) fn new(configured: Arc<Configured>, records: Records, previous: Option<&Self>) -> Self {
        let stored_users = records.users.iter().map(|(name, user)| {
            let known =
                previous.and_then(|previous| previous.account(name)).filter(|known| known.user == *user);
            (name.clone(), known.cloned().unwrap_or_else(|| Arc::new(UserAccount::stored(Arc::clone(user)))))
        });
        let mut users: BTreeMap<_, _> = stored_users.collect();
        users.extend(configured.users.clone());

        let stored_tokens = records.tokens.values().map(|record| {
            let known = previous.and_then(|previous| previous.token_with_digest(&record.digest));
            let known = known.filter(|known| known.token == record.token).cloned();
            known.unwrap_or_else(|| Arc::new(TokenAccount::new(record.token.clone(), &record.digest, None)))
        });
        let mut tokens: Vec<_> = stored_tokens.chain(configured.tokens.iter().cloned()).collect();
        let tokens_by_digest = tokens.iter().map(|t| (Arc::clone(&t.digest), Arc::clone(t))).collect();
        tokens.shared_sort_by(|a, b| a.token.name.cmp(&b.token.name));

        let created = records.vhosts.iter().filter(|(_, record)| record.created_in.is_some());
        let mut vhosts: BTreeMap<_, _> = created.map(|(name, r)| (name.clone(), r.vhost.clone())).collect();
        for name in &configured.vhosts {
            let metadata = records.vhosts.get(name).map(|record| record.vhost.clone()).unwrap_or_default();
            vhosts.insert(name.clone(), Vhost { name: name.clone(), source: Source::Config, ..metadata });
        }
        let has_slow_hashes =
            users.values().any(|a| a.user.password.as_ref().is_some_and(PasswordHash::is_slow));
        Self { configured, records, users, tokens, tokens_by_digest, vhosts, has_slow_hashes }
    }

    /// Returns the number of writes that led to the stored entries.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.records.settings.revision
    }

    /// Returns whether the server has credentials, or ever had stored ones.
    #[must_use]
    pub fn has_credentials(&self) -> bool {
        self.configured.requires_login || self.records.settings.requires_login
    }

    /// Returns whether clients without credentials are served.
    #[must_use]
    pub fn allows_anonymous(&self) -> bool {
        self.configured.allows_anonymous || !self.has_credentials()
    }

    /// Iterates over the users by name.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values().map(|account| &*account.user)
    }

    /// Finds a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.account(name).map(|account| &*account.user)
    }

    /// Iterates over the tokens by name, including expired ones.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        self.tokens.iter().map(|account| &account.token)
    }

    /// Finds the first token of a name.
    #[must_use]
    pub fn token(&self, name: &str) -> Option<&Token> {
        self.tokens_named(name).first().map(|account| &account.token)
    }

    /// Iterates over the vhosts by name.
    pub fn vhosts(&self) -> impl Iterator<Item = &Vhost> {
        self.vhosts.values()
    }

    /// Finds a vhost.
    #[must_use]
    pub fn vhost(&self, name: &str) -> Option<&Vhost> {
        self.vhosts.get(name)
    }

    /// Returns the name of the cluster, if one was set.
    #[must_use]
    pub fn cluster_name(&self) -> Option<&str> {
        self.records.settings.cluster_name.as_deref()
    }

    /// Iterates over the names of the stored users that a configured user hides.
    pub fn hidden_users(&self) -> impl Iterator<Item = &str> {
        self.configured.users.keys().filter(|name| self.records.users.contains_key(*name)).map(String::as_str)
    }

    pub(super) fn account(&self, name: &str) -> Option<&Arc<UserAccount>> {
        self.users.get(name)
    }

    pub(super) fn token_with_digest(&self, digest: &str) -> Option<&Arc<TokenAccount>> {
        self.tokens_by_digest.get(digest)
    }

    pub(super) fn tokens_named(&self, name: &str) -> &[Arc<TokenAccount>] {
        let rest = &self.tokens[self.tokens.partition_point(|account| account.token.name.as_str() < name)..];
        &rest[..rest.partition_point(|account| account.token.name == name)]
    }
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Directory").field("revision", &self.revision()).finish_non_exhaustive()
    }
}
