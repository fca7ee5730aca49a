//! Workers that say that they are there. Only shown: who may work on what is decided by locks.

use std::sync::Arc;

use framegate_storage::Lsn;

use super::Answered;
use crate::limits::{JOB_WORKER_MS, JOB_WORKERS_BYTES_MAX, JOB_WORKERS_MAX};
use crate::shard::Shard;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::request::{JobReply, JobWorker};

/// A registered worker.
pub(super) struct Registration {
    connection: ConnectionId,
    /// The user who registered it.
    owner: Name,
    /// Approximate memory use.
    bytes: usize,
    pub(super) worker: JobWorker,
}

impl Registration {
    /// Whether the principal owns the worker or has `access` to all of its queues.
    fn allows(&self, access: Access, principal: &Principal, vhost: &Name) -> bool {
        let may = |queue: &Arc<str>| {
            Name::new(queue).is_ok_and(|queue| principal.check(access, Kind::Queue, &queue, vhost).is_ok())
        };
        let is_operator =
            principal.has_tag("administrator") || (access == Access::Read && principal.has_tag("monitoring"));
        let queues = &self.worker.queues;
        self.owner == *principal.name()
            || if queues.is_empty() { is_operator } else { queues.iter().all(may) }
    }
}

impl Shard {
    /// Checks that the principal may replace, update or remove the worker with this id, if there is one.
    pub(super) fn authorize_worker_change(
        &self,
        vhost: &Name,
        id: &Arc<str>,
        principal: &Principal,
    ) -> Result<(), BrokerError> {
        let access = Access::Configure;
        let known = self.jobs.workers.get(&(vhost.clone(), Arc::clone(id)));
        let Some(known) = known.filter(|known| !known.allows(access, principal, vhost)) else {
            return Ok(());
        };
        let mut queues = known.worker.queues.iter().filter_map(|queue| Name::new(queue).ok());
        queues.try_for_each(|queue| principal.check(access, Kind::Queue, &queue, vhost))?;
        let (name, user) = (vhost.clone(), principal.name().clone());
        Err(BrokerError::Forbidden { kind: Kind::Vhost, name, vhost: vhost.clone(), user, access })
    }

    /// Workers that were not heard for too long are gone.
    fn forget_silent_workers(&mut self) {
        let now_ms = self.now.wall_ms;
        self.jobs.workers.retain(|_, known| known.worker.seen_ms.saturating_add(JOB_WORKER_MS) > now_ms);
    }

    pub(super) fn register_worker(
        &mut self,
        id: ConnectionId,
        vhost: &Name,
        mut worker: JobWorker,
        principal: &Principal,
    ) -> Answered {
        self.forget_silent_workers();
        let key = (vhost.clone(), Arc::clone(&worker.id));
        worker.seen_ms = self.now.wall_ms;
        if let Some(known) = self.jobs.workers.get(&key) {
            worker.since_ms = known.worker.since_ms;
        } else if worker.since_ms == 0 {
            worker.since_ms = self.clock_offset().to_system(self.now.wall_ms);
        }
        if self.jobs.workers.len() >= JOB_WORKERS_MAX && !self.jobs.workers.contains_key(&key) {
            return Err(BrokerError::Limit { what: "workers", max: JOB_WORKERS_MAX as u64 });
        }
        let texts = [&worker.id, &worker.name].into_iter().chain(&worker.host).chain(&worker.queues);
        let bytes: usize = texts.map(|text| text.len() + 2 * size_of::<Arc<str>>()).sum();
        let used: usize = self.jobs.workers.values().map(|known| known.bytes).sum();
        if used + bytes - self.jobs.workers.get(&key).map_or(0, |known| known.bytes) > JOB_WORKERS_BYTES_MAX {
            let (what, max) = ("bytes of worker registrations", JOB_WORKERS_BYTES_MAX as u64);
            return Err(BrokerError::Limit { what, max });
        }
        let owner = principal.name().clone();
        self.jobs.workers.insert(key, Registration { connection: id, owner, bytes, worker: worker.clone() });
        Ok((Lsn(0), JobReply::Workers(vec![worker])))
    }

    pub(super) fn worker_beat(&mut self, vhost: &Name, id: &Arc<str>, counts: Option<[u64; 3]>) -> Answered {
        self.forget_silent_workers();
        let now_ms = self.now.wall_ms;
        let known = self.jobs.workers.get_mut(&(vhost.clone(), Arc::clone(id)));
        let count = known.map_or(0, |Registration { worker, .. }| {
            worker.seen_ms = now_ms;
            worker.counts = counts.unwrap_or(worker.counts);
            1
        });
        Ok((Lsn(0), JobReply::Count(count)))
    }

    pub(super) fn unregister_worker(&mut self, vhost: &Name, id: &Arc<str>) -> Answered {
        let was = self.jobs.workers.remove(&(vhost.clone(), Arc::clone(id)));
        Ok((Lsn(0), JobReply::Count(u64::from(was.is_some()))))
    }

    /// Returns the workers of a vhost that the principal may see, oldest first.
    pub(super) fn workers_of(&mut self, vhost: &Name, principal: &Principal) -> Vec<JobWorker> {
        self.forget_silent_workers();
        let all = self.jobs.workers.iter();
        let own = all.filter(|((of, _), known)| of == vhost && known.allows(Access::Read, principal, vhost));
        let mut own: Vec<JobWorker> = own.map(|(_, known)| known.worker.clone()).collect();
        // Callers compare this with the system clock.
        own.iter_mut().for_each(|worker| worker.seen_ms = self.clock_offset().to_system(worker.seen_ms));
        own.sort_by_key(|worker| worker.since_ms);
        own
    }

    /// A connection ends, and with it the workers that came over it.
    pub(in crate::shard) fn workers_gone(&mut self, id: ConnectionId) {
        self.jobs.workers.retain(|_, known| known.connection != id);
    }
}
