//! Children that their queue drops or dead-letters, for example when they expire. They count as failed.

use std::mem;

use super::fail::fail_ancestors;
use super::flows::on_child_failed;
use crate::record::SeqSet;
use crate::shard::handlers::Shard;
use crate::shard::job::flows;
use crate::types::flow::ChildFailurePolicy;
use crate::types::ids::QueueId;
use crate::types::message::DeathReason;

/// Notes the children among messages that are about to be removed. Their parents are updated later in the same
/// block, because the caller may be about to deliver or requeue one of their ancestors.
pub(crate) fn note_dropped(shard: &mut Shard, queue: QueueId, seqs: &SeqSet, reason: DeathReason) {
    let state = shard.log.logged();
    // A rejected job has already failed in the ordinary way.
    if state.jobs.flows.is_empty() || reason == DeathReason::Rejected {
        return;
    }
    for child in seqs.iter().filter_map(|seq| state.jobs.at(queue, seq.0)) {
        if let Some(links) = flows::links_of(state, &child.vhost, &child.job.id).cloned() {
            shard.jobs.dropped.push((child, links, reason));
        }
    }
}

/// Applies the failure policies of the noted children to the parents that wait for them.
pub(crate) fn fail_dropped(shard: &mut Shard) {
    for (child, mut links, reason) in mem::take(&mut shard.jobs.dropped) {
        let Some((parent, _)) = &links.parent else { continue };
        let link = flows::find_link(shard.log.logged(), &child.vhost, parent, &child.job.id);
        if link.is_some_and(|link| link.is_awaited && !link.is_resolved) {
            // By default a parent waits for a retry, which a removed child cannot get.
            if links.failure_policy == ChildFailurePolicy::Unheard {
                links.failure_policy = ChildFailurePolicy::FailsParent;
            }
            let failure = on_child_failed(shard, &child, &links, Some(reason.as_str()));
            fail_ancestors(shard, failure);
        }
    }
}
