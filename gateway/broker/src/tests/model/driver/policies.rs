//! Generates policy changes, and validates their replies.

use serde_json::{Map, Value, json};
use tokio::sync::oneshot;

use super::super::Gate;
use super::super::policy::{Policy, PolicyId, PolicyKeys};
use super::commands::Generator;
use super::simulation::Simulation;
use crate::shard::command::Command;
use crate::tests::scenarios::rig::name;
use crate::types::definition::Overflow;
use crate::types::error::BrokerError;
use crate::types::policy::{self, ApplyTo, PolicyChange, PolicyKind};
use crate::types::request::Reply;

/// A pattern, the queues that it matches, and the dead-letter queue that a policy may give them.
///
/// The order of simultaneous dead letters from several queues is unspecified, so each dead-letter queue has
/// one source. `busy` and `retry` declare their own, which must win. No pattern needs backtracking, which
/// would spread a change over passes that the model cannot predict.
const PATTERNS: [(&str, &[&str], Option<&str>); 8] = [
    ("^in$", &["in"], Some("d.in")),
    ("^out", &["out"], Some("d.out")),
    ("^q.*m$", &["quorum"], Some("d.quorum")),
    ("^quorum", &["quorum"], Some("d.quorum")),
    ("^(in|busy|retry)$", &["in", "busy", "retry"], Some("d.in")),
    ("^(out|strict)$", &["out", "strict"], None),
    ("^(in|out|quorum)$", &["in", "out", "quorum"], None),
    ("^(volatile|ranked)$", &["volatile", "ranked"], None),
];
const IDS: [PolicyId; 6] = [
    (PolicyKind::Regular, "a"),
    (PolicyKind::Regular, "b"),
    (PolicyKind::Regular, "c"),
    (PolicyKind::Regular, "d"),
    (PolicyKind::Regular, "e"),
    (PolicyKind::Operator, "a"),
];

/// Sets a policy with its pattern, or deletes it.
#[derive(Debug, Clone)]
pub(super) struct PolicyCommand {
    id: PolicyId,
    policy: Option<(&'static str, Policy)>,
}

/// A change whose reply has not arrived.
pub(super) struct PendingChange {
    reply: oneshot::Receiver<Result<Reply, BrokerError>>,
    existed: bool,
    gate: Gate,
}

impl PolicyCommand {
    pub(super) fn generate(rng: &mut Generator) -> Self {
        let id = rng.choose(&IDS);
        if rng.one_in(5) {
            return Self { id, policy: None };
        }
        let (pattern, queues, dead_letter_queue) = rng.choose(&PATTERNS);
        let mut keys = PolicyKeys {
            length_max: rng.maybe(2, |rng| 1 + rng.below(5)),
            message_ttl_ms: rng.maybe(3, |rng| 100 + rng.below(1500)),
            delivery_limit: rng.maybe(2, |rng| rng.below(3) as u32 / 2),
            ..PolicyKeys::default()
        };
        // `busy` receives dead letters. Whether it refused one would depend on the timing of its consumers,
        // and a byte limit would make their order depend on body reads.
        if !queues.contains(&"busy") {
            let overflows = [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDeadLetter];
            keys.overflow = rng.maybe(2, |rng| rng.choose(&overflows));
            keys.bytes_max = rng.maybe(4, |rng| 8 + rng.below(30));
            keys.expires_ms = rng.maybe(10, |rng| 500 + rng.below(3000));
        }
        if id.0 == PolicyKind::Regular {
            keys.dead_letter = match rng.below(6) {
                0 => None,
                1 => Some((name("missing"), name("nowhere"))),
                _ => dead_letter_queue.map(|queue| (name(""), name(queue))),
            };
        }
        if keys == PolicyKeys::default() {
            keys.length_max = Some(3);
        }
        let narrow = [ApplyTo::All, ApplyTo::ClassicQueues, ApplyTo::QuorumQueues, ApplyTo::Exchanges];
        let apply_to = rng.maybe(3, |rng| rng.choose(&narrow)).unwrap_or(ApplyTo::Queues);
        let priority = rng.below(3) as i64 - 1;
        let is_strict = rng.one_in(3);
        Self { id, policy: Some((pattern, Policy { queues, apply_to, priority, is_strict, keys })) }
    }

    fn change(&self) -> PolicyChange {
        let (kind, policy_name) = self.id;
        let Some((pattern, Policy { apply_to, priority, is_strict, keys, .. })) = &self.policy else {
            return PolicyChange::Delete(kind, name(policy_name));
        };
        let members = [
            ("max-length", json!(keys.length_max)),
            ("max-length-bytes", json!(keys.bytes_max)),
            ("overflow", json!(keys.overflow.map(Overflow::as_str))),
            ("message-ttl", json!(keys.message_ttl_ms)),
            ("expires", json!(keys.expires_ms)),
            ("delivery-limit", json!(keys.delivery_limit)),
            ("dead-letter-exchange", json!(keys.dead_letter.as_ref().map(|(exchange, _)| exchange.as_str()))),
            ("dead-letter-routing-key", json!(keys.dead_letter.as_ref().map(|(_, key)| key.as_str()))),
        ];
        let members = members.into_iter().filter(|(_, value)| !value.is_null());
        let definition: Map<String, Value> = members.map(|(key, value)| (key.to_owned(), value)).collect();
        let apply_to = apply_to.as_str();
        let body = json!({ "pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": definition });
        let policy = policy::Policy::from_json(kind, policy_name, &body).expect("invalid policy");
        PolicyChange::Put(if *is_strict { policy.strict() } else { policy })
    }
}

impl Simulation {
    pub(super) fn change_policy(&mut self, command: &PolicyCommand) {
        let (sender, reply) = oneshot::channel();
        let change = Command::Policy { vhost: name("/"), change: command.change(), reply: sender };
        self.rig.shard.handle(change, self.rig.now);
        self.rig.wait_for_payload_sizes();
        let policy = command.policy.as_ref().map(|(_, policy)| policy.clone());
        let (existed, gate) = self.model.change_policy(command.id, policy);
        self.policy_changes.push(PendingChange { reply, existed, gate });
    }

    /// Checks that each change is answered once it is durable, and no earlier.
    pub(super) fn validate_policy_replies(&mut self) -> Result<(), String> {
        for mut change in std::mem::take(&mut self.policy_changes) {
            let existed = change.existed;
            let gate = change.gate;
            match change.reply.try_recv() {
                Err(_) if self.model.latest_lsn(gate) > self.model.durable => {
                    self.policy_changes.push(change);
                }
                Err(_) => return Err("a durable policy change has no reply".to_owned()),
                Ok(_) if self.model.earliest_lsn(gate) > self.model.synced => {
                    return Err("a policy change was answered before it was durable".to_owned());
                }
                Ok(Ok(Reply::Removed { .. })) if existed => {}
                Ok(Ok(Reply::Done)) if !existed => {}
                Ok(reply) => return Err(format!("a policy change got {reply:?}, existed: {existed}")),
            }
        }
        Ok(())
    }
}
