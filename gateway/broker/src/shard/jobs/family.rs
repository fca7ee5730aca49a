//! Parents and children that already are: what one can ask of the other, and how they come to belong to each other or cease to.

use framegate_storage::Lsn;

use super::Answered;
use super::flows::key_of;
use crate::record::Record;
use crate::shard::Shard;
use crate::state::JobEntry;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::flow::{ChildEnd, ChildOutcome, JobTies};
use crate::types::job::{JobId, JobPhase};
use crate::types::name::Name;
use crate::types::principal::Principal;
use crate::types::removal::RemovalReason;
use crate::types::request::{JobError, JobEventKind, JobReply};

impl Shard {
    /// What a job is tied to, as its clients see it.
    pub(super) fn shown_ties(&self, entry: &JobEntry) -> Option<Box<JobTies>> {
        let ties = self.durable.jobs.flows.get(&key_of(entry))?;
        let (parent, parent_queue) = ties.parent.clone().unzip();
        Some(Box::new(JobTies {
            parent,
            parent_queue: parent_queue.flatten(),
            on_death: ties.on_death,
            needs: ties.ids(|need| need.is_awaited),
            children: ties.ids(|need| need.is_child),
            is_changed: ties.is_changed,
        }))
    }

    /// Returns the outcomes of a job's children, in order, omitting those in queues that the principal may not read.
    pub(super) fn children_ends(&self, vhost: &Name, id: &JobId, principal: &Principal) -> Vec<ChildEnd> {
        let Some(ties) = self.durable.jobs.flows.get(&(vhost.clone(), JobId::clone(id))) else {
            return Vec::new();
        };
        let end = |child: JobId| {
            let need = ties.needs.get(&child)?;
            let told = need
                .end
                .clone()
                .filter(|(_, outcome)| need.is_child || !matches!(outcome, ChildOutcome::Result(_)));
            let (queue, outcome) = match told {
                Some(told) => told,
                None if need.is_child => {
                    // its parent has ended and keeps nothing of it; it may be there still
                    let entry = self.durable.jobs.get(vhost, &child);
                    let entry = entry.filter(|entry| entry.job.phase == JobPhase::Completed)?;
                    (entry.job.queue, ChildOutcome::Result(entry.job.result?))
                }
                None => return None,
            };
            principal.check(Access::Read, Kind::Queue, &queue, vhost).ok()?;
            Some(ChildEnd { id: child, queue, outcome })
        };
        ties.ids(|_| true).into_iter().filter_map(end).collect()
    }

    /// A job belongs to a parent from now on, which has named it as a child or waits for it from now on.
    pub(super) fn adopt_child(&mut self, vhost: &Name, child: &JobId, parent: &JobId) -> Answered {
        let refuse = |error| Err(BrokerError::Job(error));
        if child == parent {
            return refuse(JobError::OwnParent);
        }
        let of_parent = self.durable.jobs.flows.get(&(vhost.clone(), JobId::clone(parent)));
        let named = of_parent.and_then(|ties| ties.needs.get(child)).filter(|need| need.is_child).cloned();
        let Some(entry) = self.durable.jobs.get(vhost, child) else {
            // it was done before anybody could say whose it is, and is gone
            return match named {
                Some(need) if need.is_over => Ok((Lsn(0), JobReply::Done)),
                _ => refuse(JobError::NoChild(JobId::clone(child))),
            };
        };
        let Some(parent_entry) = self.durable.jobs.get(vhost, parent) else {
            return refuse(JobError::NoParent(JobId::clone(parent)));
        };
        let key = key_of(&entry);
        let known = self.durable.jobs.flows.get(&key);
        let mut ties = known.map(|ties| (**ties).clone()).unwrap_or_default();
        if let Some((owner, Some(_))) = ties.parent.as_ref().filter(|(owner, _)| owner != parent) {
            let (id, owner) = (JobId::clone(child), JobId::clone(owner));
            return refuse(JobError::Taken { id, owner });
        }
        if named.is_none() {
            self.linkable(vhost, parent)?;
        }
        ties.parent = Some((JobId::clone(parent), Some(parent_entry.job.queue.clone())));
        ties.is_changed = true;
        self.log(Record::JobTies { key: key.clone(), ties: Box::new(ties.clone()) }, None, true);
        if named.is_none() {
            self.link(&parent_entry, child);
        }
        if entry.job.phase == JobPhase::Failed {
            // it died before anybody could say whose it is
            let error = entry.job.failures.last().and_then(|failure| failure.error.clone());
            let dies = self.child_died(&key, &entry.job.queue, &ties, error.as_deref());
            self.bury_parents(dies);
        }
        Ok((self.newest(), JobReply::Done))
    }

    /// A child that has not ended belongs to nobody from now on, and its parent does not wait for it.
    pub(super) fn disown_child(&mut self, vhost: &Name, child: &JobId) -> Answered {
        let entry = self.find_job(vhost, child)?;
        let key = key_of(&entry);
        let mut ties = self.durable.jobs.flows.get(&key).map(|ties| (**ties).clone()).unwrap_or_default();
        let Some((parent, _)) = &ties.parent else {
            return Err(BrokerError::Job(JobError::Parentless(JobId::clone(child))));
        };
        let parent_key = (vhost.clone(), JobId::clone(parent));
        let parent = self.durable.jobs.get(vhost, parent).filter(|one| one.job.phase == JobPhase::Dependent);
        let of_parent = self.durable.jobs.flows.get(&parent_key);
        let is_awaited = of_parent.and_then(|ties| ties.needs.get(child)).is_some_and(|need| need.is_awaited);
        if parent.is_none() || !is_awaited || !entry.job.phase.is_open() {
            return Ok((Lsn(0), JobReply::Count(0)));
        }
        (ties.parent, ties.is_changed) = (None, true);
        self.log(Record::JobTies { key, ties: Box::new(ties) }, None, true);
        let (whom, need) = (JobId::clone(child), None);
        self.log(Record::JobNeed { key: parent_key.clone(), whom, need }, None, true);
        self.release_dependent(&parent_key);
        Ok((self.newest(), JobReply::Count(1)))
    }

    /// Removes children that nobody has begun with.
    pub(super) fn remove_free_children(&mut self, vhost: &Name, parent: &JobId) -> Answered {
        let ties = self.durable.jobs.flows.get(&(vhost.clone(), JobId::clone(parent)));
        for id in ties.map(|ties| ties.ids(|need| need.is_child)).unwrap_or_default() {
            let entry = self.durable.jobs.get(vhost, &id).filter(|entry| self.is_free(entry));
            if let Some(entry) = entry {
                self.remove_job(&entry, RemovalReason::JobDeleted);
                self.tell_job(vhost, &entry.job.queue, Some(&id), JobEventKind::Removed, None);
            }
        }
        Ok((self.newest(), JobReply::Done))
    }
}
