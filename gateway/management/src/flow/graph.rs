//! A graph of all traffic in a vhost, and its reduction to the busiest nodes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use framegate_broker::AMQ_TOPIC;
use framegate_broker::external::patterns_overlap;

use crate::rates::round;
use crate::{Flow, FlowEdge, FlowKind, FlowNode, FlowOmissions};

/// A response has at most this many edges for each node that it may have.
const EDGES_PER_NODE: usize = 5;
/// Bounds the time spent on wildcards. One comparison costs about the product of the two lengths.
const MATCH_COST_MAX: usize = 32 << 20;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    kind: FlowKind,
    name: String,
    topic: Option<String>,
}

impl Key {
    pub(super) fn new(kind: FlowKind, name: &str) -> Self {
        Self { kind, name: name.to_owned(), topic: None }
    }

    pub(super) fn group(topic: &str, name: &str) -> Self {
        Self { topic: Some(topic.to_owned()), ..Self::new(FlowKind::Group, name) }
    }

    pub(super) fn sessions() -> Self {
        Self::new(FlowKind::Sessions, "all")
    }

    fn id(&self) -> String {
        let kind = format!("{:?}", self.kind).to_lowercase();
        match &self.topic {
            // The length keeps the id unique, whatever the names contain.
            Some(topic) => format!("{kind}:{}:{topic}:{}", topic.len(), self.name),
            None => format!("{kind}:{}", self.name),
        }
    }

    fn is_protocol(&self) -> bool {
        matches!(self.kind, FlowKind::Publisher | FlowKind::Consumer)
    }
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) rate_in: f64,
    pub(super) rate_out: f64,
    pub(super) messages: Option<u64>,
    /// The topics or patterns of a subscription.
    pub(super) patterns: Vec<String>,
    edges: usize,
}

#[derive(Default)]
pub(super) struct Graph {
    nodes: BTreeMap<Key, Node>,
    edges: BTreeMap<(Key, Key), Option<f64>>,
}

impl Graph {
    /// Returns a node, which is added if necessary.
    pub(super) fn node(&mut self, key: &Key) -> &mut Node {
        self.nodes.entry(key.clone()).or_default()
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut Node> {
        self.nodes.get_mut(key)
    }

    /// Adds to the rate of an edge. It is ignored unless both nodes exist, which hides internal queues.
    pub(super) fn add_rate(&mut self, from: &Key, to: &Key, rate: f64) {
        if let Some(sum) = self.edge(from, to) {
            *sum = Some(sum.unwrap_or(0.0) + rate);
        }
    }

    /// Adds an edge on which no traffic was measured. It is certainly idle only if its destination is.
    pub(super) fn link(&mut self, from: &Key, to: &Key) {
        let is_idle = self.nodes.get(to).is_some_and(|node| node.rate_in == 0.0 && node.messages.is_some());
        if let Some(rate) = self.edge(from, to) {
            *rate = rate.or(is_idle.then_some(0.0));
        }
    }

    fn edge(&mut self, from: &Key, to: &Key) -> Option<&mut Option<f64>> {
        if !self.nodes.contains_key(from) || !self.nodes.contains_key(to) {
            return None;
        }
        Some(self.edges.entry((from.clone(), to.clone())).or_insert_with(|| {
            for key in [from, to] {
                self.nodes.entry(key.clone()).and_modify(|node| node.edges += 1);
            }
            None
        }))
    }

    /// Returns the nodes beyond the `max` busiest, then deepest, that have an edge. Nodes without one come last.
    ///
    /// A node is kept together with its best neighbour, because the diagram shows only linked nodes.
    fn omitted(&self, max: usize) -> Vec<Key> {
        let amq_topic = Key::new(FlowKind::Exchange, AMQ_TOPIC);
        // `link_topics` gives these their edges.
        let is_linked_later = |key: &Key| key.kind == FlowKind::Topic && self.nodes.contains_key(&amq_topic);
        let rank = |key: &Key| {
            let node = &self.nodes[key];
            let rate = hundredths(node.rate_in.max(node.rate_out));
            (rate, node.edges > 0 || is_linked_later(key), node.messages.unwrap_or(0), node.edges)
        };
        let mut neighbours = BTreeMap::<&Key, Vec<&Key>>::new();
        for (from, to) in self.edges.keys() {
            neighbours.entry(from).or_default().push(to);
            neighbours.entry(to).or_default().push(from);
        }
        let mut ranked: Vec<_> = self.nodes.keys().filter(|key| !key.is_protocol()).collect();
        ranked.sort_by_cached_key(|key| Reverse(rank(key)));
        let mut kept = BTreeSet::new();
        for &key in &ranked {
            if kept.len() == max {
                break;
            }
            kept.insert(key);
            let mut linked = neighbours.remove(key).unwrap_or_default();
            linked.extend(is_linked_later(key).then_some(&amq_topic));
            if kept.len() < max && !linked.iter().any(|other| other.is_protocol() || kept.contains(other)) {
                kept.extend(linked.into_iter().max_by_key(|other| rank(other)));
            }
        }
        ranked.into_iter().filter(|key| !kept.contains(key)).cloned().collect()
    }

    /// Keeps the protocols and at most `max` other nodes.
    pub(super) fn reduce(mut self, max: usize, interval_ms: u64) -> Flow {
        let omitted = self.omitted(max);
        for key in &omitted {
            self.nodes.remove(key);
        }
        self.link_topics();

        let all_edges = self.edges.len();
        let is_kept = |(from, to): &(Key, Key)| self.nodes.contains_key(from) && self.nodes.contains_key(to);
        let mut edges: Vec<_> = self.edges.iter().filter(|(ends, _)| is_kept(ends)).collect();
        // An unmeasured edge may be busy, so it ranks above an idle one.
        edges.sort_by_key(|(_, rate)| Reverse(rate.map_or(1, hundredths)));
        edges.truncate(max * EDGES_PER_NODE);
        let edge = |((from, to), rate): (&(Key, Key), &Option<f64>)| FlowEdge {
            from: from.id(),
            to: to.id(),
            rate: rate.map(round),
        };
        let node = |(key, node): (&Key, &Node)| FlowNode {
            id: key.id(),
            kind: key.kind,
            name: key.name.clone(),
            topic: key.topic.clone(),
            rate_in: round(node.rate_in),
            rate_out: round(node.rate_out),
            messages: node.messages,
        };
        Flow {
            interval_ms,
            omitted: FlowOmissions { nodes: omitted.len(), edges: all_edges - edges.len() },
            nodes: self.nodes.iter().map(node).collect(),
            edges: edges.into_iter().map(edge).collect(),
        }
    }

    /// Links subscriptions to the topics that they match, and then what still has no source to the topic
    /// exchange. This compares all pairs, so it runs only on the reduced graph.
    fn link_topics(&mut self) {
        let of_kind = |kind| self.nodes.keys().filter(|key| key.kind == kind).cloned().collect::<Vec<_>>();
        let topics = of_kind(FlowKind::Topic);
        let subscriptions = of_kind(FlowKind::Subscription);
        let mut budget = MATCH_COST_MAX;
        let mut matches = |pattern: &str, topic: &str| {
            budget = budget.saturating_sub((pattern.len() + 16) * (topic.len() + 16));
            pattern == topic || (budget > 0 && patterns_overlap(pattern, topic))
        };
        for subscription in &subscriptions {
            let patterns = std::mem::take(&mut self.node(subscription).patterns);
            for topic in &topics {
                if patterns.iter().any(|pattern| matches(pattern, &topic.name)) {
                    self.link(topic, subscription);
                }
            }
        }
        let fed: BTreeSet<Key> = self.edges.keys().map(|(_, to)| to.clone()).collect();
        for key in topics.iter().chain(&subscriptions).filter(|key| !fed.contains(key)) {
            self.link(&Key::new(FlowKind::Exchange, AMQ_TOPIC), key);
        }
    }
}

fn hundredths(rate: f64) -> u64 {
    (rate * 100.0).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busiest_and_then_deepest_nodes_are_kept_with_their_edges() {
        let mut graph = Graph::default();
        let publisher = Key::new(FlowKind::Publisher, "p");
        graph.node(&publisher);
        for index in 0..1000 {
            let queue = Key::new(FlowKind::Queue, &index.to_string());
            let rate_in = if index == 3 { 0.2 } else { 0.0 };
            *graph.node(&queue) = Node { rate_in, messages: Some(index), ..Node::default() };
            graph.add_rate(&publisher, &queue, rate_in);
        }
        let flow = graph.reduce(2, 5000);
        let ids: Vec<_> = flow.nodes.iter().map(|node| &node.id).collect();
        assert_eq!(ids, ["publisher:p", "queue:3", "queue:999"]);
        let edges: Vec<_> = flow.edges.iter().map(|edge| (&*edge.to, edge.rate)).collect();
        assert_eq!(edges, [("queue:3", Some(0.2)), ("queue:999", Some(0.0))]);
        assert_eq!(flow.omitted, FlowOmissions { nodes: 998, edges: 998 });
    }
}
