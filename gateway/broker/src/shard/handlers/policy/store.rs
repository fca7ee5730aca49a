//! Keeps policies in the key-value store of their vhost.
//!
//! | key | value |
//! |---|---|
//! | `policy/NAME`, `operator-policy/NAME` | the JSON of [`Policy::to_stored`] |
//! | `limit/max-queues` | a JSON number |
//!
//! A second namespace caches the outcomes of backtracking patterns, so that a start need not evaluate them.
//! Each durable object has one key, `KIND/HASH=0,HASH=1/NAME`, and no value, so that loading reads no bodies.
//! A missing entry only costs time.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;

use framegate_frame::{Frame, Limits};
use framegate_storage::BodyStatus;
use serde_json::Value;

use super::Subject;
use crate::shard::handlers::{Shard, kv};
use crate::shard::log::ShardLog;
use crate::shard::log::recovery::StartError;
use crate::shard::policy::{Object, Outcomes};
use crate::shared::{ObjectKind, PolicyTable};
use crate::state::StoredValue;
use crate::types::error::BrokerError;
use crate::types::kv::{KvWrite, ScopedKey, WriteBatch};
use crate::types::name::Name;
use crate::types::policy::{Policy, PolicyKind};

const NAMESPACE: &str = "framegate.policy";
const OUTCOMES_NAMESPACE: &str = "framegate.policy.matches";
const MAX_QUEUES_KEY: &str = "limit/max-queues";

type Decoded = Result<(), Box<dyn Error>>;

fn key_prefix(kind: PolicyKind) -> &'static str {
    match kind {
        PolicyKind::Regular => "policy/",
        PolicyKind::Operator => "operator-policy/",
    }
}

/// Writes all changes, or none if the store cannot hold one.
pub(super) fn write_policies(
    shard: &mut Shard,
    vhost: &Name,
    changes: &BTreeMap<(PolicyKind, Name), Option<Policy>>,
) -> Result<(), BrokerError> {
    let mut writes = Vec::new();
    for ((kind, name), policy) in changes {
        let key = format!("{}{name}", key_prefix(*kind));
        prepare(shard, vhost, NAMESPACE, &key, policy.as_ref().map(Policy::to_stored), &mut writes)?;
    }
    for write in writes {
        kv::write(shard, write, None);
    }
    Ok(())
}

pub(super) fn write_max_queues(shard: &mut Shard, vhost: &Name, max: Option<u64>) -> Result<(), BrokerError> {
    write(shard, vhost, NAMESPACE, MAX_QUEUES_KEY, max.map(Value::from))
}

/// Stores one value, or with `None`, deletes it.
pub(super) fn write(
    shard: &mut Shard,
    vhost: &Name,
    namespace: &'static str,
    key: &str,
    value: Option<Value>,
) -> Result<(), BrokerError> {
    let mut writes = Vec::new();
    prepare(shard, vhost, namespace, key, value, &mut writes)?;
    for write in writes {
        kv::write(shard, write, None);
    }
    Ok(())
}

fn prepare(
    shard: &Shard,
    vhost: &Name,
    namespace: &'static str,
    key: &str,
    value: Option<Value>,
    writes: &mut Vec<KvWrite>,
) -> Result<(), BrokerError> {
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(namespace));
    match value {
        Some(value) => batch.put(key, value.to_string().as_bytes()),
        None => batch.delete(key),
    }
    for write in batch.into_parts().0 {
        writes.push(shard.ctx.shared.check_write(write)?);
    }
    Ok(())
}

/// Reads all stored policies into `table`, and returns their vhosts. Blocks.
///
/// An unreadable policy stops the start, because without it messages could be dropped instead of
/// dead-lettered.
pub(super) fn load(log: &ShardLog, table: &PolicyTable) -> Result<BTreeSet<Name>, StartError> {
    read_all(log, NAMESPACE, &|key, stored| insert(table, key, stored))
}

/// Passes each entry of a namespace to `visit`, and returns their vhosts. Blocks.
pub(super) fn read_all(
    log: &ShardLog,
    namespace: &str,
    visit: &dyn Fn(&ScopedKey, &[u8]) -> Decoded,
) -> Result<BTreeSet<Name>, StartError> {
    let decode = |key: &ScopedKey, stored: bytes::Bytes| -> Decoded {
        let frame = Frame::parse(stored, &Limits::GATEWAY)?;
        visit(key, frame.data())
    };
    let store = log.store();
    let shard = log.claim().shard;
    let mut vhosts = BTreeSet::new();
    let values = log.logged().kv.iter().filter(|value| value.key.namespace == namespace);
    for StoredValue { key, body } in values {
        if matches!(store.body_status(shard, *body), BodyStatus::Discarded) {
            tracing::warn!(vhost = ?key.vhost, key = ?key.key, "a repair discarded a policy or schema; set it again");
            continue;
        }
        for fetched in store.fetch(shard, &[*body]) {
            decode(key, fetched?).map_err(|error| StartError::Policy {
                vhost: key.vhost.to_string(),
                key: key.key.to_string(),
                detail: error.to_string(),
            })?;
        }
        vhosts.insert(key.vhost.clone());
    }
    Ok(vhosts)
}

fn insert(table: &PolicyTable, key: &ScopedKey, stored: &[u8]) -> Decoded {
    if &*key.key == MAX_QUEUES_KEY {
        let max = serde_json::from_slice(stored)?;
        table.edit(&key.vhost, |set| set.max_queues = Some(max));
        return Ok(());
    }
    let mut kinds = [PolicyKind::Regular, PolicyKind::Operator].into_iter();
    let (kind, name) =
        kinds.find_map(|kind| Some((kind, key.key.strip_prefix(key_prefix(kind))?))).ok_or("unknown key")?;
    let policy = Policy::from_stored(kind, name, &serde_json::from_slice(stored)?)?;
    table.edit(&key.vhost, |set| set.policies.insert((kind, policy.name().clone()), policy));
    Ok(())
}

fn kind_name(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::Queue => "queue",
        ObjectKind::Exchange => "exchange",
        ObjectKind::Topic => "topic",
    }
}

fn outcomes_key((kind, name): &Object, outcomes: &[(u64, bool)]) -> String {
    let items = outcomes.iter().map(|(pattern, is_match)| format!("{pattern:x}={}", u8::from(*is_match)));
    format!("{}/{}/{name}", kind_name(*kind), items.collect::<Vec<_>>().join(","))
}

fn parse_outcomes_key(key: &str) -> Option<(Object, Outcomes)> {
    let (kind, rest) = key.split_once('/')?;
    let (items, name) = rest.split_once('/')?;
    let mut kinds = [ObjectKind::Queue, ObjectKind::Exchange, ObjectKind::Topic].into_iter();
    let object = (kinds.find(|candidate| kind_name(*candidate) == kind)?, Name::new(name).ok()?);
    let parse = |item: &str| {
        let (pattern, is_match) = item.split_once('=')?;
        Some((u64::from_str_radix(pattern, 16).ok()?, is_match == "1"))
    };
    Some((object, items.split(',').map(parse).collect::<Option<_>>()?))
}

/// Stores the outcomes of an object if they have changed.
pub(super) fn save_outcomes(shard: &mut Shard, vhost: &Name, subject: &Subject) {
    let Some(matcher) = shard.policies.matcher(vhost) else { return };
    if let Some((old, new)) = matcher.take_unsaved(&subject.object, subject.is_durable) {
        replace_outcomes(shard, vhost, &subject.object, &old, &new);
    }
}

pub(super) fn replace_outcomes(
    shard: &mut Shard,
    vhost: &Name,
    object: &Object,
    old: &[(u64, bool)],
    new: &[(u64, bool)],
) {
    let mut batch = WriteBatch::new(vhost.clone(), Name::from_static(OUTCOMES_NAMESPACE));
    if !old.is_empty() {
        batch.delete(&outcomes_key(object, old));
    }
    if !new.is_empty() {
        batch.put(&outcomes_key(object, new), &[]);
    }
    // These keys are far below the size limit, which is the only cause of an error.
    for write in batch.into_parts().0.into_iter().flatten() {
        kv::write(shard, write, None);
    }
}

/// Hands the stored outcomes to the matchers. Deletes those whose object or policies are gone, as they are
/// after an older release has deleted them.
pub(super) fn load_outcomes(shard: &mut Shard) {
    let values = shard.log.logged().kv.iter().filter(|value| value.key.namespace == OUTCOMES_NAMESPACE);
    for key in values.map(|value| value.key.clone()).collect::<Vec<_>>() {
        let vhost = &key.vhost;
        let topology = shard.topology.current();
        let parsed = parse_outcomes_key(&key.key).filter(|((kind, name), _)| match kind {
            ObjectKind::Queue => topology.queue(vhost, name).is_some(),
            ObjectKind::Exchange => topology.exchange(vhost, name).is_some(),
            ObjectKind::Topic => topology.topic(vhost, name).is_some(),
        });
        match parsed.zip(shard.policies.matcher(vhost)) {
            Some(((object, outcomes), matcher)) => matcher.restore(object, outcomes),
            None => _ = kv::write(shard, KvWrite { key, value: None }, None),
        }
    }
}
