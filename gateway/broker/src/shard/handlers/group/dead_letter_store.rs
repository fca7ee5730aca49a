//! Moves events into and within a group's [`DeadLetterStore`].

use framegate_storage::BodyRef;
use smallvec::smallvec;

use super::definition::{find, insert};
use crate::access::has_dead_letter_store;
use crate::limits::{DEAD_LETTERS_AGE_MS_MAX, DEAD_LETTERS_BYTES_MAX};
use crate::metrics::Metrics;
use crate::record::{Body, SeqSet};
use crate::shard::group::GroupView;
use crate::shard::handlers::{Shard, publish, topic};
use crate::state::TopicState;
use crate::topology::Targets;
use crate::types::dead_letter_store::{DeadLetter, DeadLetterStore};
use crate::types::definition::TopicSpec;
use crate::types::error::BrokerError;
use crate::types::group::{Distribution, GroupSpec, GroupStart};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::message::{DeathReason, Envelope, Origin};
use crate::types::name::Name;

/// Returns the topics in which a group keeps the dead letters that have no other place.
pub(crate) fn store_of(group: &GroupSpec) -> Option<DeadLetterStore> {
    has_dead_letter_store(&group.name).then(|| DeadLetterStore::of(&group.name).ok())?
}

/// Returns the origin and the envelope of a topic's event, or of its original if it is a copy in a store.
fn original_of(topic: &TopicState, offset: u64) -> (Origin, Envelope) {
    let mut origin =
        Origin { vhost: topic.vhost.clone(), name: topic.spec.name.clone(), id: topic.id.0, seq: offset };
    let mut envelope = topic.envelope(Offset(offset));
    DeadLetter::restore(&mut origin, &mut envelope);
    (origin, envelope)
}

/// Copies an event, whose body is cached, to the store: to its resent topic if the event is a dead letter, and otherwise
/// to its dead topic. Fails if that topic cannot be created.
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
    let envelope = Envelope {
        exchange: original.exchange,
        keys: original.keys,
        publisher: original.publisher,
        persistent: true,
        attempts,
        deaths: vec![DeadLetter::entry(&spec.name, reason, &origin, original.time_ms)],
        ..Envelope::default()
    };

    let is_resend = spec.topic == store.dead;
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
        let mut spec =
            GroupSpec { topic: name, start: GroupStart::Earliest, dead_letter_topic: None, ..group };
        // Dead letters are read in pages, whatever their keys.
        if spec.distribution == Distribution::Ordered {
            spec.distribution = Distribution::LoadBalance;
        }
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

/// Returns the copies that the stores of a topic's groups have of the events that `is_selected` accepts.
pub(crate) fn find_stored_copies(
    shard: &Shard,
    source: TopicId,
    is_selected: impl Fn(&Origin, &Envelope, BodyRef) -> bool,
) -> Vec<(TopicId, SeqSet)> {
    let groups = shard.groups.of_topic(source).iter().filter_map(|id| shard.log.logged().group(*id));
    // Removing events from a store does not concern its other topic.
    let groups = groups.filter(|group| !DeadLetterStore::contains(&group.spec.topic));
    let stores = groups.filter_map(|group| Some((&group.vhost, store_of(&group.spec)?)));
    let topics = stores.flat_map(|(vhost, store)| {
        [store.dead, store.resent].into_iter().filter_map(move |name| topic::find(shard, vhost, &name))
    });
    let copies_in = |topic: &TopicState| {
        let copies = topic.entries.iter().filter(|(offset, entry)| {
            let (origin, envelope) = original_of(topic, *offset);
            is_selected(&origin, &envelope, entry.body())
        });
        (topic.id, SeqSet::from_unsorted(copies.map(|(offset, _)| Seq(offset)).collect()))
    };
    topics.map(copies_in).collect()
}
