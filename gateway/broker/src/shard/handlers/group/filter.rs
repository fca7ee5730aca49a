//! The filter of a filtered or ordered group, which its first member sets and every later member must share.
//!
//! The group skips the events that its filter rejects. Members with different filters would skip the events of
//! whichever is absent.
//!
//! The filter's text is kept in the key-value store, so that release 0.1.4 can read the log. That release does not
//! check filters, and leaves the entry behind when it deletes the group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::access::is_private_group;
use crate::shard::handlers::{Shard, kv, memory};
use crate::state::GroupState;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::group::{Distribution, Member};
use crate::types::ids::QueueId;
use crate::types::kv::{KvWrite, ScopedKey, WriteBatch};
use crate::types::name::Name;

const NAMESPACE: &str = "framegate.group-filter";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    /// Empty if the group accepts every event.
    filter: String,
}

fn encode(filter: &str) -> Vec<u8> {
    serde_json::to_vec(&Stored { version: VERSION, filter: filter.to_owned() }).unwrap_or_default()
}

fn decode(value: &[u8]) -> Option<String> {
    let stored: Stored = serde_json::from_slice(value).ok()?;
    (stored.version == VERSION).then_some(stored.filter)
}

/// Starts with the length of the topic's name, because both names may contain the separator.
fn key(group: &GroupState) -> ScopedKey {
    let topic = &group.spec.topic;
    let key = format!("{}/{topic}/{}", topic.len(), group.spec.name);
    ScopedKey { vhost: group.vhost.clone(), namespace: Name::from_static(NAMESPACE), key: key.into() }
}

fn is_filtered(group: &&GroupState) -> bool {
    matches!(group.spec.distribution, Distribution::Filtered | Distribution::Ordered)
}

/// Refuses a member whose filter is not its group's. A group that has none yet takes the member's.
pub(super) fn check_or_set(shard: &mut Shard, id: QueueId, member: &Member) -> Result<(), BrokerError> {
    let Some(group) = shard.log.logged().group(id).filter(is_filtered) else { return Ok(()) };
    let given = match &member.filter {
        Some(filter) => contain("group filter", || filter.describe())
            .ok_or(BrokerError::NotSupported { what: "this filter of a group member" })?,
        None => String::new(),
    };
    match shard.groups.filter(id) {
        Some(current) if current == given => return Ok(()),
        // A private group has one subscriber, which may change its subscription.
        Some(current) if !is_private_group(&group.spec.name) => {
            return Err(BrokerError::other_group_filter(&group.spec.name, current, &given));
        }
        _ => {}
    }
    memory::admit_definition(shard, given.len() as u64)?;
    let ScopedKey { vhost, namespace, key } = key(group);
    let mut batch = WriteBatch::new(vhost, namespace);
    batch.put(&key, &encode(&given));
    for write in batch.into_parts().0 {
        let write = shard.ctx.shared.check_write(write)?;
        kv::write(shard, write, None);
    }
    shard.groups.set_filter(id, given);
    Ok(())
}

/// Deletes the stored filter of a group that is being deleted.
pub(super) fn delete(shard: &mut Shard, id: QueueId) {
    let state = shard.log.logged();
    if let Some(key) = state.group(id).map(key).filter(|key| state.kv.id(key).is_some()) {
        kv::write(shard, KvWrite { key, value: None }, None);
    }
}

/// Reads the stored filters, and deletes those whose group is gone. Blocks.
pub(super) fn recover(shard: &mut Shard) {
    let state = shard.log.logged();
    let ids: BTreeMap<_, _> =
        state.groups().filter(is_filtered).map(|group| (key(group), group.id)).collect();
    let values: Vec<_> = state.kv.iter().filter(|value| value.key.namespace == NAMESPACE).cloned().collect();
    for value in values {
        let Some(id) = ids.get(&value.key) else {
            kv::write(shard, KvWrite { key: value.key, value: None }, None);
            continue;
        };
        if let Some(filter) = kv::fetch(&shard.log, value.body).and_then(|frame| decode(frame.data())) {
            shard.groups.set_filter(*id, filter);
        } else {
            tracing::warn!(key = ?value.key, "a group's filter cannot be read; its next member sets it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_filter_format_1_loads_and_a_later_one_does_not() {
        let fixture = include_str!("../../../../../../tests/compat/formats/group-filter.json").trim_end();
        let filter = r#"{"exact":{"type":"paid"}}"#;
        assert_eq!(decode(fixture.as_bytes()).as_deref(), Some(filter));
        assert_eq!(encode(filter), fixture.as_bytes());
        assert_eq!(decode(fixture.replace(":1,", ":2,").as_bytes()), None);
    }
}
