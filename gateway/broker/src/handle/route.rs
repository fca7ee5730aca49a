//! Authorizes and routes requests on the caller's task, using the last published topology.
//!
//! A `Task` is a request that is ready for the shard. The *admission budget* limits the bytes that are
//! accepted but not yet durable.

use std::sync::atomic::Ordering;

use super::{blob, external, permissions};
use crate::AMQ_TOPIC;
use crate::limits::{DEATHS_MAX, FANOUT_BYTES_PER_QUEUE};
use crate::metrics::Metrics;
use crate::routing::{RoutingInput, Targets, Topology};
use crate::runtime::Executor;
use crate::shard::command::{RoutedPublish, Task};
use crate::shard::ids::is_volatile;
use crate::shard::queue::DELAYED_QUEUE;
use crate::shared::Shared;
use crate::types::blocking::BlockedReason;
use crate::types::definition::{ExchangeKind, HeaderValue};
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::event::AMQ_EVENT;
use crate::types::external::{ExternalMessage, MessageSource, system_time_ms};
use crate::types::ids::QueueId;
use crate::types::job_message::JOB_REPLY_PREFIX;
use crate::types::kv::WriteBatch;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{Answer, Define, JobRequest, NewJob, Publish, Request};
use crate::types::{internal, reply_address};

/// Turns a request into a task. Rejections become tasks too, so that replies stay in order.
pub(crate) fn route(shared: &Shared, principal: &Principal, vhost: &Name, request: Request) -> Task {
    match request {
        Request::Publish(publish) => route_publish(shared, principal, vhost, publish),
        Request::Atomic(requests) => {
            let tasks = requests.into_iter().map(|r| route(shared, principal, vhost, r)).collect();
            check_atomic_size(shared, Task::Atomic(tasks))
        }
        Request::Job(request) => {
            let is_atomic = matches!(*request, JobRequest::PushFlow(_) | JobRequest::Restore(_));
            let task = Task::Job(request, Box::new(principal.clone()), Vec::new());
            if is_atomic { check_atomic_size(shared, task) } else { task }
        }
        // Many clients declare a reply address before they publish to it; that must not create or change it.
        Request::Define(Define::Queue(spec))
            if internal::is_internal(&spec.name) && !principal.is_internal() && spec.stream().is_none() =>
        {
            route(shared, principal, vhost, Request::Define(Define::QueuePassive(spec.name)))
        }
        request => match permissions::check(principal, vhost, &request) {
            Ok(()) => Task::Request(request),
            Err(error) => Task::Refused(error),
        },
    }
}

/// Limits a request that must fit into one block to the larger of the message limit and the admission budget.
fn check_atomic_size(shared: &Shared, task: Task) -> Task {
    let max = shared.limits.message_bytes_max.max(shared.limits.admission_bytes_max) as u64;
    let bytes = admission_bytes(&task) as u64;
    if bytes > max { Task::Refused(BrokerError::TooLarge { bytes, max }) } else { task }
}

/// Returns whether a request waits, rather than fails or proceeds, while publishers are blocked.
pub(super) fn waits_when_blocked(request: &Request) -> bool {
    match request {
        Request::Publish(publish) => !publish.refuse_held,
        Request::Atomic(requests) => requests.iter().any(waits_when_blocked),
        _ => false,
    }
}

/// Rejects a task that must not wait for flow control. Job pushes never wait, because the same connection may
/// have jobs to settle.
pub(super) fn reject_blocked(task: &mut Task, hold: BlockedReason) {
    let refused = match task {
        Task::Publish(routed) => routed.publish.refuse_held,
        Task::Job(request, ..) => {
            matches!(**request, JobRequest::Push(_) | JobRequest::PushFlow(_) | JobRequest::Restore(_))
        }
        _ => false,
    };
    if refused {
        *task = Task::Refused(BrokerError::Held { hold });
    }
}

/// Returns the admission charge for a task's additional queue entries, which cost memory and time however
/// small the message is.
pub(super) fn fanout_bytes(task: &Task) -> usize {
    match task {
        Task::Publish(routed) => routed.targets.queues.len().saturating_sub(1) * FANOUT_BYTES_PER_QUEUE,
        Task::Atomic(tasks) => tasks.iter().map(fanout_bytes).sum(),
        _ => 0,
    }
}

/// Returns how much of the admission budget a task's messages need.
pub(super) fn admission_bytes(task: &Task) -> usize {
    match task {
        // A blob is already durable.
        Task::Publish(routed) if routed.blob.is_some() => 1,
        Task::Publish(routed) => routed.publish.frame.as_bytes().len().max(1),
        Task::KvWrite(write, None) => write.value.as_ref().map_or(0, |frame| frame.as_bytes().len()),
        Task::Atomic(tasks) => tasks.iter().map(admission_bytes).sum(),
        Task::Job(request, _, blobs) => match &**request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                let is_stored = |index: usize| blobs.get(index).is_some_and(Option::is_some);
                let bytes = |(index, job): (usize, &NewJob)| match is_stored(index) {
                    true => 1,
                    false => job.frame.as_bytes().len().max(1),
                };
                jobs.iter().enumerate().map(bytes).sum()
            }
            JobRequest::Restore(jobs) => jobs.iter().map(|job| job.frame.as_bytes().len().max(1)).sum(),
            _ => 0,
        },
        _ => 0,
    }
}

fn route_publish(shared: &Shared, principal: &Principal, vhost: &Name, mut publish: Publish) -> Task {
    if publish.delay_by_exchange && publish.delay_ms > 0 {
        let topology = shared.topology.load();
        let exchange = topology.exchange(vhost, &publish.exchange);
        if !exchange.is_some_and(|e| matches!(e.kind, ExchangeKind::Delayed(_))) {
            publish.delay_ms = 0;
        }
    }
    let watermark = publish.answer == Answer::Watermark;
    let mut targets = Targets::default();
    match find_targets(shared, principal, vhost, &mut publish, &mut targets, false) {
        Ok(()) => {
            Metrics::add(&shared.metrics.binding_comparisons, targets.comparisons);
            Task::Publish(RoutedPublish {
                publish,
                targets,
                blob: None,
                receipt: None,
                deaths: Vec::new(),
                source: MessageSource::Publish,
            })
        }
        Err(error) if watermark => Task::RefusedPublish(error),
        Err(error) => Task::Refused(error),
    }
}

/// Routes a message that was read from an engine.
fn route_external(shared: &Shared, principal: &Principal, vhost: &Name, message: ExternalMessage) -> Task {
    let ExternalMessage { topic, frame, priority, expires_at_ms, dedup, mut deaths, source } = message;
    let ttl_ms = expires_at_ms.map(|deadline_ms| deadline_ms.saturating_sub(system_time_ms()));
    let mut publish = Publish { priority, ttl_ms, dedup, ..Publish::to_topic(topic, frame) };
    let mut targets = Targets::default();
    deaths.truncate(DEATHS_MAX);
    match find_targets(shared, principal, vhost, &mut publish, &mut targets, true) {
        Ok(()) => {
            if source == MessageSource::BrokerEvent {
                // The exchange marks a broker event, whose delivery must not cause another event.
                publish.exchange = Name::from_static(AMQ_EVENT);
            }
            Task::Publish(RoutedPublish { publish, targets, blob: None, receipt: None, deaths, source })
        }
        Err(error) => Task::Refused(error),
    }
}

/// Validates and authorizes a publish, and fills `targets`. A publish to a reply address or an external topic
/// is adjusted in place. `from_engine` marks a message that was read from an engine and must not return to
/// it.
fn find_targets(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    publish: &mut Publish,
    targets: &mut Targets,
    from_engine: bool,
) -> Result<(), BrokerError> {
    if shared.stopping.load(Ordering::Acquire) {
        return Err(BrokerError::Stopping);
    }
    let (bytes, max) = (publish.frame.as_bytes().len() as u64, shared.limits.message_bytes_max as u64);
    if bytes > max {
        return Err(BrokerError::TooLarge { bytes, max });
    }
    match publish.keys.first().filter(|_| publish.create_topic || publish.create_queue) {
        Some(key) if publish.create_topic && !from_engine && reply_address::has_reply_prefix(key) => {
            principal.check_reply(key, vhost)?;
            publish.keys.truncate(1);
            publish.exchange = Name::default();
            (publish.create_topic, publish.mandatory, publish.needs_queue) = (false, false, true);
        }
        Some(key) if publish.create_topic => {
            Name::topic(key)?;
            principal.check(Access::Write, Kind::Topic, key, vhost)?;
        }
        Some(key) => {
            Name::declared(key)?;
            // Only the gateway creates an internal queue, with the properties that it needs.
            let is_missing = || shared.topology.load().queue(vhost, key).is_none();
            if key == DELAYED_QUEUE
                || (internal::is_internal(key) && !principal.is_internal() && is_missing())
            {
                return Err(BrokerError::Reserved { kind: Kind::Queue, name: key.clone() });
            }
            principal.check(Access::Write, Kind::Queue, key, vhost)?;
        }
        None => {
            principal.check(Access::Write, Kind::Exchange, &publish.exchange, vhost)?;
            for key in &publish.keys {
                principal.check_key(Access::Write, &publish.exchange, Some(key), vhost)?;
            }
        }
    }
    let topology = shared.topology.load();
    let entry_exchange = topology.entry_exchange(vhost, &publish.exchange)?;
    if entry_exchange.is_internal() {
        return Err(BrokerError::Reserved { kind: Kind::Exchange, name: publish.exchange.clone() });
    }
    let headers = |visit: &mut dyn FnMut(&str, HeaderValue<'_>)| {
        shared.headers.read(&publish.frame, visit);
    };
    let property = |property| crate::types::headers::property(&publish.frame, property);
    let delayed = publish.delay_ms > 0;
    let parts =
        RoutingInput { keys: &publish.keys, headers: &headers, property: &property, delayed, from_engine };
    entry_exchange.route(&parts, targets);
    if publish.exchange.is_empty() {
        // Routing skips private queues, so a direct publish by the gateway is the only way in.
        for key in publish.keys.iter().filter(|key| internal::is_private(key)) {
            principal.check(Access::Write, Kind::Queue, key, vhost)?;
            targets.queues.extend(topology.queue(vhost, key));
        }
    } else if !from_engine
        && let Some(queue) = reply_queue(&topology, principal, vhost, publish)
        && !targets.queues.contains(&queue)
    {
        targets.queues.push(queue);
        // A durable queue may share its name with a topic by chance, so the topic still retains the event.
        publish.create_topic &= !is_volatile(queue);
        targets.has_reply_candidate = publish.create_topic;
    }
    if !targets.external.is_empty() {
        // Only reading the engine adds events to the local topic.
        publish.create_topic &=
            !targets.external.iter().any(|target| publish.keys.first() == Some(&target.topic));
        publish.create_queue = false;
        if delayed {
            // The message waits in the engine's outbound queue.
            targets.external.clear();
        }
    }
    let is_unrouted = || if publish.mandatory { targets.is_empty() } else { targets.queues.is_empty() };
    match publish
        .keys
        .first()
        .filter(|key| publish.needs_queue && is_unrouted() && !key.starts_with(JOB_REPLY_PREFIX))
    {
        Some(key) => {
            Err(BrokerError::NotFound { kind: Kind::Queue, name: key.clone(), vhost: vhost.clone() })
        }
        None => Ok(()),
    }
}

/// Returns the caller's queue if a publish to `amq.topic` is a reply whose key names that queue.
fn reply_queue(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    publish: &Publish,
) -> Option<QueueId> {
    let key = publish.keys.first().filter(|_| publish.exchange == AMQ_TOPIC)?;
    // A client that publishes to `amq.topic` explicitly expects bindings to apply, so only a key with a reply
    // prefix bypasses them.
    let is_reply = reply_address::is_reply(&publish.frame, key)
        && (publish.create_topic || reply_address::has_reply_prefix(key));
    if !is_reply {
        return None;
    }
    topology.queue(vhost, key).filter(|_| principal.check_reply(key, vhost).is_ok())
}

/// Routes a write batch and stores its large bodies.
///
/// Flow control refuses only batches that publish. A plugin must be able to record its progress while
/// publishers are blocked, because that may be what drains the backlog.
pub(super) async fn route_batch(
    executor: &Executor,
    principal: &Principal,
    vhost: &Name,
    batch: WriteBatch,
) -> Result<Task, BrokerError> {
    let shared = executor.shared();
    let (writes, requests, read) = batch.into_parts();
    let mut tasks: Vec<Task> =
        requests.into_iter().map(|request| route(shared, principal, vhost, request)).collect();
    let read: Vec<Task> =
        read.into_iter().map(|message| route_external(shared, principal, vhost, message)).collect();
    if let Some(hold) = shared.gate.blocked_reason()
        && tasks.iter().chain(&read).any(|task| admission_bytes(task) > 0)
    {
        return Ok(Task::Refused(BrokerError::Held { hold }));
    }
    tasks.extend(
        writes.into_iter().map(|write| write.map_or_else(Task::Refused, |write| Task::KvWrite(write, None))),
    );
    let mut task = Task::Atomic(tasks);
    if let Err(error) = external::send_and_wait(shared, &mut task).await {
        return Ok(Task::Refused(error));
    }
    blob::store(executor, vhost, &mut task).await?;
    // Messages read from an engine get no blob: a full queue may refuse them repeatedly, and each retry would
    // write another.
    if let Task::Atomic(tasks) = &mut task {
        tasks.extend(read);
    }
    Ok(task)
}
