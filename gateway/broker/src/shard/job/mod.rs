//! In-memory job state, and the rules that apply to jobs.
//!
//! A job is a message in an ordinary queue plus an entry in the durable job table. To move a job, the shard
//! enqueues its message again with the same body and removes the old one. Finished jobs and jobs that wait
//! for dependencies are stored in the archive, a hidden queue of their vhost.

mod archive;
mod attempts;
mod authorize;
pub(super) mod bulk;
pub(super) mod dlq;
mod events;
pub(super) mod flows;
mod group_limits;
pub(super) mod lifecycle;
pub(super) mod messages;
pub(super) mod paging;
mod pulls;
mod rate_limit;
mod recent;
mod removed_results;
pub(super) mod repeat;
mod reply_address;
mod scheduler;
mod stats;
pub(super) mod validate;
mod waits;
mod workers;

pub(crate) use attempts::Attempt;
pub(crate) use authorize::authorize;
pub(crate) use bulk::BulkOperation;
pub(crate) use rate_limit::effective_rate;
pub(crate) use removed_results::RemovedResult;
pub(crate) use stats::Finish;
pub(crate) use waits::CompletionWait;

use crate::clock::Now;
use crate::limits::Limits;
use crate::shard::ids::AnswerTo;
use crate::state::{JobEntry, JobLinks};
use crate::types::ids::{ConnectionId, QueueId, Seq};
use crate::types::message::DeathReason;
use crate::types::name::Name;

/// The queue and sequence number of a job's message.
pub(crate) type Location = (QueueId, Seq);

/// The job components of a shard. None of their state is persisted.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) archive: archive::Archive,
    pub(super) attempts: attempts::Attempts,
    pub(super) dependencies: flows::DependencyResolver,
    pub(super) dlq: dlq::DlqScanner,
    /// The linked jobs that queues have dropped in this pass, until their parents are updated.
    pub(super) dropped: Vec<(JobEntry, JobLinks, DeathReason)>,
    pub(super) events: events::JobEvents,
    pub(super) group_limits: group_limits::GroupLimiter,
    pub(super) pages: paging::PageCursors,
    pub(super) pulls: pulls::PendingPulls,
    pub(super) rate_limits: rate_limit::QueueRateLimits,
    pub(super) removed_results: removed_results::RemovedResults,
    pub(super) reply_addresses: reply_address::ReplyAddresses,
    pub(super) scheduler: scheduler::Scheduler,
    pub(super) stats: stats::Stats,
    pub(super) waits: waits::CompletionWaits,
    pub(super) workers: workers::WorkerRegistry,
}

impl Jobs {
    pub(crate) fn new(limits: &Limits) -> Self {
        let removed_results = removed_results::RemovedResults::new(limits.removed_result_bytes_max);
        Self { removed_results, ..Self::default() }
    }

    /// Marks a job as active and counts it against its group's concurrency limit.
    pub(crate) fn start_attempt(&mut self, location: Location, attempt: Attempt, now: Now) {
        let (queue, _) = location;
        if let Some(group) = attempt.group {
            self.group_limits.acquire_slot(queue, group, now);
        }
        self.pages.invalidate(queue);
        self.attempts.start(location, attempt);
    }

    /// Ends a job's attempt, if it has one, and frees its slot in its group.
    pub(crate) fn end_attempt(&mut self, location: Location, now: Now) -> Option<Attempt> {
        let attempt = self.attempts.end(location)?;
        if let Some(group) = attempt.group {
            self.group_limits.release_slot(location.0, group, now);
        }
        Some(attempt)
    }

    /// Drops all state of a deleted queue.
    pub(crate) fn remove_queue(&mut self, queue: QueueId) {
        self.attempts.remove_queue(queue);
        self.dlq.remove_queue(queue);
        self.group_limits.remove_queue(queue);
        self.pages.invalidate(queue);
        self.rate_limits.reset(queue);
        self.removed_results.remove_queue(queue);
        self.stats.remove_queue(queue);
    }

    /// Drops what is left of a deleted vhost once its queues are gone.
    pub(crate) fn remove_vhost(&mut self, vhost: &Name) {
        self.archive.remove_vhost(vhost);
        self.events.remove_vhost(vhost);
        self.stats.remove_vhost(vhost);
        self.workers.remove_vhost(vhost);
    }

    /// Drops the event watch, the workers and the completion waits of a closed connection.
    pub(crate) fn remove_connection(&mut self, connection: ConnectionId, now: Now) {
        self.events.unwatch(connection, now);
        self.workers.remove_connection(connection);
        for id in self.waits.find(|to| matches!(to, AnswerTo::Request(owner, _) if owner == connection)) {
            self.waits.remove(id);
        }
    }
}
