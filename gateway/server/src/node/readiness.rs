//! Decides whether load balancers should send new clients to this node.
//!
//! A takeover or a NATS election pauses all nodes at once, and new clients wait for it to end. If each node
//! reported the pause as a failure, a load balancer would have no server left and would refuse those clients.
//! A node that has served clients therefore stays ready for as long as a client would wait, unless it is cut off
//! from the others.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::lock::LockExt as _;
use tokio::time::{Instant, sleep};

use super::{LinkStatus, Location, Node};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Why a node cannot serve clients at the moment.
pub(crate) enum Outage {
    Shard(String),
    StaleDirectory(String),
}

pub(crate) enum Readiness {
    Serving,
    /// New clients wait for the outage to end.
    Paused(Outage),
    Unavailable(Outage),
}

/// Remembers when a node was last able to serve clients.
#[derive(Default)]
pub(crate) struct ReadinessTracker {
    served_at: Mutex<Option<Instant>>,
}

impl ReadinessTracker {
    pub(crate) fn check(&self, node: &Node) -> Readiness {
        if let Some(index) = (0..node.config.shards).find(|index| node.shards.is_cut_off(*index)) {
            // The time that the node needs to catch up afterwards is not a pause of the whole cluster either.
            *self.served_at.locked() = None;
            let detail = node.shards.get(index).check_ready().err().map(|reason| format!(": {reason}"));
            let reason = format!("this node is cut off from shard {index}{}", detail.unwrap_or_default());
            return Readiness::Unavailable(Outage::Shard(reason));
        }
        let Err(outage) = check_serving(node) else {
            *self.served_at.locked() = Some(Instant::now());
            return Readiness::Serving;
        };
        let is_brief = self.served_at.locked().is_some_and(|at| at.elapsed() < node.owner_timeout());
        if is_brief && holds_new_clients(node) {
            Readiness::Paused(outage)
        } else {
            Readiness::Unavailable(outage)
        }
    }
}

fn check_serving(node: &Node) -> Result<(), Outage> {
    for (index, location) in node.shards.iter() {
        location
            .check_ready()
            .map_err(|reason| Outage::Shard(format!("shard {index} is unavailable: {reason}")))?;
    }
    node.check_directory().map_err(Outage::StaleDirectory)
}

/// Clients do not wait for an owner that has refused this node's configuration.
fn holds_new_clients(node: &Node) -> bool {
    node.is_clustered()
        && !node
            .shards
            .iter()
            .any(|(_, location)| matches!(location, Location::Remote(_, LinkStatus::Refused(_))))
}

/// Checks the node until it is dropped, so that the start of an outage is known however rarely it is probed.
pub(crate) fn watch_readiness(node: &Arc<Node>) {
    let node = Arc::downgrade(node);
    task::spawn(async move {
        while let Some(node) = node.upgrade() {
            node.readiness.check(&node);
            drop(node);
            sleep(CHECK_INTERVAL).await;
        }
    });
}
