//! Moves events into and within a group's [`DeadLetterStore`].

use framegate_frame::Frame;
use framegate_storage::BodyRef;
use smallvec::smallvec;

use super::definition::{find, insert};
use super::topic_events::on_append;
use crate::access::{has_dead_letter_store, is_private_group};
use crate::limits::{DEAD_LETTERS_AGE_MS_MAX, DEAD_LETTERS_BYTES_MAX};
use crate::metrics::Metrics;
use crate::record::{Body, Record, SeqSet};
use crate::shard::group::GroupView;
use crate::shard::handlers::{Shard, publish, topic};
use crate::state::{GroupState, TopicState};
use crate::topology::Targets;
use crate::types::dead_letter_store::{DeadLetter, DeadLetterStore, StoredDeadLetters};
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::group::{Distribution, GroupSpec, GroupStart, Retry};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::message::{DeathReason, Envelope, Origin};
use crate::types::name::Name;

/// Whether a group is one that users manage. It keeps its dead letters in a store, which goes when the group does. A
/// protocol that gives a group a backoff, a dead-letter topic or a private name deals with its failures.
pub(super) fn has_own_store(group: &GroupSpec) -> bool {
    Retry { attempts_max: group.retry.attempts_max, ..Retry::default() } == group.retry
        && group.dead_letter_topic.is_none()
        && !is_private_group(&group.name)
        && !has_dead_letter_store(&group.name)
        && !DeadLetterStore::contains(&group.topic)
}

/// Returns the topics in which a group keeps the dead letters that have no other place.
pub(super) fn store_of(group: &GroupState) -> Option<DeadLetterStore> {
    if has_dead_letter_store(&group.spec.name) {
        DeadLetterStore::of(&group.spec.name).ok()
    } else if has_own_store(&group.spec) {
        DeadLetterStore::of_id(group.id)
    } else {
        DeadLetterStore::around(&group.spec.topic)
    }
}

/// Whether a group gives up on an event that its members' protocols cannot carry, instead of waiting for another member.
pub(crate) fn dead_letters_undeliverable(shard: &Shard, group: &GroupState) -> bool {
    group.spec.dead_letter_topic.is_some()
        || has_dead_letter_store(&group.spec.name)
        || shard.groups.retry_settings(group.id).attempts_max.is_some()
}

/// Describes a group's dead letters, if it has ever kept one.
pub(crate) fn describe_dead_letters(shard: &Shard, group: &GroupState) -> Option<StoredDeadLetters> {
    if group.counts.dead_lettered == 0 || DeadLetterStore::contains(&group.spec.topic) {
        return None;
    }
    let topic = store_of(group)?.dead;
    let holder = find(shard, &group.vhost, &topic, &group.spec.name).ok()?;
    let evicted = shard.log.logged().group(holder)?.counts.lost;
    Some(StoredDeadLetters { topic, count: shard.log.message_count(holder), evicted })
}

/// Deletes the dead letters that are kept under a group's id.
pub(super) fn delete(shard: &mut Shard, id: QueueId) {
    let found = shard.log.logged().group(id).zip(DeadLetterStore::of_id(id));
    if let Some(dead) =
        found.and_then(|(group, store)| Some(topic::find(shard, &group.vhost, &store.dead)?.id))
    {
        topic::remove(shard, dead);
    }
}

/// Returns the origin and the envelope of a topic's event, or of its original if it is a copy in a store.
pub(crate) fn original_of(topic: &TopicState, offset: u64) -> (Origin, Envelope) {
    let mut origin =
        Origin { vhost: topic.vhost.clone(), name: topic.spec.name.clone(), id: topic.id.0, seq: offset };
    let mut envelope = topic.envelope(Offset(offset));
    DeadLetter::restore(&mut origin, &mut envelope);
    (origin, envelope)
}

/// Returns the envelope of an event's copy in a store.
fn stored_envelope(group: &Name, reason: DeathReason, origin: &Origin, original: Envelope) -> Envelope {
    Envelope {
        deaths: vec![DeadLetter::entry(group, reason, origin, original.time_ms)],
        exchange: original.exchange,
        keys: original.keys,
        publisher: original.publisher,
        persistent: true,
        ..Envelope::default()
    }
}

/// Returns the group and the offset of each unsettled copy of a group's event in one topic of its store.
pub(super) fn find_copies_of(
    shard: &Shard,
    id: QueueId,
    (topic_id, offset): (TopicId, Offset),
    topic: &Name,
) -> Vec<(QueueId, u64)> {
    let state = shard.log.logged();
    let holder = state.group(id).and_then(|group| find(shard, &group.vhost, topic, &group.spec.name).ok());
    let Some(GroupView { group, topic }) = holder.and_then(|id| GroupView::new(state, id)) else {
        return Vec::new();
    };
    let is_of_event = |copy: &u64| group.is_unsettled(*copy) && original_of(topic, *copy).0.id == topic_id.0;
    let copies = topic.dead_letters_from(offset).filter(is_of_event);
    copies.map(|copy| (group.id, copy)).collect()
}

/// Copies an event of one group to the resent topic that the group `target` reads. The copy shares the stored body.
pub(super) fn resend_event(shard: &mut Shard, (id, offset): (QueueId, u64), target: QueueId) -> Option<()> {
    let GroupView { group, topic: source } = GroupView::new(shard.log.logged(), id)?;
    let body = Body::At(source.entries.get(offset)?.body());
    let (origin, original) = original_of(source, offset);
    let envelope = stored_envelope(&group.spec.name, DeathReason::Rejected, &origin, original);
    let envelope = Envelope { time_ms: shard.ctx.now.wall_ms, ..envelope };
    let resent = GroupView::new(shard.log.logged(), target)?.topic;
    let topic = resent.id;
    let offset = Offset(resent.entries.next());
    let lsn = shard.log.append_synced(Record::Append { topic, offset, envelope, body });
    shard.ctx.shared.messages.count_added(1);
    shard.groups.await_durable(topic, lsn, shard.log.open_lsn());
    Some(())
}

/// Returns whether an offset of a topic is a dead letter that was resent before older ones, and so is not freed yet.
pub(crate) fn was_resent(shard: &Shard, topic: &TopicState, offset: u64) -> bool {
    let mut groups = shard.groups.of_topic(topic.id).iter().filter_map(|id| shard.log.logged().group(*id));
    DeadLetterStore::is_dead_topic(&topic.spec.name) && groups.any(|group| !group.is_unsettled(offset))
}

/// Copies an event, whose body is cached, to the store's dead topic, or sends it again if it is there. Fails if a topic
/// cannot be created.
pub(super) fn append(
    shard: &mut Shard,
    id: QueueId,
    offset: u64,
    reason: DeathReason,
    store: &DeadLetterStore,
) -> Option<Result<(), BrokerError>> {
    let GroupView { group, topic: source } = GroupView::new(shard.log.logged(), id)?;
    let vhost = group.vhost.clone();
    let spec = group.spec.clone();
    let body = Body::At(source.entries.get(offset)?.body());
    let frame = shard.bodies.frame(id, offset)?.clone();
    let (origin, original) = original_of(source, offset);
    // A disabled consumer gives up on an event without trying it.
    let attempts = group.attempts(offset).saturating_add((reason != DeathReason::Disabled).into());
    let envelope = Envelope { attempts, ..stored_envelope(&spec.name, reason, &origin, original) };

    let is_resend = spec.topic == store.dead;
    if is_resend && !has_dead_letter_store(&spec.name) {
        append_resent_copy(shard, TopicId(origin.id), envelope, &frame, body)?;
        return Some(Ok(()));
    }
    let target = if is_resend {
        TopicSpec { name: store.resent.clone(), age_ms_max: None, bytes_max: None }
    } else {
        TopicSpec::stream(store.dead.clone(), Some(DEAD_LETTERS_AGE_MS_MAX), Some(DEAD_LETTERS_BYTES_MAX))
    };
    let target = match find_or_create(shard, &vhost, target, spec) {
        Ok(target) => target,
        Err(error) => return Some(Err(error)),
    };
    // The event is not routed, because only this group may get it again.
    let targets = Targets { topics: smallvec![target], ..Targets::default() };
    let mut outcome = publish::PublishOutcome::default();
    publish::publish_to_topics(shard, &vhost, envelope, &frame, Some(body), &targets, &mut outcome);
    if !is_resend {
        shard.traces.on_dead_lettered((id, Seq(offset)), Some(reason.as_str()), &shard.ctx);
        Metrics::add(&shard.ctx.shared.metrics.dead_lettered, 1);
    }
    Some(Ok(()))
}

/// Appends a dead letter to the topic that it came from. Only its group gets it, behind the events that are there.
fn append_resent_copy(
    shard: &mut Shard,
    topic: TopicId,
    letter: Envelope,
    frame: &Frame,
    body: Body,
) -> Option<()> {
    let offset = Offset(shard.log.logged().topic(topic)?.entries.next());
    let deaths = letter.deaths.iter().cloned().map(DeadLetter::resent_entry).collect();
    let envelope = Envelope { deaths, attempts: 0, time_ms: shard.ctx.now.wall_ms, ..letter };
    let (lsn, _) = shard.log.write(Record::Append { topic, offset, envelope, body }, Some(frame), true);
    shard.ctx.shared.messages.count_added(1);
    on_append(shard, topic, offset, lsn, frame);
    Some(())
}

/// Returns a topic of a store, which then has its copy of `group`.
fn find_or_create(
    shard: &mut Shard,
    vhost: &Name,
    topic: TopicSpec,
    group: GroupSpec,
) -> Result<TopicId, BrokerError> {
    let name = topic.name.clone();
    let id = topic::find_or_create_for_dead_letter(shard, vhost, topic)?;
    if find(shard, vhost, &name, &group.name).is_err() {
        // Dead letters are read in pages, whatever their keys.
        let distribution = Distribution::LoadBalance;
        let spec = GroupSpec {
            topic: name,
            start: GroupStart::Earliest,
            distribution,
            dead_letter_topic: None,
            // Only the store's own age limit removes dead letters.
            ttl_ms: None,
            ..group
        };
        insert(shard, vhost, id, spec)?;
    }
    Ok(id)
}

/// Frees the dead letters that have been resent, if `id` is the group of a dead topic.
pub(super) fn trim(shard: &mut Shard, id: QueueId, store: &DeadLetterStore) {
    let Some(GroupView { group, topic }) = GroupView::new(shard.log.logged(), id) else { return };
    if topic.spec.name == store.dead && topic.entries.first() < group.floor() {
        let first = Offset(group.floor());
        let topic = topic.id;
        shard.log.truncate_topic(topic, first);
    }
}

/// Returns the dead letters of a topic's groups, also the resent ones, whose originals `is_selected` accepts.
pub(crate) fn find_stored_copies(
    shard: &Shard,
    source: TopicId,
    is_selected: impl Fn(&Origin, &Envelope, BodyRef) -> bool,
) -> Vec<(TopicId, SeqSet)> {
    let groups = shard.groups.of_topic(source).iter().filter_map(|id| shard.log.logged().group(*id));
    // Removing events from a store does not concern its other topic.
    let groups = groups.filter(|group| !DeadLetterStore::contains(&group.spec.topic));
    let stores = groups.filter_map(|group| Some((&group.vhost, store_of(group)?)));
    let topics = stores.flat_map(|(vhost, store)| {
        [store.dead, store.resent].into_iter().filter_map(move |name| topic::find(shard, vhost, &name))
    });
    let copies_in = |topic: &TopicState, offsets: &mut dyn Iterator<Item = u64>| {
        let copies = offsets.filter(|offset| {
            let (origin, envelope) = original_of(topic, *offset);
            topic.entries.get(*offset).is_some_and(|entry| is_selected(&origin, &envelope, entry.body()))
        });
        (topic.id, SeqSet::from_unsorted(copies.map(Seq).collect()))
    };
    let resent = shard.log.logged().topic(source).map(|topic| copies_in(topic, &mut topic.resent_copies()));
    topics
        .map(|topic| copies_in(topic, &mut topic.entries.iter().map(|(offset, _)| offset)))
        .chain(resent)
        .collect()
}
