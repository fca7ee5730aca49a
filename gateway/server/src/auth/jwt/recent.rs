//! Caches the latest JWT logins of each user, to avoid compiling their scopes again. The cache also supplies
//! the permissions of a JWT user who owns a webhook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use framegate_broker::lock::LockExt as _;
use framegate_broker::sort::SharedSort as _;
use framegate_broker::{Name, Principal};

use super::keys::Digest;

pub(super) const USERS_MAX: usize = 10_000;
pub(super) const LOGINS_PER_USER_MAX: usize = 4;

#[derive(Default)]
pub(super) struct RecentLogins(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// Each list is sorted by expiry.
    by_user: BTreeMap<Name, Vec<(Digest, Principal)>>,
    /// The latest expiry of each user.
    by_expiry: BTreeSet<(u64, Name)>,
}

fn expiry(login: &(Digest, Principal)) -> u64 {
    login.1.expires_at_ms().unwrap_or(0)
}

impl RecentLogins {
    pub(super) fn get(&self, user: &Name, id: &Digest) -> Option<Principal> {
        let table = self.0.locked();
        table.by_user.get(user)?.iter().find(|(known, _)| known == id).map(|(_, login)| login.clone())
    }

    /// Adds a login again if others have displaced it.
    pub(super) fn restore(&self, id: Digest, principal: &Principal, now_ms: u64) {
        if self.get(principal.name(), &id).is_none() {
            self.insert(id, principal.clone(), now_ms);
        }
    }

    pub(super) fn unexpired(&self, user: &str, now_ms: u64) -> Vec<Principal> {
        let table = self.0.locked();
        let logins = Name::new(user).ok().and_then(|user| table.by_user.get(&user)).into_iter().flatten();
        logins.filter(|login| expiry(login) > now_ms).map(|(_, login)| login.clone()).collect()
    }

    /// Adds a login. At a limit, those that expire first make room.
    pub(super) fn insert(&self, id: Digest, principal: Principal, now_ms: u64) {
        let mut table = self.0.locked();
        let Table { by_user, by_expiry } = &mut *table;
        let user = principal.name().clone();
        let logins = by_user.entry(user.clone()).or_default();
        by_expiry.remove(&(logins.last().map_or(0, expiry), user.clone()));
        if logins.len() == LOGINS_PER_USER_MAX {
            logins.remove(0);
        }
        logins.push((id, principal));
        logins.shared_sort_by_key(expiry);
        by_expiry.insert((logins.last().map_or(0, expiry), user));
        while by_expiry.first().is_some_and(|(at, _)| *at <= now_ms || by_user.len() > USERS_MAX) {
            if let Some((_, user)) = by_expiry.pop_first() {
                by_user.remove(&user);
            }
        }
    }
}
