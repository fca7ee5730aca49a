//! Turns requests into tasks on the caller's task, and measures them for admission.
//!
//! A `Task` is a request that is ready for the shard. The *admission budget* limits the bytes that are
//! accepted but not yet durable.

use std::mem;

use framegate_frame::Frame;

use super::{blob, external};
use crate::access::Principal;
use crate::clock::system_time_ms;
use crate::destination::{self, Forwarding, RepeatedRoute, RoutedPublish, Validation};
use crate::limits::{FANOUT_BYTES_PER_QUEUE, PASS_REQUESTS_MAX};
use crate::runtime::Executor;
use crate::shard::command::Task;
use crate::shared::Shared;
use crate::trace::{Destination, Operation, Share, error_type};
use crate::types::blocking::BlockedReason;
use crate::types::error::BrokerError;
use crate::types::ids::RequestId;
use crate::types::internal;
use crate::types::kv::WriteBatch;
use crate::types::name::Name;
use crate::types::problem::Refusal;
use crate::types::request::{Answer, Define, JobRequest, Lease, NewJob, Publish, Request, Settle};

/// Turns a request into a task. Rejections become tasks too, so that replies stay in order.
#[inline]
pub(crate) fn route(shared: &Shared, principal: &Principal, vhost: &Name, request: Request) -> Task {
    if shared.schemas.is_used() {
        validate(shared, principal, vhost, resolve(shared, principal, vhost, request))
    } else {
        resolve(shared, principal, vhost, request)
    }
}

/// Refuses the whole task if one of its payloads does not match a schema.
#[inline(never)]
pub(super) fn validate(shared: &Shared, principal: &Principal, vhost: &Name, mut task: Task) -> Task {
    if principal.is_internal() || shared.schemas.of(vhost).is_none() {
        return task;
    }
    let validation = Validation { shared, principal, vhost };
    match &mut task {
        Task::Publish(routed) => {
            if let Err(error) = validation.check_publish(routed) {
                if let Some(share) = routed.trace.take() {
                    let target = Destination::of_publish(&routed.publish);
                    trace_refusal(shared, vhost, share, &routed.publish.frame, &target, &error);
                }
                return Task::RefusedPublish(
                    Refusal::of_publish(error, &routed.publish),
                    routed.publish.answer,
                );
            }
        }
        Task::Atomic(tasks) => {
            for (index, step) in tasks.iter().enumerate() {
                if let Task::Publish(routed) = step
                    && let Err(error) = validation.check_publish(routed)
                {
                    let refusal = Refusal::of_publish(error.at(step.position(index)), &routed.publish);
                    return Task::RefusedPublish(refusal, Answer::Reply);
                }
            }
        }
        Task::Job(request, _, _, verdicts) => match validation.check_jobs(request) {
            Ok(found) => *verdicts = found,
            Err(refusal) => return Task::RefusedPublish(refusal, Answer::Reply),
        },
        _ => {}
    }
    task
}

/// Authorizes and routes a request. The task must still pass [`validate`].
pub(super) fn resolve(shared: &Shared, principal: &Principal, vhost: &Name, mut request: Request) -> Task {
    if let Request::ConsumeGroup(_, member) | Request::FetchGroup(_, member) = &mut request {
        member.guard_filter();
    }
    match request {
        Request::Publish(publish) => {
            let answer = publish.answer;
            if let Err(error) = shared.user_rates.admit_publish(principal) {
                return Task::RefusedPublish(Refusal::of_publish(error, &publish), answer);
            }
            if let Some(share) = shared.admit_trace(principal, &publish.frame) {
                return route_traced(shared, principal, vhost, publish, share);
            }
            match destination::resolve_publish(shared, principal, vhost, publish) {
                Ok(routed) => Task::Publish(routed),
                Err(refusal) => Task::RefusedPublish(refusal, answer),
            }
        }
        Request::Atomic(requests) => {
            check_atomic_size(shared, Task::Atomic(resolve_parts(shared, principal, vhost, requests)))
        }
        Request::Job(mut request) => {
            let identified = destination::identify_jobs(shared, principal, &mut request);
            let forwarding = Forwarding { shared, topology: &shared.topology.load(), principal, vhost };
            if let Err(error) = identified.and_then(|()| forwarding.check_jobs(&request)) {
                return Task::Refused(error);
            }
            let is_atomic = matches!(*request, JobRequest::PushFlow(_) | JobRequest::Restore(_));
            let task = Task::Job(request, Box::new(principal.clone()), Vec::new(), Vec::new());
            if is_atomic { check_atomic_size(shared, task) } else { task }
        }
        // Many clients declare a reply address before they publish to it; that must not create or change it.
        Request::Define(Define::Queue(spec)) | Request::DefineAnyDurability(Define::Queue(spec))
            if internal::is_internal(&spec.name) && !principal.is_internal() && spec.stream().is_none() =>
        {
            route(shared, principal, vhost, Request::Define(Define::QueuePassive(spec.name)))
        }
        request => match destination::authorize(shared, principal, vhost, request) {
            Ok(request) => match *request {
                Request::Settle(Settle { lease: Lease::Token(token), .. }) => {
                    Task::SettleToken(token, request, Box::new(principal.clone()))
                }
                Request::Fetch(_) | Request::Browse(_) if !principal.may_receive_all(vhost) => {
                    Task::RestrictedRead(request, Box::new(principal.clone()))
                }
                _ => Task::Request(request),
            },
            Err(error) => Task::Refused(error),
        },
    }
}

/// Authorizes and routes the parts of an atomic request.
fn resolve_parts(shared: &Shared, principal: &Principal, vhost: &Name, parts: Vec<Request>) -> Vec<Task> {
    let mut tasks = Vec::with_capacity(parts.len());
    let mut parts = parts.into_iter();
    let mut repeated: Option<RepeatedRoute> = None;
    while let Some(mut part) = parts.next() {
        if let Request::Publish(publish) = &mut part {
            repeated.take_if(|route| !route.admit(shared, principal, publish));
        }
        let mut task = match (part, &repeated) {
            (Request::Publish(publish), Some(route)) => Task::Publish(route.resolve(publish)),
            (part, _) => resolve(shared, principal, vhost, part),
        };
        if let Task::Publish(routed) = &mut task {
            if let (None, Some(Request::Publish(next))) = (&repeated, parts.as_slice().first()) {
                repeated = RepeatedRoute::of(principal, routed, next);
            }
            if let Err(error) = restore_route(shared, principal, vhost, routed) {
                task = Task::RefusedPublish(Refusal::of_publish(error, &routed.publish), Answer::Reply);
            }
        }
        tasks.push(task);
    }
    tasks
}

/// Swaps the current route of a publish for the one that it has kept. Only the shard knows whether those targets still
/// exist, so the current route stays with the publish.
fn restore_route(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    routed: &mut RoutedPublish,
) -> Result<(), BrokerError> {
    let RoutedPublish { publish, targets, .. } = &mut *routed;
    let Some(other) = publish.routed.as_deref_mut() else { return Ok(()) };
    // The default exchange has no bindings, so its messages always take the current route.
    if publish.exchange.is_empty() {
        return Ok(());
    }
    mem::swap(targets, &mut other.targets);
    mem::swap(&mut publish.delay_ms, &mut other.delay_ms);
    // An engine takes its message before the shard does, and must not get a second copy.
    for target in &targets.external[..] {
        other.targets.queues.retain(|queue| Some(*queue) != target.outbound_queue);
    }
    destination::check_kept_route(shared, principal, vhost, routed)
}

/// Routes a publish that is traced.
#[cold]
fn route_traced(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    publish: Publish,
    share: Share,
) -> Task {
    let answer = publish.answer;
    let frame = publish.frame.clone();
    let target = Destination::of_publish(&publish);
    match destination::resolve_publish(shared, principal, vhost, publish) {
        Ok(routed) => Task::Publish(RoutedPublish { trace: Some(share), ..routed }),
        Err(refusal) => {
            trace_refusal(shared, vhost, share, &frame, &target, &refusal.error);
            Task::RefusedPublish(refusal, answer)
        }
    }
}

/// Records the span of a refused publish, whose message the shard never sees.
fn trace_refusal(
    shared: &Shared,
    vhost: &Name,
    share: Share,
    frame: &Frame,
    target: &Destination,
    error: &BrokerError,
) {
    if let Some(trace) = shared.start_trace(share, vhost, frame) {
        let now_ms = system_time_ms();
        trace.record(Operation::Publish, target, (now_ms, now_ms), Some(error_type(error)));
    }
}

/// Routes the next requests while they are small publishes that repeat the route of the last task, and the
/// batch has room. Returns their share of the admission budget.
pub(super) fn route_repeats(
    executor: &Executor,
    principal: &Principal,
    requests: &mut std::vec::IntoIter<(RequestId, Request)>,
    tasks: &mut Vec<(RequestId, Task)>,
) -> usize {
    let (Some((_, Task::Publish(last))), Some((_, Request::Publish(next)))) =
        (tasks.last(), requests.as_slice().first())
    else {
        return 0;
    };
    // Only `route` checks payloads.
    if executor.shared().schemas.is_used() {
        return 0;
    }
    let Some(route) = RepeatedRoute::of(principal, last, next) else { return 0 };
    let shared = executor.shared();
    let blob_bytes_min = executor.blob_bytes_min();
    let mut count = 0;
    let mut bytes = 0;
    for (_, request) in requests.as_mut_slice().iter_mut().take(PASS_REQUESTS_MAX - tasks.len()) {
        let Request::Publish(publish) = request else { break };
        if publish.frame.as_bytes().len() >= blob_bytes_min || !route.admit(shared, principal, publish) {
            break;
        }
        count += 1;
        bytes += publish.frame.as_bytes().len();
    }
    // `extend` builds the tasks in place, whereas `push` would copy each of them.
    tasks.extend(requests.take(count).map(|(id, request)| match request {
        Request::Publish(publish) => (id, Task::Publish(route.resolve(publish))),
        _ => (id, Task::Refused(BrokerError::NotSupported { what: "an unrouted request" })),
    }));
    bytes
}

/// Limits a request that must fit into one block to the larger of the message limit and the admission budget.
fn check_atomic_size(shared: &Shared, task: Task) -> Task {
    let max = shared.limits.message_bytes_max.max(shared.limits.admission_bytes_max) as u64;
    let bytes = admission_bytes(&task) as u64;
    if bytes > max {
        Task::RefusedPublish(BrokerError::TooLarge { bytes, max }.into(), Answer::Reply)
    } else {
        task
    }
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
        Task::Atomic(tasks) => {
            tasks.iter().any(|task| matches!(task, Task::Publish(routed) if routed.publish.refuse_held))
        }
        Task::Job(request, ..) => {
            matches!(**request, JobRequest::Push(_) | JobRequest::PushFlow(_) | JobRequest::Restore(_))
        }
        _ => false,
    };
    if refused {
        *task = Task::Refused(BrokerError::Blocked { reason: hold });
    }
}

/// Returns the admission charge for a task's additional queue entries, which cost memory and time however
/// small the message is.
pub(super) fn fanout_bytes(task: &Task) -> usize {
    match task {
        Task::Publish(routed) => {
            (routed.targets.queues.len() + routed.targets.sessions.len()).saturating_sub(1)
                * FANOUT_BYTES_PER_QUEUE
        }
        Task::Atomic(tasks) => tasks.iter().map(fanout_bytes).sum(),
        _ => 0,
    }
}

/// Returns whether the shard needs the user of a call, to create a queue or to describe a problem. The most frequent
/// tasks do without, because they create no queue and always have a destination.
pub(super) fn needs_caller(task: &Task) -> bool {
    match task {
        Task::Publish(routed) => !routed.creation.is_topic(),
        Task::SettleToken(_, request, _) => {
            matches!(**request, Request::Settle(Settle { report: Some(_), .. }))
        }
        Task::KvWrite(..) => false,
        _ => true,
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
        Task::Job(request, _, blobs, _) => match &**request {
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
    let resolve = |message| {
        destination::resolve_external(shared, principal, vhost, message).map(|routed| RoutedPublish {
            trace: shared.admit_trace(principal, &routed.publish.frame),
            ..routed
        })
    };
    let read: Vec<Task> =
        read.into_iter().map(|message| resolve(message).map_or_else(Task::Refused, Task::Publish)).collect();
    if let Some(hold) = shared.gate.blocked_reason()
        && tasks.iter().chain(&read).any(|task| admission_bytes(task) > 0)
    {
        return Ok(Task::Refused(BrokerError::Blocked { reason: hold }));
    }
    let writes = writes.into_iter().map(|write| shared.check_write(write));
    tasks.extend(writes.map(|write| write.map_or_else(Task::Refused, |write| Task::KvWrite(write, None))));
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
