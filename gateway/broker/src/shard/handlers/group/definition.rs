//! Declares, recovers, seeks and deletes consumer groups.

use framegate_storage::Lsn;

use super::query::{info_reply, start_reply};
use super::{dead_letter_store, filter, pattern, retry_settings};
use crate::limits::{GROUPS_MAX, WEBHOOK_GROUP_BYTES};
use crate::record::Record;
use crate::shard::group::Limit;
use crate::shard::handlers::{Shard, consume, define, memory, not_found, quota, settle, topic};
use crate::types::backlog::{is_backlog, is_pattern};
use crate::types::error::{BrokerError, Kind};
use crate::types::group::{GroupSpec, GroupStart};
use crate::types::ids::{ConnectionId, Offset, QueueId, TopicId};
use crate::types::name::Name;
use crate::types::request::Reply;

/// Looks up a group by its topic or pattern, and its name.
pub(crate) fn find(shard: &Shard, vhost: &Name, topic: &Name, name: &Name) -> Result<QueueId, BrokerError> {
    if is_pattern(topic) {
        return pattern::find(shard, vhost, topic, name).ok_or_else(|| not_found(Kind::Group, name, vhost));
    }
    let topic = shard.topology.current().topic(vhost, topic);
    topic.and_then(|topic| shard.groups.find(topic, name)).ok_or_else(|| not_found(Kind::Group, name, vhost))
}

/// Creates a group, and its topic if necessary. An existing group must have an equivalent definition.
pub(crate) fn declare(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    spec: GroupSpec,
) -> Result<Reply, BrokerError> {
    spec.check()?;
    if let Ok(id) = find(shard, vhost, &spec.topic, &spec.name) {
        if let Some(existing) = shard.log.logged().group(id) {
            existing.spec.check_equal(&spec)?;
        }
        shard.groups.retry_settings(id).admit(&spec.name, &spec.retry_settings)?;
        return Ok(info_reply(shard, id));
    }
    match Limit::of(&spec) {
        Some(Limit::Count) if shard.groups.count(vhost) >= GROUPS_MAX => {
            return Err(BrokerError::Limit { what: "groups per vhost", max: GROUPS_MAX as u64 });
        }
        Some(Limit::Memory) => memory::admit_definition(shard, WEBHOOK_GROUP_BYTES)?,
        _ => {}
    }
    quota::admit_group(shard, connection)?;
    retry_settings::admit(shard, &spec, &spec.retry_settings)?;

    let topic = if is_pattern(&spec.topic) {
        pattern::create_backlog(shard, connection, vhost, &spec)?
    } else {
        topic::find_or_create(shard, vhost, &spec.topic)?
    };
    let (_, is_lost) = locate(shard, topic, spec.start);
    let id = insert(shard, vhost, topic, spec)?;
    Ok(start_reply(shard, id, is_lost))
}

/// Returns the offset of `start` in a topic, and whether events from `start` on may be missing.
fn locate(shard: &mut Shard, topic: TopicId, start: GroupStart) -> (u64, bool) {
    if let GroupStart::After(_) = start {
        // The cursor may be that of an event which was confirmed earlier in this pass.
        shard.topics.release(&shard.log, &shard.topology, &shard.ctx.shared);
    }
    let Some(topic) = shard.log.logged().topic(topic) else { return (0, false) };
    let located = shard.topics.locate(topic, start, &shard.log);
    if is_backlog(&topic.spec.name) { pattern::locate(shard, topic, start, located) } else { located }
}

/// Like [`locate`], in the topic of a group.
pub(super) fn locate_in_group(shard: &mut Shard, id: QueueId, start: GroupStart) -> (u64, bool) {
    let topic = shard.log.logged().group(id).map(|group| group.topic);
    topic.map_or((0, false), |topic| locate(shard, topic, start))
}

/// Creates a group of an existing topic, without checking any limit.
pub(super) fn insert(
    shard: &mut Shard,
    vhost: &Name,
    topic: TopicId,
    mut spec: GroupSpec,
) -> Result<QueueId, BrokerError> {
    let settings = std::mem::take(&mut spec.retry_settings);
    let (floor, _) = locate(shard, topic, spec.start);
    let id = shard.log.logged().next_group().ok_or(define::IDS_EXHAUSTED)?;
    let spec = Box::new(GroupSpec { start: GroupStart::Offset(Offset(floor)), ..spec });
    let lsn = shard.log.append_synced(Record::DefineGroup { id, topic, vhost: vhost.clone(), spec, floor });
    // Older events may already be durable, but delivery waits until the group itself is.
    activate(shard, id, lsn);
    // Release 0.1.4 deletes a group without its dead letters, and ids are used again.
    dead_letter_store::delete(shard, id);
    retry_settings::set(shard, id, settings)?;
    Ok(id)
}

/// Builds the in-memory state of all stored groups.
pub(crate) fn recover(shard: &mut Shard) {
    let ids: Vec<_> = shard.log.logged().groups().map(|group| group.id).collect();
    for id in ids {
        activate(shard, id, Lsn(0));
    }
    filter::recover(shard);
    retry_settings::recover(shard);
}

/// Creates a group's in-memory state and schedules its stored retries.
fn activate(shard: &mut Shard, id: QueueId, definition_lsn: Lsn) {
    define::register_group(shard, id, definition_lsn);
    let (Some(stored), Some(queue)) = (shard.log.logged().group(id), shard.queues.get_mut(id)) else {
        return;
    };
    queue.activity.start(&shard.ctx);
    queue.withhold(shard.groups.insert(stored).restore_retries(stored, &mut shard.ctx));
}

/// Deletes a group. The reply is the number of events that it had not settled.
pub(crate) fn delete(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let lag = shard.log.message_count(id);
    let backlog = shard.log.logged().group(id).map(|group| group.topic).filter(|_| is_pattern(topic));
    deactivate(shard, id);
    shard.log.append_synced(Record::DeleteGroup { id });
    if let Some(backlog) = backlog {
        topic::remove(shard, backlog);
    }
    Ok(Reply::Removed { messages: lag })
}

/// Drops the in-memory state of a topic's groups. The record that deletes the topic also deletes them.
pub(crate) fn on_topic_deleted(shard: &mut Shard, topic: TopicId) {
    let ids = shard.groups.of_topic(topic).to_vec();
    for id in ids {
        deactivate(shard, id);
    }
}

fn deactivate(shard: &mut Shard, id: QueueId) {
    define::unregister(shard, id);
    filter::delete(shard, id);
    retry_settings::delete(shard, id);
    dead_letter_store::delete(shard, id);
    if let Some(stored) = shard.log.logged().group(id) {
        shard.groups.remove(stored);
    }
}

/// Restarts a group at `position`. All leases are revoked, so settling one of them fails as an unknown
/// delivery.
pub(crate) fn seek(
    shard: &mut Shard,
    vhost: &Name,
    topic: &Name,
    name: &Name,
    position: GroupStart,
) -> Result<Reply, BrokerError> {
    let id = find(shard, vhost, topic, name)?;
    let (floor, is_lost) = locate_in_group(shard, id, position);
    shard.log.append_synced(Record::SeekGroup { id, floor });
    let holders = settle::revoke_all(shard, id);
    shard.bodies.clear(id);
    shard.queues.note_delivery(id);
    if let Some(group) = shard.groups.get_mut(id) {
        group.seek(floor);
    }
    for holder in holders {
        consume::wake(shard, holder);
        shard.consumers.remove_if_idle(holder);
    }
    shard.queues.mark_dirty(id);
    Ok(start_reply(shard, id, is_lost))
}
