//! Decides which users receive a dashboard event.

use framegate_broker::{Access, JobStats, Kind, Name, Principal};

use crate::webhook::Webhook;

/// The recipients of an event that names no queue. An event with a queue goes to that queue's readers.
#[derive(Debug)]
pub(crate) enum Audience {
    /// Every user of the vhost. The event contains nothing that belongs to a user.
    Everyone,
    /// The user who caused the event, and users who can read at least what that user can.
    Actor(Principal),
    /// The users who manage the webhook. Its URL can be a secret.
    Webhook(Box<Webhook>),
    /// Every user, each with these statistics reduced to the queues that the user can read.
    Statistics(Box<JobStats>),
}

impl Audience {
    pub(super) fn includes(&self, principal: &Principal, vhost: &Name) -> bool {
        match self {
            Self::Everyone | Self::Statistics(_) => true,
            Self::Actor(actor) => {
                // An empty read pattern covers every queue.
                let covers = |pattern: &str| pattern.is_empty() || Some(pattern) == actor.read_pattern(vhost);
                principal.read_pattern(vhost).is_some_and(covers)
                    || (principal.may_manage_owned(actor.name(), Some(actor.account()))
                        && (!principal.has_partial_rights() || principal.covers(actor, vhost)))
            }
            Self::Webhook(webhook) => webhook.is_visible_to(principal, vhost),
        }
    }
}

/// Copies the statistics of the queues that the user can read.
pub(super) fn readable_stats(all: &JobStats, principal: &Principal, vhost: &Name) -> JobStats {
    let may_read = |queue: &Name| principal.check(Access::Read, Kind::Queue, queue, vhost).is_ok();
    let mut stats = all.clone();
    stats.queues.retain(|queue| may_read(&queue.name));
    stats.schedules.retain(|schedule| may_read(&schedule.what.queue));
    stats.workers.retain(|worker| {
        worker.queues.iter().any(|queue| Name::job_queue(queue).is_ok_and(|queue| may_read(&queue)))
    });
    stats
}
