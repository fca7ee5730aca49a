//! Connects the shard to topic engines.

use std::sync::Arc;

use super::{Shard, define, group, storage};
use crate::limits::WORK_BATCH_MAX;
use crate::shard::group::Groups;
use crate::shard::ids::DETACHED;
use crate::shard::log::ShardLog;
use crate::shard::topic::excess_offsets;
use crate::shared::Shared;
use crate::state::{GroupState, TopicState};
use crate::topology::Targets;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::BrokerError;
use crate::types::ids::Offset;
use crate::types::internal::{OUTBOUND_QUEUE_PREFIX, QueueRole};
use crate::types::name::Name;

/// Adds the engines to the topology, and creates their outbound queues.
///
/// This precedes the first pass, in which a timer may already publish to one of their topics.
pub(super) fn register_engines(shard: &mut Shard) {
    let shared = Arc::clone(&shard.ctx.shared);
    let engines = || shared.sinks.slots().iter().map(|slot| slot.topics());
    for (index, topics) in engines().enumerate() {
        shard.topology.add_engine(index, topics.clone());
        if shard.topology.current().queue(&topics.vhost, &topics.outbound_queue).is_none() {
            let name = topics.outbound_queue.clone();
            let properties = QueueProperties::always_durable();
            let spec = QueueSpec { name, durable: true, properties, ..QueueSpec::default() };
            if let Err(error) = define::install_queue(shard, DETACHED, &topics.vhost, spec) {
                tracing::error!(engine = %topics.engine, %error, "cannot create the outbound queue");
            }
        }
    }
    for queue in shard.log.queues().filter(|queue| queue.count > 0 && queue.role != QueueRole::Session) {
        if let Some(engine) = queue.spec.name.strip_prefix(OUTBOUND_QUEUE_PREFIX)
            && !engines().any(|topics| topics.engine == engine && topics.vhost == queue.vhost)
        {
            tracing::warn!(
                vhost = queue.vhost.as_str(),
                engine,
                messages = queue.count,
                "messages wait for an engine that is not configured; add it to `engines` to send them"
            );
        }
    }
}

/// Sends the confirms of the publishes that an engine has answered since the last call.
pub(super) fn on_answers(shard: &mut Shard) {
    shard.ctx.shared.sinks.begin_receipt_check();
    storage::release_effects(shard);
}

pub(super) fn is_engine_topic(shared: &Shared, vhost: &Name, topic: &Name) -> bool {
    let mut engines = shared.sinks.slots().iter().map(|slot| slot.topics());
    engines.any(|topics| topics.vhost == *vhost && topics.contains(topic))
}

/// Returns the group that is furthest behind, if the topic is the copy of an engine's topic. Retention waits
/// for that group, because the engine can hold further records meanwhile.
pub(super) fn awaited_group<'a>(
    shared: &Shared,
    groups: &Groups,
    log: &'a ShardLog,
    topic: &TopicState,
) -> Option<&'a GroupState> {
    let ids = groups.of_topic(topic.id);
    if ids.is_empty() || !is_engine_topic(shared, &topic.vhost, &topic.spec.name) {
        return None;
    }
    ids.iter().filter_map(|id| log.logged().group(*id)).min_by_key(|group| group.floor())
}

/// Refuses a record of an engine while a group keeps one of its topics above a retention limit.
pub(super) fn check_groups(shard: &mut Shard, targets: &Targets) -> Result<(), BrokerError> {
    for &id in &targets.topics {
        let Some(topic) = shard.log.logged().topic(id) else { continue };
        let Some(slowest) = awaited_group(&shard.ctx.shared, &shard.groups, &shard.log, topic) else {
            continue;
        };
        let excess = excess_offsets(topic, &shard.ctx.shared.limits, u64::MAX, shard.ctx.now.wall_ms);
        let Some(last) = excess.take(WORK_BATCH_MAX).last() else { continue };
        if last >= slowest.floor() {
            let topic = topic.spec.name.clone();
            let group = slowest.spec.name.clone();
            return Err(BrokerError::GroupBehind { topic, group });
        }
        // Removing the settled excess now saves the next check from visiting it again.
        shard.log.truncate_topic(id, Offset(last + 1));
        group::on_retention(shard, id);
    }
    Ok(())
}
