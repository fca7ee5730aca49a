//! Changes policies, and applies them to queues, exchanges and topics.
//!
//! An object's stored definition never includes its policies. They are selected again at every start.

mod store;

use super::{Shard, reply, topic};
use crate::record::Record;
use crate::shard::command::{PayloadSize, ReplyTo};
use crate::shard::log::recovery::StartError;
use crate::shard::queue::is_hidden;
use crate::shared::ObjectKind;
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::ids::{QueueId, TopicId};
use crate::types::internal::is_internal;
use crate::types::name::Name;
use crate::types::policy::{
    BACKTRACKING_POLICIES_MAX, ObjectClass, POLICIES_MAX, Policy, PolicyChange, PolicyKind, Selection,
};
use crate::types::request::Reply;

/// Loads the stored policies and applies them. Call this before the queues are registered.
pub(super) fn recover(shard: &mut Shard) -> Result<(), StartError> {
    for vhost in store::load(&shard.log, &shard.ctx.shared.policies)? {
        // A vhost that stores only policies has no topology yet, but they cover its predeclared exchanges.
        shard.topology.add_vhost(&vhost);
        apply_to_queues(shard, &vhost, &|_| true);
        apply_to_exchanges(shard, &vhost, &|_| true);
    }
    for id in shard.log.logged().topics().map(|topic| topic.id).collect::<Vec<_>>() {
        apply_to_topic(shard, id);
    }
    shard.payload_sizes.read_next(&shard.log, &shard.bodies);
    Ok(())
}

/// Applies a change, and replies when it is durable. The reply is `Removed` if a policy was replaced or
/// deleted.
pub(super) fn handle(shard: &mut Shard, vhost: &Name, change: PolicyChange, reply: ReplyTo) {
    if !shard.log.is_writable() {
        return;
    }
    let to = shard.outboxes.register_call(reply);
    let result = apply_change(shard, vhost, change);
    // Even a change without effect waits, because an equal one may not be durable yet.
    let gate = if result.is_ok() { shard.log.append_synced(Record::Tick) } else { shard.log.durable_lsn() };
    reply::send(shard, to, gate, result);
}

fn apply_change(shard: &mut Shard, vhost: &Name, change: PolicyChange) -> Result<Reply, BrokerError> {
    shard.ctx.shared.served_vhosts.check(vhost)?;
    match change {
        PolicyChange::Put(policy) => {
            replace(shard, vhost, (policy.kind(), policy.name().clone()), Some(policy))
        }
        PolicyChange::Delete(kind, name) => replace(shard, vhost, (kind, name), None),
        PolicyChange::MaxQueues(max) => {
            store::write_max_queues(shard, vhost, max)?;
            shard.ctx.shared.policies.edit(vhost, |set| set.max_queues = max);
            Ok(Reply::Done)
        }
        PolicyChange::TopicRetention { topic, age_ms_max, bytes_max } => {
            let current = topic::resolve(shard, vhost, &topic)?;
            let age_ms_max = age_ms_max.unwrap_or(current.spec.age_ms_max);
            let (id, bytes_max) = (current.id, bytes_max.unwrap_or(current.spec.bytes_max));
            shard
                .log
                .append(Record::DeclareTopic { id, spec: TopicSpec { name: topic, age_ms_max, bytes_max } });
            apply_to_topic(shard, id);
            Ok(Reply::Done)
        }
    }
}

fn replace(
    shard: &mut Shard,
    vhost: &Name,
    id: (PolicyKind, Name),
    new: Option<Policy>,
) -> Result<Reply, BrokerError> {
    let set = shard.ctx.shared.policies.set(vhost).unwrap_or_default();
    let (old, count) = (set.policies.get(&id).cloned(), set.policies.len());
    let others = set.policies.iter().filter(|(other, _)| **other != id);
    let backtracking = others.filter(|(_, policy)| policy.may_backtrack()).count();
    drop(set);
    let reply = if old.is_some() { Reply::Removed { messages: 0 } } else { Reply::Done };
    if old == new {
        return Ok(reply);
    }
    if old.is_none() && count >= POLICIES_MAX {
        return Err(BrokerError::Limit { what: "policies per vhost", max: POLICIES_MAX as u64 });
    }
    if new.as_ref().is_some_and(Policy::may_backtrack) && backtracking >= BACKTRACKING_POLICIES_MAX {
        let what = "policies per vhost with a backtracking pattern, such as a look-ahead";
        return Err(BrokerError::Limit { what, max: BACKTRACKING_POLICIES_MAX as u64 });
    }
    store::write_policy(shard, vhost, &id, new.as_ref())?;
    if let Some(keys) = new.as_ref().map(Policy::ignored_keys).filter(|keys| !keys.is_empty()) {
        tracing::warn!(?vhost, policy = ?id.1, ?keys, "these keys of the policy have no effect");
    }
    shard.ctx.shared.policies.edit(vhost, |set| match &new {
        Some(policy) => set.policies.insert(id, policy.clone()),
        None => set.policies.remove(&id),
    });

    let is_affected = |name: &Name| old.iter().chain(&new).any(|policy| policy.matches_name(name));
    apply_to_queues(shard, vhost, &is_affected);
    apply_to_exchanges(shard, vhost, &is_affected);
    let topics = shard.log.logged().topics();
    let topics = topics.filter(|topic| topic.vhost == *vhost && is_affected(&topic.spec.name));
    for id in topics.map(|topic| topic.id).collect::<Vec<_>>() {
        apply_to_topic(shard, id);
    }
    shard.payload_sizes.read_next(&shard.log, &shard.bodies);
    Ok(reply)
}

/// Selects the policies of an object. Returns `None` if they have not changed.
fn reselect(
    shard: &Shard,
    vhost: &Name,
    kind: ObjectKind,
    class: ObjectClass,
    name: &Name,
) -> Option<Option<Selection>> {
    let table = &shard.ctx.shared.policies;
    let selection = table.set(vhost)?.select(class, name);
    table.select(vhost, kind, name, selection.as_ref()).then_some(selection)
}

fn apply_to_queues(shard: &mut Shard, vhost: &Name, is_affected: &dyn Fn(&Name) -> bool) {
    let queues = shard.log.queues().filter(|state| state.vhost == *vhost && is_affected(&state.spec.name));
    for id in queues.map(|state| state.id).collect::<Vec<_>>() {
        apply_to_queue(shard, id);
    }
}

/// Applies the policies of a new or existing queue. The queues of the broker and its plugins are exempt.
pub(super) fn apply_to_queue(shard: &mut Shard, id: QueueId) {
    let Some(state) = shard.log.queue(id) else { return };
    if is_hidden(state) || is_internal(&state.spec.name) {
        return;
    }
    let class =
        if state.properties().is_quorum() { ObjectClass::QuorumQueue } else { ObjectClass::ClassicQueue };
    let Some(selection) = reselect(shard, &state.vhost, ObjectKind::Queue, class, &state.spec.name) else {
        return;
    };
    let had_byte_limit = state.properties().bytes_max.is_some();
    shard.log.set_queue_policy(id, selection);

    let Some(state) = shard.log.queue(id) else { return };
    let has_byte_limit = state.properties().bytes_max.is_some();
    if has_byte_limit && !had_byte_limit {
        shard.payload_sizes.add(id, state.slots.first()..state.slots.next());
    }
    let Some(queue) = shard.queues.get_mut(id) else { return };
    if has_byte_limit != had_byte_limit {
        queue.recount_bytes(state);
    }
    queue.set_unused_limit(state.properties().expires_ms, &mut shard.ctx);
    shard.queues.check_overflow(id, &shard.log);
    shard.queues.mark_dirty(id);
}

/// Counts measured messages against their queue's byte limit, and continues with the next batch.
pub(super) fn on_payloads_measured(shard: &mut Shard, id: QueueId, sizes: Vec<PayloadSize>) {
    shard.payload_sizes.on_batch_measured();
    if !shard.log.is_writable() {
        return;
    }
    for PayloadSize { seq, bytes } in sizes {
        match bytes {
            Ok(bytes) => {
                let before = shard.log.delivery_attrs(id, seq);
                shard.log.set_payload_bytes(id, seq, bytes);
                if let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id)) {
                    queue.on_resized(state, seq, before);
                }
            }
            // Compaction moved the body during the read.
            Err(tried) if shard.log.body_location(id, seq.0) != Some(tried) => {
                shard.payload_sizes.add(id, seq.0..seq.0 + 1);
            }
            // An unreadable body raises an alarm when its delivery is attempted.
            Err(_) => {}
        }
    }
    shard.queues.check_overflow(id, &shard.log);
    shard.queues.mark_dirty(id);
    shard.payload_sizes.read_next(&shard.log, &shard.bodies);
}

fn apply_to_exchanges(shard: &mut Shard, vhost: &Name, is_affected: &dyn Fn(&Name) -> bool) {
    let names = shard.topology.exchanges(vhost).into_iter().map(|spec| spec.name.clone());
    for name in names.filter(|name| !name.is_empty() && is_affected(name)).collect::<Vec<_>>() {
        apply_to_exchange(shard, vhost, &name);
    }
}

pub(super) fn apply_to_exchange(shard: &mut Shard, vhost: &Name, name: &Name) {
    if let Some(selection) = reselect(shard, vhost, ObjectKind::Exchange, ObjectClass::Exchange, name) {
        let alternate = selection.and_then(|selection| selection.alternate_exchange());
        shard.topology.set_policy_alternate(vhost, name, alternate);
    }
}

/// Applies the policies of a topic that was created or declared. The next retention sweep enforces them.
pub(super) fn apply_to_topic(shard: &mut Shard, id: TopicId) {
    let Some(topic) = shard.log.logged().topic(id) else { return };
    if !topic.is_implicit() {
        shard.ctx.shared.policies.declare_topic(&topic.vhost, &topic.spec);
    }
    let class = if topic.spec.is_stream() { ObjectClass::Stream } else { ObjectClass::Topic };
    if let Some(selection) = reselect(shard, &topic.vhost, ObjectKind::Topic, class, &topic.spec.name) {
        shard
            .log
            .set_topic_policy(id, selection.map(|selection| selection.topic_limits()).unwrap_or_default());
    }
}

/// Refuses a new queue if the vhost has reached `max-queues`. The queues of plugins are exempt.
pub(super) fn check_max_queues(shard: &Shard, vhost: &Name, name: &Name) -> Result<(), BrokerError> {
    let Some(max) = shard.ctx.shared.policies.set(vhost).and_then(|set| set.max_queues) else {
        return Ok(());
    };
    let counted = shard.log.queues().filter(|state| state.vhost == *vhost && !is_hidden(state));
    let counted = counted.filter(|state| !is_internal(&state.spec.name));
    // The topology's count is an upper bound, which saves the scan in a vhost that is below its limit.
    if (shard.topology.counts(vhost).queues as u64) < max
        || is_internal(name)
        || (counted.count() as u64) < max
    {
        return Ok(());
    }
    Err(BrokerError::Limit { what: "queues in this vhost (max-queues)", max })
}
