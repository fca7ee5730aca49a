//! Applies policies to queues, exchanges and topics.
//!
//! An object's stored definition never includes its policies. They are selected again at every start, from
//! the stored outcomes of the patterns that need backtracking.

mod change;
mod schemas;
mod store;
mod waiting;

pub(super) use self::change::{handle, remove_vhost};
pub(super) use self::waiting::{admit, prepare_task};
use super::{Shard, restrictions};
use crate::shard::command::PayloadSize;
use crate::shard::ids::is_volatile;
use crate::shard::log::recovery::StartError;
use crate::shard::policy::{Object, Target};
use crate::shared::ObjectKind;
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::ids::{QueueId, TopicId};
use crate::types::internal::{DIRECT_REPLY_PREFIX, is_internal, is_local_relay_queue, is_remote_relay_queue};
use crate::types::marks::Mark;
use crate::types::name::Name;
use crate::types::policy::{ObjectClass, Selection};
use crate::types::properties::QueueProperties;
use crate::types::reply_address::CONNECTION_REPLY_PREFIX;

/// What selecting the policies of an object depends on.
struct Subject {
    object: Object,
    class: ObjectClass,
    is_durable: bool,
}

/// Loads the stored policies and schemas, and applies them. Call this before the queues are registered.
pub(super) fn recover(shard: &mut Shard) -> Result<(), StartError> {
    schemas::load(shard)?;
    let vhosts = store::load(&shard.log, &shard.ctx.shared.policies)?;
    for vhost in &vhosts {
        // A vhost that stores only policies has no topology yet, but they cover its predeclared exchanges.
        shard.topology.add_vhost(vhost);
        if let Some(set) = shard.ctx.shared.policies.set(vhost).filter(|set| !set.policies.is_empty()) {
            shard.policies.on_policies_changed(vhost, &set);
        }
    }
    store::load_outcomes(shard);
    for vhost in &vhosts {
        let topics = shard.log.logged().topics_in(vhost, "", None);
        let topics: Vec<_> = topics.map(|topic| topic.id).collect();
        for target in targets(shard, vhost).into_iter().chain(topics.into_iter().map(Target::Topic)) {
            apply(shard, vhost, &target);
        }
    }
    let state = shard.log.logged();
    for topic in state.topic_vhosts().flat_map(|vhost| state.declared_topics(vhost)) {
        shard.ctx.shared.policies.declare_topic(&topic.vhost, &topic.spec);
    }
    shard.policies.start_slice();
    shard.payload_sizes.read_next(&shard.log, &shard.bodies);
    Ok(())
}

/// Gives one slice to the waiting commands of a vhost, and one to a sweep.
pub(super) fn continue_work(shard: &mut Shard) {
    shard.policies.start_slice();
    waiting::resume(shard);
    shard.policies.start_slice();
    if let Some(sweep) = shard.policies.pop_sweep().filter(|_| shard.log.is_writable()) {
        change::continue_sweep(shard, sweep);
    }
    shard.policies.start_slice();
}

/// Lists the queues and exchanges of a vhost. Queues are sorted, so that their records have a fixed order.
fn targets(shard: &Shard, vhost: &Name) -> Vec<Target> {
    let (queues, exchanges) = shard.topology.current().queues_and_exchanges(vhost);
    queues.into_iter().map(Target::Queue).chain(exchanges.into_iter().map(Target::Exchange)).collect()
}

fn queue_class(properties: &QueueProperties) -> ObjectClass {
    if properties.is_quorum() { ObjectClass::QuorumQueue } else { ObjectClass::ClassicQueue }
}

fn topic_class(spec: &TopicSpec) -> ObjectClass {
    if spec.is_stream() { ObjectClass::Stream } else { ObjectClass::Topic }
}

/// Returns `None` if the object does not exist in the vhost, or is exempt from policies: the default exchange,
/// and the queues of the broker and its plugins.
fn describe(shard: &Shard, vhost: &Name, target: &Target) -> Option<Subject> {
    let (kind, name, class, is_durable) = match target {
        Target::Queue(id) => {
            let state = shard.log.queue(*id).filter(|state| state.vhost == *vhost)?;
            if state.role.is_hidden() || state.role.is_internal() {
                return None;
            }
            (ObjectKind::Queue, &state.spec.name, queue_class(state.properties()), !is_volatile(*id))
        }
        Target::Exchange(name) => {
            let spec = shard.topology.current().exchange(vhost, name).filter(|_| !name.is_empty())?;
            (ObjectKind::Exchange, name, ObjectClass::Exchange, spec.durable)
        }
        Target::Topic(id) => {
            let topic = shard.log.logged().topic(*id).filter(|topic| topic.vhost == *vhost)?;
            (ObjectKind::Topic, &topic.spec.name, topic_class(&topic.spec), true)
        }
    };
    Some(Subject { object: (kind, name.clone()), class, is_durable })
}

/// Selects and installs the policies of an object at once.
fn apply(shard: &mut Shard, vhost: &Name, target: &Target) {
    let Some(subject) = describe(shard, vhost, target) else { return };
    let Some(matcher) = shard.policies.matcher(vhost) else { return };
    let set = shard.ctx.shared.policies.set(vhost).unwrap_or_default();
    let selection = matcher.select_now(&set, &subject.object, subject.class);
    install(shard, vhost, target, &subject, selection);
}

fn install(
    shard: &mut Shard,
    vhost: &Name,
    target: &Target,
    subject: &Subject,
    selection: Option<Selection>,
) {
    store::save_outcomes(shard, vhost, subject);
    let (kind, name) = &subject.object;
    // These queues are the backlog of a route or of a caller, which only the operator's caps limit.
    let is_backlog = matches!(target, Target::Queue(id) if is_local_relay_queue(name)
        || name.starts_with(DIRECT_REPLY_PREFIX)
        || (is_remote_relay_queue(name) && restrictions::applies(shard, *id, Mark::PolicyExempt)));
    let selection = if is_backlog { selection.and_then(Selection::without_regular) } else { selection };
    if !shard.ctx.shared.policies.select(vhost, *kind, name, selection.as_ref()) {
        return;
    }
    match target {
        Target::Queue(id) => install_in_queue(shard, *id, selection),
        Target::Exchange(name) => {
            let alternate = selection.and_then(|selection| selection.alternate_exchange());
            shard.topology.set_policy_alternate(vhost, name, alternate);
        }
        Target::Topic(id) => {
            let limits = selection.map(|selection| selection.topic_limits()).unwrap_or_default();
            shard.log.set_topic_policy(*id, limits);
        }
    }
}

fn install_in_queue(shard: &mut Shard, id: QueueId, selection: Option<Selection>) {
    let had_byte_limit = shard.log.queue(id).is_some_and(|state| state.properties().bytes_max.is_some());
    shard.log.set_queue_policy(id, selection);

    let Some(state) = shard.log.queue(id) else { return };
    shard.topology.set_dead_lettering(&state.vhost, id, Some([&state.spec.properties, state.properties()]));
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

/// Applies the policies of a new queue.
pub(super) fn apply_to_queue(shard: &mut Shard, id: QueueId) {
    if let Some(vhost) = shard.log.queue(id).map(|state| state.vhost.clone()) {
        apply(shard, &vhost, &Target::Queue(id));
    }
}

pub(super) fn apply_to_exchange(shard: &mut Shard, vhost: &Name, name: &Name) {
    apply(shard, vhost, &Target::Exchange(name.clone()));
}

/// Applies the policies of a topic that was created or declared. The next retention sweep enforces them.
pub(super) fn apply_to_topic(shard: &mut Shard, id: TopicId) {
    let Some(topic) = shard.log.logged().topic(id) else { return };
    if !topic.is_implicit() {
        shard.ctx.shared.policies.declare_topic(&topic.vhost, &topic.spec);
    }
    let vhost = topic.vhost.clone();
    apply(shard, &vhost, &Target::Topic(id));
}

/// Forgets the policies of a deleted object.
pub(super) fn remove_object(shard: &mut Shard, vhost: &Name, kind: ObjectKind, name: &Name) {
    shard.ctx.shared.policies.remove_object(vhost, kind, name);
    let object = (kind, name.clone());
    if let Some(stored) = shard.policies.matcher(vhost).and_then(|matcher| matcher.forget(&object)) {
        store::replace_outcomes(shard, vhost, &object, &stored, &[]);
    }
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

/// Refuses a new queue if the vhost has reached `max-queues`. The queues of plugins are exempt.
pub(super) fn check_max_queues(shard: &Shard, vhost: &Name, name: &Name) -> Result<(), BrokerError> {
    let Some(max) = shard.ctx.shared.policies.set(vhost).and_then(|set| set.max_queues) else {
        return Ok(());
    };
    let counted = shard.log.queues().filter(|state| state.vhost == *vhost && !state.role.is_hidden());
    let counted = counted.filter(|state| !state.role.is_internal());
    let counted = counted.filter(|state| !state.spec.name.starts_with(CONNECTION_REPLY_PREFIX));
    // The topology's count is an upper bound, which saves the scan in a vhost that is below its limit.
    if (shard.topology.counts(vhost).queues as u64) < max
        || is_internal(name)
        || (counted.count() as u64) < max
    {
        return Ok(());
    }
    Err(BrokerError::Limit { what: "queues in this vhost (max-queues)", max })
}
