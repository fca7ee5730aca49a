//! Generates job dependencies, flows and job groups.
//!
//! Every choice is derived from the command's random numbers. Dividing them by different constants keeps the
//! choices independent. `index` is a job's position in its request.

use std::sync::Arc;

use super::super::Model;
use super::jobs::JobCommand;
use super::requests::pick;
use crate::types::flow::{ChildFailurePolicy, NewDependencies};
use crate::types::job::{JobId, JobOptions};
use crate::types::job_group::{JobGroup, JobGroupChange, JobSelector, JobSource, NewGroup};
use crate::types::request::NewJob;

const GROUPS: [&str; 3] = ["red", "green", "blue"];
const FAILURE_POLICIES: [ChildFailurePolicy; 5] = [
    ChildFailurePolicy::Unheard,
    ChildFailurePolicy::FailsParent,
    ChildFailurePolicy::FreesParent,
    ChildFailurePolicy::Excused,
    ChildFailurePolicy::Forgotten,
];

impl JobCommand {
    pub(super) fn failure_policy(&self, index: u64) -> ChildFailurePolicy {
        FAILURE_POLICIES[((self.flags / 5 + index) % FAILURE_POLICIES.len() as u64) as usize]
    }

    /// Generates a job's relations. Most jobs have none; others get an existing parent, a future parent or
    /// dependencies.
    pub(super) fn dependencies(&self, model: &Model, index: u64) -> NewDependencies {
        let failure_policy = self.failure_policy(index);
        match (self.flags / 3 + index) % 12 {
            0 | 1 => {
                let (parent, _) = self.pick(model, index, |entry| entry.job.phase.is_unfinished());
                let queue = model.state.jobs.all.get(&parent).map(|entry| entry.job.queue.clone());
                let parent_queue = queue.filter(|_| !self.one_in(9, 4)).or_else(|| Some(self.queue()));
                NewDependencies {
                    parent: Some(parent),
                    parent_queue,
                    on_death: failure_policy,
                    ..NewDependencies::default()
                }
            }
            2 => NewDependencies {
                parent: Some(Arc::from("pending")),
                on_death: failure_policy,
                ..NewDependencies::default()
            },
            3 | 4 => {
                let mut needs: Vec<JobId> =
                    (0..2).map(|n| self.pick_id(model, index + n, |_| true)).collect();
                needs.dedup();
                let children = needs.iter().skip((self.number % 3) as usize).cloned().collect();
                NewDependencies { needs, children, ..NewDependencies::default() }
            }
            _ => NewDependencies::default(),
        }
    }

    /// Generates a tree of jobs with parents first or last, occasionally reusing an existing id.
    pub(super) fn flow(&self, model: &Model, message: u64) -> Vec<NewJob> {
        let count = 2 + self.number % 4;
        let parent = |index: u64| self.job / index % index;
        let existing = self.pick_id(model, 0, |_| true);
        let id = |index: u64| match index {
            1 if self.one_in(11, 2) => JobId::clone(&existing),
            _ => JobId::from(format!("flow {message}.{index}")),
        };
        let job = |index: u64| {
            let children: Vec<JobId> =
                (index + 1..count).filter(|child| parent(*child) == index).map(id).collect();
            let dependencies = NewDependencies {
                parent: (index > 0).then(|| id(parent(index))),
                parent_queue: (index > 0).then(|| self.queue()),
                on_death: self.failure_policy(index),
                needs: children.clone(),
                children,
            };
            let new = self.new_job(model, message, index);
            let options =
                JobOptions { unique: None, max_attempts: 1 + (index % 2) as u32, ..new.options.clone() };
            NewJob { id: Some(id(index)), dependencies, options, ..new }
        };
        let jobs = (0..count).map(job);
        if self.one_in(2, 1) { jobs.rev().collect() } else { jobs.collect() }
    }

    /// Generates an optional group for a new job.
    pub(super) fn group(&self, index: u64) -> Option<NewGroup> {
        let n = self.number / 43 + index;
        let max = (n / 9).is_multiple_of(5).then_some(1 + n % 3);
        (n % 3 < 2).then(|| NewGroup { name: Arc::from(pick(&GROUPS, n / 3)), max })
    }

    pub(super) fn pick_group(&self) -> JobGroup {
        JobGroup::named(pick(&GROUPS, self.job))
    }

    pub(super) fn group_change(&self) -> JobGroupChange {
        let n = self.number / 4;
        match self.number % 4 {
            0 => JobGroupChange::Pause(self.one_in(3, 1)),
            1 => JobGroupChange::Rate((!self.one_in(2, 2)).then_some((1 + n % 3, 100 + n % 900))),
            2 => JobGroupChange::Concurrency((!self.one_in(2, 2)).then_some(1 + n % 3)),
            _ => JobGroupChange::Rest(n % 900),
        }
    }

    /// Generates a pull's group selection and limits.
    pub(super) fn selector(&self) -> JobSelector {
        let n = self.flags / 11;
        let from = match n % 7 {
            0 => JobSource::NoGroup,
            1 => JobSource::Group(self.pick_group()),
            _ => JobSource::Any,
        };
        let rate = (n / 7).is_multiple_of(3).then_some((1 + n % 2, 100 + n % 900));
        JobSelector { from, rate, concurrency: (n / 21).is_multiple_of(3).then_some(1 + n % 2) }
    }
}
