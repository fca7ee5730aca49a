//! Checks whether framegate's queue would lose messages that RabbitMQ's keeps.

use framegate_broker::QueueType;
use framegate_broker::policy::{Applied, Policy, PolicyError, PolicyKind};
use serde_json::{Value, json};

use super::Queue;
use crate::client::admin::{Admin, path};
use crate::client::output::items;

/// Marks the queues whose move would fail after the import of `file`, which belongs to `vhost` or else to the whole
/// server. `existing` holds framegate's definitions.
pub(super) fn predict(
    admin: &Admin,
    existing: &Value,
    file: &Value,
    vhost: Option<&str>,
    queues: &mut [Queue],
) {
    // RabbitMQ lists its queues by vhost.
    for queues in queues.chunk_by_mut(|a, b| a.vhost == b.vhost) {
        let admin = admin.in_vhost(&queues[0].vhost);
        let policies = policies_after(existing, file, &queues[0].vhost, vhost);
        for queue in queues.iter_mut().filter(|queue| queue.result.is_none()) {
            // The lookup fails if the import has yet to create the vhost, or the permissions on it.
            let mut target = match admin.find(&path(&["queues", &queue.name])) {
                Ok(Some(target)) => target,
                _ if queue.is_stream() => continue,
                _ => queue.as_imported(),
            };
            match &policies {
                Ok(policies) => {
                    let is_quorum = target["arguments"]["x-queue-type"] == "quorum";
                    target["effective_policy"] =
                        Applied::for_queue(policies, &queue.name, is_quorum).definition.into();
                    // A policy replaces the default limit, which an existing queue still reports.
                    if is_quorum && !target["effective_policy"]["delivery-limit"].is_null() {
                        target["delivery_limit"] = target["declared_arguments"]["x-delivery-limit"].clone();
                    }
                }
                Err(error) => {
                    queue.result = Some(Ok(format!("cannot be predicted: a policy has an {error}")));
                    continue;
                }
            }
            queue.result = queue.flaw_of(&target).map(Err);
        }
    }
}

/// Returns the policies that the vhost `name` has after the import.
fn policies_after(
    existing: &Value,
    file: &Value,
    name: &str,
    vhost: Option<&str>,
) -> Result<Vec<Policy>, PolicyError> {
    // Of two policies with the same name, the later one counts.
    let mut policies = policies_in(file, name, vhost.is_some())?;
    policies.extend(policies_in(existing, name, false)?);
    Ok(policies)
}

/// Reads the policies and operator policies of a vhost. The entries of a scoped file need not name the vhost.
fn policies_in(definitions: &Value, vhost: &str, is_scoped: bool) -> Result<Vec<Policy>, PolicyError> {
    let regular = items(&definitions["policies"]).iter().map(|entry| (PolicyKind::Regular, entry, entry));
    let operator = items(&definitions["parameters"])
        .iter()
        .filter(|entry| entry["component"] == "operator_policy")
        .map(|entry| (PolicyKind::Operator, entry, &entry["value"]));
    let entries = regular.chain(operator).filter(|(_, entry, _)| is_scoped || entry["vhost"] == vhost);
    let mut policies = Vec::new();
    for (kind, entry, body) in entries {
        let policy = Policy::from_json(kind, entry["name"].as_str().unwrap_or_default(), body)?;
        policies.push(policy.imported(entry));
    }
    Ok(policies)
}

impl Queue {
    /// Returns what [`Self::flaw_of`] needs of the queue that the import creates.
    fn as_imported(&self) -> Value {
        json!({
            "arguments": {"x-queue-type": (self.kind == QueueType::Quorum).then_some("quorum")},
            "declared_arguments": self.arguments,
            "expires_ms": self.arguments["x-expires"],
            "dead_letter_exchange": self.arguments["x-dead-letter-exchange"],
            "dead_letter_key": self.arguments["x-dead-letter-routing-key"],
        })
    }

    /// Returns why the target would lose messages that RabbitMQ keeps. The import does not replace a queue that
    /// a client has already declared, nor change a policy.
    pub(super) fn flaw_of(&self, target: &Value) -> Option<String> {
        let is_below = |key: &str, limit: u64| target[key].as_u64().is_some_and(|ms| ms < limit);
        let policy = &target["effective_policy"];
        for (key, limit) in [("message-ttl", self.message_ttl_ms), ("expires", self.expires_ms)] {
            if self.is_policy_known
                && let Some(ms) = policy[key].as_u64().filter(|ms| *ms < limit)
            {
                return Some(format!(
                    "a policy gives framegate's queue a shorter {key} of {ms} ms; change it and repeat"
                ));
            }
        }
        if let Some(limit) = policy["delivery-limit"].as_u64().filter(|limit| *limit < self.delivery_limit) {
            return Some(format!(
                "a policy gives framegate's queue a lower delivery-limit of {limit}; change it and repeat"
            ));
        }
        let exchange = target["dead_letter_exchange"].as_str().or(policy["dead-letter-exchange"].as_str());
        let key = target["dead_letter_key"].as_str().or(policy["dead-letter-routing-key"].as_str());
        let wanted = self.dead_letter_target.each_ref().map(Option::as_deref);
        if wanted[0].is_some() && wanted != [exchange, key] {
            let describe = |[exchange, key]: [Option<&str>; 2]| match (exchange, key) {
                (None, _) => "no exchange".to_owned(),
                (Some(exchange), None) => format!("exchange {exchange:?}"),
                (Some(exchange), Some(key)) => format!("exchange {exchange:?} with key {key:?}"),
            };
            return Some(format!(
                "framegate's queue dead-letters to {} instead of {}; change its policy, or delete it once it is empty, and repeat",
                describe([exchange, key]),
                describe(wanted)
            ));
        }
        let strategy = &target["declared_arguments"]["x-dead-letter-strategy"];
        let strategy = strategy.as_str().or(policy["dead-letter-strategy"].as_str());
        let flaw = if self.is_stream() {
            Some("not a stream")
        } else if target["exclusive"] == true {
            Some("exclusive")
        } else if target["auto_delete"] == true {
            Some("auto-delete")
        } else if is_below("message_ttl_ms", self.message_ttl_ms) {
            Some("declared with a shorter x-message-ttl")
        } else if is_below("expires_ms", self.expires_ms) {
            Some("declared with a shorter x-expires")
        } else if is_below("delivery_limit", self.delivery_limit) {
            Some("declared with a lower x-delivery-limit")
        } else if self.is_durable && target["durable"] == false {
            Some("transient")
        } else if self.dead_letters_at_least_once && strategy != Some("at-least-once") {
            Some("not set to dead-letter at least once")
        } else {
            // Only a quorum queue stores transient messages.
            (self.kind == QueueType::Quorum && target["arguments"]["x-queue-type"] != "quorum")
                .then_some("not a quorum queue")
        };
        flaw.map(|flaw| {
            format!("framegate's queue of this name is {flaw}; delete it once it is empty, and repeat")
        })
    }
}
