//! Distributes a routed message to its queues, topics and subscribers, and confirms it.
//!
//! A *watch* is a set of live topic subscriptions with the same patterns. A *receipt* holds a topic engine's
//! answer to a publish. `Answer::Cumulative` asks for a cumulative confirm.

use framegate_frame::Frame;
use framegate_storage::{Lsn, StoredBody};
use smallvec::{SmallVec, smallvec};

use super::{
    Shard, define, delayed_exchange, enqueue, ephemeral, failure, group, job, overflow, problems, reply,
    reply_copy, route, session, storage, topic, trace,
};
use crate::destination::{Address, Creation, new_queue};
use crate::metrics::{Metrics, add_in_pass};
use crate::record::{Body, Record};
use crate::shard::command::RoutedPublish;
use crate::shard::ids::{AnswerTo, IdMap};
use crate::shard::log::frame_len;
use crate::shard::queue::death_history::{hide_moves, is_cycle, record_move};
use crate::topology::{RoutingInput, Targets};
use crate::types::backlog::is_backlog;
use crate::types::error::BrokerError;
use crate::types::external::{MessageSource, Receipt};
use crate::types::headers;
use crate::types::ids::{ConnectionId, Offset, QueueId};
use crate::types::message::{Envelope, clone_keys};
use crate::types::name::Name;
use crate::types::problem::{Refusal, Subject};
use crate::types::request::{Answer, Effect, Publish, Published, Reply};
use crate::types::session::Retain;

/// The result of distributing a message.
#[derive(Default)]
pub(super) struct PublishOutcome {
    pub(super) published: Published,
    /// The message is safe once the log is durable up to here.
    pub(super) gate: Lsn,
    /// The queues that rejected the message because they are full.
    pub(super) rejected_by: SmallVec<[QueueId; 2]>,
    /// Whether the message has reached nothing, and is not retained either.
    pub(super) is_unroutable: bool,
}

impl PublishOutcome {
    pub(super) fn is_stored(&self) -> bool {
        self.published.queues > 0 || self.published.offset.is_some()
    }

    /// Counts a topic engine as a destination.
    fn add_receipt(&mut self, receipt: Option<&Receipt>) {
        let Some(receipt) = receipt else { return };
        self.published.routed = true;
        if let Some(Ok(position)) = receipt.get() {
            position.describe(&mut self.published);
        }
    }
}

/// Publishes a message, and confirms or refuses it in the way that the publisher asked for.
pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    routed: &mut RoutedPublish,
) {
    shard.outboxes.register_publisher(connection, &shard.flow_control);
    // A call always waits for a reply.
    let answer = if matches!(to, AnswerTo::Call(_)) { Answer::Reply } else { routed.publish.answer };
    trace::begin_publish(shard, vhost, routed);
    let result = check_space(shard, to, routed).and_then(|()| match routed.retain {
        Retain::Unchanged => apply(shard, to, connection, vhost, routed),
        Retain::Replace | Retain::Clear => apply_retained(shard, to, connection, vhost, routed),
    });
    trace::end_publish(shard, routed, &result);
    let outcome = match result {
        Ok(outcome) => outcome,
        Err(error) => {
            return failure::refuse(shard, to, vhost, answer, *Refusal::of_publish(error, &routed.publish));
        }
    };
    // A publisher that asked for no confirm does not learn of these refusals.
    for &queue in &outcome.rejected_by {
        let subject = Subject::of_publish(&routed.publish);
        problems::on_refused(shard, vhost, &overflow::full_error(shard, queue), Some(&subject));
    }
    if let (Some(receipt), AnswerTo::Request(_, id)) = (routed.receipt.take(), to)
        && outcome.rejected_by.is_empty()
    {
        let confirm = match answer {
            Answer::None | Answer::Part => return,
            Answer::Cumulative => Effect::Confirmed { upto: id },
            Answer::Reply => Effect::Reply(id, Ok(Reply::Published(outcome.published))),
        };
        if shard.outboxes.push_after_receipt(connection, outcome.gate, confirm, receipt) {
            storage::release_effects(shard);
        }
        return;
    }
    match (answer, outcome.rejected_by.first()) {
        (Answer::Reply, None) => {
            reply::send(shard, to, outcome.gate, Ok(Reply::Published(outcome.published)));
        }
        (Answer::Cumulative, None) => {
            if let AnswerTo::Request(_, upto) = to {
                shard.outboxes.push_ordered(connection, outcome.gate, Effect::Confirmed { upto }, &shard.log);
            }
        }
        (Answer::Reply | Answer::Cumulative, Some(&queue)) => {
            failure::tell_client(shard, to, answer, overflow::full_error(shard, queue));
        }
        _ => {}
    }
}

/// Refuses an event as a whole if one of its queues is full, so that retries leave no copies in the others.
///
/// An event has a deduplication key, or is published to a topic by a call. Any other message still reaches
/// the queues that have space, as in RabbitMQ, unless it comes from a relay.
fn check_space(shard: &mut Shard, to: AnswerTo, routed: &mut RoutedPublish) -> Result<(), BrokerError> {
    reply_copy::resolve_candidate(shard, routed);
    let RoutedPublish { publish, targets, creation, relayed, .. } = routed;
    if publish.refuse_ignored {
        check_options(shard, publish, targets)?;
    }
    if let Some(relayed) = relayed {
        return overflow::require_space(shard, targets, &publish.frame, relayed.may_drop_head);
    }
    let is_new_event = match &publish.dedup {
        Some(dedup) => shard.log.logged().original_publish(&dedup.key, shard.ctx.now.wall_ms).is_none(),
        None => creation.is_topic() && matches!(to, AnswerTo::Call(_)),
    };
    if !is_new_event {
        return Ok(());
    }
    overflow::reserve(shard, targets, &publish.frame, &mut IdMap::default())
}

/// Refuses a delay or a priority that the targets would ignore. A queue that the publish creates has no priorities.
#[cold]
pub(super) fn check_options(shard: &Shard, publish: &Publish, targets: &Targets) -> Result<(), BrokerError> {
    if publish.delay_ms > 0 && !targets.topics.is_empty() {
        let value = format!("{} ms", publish.delay_ms);
        return Err(BrokerError::Invalid { what: "delay", value, reason: "has no effect on a topic" });
    }
    let mut queues = targets.queues.iter().filter_map(|queue| shard.log.properties(*queue));
    match publish.priority {
        Some(priority @ 1..) if !queues.any(|queue| queue.has_priorities() || queue.is_quorum()) => {
            let reason = "needs a queue that was declared with a maximum priority";
            Err(BrokerError::Invalid { what: "priority", value: priority.to_string(), reason })
        }
        _ => Ok(()),
    }
}

/// Like [`apply`], and then changes the retained message of the key.
#[cold]
fn apply_retained(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    routed: &mut RoutedPublish,
) -> Result<PublishOutcome, BrokerError> {
    if let Some(key) = routed.publish.keys.first().filter(|_| routed.retain == Retain::Replace) {
        session::retained::admit(shard, vhost, key, frame_len(&routed.publish.frame), &mut 0)?;
    }
    session::retained::reroute(shard, vhost, routed);
    let mut outcome = apply(shard, to, connection, vhost, routed)?;
    if !outcome.published.duplicate && outcome.rejected_by.is_empty() {
        outcome.gate = outcome.gate.max(session::retained::apply(shard, vhost, routed));
    }
    Ok(outcome)
}

/// Publishes a message unless it is a duplicate. An unroutable mandatory message is returned to its sender.
pub(super) fn apply(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    routed: &mut RoutedPublish,
) -> Result<PublishOutcome, BrokerError> {
    if routed.address == Address::Ephemeral {
        return Ok(ephemeral::publish(shard, vhost, &routed.publish, &mut routed.targets));
    }
    let is_mandatory = routed.publish.mandatory && routed.address != Address::Reply;
    let RoutedPublish { publish, targets, creation, blob, receipt, deaths, source, relayed, retain, .. } =
        routed;
    if receipt.is_some() && targets.is_empty() {
        // The message is counted and announced when it is read back from the engine.
        let mut outcome = PublishOutcome::default();
        outcome.add_receipt(receipt.as_ref());
        return Ok(outcome);
    }
    let now_ms = shard.ctx.now.wall_ms;
    if let Some(dedup) = &publish.dedup
        && let Some(original) = shard.log.logged().original_publish(&dedup.key, now_ms)
    {
        if original.content != dedup.content {
            return Err(BrokerError::Conflict);
        }
        let cursor = original.offset.map(|_| shard.topics.cursor(original.lsn));
        let published = Published {
            offset: original.offset,
            cursor,
            duplicate: true,
            routed: true,
            ..Published::default()
        };
        return Ok(PublishOutcome { published, gate: original.lsn, ..PublishOutcome::default() });
    }
    create_targets(shard, connection, vhost, publish, creation, targets)?;
    add_in_pass(&shard.ctx.shared.metrics.published, 1);
    add_in_pass(&shard.ctx.shared.metrics.published_bytes, publish.frame.as_bytes().len() as u64);
    let emits_events = *source != MessageSource::BrokerEvent;
    if emits_events {
        shard.emit().message_published(vhost, publish);
    }

    let body = blob_reference(shard, blob.as_ref());
    let mut envelope = build_envelope(publish, now_ms);
    envelope.deaths = std::mem::take(deaths);
    if relayed.is_some_and(|relayed| relayed.is_to_queue) {
        // The history may be a publisher's copy of old headers, so it must not count as a cycle.
        record_move(&mut envelope, now_ms);
    }
    if *source == MessageSource::DeadLetter {
        let in_cycle =
            |id| shard.log.queue(id).is_some_and(|queue| is_cycle(&queue.spec.name, &envelope.deaths));
        targets.queues.retain(|id| !in_cycle(*id));
    }
    if !targets.sessions.is_empty() {
        session::unwanted::skip_publisher(shard, connection, vhost, &publish.keys, targets);
        if is_mandatory || publish.answer == Answer::Reply || matches!(to, AnswerTo::Call(_)) {
            session::audience::skip_if_unreceivable(shard, vhost, publish, targets);
        }
    }
    let mut outcome = distribute(shard, vhost, envelope, &publish.frame, body, targets);
    outcome.add_receipt(receipt.as_ref());
    if emits_events && outcome.is_stored() {
        shard.emit().message_routed(vhost, publish, targets);
    }
    if !outcome.published.routed {
        add_in_pass(&shard.ctx.shared.meter.unroutable[usize::from(is_mandatory)], 1);
        outcome.is_unroutable = *retain == Retain::Unchanged;
    }
    if outcome.is_unroutable {
        problems::on_unroutable(shard, vhost, publish, is_mandatory);
    }
    if is_mandatory
        && !outcome.published.routed
        && let AnswerTo::Request(_, id) = to
    {
        shard.emit().message_returned(vhost, publish);
        let envelope = Box::new(build_envelope(publish, now_ms));
        let effect = Effect::Returned { id, envelope, frame: publish.frame.clone() };
        shard.outboxes.push_ordered(connection, Lsn(0), effect, &shard.log);
    }
    Ok(outcome)
}

#[inline]
pub(super) fn build_envelope(publish: &Publish, now_ms: u64) -> Envelope {
    Envelope {
        newest_first: false,
        job_group: None,
        exchange: publish.exchange.clone(),
        keys: clone_keys(&publish.keys),
        persistent: publish.persistent,
        priority: publish.priority,
        deliver_at_ms: if publish.delay_ms == 0 { 0 } else { now_ms.saturating_add(publish.delay_ms) },
        expires_at_ms: publish.ttl_ms.map_or(0, |ttl_ms| now_ms.saturating_add(ttl_ms).max(1)),
        ttl_ms: publish.ttl_ms,
        data_bytes: 0,
        time_ms: now_ms,
        dedup: publish.dedup,
        publisher: publish.publisher.clone(),
        attempts: 0,
        deaths: Vec::new(),
        annotations: None,
    }
}

/// Returns a reference to a body that was stored as a blob, and counts it towards the next snapshot.
pub(super) fn blob_reference(shard: &mut Shard, blob: Option<&StoredBody>) -> Option<Body> {
    let location = blob?.at;
    shard.compactor.on_blob_stored(location.len);
    Some(Body::At(location))
}

/// Creates the topic or queue named by the routing key if the publish asks for that, and updates `targets`.
pub(super) fn create_targets(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    publish: &Publish,
    creation: &Creation,
    targets: &mut Targets,
) -> Result<(), BrokerError> {
    let Some(key) = publish.keys.first() else { return Ok(()) };
    if let Creation::CountedTopic(publisher) = creation
        && topic::find(shard, vhost, key).is_none()
    {
        shard.ctx.shared.user_rates.admit_topic(publisher, shard.ctx.now.mono_ms)?;
    }
    if creation.is_topic() {
        let topic = topic::find_or_create(shard, vhost, key)?;
        if !targets.topics.contains(&topic) {
            targets.topics.insert(0, topic);
        }
    }
    shard.queues.remove_stale_targets(targets);
    if let Creation::Queue(principal) = creation
        && targets.queues.is_empty()
        && targets.topics.is_empty()
    {
        let queue = match shard.topology.current().queue(vhost, key) {
            Some(queue) => queue,
            None => define::create_queue(shard, connection, vhost, new_queue(principal, key, vhost)?)?,
        };
        targets.queues.push(queue);
    }
    Ok(())
}

/// Routes a message that the broker republishes. Returns `None` if its exchange does not exist.
pub(super) fn route(shard: &Shard, vhost: &Name, envelope: &Envelope, frame: &Frame) -> Option<Targets> {
    let input = RoutingInput {
        keys: &envelope.keys,
        headers: &|visit| shard.ctx.shared.headers.read_on_shard(frame, visit),
        property: &|property| headers::property(frame, property),
        delayed: false,
        from_engine: false,
    };
    let mut targets = Targets::default();
    shard.topology.current().route_message(vhost, &envelope.exchange, &input, &mut targets).ok()?;
    Some(targets)
}

/// Distributes a message of the broker itself, and reports the queues that refuse it. `what` names the kind of
/// message. Returns whether all queues have accepted it.
pub(super) fn distribute_own(
    shard: &mut Shard,
    vhost: &Name,
    envelope: Envelope,
    frame: &Frame,
    body: Option<Body>,
    targets: &Targets,
    what: &str,
) -> bool {
    let key = envelope.keys.first().cloned().unwrap_or_default();
    let rejected_by = distribute(shard, vhost, envelope, frame, body, targets).rejected_by;
    problems::on_own_message_refused(shard, &rejected_by, what, &key, Some(frame));
    rejected_by.is_empty()
}

/// Adds a message to each target that still exists. All copies share one stored body.
#[must_use = "a full queue may have refused the message"]
pub(super) fn distribute(
    shard: &mut Shard,
    vhost: &Name,
    mut envelope: Envelope,
    frame: &Frame,
    mut body: Option<Body>,
    targets: &Targets,
) -> PublishOutcome {
    shard.topics.note_unretained(vhost, &envelope, targets, &mut shard.log);
    let mut outcome = PublishOutcome::default();
    for &queue in &targets.queues {
        let marked = reply_copy::envelope_for(shard, queue, &envelope, targets);
        let envelope = marked.as_ref().unwrap_or(&envelope);
        if !targets.has_space && overflow::rejects(shard, queue, envelope, frame, body).is_some() {
            outcome.rejected_by.push(queue);
        }
    }
    if outcome.rejected_by.is_empty()
        && !targets.has_reply_candidate
        && let Some(queue) = targets.only_queue().filter(|queue| shard.queues.contains(*queue))
    {
        // The most common case needs no copy of the envelope.
        (outcome.gate, _) = enqueue::deliver_or_enqueue(shard, queue, &mut envelope, frame, body);
        outcome.published.queues = 1;
        outcome.published.routed = true;
        return outcome;
    }

    outcome.published.routed = !targets.watches.is_empty() || !targets.delayed_exchanges.is_empty();
    for &queue in &targets.queues {
        if !shard.queues.contains(queue) {
            continue;
        }
        outcome.published.routed = true;
        if !outcome.rejected_by.contains(&queue) {
            let mut copy = reply_copy::envelope_for(shard, queue, &envelope, targets)
                .unwrap_or_else(|| envelope.clone());
            let (lsn, stored) = enqueue::deliver_or_enqueue(shard, queue, &mut copy, frame, body);
            outcome.gate = outcome.gate.max(lsn);
            body = stored;
            outcome.published.queues += 1;
        }
    }
    if !shard.sessions.is_empty() {
        let persistent = envelope.persistent;
        envelope.persistent &= !targets.is_transient_in_sessions;
        body = session::distribute(shard, &envelope, frame, body, targets, &mut outcome);
        envelope.persistent = persistent;
    }
    for queue in route::missed_backlogs(shard, &envelope, targets) {
        // The LSN is not needed: the topic's record is written later, so its gate covers this one.
        let mut envelope = Envelope { persistent: true, ..envelope.clone() };
        (_, body) = enqueue::deliver_or_enqueue(shard, queue, &mut envelope, frame, body);
    }
    for exchange in &targets.delayed_exchanges[..] {
        if let Some((lsn, stored)) = delayed_exchange::store(shard, vhost, exchange, &envelope, frame, body) {
            outcome.gate = outcome.gate.max(lsn);
            body = stored;
        }
    }
    if let Some(lsn) = job::accept_reply(shard, vhost, envelope.key(), frame) {
        outcome.gate = outcome.gate.max(lsn);
        outcome.published.routed = true;
    }
    hide_moves(&mut envelope);
    trace::on_broadcast(shard, &envelope, targets);
    let missed = group::missed_backlogs(shard, &envelope, targets);
    body = publish_to_topics(shard, vhost, envelope, frame, body, targets, &mut outcome);
    for (backlog, envelope) in missed {
        let targets = Targets { topics: smallvec![backlog], ..Targets::default() };
        publish_to_topics(shard, vhost, envelope, frame, body, &targets, &mut outcome);
    }
    if !outcome.published.routed {
        Metrics::add(&shard.ctx.shared.metrics.unroutable, 1);
    }
    outcome
}

/// Appends a message to the target topics, and queues it for live subscribers. Returns its stored body.
pub(super) fn publish_to_topics(
    shard: &mut Shard,
    vhost: &Name,
    mut envelope: Envelope,
    frame: &Frame,
    mut body: Option<Body>,
    targets: &Targets,
    outcome: &mut PublishOutcome,
) -> Option<Body> {
    // A relay or an engine passes on the history that a publisher wrote, which must not mark a resent copy.
    envelope.deaths.retain(|death| !is_backlog(&death.exchange));
    let mut is_retained_under_key = false;
    for (index, &topic) in targets.topics.iter().enumerate() {
        let Some(state) = shard.log.logged().topic(topic) else { continue };
        let offset = Offset(state.entries.next());
        is_retained_under_key |= state.spec.name == *envelope.key();
        // Retention and time queries use the time of the append, which is later for a dead letter.
        let is_last_use = is_retained_under_key && index + 1 == targets.topics.len();
        let mut envelope = if is_last_use { std::mem::take(&mut envelope) } else { envelope.clone() };
        envelope.time_ms = shard.ctx.now.wall_ms;
        let record = Record::Append {
            topic,
            offset,
            envelope: envelope.clone(),
            body: body.unwrap_or(Body::Memory { len: frame_len(frame) }),
        };
        let (lsn, written) = shard.log.write(record, Some(frame), true);
        body = written.or(body);
        shard.ctx.shared.messages.count_added(1);
        group::on_append(shard, topic, offset, lsn, frame);
        trace::on_append(shard, topic, offset, &envelope);
        if let Some(state) = shard.log.logged().topic(topic) {
            shard.topics.push_retained(state, offset, lsn, envelope, frame.clone());
        }

        outcome.gate = outcome.gate.max(lsn);
        outcome.published.routed = true;
        if outcome.published.offset.is_none() {
            outcome.published.offset = Some(offset);
            outcome.published.cursor = Some(shard.topics.cursor(lsn));
        }
    }
    // If the topic named by the key retains the event, subscribers of that key already receive it.
    if !targets.watches.is_empty() && !is_retained_under_key {
        shard.topics.push_unretained(vhost.clone(), envelope, frame.clone(), &shard.log);
    }
    body
}

/// Publishes the broker events that were emitted since the last call.
pub(super) fn flush_events(shard: &mut Shard) {
    while let Some(event) = shard.events.pop_pending() {
        distribute_own(
            shard,
            &event.vhost,
            event.envelope,
            &event.frame,
            None,
            &event.targets,
            "a broker event",
        );
    }
}
