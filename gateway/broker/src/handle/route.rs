//! Before the fold: permissions and routing, on the caller's task, by the current topology.

use std::sync::atomic::Ordering;

use super::{Shared, permissions};
use crate::metrics::Metrics;
use crate::routing::{Parts, Targets};
use crate::shard::PARK;
use crate::shard::command::Task;
use crate::types::definition::ExchangeKind;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::hold::Hold;
use crate::types::internal;
use crate::types::kv::WriteBatch;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{Answer, Define, JobRequest, NewJob, Publish, Request};

/// Checks a request and routes it when it is a publish. A refusal goes through the fold, so that answers keep their
/// order.
pub(crate) fn route(shared: &Shared, principal: &Principal, vhost: &Name, request: Request) -> Task {
    match request {
        Request::Publish(publish) => route_publish(shared, principal, vhost, publish),
        // See `Request::internal_job`.
        Request::Atomic(mut requests) if matches!(requests[..], [Request::Job(_)]) => {
            route(shared, &principal.with_internal_access(), vhost, requests.remove(0))
        }
        Request::Atomic(requests) => {
            let tasks = requests.into_iter().map(|r| route(shared, principal, vhost, r)).collect();
            within_a_block(shared, Task::Atomic(tasks))
        }
        Request::Job(request) => {
            let is_whole = matches!(*request, JobRequest::PushFlow(_) | JobRequest::Restore(_));
            let task = Task::Job(request, Box::new(principal.clone()), Vec::new());
            if is_whole { within_a_block(shared, task) } else { task }
        }
        // Many clients declare a reply address before they publish to it; that must not create or change it.
        Request::Define(Define::Queue(spec))
            if internal::is_internal(&spec.name) && !principal.is_internal() =>
        {
            route(shared, principal, vhost, Request::Define(Define::QueuePassive(spec.name)))
        }
        request => match permissions::check(principal, vhost, &request) {
            Ok(()) => Task::Request(request),
            Err(error) => Task::Refused(error),
        },
    }
}

/// All of an atomic request goes into one block: together it may be as large as one message or the admission budget.
fn within_a_block(shared: &Shared, task: Task) -> Task {
    let max = shared.limits.message_bytes_max.max(shared.limits.admission_bytes_max) as u64;
    let bytes = bytes(&task) as u64;
    if bytes > max { Task::Refused(BrokerError::TooLarge { bytes, max }) } else { task }
}

/// A request that waits while publishers are held.
pub(super) fn waits(request: &Request) -> bool {
    match request {
        Request::Publish(publish) => !publish.refuse_held,
        Request::Atomic(requests) => requests.iter().any(waits),
        _ => false,
    }
}

/// Refuses a task that does not wait while publishers are held. Who pushes jobs may have some that are to be settled.
pub(super) fn refuse_held(task: &mut Task, hold: Hold) {
    let refused = match task {
        Task::Publish(publish) => publish.0.refuse_held,
        Task::Job(request, ..) => {
            matches!(**request, JobRequest::Push(_) | JobRequest::PushFlow(_) | JobRequest::Restore(_))
        }
        _ => false,
    };
    if refused {
        *task = Task::Refused(BrokerError::Held { hold });
    }
}

/// Bytes that a task takes from the admission budget.
pub(super) fn bytes(task: &Task) -> usize {
    match task {
        // a stored body waits for nothing
        Task::Publish(publish) if publish.2.is_some() => 1,
        Task::Publish(publish) => publish.0.frame.as_bytes().len().max(1),
        Task::KvWrite(write, None) => write.value.as_ref().map_or(0, |frame| frame.as_bytes().len()),
        Task::Atomic(tasks) => tasks.iter().map(bytes).sum(),
        Task::Job(request, _, stored) => match &**request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
                let is_stored = |at: usize| stored.get(at).is_some_and(Option::is_some);
                let bytes = |(at, job): (usize, &NewJob)| match is_stored(at) {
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
    match find_targets(shared, principal, vhost, &publish, &mut targets) {
        Ok(()) => {
            Metrics::add(&shared.metrics.binding_comparisons, targets.comparisons);
            Task::Publish((publish, targets, None))
        }
        Err(error) if watermark => Task::RefusedPublish(error),
        Err(error) => Task::Refused(error),
    }
}

fn find_targets(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    publish: &Publish,
    targets: &mut Targets,
) -> Result<(), BrokerError> {
    if shared.stopping.load(Ordering::Acquire) {
        return Err(BrokerError::Stopping);
    }
    let (bytes, max) = (publish.frame.as_bytes().len() as u64, shared.limits.message_bytes_max as u64);
    if bytes > max {
        return Err(BrokerError::TooLarge { bytes, max });
    }
    match publish.keys.first().filter(|_| publish.create_topic || publish.create_queue) {
        Some(key) if publish.create_topic => {
            Name::topic(key)?;
            principal.check(Access::Write, Kind::Topic, key, vhost)?;
        }
        Some(key) => {
            Name::declared(key)?;
            // Only the gateway creates an internal queue, with the properties that it needs.
            let is_missing = || shared.topology.load().queue(vhost, key).is_none();
            if key == PARK || (internal::is_internal(key) && !principal.is_internal() && is_missing()) {
                return Err(BrokerError::Reserved { kind: Kind::Queue, name: key.clone() });
            }
            principal.check(Access::Write, Kind::Queue, key, vhost)?;
        }
        None => principal.check(Access::Write, Kind::Exchange, &publish.exchange, vhost)?,
    }
    let topology = shared.topology.load();
    let entrance = topology.entrance(vhost, &publish.exchange)?;
    if entrance.is_internal() {
        return Err(BrokerError::Reserved { kind: Kind::Exchange, name: publish.exchange.clone() });
    }
    let headers = |visit: &mut dyn FnMut(&str, crate::types::definition::HeaderValue<'_>)| {
        shared.headers.read(&publish.frame, visit);
    };
    let property = |property| crate::types::headers::property(&publish.frame, property);
    let delayed = publish.delay_ms > 0;
    let parts = Parts { keys: &publish.keys, headers: &headers, property: &property, delayed };
    entrance.route(&parts, targets);
    if publish.exchange.is_empty() {
        // Routing skips private queues, so a direct publish by the gateway is the only way in.
        for key in publish.keys.iter().filter(|key| internal::is_private(key)) {
            principal.check(Access::Write, Kind::Queue, key, vhost)?;
            targets.queues.extend(topology.queue(vhost, key));
        }
    }
    match publish.keys.first().filter(|_| publish.needs_queue && targets.queues.is_empty()) {
        Some(key) => {
            Err(BrokerError::NotFound { kind: Kind::Queue, name: key.clone(), vhost: vhost.clone() })
        }
        None => Ok(()),
    }
}

/// Routes a write batch and stores its large bodies.
///
/// Flow control refuses only batches that publish. A plugin must be able to record its progress while
/// publishers are blocked, because that may be what drains the backlog.
pub(super) async fn route_batch(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    batch: WriteBatch,
) -> Result<Task, BrokerError> {
    let (writes, requests) = batch.into_parts();
    let mut tasks: Vec<Task> =
        requests.into_iter().map(|request| route(shared, principal, vhost, request)).collect();
    if let Some(hold) = shared.gate.closed_for()
        && tasks.iter().any(|task| bytes(task) > 0)
    {
        return Ok(Task::Refused(BrokerError::Held { hold }));
    }
    tasks.extend(
        writes.into_iter().map(|write| write.map_or_else(Task::Refused, |write| Task::KvWrite(write, None))),
    );
    let mut task = Task::Atomic(tasks);
    shared.store_apart(vhost, &mut task).await?;
    Ok(task)
}
