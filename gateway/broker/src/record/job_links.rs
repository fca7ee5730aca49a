//! A job's parent and dependencies, as carried by records and held in the state.

use std::collections::BTreeMap;

use crate::types::flow::{ChildDeath, ChildOutcome};
use crate::types::job::JobId;
use crate::types::name::Name;

/// The approximate memory of one dependency, including its id and index entry.
pub(crate) const LINK_BYTES: usize = 250;

/// A vhost and a job id.
pub(crate) type JobKey = (Name, JobId);

/// A job's parent and dependencies.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Ties {
    /// The parent, and its queue if known.
    pub(crate) parent: Option<(JobId, Option<Name>)>,
    /// The queue in which the parent was found, and authorized, when the client did not name one.
    pub(crate) authorized_queue: Option<Name>,
    pub(crate) on_death: ChildDeath,
    /// Whether the parent or children have changed since the job was created.
    pub(crate) is_changed: bool,
    pub(crate) needs: BTreeMap<JobId, Need>,
    /// The number of dependencies that still block the job.
    awaited: usize,
}

/// One dependency of a job.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Need {
    /// The position among the job's dependencies.
    pub(crate) number: u32,
    pub(crate) is_child: bool,
    /// Whether the job waits, or waited, for this dependency.
    pub(crate) is_awaited: bool,
    /// Whether the dependency is resolved.
    pub(crate) is_over: bool,
    /// The dependency's queue and outcome.
    pub(crate) end: Option<(Name, ChildOutcome)>,
}

impl Need {
    fn is_blocking(&self) -> bool {
        self.is_awaited && !self.is_over
    }

    /// Returns the approximate memory used.
    pub(crate) fn bytes(&self) -> usize {
        let end = self.end.as_ref().map_or(0, |(_, outcome)| match outcome {
            ChildOutcome::Result(result) => result.len(),
            ChildOutcome::Death(error) | ChildOutcome::Excused(error) => error.len(),
        });
        LINK_BYTES + end
    }
}

impl Ties {
    /// Creates links without dependencies.
    pub(crate) fn new(parent: Option<(JobId, Option<Name>)>, on_death: ChildDeath) -> Self {
        Self { parent, on_death, ..Self::default() }
    }

    /// Returns the number of dependencies that still block the job.
    pub(crate) fn awaited(&self) -> usize {
        self.awaited
    }

    /// Stops waiting for all dependencies.
    pub(crate) fn wait_for_none(&mut self) {
        self.needs.values_mut().for_each(|need| need.is_awaited = false);
        self.awaited = 0;
    }

    /// Returns the ids of the matching dependencies, in order.
    pub(crate) fn ids(&self, predicate: impl Fn(&Need) -> bool) -> Vec<JobId> {
        let mut selected: Vec<_> = self.needs.iter().filter(|(_, need)| predicate(need)).collect();
        selected.sort_unstable_by_key(|(_, need)| need.number);
        selected.into_iter().map(|(id, _)| JobId::clone(id)).collect()
    }

    /// Sets or removes a dependency and returns its previous value.
    pub(crate) fn put(&mut self, id: JobId, need: Option<Need>) -> Option<Need> {
        self.awaited += usize::from(need.as_ref().is_some_and(Need::is_blocking));
        let previous = match need {
            Some(need) => self.needs.insert(id, need),
            None => self.needs.remove(&id),
        };
        self.awaited -= usize::from(previous.as_ref().is_some_and(Need::is_blocking));
        previous
    }
}
