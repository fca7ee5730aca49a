//! Removes events from a topic's history at a client's request.
//!
//! The copies that the broker keeps in order to deliver an event go too: the retained message, the messages that wait
//! for sessions and routes, and the backlogs and dead letters of groups. A copy in a client's queue or in another
//! topic has been delivered, and stays.
//!
//! If a copy can only be recognised by its content, the removal changes nothing, has the bodies read, and starts again.

pub(super) mod by_pattern;
mod originals;

use framegate_storage::{BodyRef, Lsn, Pos};
use serde_json::{Value, json};
use smallvec::smallvec;

use self::originals::Originals;
use super::{Shard, external, group, lifecycle, presence, publish, reply, session, topic};
use crate::AMQ_TOPIC;
use crate::record::SeqSet;
use crate::shard::bodies::DeferredRead;
use crate::shard::command::{BodyHashes, PendingRemoval};
use crate::shard::ids::AnswerTo;
use crate::state::{NO_BLOCK, OPEN_BLOCK, QueueState, TopicEntry, TopicState};
use crate::types::error::BrokerError;
use crate::types::history::{EventRemoval, RemovedEvents};
use crate::types::ids::{Offset, QueueId, Seq, TopicId};
use crate::types::internal::QueueRole;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::Reply;

/// The type of the event that announces a removal.
const NOTICE_TYPE: &str = "framegate.history.removed";

enum Attempt {
    /// Holds the number of events.
    Removed(u64),
    NeedsBodies(Vec<BodyRef>),
}

/// Removes the events, and replies with their number once that is durable.
pub(super) fn remove(shard: &mut Shard, to: AnswerTo, vhost: &Name, request: EventRemoval) {
    let removal = PendingRemoval { to, vhost: vhost.clone(), request, hashes: BodyHashes::default() };
    attempt(shard, Box::new(removal));
}

pub(super) fn on_hashed(shard: &mut Shard, removal: Box<PendingRemoval>, is_interrupted: bool) {
    if is_interrupted {
        reply::gated(shard, removal.to, Err(BrokerError::StorageFailed));
    } else if shard.log.is_writable() {
        attempt(shard, removal);
    } else {
        reply::gated(shard, removal.to, Err(BrokerError::Stopping));
    }
}

fn attempt(shard: &mut Shard, removal: Box<PendingRemoval>) {
    let result = match try_remove(shard, &removal) {
        Ok(Attempt::NeedsBodies(bodies)) => return read(shard, removal, bodies),
        Ok(Attempt::Removed(messages)) => Ok(Reply::Removed { messages }),
        Err(error) => Err(error),
    };
    // A repeated request finds nothing, but must also wait for the first one's record.
    shard.log.request_sync();
    reply::send(shard, removal.to, shard.log.last_lsn(), result);
}

/// Has the bodies hashed. The next attempt follows in a later pass.
pub(super) fn read(shard: &mut Shard, removal: Box<PendingRemoval>, bodies: Vec<BodyRef>) {
    let to = removal.to;
    let started = if bodies.iter().any(|body| body.block.0 == OPEN_BLOCK) {
        shard
            .deferred_reads
            .check_capacity()
            .map(|()| shard.deferred_reads.push(DeferredRead::Removal(removal)))
    } else {
        shard.bodies.readers().hash(removal, bodies)
    };
    if let Err(error) = started {
        reply::gated(shard, to, Err(error));
    }
}

fn try_remove(shard: &mut Shard, removal: &PendingRemoval) -> Result<Attempt, BrokerError> {
    let PendingRemoval { vhost, request, hashes, .. } = removal;
    let name = &request.topic;
    if external::is_engine_topic(&shard.ctx.shared, vhost, name) {
        let reason = "is stored in an external engine, such as Kafka or RocketMQ; remove its events there";
        return Err(BrokerError::Invalid { what: "topic", value: name.to_string(), reason });
    }
    // An idle topic may have been deleted while a group still has its events.
    if request.offsets.is_none()
        && topic::find(shard, vhost, name).is_none()
        && has_copies(shard, vhost, name)
    {
        topic::find_or_create(shard, vhost, name)?;
    }
    let state = topic::resolve(shard, vhost, name)?;
    let id = state.id;
    let offsets = select(state, request.offsets.as_deref());
    let notice = match request.offsets {
        Some(_) => {
            json!({"topic": name.as_str(), "offsets": offsets.iter().map(|seq| seq.0).collect::<Vec<_>>()})
        }
        None => json!({"topic": name.as_str(), "before": state.entries.next()}),
    };
    let originals = Originals::new(state, request.offsets.is_some().then_some(&offsets), hashes);
    let retained = session::retained::find(shard, vhost, name);
    let retained_ms = retained.as_ref().map_or(0, |(_, time_ms)| *time_ms);
    let retained = retained.map(|(value, _)| value).filter(|value| {
        let time_ms = publish_time(state, retained_ms, value.body.len, shard.ctx.now.wall_ms);
        originals.match_copy(value.body, None, time_ms)
    });
    let queued = find_queued_copies(shard, state, retained_ms, &originals);
    let mut copies = find_backlog_copies(shard, state, request.offsets.is_some().then_some(&offsets));
    let sources = copies.iter().map(|(backlog, offsets)| (*backlog, offsets)).chain([(id, &offsets)]);
    let dead_letters: Vec<_> = sources
        .flat_map(|(source, offsets)| {
            group::find_stored_copies(shard, source, |origin, envelope, body| {
                // A dead letter may have outlived its original, or that original's copy in a backlog.
                (origin.id == source.0 && offsets.contains(Seq(origin.seq)))
                    || if source == id {
                        request.offsets.as_ref().is_none_or(|offsets| offsets.contains(&Offset(origin.seq)))
                    } else {
                        envelope.key() == name.as_str() && originals.match_copy(body, None, envelope.time_ms)
                    }
            })
        })
        .collect();
    copies.extend(dead_letters);
    let unread = originals.into_unread();
    if !unread.is_empty() {
        return Ok(Attempt::NeedsBodies(unread));
    }

    if let Some(value) = retained {
        shard.compactor.mark_for_erasure([value.body].into_iter(), &shard.log);
        session::retained::delete(shard, value.key);
    }
    remove_queued(shard, &queued);
    for (other, offsets) in copies {
        remove_offsets(shard, other, &offsets);
    }
    let count = remove_offsets(shard, id, &offsets);
    let earlier_marks = shard.log.logged().to_erase.clone();
    shard.compactor.log_erasure(earlier_marks, &mut shard.log, &mut shard.ctx);
    if count > 0 {
        let store = shard.log.store();
        if store.caps().durable && !store.can_erase() {
            tracing::info!(storage = store.name(), "the storage cannot erase removed events from its files");
        }
        if request.notifies {
            announce(shard, vhost, name, &notice);
        }
    }
    Ok(Attempt::Removed(count))
}

/// Returns those of the `requested` offsets that have an event, or else all retained offsets.
fn select(topic: &TopicState, requested: Option<&[Offset]>) -> SeqSet {
    let Some(requested) = requested else {
        let mut all = SeqSet::default();
        all.push_run(topic.entries.first(), topic.entries.next() - topic.entries.first());
        return all;
    };
    let present = requested.iter().filter(|offset| topic.entries.get(offset.0).is_some());
    SeqSet::from_unsorted(present.map(|offset| Seq(offset.0)).collect())
}

fn entries<'a>(topic: &'a TopicState, offsets: &'a SeqSet) -> impl Iterator<Item = &'a TopicEntry> {
    let of_run = |&(first, len): &(u64, u64)| {
        topic.entries.iter_from(first).take_while(move |(offset, _)| *offset < first + len)
    };
    offsets.runs().iter().flat_map(of_run).map(|(_, entry)| entry)
}

/// Returns the offsets at which each backlog has copies of the events, or with `None`, of any event of the topic.
fn find_backlog_copies(
    shard: &Shard,
    topic: &TopicState,
    offsets: Option<&SeqSet>,
) -> Vec<(TopicId, SeqSet)> {
    let copies_in = |backlog: &TopicState| {
        let copies = match offsets {
            Some(offsets) => {
                entries(topic, offsets).filter_map(|entry| find_copy(backlog, topic, entry)).collect()
            }
            None => all_copies(backlog, &topic.spec.name),
        };
        (backlog.id, SeqSet::from_unsorted(copies))
    };
    group::backlogs_of(shard, &topic.vhost, &topic.spec.name).into_iter().map(copies_in).collect()
}

/// Returns whether a group on a pattern has an event of a topic, in its backlog or as a dead letter.
fn has_copies(shard: &Shard, vhost: &Name, topic: &Name) -> bool {
    group::backlogs_of(shard, vhost, topic).into_iter().any(|backlog| {
        let dead_letters =
            group::find_stored_copies(shard, backlog.id, |_, event, _| event.key() == topic.as_str());
        !all_copies(backlog, topic).is_empty() || dead_letters.iter().any(|(_, offsets)| !offsets.is_empty())
    })
}

/// Includes the copies that a group has kept for longer than the topic has kept their originals.
fn all_copies(backlog: &TopicState, topic: &Name) -> Vec<Seq> {
    let offsets = backlog.entries.iter().map(|(offset, _)| offset);
    offsets.filter(|offset| backlog.envelope(Offset(*offset)).keys.contains(topic)).map(Seq).collect()
}

/// A publish appends to its topic first, and then to the backlogs. The copy is therefore the backlog's next event,
/// unless that is newer than the topic's next event too.
fn find_copy(backlog: &TopicState, topic: &TopicState, original: &TopicEntry) -> Option<Seq> {
    let (offset, next) = backlog.entries.at_or_after(backlog.after(Lsn(original.lsn)))?;
    let successor = topic.entries.at_or_after(topic.after(Lsn(original.lsn)));
    let is_copy = successor.is_none_or(|(_, successor)| next.lsn < successor.lsn)
        && next.time_ms == original.time_ms
        && backlog.envelope(Offset(offset)).key() == topic.spec.name.as_str();
    is_copy.then_some(Seq(offset))
}

/// Returns when the message of `len` bytes that was retained at `at_ms` had been published.
///
/// `retained_ms` is the time of the current retained message. If that is a later message, or if its time is zero because
/// release 0.1.3 stored it, the newest event that fits stands for the original.
fn publish_time(topic: &TopicState, retained_ms: u64, len: u32, at_ms: u64) -> u64 {
    if (1..=at_ms).contains(&retained_ms) {
        return retained_ms;
    }
    let mut newest_first = topic.entries.iter_below(topic.since(at_ms + 1)).map(|(_, event)| event);
    newest_first.find(|event| event.len == len).map_or(0, |event| event.time_ms)
}

/// A copy of an event in one of the broker's own queues.
struct QueuedCopy {
    queue: QueueId,
    seq: Seq,
    body: BodyRef,
}

/// Returns the copies that wait for sessions, shared subscriptions and routes, grouped by queue.
fn find_queued_copies(
    shard: &Shard,
    topic: &TopicState,
    retained_ms: u64,
    originals: &Originals<'_>,
) -> Vec<QueuedCopy> {
    let name = &topic.spec.name;
    let bound: Vec<_> = shard.topology.current().bound_queues(&topic.vhost, name).collect();
    let may_have_copies = |queue: &&QueueState| match queue.role {
        // A session keeps the messages of a subscription that has ended.
        QueueRole::Session => queue.vhost == topic.vhost,
        QueueRole::RouteBacklog | QueueRole::LocalRelay => bound.contains(&queue.id),
        _ => false,
    };
    let mut copies = Vec::new();
    for queue in shard.log.queues().filter(may_have_copies) {
        for (number, slot) in queue.slots.iter().filter(|(_, slot)| originals.has_length(slot.len)) {
            let seq = Seq(number);
            let Some(envelope) = queue.envelope(seq).filter(|envelope| envelope.keys.contains(name)) else {
                continue;
            };
            // A retained message has the time at which it was queued.
            let time_ms = match envelope.retained_for() {
                Some(_) => publish_time(topic, retained_ms, slot.len, slot.time_ms),
                None => slot.time_ms,
            };
            let body = BodyRef { block: Pos(slot.block), offset: slot.offset, len: slot.len };
            if !shard.work.is_purged(queue.id, seq)
                && originals.match_copy(body, shard.bodies.frame(queue.id, number), time_ms)
            {
                copies.push(QueuedCopy { queue: queue.id, seq, body });
            }
        }
    }
    copies
}

/// Removes queued copies. Even one that has been sent goes, so that it is not sent again.
fn remove_queued(shard: &mut Shard, copies: &[QueuedCopy]) {
    let stored = copies.iter().map(|copy| copy.body).filter(|body| body.block.0 != NO_BLOCK);
    shard.compactor.mark_for_erasure(stored, &shard.log);
    for of_queue in copies.chunk_by(|a, b| a.queue == b.queue) {
        let id = of_queue[0].queue;
        let seqs = SeqSet::from_unsorted(of_queue.iter().map(|copy| copy.seq).collect());
        session::removed::note(shard, id, seqs.iter());
        let Some((state, queue)) = shard.log.queue(id).zip(shard.queues.get_mut(id)) else { continue };
        for seq in seqs.iter() {
            queue.revoke(state, seq);
        }
        lifecycle::remove(shard, id, &seqs, RemovalReason::Deleted);
        shard.queues.mark_dirty(id);
    }
}

/// Removes events from one topic, its groups and the buffers of its subscribers. Returns their number.
fn remove_offsets(shard: &mut Shard, id: TopicId, offsets: &SeqSet) -> u64 {
    let Some(topic) = shard.log.logged().topic(id).filter(|_| !offsets.is_empty()) else { return 0 };
    shard.compactor.mark_for_erasure(entries(topic, offsets).map(TopicEntry::body), &shard.log);
    let vhost = topic.vhost.clone();
    let removed = RemovedEvents { vhost, topic: topic.spec.name.clone(), id, runs: offsets.runs().to_vec() };
    shard.topics.withdraw(removed, &shard.topology, &shard.ctx.shared);
    let count = shard.log.remove_events(id, offsets.clone());
    group::on_removal(shard, id, offsets);
    count
}

/// Publishes the notice as an ordinary event of the topic, so that a page which is offline gets it when it resumes.
fn announce(shard: &mut Shard, vhost: &Name, topic: &Name, notice: &Value) {
    let Some(frame) = presence::build_event(&mut shard.ctx, "/framegate/history", NOTICE_TYPE, topic, notice)
    else {
        return shard.ctx.shared.messages.count_dropped_event();
    };
    let envelope = Envelope {
        exchange: Name::from_static(AMQ_TOPIC),
        keys: smallvec![topic.clone()],
        time_ms: shard.ctx.now.wall_ms,
        persistent: true,
        ..Envelope::default()
    };
    let targets = publish::route(shard, vhost, &envelope, &frame).unwrap_or_default();
    if !publish::distribute_own(shard, vhost, envelope, &frame, None, &targets, "the notice of a removal") {
        shard.ctx.shared.messages.count_dropped_event();
    }
}
