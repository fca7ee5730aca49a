//! Keeps the parts of a group's definition that its record lacks in the key-value store, so that release 0.1.4 can read
//! the log. That release ignores them, and leaves them behind when it deletes the group.

use std::collections::BTreeMap;

use framegate_frame::Frame;

use crate::shard::handlers::{Shard, kv};
use crate::state::GroupState;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;
use crate::types::kv::{KvWrite, ScopedKey, WriteBatch};
use crate::types::name::Name;

/// Starts with the length of the topic's name, because both names may contain the separator.
fn key(namespace: &'static str, group: &GroupState) -> ScopedKey {
    let topic = &group.spec.topic;
    let key = format!("{}/{topic}/{}", topic.len(), group.spec.name);
    ScopedKey { vhost: group.vhost.clone(), namespace: Name::from_static(namespace), key: key.into() }
}

pub(super) fn put(
    shard: &mut Shard,
    namespace: &'static str,
    id: QueueId,
    value: &[u8],
) -> Result<(), BrokerError> {
    let Some(group) = shard.log.logged().group(id) else { return Ok(()) };
    let ScopedKey { vhost, namespace, key } = key(namespace, group);
    let mut batch = WriteBatch::new(vhost, namespace);
    batch.put(&key, value);
    for write in batch.into_parts().0 {
        let write = shard.ctx.shared.check_write(write)?;
        kv::write(shard, write, None);
    }
    Ok(())
}

/// Deletes the value of a group that is being deleted.
pub(super) fn delete(shard: &mut Shard, namespace: &'static str, id: QueueId) {
    let state = shard.log.logged();
    if let Some(key) =
        state.group(id).map(|group| key(namespace, group)).filter(|key| state.kv.id(key).is_some())
    {
        kv::write(shard, KvWrite { key, value: None }, None);
    }
}

/// Reads the values of the groups that `is_owner` accepts, and deletes all others. An unreadable one is `None`. Blocks.
pub(super) fn recover(
    shard: &mut Shard,
    namespace: &'static str,
    is_owner: impl Fn(&&GroupState) -> bool,
) -> Vec<(QueueId, ScopedKey, Option<Frame>)> {
    let state = shard.log.logged();
    let ids: BTreeMap<_, _> =
        state.groups().filter(is_owner).map(|group| (key(namespace, group), group.id)).collect();
    let values: Vec<_> = state.kv.iter().filter(|value| value.key.namespace == namespace).cloned().collect();
    let mut found = Vec::new();
    for value in values {
        match ids.get(&value.key) {
            Some(id) => found.push((*id, value.key, kv::fetch(&shard.log, value.body))),
            None => _ = kv::write(shard, KvWrite { key: value.key, value: None }, None),
        }
    }
    found
}
