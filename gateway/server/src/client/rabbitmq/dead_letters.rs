//! Holds back the queues whose dead letters framegate could lose further on.

use serde_json::Value;

use super::Queue;
use crate::client::output::items;

/// Refuses each queue from which a path leads to an unfit queue, or to an exchange that routes differently in
/// framegate. Routing keys are ignored, because those of the messages are unknown. The entries of a scoped `file`
/// need not name their vhost.
pub(super) fn check(existing: &Value, file: &Value, is_scoped: bool, queues: &mut [Queue], dry_run: bool) {
    for queues in queues.chunk_by_mut(|a, b| a.vhost == b.vhost) {
        let vhost = queues[0].vhost.clone();
        let entries = |section: &str| -> Vec<&Value> {
            items(&file[section]).iter().filter(|entry| is_scoped || entry["vhost"] == *vhost).collect()
        };
        let mut graph = Graph::default();
        for binding in entries("bindings") {
            let kind = binding["destination_type"].as_str().unwrap_or_default();
            graph.link(node("exchange", &binding["source"]), node(kind, &binding["destination"]));
        }
        let policies = entries("policies");
        for exchange in entries("exchanges") {
            let name = node("exchange", &exchange["name"]);
            // Any policy may apply to the exchange.
            for settings in
                policies.iter().map(|policy| &policy["definition"]).chain([&exchange["arguments"]])
            {
                if settings["alternate-exchange"].is_string() {
                    graph.link(name.clone(), node("exchange", &settings["alternate-exchange"]));
                }
            }
            let is_namesake = |other: &&Value| other["vhost"] == *vhost && other["name"] == exchange["name"];
            if items(&existing["exchanges"])
                .iter()
                .find(is_namesake)
                .is_some_and(|other| differs(other, exchange))
            {
                graph.faults.push(name);
            }
        }
        for queue in &*queues {
            let name = node("queue", &queue.name.as_str().into());
            graph.link(node("exchange", &"".into()), name.clone());
            if let Some(target) = queue.dead_letter_node() {
                graph.link(name.clone(), target);
            }
            if queue.is_unfit {
                graph.faults.push(name);
            }
        }
        let blamed = graph.blame();
        for queue in queues.iter_mut().filter(|queue| queue.result.is_none() && !queue.is_unfit) {
            if let Some(fault) = queue.dead_letter_node().and_then(|target| blamed[&target].as_str()) {
                let reason = format!(
                    "its dead letters could reach {fault}, which differs or is missing in framegate; correct or \
                     unbind that, and repeat"
                );
                queue.result = Some(if dry_run { Ok(format!("would fail: {reason}")) } else { Err(reason) });
            }
        }
    }
}

/// Names an exchange or a queue, for the graph and for the user.
fn node(kind: &str, name: &Value) -> String {
    format!("{kind} {name}")
}

fn differs(a: &Value, b: &Value) -> bool {
    let keys = ["alternate-exchange", "x-delayed-type", "hash-header", "hash-property"];
    a["type"] != b["type"] || keys.into_iter().any(|key| a["arguments"][key] != b["arguments"][key])
}

/// The paths that messages can take in one vhost.
#[derive(Default)]
struct Graph {
    /// An object with the array of each node's sources.
    sources: Value,
    /// The nodes that would lose messages.
    faults: Vec<String>,
}

impl Graph {
    fn link(&mut self, from: String, to: String) {
        match &mut self.sources[to] {
            Value::Array(sources) => sources.push(from.into()),
            empty => *empty = Value::Array(vec![from.into()]),
        }
    }

    /// Returns an object that maps each node to a fault that it leads to.
    fn blame(&self) -> Value {
        let mut blamed = Value::Null;
        for fault in &self.faults {
            let mut pending = vec![fault.as_str()];
            while let Some(node) = pending.pop() {
                if blamed[node].is_null() {
                    blamed[node] = fault.as_str().into();
                    pending.extend(items(&self.sources[node]).iter().filter_map(Value::as_str));
                }
            }
        }
        blamed
    }
}

impl Queue {
    fn dead_letter_node(&self) -> Option<String> {
        match self.dead_letter_target.each_ref().map(Option::as_deref) {
            [Some(""), Some(key)] => Some(node("queue", &key.into())),
            [exchange, _] => exchange.map(|exchange| node("exchange", &exchange.into())),
        }
    }
}
