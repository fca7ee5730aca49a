//! The filter of a filtered or ordered group, which its first member sets and every later member must share.
//!
//! The group skips the events that its filter rejects. Members with different filters would skip the events of
//! whichever is absent.

use serde::{Deserialize, Serialize};

use super::definition::find;
use super::stored_value;
use crate::access::is_private_group;
use crate::shard::handlers::{Shard, memory};
use crate::state::GroupState;
use crate::types::callback::contain;
use crate::types::error::BrokerError;
use crate::types::group::{Distribution, Member};
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::request::Reply;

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

fn is_filtered(group: &&GroupState) -> bool {
    matches!(group.spec.distribution, Distribution::Filtered | Distribution::Ordered)
}

/// Refuses a member whose filter is not its group's. A group that has none yet takes the member's.
pub(super) fn check_or_set(shard: &mut Shard, id: QueueId, member: &Member) -> Result<(), BrokerError> {
    if shard.log.logged().group(id).filter(is_filtered).is_none() {
        return Ok(());
    }
    let given = match &member.filter {
        Some(filter) => contain("group filter", || filter.describe())
            .ok_or(BrokerError::NotSupported { what: "this filter of a group member" })?,
        None => String::new(),
    };
    adopt(shard, id, given)
}

/// Gives a group its filter before a member has.
pub(crate) fn set_filter(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    filter: String,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    adopt(shard, id, filter).map(|()| Reply::Done)
}

fn adopt(shard: &mut Shard, id: QueueId, given: String) -> Result<(), BrokerError> {
    let unfiltered = BrokerError::NotSupported { what: "a filter of a balanced or sticky group" };
    let group = shard.log.logged().group(id).filter(is_filtered).ok_or(unfiltered)?;
    match shard.groups.filter(id) {
        Some(current) if current == given => return Ok(()),
        // A private group has one subscriber, which may change its subscription.
        Some(current) if !is_private_group(&group.spec.name) => {
            return Err(BrokerError::other_group_filter(&group.spec.name, current, &given));
        }
        _ => {}
    }
    memory::admit_definition(shard, given.len() as u64)?;
    stored_value::put(shard, NAMESPACE, id, &encode(&given))?;
    shard.groups.set_filter(id, given);
    Ok(())
}

/// Deletes the stored filter of a group that is being deleted.
pub(super) fn delete(shard: &mut Shard, id: QueueId) {
    stored_value::delete(shard, NAMESPACE, id);
}

/// Reads the stored filters, and deletes those whose group is gone. Blocks.
pub(super) fn recover(shard: &mut Shard) {
    for (id, key, value) in stored_value::recover(shard, NAMESPACE, is_filtered) {
        if let Some(filter) = value.and_then(|frame| decode(frame.data())) {
            shard.groups.set_filter(id, filter);
        } else {
            tracing::warn!(?key, "a group's filter cannot be read; its next member sets it");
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
