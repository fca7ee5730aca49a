//! Time series of rates and backlogs.

use serde::Serialize;

/// The samples of a vhost or an object, oldest first. All columns have the same length.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct History {
    /// The current time between two samples.
    pub interval_ms: u64,
    /// The time of each sample, in Unix milliseconds.
    pub time_ms: Vec<u64>,
    /// Messages that wait for a consumer, or the events that a topic retains.
    pub ready: Vec<u64>,
    /// Messages that were delivered and are not settled yet.
    pub unacked: Vec<u64>,
    /// Messages added per second.
    pub published: Vec<f64>,
    /// Messages pushed or pulled per second. For a vhost, this includes live subscriptions.
    pub delivered: Vec<f64>,
    /// Messages acknowledged per second.
    pub acked: Vec<f64>,
    /// Repeated deliveries per second.
    pub redelivered: Vec<f64>,
    /// The protocols that had traffic in the last hour, by name. Empty for an object.
    pub protocols: Vec<ProtocolHistory>,
}

/// The traffic of one protocol's clients in a vhost.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ProtocolHistory {
    /// The protocol.
    pub name: String,
    /// Messages that the clients published per second.
    pub published: Vec<f64>,
    /// Messages that the clients received per second.
    pub delivered: Vec<f64>,
}
