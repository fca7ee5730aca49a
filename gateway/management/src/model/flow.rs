//! The graph of a vhost's traffic, from publishers to consumers.

use serde::Serialize;

/// The busiest part of a vhost, with the rates of the last sampling interval.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Flow {
    /// The current time between two samples.
    pub interval_ms: u64,
    /// The nodes, by kind and name.
    pub nodes: Vec<FlowNode>,
    /// The edges between those nodes. They can form cycles.
    pub edges: Vec<FlowEdge>,
    /// What did not fit.
    pub omitted: FlowOmissions,
}

/// What a [`FlowNode`] stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum FlowKind {
    /// All publishers of one protocol.
    Publisher,
    /// An exchange other than the default one.
    Exchange,
    /// A topic or stream.
    Topic,
    /// A queue or job queue.
    Queue,
    /// A consumer group.
    Group,
    /// A topic pattern, or several topics, that subscribers or routes read.
    Subscription,
    /// A route.
    Route,
    /// All consumers of one protocol.
    Consumer,
    /// All stored sessions, with their shared subscriptions.
    Sessions,
}

/// A protocol's clients, or an object of the broker.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FlowNode {
    /// Identifies the node, also between responses.
    pub id: String,
    /// What the node stands for.
    pub kind: FlowKind,
    /// The name of the object or protocol.
    pub name: String,
    /// The topic of a group.
    pub topic: Option<String>,
    /// Messages that arrived per second.
    pub rate_in: f64,
    /// Messages that left per second.
    pub rate_out: f64,
    /// The messages that the object holds or has yet to read.
    pub messages: Option<u64>,
}

/// A path that messages take or can take.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FlowEdge {
    /// The id of the source.
    pub from: String,
    /// The id of the destination.
    pub to: String,
    /// Messages per second, or `None` if this path is not measured.
    pub rate: Option<f64>,
}

/// The numbers of nodes and edges that a [`Flow`] leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct FlowOmissions {
    /// Nodes that are less busy than those shown.
    pub nodes: usize,
    /// Edges of omitted nodes, and edges above the limit.
    pub edges: usize,
}
