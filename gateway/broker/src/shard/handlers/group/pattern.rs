//! Groups that follow a pattern. Each reads its own [backlog](crate::types::backlog).
//!
//! The backlog, its binding and the group are created in one block, and deleted in one. Clients address the group by
//! the pattern. A group that 0.1.4 has stored names the backlog instead, so its pattern is the key of the binding.

use framegate_storage::Lsn;
use smallvec::smallvec;

use crate::AMQ_TOPIC;
use crate::access::is_private_group;
use crate::shard::handlers::{Shard, define, exchange, route, topic};
use crate::state::{GroupState, TopicState};
use crate::topology::{Targets, pattern_matches};
use crate::types::backlog::{BACKLOG_TOPIC_PREFIX, is_backlog};
use crate::types::definition::{Arguments, BindTarget, BindingSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::group::{GroupSpec, GroupStart};
use crate::types::ids::{ConnectionId, Offset, QueueId, TopicId};
use crate::types::message::Envelope;
use crate::types::name::Name;

/// Returns the topic or pattern by which clients know a group.
pub(crate) fn source_of(shard: &Shard, group: &GroupState) -> Name {
    let topic = &group.spec.topic;
    let binding = is_backlog(topic).then(|| shard.topology.bindings(&group.vhost, None, Some(topic)).pop());
    binding.flatten().map_or_else(|| topic.clone(), |binding| binding.key)
}

/// Returns the backlogs whose patterns match a topic.
pub(crate) fn backlogs_of<'a>(shard: &'a Shard, vhost: &Name, topic: &Name) -> Vec<&'a TopicState> {
    let bound = shard.topology.current().bound_topics(vhost, topic);
    bound.filter_map(|id| shard.log.logged().topic(id)).filter(|other| is_backlog(&other.spec.name)).collect()
}

pub(super) fn find(shard: &Shard, vhost: &Name, pattern: &Name, name: &Name) -> Option<QueueId> {
    // A pattern matches its own text.
    let backlogs = backlogs_of(shard, vhost, pattern);
    let ids = backlogs.iter().filter_map(|backlog| shard.groups.find(backlog.id, name));
    ids.filter_map(|id| shard.log.logged().group(id))
        .find(|group| source_of(shard, group) == *pattern)
        .map(|group| group.id)
}

/// Corrects an offset that was found for `start` in a backlog, and whether events from `start` on may be missing.
pub(super) fn locate(
    shard: &Shard,
    backlog: &TopicState,
    start: GroupStart,
    (offset, is_lost): (u64, bool),
) -> (u64, bool) {
    // The time of its creation is not stored, so any point before its first event may precede that.
    let may_precede = backlog.trimmed_to == Lsn(0) && offset == backlog.entries.first();
    match start {
        GroupStart::After(cursor) => match copy_up_to(shard, backlog, offset, cursor.position) {
            Some(copy) => (copy + 1, is_lost),
            None => (offset, is_lost || may_precede),
        },
        GroupStart::Time(_) => (offset, is_lost || may_precede),
        _ => (offset, is_lost),
    }
}

/// Returns the backlog's next event if its original is not after `position`. A copy is logged after its original, and
/// so after that event's cursor.
fn copy_up_to(shard: &Shard, backlog: &TopicState, offset: u64, position: Lsn) -> Option<u64> {
    let (offset, copy) = backlog.entries.at_or_after(offset)?;
    let source = topic::find(shard, &backlog.vhost, backlog.envelope(Offset(offset)).keys.first()?)?;
    let original = source.entries.get(source.after(Lsn(copy.lsn)).checked_sub(1)?)?;
    (original.lsn <= position.0 && original.time_ms == copy.time_ms).then_some(offset)
}

/// Creates and binds the backlog of a new group.
pub(super) fn create_backlog(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    spec: &GroupSpec,
) -> Result<TopicId, BrokerError> {
    let pattern = Name::topic_or_pattern(&spec.topic)?;
    spec.start.check_for(&pattern)?;
    if let Some(dead) = spec.dead_letter_topic.as_ref().filter(|dead| pattern_matches(&pattern, dead)) {
        let reason = "matches the group's own pattern";
        return Err(BrokerError::Invalid { what: "dead-letter topic", value: dead.to_string(), reason });
    }
    if is_backlog(&pattern) {
        return Err(BrokerError::Reserved { kind: Kind::Topic, name: pattern });
    }
    let name = unused_name(shard, vhost, &spec.name)?;
    let id = topic::find_or_create(shard, vhost, &name)?;
    let binding = BindingSpec {
        exchange: Name::from_static(AMQ_TOPIC),
        target: BindTarget::Topic(name),
        key: pattern,
        arguments: Arguments::default(),
    };
    exchange::bind(shard, connection, vhost, binding).inspect_err(|_| topic::remove(shard, id))?;
    Ok(id)
}

fn unused_name(shard: &Shard, vhost: &Name, group: &Name) -> Result<Name, BrokerError> {
    // A node of 0.1.4 finds the backlog of a webhook by the webhook's id.
    let webhook = group.strip_prefix("webhook-").filter(|_| is_private_group(group)).map(str::to_owned);
    let first = shard.log.logged().next_topic().ok_or(define::IDS_EXHAUSTED)?.0;
    webhook
        .into_iter()
        .chain((first..u32::MAX).map(|number| format!("group.{number}")))
        .filter_map(|suffix| Name::topic(&format!("{BACKLOG_TOPIC_PREFIX}{suffix}")).ok())
        .find(|name| topic::find(shard, vhost, name).is_none())
        .ok_or(define::IDS_EXHAUSTED)
}

/// Returns the backlogs that [routing has missed](route::topics_outside_amq_topic), each with an envelope that names
/// the topic by which the message matches.
pub(crate) fn missed_backlogs(
    shard: &Shard,
    envelope: &Envelope,
    targets: &Targets,
) -> Vec<(TopicId, Envelope)> {
    let mut missed = Vec::new();
    for topic in route::topics_outside_amq_topic(shard, envelope, targets) {
        let name = &topic.spec.name;
        for backlog in backlogs_of(shard, &topic.vhost, name) {
            if !targets.topics.contains(&backlog.id) {
                missed.push((backlog.id, Envelope { keys: smallvec![name.clone()], ..envelope.clone() }));
            }
        }
    }
    missed
}
