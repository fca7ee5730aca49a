//! The worker registry. Registration is optional: locks, not registrations, decide who may work on a job.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{Action, Principal};
use crate::clock::Now;
use crate::limits::{JOB_WORKER_MS, JOB_WORKER_SEEN_MS, JOB_WORKERS_BYTES_MAX, JOB_WORKERS_MAX};
use crate::shard::context::Context;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::ids::ConnectionId;
use crate::types::name::Name;
use crate::types::request::JobWorker;

struct Registration {
    connection: ConnectionId,
    /// The user who registered the worker.
    owner: Name,
    account: u64,
    /// Approximate memory use.
    bytes: usize,
    worker: JobWorker,
}

impl Registration {
    /// Whether the principal owns the worker or has `access` to all of its queues.
    fn allows(&self, access: Access, principal: &Principal, vhost: &Name) -> bool {
        let has_access = |access, queue: &str| {
            Name::stored(queue).is_ok_and(|queue| principal.check(access, Kind::Queue, &queue, vhost).is_ok())
        };
        let is_operator =
            principal.has_tag("administrator") || (access == Access::Read && principal.has_tag("monitoring"));
        let queues = &self.worker.queues;
        let allows_all = |access| queues.iter().all(|queue| has_access(access, queue));
        let is_owner = principal.is_owner(&self.owner, Some(self.account))
            && (!principal.has_partial_rights() || allows_all(Access::Read));
        is_owner || if queues.is_empty() { is_operator } else { allows_all(access) }
    }
}

/// Registered workers, by vhost and worker id.
#[derive(Default)]
pub(crate) struct WorkerRegistry {
    entries: BTreeMap<(Name, Arc<str>), Registration>,
}

impl WorkerRegistry {
    /// Checks that the principal may replace, update or remove the worker with this id, if there is one.
    pub(super) fn authorize_change(
        &self,
        vhost: &Name,
        id: &Arc<str>,
        principal: &Principal,
    ) -> Result<(), BrokerError> {
        let access = Access::Configure;
        let entry = self.entries.get(&(vhost.clone(), Arc::clone(id)));
        let Some(entry) = entry.filter(|entry| !entry.allows(access, principal, vhost)) else {
            return Ok(());
        };
        let mut queues = entry.worker.queues.iter().filter_map(|queue| Name::stored(queue).ok());
        queues.try_for_each(|queue| principal.authorize(Action::UseUnnamedQueue(access, &queue), vhost))?;
        let name = vhost.clone();
        let user = principal.name().clone();
        Err(BrokerError::Forbidden { kind: Kind::Vhost, name, vhost: vhost.clone(), user, access })
    }

    /// Adds or replaces a worker, and returns it with its timestamps set.
    pub(crate) fn register(
        &mut self,
        connection: ConnectionId,
        vhost: &Name,
        mut worker: JobWorker,
        principal: &Principal,
        ctx: &Context,
    ) -> Result<JobWorker, BrokerError> {
        self.expire(ctx.now);
        let key = (vhost.clone(), Arc::clone(&worker.id));
        let previous = self.entries.get(&key);
        worker.seen_ms = ctx.now.wall_ms;
        if let Some(previous) = previous {
            worker.since_ms = previous.worker.since_ms;
        } else if worker.since_ms == 0 {
            worker.since_ms = ctx.clock_offset().to_system(ctx.now.wall_ms);
        }
        if previous.is_none() && self.entries.len() >= JOB_WORKERS_MAX {
            return Err(BrokerError::Limit { what: "workers", max: JOB_WORKERS_MAX as u64 });
        }
        let strings = [&worker.id, &worker.name].into_iter().chain(&worker.host).chain(&worker.queues);
        let bytes: usize = strings.map(|string| string.len() + 2 * size_of::<Arc<str>>()).sum();
        let used: usize = self.entries.values().map(|entry| entry.bytes).sum();
        if used + bytes - previous.map_or(0, |entry| entry.bytes) > JOB_WORKERS_BYTES_MAX {
            let max = JOB_WORKERS_BYTES_MAX as u64;
            return Err(BrokerError::Limit { what: "bytes of worker registrations", max });
        }
        let owner = principal.name().clone();
        let account = principal.account();
        self.entries.insert(key, Registration { connection, owner, account, bytes, worker: worker.clone() });
        Ok(worker)
    }

    /// Records a heartbeat, with the worker's active, completed and failed job counts if it reports them.
    /// Returns whether the worker is registered.
    pub(crate) fn heartbeat(
        &mut self,
        vhost: &Name,
        id: Arc<str>,
        counts: Option<[u64; 3]>,
        now: Now,
    ) -> bool {
        self.expire(now);
        let Some(entry) = self.entries.get_mut(&(vhost.clone(), id)) else { return false };
        entry.worker.seen_ms = now.wall_ms;
        entry.worker.counts = counts.unwrap_or(entry.worker.counts);
        true
    }

    /// Removes a worker. Returns whether it was registered.
    pub(crate) fn unregister(&mut self, vhost: &Name, id: Arc<str>) -> bool {
        self.entries.remove(&(vhost.clone(), id)).is_some()
    }

    /// Returns the workers of a vhost that the principal may see, oldest first.
    pub(crate) fn list(&mut self, vhost: &Name, principal: &Principal, ctx: &Context) -> Vec<JobWorker> {
        self.expire(ctx.now);
        let visible = self.in_vhost(vhost).filter(|entry| entry.allows(Access::Read, principal, vhost));
        let mut workers: Vec<JobWorker> = visible.map(|entry| entry.worker.clone()).collect();
        for worker in &mut workers {
            // Callers compare this with the system clock.
            worker.seen_ms = ctx.clock_offset().to_system(worker.seen_ms);
        }
        workers.sort_by_key(|worker| worker.since_ms);
        workers
    }

    /// Whether a worker with a recent heartbeat is registered for the queue.
    pub(crate) fn has_live_worker(&self, vhost: &Name, queue: &Name, now: Now) -> bool {
        let cutoff_ms = now.wall_ms.saturating_sub(JOB_WORKER_SEEN_MS);
        self.in_vhost(vhost).any(|Registration { worker, .. }| {
            worker.seen_ms >= cutoff_ms && worker.queues.iter().any(|name| **name == **queue)
        })
    }

    pub(super) fn remove_connection(&mut self, connection: ConnectionId) {
        self.entries.retain(|_, entry| entry.connection != connection);
    }

    pub(super) fn remove_vhost(&mut self, vhost: &Name) {
        self.entries.retain(|(name, _), _| name != vhost);
    }

    fn in_vhost(&self, vhost: &Name) -> impl Iterator<Item = &Registration> {
        self.entries.iter().filter(move |((name, _), _)| name == vhost).map(|(_, entry)| entry)
    }

    fn expire(&mut self, now: Now) {
        self.entries.retain(|_, entry| entry.worker.seen_ms.saturating_add(JOB_WORKER_MS) > now.wall_ms);
    }
}
