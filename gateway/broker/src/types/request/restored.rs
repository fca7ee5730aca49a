//! Jobs as they stood in another store, for those who bring them here. Plain data.

use std::sync::Arc;

use framegate_frame::Frame;

use crate::types::flow::{ChildDeath, ChildOutcome};
use crate::types::job::{Job, JobId};
use crate::types::name::Name;

/// A job in whatever state it was. Its phase says where it is put: nobody works on it.
#[derive(Debug, Clone, PartialEq)]
pub struct RestoredJob {
    /// All of it. Of lists that are longer than the limits say the newest entries are kept.
    pub job: Job,
    /// Its message.
    pub frame: Frame,
    /// The group that it is in.
    pub group: Option<Arc<str>>,
    /// Whose child it is, and the queue of that one when it is known.
    pub parent: Option<(JobId, Option<Name>)>,
    /// What its death does to its parent.
    pub on_death: ChildDeath,
    /// Jobs that it needs, in their order; at most `limits::JOB_NEEDS_MAX`.
    pub needs: Vec<RestoredNeed>,
}

/// A job that a restored one needs, there or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoredNeed {
    /// Which.
    pub id: JobId,
    /// It is a child.
    pub is_child: bool,
    /// It is waited for, or was until it was done.
    pub is_awaited: bool,
    /// It has ended, as far as the restored one minds.
    pub is_over: bool,
    /// Its queue and what it came to, if that is known.
    pub end: Option<(Name, ChildOutcome)>,
}
