//! Keeps policies in the key-value store of their vhost.
//!
//! | key | value |
//! |---|---|
//! | `policy/NAME`, `operator-policy/NAME` | the JSON of [`Policy::to_stored`] |
//! | `limit/max-queues` | a JSON number |

use std::collections::BTreeSet;
use std::error::Error;

use framegate_frame::{Frame, Limits};
use framegate_storage::BodyStatus;
use serde_json::Value;

use crate::shard::handlers::{Shard, kv};
use crate::shard::log::ShardLog;
use crate::shard::log::recovery::StartError;
use crate::shared::PolicyTable;
use crate::state::StoredValue;
use crate::types::error::BrokerError;
use crate::types::kv::{ScopedKey, WriteBatch};
use crate::types::name::Name;
use crate::types::policy::{Policy, PolicyKind};

const NAMESPACE: &str = "framegate.policy";
const MAX_QUEUES_KEY: &str = "limit/max-queues";

fn key_prefix(kind: PolicyKind) -> &'static str {
    match kind {
        PolicyKind::Regular => "policy/",
        PolicyKind::Operator => "operator-policy/",
    }
}

pub(super) fn write_policy(
    shard: &mut Shard,
    vhost: &Name,
    (kind, name): &(PolicyKind, Name),
    policy: Option<&Policy>,
) -> Result<(), BrokerError> {
    write(shard, vhost, &format!("{}{name}", key_prefix(*kind)), policy.map(Policy::to_stored))
}

pub(super) fn write_max_queues(shard: &mut Shard, vhost: &Name, max: Option<u64>) -> Result<(), BrokerError> {
    write(shard, vhost, MAX_QUEUES_KEY, max.map(Value::from))
}

fn write(shard: &mut Shard, vhost: &Name, key: &str, value: Option<Value>) -> Result<(), BrokerError> {
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(NAMESPACE));
    match value {
        Some(value) => batch.put(key, value.to_string().as_bytes()),
        None => batch.delete(key),
    }
    for write in batch.into_parts().0 {
        kv::write(shard, write?, None);
    }
    Ok(())
}

/// Reads all stored policies into `table`, and returns their vhosts. Blocks.
///
/// An unreadable policy stops the start, because without it messages could be dropped instead of
/// dead-lettered.
pub(super) fn load(log: &ShardLog, table: &PolicyTable) -> Result<BTreeSet<Name>, StartError> {
    let (store, shard) = (log.store(), log.claim().shard);
    let mut vhosts = BTreeSet::new();
    let values = log.logged().kv.iter().filter(|value| value.key.namespace == NAMESPACE);
    for StoredValue { key, body } in values {
        if matches!(store.body_status(shard, *body), BodyStatus::Discarded) {
            tracing::warn!(vhost = ?key.vhost, key = ?key.key, "a repair discarded a policy; set it again");
            continue;
        }
        for fetched in store.fetch(shard, &[*body]) {
            insert(table, key, fetched?).map_err(|error| StartError::Policy {
                vhost: key.vhost.to_string(),
                key: key.key.to_string(),
                detail: error.to_string(),
            })?;
        }
        vhosts.insert(key.vhost.clone());
    }
    Ok(vhosts)
}

fn insert(table: &PolicyTable, key: &ScopedKey, stored: bytes::Bytes) -> Result<(), Box<dyn Error>> {
    let frame = Frame::parse(stored, &Limits::GATEWAY)?;
    if &*key.key == MAX_QUEUES_KEY {
        let max = serde_json::from_slice(frame.data())?;
        table.edit(&key.vhost, |set| set.max_queues = Some(max));
        return Ok(());
    }
    let mut kinds = [PolicyKind::Regular, PolicyKind::Operator].into_iter();
    let (kind, name) =
        kinds.find_map(|kind| Some((kind, key.key.strip_prefix(key_prefix(kind))?))).ok_or("unknown key")?;
    let policy = Policy::from_stored(kind, name, &serde_json::from_slice(frame.data())?)?;
    table.edit(&key.vhost, |set| set.policies.insert((kind, policy.name().clone()), policy));
    Ok(())
}
