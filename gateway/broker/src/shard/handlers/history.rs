//! Removes events from a topic's history at a client's request.
//!
//! The topic's retained message, and the backlogs and dead letters of webhooks, are other views of the same events, so their
//! copies go too. A copy in a queue or in another topic has been delivered, and stays.

use framegate_storage::Lsn;
use serde_json::{Value, json};
use smallvec::smallvec;

use super::{Shard, external, group, presence, problems, publish, reply, session, topic};
use crate::AMQ_TOPIC;
use crate::record::SeqSet;
use crate::routing::Targets;
use crate::shard::ids::AnswerTo;
use crate::state::{TopicEntry, TopicState};
use crate::types::backlog::is_backlog;
use crate::types::error::BrokerError;
use crate::types::history::{EventRemoval, RemovedEvents};
use crate::types::ids::{Offset, Seq, TopicId};
use crate::types::message::{Envelope, Keys};
use crate::types::name::Name;
use crate::types::request::Reply;

/// The type of the event that announces a removal.
const NOTICE_TYPE: &str = "framegate.history.removed";

/// Removes the events, and replies with their number once that is durable.
pub(super) fn remove(shard: &mut Shard, to: AnswerTo, vhost: &Name, request: &EventRemoval) {
    let result = try_remove(shard, vhost, request).map(|messages| Reply::Removed { messages });
    // A repeated request finds nothing, but must also wait for the first one's record.
    shard.log.request_sync();
    reply::send(shard, to, shard.log.last_lsn(), result);
}

fn try_remove(shard: &mut Shard, vhost: &Name, request: &EventRemoval) -> Result<u64, BrokerError> {
    let name = &request.topic;
    if external::is_engine_topic(&shard.ctx.shared, vhost, name) {
        let reason = "is stored in an external engine, such as Kafka or RocketMQ; remove its events there";
        return Err(BrokerError::Invalid { what: "topic", value: name.to_string(), reason });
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
    let mut copies = find_backlog_copies(shard, state, &offsets);
    let sources = copies.iter().map(|(backlog, offsets)| (*backlog, offsets)).chain([(id, &offsets)]);
    let dead_letters: Vec<_> = sources
        .flat_map(|(source, offsets)| {
            group::find_stored_copies(shard, source, |origin, envelope| match request.offsets {
                Some(_) => origin.id == source.0 && offsets.contains(Seq(origin.seq)),
                // A dead letter may have outlived its original.
                None => source == id || envelope.key() == name.as_str(),
            })
        })
        .collect();
    copies.extend(dead_letters);
    let retained = session::retained::find(shard, vhost, name).filter(|(value, time_ms)| {
        // Earlier releases did not store the time of a retained message.
        let is_copy =
            |entry: &TopicEntry| entry.len == value.body.len && [0, entry.time_ms].contains(time_ms);
        request.offsets.is_none() || entries(state, &offsets).any(is_copy)
    });

    if let Some((value, _)) = retained {
        shard.compactor.mark_for_erasure([value.body].into_iter(), &shard.log);
        session::retained::delete(shard, value.key);
    }
    for (other, offsets) in copies {
        remove_offsets(shard, other, &offsets);
    }
    let count = remove_offsets(shard, id, &offsets);
    let earlier_marks = shard.log.logged().to_erase.clone();
    shard.compactor.log_erasure(earlier_marks, &mut shard.log, &mut shard.ctx);
    if count > 0 {
        problems::on_events_removed(shard, vhost, name, count);
        if request.notifies {
            announce(shard, vhost, name, &notice);
        }
    }
    Ok(count)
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

/// Returns the offsets at which each backlog has copies of the events.
fn find_backlog_copies(shard: &Shard, topic: &TopicState, offsets: &SeqSet) -> Vec<(TopicId, SeqSet)> {
    let keys: Keys = smallvec![topic.spec.name.clone()];
    let mut targets = Targets::default();
    if shard.topology.current().route(&topic.vhost, AMQ_TOPIC, &keys, &|_| {}, &mut targets).is_err() {
        return Vec::new();
    }
    let topics = targets.topics.iter().filter_map(|id| shard.log.logged().topic(*id));
    let copies_in = |backlog: &TopicState| {
        let copies = entries(topic, offsets).filter_map(|entry| find_copy(backlog, &topic.spec.name, entry));
        (backlog.id, SeqSet::from_unsorted(copies.collect()))
    };
    topics.filter(|other| is_backlog(&other.spec.name)).map(copies_in).collect()
}

/// A publish appends to its topic first, and then to the backlogs. The copy is therefore the backlog's next event.
fn find_copy(backlog: &TopicState, topic: &Name, original: &TopicEntry) -> Option<Seq> {
    let (offset, next) = backlog.entries.at_or_after(backlog.after(Lsn(original.lsn)))?;
    let is_copy = next.time_ms == original.time_ms
        && next.len == original.len
        && backlog.envelope(Offset(offset)).key() == topic.as_str();
    is_copy.then_some(Seq(offset))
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
