//! What is told beside what happens to jobs, to those who watch all queues. Nothing is looked up while there are none.

use crate::schedule::Schedule;
use crate::shard::Shard;
use crate::state::{JobEntry, JobKey};
use crate::types::ids::{QueueId, Seq};
use crate::types::name::Name;
use crate::types::request::{JobAside, JobDue, JobEventKind};

impl Shard {
    /// Something is to be told of a job.
    pub(super) fn tell_aside(&mut self, entry: &JobEntry, what: JobAside) {
        if self.is_all_watched(&entry.vhost) {
            let kind = JobEventKind::Aside(what);
            self.tell_job(&entry.vhost, &entry.job.queue, Some(&entry.job.id), kind, None);
        }
    }

    /// The time of a schedule came.
    pub(super) fn tell_due(&mut self, vhost: &Name, schedule: &Schedule, due: JobDue) {
        if self.is_all_watched(vhost) {
            let kind = JobEventKind::Aside(JobAside::Due(schedule.name.clone(), due));
            self.tell_job(vhost, &schedule.what.queue, None, kind, None);
        }
    }

    /// One more child of a job is done: told when it was the last.
    pub(super) fn tell_children_done(&mut self, key: &JobKey) {
        if !self.is_all_watched(&key.0) {
            return;
        }
        let Some(ties) = self.durable.jobs.flows.get(key) else { return };
        let children = ties.needs.values().filter(|need| need.is_child);
        let (count, is_done) = (children.clone().count(), children.clone().all(|child| child.is_over));
        if let Some(entry) = self.durable.jobs.get(&key.0, &key.1).filter(|_| count > 0 && is_done) {
            self.tell_aside(&entry, JobAside::ChildrenDone(count));
        }
    }

    /// Messages of a queue have expired; some may be jobs. Called before they leave it.
    pub(in crate::shard) fn tell_expired_jobs(&mut self, queue: QueueId, seqs: &[Seq]) {
        if self.jobs.watchers.is_empty() && self.jobs.watched_until.is_empty() {
            return;
        }
        for seq in seqs {
            let Some(entry) = self.durable.jobs.at(queue, seq.0) else { continue };
            let age_ms = self.now.wall_ms.saturating_sub(entry.job.created_ms);
            self.tell_aside(&entry, JobAside::Expired(entry.job.terms.ttl_ms.unwrap_or(0), age_ms));
        }
    }
}
