//! Authorization of job requests.
//!
//! Job ids, schedule names and worker ids are shared by all users of a vhost. Permissions are therefore
//! checked on the queue of the stored object that a name resolves to, as well as on the queue that the
//! request names.
//!
//! - Naming a dependency or a child needs read or write permission on its queue. Replacing a job's data, or
//!   changing a message of another protocol, needs both.
//! - A child's failure affects a parent in another queue only if the parent lists the child, or was in that
//!   queue when the child named it. After a move, the parent quotes the child's error only if both are in one
//!   queue.
//! - A finished or retried parent omits the result of a child in another queue that does not name its parent,
//!   if the child was pushed in a later millisecond or the parent has changed its state 20 times.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;

use super::flows::{find_link, is_placeholder, links_of, removable_children};
use super::workers::WorkerRegistry;
use super::{messages, repeat};
use crate::access::{Action, Principal};
use crate::state::State;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::flow::ChildFailurePolicy;
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::request::{JobChange, JobRequest, JobWatch, NewJob};

/// The last check that has passed. The jobs of a batch mostly share their queue.
#[derive(Default)]
struct LastAllowed(RefCell<Option<(Access, Name)>>);

impl LastAllowed {
    fn check(
        &self,
        access: Access,
        queue: &Name,
        decide: impl FnOnce() -> Result<(), BrokerError>,
    ) -> Result<(), BrokerError> {
        let mut last = self.0.borrow_mut();
        if last.as_ref().is_none_or(|last| last.0 != access || last.1 != *queue) {
            decide()?;
            *last = Some((access, queue.clone()));
        }
        Ok(())
    }
}

/// Checks every queue, job, schedule and worker that the request names or would change. `is_locked`
/// returns whether a queue is exclusive to another connection.
pub(crate) fn authorize(
    state: &State,
    workers: &WorkerRegistry,
    vhost: &Name,
    request: &JobRequest,
    principal: &Principal,
    is_locked: impl Fn(&Name) -> bool,
) -> Result<(), BrokerError> {
    let allowed = LastAllowed::default();
    let check_queue = |access, queue: &Name| {
        allowed.check(access, queue, || principal.check(access, Kind::Queue, queue, vhost))
    };
    let allowed_stored = LastAllowed::default();
    let check_stored = |access, queue: &Name| {
        allowed_stored
            .check(access, queue, || principal.authorize(Action::UseUnnamedQueue(access, queue), vhost))
    };
    let may_read_all = principal.may(Action::ReadAllNames, vhost);
    let check_job = |access, id: &JobId| {
        if let Some((_, queue)) = state.jobs.find(vhost, id) {
            return check_stored(access, queue);
        }
        let Some((_, queue)) = messages::find(state, vhost, id) else { return Ok(()) };
        // The id of a plain message is predictable, and its publishers may not remove it on other protocols.
        if access == Access::Write {
            check_stored(Access::Read, queue)?;
        }
        check_stored(access, queue)
    };
    // A new job with the id of a removed one releases or fails the jobs that still wait for that id.
    let check_dependents = |access, id: &JobId| -> Result<(), BrokerError> {
        if state.jobs.find(vhost, id).is_none() {
            for dependent in state.jobs.flows.dependents_of(&(vhost.clone(), JobId::clone(id))) {
                if find_link(state, vhost, &dependent, id).is_some_and(|link| link.is_awaited) {
                    check_job(access, &dependent)?;
                }
            }
        }
        Ok(())
    };
    let check_schedule = |name: &Arc<str>| match state.schedules.get(&(vhost.clone(), Arc::clone(name))) {
        Some(schedule) => check_stored(Access::Write, &schedule.what.queue),
        None => Ok(()),
    };

    match request {
        JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => {
            let check = |job: &NewJob| {
                let links = &job.dependencies;
                check_queue(Access::Write, &job.queue)?;
                links.parent_queue.iter().try_for_each(|queue| check_queue(Access::Write, queue))?;
                let parent =
                    links.parent.as_ref().filter(|id| !is_placeholder(id, links.parent_queue.as_ref()));
                job.id.iter().chain(parent).try_for_each(|id| check_job(Access::Write, id))?;
                if let Some(id) = &job.id {
                    check_dependents(Access::Write, id)?;
                }
                // A write-only producer may chain its own jobs. Reading or removing a child is checked on use.
                let mut linked = links.needs.iter().chain(&links.children);
                linked
                    .try_for_each(|id| check_job(Access::Write, id).or_else(|_| check_job(Access::Read, id)))
            };
            jobs.iter().try_for_each(|job| check(job).map_err(|error| error.at(job.position)))?;
            if may_read_all { Ok(()) } else { check_inherited_errors(state, vhost, jobs, principal) }
        }
        JobRequest::RemoveChildren(parent) => {
            check_job(Access::Write, parent)?;
            removable_children(state, vhost, parent).iter().try_for_each(|id| check_job(Access::Write, id))
        }
        JobRequest::RemoveParent(child) => {
            check_job(Access::Write, child)?;
            let parent = links_of(state, vhost, child).and_then(|links| links.parent.as_ref());
            parent.map_or(Ok(()), |(parent, _)| check_job(Access::Write, parent))
        }
        JobRequest::Change(id, _, JobChange::Message(_)) => {
            check_job(Access::Write, id)?;
            // Updating a completed repeating job changes its successor.
            let target = state.jobs.get(vhost, id).map(|entry| repeat::update_target(state, entry));
            target.map_or(Ok(()), |entry| check_stored(Access::Write, &entry.job.queue))
        }
        JobRequest::SetParent { child, parent } => {
            check_job(Access::Write, child)?;
            check_job(Access::Write, parent)?;
            let fails_parent = links_of(state, vhost, child)
                .is_some_and(|links| links.failure_policy == ChildFailurePolicy::FailsParent);
            if fails_parent && check_job(Access::Read, parent).is_ok() {
                check_job(Access::Read, child)?;
            }
            Ok(())
        }
        JobRequest::Pull(pull) => check_queue(Access::Read, &pull.queue),
        JobRequest::Ack(_) if may_read_all => Ok(()),
        JobRequest::Ack(acks) => acks.iter().try_for_each(|ack| check_job(Access::Read, &ack.id)),
        JobRequest::Fail(fail) => check_job(Access::Read, &fail.id),
        JobRequest::Extend(extends) => {
            extends.iter().try_for_each(|extend| check_job(Access::Read, &extend.id))
        }
        JobRequest::Progress { id, .. }
        | JobRequest::Log { id, .. }
        | JobRequest::Get(id)
        | JobRequest::Peek(id)
        | JobRequest::Children(id)
        | JobRequest::Wait(id, _)
        | JobRequest::WaitOutcome(id, _) => check_job(Access::Read, id),
        JobRequest::Counts(queue)
        | JobRequest::Priorities(queue)
        | JobRequest::FindDeduplicationKey(queue, _)
        | JobRequest::Limits(queue)
        | JobRequest::Group(queue, _)
        | JobRequest::CountGrouped(queue)
        | JobRequest::QueuePolicy(queue)
        | JobRequest::DlqStats(queue)
        | JobRequest::History(queue, _)
        | JobRequest::Watch(Some(JobWatch { queue: Some(queue), .. })) => check_queue(Access::Read, queue),
        JobRequest::ListDlq(list) => check_queue(Access::Read, &list.queue),
        JobRequest::List(list) => check_queue(Access::Read, &list.queue),
        JobRequest::Restore(jobs) => jobs.iter().try_for_each(|restored| {
            check_queue(Access::Configure, &restored.job.queue)?;
            check_job(Access::Configure, &restored.job.id)?;
            check_dependents(Access::Configure, &restored.job.id)?;
            if let Some((parent, queue)) = &restored.parent {
                check_job(Access::Configure, parent)?;
                queue.iter().try_for_each(|queue| check_queue(Access::Configure, queue))?;
            }
            restored.needs.iter().try_for_each(|link| check_job(Access::Configure, &link.id))
        }),
        JobRequest::Schedule { name, what: spec, .. } => {
            check_queue(Access::Write, &spec.queue).and(check_schedule(name))
        }
        JobRequest::RestoreSchedule(schedule) => {
            check_queue(Access::Write, &schedule.what.queue).and(check_schedule(&schedule.name))
        }
        JobRequest::DeleteSchedule(name) => check_schedule(name),
        JobRequest::Register(worker) => {
            let mut queues = worker.queues.iter().filter_map(|queue| Name::stored(queue).ok());
            queues.try_for_each(|queue| check_queue(Access::Read, &queue))?;
            workers.authorize_change(vhost, &worker.id, principal)
        }
        JobRequest::WorkerHeartbeat(id, _) | JobRequest::Unregister(id) => {
            workers.authorize_change(vhost, id, principal)
        }
        // The replies are filtered by read permission.
        JobRequest::Queues
        | JobRequest::Schedules(_)
        | JobRequest::Watch(_)
        | JobRequest::Stats
        | JobRequest::Workers => Ok(()),
        JobRequest::Compact => Ok(()),
        JobRequest::Pause(queue, _)
        | JobRequest::Drain(queue)
        | JobRequest::Obliterate(queue)
        | JobRequest::Clean { queue, .. }
        | JobRequest::PromoteAll(queue, _)
        | JobRequest::ReleaseDeduplicationKey(queue, _)
        | JobRequest::TrimEvents(queue, _)
        | JobRequest::SetRate(queue, _)
        | JobRequest::SetConcurrency(queue, _)
        | JobRequest::ChangeGroup(queue, ..)
        | JobRequest::SetQueuePolicy(queue, _)
        | JobRequest::RetryDlq { queue, .. }
        | JobRequest::RetryCompleted { queue, .. }
        | JobRequest::PurgeDlq { queue, .. } => {
            check_queue(Access::Configure, queue)?;
            if is_locked(queue) { Err(BrokerError::exclusive_queue(queue)) } else { Ok(()) }
        }
        JobRequest::ClearLog { id, .. }
        | JobRequest::Change(id, ..)
        | JobRequest::ReleaseDeduplicationKeyOf(id) => check_job(Access::Write, id),
    }
}

/// A child that fails its parent passes its error on. A user who may read the parent can therefore link the two
/// only with the permission to read the child. Either of them may be pushed first.
fn check_inherited_errors(
    state: &State,
    vhost: &Name,
    jobs: &[NewJob],
    principal: &Principal,
) -> Result<(), BrokerError> {
    let may_read = |queue: &Name| principal.may(Action::Use(Access::Read, Kind::Queue, queue), vhost);
    let queue_of = |id: &JobId| state.jobs.find(vhost, id).map(|(_, queue)| queue);
    let mut readable: Option<HashSet<&JobId>> = None;
    for job in jobs {
        let links = &job.dependencies;
        if let Some(parent) = &links.parent
            && links.on_death == ChildFailurePolicy::FailsParent
            && !may_read(&job.queue)
        {
            let readable = readable.get_or_insert_with(|| {
                jobs.iter().filter(|job| may_read(&job.queue)).filter_map(|job| job.id.as_ref()).collect()
            });
            if readable.contains(parent) || links.parent_queue.iter().chain(queue_of(parent)).any(may_read) {
                return Err(principal.forbidden(Access::Read, Kind::Queue, &job.queue, vhost));
            }
        }
        for id in links.needs.iter().chain(&links.children) {
            if let Some(child) = links_of(state, vhost, id)
                && child.failure_policy == ChildFailurePolicy::FailsParent
                && child.parent.as_ref().is_some_and(|(parent, _)| job.id.as_ref() == Some(parent))
                && let Some(queue) = queue_of(id).filter(|_| may_read(&job.queue))
            {
                principal.authorize(Action::UseUnnamedQueue(Access::Read, queue), vhost)?;
            }
        }
    }
    Ok(())
}
