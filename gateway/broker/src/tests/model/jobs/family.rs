//! Parents and children that already are: what one hears of the other, and how they come to belong to each other or cease to.

use super::flows::Need;
use super::{Done, Model};
use crate::types::flow::{ChildEnd, ChildOutcome};
use crate::types::job::{JobId, JobPhase};
use crate::types::request::{JobEventKind, JobReply};

impl Model {
    pub(crate) fn has_parent(&self, id: &JobId) -> bool {
        self.ties_of(id).parent.is_some()
    }

    pub(crate) fn has_needs(&self, id: &JobId) -> bool {
        !self.ties_of(id).needs.is_empty()
    }

    /// What a job's children and others that it needs came to; in which order is the broker's to say.
    pub(super) fn children(&self, id: &JobId) -> Done {
        let end = |(child, need): &(JobId, Need)| {
            let is_result = |outcome: &ChildOutcome| matches!(outcome, ChildOutcome::Result(_));
            let told = need.end.clone().filter(|(_, outcome)| need.is_child || !is_result(outcome));
            let (queue, outcome) = told.or_else(|| self.need_of(child).end.filter(|_| need.is_child))?;
            Some(ChildEnd { id: JobId::clone(child), queue, outcome })
        };
        let mut ends: Vec<ChildEnd> = self.ties_of(id).needs.iter().filter_map(end).collect();
        let Some(JobReply::Children(said)) = &self.said else { return Err("no children") };
        let mut sorted = said.clone();
        sorted.sort_by(|a, b| a.id.cmp(&b.id));
        ends.sort_by(|a, b| a.id.cmp(&b.id));
        if sorted == ends { Ok(JobReply::Children(said.clone())) } else { Err("other children") }
    }

    /// A job belongs to a parent from now on.
    pub(super) fn adopt_child(&mut self, child: &JobId, parent: &JobId) -> Done {
        if child == parent {
            return Err("own parent");
        }
        let named = self.ties_of(parent).need(child).filter(|need| need.is_child).cloned();
        let Some(entry) = self.world.jobs.all.get(child).cloned() else {
            return if named.is_some_and(|need| need.is_over) { Ok(JobReply::Done) } else { Err("no child") };
        };
        let queue = self.world.jobs.all.get(parent).ok_or("no parent")?.job.queue.clone();
        let known = self.ties_of(child).parent;
        if known.is_some_and(|(owner, queue)| owner != *parent && queue.is_some()) {
            return Err("taken");
        }
        if named.is_none() {
            self.linkable(parent)?;
        }
        let ties = self.ties_mut(child);
        (ties.parent, ties.is_changed) = (Some((JobId::clone(parent), Some(queue))), true);
        let ties = ties.clone();
        if named.is_none() {
            self.link(parent, child);
        }
        if entry.job.phase == JobPhase::Failed {
            let error = entry.job.failures.last().and_then(|failure| failure.error.clone());
            self.child_died(child, &entry.job.queue, &ties, error);
        }
        self.met("a job was adopted");
        Ok(JobReply::Done)
    }

    /// A child belongs to nobody from now on, if its parent waits for it.
    pub(super) fn disown(&mut self, child: &JobId) -> Done {
        let is_open = self.world.jobs.all.get(child).ok_or("unknown job")?.job.phase.is_open();
        let (parent, _) = self.ties_of(child).parent.ok_or("parentless")?;
        let waits = self.world.jobs.all.get(&parent).is_some_and(|p| p.job.phase == JobPhase::Dependent);
        if !is_open || !waits || !self.ties_of(&parent).need(child).is_some_and(|need| need.is_awaited) {
            return Ok(JobReply::Count(0));
        }
        let ties = self.ties_mut(child);
        (ties.parent, ties.is_changed) = (None, true);
        let ties = self.ties_mut(&parent);
        ties.needs.retain(|(whom, _)| whom != child);
        ties.is_changed = true;
        self.release_dependent(&parent);
        self.met("a job was disowned");
        Ok(JobReply::Count(1))
    }

    /// Children that nobody has begun with go.
    pub(super) fn remove_children(&mut self, parent: &JobId) -> Done {
        for id in self.ties_of(parent).ids(|need| need.is_child) {
            let free = self.world.jobs.all.get(&id).filter(|now| now.is_free());
            if let Some(queue) = free.map(|now| now.job.queue.clone()) {
                self.remove_job(&id);
                self.news(&queue, Some(&id), &JobEventKind::Removed);
                self.met("a child was removed");
            }
        }
        Ok(JobReply::Done)
    }
}
