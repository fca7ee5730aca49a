//! Moves messages for routes. A message leaves its source in the block that adds it to the target.
//!
//! A route pulls a batch from its source, and settles each message by forwarding, discarding or *skipping*
//! it. A skipped message stays in the queue for other consumers. If the source is a topic, the route pulls
//! from its *backlog*, a private queue that collects the topic's events.

use framegate_frame::Frame;
use framegate_storage::Lsn;
use smallvec::{SmallVec, smallvec};

use super::{
    Shard, browse, define, job, lifecycle, overflow, publish, pull, quota, reply, settle, topic, trace,
    undeliverable,
};
use crate::AMQ_TOPIC;
use crate::metrics::Metrics;
use crate::record::{Body, SeqSet};
use crate::shard::ids::{AnswerTo, ConsumerKey, IdMap};
use crate::shard::log::frame_len;
use crate::shard::queue::death_history::{record_move, restore_address, unmark_reply_copy};
use crate::state::TopicState;
use crate::topology::Targets;
use crate::types::arguments::DeclarationRules;
use crate::types::backlog::with_source_topic;
use crate::types::definition::{QueueProperties, QueueSpec};
use crate::types::error::{BrokerError, Kind};
use crate::types::event::AMQ_EVENT;
use crate::types::external::ROUTE_EXCHANGE;
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::internal::{QueueRole, RESERVED_PREFIX};
use crate::types::message::{Delivery, Envelope, Origin};
use crate::types::name::Name;
use crate::types::removal::RemovalReason;
use crate::types::request::{Browsed, Define, JobError, Reply};
use crate::types::route::{Endpoint, ROUTE_CONSUMER, RouteAction, RouteTask};

pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    task: RouteTask,
) {
    let key = (connection, ROUTE_CONSUMER);
    match task {
        RouteTask::Create(endpoint) => {
            let result = find_or_create(shard, connection, vhost, &endpoint);
            reply::gated(shard, to, result.map(|_| Reply::Done));
        }
        RouteTask::Pull(fetch) => match define::resolve_queue(shard, connection, vhost, &fetch.queue) {
            Ok(queue) => {
                shard.route_pulls.register(connection, queue);
                pull::start(shard, to, connection, queue, fetch, None);
            }
            Err(error) => reply::gated(shard, to, Err(error)),
        },
        RouteTask::Settle { target, messages } => {
            let result = apply_actions(shard, key, &target, messages);
            requeue_leased(shard, key);
            match result {
                // Waiting for durability keeps a route from outrunning the disk.
                Ok((count, gate)) => reply::send(shard, to, gate, Ok(Reply::Settled { count })),
                Err(error) => reply::gated(shard, to, Err(error)),
            }
        }
        RouteTask::ReadParked { queue, first, max } => {
            match define::resolve_queue(shard, connection, vhost, &queue) {
                Ok(queue) => browse::read_parked(shard, to, queue, first, max),
                Err(error) => reply::gated(shard, to, Err(error)),
            }
        }
        RouteTask::MoveParked { target, messages } => {
            let result = move_parked(shard, key, &target, messages);
            reply_once_durable(shard, to, result);
        }
        RouteTask::Take { queue, seq, destination } => {
            let result = define::resolve_queue(shard, connection, vhost, &queue)
                .and_then(|queue| take(shard, key, queue, seq, destination));
            reply_once_durable(shard, to, result);
        }
        RouteTask::Release => {
            shard.route_pulls.unregister(connection);
            for id in shard.consumers.find_pulls(|pull| pull.key == key) {
                pull::reply_empty(shard, id);
            }
            requeue_leased(shard, key);
            // Leases are not stored, and a route must be able to stop while the disk is stalled.
            reply::ungated(shard, to, Ok(Reply::Done));
        }
    }
}

fn reply_once_durable(shard: &mut Shard, to: AnswerTo, result: Result<u64, BrokerError>) {
    match result {
        Ok(count) => {
            shard.log.request_sync();
            reply::gated(shard, to, Ok(Reply::Settled { count }));
        }
        Err(error) => reply::gated(shard, to, Err(error)),
    }
}

/// Creates an endpoint if it is missing, and returns its id if it is a queue.
fn find_or_create(
    shard: &mut Shard,
    connection: ConnectionId,
    vhost: &Name,
    endpoint: &Endpoint,
) -> Result<Option<QueueId>, BrokerError> {
    let name = endpoint.name();
    let queue = match (endpoint, shard.topology.current().queue(vhost, name)) {
        (Endpoint::Topic(_), _) => return topic::find_or_create(shard, vhost, name).map(|_| None),
        // A relay never asks the shard to create or fill an exchange.
        (Endpoint::Exchange(_), _) => Err(BrokerError::Reserved { kind: Kind::Exchange, name: name.clone() }),
        (_, None) if name.starts_with(RESERVED_PREFIX) => {
            Err(BrokerError::Reserved { kind: Kind::Queue, name: name.clone() })
        }
        (Endpoint::Jobs(_), _) => {
            job::ensure_queue(shard, connection, vhost, name).inspect(|id| shard.jobs.stats.mark_used(*id))
        }
        (Endpoint::Queue(_), None) => {
            let spec = default_spec(shard, vhost, name);
            define::create_queue(shard, connection, vhost, spec)
        }
        (Endpoint::Queue(_), id) => define::check_access(shard, connection, vhost, name, id),
    };
    queue.map(Some)
}

/// Returns the queue that a client gets by declaring it without arguments. A route needs a queue, so it is classic
/// if the vhost's default is a stream.
fn default_spec(shard: &Shard, vhost: &Name, name: &Name) -> QueueSpec {
    let spec = QueueSpec { name: name.clone(), durable: true, ..QueueSpec::default() };
    let default_type = shard.ctx.shared.default_queue_type.as_ref().and_then(|lookup| lookup(vhost));
    let rules = DeclarationRules::standard(default_type.unwrap_or_default());
    match rules.parse(spec.clone(), serde_json::Map::new(), &mut |_, _| {}) {
        Ok(Define::Queue(typed)) if typed.properties.is_quorum() => typed,
        _ => spec,
    }
}

/// Forwards, discards or skips each leased message. Returns the number of actions applied, and the LSN at
/// which they are durable.
fn apply_actions(
    shard: &mut Shard,
    key: ConsumerKey,
    target: &Endpoint,
    messages: Vec<(RouteAction, Delivery)>,
) -> Result<(u64, Lsn), BrokerError> {
    let leased = shard.consumers.leased_seqs(key);
    let mut acked = Vec::new();
    let mut skipped = Vec::new();
    let mut count = 0;
    let mut gate = Lsn(0);
    let is_move = messages.iter().any(|(action, _)| *action == RouteAction::Move);
    for (action, message) in messages {
        let seq = Seq(message.origin.seq);
        // The job, the event or the queue may have been deleted since the pull.
        if leased.binary_search(&seq).is_err() || !shard.log.contains(QueueId(message.origin.id), seq.0) {
            break;
        }
        match action {
            RouteAction::Skip => skipped.push(seq),
            RouteAction::Discard => {
                trace::on_filtered(shard, QueueId(message.origin.id), seq);
                acked.push(seq);
            }
            RouteAction::Forward | RouteAction::Move => {
                let source = QueueId(message.origin.id);
                // Publishing a job completes it, which must not release the jobs that wait for it.
                if let Endpoint::Topic(_) = target
                    && let Some(id) = job::awaited_id(shard, (source, seq))
                {
                    if count > 0 {
                        break;
                    }
                    skip(shard, key, vec![seq]);
                    return Err(JobError::Needed(id).into());
                }
                if !job::has_token(shard, source) {
                    break;
                }
                let message = (message.envelope, message.frame, message.origin);
                match forward(shard, key, target, action, message, &mut acked) {
                    Ok(lsn) => {
                        shard.jobs.rate_limits.take_token(source, shard.ctx.now);
                        gate = gate.max(lsn);
                    }
                    Err(error) if count == 0 => {
                        // A retry cannot succeed, and would hold up the messages behind this one.
                        if matches!(error, BrokerError::TooLarge { .. }) {
                            skip(shard, key, vec![seq]);
                        }
                        return Err(error);
                    }
                    Err(_) => break,
                }
            }
        }
        count += 1;
    }
    acknowledge(shard, key, acked);
    skip(shard, key, skipped);
    if is_move {
        // The removal from the source must be durable too, even if the target logs nothing.
        shard.log.request_sync();
        gate = shard.log.last_lsn();
    }
    Ok((count, gate))
}

/// Moves the messages that are still parked, and returns their number.
fn move_parked(
    shard: &mut Shard,
    key: ConsumerKey,
    target: &Endpoint,
    messages: Vec<Browsed>,
) -> Result<u64, BrokerError> {
    let mut count = 0;
    for Browsed { seq, envelope, frame, origin, .. } in messages {
        let source = QueueId(origin.id);
        // A retry or a purge may have removed the message since it was read.
        if shard.queues.get(source).and_then(|queue| queue.parked(seq).next()) != Some(seq) {
            continue;
        }
        let mut copied = Vec::new();
        match forward(shard, key, target, RouteAction::Move, (envelope, frame, origin), &mut copied) {
            Ok(_) => count += 1,
            Err(error) if count == 0 => return Err(error),
            Err(_) => break,
        }
        if !copied.is_empty() {
            lifecycle::remove(shard, source, &SeqSet::one(seq), RemovalReason::Moved);
        }
    }
    Ok(count)
}

/// Deletes or moves one ready, delayed or parked message. Returns 0 if the queue does not have it.
fn take(
    shard: &mut Shard,
    key: ConsumerKey,
    id: QueueId,
    seq: Seq,
    destination: Option<Box<(Endpoint, Browsed)>>,
) -> Result<u64, BrokerError> {
    let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get(id)) else { return Ok(0) };
    if !shard.log.contains(id, seq.0) || shard.work.is_purged(id, seq) {
        return Ok(0);
    }
    let locked = |reason| BrokerError::Locked { kind: Kind::Queue, name: state.spec.name.clone(), reason };
    if shard.log.logged().jobs.is_job(id, seq.0) {
        return Err(locked("the message is a job; retry or remove it by its job id"));
    }
    let is_parked = queue.parked(seq).next() == Some(seq);
    let ready = queue.ready();
    if !is_parked && !ready.is_delayed(seq.0) && !ready.is_ready(seq.0, state.delivery_attrs(seq)) {
        return Err(locked("a consumer holds the message; wait for it, or close its connection"));
    }
    let mut reason = RemovalReason::Deleted;
    if let Some((target, Browsed { envelope, frame, origin, .. })) = destination.map(|boxed| *boxed) {
        // The queue may have been replaced since the message was read.
        if origin.id != id.0 {
            return Ok(0);
        }
        forward(shard, key, &target, RouteAction::Move, (envelope, frame, origin), &mut Vec::new())?;
        reason = RemovalReason::Moved;
    }
    if !is_parked {
        shard.queues.withdraw(id, seq, &shard.log);
    }
    lifecycle::remove(shard, id, &SeqSet::one(seq), reason);
    Ok(1)
}

/// Adds a message to the target, unless a queue that it would reach is full.
///
/// A job that goes to a queue leaves its source here. Any other message is added to `acked`.
fn forward(
    shard: &mut Shard,
    key: ConsumerKey,
    target: &Endpoint,
    action: RouteAction,
    (mut envelope, mut frame, origin): (Envelope, Frame, Origin),
    acked: &mut Vec<Seq>,
) -> Result<Lsn, BrokerError> {
    let connection = key.0;
    let source = QueueId(origin.id);
    let seq = Seq(origin.seq);
    let vhost = &origin.vhost;
    if action == RouteAction::Move {
        restore_address(&mut envelope, target.name());
        record_move(&mut envelope, shard.ctx.now.wall_ms);
    }
    let mut envelope = Envelope {
        // A quorum queue persists even a transient message, so the copy must be persistent too.
        persistent: envelope.persistent
            || shard.log.properties(source).is_some_and(QueueProperties::is_quorum),
        deliver_at_ms: 0,
        attempts: 0,
        data_bytes: 0,
        dedup: None,
        newest_first: false,
        job_group: None,
        ..envelope
    };
    if action == RouteAction::Move {
        envelope.time_ms = shard.ctx.now.wall_ms;
    }
    // The stored expiry time may come from the source's TTL, which does not apply to the target.
    envelope.expires_at_ms = envelope.ttl_ms.map_or(0, |ttl_ms| envelope.time_ms.saturating_add(ttl_ms));

    let mut is_rewritten = false;
    let targets = if action == RouteAction::Move {
        let queue = define::resolve_queue(shard, connection, vhost, target.name())?;
        // Unlike a publish, a move must not make the target drop its head.
        if shard.queues.exceeds_limit(queue, 1, overflow::data_bytes(&frame).into(), &shard.log) {
            return Err(overflow::full_error(shard, queue));
        }
        Targets { queues: smallvec![queue], ..Targets::default() }
    } else if let Some(queue) = find_or_create(shard, connection, vhost, target)? {
        Targets { queues: smallvec![queue], ..Targets::default() }
    } else {
        if QueueRole::of(&origin.name) == QueueRole::RouteBacklog
            && let Some(named) = with_source_topic(&frame, envelope.key())
        {
            frame = named;
            is_rewritten = true;
        }
        let exchange = std::mem::replace(&mut envelope.exchange, Name::from_static(AMQ_TOPIC));
        envelope.keys = smallvec![target.name().clone()];
        // The message becomes an event of the target, whose permissions apply from now on.
        unmark_reply_copy(&mut envelope);
        let targets = publish::route(shard, vhost, &envelope, &frame).unwrap_or_default();
        // The exchange marks a broker event, whose delivery must not cause another event.
        if exchange == AMQ_EVENT {
            envelope.exchange = exchange;
        } else if !targets.external.is_empty() {
            envelope.exchange = Name::from_static(ROUTE_EXCHANGE);
        }
        targets
    };
    overflow::reserve(shard, &targets, &frame, &mut IdMap::default())?;
    if !matches!(target, Endpoint::Topic(_))
        && let Some(entry) = shard.log.logged().jobs.at(source, seq.0)
    {
        let queue = job::ensure_queue(shard, connection, vhost, target.name())?;
        settle::release(shard, key, vec![seq]);
        let outer = shard.traces.enter((source, seq));
        trace::on_forwarded(shard, connection, target.name());
        job::transfer(shard, entry, queue, target.name(), envelope);
        shard.traces.leave(outer);
        return Ok(shard.log.last_lsn());
    }
    // The copies share the stored body, unless the delivery or the route changed its attributes.
    let body = shard
        .log
        .body_reference(source, seq)
        .filter(|body| !is_rewritten && matches!(body, Body::At(stored) if stored.len == frame_len(&frame)));
    if body.is_none() {
        shard.ctx.shared.check_body(&frame)?;
    }
    quota::admit_copies(shard, &targets, &envelope, body.is_none().then(|| frame_len(&frame)), 0)?;
    acked.push(seq);
    let outer = shard.traces.enter((source, seq));
    trace::on_forwarded(shard, connection, target.name());
    let gate = publish::distribute(shard, vhost, envelope, &frame, body, &targets).gate;
    shard.traces.leave(outer);
    Ok(gate)
}

fn acknowledge(shard: &mut Shard, key: ConsumerKey, seqs: Vec<Seq>) {
    if !seqs.is_empty()
        && let Some((queue, seqs)) = settle::release(shard, key, seqs)
    {
        Metrics::add(&shard.ctx.shared.metrics.acked, seqs.len());
        lifecycle::hand_on(shard, queue, shard.log.kind(queue), seqs);
    }
}

/// Returns messages to their queue, hidden from this route.
fn skip(shard: &mut Shard, key: ConsumerKey, seqs: Vec<Seq>) {
    if !seqs.is_empty()
        && let Some((id, seqs)) = settle::release(shard, key, seqs)
        && let (Some(state), Some(queue)) = (shard.log.queue(id), shard.queues.get_mut(id))
    {
        queue.refuse(state, &seqs, shard.consumers.recipient(key));
        shard.consumers.note_refusal(key.0);
        undeliverable::requeue_for_others(shard, id, &seqs);
    }
}

/// Requeues the messages that a route still holds, and lets the other routes of the queue continue.
fn requeue_leased(shard: &mut Shard, key: ConsumerKey) {
    if let Some((queue, seqs)) = settle::release(shard, key, shard.consumers.leased_seqs(key)) {
        // This counts no attempt, and messages stay hidden from the routes that skipped them.
        undeliverable::requeue_for_others(shard, queue, &seqs);
    }
    shard.consumers.remove_if_idle(key);
    shard.route_pulls.resume(&mut shard.consumers, &mut shard.queues);
}

/// Returns the target topics that a message does not reach by their name on `amq.topic`, as with a publish to a stream.
/// Backlogs are bound to that exchange, so routing misses those of these topics.
pub(super) fn topics_outside_amq_topic<'a>(
    shard: &'a Shard,
    envelope: &'a Envelope,
    targets: &'a Targets,
) -> impl Iterator<Item = &'a TopicState> {
    let topics = targets.topics.iter().filter_map(|id| shard.log.logged().topic(*id));
    topics.filter(|topic| !(targets.via_amq_topic && envelope.keys.contains(&topic.spec.name)))
}

/// Returns the backlog queues of routes that must receive a message but are not in `targets`.
pub(super) fn missed_backlogs(
    shard: &Shard,
    envelope: &Envelope,
    targets: &Targets,
) -> SmallVec<[QueueId; 4]> {
    let mut queues = SmallVec::new();
    for topic in topics_outside_amq_topic(shard, envelope, targets) {
        queues.extend(shard.topology.current().bound_queues(&topic.vhost, &topic.spec.name).filter(|id| {
            !targets.queues.contains(id)
                && shard.log.queue(*id).is_some_and(|queue| queue.role == QueueRole::RouteBacklog)
        }));
    }
    queues
}
