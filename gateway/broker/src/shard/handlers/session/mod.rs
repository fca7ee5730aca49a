//! Opens, detaches and ends stored sessions, and queues their messages.
//!
//! A session is a hidden queue, and the keys that start with its id; `stored` has their format. One that ends
//! with its connection has a volatile queue, and stores only its will.

pub(super) mod admission;
pub(super) mod audience;
mod backlog;
pub(super) mod outages;
mod presence;
mod readers;
mod recovery;
pub(super) mod removed;
pub(super) mod replay;
pub(super) mod retained;
pub(super) mod retained_page;
pub(super) mod status;
mod stored;
mod subscriptions;
pub(super) mod unwanted;
mod will;

use std::sync::atomic::Ordering;

use framegate_frame::Frame;

pub(super) use self::recovery::recover;
use super::publish::PublishOutcome;
use super::{Shard, consume, define, enqueue, problems, reply};
use crate::access::{Principal, Trust};
use crate::record::{Body, Record};
use crate::shard::command::{DeletedAccounts, ReplyTo};
use crate::shard::ids::{AnswerTo, is_volatile};
use crate::shard::queue::Queue;
use crate::shard::queue::death_history::hide_moves;
use crate::shard::sessions::{Session, Subscription};
use crate::shard::timers::Timer;
use crate::state::QueueState;
use crate::topology::Targets;
use crate::types::definition::QueueSpec;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::{ConnectionId, QueueId, RequestId, Seq};
use crate::types::internal::QueueRole;
use crate::types::kv::ScopedKey;
use crate::types::message::Envelope;
use crate::types::name::Name;
use crate::types::read_filter::ReadFilter;
use crate::types::removal::RemovalReason;
use crate::types::request::Reply;
use crate::types::session::{ResumedSession, SessionRequest, SessionSpec, SessionSubscription};

/// A message takes about 32 bytes of the index, so sessions add about 3 % of it between two checks of their share.
const INDEX_BYTES_PER_CHECK: usize = 1024;

/// The number of sessions that expire, or publish their wills, in one pass.
const DUE_PER_PASS: usize = 256;

/// The time between two checks of whether restored wills can be authorized.
const LOGINS_RETRY_MS: u64 = 50;

/// Handles a request, and replies when the records that it wrote are durable.
pub(super) fn handle(
    shard: &mut Shard,
    (connection, id): (ConnectionId, RequestId),
    (vhost, namespace): (Name, Name),
    principal: &Principal,
    request: SessionRequest,
) {
    let to = AnswerTo::Request(connection, id);
    let before = shard.log.last_lsn();
    let invalid = |reason| BrokerError::Invalid { what: "connection", value: connection.to_string(), reason };
    let result = match (request, shard.sessions.of_connection(connection)) {
        (SessionRequest::Open(spec), None) => {
            let key = ScopedKey { vhost, namespace, key: spec.id.as_str().into() };
            // The login may have been renewed while the request waited for its claim.
            let current = shard.outboxes.connection_reader(connection);
            let principal = current.as_deref().unwrap_or(principal);
            match admission::separate_key(&key, principal, &spec) {
                Some(separate) if shard.claims.has_claimed(connection, &separate) => {
                    let id = separate.key.to_string();
                    let opened = open(shard, connection, separate, principal, *spec);
                    opened.map(|resumed| Reply::SeparateSession { id, resumed })
                }
                _ => open(shard, connection, key, principal, *spec).map(Reply::Session),
            }
        }
        (SessionRequest::Open(_), Some(_)) => Err(invalid("already has a session")),
        (_, None) => Err(invalid("has no session")),
        (SessionRequest::Subscribe(list), Some(queue)) => {
            subscriptions::add_all(shard, queue, list, principal)
        }
        (SessionRequest::Unsubscribe(list), Some(queue)) => {
            list.iter().for_each(|ended| subscriptions::remove(shard, queue, &ended.group, &ended.pattern));
            Ok(Reply::Done)
        }
        (SessionRequest::Consume(request, shared), Some(queue)) => {
            if let Some(shared) = &shared {
                backlog::on_member_changed(shard, queue, &shared.group, &shared.pattern);
            }
            let source = shared.map_or(Ok(queue), |shared| subscriptions::group_queue(shard, queue, &shared));
            let result = source.and_then(|source| consume::start(shard, connection, source, &request));
            return consume::reply_to_start(shard, to, (connection, request.consumer), result);
        }
        (SessionRequest::CancelWill, Some(queue)) => {
            will::cancel(shard, queue);
            Ok(Reply::Done)
        }
        (SessionRequest::SetExpiry(expiry_ms), Some(queue)) => {
            if let Some(session) = shard.sessions.get_mut(queue).filter(|session| session.expiry_ms > 0) {
                session.expiry_ms = expiry_ms;
                save(shard, queue);
            }
            Ok(Reply::Done)
        }
    };
    let gate = if shard.log.last_lsn() != before {
        shard.log.request_sync();
        shard.log.last_lsn()
    } else if shard.sessions.of_connection(connection).is_some_and(|queue| !is_volatile(queue)) {
        reply::lookup_gate(shard)
    } else {
        // Nothing of this session is stored.
        return reply::ungated(shard, to, result);
    };
    reply::send(shard, to, gate, result);
    // Clients expect the confirmation of a subscription before its retained messages.
    if gate > shard.log.durable_lsn() {
        shard.outboxes.delay_deliveries(connection, gate);
    }
}

/// Resumes or creates a session. The connection has claimed its id, so no other one holds it.
fn open(
    shard: &mut Shard,
    connection: ConnectionId,
    key: ScopedKey,
    principal: &Principal,
    mut spec: SessionSpec,
) -> Result<Option<Box<ResumedSession>>, BrokerError> {
    if let Some(queue) = shard.sessions.find(&key) {
        run_due(shard, queue);
    }
    let existing = shard.sessions.find(&key);
    let writer = shard.sessions.retained_writers.writer(&key, principal.name(), &spec);
    let admission::Admitted { resumed, filter, will: new_will } =
        admission::check(shard, &key, principal, &mut spec)?;
    let queue = match resumed {
        Some(queue) => {
            unwanted::set_filter(shard, queue, filter);
            queue
        }
        None => {
            existing.into_iter().for_each(|queue| end(shard, queue, RemovalReason::QueueDeleted));
            // A connection whose session was deleted may have written keys until it closed.
            stored::delete_keys(shard, &key);
            let mut session = Session::new(key, principal.name().clone(), spec.expiry_ms, 0);
            session.account = principal.session_account();
            session.window = spec.window;
            session.trust = principal.trust();
            create(shard, session, filter, spec.messages_max)?
        }
    };
    shard.sessions.attach(queue, connection);
    presence::join_all(shard, queue, principal);
    audience::update(shard, queue);
    if let Some(session) = shard.sessions.get_mut(queue) {
        session.user = principal.name().clone();
        session.trust = principal.trust();
        session.account = principal.session_account();
        session.expiry_ms = spec.expiry_ms;
        session.window = spec.window;
        session.messages_max = Some(spec.messages_max);
        session.writer = writer;
        session.checks_read_permission = spec.checks_read_permission;
    }
    let removed = shard.log.queue(queue).map(removed::list).unwrap_or_default();
    if resumed.is_some() {
        save_with(shard, queue, &[]);
        subscriptions::update_shared_limits(shard, queue);
        will::cancel(shard, queue);
    }
    if let Some(will) = new_will {
        will::store(shard, queue, will);
    }
    shard.sessions.schedule(queue, &mut shard.ctx);
    Ok(resumed.and_then(|queue| describe_resumed(shard, queue, removed)))
}

/// Applies and stores the read permissions of a connection's new login, as `open` does for its first one.
pub(super) fn renew(shard: &mut Shard, connection: ConnectionId, principal: &Principal) {
    let Some(queue) = shard.sessions.of_connection(connection) else { return };
    let Some(session) = shard.sessions.get(queue) else { return };
    let filter = principal.read_filter(&session.key.vhost);
    if shard.sessions.filter(queue) == filter.as_ref() {
        return;
    }
    unwanted::set_filter(shard, queue, filter);
    audience::update(shard, queue);
    // The consumers of shared subscriptions may now read messages that they have passed over.
    for key in shard.consumers.keys(connection) {
        if let Some(source) = shard.consumers.queue_of(key)
            && source != queue
            && shard.log.queue(source).is_some_and(|state| state.role == QueueRole::Session)
        {
            shard.queues.forget_recipient(source, shard.consumers.recipient(key));
        }
    }
    let before = shard.log.last_lsn();
    save(shard, queue);
    if shard.log.last_lsn() != before {
        shard.log.request_sync();
    }
}

fn describe_resumed(shard: &Shard, queue: QueueId, removed: Vec<Seq>) -> Option<Box<ResumedSession>> {
    let (session, state) = shard.sessions.get(queue).zip(shard.log.queue(queue))?;
    let sent = shard.queues.get(queue)?.sent(state);
    Some(Box::new(ResumedSession {
        subscriptions: session.subscriptions().iter().map(Subscription::describe).collect(),
        sent: sent.filter_map(|seq| Some((seq, state.envelope(seq)?))).collect(),
        removed,
    }))
}

fn create(
    shard: &mut Shard,
    session: Session,
    filter: Option<ReadFilter>,
    messages_max: u64,
) -> Result<QueueId, BrokerError> {
    let spec = stored::session_spec(&session, filter.as_ref(), session.expiry_ms > 0, Some(messages_max));
    let queue = create_queue(shard, &session.key.vhost, spec)?;
    shard.sessions.insert(queue, session);
    shard.sessions.set_filter(queue, filter);
    Ok(queue)
}

fn create_queue(shard: &mut Shard, vhost: &Name, mut spec: QueueSpec) -> Result<QueueId, BrokerError> {
    stored::share_names(shard, &mut spec);
    let (id, lsn) = define::log_definition(shard, vhost, spec)?;
    let queue = Queue::new(id, lsn, &shard.log).with_declaration(None, shard.topology.version(), &shard.log);
    define::register(shard, queue);
    Ok(id)
}

fn delete_queue(shard: &mut Shard, queue: QueueId, reason: RemovalReason) {
    define::unregister(shard, queue);
    shard.sessions.scans.remove(&queue);
    shard.sessions.best_effort_from.remove(&queue);
    shard.log.delete_queue(queue, reason);
}

/// Returns the length limit that a queue gets. A lower one waits until the stored messages fit it.
fn length_limit(state: &QueueState, wanted: Option<u64>) -> Option<u64> {
    wanted.filter(|max| state.count <= *max).or(state.spec.properties.length_max.max(wanted))
}

/// Logs the expiry, the offline time and the length limit of a durable session.
fn save(shard: &mut Shard, id: QueueId) {
    let positions = shard.log.queue(id).map(removed::list).unwrap_or_default();
    save_with(shard, id, &positions);
}

/// Like [`save`], but replaces the positions of its [`removed`] messages.
fn save_with(shard: &mut Shard, id: QueueId, positions: &[Seq]) {
    let Some((session, state)) = shard.sessions.get(id).zip(shard.log.queue(id)) else { return };
    let length_max = length_limit(state, session.messages_max);
    let mut spec = stored::session_spec(session, shard.sessions.filter(id), true, length_max);
    removed::encode(positions, &mut spec);
    if !is_volatile(id) && spec != state.spec {
        stored::share_names(shard, &mut spec);
        shard.log.append(Record::UpdateQueue { id, spec: Box::new(spec) });
        shard.queues.count_arguments(id, &shard.log);
    }
}

/// Starts the expiry and the will delay of a closed connection's session.
pub(super) fn detach(shard: &mut Shard, connection: ConnectionId) {
    shard.sessions.backlogs.remove_connection(connection);
    let Some(queue) = shard.sessions.detach(connection, &shard.ctx) else { return };
    presence::leave_all(shard, queue);
    let total_ms =
        shard.sessions.get(queue).map_or(0, |session| outages::total_ms(shard, &session.key.vhost));
    if let Some(session) = shard.sessions.get_mut(queue) {
        session.earlier_outages_ms = total_ms;
    }
    // Otherwise the next start does this.
    if shard.log.is_writable() {
        run_due(shard, queue);
        mark_sent(shard, queue);
        save(shard, queue);
        subscriptions::update_shared_limits(shard, queue);
    }
    audience::update(shard, queue);
}

/// Logs what a closed connection has sent, because a restart knows only the window of an open one.
fn mark_sent(shard: &mut Shard, queue: QueueId) {
    let Some((state, entry)) = shard.log.queue(queue).zip(shard.queues.get(queue)) else { return };
    let last = entry.sent(state).last();
    if let Some(upto) = last.filter(|last| last.0 > state.delivered && !is_volatile(queue)) {
        shard.log.append(Record::Delivered { queue, upto });
    }
}

pub(super) fn on_timer(shard: &mut Shard) {
    if shard.sessions.awaits_logins && !will::can_check_logins(shard) {
        shard.ctx.schedule_after(LOGINS_RETRY_MS, Timer::Sessions);
        return;
    }
    shard.sessions.awaits_logins = false;
    if shard.log.is_writable() {
        for queue in shard.sessions.take_due(DUE_PER_PASS, &mut shard.ctx) {
            run_due(shard, queue);
        }
    }
}

/// Ends a session or publishes its will if that is due, and schedules what remains.
fn run_due(shard: &mut Shard, queue: QueueId) {
    let Some(session) = shard.sessions.get(queue) else { return };
    let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= shard.ctx.served().wall_ms);
    if is_due(session.expires_at_ms()) {
        return end(shard, queue, RemovalReason::QueueAutoDeleted);
    }
    if is_due(session.will_due_ms()) {
        will::publish(shard, queue);
    }
    shard.sessions.schedule(queue, &mut shard.ctx);
}

/// Deletes a session with its subscriptions, messages and keys, and publishes its will.
fn end(shard: &mut Shard, queue: QueueId, reason: RemovalReason) {
    while let Some(last) = shard.sessions.get(queue).and_then(|session| session.subscriptions().last()) {
        let group = last.group.clone();
        let pattern = last.pattern.clone();
        subscriptions::remove(shard, queue, &group, &pattern);
    }
    will::publish(shard, queue);
    if let Some(session) = shard.sessions.remove(queue) {
        shard.topology.restrict_session(&session.key.vhost, queue, None, false);
        stored::delete_keys(shard, &session.key);
        outages::remove_if_unused(shard, &session.key.vhost);
        delete_queue(shard, queue, reason);
    }
}

/// Ends a session for its owner or an administrator, and closes its connection.
pub(super) fn delete(shard: &mut Shard, key: &ScopedKey, principal: &Principal, reply: ReplyTo) {
    let to = shard.outboxes.register_call(reply);
    let found = shard.sessions.find(key).and_then(|queue| Some((queue, shard.sessions.get(queue)?)));
    let name = Name::new(&key.key[..key.key.floor_char_boundary(200)]).unwrap_or_default();
    let kind = Kind::Queue;
    let vhost = &key.vhost;
    let error = match found {
        _ if !shard.log.is_writable() => BrokerError::Stopping,
        Some((queue, session)) if session.belongs_to(principal) || principal.has_tag("administrator") => {
            shard.claims.evict(key);
            end(shard, queue, RemovalReason::QueueDeleted);
            return reply::gated(shard, to, Ok(Reply::Done));
        }
        Some(_) if principal.may_monitor() => principal.forbidden(Access::Configure, kind, &name, vhost),
        _ => super::not_found(kind, &name, vhost),
    };
    reply::gated(shard, to, Err(error));
}

/// Ends the sessions of deleted accounts without their wills, including those that release 0.1.2 only marked.
pub(super) fn disown(shard: &mut Shard, is_deleted: &DeletedAccounts, reply: ReplyTo) {
    let to = shard.outboxes.register_call(reply);
    if !shard.log.is_writable() {
        return reply::gated(shard, to, Err(BrokerError::Stopping));
    }
    let owned = shard
        .sessions
        .iter()
        .filter(|(_, session)| session.is_disowned() || is_deleted(&session.user, session.account));
    let queues = owned.map(|(queue, _)| queue).collect::<Vec<_>>();
    let before = shard.log.last_lsn();
    for queue in queues {
        will::cancel(shard, queue);
        // A connection closes because its login is revoked, which tells the client the reason.
        if let Some(session) = shard.sessions.get_mut(queue).filter(|session| session.connection.is_some()) {
            session.disown();
            save(shard, queue);
        } else {
            end(shard, queue, RemovalReason::QueueDeleted);
        }
    }
    if shard.log.last_lsn() == before {
        // Only the server asks, also while it starts. An earlier deletion is all that it could be waiting for.
        return reply::send(shard, to, reply::definition_gate(shard), Ok(Reply::Done));
    }
    shard.log.request_sync();
    reply::gated(shard, to, Ok(Reply::Done));
}

/// Ends the sessions of a vhost that is being deleted, without their wills.
pub(super) fn remove_vhost(shard: &mut Shard, vhost: &Name) {
    for queue in shard.sessions.in_vhost(vhost).map(|(_, queue)| queue).collect::<Vec<_>>() {
        will::cancel(shard, queue);
        end(shard, queue, RemovalReason::QueueDeleted);
    }
    shard.sessions.remove_vhost(vhost);
}

/// Adds a message to the queues of its subscribers. Returns the location of its body, if that is stored.
pub(super) fn distribute(
    shard: &mut Shard,
    envelope: &Envelope,
    frame: &Frame,
    mut body: Option<Body>,
    targets: &Targets,
    outcome: &mut PublishOutcome,
) -> Option<Body> {
    let mut add = |shard: &mut Shard, queues: &[QueueId], envelope: &Envelope| {
        count_queued(shard, queues.len());
        for &queue in queues {
            outcome.published.routed = true;
            // Transient messages must not displace the confirmed ones that wait for an absent client.
            let is_present = match shard.sessions.get(queue) {
                Some(session) if session.connection.is_some() => true,
                Some(session) if !session.is_subscribed(&envelope.keys, SessionSubscription::LIVE_ONLY) => {
                    continue;
                }
                Some(_) => false,
                None => shard.consumers.active_count(queue) > 0,
            };
            let mut has_room = false;
            if is_crowded(shard, queue) {
                unwanted::discard(shard, queue, 1);
            }
            if envelope.persistent && is_crowded(shard, queue) {
                // The queue may be longer than the limit, so a replacement counts as room.
                has_room = unwanted::drop_best_effort(shard, queue, 1) > 0;
            }
            if !has_room && is_crowded(shard, queue) {
                if is_present || envelope.persistent {
                    count_dropped(shard, queue, 1);
                    problems::on_session_full(shard, queue, envelope.key());
                }
            } else if is_present || (envelope.persistent && shard.queues.contains(queue)) {
                if shard.sessions.has_replays(queue) {
                    envelope.keys.iter().for_each(|key| replay::overtake(shard, queue, key));
                }
                let mut envelope = envelope.clone();
                hide_moves(&mut envelope);
                if let Some(ttl_s) = targets.untrusted_ttl_s
                    && shard.sessions.get(queue).is_some_and(|session| session.trust != Trust::Service)
                {
                    let ttl_ms = u64::from(ttl_s.get()) * 1000;
                    envelope.ttl_ms = Some(ttl_ms);
                    envelope.expires_at_ms = envelope.time_ms.saturating_add(ttl_ms);
                }
                let (lsn, stored) = enqueue::deliver_or_enqueue(shard, queue, &mut envelope, frame, body);
                shard.sessions.on_queued(queue, lsn);
                replay::hold_live(shard, queue);
                outcome.gate = outcome.gate.max(lsn);
                body = stored;
                outcome.published.queues += 1;
            }
        }
    };
    add(shard, &targets.sessions, envelope);
    // Routing misses the subscribers of a topic that the message reaches in another way, such as a stream.
    for &topic in &targets.topics {
        let Some(topic) = shard.log.logged().topic(topic) else { continue };
        if !(targets.via_amq_topic && envelope.keys.contains(&topic.spec.name)) {
            let queues = shard.topology.current().sessions(&topic.vhost, &topic.spec.name);
            let envelope =
                Envelope { keys: smallvec::smallvec![topic.spec.name.clone()], ..envelope.clone() };
            add(shard, &queues, &envelope);
        }
    }
    body
}

/// Counts new messages of sessions. A wide fan-out or a replay can fill the index between two periodic checks.
#[inline]
fn count_queued(shard: &mut Shard, count: usize) {
    shard.sessions.unchecked_messages += count;
    if shard.sessions.unchecked_messages > shard.ctx.shared.limits.index_bytes_max / INDEX_BYTES_PER_CHECK {
        measure_share(shard);
    }
}

#[inline]
fn is_crowded(shard: &Shard, queue: QueueId) -> bool {
    shard.sessions.crowded_length.is_some_and(|max| shard.log.message_count(queue) >= max)
}

/// Counts and logs the messages that a full queue drops, if it is that of a session or a shared subscription.
pub(super) fn count_dropped(shard: &mut Shard, queue: QueueId, count: u64) {
    let Some(state) = shard.log.queue(queue).filter(|state| state.role == QueueRole::Session) else { return };
    shard.sessions.count_dropped(queue, &state.vhost, count);
    if shard.ctx.should_warn("session_full") {
        let vhost = &state.vhost;
        let max = state.spec.properties.length_max;
        let session = shard.sessions.get(queue).map_or("(shared)", |session| &*session.key.key);
        if shard.sessions.crowded_length.is_some() && max.is_none_or(|max| state.count < max) {
            tracing::warn!(
                ?vhost,
                ?session,
                "sessions fill their half of limits.index_bytes_max; dropping messages"
            );
        } else {
            tracing::warn!(?vhost, ?session, max, "a session's queue is full; dropping messages");
        }
    }
}

/// Checks the sessions' share of the index periodically, unless the whole index was below it when last measured.
pub(super) fn check_share(shard: &mut Shard) {
    let shared = &shard.ctx.shared;
    let is_large =
        shared.metrics.index_bytes.load(Ordering::Relaxed) > shared.limits.index_bytes_max as u64 / 2;
    if is_large || shard.sessions.crowded_length.is_some() {
        measure_share(shard);
    }
}

/// Keeps the messages of sessions within half of the index, so that absent clients cannot block publishers.
/// Above that, the queues that are longer than the average stop growing.
fn measure_share(shard: &mut Shard) {
    shard.sessions.unchecked_messages = 0;
    let max = shard.ctx.shared.limits.index_bytes_max as u64 / 2;
    let mut bytes = 0;
    let mut messages = 0;
    let mut queues = 0;
    for state in shard.log.queues().filter(|state| state.count > 0 && state.role == QueueRole::Session) {
        bytes += state.index_bytes();
        messages += state.count;
        queues += 1;
    }
    // The length does not rise with the average, which would let the total grow.
    let earlier = shard.sessions.crowded_length.unwrap_or(u64::MAX);
    shard.sessions.crowded_length = (bytes > max).then(|| earlier.min(messages / queues));
}
