//! Parent, child and dependency relations between jobs.
//!
//! In the names here, the *death* of a job is its permanent failure, and its *needs* are the jobs that it
//! waits for.

use std::sync::Arc;

use bytes::Bytes;

use crate::types::job::JobId;
use crate::types::name::Name;

/// The effect of a child's permanent failure on its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ChildFailurePolicy {
    /// The failure is not propagated: the parent keeps waiting for the failed child.
    #[default]
    Unheard,
    /// The parent fails as well.
    FailsParent,
    /// The parent stops waiting for all dependencies and can read the child's error.
    FreesParent,
    /// The failure is ignored: the parent stops waiting for this child and can read its error.
    Excused,
    /// The dependency is removed: the parent stops waiting for this child, and the error is not recorded.
    Forgotten,
}

/// The relations of a job that is being created.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewDependencies {
    /// The parent job.
    pub parent: Option<JobId>,
    /// The parent's queue. If set, the parent must exist and starts waiting for this job. Otherwise the
    /// parent id is only recorded, and the id `pending` stands for a parent that adopts the job later.
    pub parent_queue: Option<Name>,
    /// The effect of this job's permanent failure on its parent.
    pub on_death: ChildFailurePolicy,
    /// The jobs to wait for. This list and `children` each hold at most `limits::JOB_DEPENDENCIES_MAX` ids.
    pub needs: Vec<JobId>,
    /// The child jobs, in order.
    pub children: Vec<JobId>,
}

/// The relations of an existing job.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobDependencies {
    /// The parent job.
    pub parent: Option<JobId>,
    /// The parent's queue, if known.
    pub parent_queue: Option<Name>,
    /// The effect of this job's permanent failure on its parent.
    pub on_death: ChildFailurePolicy,
    /// The job's dependencies, including finished ones.
    pub needs: Vec<JobId>,
    /// The child jobs, in order.
    pub children: Vec<JobId>,
    /// Whether the parent or children have changed since the job was created.
    pub is_changed: bool,
}

/// A finished child job, as reported to its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildEnd {
    /// The child's id.
    pub id: JobId,
    /// The child's queue.
    pub queue: Name,
    /// The child's result or error.
    pub outcome: ChildOutcome,
}

/// The result or error of a child job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChildOutcome {
    /// The child completed with this result.
    Result(Bytes),
    /// The child failed with this error, and the parent stopped waiting for its other dependencies.
    Death(Arc<str>),
    /// The child failed with this error, and the parent kept waiting for its other dependencies.
    Excused(Arc<str>),
}
