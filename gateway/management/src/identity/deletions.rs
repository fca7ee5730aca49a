//! Tells a deleted user or token from one that is missing because shard 0 was restored or created again.
//!
//! An account id is the time of its creation, with [`Principal::TOKEN_ACCOUNT`] for a token. The sessions and other
//! data of a missing account pass to the one that is added in its place. Those of a deleted account never do: shard 0
//! records the deletion, and each shard ends the sessions. Its webhooks and agents stay with the name, but do not run
//! for a later account until that enables them.

use std::collections::HashMap;
use std::sync::Arc;

use framegate_adaptor_api::util::now_ms;
use framegate_broker::{Broker, Principal};

use super::account::{CONFIGURED_TOKEN, CONFIGURED_USER};
use super::change::IdentityError;
use super::directory::Directory;
use super::limits::ACCOUNT_DELETIONS_MAX;
use super::login::ANONYMOUS;
use super::records::{AccountDeletion, Records, Settings, TokenRecord};
use super::{GUEST, JWT_USER_PREFIX};

const CONFIGURED: [u64; 2] = [CONFIGURED_USER, CONFIGURED_TOKEN];
/// Marks the id of a stored user in a session of the configured user who overrides it. Both own that session, so
/// it survives the removal of either definition.
const OVERRIDDEN: u64 = 1 << 55;

fn overridden_user(account: u64) -> Option<u64> {
    (account & OVERRIDDEN != 0).then_some(account & !OVERRIDDEN)
}

fn created_at_ms(account: u64) -> u64 {
    account & !Principal::TOKEN_ACCOUNT
}

fn is_same_kind(account: u64, other: u64) -> bool {
    (account ^ other) < Principal::TOKEN_ACCOUNT
}

fn covers(deleted: u64, account: u64) -> bool {
    is_same_kind(deleted, account) && account <= deleted
}

impl TokenRecord {
    pub(super) fn account(&self) -> u64 {
        self.token.created_at_ms.unwrap_or(0) | Principal::TOKEN_ACCOUNT
    }
}

impl Settings {
    pub(super) fn record_deletion(&mut self, name: &str, account: u64, now_ms: u64) {
        let deletions = &mut self.deleted_accounts;
        let time_ms = now_ms.max(created_at_ms(account)).max(deletions.last().map_or(0, |last| last.time_ms));
        deletions.retain(|deletion| deletion.name != name || !covers(account, deletion.account));
        if deletions.len() >= ACCOUNT_DELETIONS_MAX {
            deletions.remove(0);
        }
        deletions.push(AccountDeletion { name: name.to_owned(), account, time_ms, frees_name: false });
    }

    /// Records what [`Directory::reuses_name`] needs, for a change of the directory `before`.
    pub(super) fn guard_names(&mut self, before: &Directory, now_ms: u64) {
        self.names_guarded_since_ms.get_or_insert(now_ms);
        for deletion in &mut self.deleted_accounts {
            if deletion.time_ms >= now_ms && !before.records.settings.deleted_accounts.contains(deletion) {
                let configured = CONFIGURED.into_iter().find(|id| is_same_kind(*id, deletion.account));
                deletion.frees_name = !configured.is_some_and(|id| before.has_account(&deletion.name, id));
            }
        }
    }

    /// Returns the creation time for a new account, which no earlier deletion of its name covers.
    pub(super) fn creation_time_ms(&self, name: &str, now_ms: u64) -> u64 {
        let deletions = self.deleted_accounts.iter().filter(|deletion| deletion.name == name);
        deletions.map(|deletion| created_at_ms(deletion.account) + 1).fold(now_ms, u64::max)
    }

    /// Returns the time of the last deletion of this name before the creation of `account`, or zero.
    pub(super) fn predecessor_deleted_ms(&self, name: &str, account: u64) -> u64 {
        let deletions = self.deleted_accounts.iter().filter(|deletion| {
            deletion.name == name
                && (is_same_kind(deletion.account, account) || deletion.time_ms <= created_at_ms(account))
        });
        deletions.map(|deletion| deletion.time_ms).max().unwrap_or(0)
    }

    /// Returns whether an account was deleted, or is old enough for its deletion to have left the list.
    fn may_have_deleted(&self, name: &str, account: u64) -> bool {
        let deletions = &self.deleted_accounts;
        deletions.iter().any(|deletion| deletion.name == name && covers(deletion.account, account))
            || (deletions.len() >= ACCOUNT_DELETIONS_MAX && created_at_ms(account) <= deletions[0].time_ms)
    }
}

impl Directory {
    pub(super) fn has_account(&self, name: &str, account: u64) -> bool {
        self.user(name).is_some_and(|user| user.created_at_ms == account)
            || self.tokens_named(name).iter().any(|token| token.id() == account)
    }

    /// Returns the id that the sessions of a login record.
    pub(super) fn session_account(&self, name: &str, account: u64) -> u64 {
        match self.records.users.get(name) {
            Some(stored) if account == CONFIGURED_USER => stored.created_at_ms | OVERRIDDEN,
            _ => account,
        }
    }

    /// Returns whether an account exists, or is a stored one that is missing without having been deleted.
    pub(super) fn reserves_account(&self, name: &str, account: u64) -> bool {
        if let Some(stored) = overridden_user(account) {
            return self.has_account(name, CONFIGURED_USER) || self.has_account(name, stored);
        }
        self.has_account(name, account)
            || (!CONFIGURED.contains(&account) && !self.records.settings.may_have_deleted(name, account))
    }

    /// Returns whether a session of this account has no owner who could log in to resume it.
    #[must_use]
    pub fn is_ownerless(&self, name: &str, account: u64) -> bool {
        // The directory does not know the users of JWTs, or those of an embedding program.
        if name.starts_with(JWT_USER_PREFIX) || self.configured.has_own_authenticator {
            return false;
        }
        // A certificate can log in without being listed.
        if account == CONFIGURED_USER && self.configured.certificate_rights.is_some() {
            return false;
        }
        if account == 0 && [ANONYMOUS, GUEST].contains(&name) {
            return !self.has_account(name, account);
        }
        !self.reserves_account(name, account)
            || self.tokens_named(name).iter().any(|token| token.id() == account && token.is_expired(now_ms()))
    }

    /// Returns whether the account `current` has only the name of the deleted `account`, which created an object.
    pub(super) fn reuses_name(&self, name: &str, current: u64, account: Option<u64>) -> bool {
        let settings = &self.records.settings;
        if account == Some(current) {
            return false;
        }
        // A configured account has no creation time, and may be the new definition of a stored one.
        if CONFIGURED.contains(&current) {
            let deletions = settings.deleted_accounts.iter().filter(|deletion| deletion.frees_name);
            return deletions
                .filter(|deletion| deletion.name == name)
                .any(|deletion| account.is_none_or(|account| covers(deletion.account, account)));
        }
        settings.names_guarded_since_ms.is_some_and(|since_ms| created_at_ms(current) >= since_ms)
            && !account.is_some_and(|account| self.replaces_account(name, current, account))
    }

    /// Returns whether the account `current` replaces the missing `account`. An older one that a backup has
    /// brought back does not. A stored one never replaces a configured one, whose removal nothing records.
    pub(super) fn replaces_account(&self, name: &str, current: u64, account: u64) -> bool {
        if let Some(stored) = overridden_user(account) {
            return current == CONFIGURED_USER || current == stored;
        }
        is_same_kind(current, account)
            && (current > account || CONFIGURED.contains(&current))
            && !CONFIGURED.contains(&account)
            && !self.has_account(name, account)
            && !self.records.settings.may_have_deleted(name, account)
    }
}

/// Ends the sessions of the accounts that were deleted since the entries `applied`.
pub(super) async fn apply_deletions(
    broker: &Broker,
    applied: &Records,
    directory: &Directory,
) -> Result<(), IdentityError> {
    let current = &directory.records;
    // Each name has the ids of its deleted accounts.
    let mut deleted = HashMap::<Arc<str>, Vec<u64>>::new();
    let mut add = |name: &str, account: u64| deleted.entry(name.into()).or_default().push(account);
    for deletion in &current.settings.deleted_accounts {
        if !applied.settings.deleted_accounts.contains(deletion) {
            add(&deletion.name, deletion.account);
        }
    }
    // One batch may have more deletions than the list holds. A running node never sees shard 0 go back, so an
    // account that disappears was deleted.
    for (name, old, new) in current.users.changes_since(&applied.users) {
        if let Some(old) = old.filter(|old| new.is_none_or(|new| new.created_at_ms != old.created_at_ms)) {
            add(name, old.created_at_ms);
        }
    }
    for (name, old, new) in current.tokens.changes_since(&applied.tokens) {
        if let Some(old) = old.filter(|old| new.is_none_or(|new| new.account() != old.account())) {
            add(name, old.account());
        }
    }
    if deleted.is_empty() {
        return Ok(());
    }
    // A deletion covers the id of a configured account with the same name too, which keeps its sessions.
    let mut kept = Vec::new();
    for name in deleted.keys() {
        let configured = CONFIGURED.into_iter();
        kept.extend(
            configured.filter(|id| directory.has_account(name, *id)).map(|id| (Arc::clone(name), id)),
        );
    }
    let is_deleted = move |name: &str, account: u64| {
        let (stored, configured) =
            overridden_user(account).map_or((account, account), |stored| (stored, CONFIGURED_USER));
        deleted.get(name).is_some_and(|ids| ids.iter().any(|id| covers(*id, stored)))
            && !kept.iter().any(|(known, id)| **known == *name && *id == configured)
    };
    Ok(broker.admin().disown_sessions(Box::new(is_deleted)).await?)
}
