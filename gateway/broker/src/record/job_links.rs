//! A job's parent and dependencies, as carried by records and held in the state.

use std::collections::BTreeMap;

use crate::types::flow::{ChildFailurePolicy, ChildOutcome};
use crate::types::job::JobId;
use crate::types::name::Name;

/// The approximate memory of one dependency, including its id and index entry.
pub(crate) const LINK_BYTES: usize = 250;

/// A vhost and a job id.
pub(crate) type JobKey = (Name, JobId);

/// A job's parent and dependencies.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct JobLinks {
    /// The parent, and its queue if known.
    pub(crate) parent: Option<(JobId, Option<Name>)>,
    /// The queue in which the parent was found, and authorized, when the client did not name one.
    pub(crate) authorized_queue: Option<Name>,
    pub(crate) failure_policy: ChildFailurePolicy,
    /// Whether the parent or children have changed since the job was created.
    pub(crate) is_changed: bool,
    pub(crate) dependencies: BTreeMap<JobId, Dependency>,
    /// The number of dependencies that still block the job.
    awaited: usize,
}

/// One dependency of a job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Dependency {
    /// The position among the job's dependencies.
    pub(crate) index: u32,
    pub(crate) is_child: bool,
    /// Whether the job waits, or waited, for this dependency.
    pub(crate) is_awaited: bool,
    /// Whether the dependency has been settled, so that it no longer blocks the job.
    pub(crate) is_resolved: bool,
    /// The dependency's queue and outcome.
    pub(crate) outcome: Option<(Name, ChildOutcome)>,
}

impl Dependency {
    fn is_blocking(&self) -> bool {
        self.is_awaited && !self.is_resolved
    }

    /// Returns the approximate memory used.
    pub(crate) fn bytes(&self) -> usize {
        let outcome_bytes = self.outcome.as_ref().map_or(0, |(_, outcome)| match outcome {
            ChildOutcome::Result(result) => result.len(),
            ChildOutcome::Death(error) | ChildOutcome::Excused(error) => error.len(),
        });
        LINK_BYTES + outcome_bytes
    }
}

impl JobLinks {
    /// Creates links without dependencies.
    pub(crate) fn new(parent: Option<(JobId, Option<Name>)>, failure_policy: ChildFailurePolicy) -> Self {
        Self { parent, failure_policy, ..Self::default() }
    }

    /// Returns the number of dependencies that still block the job.
    pub(crate) fn awaited(&self) -> usize {
        self.awaited
    }

    /// Stops waiting for all dependencies.
    pub(crate) fn stop_waiting(&mut self) {
        self.dependencies.values_mut().for_each(|dependency| dependency.is_awaited = false);
        self.awaited = 0;
    }

    /// Returns the ids of the matching dependencies, in order.
    pub(crate) fn ids(&self, predicate: impl Fn(&Dependency) -> bool) -> Vec<JobId> {
        let mut selected: Vec<_> =
            self.dependencies.iter().filter(|(_, dependency)| predicate(dependency)).collect();
        selected.sort_by_key(|(_, dependency)| dependency.index);
        selected.into_iter().map(|(id, _)| JobId::clone(id)).collect()
    }

    /// Sets or removes a dependency and returns its previous value.
    pub(crate) fn put(&mut self, id: JobId, dependency: Option<Dependency>) -> Option<Dependency> {
        self.awaited += usize::from(dependency.as_ref().is_some_and(Dependency::is_blocking));
        let previous = match dependency {
            Some(dependency) => self.dependencies.insert(id, dependency),
            None => self.dependencies.remove(&id),
        };
        self.awaited -= usize::from(previous.as_ref().is_some_and(Dependency::is_blocking));
        previous
    }
}
