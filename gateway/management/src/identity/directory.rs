//! An immutable view of all users, tokens and vhosts.

use serde_json::json;
use std::fmt;
use std::sync::Arc;

use super::account::{TokenAccount, UserAccount};
use super::change::IdentityError;
use super::configured::Configured;
use super::model::{Source, Token, User, Vhost};
use super::password::with_digest;
use super::records::{Records, Table};
use super::totals::Totals;
use crate::etag::etag;

/// The configured and the stored entries at one moment. A configured user hides a stored one of its name.
pub struct Directory {
    pub(super) configured: Arc<Configured>,
    pub(super) records: Records,
    pub(super) totals: Totals,
    users: Table<UserAccount>,
    /// Several configured tokens may share a name, and a stored one precedes them.
    tokens: Table<Vec<Arc<TokenAccount>>>,
    tokens_by_digest: Table<TokenAccount>,
    vhosts: Table<Vhost>,
}

impl Directory {
    /// Returns the entity tag of a user, which covers its password and all of its access.
    #[must_use]
    pub fn user_etag(&self, name: &str) -> Option<String> {
        self.user(name).map(|user| etag(&json!(user)))
    }

    /// Returns the entity tag of a token, which covers its secret.
    #[must_use]
    pub fn token_etag(&self, name: &str) -> Option<String> {
        let digest = self.records.tokens.get(name).map(|record| &record.digest);
        self.token(name).map(|token| etag(&json!([token, digest])))
    }

    /// Returns the entity tag of a vhost, which distinguishes it from earlier ones of its name.
    #[must_use]
    pub fn vhost_etag(&self, name: &str) -> Option<String> {
        let created_at_ms = self.records.vhosts.get(name).map(|record| record.created_at_ms);
        self.vhost(name).map(|vhost| etag(&json!([vhost, created_at_ms])))
    }

    /// Creates a directory without stored entries.
    pub(super) fn new(configured: Arc<Configured>) -> Self {
        let users = configured.users.iter().map(|(name, account)| (Arc::from(&**name), Arc::clone(account)));
        let mut directory = Self {
            totals: Totals::of_configured(&configured),
            users: users.collect(),
            tokens: Table::default(),
            tokens_by_digest: Table::default(),
            vhosts: Table::default(),
            records: Records::default(),
            configured: Arc::clone(&configured),
        };
        for account in &configured.tokens {
            let named = directory.tokens.entry(Arc::from(&*account.token.name), Arc::default);
            Arc::make_mut(named).push(Arc::clone(account));
            directory.tokens_by_digest.insert(Arc::clone(&account.digest), Arc::clone(account));
        }
        configured.vhosts.iter().for_each(|name| directory.index_vhost(name));
        directory
    }

    /// Returns this directory with other stored entries, in time proportional to the changes.
    ///
    /// Takes over the unchanged accounts of `known`, with their compiled patterns and verified passwords.
    pub(super) fn with_records(&self, records: &Records, known: &Self) -> Self {
        let mut next = Self {
            configured: Arc::clone(&self.configured),
            records: records.clone(),
            totals: self.totals.updated(&self.configured, &self.records, records),
            users: self.users.clone(),
            tokens: self.tokens.clone(),
            tokens_by_digest: self.tokens_by_digest.clone(),
            vhosts: self.vhosts.clone(),
        };
        for (name, _, user) in records.users.changes_since(&self.records.users) {
            match user {
                _ if self.configured.users.contains_key(&**name) => {}
                Some(user) => {
                    let rules = &self.configured.shared_rules;
                    let account = known.account(name).filter(|known| known.is_current(user, rules)).cloned();
                    let create = || Arc::new(UserAccount::stored(Arc::clone(user), Arc::clone(rules)));
                    let account = account.unwrap_or_else(create);
                    next.users.insert(Arc::clone(name), account);
                }
                None => _ = next.users.remove(name),
            }
        }
        for (name, old, new) in records.tokens.changes_since(&self.records.tokens) {
            if let Some(old) = old {
                next.remove_stored_token(name, &old.digest);
            }
            let Some(new) = new else { continue };
            let account = known.token_with_digest(&new.digest).filter(|known| known.token == new.token);
            let create = || Arc::new(TokenAccount::new(new.token.clone(), &new.digest, None));
            let account = account.cloned().unwrap_or_else(create);
            // A configured token with the same secret keeps its place.
            next.tokens_by_digest.entry(Arc::clone(&account.digest), || Arc::clone(&account));
            Arc::make_mut(next.tokens.entry(Arc::clone(name), Arc::default)).insert(0, account);
        }
        for (name, ..) in records.vhosts.changes_since(&self.records.vhosts) {
            next.index_vhost(name);
        }
        next
    }

    fn remove_stored_token(&mut self, name: &str, digest: &str) {
        let Some(named) = self.tokens.get_mut(name).map(Arc::make_mut) else { return };
        let stored = named.remove(0);
        if named.is_empty() {
            self.tokens.remove(name);
        }
        if self.token_with_digest(digest).is_some_and(|account| Arc::ptr_eq(account, &stored)) {
            self.tokens_by_digest.remove(digest);
        }
    }

    /// Updates a vhost from the configuration and its record.
    fn index_vhost(&mut self, name: &str) {
        let record = self.records.vhosts.get(name);
        let vhost = if self.configured.vhosts.contains(name) {
            let metadata = record.map(|record| record.vhost.clone()).unwrap_or_default();
            Some(Vhost { name: name.to_owned(), source: Source::Config, ..metadata })
        } else {
            record.filter(|record| record.created_in.is_some()).map(|record| record.vhost.clone())
        };
        match vhost {
            Some(vhost) => self.vhosts.insert(name.into(), Arc::new(vhost)),
            None => self.vhosts.remove(name),
        };
    }

    /// Returns whether any user's password takes an Argon2 hash to verify.
    pub(super) fn has_slow_hashes(&self) -> bool {
        self.totals.slow_hashes > 0
    }

    /// Returns the number of writes that led to the stored entries.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.records.settings.revision
    }

    /// Returns the stored keys and values, including password hashes, for another node of the cluster.
    pub fn stored_entries(&self) -> Result<Vec<(String, String)>, IdentityError> {
        self.records.entries()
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
        by_name(&self.users).map(|account| &*account.user)
    }

    /// Finds a user.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<&User> {
        self.account(name).map(|account| &*account.user)
    }

    /// Returns the topic rules that apply to a user: its own, followed by the shared ones.
    pub(crate) fn topic_rules(&self, user: &User) -> Vec<String> {
        let mut rules = user.topic_rules.clone().unwrap_or_default();
        if user.source == Source::Stored && user.topic_rules.is_some() {
            rules.extend(self.configured.shared_rules.iter().map(|rule| rule.text().to_owned()));
        }
        rules
    }

    /// Returns whether a token has this secret, even if it has expired.
    #[must_use]
    pub fn has_token_secret(&self, secret: &str) -> bool {
        with_digest(secret, |digest| self.token_with_digest(digest).is_some())
    }

    /// Iterates over the tokens by name, including expired ones.
    pub fn tokens(&self) -> impl Iterator<Item = &Token> {
        by_name(&self.tokens).flatten().map(|account| &account.token)
    }

    /// Iterates over the stored tokens by name, each with the SHA-256 digest of its secret in base64.
    pub fn stored_tokens(&self) -> impl Iterator<Item = (&Token, &str)> {
        by_name(&self.records.tokens).map(|record| (&record.token, record.digest.as_str()))
    }

    /// Finds the first token of a name.
    #[must_use]
    pub fn token(&self, name: &str) -> Option<&Token> {
        self.tokens_named(name).first().map(|account| &account.token)
    }

    /// Iterates over the vhosts by name.
    pub fn vhosts(&self) -> impl Iterator<Item = &Vhost> {
        by_name(&self.vhosts)
    }

    /// Finds a vhost.
    #[must_use]
    pub fn vhost(&self, name: &str) -> Option<&Vhost> {
        self.vhosts.get(name).map(|vhost| &**vhost)
    }

    /// Returns the vhosts of `earlier` that have since been deleted and created again.
    #[must_use]
    pub fn recreated_vhosts(&self, earlier: &Self) -> Vec<String> {
        let created_in = |directory: &Self, name: &str| directory.records.vhosts.get(name)?.created_in;
        let mut names = Vec::new();
        for (name, ..) in self.records.vhosts.changes_since(&earlier.records.vhosts) {
            if created_in(earlier, name).zip(created_in(self, name)).is_some_and(|(old, new)| old != new) {
                names.push(name.to_string());
            }
        }
        names
    }

    /// Returns the name of the cluster, if one was set.
    #[must_use]
    pub fn cluster_name(&self) -> Option<&str> {
        self.records.settings.cluster_name.as_deref()
    }

    /// Iterates over the names of the stored users that a configured user hides.
    pub fn hidden_users(&self) -> impl Iterator<Item = &str> {
        self.configured.users.keys().map(String::as_str).filter(|name| self.records.users.contains_key(*name))
    }

    pub(super) fn account(&self, name: &str) -> Option<&Arc<UserAccount>> {
        self.users.get(name)
    }

    pub(super) fn token_with_digest(&self, digest: &str) -> Option<&Arc<TokenAccount>> {
        self.tokens_by_digest.get(digest)
    }

    pub(super) fn tokens_named(&self, name: &str) -> &[Arc<TokenAccount>] {
        self.tokens.get(name).map_or(&[], |named| named.as_slice())
    }
}

fn by_name<T>(table: &Table<T>) -> impl Iterator<Item = &T> {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries.into_iter().map(|(_, value)| &**value)
}

impl fmt::Debug for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Directory").field("revision", &self.revision()).finish_non_exhaustive()
    }
}
