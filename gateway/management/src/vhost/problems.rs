//! Explains why messages do not arrive: the recent problems of a vhost, and the dry run of a publish.

use std::collections::HashMap;

use framegate_adaptor_api::state::StatusLists;
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::webhook::WebhookStatus;
use framegate_broker::internal::{Place, Reason};
use framegate_broker::routes::{RouteState, Routes};
use framegate_broker::{Alarms, BACKLOG_TOPIC_PREFIX, GroupStats, Principal, Publish};

use super::VhostAdmin;
use crate::model::explanation::Explanation;
use crate::model::problem::RecentProblem;
use crate::{Consumer, Error, Role};

/// A consumer counts as stuck once it has held a message for this long.
const STUCK_MS: u64 = 5 * 60 * 1000;
/// The maximum number of stuck consumers, of failing webhooks, and of groups beyond the retention, that are listed.
const STUCK_LISTED_MAX: usize = 32;
const WEBHOOK_REJECTED_REMEDY: &str = "Find out why the receiver refuses events. A webhook with a dead-letter topic keeps those that it gives up on.";
const WEBHOOK_RETENTION_REMEDY: &str =
    "Repair the receiver and resend its dead letters sooner, or raise a retention that was set on the topic.";
const WEBHOOK_PAUSED_REMEDY: &str =
    "Make the receiver available. Delivery resumes by itself, or at once with `framegate webhooks retry`.";

impl VhostAdmin {
    /// Returns what would happen if `user` published a message, and changes nothing.
    ///
    /// # Errors
    /// 403 without [`Role::Administrator`].
    pub async fn explain(&self, user: &Principal, publish: Publish) -> Result<Explanation, Error> {
        self.caller.require(Role::Administrator)?;
        let routes = self.caller.management().state().get::<Routes>();
        let explanation = routes.explain(user, self.name(), publish).await?;
        let mut explanation = Explanation::new(explanation, &by_group(&self.webhooks().await));
        if explanation.steps.iter().any(|step| step.kind == "group") {
            explanation.add_filters(&Box::pin(self.groups(None)).await?);
        }
        Ok(explanation)
    }

    /// Returns the broker's recent problems, the routes, groups, webhooks and consumers that are stuck now, and the
    /// alarms and unreachable standbys of the vhost's shard.
    pub(crate) async fn problems(&self, since_ms: u64) -> Result<Vec<RecentProblem>, Error> {
        self.caller.require(Role::Monitor)?;
        let principal = &self.client.principal;
        let vhost = self.name();
        let recorded = self.client.broker.admin().problems(principal, vhost, since_ms)?;
        let mut problems: Vec<_> = recorded.into_iter().map(RecentProblem::new).collect();

        let now_ms = now_ms();
        problems.extend(blocked_publishers(vhost, &self.client.broker.admin().alarms(), now_ms));
        let mut groups = self.summary().await?.groups;
        groups.sort_by_key(|group| std::cmp::Reverse(group.lag));
        let behind = groups.iter().filter(|group| group.is_beyond_retention);
        problems.extend(behind.take(STUCK_LISTED_MAX).map(|group| beyond_retention(group, now_ms)));

        let webhooks = self.webhooks().await;
        let owners = by_group(&webhooks);
        for problem in problems.iter_mut().filter(|problem| problem.kind == Place::Group.as_str()) {
            if let Some(webhook) = owners.get(problem.destination.as_str()) {
                problem.kind = Place::Webhook.as_str().to_owned();
                problem.destination.clone_from(&webhook.id);
                if problem.reason == Reason::Rejected.as_str() {
                    WEBHOOK_REJECTED_REMEDY.clone_into(&mut problem.remedy);
                } else if problem.reason == Reason::Retention.as_str() {
                    WEBHOOK_RETENTION_REMEDY.clone_into(&mut problem.remedy);
                }
            }
        }
        groups.retain(|group| group.dead_letters > 0 && !owners.contains_key(group.name.as_str()));
        groups.sort_by_key(|group| std::cmp::Reverse(group.dead_letters));
        problems.extend(groups.iter().take(STUCK_LISTED_MAX).map(|group| group_dead_letters(group, now_ms)));
        let keeping = webhooks.iter().filter_map(|webhook| dead_letters(vhost, webhook, now_ms));
        problems.extend(keeping.take(STUCK_LISTED_MAX));
        let failing = webhooks.iter().filter_map(|webhook| failing_webhook(vhost, webhook, now_ms));
        problems.extend(failing.take(STUCK_LISTED_MAX));

        // A broker outside a server has no routes.
        let routes = self.caller.management().state().get::<Routes>().list(principal, vhost).await;
        for route in routes.into_iter().flatten().filter(|route| route.state == RouteState::Blocked) {
            let problem =
                RecentProblem::current(vhost, Reason::RouteBlocked, Place::Route, &route.spec.name(), now_ms);
            problems.push(RecentProblem { detail: route.error, count: route.pending.max(1), ..problem });
        }

        let mut consumers = self.consumers().await?;
        // A webhook holds events while it waits for its receiver, and is listed above if that fails.
        consumers
            .retain(|consumer| consumer.group.as_deref().is_none_or(|group| !owners.contains_key(group)));
        consumers.sort_by_key(|consumer| std::cmp::Reverse(consumer.oldest_unacked_ms));
        let stuck = consumers.into_iter().filter_map(|consumer| stuck_consumer(consumer, now_ms));
        problems.extend(stuck.take(STUCK_LISTED_MAX));

        let management = self.caller.management();
        for standby in management.shards().unreachable_standbys(management.index()) {
            let problem =
                RecentProblem::current(vhost, Reason::StandbyUnreachable, Place::Node, &standby.node, now_ms);
            problems.push(RecentProblem { detail: Some(standby.to_string()), ..problem });
        }
        Ok(problems)
    }

    pub(super) async fn webhooks(&self) -> Vec<WebhookStatus> {
        let lists = self.caller.management().state().get::<StatusLists>();
        let rows = lists.read(self.name(), StatusLists::WEBHOOKS).await;
        rows.into_iter().filter_map(|row| serde_json::from_value(row).ok()).collect()
    }
}

/// Returns each webhook by the name of its consumer group.
fn by_group(webhooks: &[WebhookStatus]) -> HashMap<&str, &WebhookStatus> {
    webhooks.iter().filter_map(|webhook| Some((webhook.group.as_deref()?, webhook))).collect()
}

/// The URL is left out, because its path may be secret.
fn failing_webhook(vhost: &str, webhook: &WebhookStatus, now_ms: u64) -> Option<RecentProblem> {
    let WebhookStatus { protocol, state, error, .. } = webhook;
    let mut problem =
        RecentProblem::current(vhost, Reason::WebhookFailed, Place::Webhook, &webhook.id, now_ms);
    let detail = if let Some(at_ms) = webhook.next_attempt_ms {
        WEBHOOK_PAUSED_REMEDY.clone_into(&mut problem.remedy);
        let seconds = at_ms.saturating_sub(now_ms).div_ceil(1000);
        let cause = error.as_deref().unwrap_or("it sent Retry-After");
        format!("the {protocol} webhook waits for its receiver ({cause}); the next attempt is in {seconds} s")
    } else {
        format!("the {protocol} webhook is {state}, and its last request failed: {}", error.as_ref()?)
    };
    Some(RecentProblem {
        key: webhook.source.clone(),
        user: webhook.owner.clone(),
        detail: Some(detail),
        ..problem
    })
}

/// A write backlog is left out, because it comes and goes with the load. A failed storage has its own remedy.
fn blocked_publishers(vhost: &str, alarms: &Alarms, now_ms: u64) -> Option<RecentProblem> {
    let alarm =
        alarms.active().into_iter().find(|name| ["disk_full", "disk_low", "memory"].contains(name))?;
    let problem = RecentProblem::current(vhost, Reason::PublishersBlocked, Place::Vhost, vhost, now_ms);
    Some(RecentProblem { detail: Some(format!("the alarm {alarm} is raised")), ..problem })
}

fn beyond_retention(group: &GroupStats, now_ms: u64) -> RecentProblem {
    let age = match group.oldest_age_ms.unwrap_or(0) / 3_600_000 {
        0 => String::new(),
        1 => ", and the oldest has waited for an hour".to_owned(),
        hours => format!(", and the oldest has waited for {hours} hours"),
    };
    RecentProblem {
        key: Some(group.topic.to_string()).filter(|topic| !topic.starts_with(BACKLOG_TOPIC_PREFIX)),
        detail: Some(format!("unprocessed events are kept beyond the default retention{age}")),
        count: group.lag,
        ..RecentProblem::current(&group.vhost, Reason::BeyondRetention, Place::Group, &group.name, now_ms)
    }
}

fn group_dead_letters(group: &GroupStats, now_ms: u64) -> RecentProblem {
    let problem =
        RecentProblem::current(&group.vhost, Reason::GroupDeadLetters, Place::Group, &group.name, now_ms);
    RecentProblem { key: Some(group.topic.to_string()), count: group.dead_letters, ..problem }
}

fn dead_letters(vhost: &str, webhook: &WebhookStatus, now_ms: u64) -> Option<RecentProblem> {
    let count = webhook.dead_letters.filter(|count| *count > 0)?;
    let problem =
        RecentProblem::current(vhost, Reason::WebhookDeadLetters, Place::Webhook, &webhook.id, now_ms);
    Some(RecentProblem { key: webhook.source.clone(), user: webhook.owner.clone(), count, ..problem })
}

fn stuck_consumer(consumer: Consumer, now_ms: u64) -> Option<RecentProblem> {
    let held_ms = consumer.oldest_unacked_ms.filter(|held_ms| *held_ms >= STUCK_MS)?;
    let (place, destination) = match consumer.queue {
        Some(queue) => (Place::Queue, queue),
        None => (Place::Group, consumer.group?),
    };
    let minutes = held_ms / 60_000;
    Some(RecentProblem {
        key: consumer.topic,
        user: Some(consumer.user).filter(|user| !user.is_empty()),
        client: Some(consumer.label),
        detail: Some(format!("connection {} has held a message for {minutes} minutes", consumer.connection)),
        count: consumer.unacked,
        first_ms: now_ms.saturating_sub(held_ms),
        ..RecentProblem::current(&consumer.vhost, Reason::StuckConsumer, place, &destination, now_ms)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_is_stuck_once_it_has_held_a_message_for_five_minutes() {
        let holding_for = |oldest_unacked_ms| {
            let queue = Some("orders".to_owned());
            let consumer =
                Consumer { queue, connection: 7, unacked: 3, oldest_unacked_ms, ..Consumer::default() };
            stuck_consumer(consumer, 1_000_000)
        };
        assert_eq!([holding_for(None), holding_for(Some(299_999))], [None, None]);
        let problem = holding_for(Some(300_000)).expect("stuck");
        assert_eq!(
            [problem.reason, problem.kind, problem.destination],
            ["stuck_consumer", "queue", "orders"]
        );
        assert_eq!([problem.count, problem.first_ms], [3, 700_000]);
        assert_eq!(problem.detail.as_deref(), Some("connection 7 has held a message for 5 minutes"));
    }
}
