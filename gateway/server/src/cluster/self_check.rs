//! Warns of wrong addresses in the configuration of a standby or an edge, which would otherwise show only at a failover.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use framegate_storage::{Ownership, ShardStore};
use futures_util::future::join;
use tokio::time::sleep;

use crate::node::{Location, Node};

/// Long enough for NATS to reconnect after a restart, and for a new host's name to resolve.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Does nothing except for shard 0, because the addresses are the same for all shards.
pub(super) async fn run(node: &Node, index: u16, store: &Arc<dyn ShardStore>) -> Infallible {
    if index != 0 {
        return pending().await;
    }
    join(check_advertised_address(node), log_missing_servers(node, store)).await.1
}

/// The other nodes report an owner's address, and the owner reports its own redundancy.
fn is_owner(node: &Node) -> bool {
    matches!(node.shards.get(0), Location::Local(_))
}

async fn check_advertised_address(node: &Node) {
    sleep(CHECK_INTERVAL).await;
    let cluster = &node.config.cluster;
    if let (Some(links), Some(address)) = (&node.links, &cluster.advertise)
        && !cluster.edge
        && !is_owner(node)
        && let Err(error) = links.probe(&node.name, address).await
    {
        tracing::warn!(
            "this node cannot reach itself at cluster.advertise = {address:?}: {error}; if the other nodes cannot \
             either, they will be unavailable while it owns a shard"
        );
    }
}

/// Logs the NATS servers that are missing in two checks in a row.
async fn log_missing_servers(node: &Node, store: &Arc<dyn ShardStore>) -> Infallible {
    let mut previous = Vec::new();
    let mut logged = Vec::new();
    loop {
        let missing = store.ownership().map(Ownership::missing_servers).unwrap_or_default();
        if missing == previous && missing != logged && !is_owner(node) {
            if missing.is_empty() {
                tracing::info!("this node is connected to every NATS server again");
            } else {
                tracing::warn!("this node is not connected to NATS at {}", missing.join(", "));
            }
            logged.clone_from(&missing);
        }
        previous = missing;
        sleep(CHECK_INTERVAL).await;
    }
}
