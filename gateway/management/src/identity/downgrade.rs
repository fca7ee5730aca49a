//! Keeps the account ids of users and tokens through a time in which release 0.1.1 owns shard 0.
//!
//! That release drops the id of a user that it changes, and records no deletions. It does not touch the copy that
//! this module keeps in a namespace of its own, which is written in the same block as the entries.
//!
//! A user that 0.1.1 has written is the earlier one if its password hash is unchanged, because a new hash has a new
//! salt. Otherwise a new password cannot be told from a new user, so the earlier one's data is kept but withheld.

use std::sync::Arc;

use framegate_broker::{Broker, KvEntry, KvStore, WriteBatch};
use serde::{Deserialize, Serialize};

use super::account::{CONFIGURED_USER, password_id};
use super::change::IdentityError;
use super::model::User;
use super::records::{AccountDeletion, Records, TokenRecord, parse, put, system_vhost};

/// Has the keys `user/NAME`, `token/NAME` and [`DELETIONS_KEY`]. The name ends with the format's version.
const NAMESPACE: &str = "identity.accounts.1";
const DELETIONS_KEY: &str = "deletions";

/// The copy of a user or token.
#[derive(PartialEq, Serialize, Deserialize)]
struct Account {
    id: u64,
    /// Empty for a token, whose id release 0.1.1 keeps.
    password_id: String,
    may_be_namesake: bool,
}

impl Account {
    fn of_user(user: &User) -> Self {
        Self { id: user.created_at_ms, password_id: password_id(user), may_be_namesake: user.may_be_namesake }
    }

    fn of_token(token: &TokenRecord) -> Self {
        Self { id: token.account(), password_id: String::new(), may_be_namesake: false }
    }
}

fn store(broker: &Broker) -> KvStore {
    broker.kv_store(&system_vhost(), NAMESPACE)
}

fn write(
    batch: &mut WriteBatch,
    key: &str,
    old: Option<&Account>,
    new: Option<&Account>,
) -> Result<(), IdentityError> {
    match new {
        _ if old == new => {}
        Some(new) => put(batch, key, new)?,
        None => batch.delete(key),
    }
    Ok(())
}

/// Returns the writes that update the copy from `previous` to `records`.
pub(super) fn copy_changes(
    broker: &Broker,
    previous: &Records,
    records: &Records,
) -> Result<WriteBatch, IdentityError> {
    let mut batch = store(broker).batch();
    for (name, old, new) in records.users.changes_since(&previous.users) {
        let [old, new] = [old, new].map(|user| user.map(|user| Account::of_user(user)));
        write(&mut batch, &format!("user/{name}"), old.as_ref(), new.as_ref())?;
    }
    for (name, old, new) in records.tokens.changes_since(&previous.tokens) {
        let [old, new] = [old, new].map(|token| token.map(|token| Account::of_token(token)));
        write(&mut batch, &format!("token/{name}"), old.as_ref(), new.as_ref())?;
    }
    if records.settings.deleted_accounts != previous.settings.deleted_accounts {
        put(&mut batch, DELETIONS_KEY, &records.settings.deleted_accounts)?;
    }
    Ok(batch)
}

/// Returns `stored` with the ids and deletions that it lacks, and the writes that bring the copy up to date.
/// New ids do not depend on `now_ms`, so they are the same after a crash that loses the result.
pub(super) async fn recover(
    broker: &Broker,
    stored: &Records,
    now_ms: u64,
) -> Result<(Records, WriteBatch), IdentityError> {
    let (store, mut entries) = (store(broker), Vec::<KvEntry>::new());
    store.for_each("", |entry| entries.push(entry)).await?;
    // The entries are in the order of their keys.
    let find =
        |key: &str| entries.binary_search_by(|entry| (*entry.key).cmp(key)).ok().map(|at| &entries[at]);
    let copy_of = |key: &str| find(key).map(parse::<Account>).transpose();
    let deletions: Vec<AccountDeletion> = find(DELETIONS_KEY).map_or(Ok(Vec::new()), parse)?;
    let (mut records, mut batch) = (stored.clone(), store.batch());
    if records.settings.deleted_accounts.is_empty() {
        records.settings.deleted_accounts.clone_from(&deletions);
    }
    for (name, user) in stored.users.iter() {
        let key = format!("user/{name}");
        let (copy, mut account) = (copy_of(&key)?, Account::of_user(user));
        if account.id == 0 {
            let new_id = |after: u64| records.settings.creation_time_ms(name, after.max(CONFIGURED_USER) + 1);
            (account.id, account.may_be_namesake) = match &copy {
                Some(copy) if copy.password_id == account.password_id => (copy.id, copy.may_be_namesake),
                Some(copy) => (new_id(copy.id), true),
                None if records.settings.has_deleted_user(name) => (new_id(0), false),
                None => (0, false),
            };
            if account.may_be_namesake {
                tracing::warn!(
                    user = &**name,
                    "release 0.1.1 has replaced this user or its password; it cannot use its earlier sessions and tasks"
                );
            }
            let (created_at_ms, may_be_namesake) = (account.id, account.may_be_namesake);
            let user = User { created_at_ms, may_be_namesake, ..User::clone(user) };
            records.users.insert(Arc::clone(name), Arc::new(user));
        }
        write(&mut batch, &key, copy.as_ref(), Some(&account))?;
    }
    for (name, token) in stored.tokens.iter() {
        let key = format!("token/{name}");
        let (copy, account) = (copy_of(&key)?, Account::of_token(token));
        if let Some(copy) = copy.as_ref().filter(|copy| copy.id < account.id) {
            records.settings.record_deletion(name, copy.id, now_ms);
        }
        write(&mut batch, &key, copy.as_ref(), Some(&account))?;
    }
    for entry in &entries {
        let name = match entry.key.split_once('/') {
            Some(("user", name)) if stored.users.get(name).is_none() => name,
            Some(("token", name)) if stored.tokens.get(name).is_none() => name,
            _ => continue,
        };
        records.settings.record_deletion(name, parse::<Account>(entry)?.id, now_ms);
        batch.delete(&entry.key);
    }
    if records.settings.deleted_accounts != deletions {
        put(&mut batch, DELETIONS_KEY, &records.settings.deleted_accounts)?;
    }
    if records != *stored {
        records.settings.revision += 1;
    }
    Ok((records, batch))
}

/// Keeps the ids that an owner of release 0.1.1 has dropped since this node saw `previous`.
pub(super) fn keep_ids(records: &mut Records, previous: &Records) {
    for (name, old, new) in records.users.clone().changes_since(&previous.users) {
        if let Some((old, new)) = old.zip(new)
            && new.created_at_ms == 0
            && new.password == old.password
        {
            let User { created_at_ms, may_be_namesake, .. } = **old;
            let user = User { created_at_ms, may_be_namesake, ..User::clone(new) };
            records.users.insert(Arc::clone(name), Arc::new(user));
        }
    }
}
