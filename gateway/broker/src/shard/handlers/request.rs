//! Passes each command, task and request to its handler.

use std::mem;

use super::{
    Shard, annotations, atomic, bodies, browse, connection, consume, define, external, failure, group,
    history, job, kv, not_found, overflow, policy, problems, publish, pull, query, reply, route, session,
    settle, statistics, storage, topic, vhost,
};
use crate::access::{Action, Principal};
use crate::destination::Authorized;
use crate::lock::LockExt as _;
use crate::shard::command::{Batch, Command, Records, Task};
use crate::shard::ids::{AnswerTo, DETACHED};
use crate::shard::pacing::QueueLoad;
use crate::state::is_group;
use crate::types::error::{BrokerError, Kind};
use crate::types::ids::{ConnectionId, QueueId, Token};
use crate::types::name::Name;
use crate::types::problem::Subject;
use crate::types::request::{Query, Reply, Request};

pub(super) fn handle_command(shard: &mut Shard, command: Command) {
    if let Some(command) = policy::admit(shard, command) {
        run_command(shard, command);
    }
}

pub(super) fn run_command(shard: &mut Shard, command: Command) {
    match command {
        // After a storage failure, sessions end because their outboxes are closed.
        Command::Batch(_) if shard.log.has_failed() => {}
        Command::Batch(batch) => {
            shard.ctx.connection = batch.connection;
            handle_batch(shard, batch);
            shard.ctx.connection = DETACHED;
        }
        Command::Call { reply, .. }
        | Command::ChangeVhost { reply, .. }
        | Command::DeleteSession(_, reply)
        | Command::DisownSessions(_, reply)
        | Command::AwaitDurable(_, reply)
            if shard.log.has_failed() =>
        {
            let _ = reply.send(Err(BrokerError::StorageFailed));
        }
        Command::Call { vhost, mut task, caller, permit, reply } => {
            let to = shard.outboxes.register_call(reply);
            if let Err(error) = shard.ctx.shared.served_vhosts.check_not_removed(&vhost) {
                return reply::gated(shard, to, Err(error));
            }
            let before = shard.log.last_lsn();
            shard.ctx.caller = caller;
            if let Task::Publish(routed) = &mut *task {
                publish::handle(shard, to, DETACHED, &vhost, routed);
                overflow::enforce_limits(shard);
            } else {
                handle_task(shard, to, DETACHED, &vhost, *task);
            }
            shard.ctx.caller = None;
            shard.log.hold_permit(permit, before);
        }
        Command::AwaitDurable(records, reply) => {
            let to = shard.outboxes.register_call(reply);
            let gate = match records {
                Records::All => reply::lookup_gate(shard),
                Records::Definitions => reply::definition_gate(shard),
            };
            reply::send(shard, to, gate, Ok(Reply::Done));
        }
        Command::CallCancelled { unread } => pull::on_call_cancelled(shard, unread),
        Command::MarkUncounted(leases) => settle::mark_uncounted(shard, leases),
        Command::Connection(id, command) => connection::on_command(shard, id, command),
        Command::Started(listeners) => shard.emit().broker_started(&listeners),
        Command::LoginFailed { vhost, label, user, reason } => {
            shard.emit().login_failed(&vhost, &label, &user, &reason);
        }
        Command::Connect(new) => connection::open(shard, *new),
        Command::Disconnect(id) => connection::close(shard, id),
        Command::PublisherBlocked(id) => shard.outboxes.register_publisher(id, &shard.flow_control),
        Command::DiskChecked { free } => storage::check_resources(shard, free),
        Command::Resume(id) => connection::resume(shard, id),
        Command::StopDeliveries(id) => connection::stop_deliveries(shard, id),
        Command::EngineAnswered => external::on_answers(shard),
        Command::Report(report) => storage::on_report(shard, report),
        Command::BodiesRead { queue, bodies, requested_bytes } => {
            bodies::on_read(shard, queue, bodies, requested_bytes);
        }
        Command::Browsed { to, messages, more, jobs } => browse::on_read(shard, to, messages, more, jobs),
        Command::History { to, history } => reply::gated(shard, to, Ok(Reply::History(history))),
        Command::BodiesHashed { removal, is_interrupted } => {
            history::on_hashed(shard, removal, is_interrupted);
        }
        Command::ChangeVhost { vhost, change, reply } => vhost::handle(shard, &vhost, change, reply),
        Command::Monitor(request) => statistics::handle(shard, request),
        Command::Policy { vhost, change, reply } => policy::handle(shard, &vhost, change, reply),
        Command::PayloadsMeasured(queue, sizes) => policy::on_payloads_measured(shard, queue, sizes),
        Command::Pin(reply) => shard.compactor.pins.request(reply, &mut shard.log),
        Command::WriteBlob(request) => shard.blobs.write(request),
        Command::KvRead(request) => kv::read(shard, *request),
        Command::Store(command) => super::session_store::handle(shard, *command),
        Command::DeleteSession(request, reply) => session::delete(shard, &request.0, &request.1, reply),
        Command::DisownSessions(is_deleted, reply) => session::disown(shard, &is_deleted, reply),
        Command::Subscribe { vhost, request, reply } => topic::subscribe(shard, vhost, request, reply),
        Command::WatchGroup { vhost, topic, group, watcher } => {
            super::group::watch(shard, &vhost, &topic, &group, watcher);
        }
        Command::Unsubscribe(watch) => shard.topics.unsubscribe(watch, &mut shard.topology),
        Command::Page(request) => topic::read_page(shard, request),
        Command::SnapshotWritten(result) => {
            shard.compactor.on_snapshot_written(result, &mut shard.log, &mut shard.ctx);
        }
        Command::RelocationRead(batch) => {
            shard.compactor.on_batch_read(batch, &mut shard.log, &mut shard.ctx);
        }
        Command::StopJobs(reply) => drop(reply.send(Ok(shard.jobs.attempts.stop()))),
        // The executor intercepts these.
        Command::Stop(_) | Command::Abandon => {}
    }
}

fn handle_batch(shard: &mut Shard, batch: Batch) {
    let Batch { connection, mut tasks, permit, slot, applied } = batch;
    let mut publishes = 0;
    let mut last_publish = None;
    let before = shard.log.last_lsn();
    if let Some(vhost) = shard.outboxes.peer(connection).map(|peer| peer.vhost.clone()) {
        for index in 0..tasks.len() {
            let (id, task) = &mut tasks[index];
            if shard.failed_channels.contains(connection, *id) && failure::skip(shard, connection, *id, task)
            {
                continue;
            }
            if !policy::prepare_task(shard, &vhost, task) {
                tasks.drain(..index);
                let rest = Batch { connection, tasks, permit, slot, applied };
                return shard.policies.defer(&vhost, Command::Batch(rest));
            }
            let to = AnswerTo::Request(connection, *id);
            // A publish is large, so it is handled in place.
            if let Task::Publish(routed) = task {
                publish::handle(shard, to, connection, &vhost, routed);
                overflow::enforce_limits(shard);
                publishes += 1;
                last_publish = Some(index);
            } else {
                handle_task(shard, to, connection, &vhost, mem::replace(task, Task::Atomic(Vec::new())));
            }
        }
    }
    // The queues of the last publish stand for the whole batch. Pacing a connection that also consumes would
    // delay its acks.
    if let Some((_, Task::Publish(routed))) = last_publish.map(|index| &tasks[index])
        && !shard.consumers.is_consuming(connection)
    {
        // The first queue that keeps the slot ends the search.
        drop(routed.targets.queues.iter().try_fold(slot, |slot, &queue| {
            let load = queue_load(shard, queue);
            shard.pacing.on_batch(queue, load, publishes, slot, &mut shard.ctx)
        }));
    }
    shard.log.hold_permit(permit, before);
    if let Some(applied) = applied {
        shard.outboxes.notify_on_flush(applied);
    }
}

pub(super) fn queue_load(shard: &Shard, id: QueueId) -> QueueLoad {
    let Some(queue) = shard.queues.get(id) else { return QueueLoad::default() };
    let traffic = queue.activity.traffic();
    QueueLoad {
        ready: shard.queues.ready_count(id, &shard.log),
        unacked: queue.leased(),
        published: traffic.published,
        consumed: traffic.acked,
    }
}

pub(super) fn handle_task(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    task: Task,
) {
    // A request must not find a parent that still waits for a dropped child.
    job::fail_dropped(shard);
    match task {
        Task::Publish(mut routed) => publish::handle(shard, to, connection, vhost, &mut routed),
        Task::Atomic(tasks) => atomic::handle(shard, to, connection, vhost, tasks),
        Task::KvWrite(..) => atomic::handle(shard, to, connection, vhost, vec![task]),
        Task::Refused(error) => refuse(shard, to, vhost, error, None),
        Task::RefusedPublish(refusal, answer) => failure::refuse(shard, to, vhost, answer, *refusal),
        Task::Job(request, principal, blobs, verdicts) => {
            shard.outboxes.set_reader(to, &principal, vhost);
            match job::check_verdicts(shard, vhost, &request, &principal, verdicts) {
                Ok(()) => job::handle_request(shard, to, connection, vhost, *request, &principal, &blobs),
                Err(error) => refuse(shard, to, vhost, error, None),
            }
        }
        Task::Route(task) => route::handle(shard, to, connection, vhost, task.into_inner()),
        Task::RemoveEvents(request) => history::remove(shard, to, vhost, request.into_inner()),
        Task::EraseTopics(erasure) => history::by_pattern::advance(shard, to, vhost, &mut erasure.locked()),
        Task::SettleToken(token, request, principal) => {
            match authorize_token(shard, connection, token, &principal) {
                Ok(()) => handle(shard, to, connection, vhost, request),
                Err(error) => reply::gated(shard, to, Err(error)),
            }
        }
        Task::RestrictedRead(request, principal) => {
            shard.outboxes.set_reader(to, &principal, vhost);
            handle(shard, to, connection, vhost, request);
        }
        Task::Request(request) => handle(shard, to, connection, vhost, request),
    }
    overflow::enforce_limits(shard);
}

#[cold]
fn refuse(shard: &mut Shard, to: AnswerTo, vhost: &Name, error: BrokerError, subject: Option<&Subject>) {
    problems::on_refused(shard, vhost, &error, subject);
    reply::gated(shard, to, Err(error));
}

/// A missing queue is no problem if a topic has its name, because protocols with streams then subscribe to that.
#[cold]
fn on_consumer_refused(shard: &Shard, vhost: &Name, queue: &Name, error: &BrokerError) {
    if !matches!(error, BrokerError::NotFound { .. }) || topic::find(shard, vhost, queue).is_none() {
        problems::on_refused(shard, vhost, error, Some(&Subject::of_queue(queue)));
    }
}

/// Checks that a token is the connection's own, or that the user may consume from its queue or group. A refusal
/// does not reveal that the token is valid.
pub(super) fn authorize_token(
    shard: &Shard,
    connection: ConnectionId,
    token: Token,
    principal: &Principal,
) -> Result<(), BrokerError> {
    let (holder, queue) = shard.consumers.token_source(token).ok_or(BrokerError::UnknownDelivery)?;
    let kind = if is_group(queue) { Kind::Topic } else { Kind::Queue };
    let is_allowed = (holder == connection && holder != DETACHED)
        || shard
            .log
            .source_name(queue)
            .is_some_and(|(vhost, name)| principal.may(Action::Consume(kind, name), vhost));
    if is_allowed { Ok(()) } else { Err(BrokerError::UnknownDelivery) }
}

/// Handles a request that needs no routing.
pub(super) fn handle(
    shard: &mut Shard,
    to: AnswerTo,
    connection: ConnectionId,
    vhost: &Name,
    request: Authorized<Request>,
) {
    match request.into_inner() {
        Request::Consume(request) => {
            let key = (connection, request.consumer);
            let result = define::resolve_queue(shard, connection, vhost, &request.queue)
                .inspect_err(|error| on_consumer_refused(shard, vhost, &request.queue, error))
                .and_then(|queue| consume::start(shard, connection, queue, &request));
            consume::reply_to_start(shard, to, key, result);
        }
        Request::ConsumeGroup(request, member) => {
            let key = (connection, request.consumer);
            let result = group::consume(shard, connection, vhost, request, member);
            consume::reply_to_start(shard, to, key, result);
        }
        Request::Mailbox { consumer, prefix } => {
            let result = consume::open_reply_queue(shard, (connection, consumer), vhost, prefix);
            consume::reply_to_start(shard, to, (connection, consumer), result);
        }
        Request::Fetch(fetch) => match define::resolve_queue(shard, connection, vhost, &fetch.queue) {
            Ok(queue) => pull::start(shard, to, connection, queue, fetch, None),
            Err(error) => refuse(shard, to, vhost, error, Some(&Subject::of_queue(&fetch.queue))),
        },
        Request::FetchGroup(fetch, member) => group::fetch(shard, to, connection, vhost, fetch, member),
        Request::Credit(credit) => {
            let result = consume::set_credit(shard, connection, credit);
            // A consumer and its credit are not stored.
            reply::ungated(shard, to, result.map(|()| Reply::Done));
        }
        Request::Cancel(consumer) if shard.consumers.is_active((connection, consumer)) => {
            consume::cancel(shard, (connection, consumer));
            reply::ungated(shard, to, Ok(Reply::Done));
        }
        Request::Cancel(_) => {
            reply::ungated(shard, to, Err(not_found(Kind::Consumer, &Name::default(), vhost)));
        }
        Request::Settle(request) => settle::handle(shard, to, connection, request),
        Request::Recover(consumer) => settle::recover(shard, to, connection, consumer),
        Request::Release(consumer) => settle::release_all(shard, (connection, consumer)),
        Request::Annotate(lease, added) => {
            if let Err(error) = annotations::add(shard, connection, lease, &added) {
                // The error concerns only leases and memory, which no crash restores.
                reply::ungated(shard, to, Err(error));
            }
        }
        Request::Report(event) => connection::on_event(shard, connection, event),
        Request::Configure(options) => connection::configure(shard, connection, options),
        Request::Browse(request) => browse::handle(shard, to, connection, vhost, &request),
        Request::Define(request) => define::handle(shard, to, connection, vhost, request),
        Request::DefineAnyDurability(mut request) => {
            define::adopt_durability(shard, vhost, &mut request);
            define::handle(shard, to, connection, vhost, request);
        }
        Request::Query(Query::History(query)) => topic::read_history(shard, to, vhost, query),
        // Health checks and monitoring must answer while the disk is stalled. Presence is not stored.
        Request::Query(
            query @ (Query::Stats | Query::Connections | Query::Events { .. } | Query::Presence(_)),
        ) => {
            reply::ungated(shard, to, query::handle(shard, vhost, query));
        }
        Request::Query(query) => {
            reply::send(shard, to, reply::lookup_gate(shard), query::handle(shard, vhost, query));
        }
        // Routing turns these into other kinds of task.
        Request::Publish(_) | Request::Atomic(_) | Request::Job(_) => {
            reply::gated(shard, to, Err(BrokerError::NotSupported { what: "an unrouted publish" }));
        }
    }
}
