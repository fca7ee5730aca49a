//! The stored part of a directory, and its layout in the key-value store: one JSON value per entry.

use std::sync::Arc;

use framegate_broker::shared_map::SharedMap;
use framegate_broker::{KvEntry, Name, WriteBatch};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::change::IdentityError;
use super::model::{Token, User, Vhost};
use super::revocations::Cutoffs;

pub(super) const NAMESPACE: &str = "identity";
/// The suffix is the version of the revocations' format.
pub(super) const REVOCATIONS_NAMESPACE: &str = "identity.revocations.1";
const FORMAT: u32 = 1;
const SETTINGS_KEY: &str = "settings";

/// Returns the vhost that holds the entries. No client can name it, so it is never deleted or moved.
pub(super) fn system_vhost() -> Name {
    Name::default()
}

/// Entries by name. A copy shares its unchanged entries, so that a change does not cost more in a large table.
pub(super) type Table<T> = SharedMap<Arc<str>, Arc<T>>;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Records {
    pub(super) settings: Settings,
    pub(super) users: Table<User>,
    pub(super) tokens: Table<TokenRecord>,
    pub(super) vhosts: Table<VhostRecord>,
    pub(super) revocations: Table<Cutoffs>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Settings {
    format: u32,
    /// Increases with every write.
    pub(super) revision: u64,
    /// Set with the first user or token and never cleared, so that deleting them opens nothing.
    pub(super) requires_login: bool,
    pub(super) cluster_name: Option<String>,
    /// The last deletion of each vhost name, oldest first. `None` in the data of release 0.1.1.
    pub(super) deleted_vhosts: Option<Vec<VhostDeletion>>,
    /// The last deletion of each user and token name, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) deleted_accounts: Vec<AccountDeletion>,
    /// The time of the first write by release 0.1.5 or later. An older account runs the webhooks that it has inherited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) names_guarded_since_ms: Option<u64>,
}

/// The only thing that makes a shard delete the data of a vhost.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct VhostDeletion {
    pub(super) name: String,
    pub(super) revision: u64,
    /// Later than the creation of the vhost, and earlier than the next creation of its name.
    pub(super) time_ms: u64,
}

/// The deletion of a user or token. It also covers the earlier accounts of that name and kind.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct AccountDeletion {
    pub(super) name: String,
    pub(super) account: u64,
    /// Not earlier than any deletion before it, nor than the creation of the account.
    pub(super) time_ms: u64,
    /// Whether the configuration had no account of this name and kind. Stored since 0.1.5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) frees_name: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            format: FORMAT,
            revision: 0,
            requires_login: false,
            cluster_name: None,
            deleted_vhosts: None,
            deleted_accounts: Vec::new(),
            names_guarded_since_ms: None,
        }
    }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct TokenRecord {
    pub(super) token: Token,
    pub(super) digest: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct VhostRecord {
    pub(super) vhost: Vhost,
    /// The revision that created the vhost. `None` if this is only the metadata of a configured vhost.
    pub(super) created_in: Option<u64>,
    /// When the vhost was created, or 0 if release 0.1.1 wrote the record. Unlike a revision, this can be
    /// compared with the entries of a shard 0 that has since been lost or restored.
    #[serde(default)]
    pub(super) created_at_ms: u64,
}

impl Records {
    /// Fails on any entry that it cannot read, because ignoring one might grant access.
    pub(super) fn decode(entries: impl IntoIterator<Item = KvEntry>) -> Result<Self, IdentityError> {
        let mut records = Self::default();
        for entry in entries {
            match entry.key.split_once('/') {
                Some(("user", name)) => {
                    records.users.insert(name.into(), Arc::new(parse(&entry)?));
                }
                Some(("token", name)) => {
                    records.tokens.insert(name.into(), Arc::new(parse(&entry)?));
                }
                Some(("vhost", name)) => {
                    records.vhosts.insert(name.into(), Arc::new(parse(&entry)?));
                }
                Some(("revocation", name)) => {
                    records.revocations.insert(name.into(), Arc::new(parse(&entry)?));
                }
                None if &*entry.key == SETTINGS_KEY => records.settings = parse(&entry)?,
                _ => return Err(unreadable(&entry.key, "unknown key")),
            }
        }
        if records.settings.format != FORMAT {
            let reason = format!("format {} needs a newer framegate", records.settings.format);
            return Err(unreadable(SETTINGS_KEY, &reason));
        }
        records.settings.requires_login |= !records.users.is_empty() || !records.tokens.is_empty();
        Ok(records)
    }

    /// Returns every key of [`NAMESPACE`] with its value, as [`decode`](Self::decode) reads them.
    pub(super) fn entries(&self) -> Result<Vec<(String, String)>, IdentityError> {
        let mut entries = vec![entry(SETTINGS_KEY.to_owned(), &self.settings)];
        entries.extend(self.users.iter().map(|(name, user)| entry(format!("user/{name}"), &**user)));
        entries.extend(self.tokens.iter().map(|(name, token)| entry(format!("token/{name}"), &**token)));
        entries.extend(self.vhosts.iter().map(|(name, vhost)| entry(format!("vhost/{name}"), &**vhost)));
        entries.into_iter().collect()
    }

    /// Like [`entries`](Self::entries), for [`REVOCATIONS_NAMESPACE`].
    pub(super) fn revocation_entries(&self) -> Result<Vec<(String, String)>, IdentityError> {
        self.revocations
            .iter()
            .map(|(name, cutoffs)| entry(format!("revocation/{name}"), &**cutoffs))
            .collect()
    }

    /// Adds the writes that turn `previous` into these records.
    pub(super) fn encode_changes(
        &self,
        previous: &Self,
        batch: &mut WriteBatch,
        revocations: &mut WriteBatch,
    ) -> Result<(), IdentityError> {
        encode_table(revocations, "revocation", &previous.revocations, &self.revocations)?;
        put(batch, SETTINGS_KEY, &self.settings)?;
        encode_table(batch, "user", &previous.users, &self.users)?;
        encode_table(batch, "token", &previous.tokens, &self.tokens)?;
        encode_table(batch, "vhost", &previous.vhosts, &self.vhosts)
    }
}

fn encode_table<T: PartialEq + Serialize>(
    batch: &mut WriteBatch,
    table: &str,
    previous: &Table<T>,
    current: &Table<T>,
) -> Result<(), IdentityError> {
    for (name, _, value) in current.changes_since(previous) {
        let key = format!("{table}/{name}");
        match value {
            Some(value) => put(batch, &key, &**value)?,
            None => batch.delete(&key),
        }
    }
    Ok(())
}

fn put(batch: &mut WriteBatch, key: &str, value: &impl Serialize) -> Result<(), IdentityError> {
    let (key, json) = entry(key.to_owned(), value)?;
    batch.put(&key, json.as_bytes());
    Ok(())
}

fn entry(key: String, value: &impl Serialize) -> Result<(String, String), IdentityError> {
    let json = serde_json::to_string(value).map_err(|error| IdentityError::invalid("entry", &key, error))?;
    Ok((key, json))
}

fn parse<T: DeserializeOwned>(entry: &KvEntry) -> Result<T, IdentityError> {
    serde_json::from_slice(&entry.value).map_err(|error| unreadable(&entry.key, &error.to_string()))
}

fn unreadable(key: &str, reason: &str) -> IdentityError {
    IdentityError::Invalid(format!("cannot read the stored identity entry {key:?}: {reason}"))
}
