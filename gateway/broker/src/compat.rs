//! The 0.1.0 names of renamed items.
//!
//! Enums are re-exported rather than aliased, because `use Alias::*` does not work through a type alias. The
//! old names inside `feed` and `limits` are declared in those modules, which must not import this one.

use framegate_storage::{Pos, ShardStore};

use crate::{Access, BlockedReason, Fingerprints, SlowConsumerPolicy, StartError, Subscription};
#[doc(hidden)]
pub use crate::{
    BackoffStrategy as JobGrowth, BlockedReason as Hold, ChildFailurePolicy as ChildDeath,
    ConnectionEvent as Happening, JobNotification as JobAside, ScheduleOutcome as JobDue, SettleVerb as Word,
    SlowConsumerPolicy as Slow,
};

#[doc(hidden)]
#[deprecated(note = "renamed to `DlqStats`")]
pub type DeadFigures = crate::DlqStats;

#[doc(hidden)]
#[deprecated(note = "renamed to `DlqFilter`")]
pub type DeadFilter = crate::DlqFilter;

#[doc(hidden)]
#[deprecated(note = "renamed to `DlqList`")]
pub type DeadList = crate::DlqList;

#[doc(hidden)]
#[deprecated(note = "renamed to `InspectedQueue`")]
pub type FoundQueue = crate::InspectedQueue;

#[doc(hidden)]
#[deprecated(note = "renamed to `InspectedTopic`")]
pub type FoundTopic = crate::InspectedTopic;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobQueuePolicy`")]
pub type JobCare = crate::JobQueuePolicy;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobQueuePolicyChange`")]
pub type JobCareChange = crate::JobQueuePolicyChange;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobSelector`")]
pub type JobChoice = crate::JobSelector;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobStats`")]
pub type JobFigures = crate::JobStats;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobQueueStats`")]
pub type JobQueueFigures = crate::JobQueueStats;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobOptions`")]
pub type JobTerms = crate::JobOptions;

#[doc(hidden)]
#[deprecated(note = "renamed to `JobDependencies`")]
pub type JobTies = crate::JobDependencies;

#[doc(hidden)]
#[deprecated(note = "renamed to `NewDependencies`")]
pub type NewTies = crate::NewDependencies;

#[doc(hidden)]
#[deprecated(note = "renamed to `RestoredDependency`")]
pub type RestoredNeed = crate::RestoredDependency;

#[doc(hidden)]
#[deprecated(note = "renamed to `SettleDetails`")]
pub type Said = crate::SettleDetails;

impl Access {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `as_str`")]
    pub fn word(self) -> &'static str {
        self.as_str()
    }
}

impl BlockedReason {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `description`")]
    pub fn what(self) -> &'static str {
        self.description()
    }
}

impl Fingerprints {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `advance`")]
    pub fn go_on(&mut self, store: &dyn ShardStore, from: Pos) -> Result<(), StartError> {
        self.advance(store, from)
    }
}

impl Subscription {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `set_slow_consumer_policy`")]
    pub fn when_slow(&mut self, policy: SlowConsumerPolicy) {
        self.set_slow_consumer_policy(policy);
    }
}
