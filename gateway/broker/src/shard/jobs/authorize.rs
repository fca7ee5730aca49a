//! Authorization of job requests.
//!
//! Job ids, schedule names and worker ids are shared by all users of a vhost. Permissions are therefore checked on the
//! queue of the stored object that a name resolves to, as well as on the queue that the request names.

use std::sync::Arc;

use crate::shard::Shard;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::job::JobId;
use crate::types::name::Name;
use crate::types::principal::{Principal, Reads};
use crate::types::request::{JobChange, JobRequest, JobWatch};

impl Shard {
    /// Checks every queue, job, schedule and worker that the request names or would change.
    pub(super) fn authorize_job(
        &self,
        vhost: &Name,
        request: &JobRequest,
        principal: &Principal,
    ) -> Result<(), BrokerError> {
        let may = |access, queue: &Name| principal.check(access, Kind::Queue, queue, vhost);
        let may_read_all = principal.reads(vhost) == Reads::Everything;
        let may_job = |access, id: &JobId| match self.durable.jobs.find(vhost, id) {
            Some((_, queue)) => may(access, queue),
            None => Ok(()),
        };
        let may_schedule =
            |name: &Arc<str>| match self.durable.schedules.get(&(vhost.clone(), Arc::clone(name))) {
                Some(schedule) => may(Access::Write, &schedule.what.queue),
                None => Ok(()),
            };
        let ties_of = |id: &JobId| self.durable.jobs.flows.get(&(vhost.clone(), JobId::clone(id)));
        match request {
            JobRequest::Push(jobs) | JobRequest::PushFlow(jobs) => jobs.iter().try_for_each(|job| {
                let ties = &job.ties;
                may(Access::Write, &job.queue)?;
                ties.parent_queue.iter().try_for_each(|queue| may(Access::Write, queue))?;
                job.id.iter().chain(&ties.parent).try_for_each(|id| may_job(Access::Write, id))?;
                // A write-only producer may chain its own jobs. Reading or removing a child is checked on use.
                let mut linked = ties.needs.iter().chain(&ties.children);
                linked.try_for_each(|id| may_job(Access::Write, id).or_else(|_| may_job(Access::Read, id)))
            }),
            JobRequest::RemoveChildren(parent) => {
                may_job(Access::Write, parent)?;
                let needs = ties_of(parent).into_iter().flat_map(|ties| &ties.needs);
                needs.filter(|(_, need)| need.is_child).try_for_each(|(id, _)| may_job(Access::Write, id))
            }
            JobRequest::Disown(child) => {
                may_job(Access::Write, child)?;
                let parent = ties_of(child).and_then(|ties| ties.parent.as_ref());
                parent.map_or(Ok(()), |(parent, _)| may_job(Access::Write, parent))
            }
            JobRequest::Change(id, _, JobChange::Message(_)) => {
                may_job(Access::Write, id)?;
                // Updating a completed repeating job changes its successor.
                let target = self.durable.jobs.get(vhost, id).map(|entry| self.still_to_run(entry));
                target.map_or(Ok(()), |entry| may(Access::Write, &entry.job.queue))
            }
            JobRequest::Adopt { child, parent } => {
                may_job(Access::Write, child).and_then(|()| may_job(Access::Write, parent))
            }
            JobRequest::Pull(pull) => may(Access::Read, &pull.queue),
            JobRequest::Ack(_) if may_read_all => Ok(()),
            JobRequest::Ack(acks) => acks.iter().try_for_each(|ack| may_job(Access::Read, &ack.id)),
            JobRequest::Fail(fail) => may_job(Access::Read, &fail.id),
            JobRequest::Extend(extends) => extends.iter().try_for_each(|e| may_job(Access::Read, &e.id)),
            JobRequest::Progress { id, .. }
            | JobRequest::Log { id, .. }
            | JobRequest::Get(id)
            | JobRequest::Peek(id)
            | JobRequest::Children(id)
            | JobRequest::Wait(id, _) => may_job(Access::Read, id),
            JobRequest::Counts(queue)
            | JobRequest::Priorities(queue)
            | JobRequest::KeyHolder(queue, _)
            | JobRequest::Limits(queue)
            | JobRequest::Group(queue, _)
            | JobRequest::CountGrouped(queue)
            | JobRequest::Care(queue)
            | JobRequest::DeadFigures(queue)
            | JobRequest::History(queue, _)
            | JobRequest::Watch(Some(JobWatch { queue: Some(queue), .. })) => may(Access::Read, queue),
            JobRequest::Dead(list) => may(Access::Read, &list.queue),
            JobRequest::List(list) => may(Access::Read, &list.queue),
            JobRequest::Restore(jobs) => jobs.iter().try_for_each(|restored| {
                may(Access::Configure, &restored.job.queue)?;
                may_job(Access::Configure, &restored.job.id)?;
                if let Some((parent, queue)) = &restored.parent {
                    may_job(Access::Configure, parent)?;
                    queue.iter().try_for_each(|queue| may(Access::Configure, queue))?;
                }
                restored.needs.iter().try_for_each(|need| may_job(Access::Configure, &need.id))
            }),
            JobRequest::Schedule { name, what, .. } => {
                may(Access::Write, &what.queue).and(may_schedule(name))
            }
            JobRequest::RestoreSchedule(schedule) => {
                may(Access::Write, &schedule.what.queue).and(may_schedule(&schedule.name))
            }
            JobRequest::Unschedule(name) => may_schedule(name),
            JobRequest::Register(worker) => {
                let mut queues = worker.queues.iter().filter_map(|queue| Name::new(queue).ok());
                queues.try_for_each(|queue| may(Access::Read, &queue))?;
                self.authorize_worker_change(vhost, &worker.id, principal)
            }
            JobRequest::Beat(id, _) | JobRequest::Unregister(id) => {
                self.authorize_worker_change(vhost, id, principal)
            }
            // The replies are filtered by read permission.
            JobRequest::Queues
            | JobRequest::Schedules(_)
            | JobRequest::Watch(_)
            | JobRequest::Figures
            | JobRequest::Workers => Ok(()),
            JobRequest::Compact => Ok(()),
            JobRequest::Pause(queue, _)
            | JobRequest::Drain(queue)
            | JobRequest::Obliterate(queue)
            | JobRequest::Clean { queue, .. }
            | JobRequest::PromoteAll(queue, _)
            | JobRequest::FreeKey(queue, _)
            | JobRequest::TrimEvents(queue, _)
            | JobRequest::SetRate(queue, _)
            | JobRequest::SetConcurrency(queue, _)
            | JobRequest::ChangeGroup(queue, ..)
            | JobRequest::SetCare(queue, _)
            | JobRequest::RetryDead { queue, .. }
            | JobRequest::RetryCompleted { queue, .. }
            | JobRequest::PurgeDead { queue, .. } => may(Access::Configure, queue),
            JobRequest::ClearLog { id, .. } | JobRequest::Change(id, ..) | JobRequest::FreeKeyOf(id) => {
                may_job(Access::Write, id)
            }
        }
    }
}
