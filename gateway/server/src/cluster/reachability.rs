//! Probes the address that each standby advertises.
//!
//! A standby opens its heartbeat link itself, so that link does not show whether the other nodes could link to it
//! once it owns a shard. An owner therefore connects to each standby regularly, and again before a handover or a
//! stop. Its heartbeats tell a standby of a failure, so that the standby lets the others claim first.
//!
//! A standby counts as reachable until a probe fails. One of release 0.1.4 sends no address, and is not probed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::lock::LockExt as _;
use framegate_management::UnreachableStandby;
use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::CONNECT_TIMEOUT_MIN;
use crate::link::LinkError;
use crate::node::{LocalShard, Node};
use crate::shutdown::until_signalled;

const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while a standby is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A probe may take one lease, like the opening of a heartbeat link, but a request for a handover waits for it.
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// A standby and the address that it advertises.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) address: String,
}

impl Target {
    fn unreachable(&self, error: String) -> UnreachableStandby {
        UnreachableStandby::new(&self.name, &self.address, error)
    }
}

struct Probe {
    started_at: Instant,
    error: Option<String>,
}

/// The outcome of this node's probes, which all of its shards share.
#[derive(Default)]
pub(crate) struct Reachability {
    latest: Mutex<BTreeMap<Target, Probe>>,
    requested: Notify,
}

impl Reachability {
    /// Has all standbys probed without waiting for the interval.
    pub(super) fn request_probes(&self) {
        self.requested.notify_one();
    }

    pub(super) fn has_failed(&self, target: &Target) -> bool {
        self.error(target).is_some()
    }

    fn error(&self, target: &Target) -> Option<String> {
        self.latest.locked().get(target)?.error.clone()
    }

    /// Returns the standbys of `shard` whose latest probe has failed.
    pub(crate) fn unreachable(&self, shard: &LocalShard) -> Vec<UnreachableStandby> {
        let targets = shard.standbys().targets();
        targets.iter().filter_map(|target| Some(target.unreachable(self.error(target)?))).collect()
    }

    /// Returns the number of standbys to which `shard` could be handed over.
    pub(crate) fn count_reachable(&self, shard: &LocalShard) -> usize {
        shard.standbys().count().saturating_sub(self.unreachable(shard).len())
    }

    /// Ignores a probe that a later one has overtaken.
    fn record(&self, target: &Target, probe: Probe) {
        let mut latest = self.latest.locked();
        if latest.get(target).is_none_or(|known| known.started_at <= probe.started_at) {
            latest.insert(target.clone(), probe);
        }
    }
}

/// Probes the standbys of this node's shards until the node stops.
pub(super) fn start(node: &Arc<Node>) {
    if node.links.is_none() {
        return;
    }
    let node = Arc::clone(node);
    task::spawn(async move { until_signalled(&mut node.stopping.clone(), Box::pin(run(&node))).await });
}

async fn run(node: &Node) {
    let Reachability { latest, requested } = &node.reachability;
    loop {
        probe_standbys(node).await;
        let has_failures = latest.locked().values().any(|probe| probe.error.is_some());
        let interval = if has_failures { RETRY_INTERVAL } else { PROBE_INTERVAL };
        let _ = timeout(interval, requested.notified()).await;
    }
}

/// Probes each standby of this node's shards once, and tells it the outcome. Cancel-safe.
pub(crate) async fn probe_standbys(node: &Node) {
    let targets: BTreeSet<Target> =
        node.shards.local().flat_map(|shard| shard.standbys().targets()).collect();
    node.reachability.latest.locked().retain(|target, _| targets.contains(target));
    let probes: Vec<_> = targets.iter().map(|target| probe_and_record(node, target)).collect();
    join_all(probes).await;
}

/// Fails with the reason and the remedy if `name` is a standby that does not answer at its address.
pub(super) async fn check_successor(node: &Node, shard: &LocalShard, name: &str) -> Result<(), String> {
    let target = shard.standbys().targets().into_iter().find(|target| target.name == name);
    let Some(target) = target else { return Ok(()) };
    probe(node, &target).await.map_err(|error| {
        format!(
            "{}; set cluster.advertise on that node to an address that the other nodes can reach, or open its \
             port in the firewall",
            target.unreachable(error)
        )
    })
}

async fn probe_and_record(node: &Node, target: &Target) {
    let started_at = Instant::now();
    let error = probe(node, target).await.err();
    // The failure of a standby that is frozen or has stopped says nothing about its address.
    if error.is_none() || ping(node, &target.name).await {
        node.reachability.record(target, Probe { started_at, error });
        // A stopping owner may release its shards before the next regular heartbeat.
        ping(node, &target.name).await;
    }
}

async fn probe(node: &Node, target: &Target) -> Result<(), String> {
    let Some(links) = &node.links else { return Ok(()) };
    let outcome = timeout(probe_timeout(node), Box::pin(links.probe(&target.name, &target.address))).await;
    outcome.map_err(LinkError::from).flatten().map_err(|error| error.to_string())
}

/// Sends a standby a heartbeat for each of this node's shards at once, and returns whether it echoes any.
async fn ping(node: &Node, standby: &str) -> bool {
    let limit = probe_timeout(node);
    let pings: Vec<_> = node
        .shards
        .local()
        .map(|shard| timeout(limit, shard.standbys().client_links.ping(standby)))
        .collect();
    join_all(pings).await.contains(&Ok(true))
}

fn probe_timeout(node: &Node) -> Duration {
    node.lease().clamp(CONNECT_TIMEOUT_MIN, PROBE_TIMEOUT_MAX)
}
