//! The result of a dry run of a publish.

use std::collections::HashMap;

use framegate_adaptor_api::webhook::WebhookStatus;
use framegate_broker::external::patterns_overlap;
use framegate_broker::internal::{self, StepKind, StepOutcome, Verdict};
use serde::{Deserialize, Serialize};

use crate::Group;

/// What would happen to a message if it were published now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Explanation {
    /// `delivered` if the message reaches a queue, a group or a subscriber, and `stored` if only a topic keeps it.
    /// `dropped` if it reaches nothing, and `refused` if the publish fails.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["delivered", "stored", "dropped", "refused"])))]
    pub outcome: String,
    /// Why the message is dropped or refused, as in the list of problems.
    pub reason: Option<String>,
    /// What to do about that.
    pub remedy: Option<String>,
    /// A similar key or name with which the message would get further.
    pub suggestion: Option<String>,
    /// What the message meets. Each step follows the one that leads to it.
    pub steps: Vec<ExplanationStep>,
    /// Whether steps are left out.
    pub truncated: bool,
}

/// One thing that a message meets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ExplanationStep {
    /// The number of routes, and of the queues that they read, which lead here.
    pub depth: usize,
    /// `permission`, `message`, `schema`, `exchange`, `binding`, `queue`, `topic`, `engine`, `group`, `webhook`,
    /// `subscribers`, `session` or `route`.
    pub kind: String,
    /// The name of the object, the key of a binding, or the user of a permission.
    pub name: String,
    /// Whether the step lets the message through, gets a copy, or ends this way.
    #[cfg_attr(feature = "schema", schemars(extend("enum" = ["passes", "receives", "stops"])))]
    pub outcome: String,
    /// Why, or what else to know.
    pub detail: String,
}

impl Explanation {
    /// `webhooks` has each webhook by the name of its consumer group.
    pub(crate) fn new(explanation: internal::Explanation, webhooks: &HashMap<&str, &WebhookStatus>) -> Self {
        let steps: Vec<_> =
            explanation.steps.into_iter().map(|step| ExplanationStep::new(step, webhooks)).collect();
        // The broker does not know whether a webhook is active.
        let has_receiver = steps.iter().any(|step| step.outcome == "receives" && step.kind != "topic");
        let outcome = match explanation.verdict {
            Verdict::Delivered if !has_receiver && !explanation.is_truncated => "stored",
            Verdict::Delivered => "delivered",
            Verdict::Stored => "stored",
            Verdict::Dropped => "dropped",
            _ => "refused",
        };
        Self {
            outcome: outcome.to_owned(),
            reason: explanation.reason.map(|reason| reason.as_str().to_owned()),
            remedy: explanation.reason.map(|reason| reason.remedy().to_owned()),
            suggestion: explanation.suggestion,
            steps,
            truncated: explanation.is_truncated,
        }
    }

    /// Shows the filter of each receiving group, because the broker can evaluate it only while the group has a member.
    pub(crate) fn add_filters(&mut self, groups: &[Group]) {
        let mut topic = String::new();
        for step in &mut self.steps {
            if step.kind == "topic" {
                topic.clone_from(&step.name);
            } else if step.kind == "group" && step.outcome == "receives" {
                let group = groups
                    .iter()
                    .find(|group| group.name == step.name && patterns_overlap(&group.topic, &topic));
                if let Some(filter) = group.and_then(|group| group.filter.as_deref()) {
                    step.detail.push_str("; it skips the event unless its filter matches: ");
                    step.detail.push_str(filter);
                }
            }
        }
    }
}

impl ExplanationStep {
    fn new(step: internal::Step, webhooks: &HashMap<&str, &WebhookStatus>) -> Self {
        let webhook = webhooks.get(step.name.as_str()).filter(|_| step.kind == StepKind::Group);
        let outcome = match step.outcome {
            StepOutcome::Passes => "passes",
            StepOutcome::Receives => "receives",
            _ => "stops",
        };
        let step = Self {
            depth: step.depth,
            kind: step.kind.as_str().to_owned(),
            name: step.name,
            outcome: outcome.to_owned(),
            detail: step.detail,
        };
        match webhook {
            Some(webhook) => step.for_webhook(webhook),
            None => step,
        }
    }

    /// Turns the step of a consumer group into that of its webhook.
    fn for_webhook(mut self, webhook: &WebhookStatus) -> Self {
        if self.outcome == "receives" && webhook.state != "active" {
            "stops".clone_into(&mut self.outcome);
            let is_kept = webhook.state == "disabled" && webhook.dead_letters.is_some();
            let fate = if is_kept { "becomes a dead letter" } else { "waits" };
            self.detail = format!("is {}, so the event {fate}", webhook.state);
        }
        if self.outcome == "receives" && webhook.is_filtered {
            self.detail += "; it skips the event unless its types, source and filters match";
        }
        if let Some(error) = &webhook.error {
            self.detail += &format!("; its last request failed: {error}");
        }
        Self { kind: "webhook".to_owned(), name: webhook.id.clone(), ..self }
    }
}
