//! Reports missing or unreachable standbys and NATS replicas, which clients do not notice until the next failure.

use std::convert::Infallible;
use std::time::Duration;

use framegate_management::Redundancy;
use framegate_storage::{Ownership, ShardId};
use tokio::time::{Instant, sleep};

use crate::node::{LocalShard, Node};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a state must last before it is logged. Standbys need a moment to connect after a takeover.
const LOG_DELAY: Duration = Duration::from_secs(5);

/// Returns `None` unless the shard's store is replicated.
pub(crate) fn read(node: &Node, shard: &LocalShard) -> Option<Redundancy> {
    let replication = shard.store().ownership()?.replication(ShardId(0))?;
    let mut redundancy = Redundancy::default();
    redundancy.shard = shard.index();
    redundancy.standbys = node.reachability.count_reachable(shard) as u64;
    redundancy.unreachable = node.reachability.unreachable(shard);
    redundancy.replicas = replication.replicas as u64;
    redundancy.replicas_current = replication.replicas_current as u64;
    redundancy.servers = replication.servers as u64;
    redundancy.servers_connected = replication.servers_connected as u64;
    // A node without a cluster listener is meant to run alone.
    let lacks_standby = node.links.is_some() && redundancy.standbys == 0;
    redundancy.degraded = lacks_standby
        || !redundancy.unreachable.is_empty()
        || replication.replicas_current < replication.replicas
        || replication.servers_connected < replication.servers;
    Some(redundancy)
}

/// Logs each lasting loss of redundancy, and the recovery.
pub(super) async fn log_changes(node: &Node, shard: &LocalShard) -> Infallible {
    let mut logged = None;
    let mut unchanged_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let loss = read(node, shard).filter(|redundancy| redundancy.degraded);
        if loss != logged {
            if unchanged_at.elapsed() < LOG_DELAY {
                continue;
            }
            match &loss {
                Some(loss) => {
                    let missing = describe_missing_servers(shard);
                    tracing::warn!(shard = shard.index(), "redundancy is degraded: {loss}{missing}");
                }
                None => tracing::info!(shard = shard.index(), "redundancy is restored"),
            }
        }
        logged = loss;
        unchanged_at = Instant::now();
    }
}

/// Returns the end of the warning, which is empty if every NATS server is connected.
fn describe_missing_servers(shard: &LocalShard) -> String {
    let missing = shard.store().ownership().map(Ownership::missing_servers).unwrap_or_default();
    if missing.is_empty() { String::new() } else { format!("; not connected to {}", missing.join(", ")) }
}
