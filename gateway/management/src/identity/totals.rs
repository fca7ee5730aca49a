//! Sums over all users and tokens, which a change updates without visiting the unchanged ones.

use super::ADMINISTRATOR;
use super::configured::Configured;
use super::model::{Token, User};
use super::password::PasswordHash;
use super::records::Records;
use super::scopes::account::has_tag;

#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    /// The scopes, permissions and topic permissions of the stored users and tokens.
    pub(super) permissions: usize,
    /// The administrators who can log in over HTTP with a password, or with a token that does not expire.
    pub(super) administrators: usize,
    /// The users whose password takes an Argon2 hash to verify.
    pub(super) slow_hashes: usize,
}

impl Totals {
    /// Returns the totals of a directory without stored entries.
    pub(super) fn of_configured(configured: &Configured) -> Self {
        let users = configured.users.values().map(|account| Self::of_user(&account.user));
        let tokens = configured.tokens.iter().map(|account| Self::of_token(&account.token));
        let all = users.chain(tokens).fold(Self::default(), |sum, new| sum.replace(None, Some(new)));
        Self { permissions: 0, ..all }
    }

    /// Returns the totals for `records`, given that `self` are those for `previous`.
    pub(super) fn updated(mut self, configured: &Configured, previous: &Records, records: &Records) -> Self {
        for (name, old, new) in records.users.changes_since(&previous.users) {
            let share = |user: &User| match Self::of_user(user) {
                // A hidden user cannot log in.
                Self { permissions, .. } if configured.users.contains_key(&**name) => {
                    Self { permissions, ..Self::default() }
                }
                share => share,
            };
            self = self.replace(old.map(|user| share(user)), new.map(|user| share(user)));
        }
        for (_, old, new) in records.tokens.changes_since(&previous.tokens) {
            let [old, new] = [old, new].map(|record| record.map(|record| Self::of_token(&record.token)));
            self = self.replace(old, new);
        }
        self
    }

    fn of_user(user: &User) -> Self {
        Self {
            permissions: user.scopes.len() + user.permissions.len() + user.topic_permissions.len(),
            administrators: usize::from(
                // HTTP's Basic authentication ends a name at its first colon.
                user.password.is_some()
                    && !user.name.contains(':')
                    && is_administrator(&user.name, &user.tags, &user.scopes),
            ),
            slow_hashes: usize::from(user.password.as_ref().is_some_and(PasswordHash::is_slow)),
        }
    }

    fn of_token(token: &Token) -> Self {
        Self {
            permissions: token.scopes.len() + token.permissions.len() + token.topic_permissions.len(),
            administrators: usize::from(
                token.expires_at_ms.is_none() && is_administrator(&token.name, &token.tags, &token.scopes),
            ),
            slow_hashes: 0,
        }
    }

    fn replace(self, old: Option<Self>, new: Option<Self>) -> Self {
        let old = old.unwrap_or_default();
        let new = new.unwrap_or_default();
        Self {
            permissions: self.permissions + new.permissions - old.permissions,
            administrators: self.administrators + new.administrators - old.administrators,
            slow_hashes: self.slow_hashes + new.slow_hashes - old.slow_hashes,
        }
    }
}

fn is_administrator(name: &str, tags: &[String], scopes: &[String]) -> bool {
    tags.iter().any(|tag| tag == ADMINISTRATOR) || has_tag(name, scopes, ADMINISTRATOR)
}
