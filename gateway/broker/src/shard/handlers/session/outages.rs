//! Logs the length of outages, so that the next start does not count them towards an expiry or a will delay.
//!
//! Each vhost with sessions has one total, which moves with its data. An offline
//! session stores the total at which it began to wait, so an outage rewrites no session.

use super::super::{Shard, kv};
use super::stored;
use crate::types::kv::{KeyRange, ScopedKey};
use crate::types::name::Name;

pub(super) const NAMESPACE: &str = "framegate.outages";

fn key(vhost: &Name, text: &str) -> ScopedKey {
    ScopedKey { vhost: vhost.clone(), namespace: Name::from_static(NAMESPACE), key: text.into() }
}

fn stored_key(shard: &Shard, vhost: &Name) -> Option<ScopedKey> {
    let range = KeyRange::Prefix { prefix: key(vhost, "1\0"), after: None };
    shard.log.logged().kv.range(&range).next().map(|value| value.key.clone())
}

/// Returns the total of a vhost, including the outages that are not logged yet.
pub(super) fn total_ms(shard: &Shard, vhost: &Name) -> u64 {
    let logged_ms = stored_key(shard, vhost).and_then(|stored| stored.key[2..].parse::<u64>().ok());
    logged_ms.unwrap_or(0).saturating_add(shard.outages.unlogged_ms)
}

/// Logs the outages since the last call. Every block must include those that precede its timestamp, because a
/// takeover only adds the time since then.
#[inline]
pub(crate) fn log(shard: &mut Shard) {
    if shard.outages.unlogged_ms > 0 && shard.log.is_writable() {
        write_totals(shard);
    }
}

#[cold]
fn write_totals(shard: &mut Shard) {
    let mut vhosts = Vec::new();
    for (vhost, _) in shard.sessions.counts.iter().filter(|(_, count)| **count > 0) {
        vhosts.push(vhost.clone());
    }
    for vhost in vhosts {
        let new = key(&vhost, &format!("1\0{}", total_ms(shard, &vhost)));
        if let Some(old) = stored_key(shard, &vhost) {
            stored::delete(shard, old);
        }
        kv::write(shard, stored::marker(new), None);
    }
    shard.outages.unlogged_ms = 0;
}

/// Deletes the total of a vhost without sessions, where it would count as stored data.
pub(super) fn remove_if_unused(shard: &mut Shard, vhost: &Name) {
    if shard.sessions.count(vhost) == 0
        && let Some(old) = stored_key(shard, vhost)
    {
        stored::delete(shard, old);
    }
}
