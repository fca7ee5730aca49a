//! Nodes and their alarms.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use framegate_broker::{BlockedReason, Broker, LimitRefusals};
use serde::{Deserialize, Serialize};

/// A server process. A figure is `None` if the platform or the storage backend does not report it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Node {
    /// The node's name in the cluster.
    pub name: String,
    /// The version of framegate.
    pub version: String,
    /// `owner` if the node owns a shard, `standby` if it could take one, or `edge`.
    #[serde(default)]
    pub role: String,
    /// The time since the process started.
    pub uptime_ms: u64,
    /// The shards that the node owns.
    pub shards: Vec<u16>,
    /// The name and address of each listening socket.
    pub listeners: Vec<Listener>,
    /// Resident memory.
    pub memory_bytes: Option<u64>,
    /// The memory that the message indexes of the node's shards use.
    pub index_bytes: u64,
    /// The value of `index_bytes` at which publishers are blocked.
    pub index_bytes_max: u64,
    /// Open file descriptors.
    pub descriptors_open: Option<u64>,
    /// The open-file limit.
    pub descriptors_max: Option<u64>,
    /// Open client sockets.
    pub sockets_open: Option<u64>,
    /// The operating system's id of the process.
    pub process_id: Option<u32>,
    /// The processors that the process may use.
    pub processors: Option<u64>,
    /// The threads of the process.
    pub threads: Option<u64>,
    /// The operating system's limit on threads.
    pub threads_max: Option<u64>,
    /// The tasks that wait in the shared queue of the worker threads.
    pub tasks_queued: Option<u64>,
    /// The space that the logs of the node's shards use.
    pub disk_used_bytes: u64,
    /// The free space of the fullest file system that holds a log.
    pub disk_free_bytes: Option<u64>,
    /// The value of `disk_free_bytes` below which publishers are blocked.
    pub disk_free_min_bytes: Option<u64>,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// The number of logins and requests that each limit has refused.
    #[serde(default)]
    pub limit_refusals: BTreeMap<String, u64>,
    /// The redundancy of each shard that the node owns. Empty unless the log is in NATS.
    #[serde(default)]
    pub redundancy: Vec<Redundancy>,
}

impl Node {
    /// Creates the status of a node without shards.
    #[must_use]
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned(), version: env!("CARGO_PKG_VERSION").to_owned(), ..Self::default() }
    }

    /// Adds a shard that the node owns, with its limits and alarms.
    pub fn add_shard(&mut self, shard: u16, broker: &Broker) {
        self.shards.push(shard);
        let metrics = broker.admin().metrics();
        self.index_bytes += metrics.index_bytes.load(Ordering::Relaxed);
        self.index_bytes_max += broker.limits().index_bytes_max as u64;
        self.disk_free_min_bytes = Some(broker.limits().disk_free_min_bytes);
        for kind in broker.admin().alarms().active() {
            self.alarms.push(Alarm::new(&self.name, shard, kind, describe(kind)));
        }
        self.add_refusals(broker.admin().limit_refusals());
    }

    /// Adds the refusals of a shard or a listener.
    pub fn add_refusals(&mut self, refusals: &LimitRefusals) {
        for (limit, count) in refusals.counts() {
            *self.limit_refusals.entry(limit.to_owned()).or_default() += count;
        }
    }
}

fn describe(kind: &str) -> String {
    let reason = match kind {
        "disk_full" => BlockedReason::DiskFull,
        "disk_low" => BlockedReason::DiskLow,
        "memory" => BlockedReason::IndexMemory,
        "write_backlog" => BlockedReason::LogQueue,
        "unreadable_data" => return "stored data cannot be read; the log names the objects".to_owned(),
        other => return other.replace('_', " "),
    };
    format!("publishers are blocked because {reason}")
}

/// The standbys and NATS servers that keep a shard available after a failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Redundancy {
    /// The shard's index.
    pub shard: u16,
    /// The connected nodes that could take the shard over, except for unreachable ones.
    pub standbys: u64,
    /// The connected standbys that do not answer at their advertised address.
    #[serde(default)]
    pub unreachable: Vec<UnreachableStandby>,
    /// The configured number of replicas of the shard's stream.
    pub replicas: u64,
    /// The replicas that are reachable and keep up.
    pub replicas_current: u64,
    /// The configured number of NATS servers.
    pub servers: u64,
    /// The NATS servers to which the owner is connected.
    pub servers_connected: u64,
    /// Whether a replica or a NATS server is missing, a standby is unreachable, or a cluster has no standby.
    pub degraded: bool,
}

impl fmt::Display for Redundancy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { standbys, replicas, replicas_current, servers, servers_connected, .. } = self;
        write!(f, "{replicas_current} of {replicas} NATS replicas current, ")?;
        write!(f, "{servers_connected} of {servers} NATS servers connected, ")?;
        write!(f, "{standbys} {}", if *standbys == 1 { "standby" } else { "standbys" })?;
        self.unreachable.iter().try_for_each(|standby| write!(f, "; {standby}"))
    }
}

/// A standby that the owner of a shard cannot reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UnreachableStandby {
    /// The standby's name.
    pub node: String,
    /// The address that it advertises.
    pub address: String,
    /// Why the latest probe failed.
    pub error: String,
}

impl UnreachableStandby {
    /// Describes a failed probe.
    #[must_use]
    pub fn new(node: &str, address: &str, error: String) -> Self {
        Self { node: node.to_owned(), address: address.to_owned(), error }
    }
}

impl fmt::Display for UnreachableStandby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, address, error } = self;
        write!(f, "node {node:?} is unreachable at {address} (cluster.advertise): {error}")
    }
}

/// A listening socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Listener {
    /// The listener's name in the configuration.
    pub name: String,
    /// The bound address.
    pub addr: String,
    /// Whether the address is a UDP port. It is omitted for TCP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub udp: bool,
    /// When the certificate of a TLS listener expires, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expiry_ms: Option<u64>,
}

impl Listener {
    /// Creates the entry.
    #[must_use]
    pub fn new(name: &str, addr: &str, udp: bool) -> Self {
        Self { name: name.to_owned(), addr: addr.to_owned(), udp, certificate_expiry_ms: None }
    }
}

/// A condition of a shard that needs an operator's attention.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Alarm {
    /// The node that raised the alarm.
    pub node: String,
    /// The affected shard.
    pub shard: u16,
    /// `disk_full`, `disk_low`, `memory`, `write_backlog`, `storage_failed`, `unreadable_data` or
    /// `shard_unavailable`.
    pub kind: String,
    /// An explanation for the operator.
    pub description: String,
}

impl Alarm {
    pub(crate) fn new(node: &str, shard: u16, kind: &str, description: String) -> Self {
        Self { node: node.to_owned(), shard, kind: kind.to_owned(), description }
    }
}
