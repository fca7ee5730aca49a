//! What ties jobs to each other: parents, children, and others that a job needs. Plain data.

use std::sync::Arc;

use bytes::Bytes;

use crate::types::job::JobId;
use crate::types::name::Name;

/// What the death of a job does to its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ChildDeath {
    /// Nothing: the parent waits on.
    #[default]
    Unheard,
    /// The parent is dead too.
    FailsParent,
    /// The parent waits for nobody any more, and can ask why this one died.
    FreesParent,
    /// The parent does not wait for this one any more, and can ask why it died.
    Excused,
    /// The parent does not wait for this one any more.
    Forgotten,
}

/// What a new job is tied to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NewTies {
    /// Whose child it is.
    pub parent: Option<JobId>,
    /// The queue of its parent. With it the parent has to be there and waits for the job from now on; without it the parent is
    /// noted, there or not.
    pub parent_queue: Option<Name>,
    /// What its death does to its parent.
    pub on_death: ChildDeath,
    /// Jobs that it waits for; at most `limits::JOB_NEEDS_MAX`, as children.
    pub needs: Vec<JobId>,
    /// Its children, in their order.
    pub children: Vec<JobId>,
}

/// What a job is tied to, as its clients see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JobTies {
    /// Whose child it is.
    pub parent: Option<JobId>,
    /// The queue of its parent, if it was ever known.
    pub parent_queue: Option<Name>,
    /// What its death does to its parent.
    pub on_death: ChildDeath,
    /// Jobs that it waits for, or waited for.
    pub needs: Vec<JobId>,
    /// Its children, in their order.
    pub children: Vec<JobId>,
    /// Parent or children are others than when the job was made.
    pub is_changed: bool,
}

/// A child that has ended, for its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChildEnd {
    /// Which.
    pub id: JobId,
    /// Its queue.
    pub queue: Name,
    /// What it came to.
    pub outcome: ChildOutcome,
}

/// What a child came to, as far as its parent can ask for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChildOutcome {
    /// Its result.
    Result(Bytes),
    /// Why it died; the parent went on without waiting for the others.
    Death(Arc<str>),
    /// Why it died; the parent waited for the others.
    Excused(Arc<str>),
}
