//! Children and dependencies that their queue drops or dead-letters, for example when they expire. They count
//! as failed.
//!
//! Such a job cannot be retried, so its parent fails unless the child has a failure option. So does any job
//! that lists it in `dependsOn`. A parent that does not wait for it is unaffected.

use std::mem;

use super::fail::fail_ancestors;
use super::flows::{ParentFailure, on_child_failed};
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::flows::{self, job_key};
use crate::shard::job::lifecycle::Failure;
use crate::state::{JobEntry, JobLinks};
use crate::types::flow::ChildFailurePolicy;
use crate::types::ids::QueueId;
use crate::types::job::{JobId, JobPhase, JobReason};
use crate::types::message::DeathReason;

/// Notes the linked jobs among messages that are about to be removed. Their dependents are updated later in the
/// same block, because the caller may be about to deliver or requeue one of their ancestors.
pub(crate) fn note_dropped(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let state = shard.log.logged();
    // A rejected job has already failed in the ordinary way.
    if state.jobs.flows.is_empty() || reason == DeathReason::Rejected {
        return;
    }
    for child in seqs.iter().filter_map(|seq| state.jobs.at(queue, seq.0)) {
        let links = flows::links_of(state, &child.vhost, &child.job.id).cloned();
        if links.is_some() || !state.jobs.flows.dependents_of(&job_key(&child)).is_empty() {
            shard.jobs.dropped.push((child, links.unwrap_or_default(), reason));
        }
    }
}

/// Updates the jobs that wait for the noted ones.
pub(crate) fn fail_dropped(shard: &mut Shard) {
    for (dropped, links, reason) in mem::take(&mut shard.jobs.dropped) {
        apply_failure_policy(shard, &dropped, links, reason);
        fail_dependents(shard, &dropped, reason);
    }
}

fn waits_for(shard: &Shard, id: &JobId, dropped: &JobEntry) -> bool {
    let link = flows::find_link(shard.log.logged(), &dropped.vhost, id, &dropped.job.id);
    link.is_some_and(|link| link.is_awaited && !link.is_resolved)
}

fn apply_failure_policy(shard: &mut Shard, child: &JobEntry, mut links: JobLinks, reason: DeathReason) {
    if links.parent.as_ref().is_some_and(|(parent, _)| waits_for(shard, parent, child)) {
        // By default a parent waits for a retry, which a removed child cannot get.
        if links.failure_policy == ChildFailurePolicy::Unheard {
            links.failure_policy = ChildFailurePolicy::FailsParent;
        }
        let failure = on_child_failed(shard, child, &links, Some(reason.as_str()));
        fail_ancestors(shard, failure);
    }
}

/// Fails the jobs that still wait for a dropped one, unless a new job has taken its id.
fn fail_dependents(shard: &mut Shard, dropped: &JobEntry, reason: DeathReason) {
    let jobs = &shard.log.logged().jobs;
    let vhost = &dropped.vhost;
    if jobs.find(vhost, &dropped.job.id).is_some() {
        return;
    }
    for id in jobs.flows.dependents_of(&job_key(dropped)) {
        if let Some(parent) = shard.log.logged().jobs.get(vhost, &id)
            && parent.job.phase == JobPhase::Dependent
            && waits_for(shard, &id, dropped)
        {
            let error = format!("Dependency {} failed: {}", dropped.job.id, reason.as_str());
            let failure = Failure::new(JobReason::Discarded, error);
            fail_ancestors(shard, Some(ParentFailure { parent, failure }));
        }
    }
}
