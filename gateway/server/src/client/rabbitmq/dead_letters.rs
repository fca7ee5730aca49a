//! Holds back the queues whose dead letters or shovelled messages could take another course in framegate.
//!
//! Any difference counts, because too many settings can lose a dead letter to list the harmful ones.

use std::collections::{BTreeMap, BTreeSet};

use framegate_broker::QueueType;
use framegate_broker::policy::{Policy, PolicyKind};
use serde_json::{Value, json};

use super::Queue;
use super::shovels::Shovel;
use super::targets::policy_entries;
use crate::client::output::items;

/// The definitions of both servers, and what the import has reported about them.
pub(super) struct Comparison<'a> {
    /// framegate's definitions.
    pub(super) existing: &'a Value,
    /// RabbitMQ's definitions.
    pub(super) file: &'a Value,
    /// Whether `file` belongs to one vhost, which its entries need not name.
    pub(super) is_scoped: bool,
    /// RabbitMQ's bindings. Unlike `file`, they include those of exclusive queues.
    pub(super) bindings: &'a [Value],
    /// The entries that the import has kept, because they have other settings in framegate, or whose policies tie.
    pub(super) kept: &'a [Value],
}

impl Comparison<'_> {
    /// Refuses each queue that dead-letters or that a shovel reads from, if it or anything that its messages can reach
    /// differs or is unfit. Routing keys are ignored, because those of the messages are unknown.
    ///
    /// Returns the fault of each such [`node`].
    pub(super) fn check(&self, queues: &mut [Queue], shovels: &[Shovel]) -> BTreeMap<String, String> {
        let mut graph = Graph::default();
        for queues in queues.chunk_by_mut(|a, b| a.vhost == b.vhost) {
            self.add_vhost(&mut graph, queues);
        }
        let mut shovelled = BTreeSet::new();
        for shovel in shovels {
            if let (true, Some(target)) = (shovel.leaves_scope, &shovel.target) {
                graph.mark(target.clone(), "can be checked only without --vhost");
            }
            if let (Some(source), Some(target)) = (&shovel.source, &shovel.target) {
                graph.link(source.clone(), target.clone());
                shovelled.insert(source.clone());
            }
        }
        let blamed = graph.blame();
        for queue in queues {
            let name = node(&queue.vhost, "queue", &queue.name);
            let messages = match (&queue.dead_letter_target[0], shovelled.contains(&name)) {
                (Some(_), _) => "dead letters",
                (None, true) => "shovelled messages",
                (None, false) => continue,
            };
            queue.refusal = blamed.get(&name).map(|fault| {
                format!(
                    "its {messages} depend on {fault}; make both servers equal and repeat or, if the difference \
                     is harmless, move the queue with `framegate routes add --until-empty`"
                )
            });
        }
        blamed
    }

    /// Adds the vhost that has these queues.
    fn add_vhost(&self, graph: &mut Graph, queues: &[Queue]) {
        let vhost = queues[0].vhost.as_str();
        let node = |kind: &str, name: &str| node(vhost, kind, name);
        let is_own = |entry: &&Value| self.is_scoped || entry["vhost"] == vhost;
        let differing = self.differing_policies(vhost);
        let compare = |graph: &mut Graph, name: &str, queue_type: Option<QueueType>| {
            let kind = if queue_type.is_some() { "queue" } else { "exchange" };
            if self.is_kept(kind, name, vhost) {
                graph.mark(node(kind, name), "has other settings in framegate, or policies that tie");
            }
            for policy in &differing {
                if policy.matches(name, queue_type) {
                    let reason = format!("matches the policy {:?} that differs", policy.name().as_str());
                    graph.mark(node(kind, name), &reason);
                }
            }
        };
        // No export has the built-in exchanges.
        let mut exchanges = vec!["amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];
        let mut known = BTreeSet::new();
        for binding in self.bindings.iter().filter(is_own) {
            known.insert(binding_id(binding));
            let destination = node(text(binding, "destination_type"), text(binding, "destination"));
            graph.link(node("exchange", text(binding, "source")), destination);
        }
        // An import removes no binding, so framegate may route where RabbitMQ no longer does.
        for binding in items(&self.existing["bindings"]) {
            if binding["vhost"] == vhost && !known.contains(&binding_id(binding)) {
                let reason = format!("is bound to {:?} only in framegate", text(binding, "destination"));
                graph.mark(node("exchange", text(binding, "source")), &reason);
            }
        }
        for exchange in items(&self.file["exchanges"]).iter().filter(is_own) {
            exchanges.push(text(exchange, "name"));
            if let Some(alternate) = exchange["arguments"]["alternate-exchange"].as_str() {
                graph.link(node("exchange", text(exchange, "name")), node("exchange", alternate));
            }
        }
        for policy in items(&self.file["policies"]).iter().filter(is_own) {
            if let Some(alternate) = policy["definition"]["alternate-exchange"].as_str()
                && let Some(matcher) = matcher(policy, policy)
            {
                for name in &exchanges {
                    if matcher.matches(name, None) {
                        graph.link(node("exchange", name), node("exchange", alternate));
                    }
                }
            }
        }
        for name in &exchanges {
            compare(graph, name, None);
        }
        for queue in queues {
            let name = node("queue", &queue.name);
            graph.link(node("exchange", ""), name.clone());
            match queue.dead_letter_target.each_ref().map(Option::as_deref) {
                [Some(""), Some(key)] => graph.link(name.clone(), node("queue", key)),
                [Some(exchange), _] => graph.link(name.clone(), node("exchange", exchange)),
                [None, _] => {}
            }
            if queue.is_unfit {
                graph.mark(name, "is not moved");
            }
            compare(graph, &queue.name, Some(queue.kind));
        }
    }

    fn is_kept(&self, kind: &str, name: &str, vhost: &str) -> bool {
        self.kept.contains(&format!("{kind} '{name}' in vhost '{vhost}'").into())
    }

    /// Returns a [`matcher`] for each policy that only framegate has, and for both versions of one that differs.
    fn differing_policies(&self, vhost: &str) -> Vec<Policy> {
        let imported = policy_entries(self.file, vhost, self.is_scoped);
        let mut matchers = Vec::new();
        for (kind, entry, body) in policy_entries(self.existing, vhost, false) {
            let noun = if kind == PolicyKind::Operator { "operator policy" } else { "policy" };
            let same_name = imported.iter().find(|other| other.0 == kind && other.1["name"] == entry["name"]);
            if same_name.is_none() || self.is_kept(noun, text(entry, "name"), vhost) {
                matchers.extend(matcher(entry, body));
                matchers.extend(same_name.and_then(|other| matcher(entry, other.2)));
            }
        }
        matchers
    }
}

/// Returns a policy that matches what `body` can match, whatever its keys. A pattern that is not understood matches
/// every name.
fn matcher(entry: &Value, body: &Value) -> Option<Policy> {
    let parse = |pattern: &str| {
        let body = json!({"pattern": pattern, "apply-to": body["apply-to"], "definition": {"max-length": 0}});
        Policy::from_json(PolicyKind::Regular, text(entry, "name"), &body).ok()
    };
    parse(text(body, "pattern")).or_else(|| parse(""))
}

fn binding_id(binding: &Value) -> String {
    let destination = node("", text(binding, "destination_type"), text(binding, "destination"));
    format!("{} {destination} {}", binding["source"], binding["routing_key"])
}

fn text<'a>(entry: &'a Value, key: &str) -> &'a str {
    entry[key].as_str().unwrap_or_default()
}

/// Names an exchange or a queue, for the graph and for the user.
pub(super) fn node(vhost: &str, kind: &str, name: &str) -> String {
    format!("{kind} {name:?} in vhost {vhost:?}")
}

/// The paths that messages can take.
#[derive(Default)]
struct Graph {
    /// The nodes from which each node receives messages.
    sources: BTreeMap<String, Vec<String>>,
    /// The nodes that would lose messages, each with a description.
    faults: Vec<(String, String)>,
}

impl Graph {
    fn link(&mut self, from: String, to: String) {
        self.sources.entry(to).or_default().push(from);
    }

    fn mark(&mut self, node: String, reason: &str) {
        let description = format!("{node}, which {reason}");
        self.faults.push((node, description));
    }

    /// Maps each node to the description of the first fault that it leads to.
    fn blame(&self) -> BTreeMap<String, String> {
        let mut blamed = BTreeMap::<String, String>::new();
        for (fault, description) in &self.faults {
            let mut pending = vec![fault];
            while let Some(node) = pending.pop() {
                if !blamed.contains_key(node) {
                    blamed.insert(node.clone(), description.clone());
                    pending.extend(self.sources.get(node).into_iter().flatten());
                }
            }
        }
        blamed
    }
}
