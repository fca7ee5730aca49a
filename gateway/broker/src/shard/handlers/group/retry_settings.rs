//! Sets, stores and recovers the [`RetrySettings`] of groups.

use serde::{Deserialize, Serialize};

use super::dead_letter_store::has_own_store;
use super::definition::find;
use super::query::info_reply;
use super::stored_value;
use crate::shard::handlers::{Shard, memory};
use crate::types::error::BrokerError;
use crate::types::group::GroupSpec;
use crate::types::ids::QueueId;
use crate::types::name::Name;
use crate::types::request::Reply;
use crate::types::retry_settings::{RetryChange, RetrySettings};

const NAMESPACE: &str = "framegate.group-retry";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    retry: RetrySettings,
}

fn encode(settings: &RetrySettings) -> Vec<u8> {
    serde_json::to_vec(&Stored { version: VERSION, retry: settings.clone() }).unwrap_or_default()
}

fn decode(value: &[u8]) -> Option<RetrySettings> {
    let stored: Stored = serde_json::from_slice(value).ok()?;
    (stored.version == VERSION).then_some(stored.retry)
}

/// Checks that a group can have these settings.
pub(super) fn admit(shard: &Shard, group: &GroupSpec, settings: &RetrySettings) -> Result<(), BrokerError> {
    if settings.is_empty() {
        return Ok(());
    }
    settings.check()?;
    if !has_own_store(group) {
        let reason = "belongs to a protocol, which sets its retries";
        return Err(BrokerError::Invalid { what: "group", value: group.name.to_string(), reason });
    }
    memory::admit_definition(shard, RetrySettings::BYTES_MAX)
}

pub(super) fn set(shard: &mut Shard, id: QueueId, settings: RetrySettings) -> Result<(), BrokerError> {
    if !settings.is_empty() {
        stored_value::put(shard, NAMESPACE, id, &encode(&settings))?;
        shard.groups.set_retry_settings(id, settings);
    }
    Ok(())
}

/// Changes the settings for later failures. An event that already waits keeps the time of its next attempt.
pub(crate) fn change_retry(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    change: RetryChange,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let Some(spec) = shard.log.logged().group(id).map(|group| group.spec.clone()) else {
        return Ok(Reply::Done);
    };
    let settings = change.apply(shard.groups.retry_settings(id).clone());
    admit(shard, &spec, &settings)?;
    set(shard, id, settings)?;
    Ok(info_reply(shard, id))
}

pub(super) fn delete(shard: &mut Shard, id: QueueId) {
    stored_value::delete(shard, NAMESPACE, id);
}

/// Reads the stored settings. Blocks.
pub(super) fn recover(shard: &mut Shard) {
    for (id, key, value) in stored_value::recover(shard, NAMESPACE, |_| true) {
        if let Some(settings) = value.and_then(|frame| decode(frame.data())) {
            shard.groups.set_retry_settings(id, settings);
        } else {
            tracing::warn!(?key, "a group's retry settings cannot be read; it uses the defaults");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_retry_format_1_loads_and_a_later_one_does_not() {
        let fixture = include_str!("../../../../../../tests/compat/formats/group-retry.json").trim_end();
        let settings =
            RetrySettings { attempts_max: Some(5), schedule_ms: Some(vec![1000, 30_000]), is_changed: true };
        assert_eq!(encode(&settings), fixture.as_bytes());
        assert_eq!(decode(fixture.as_bytes()), Some(settings));
        assert_eq!(decode(fixture.replace(":1,", ":2,").as_bytes()), None);
    }
}
