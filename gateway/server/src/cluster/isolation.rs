//! Notices that this node is cut off from a shard, and closes the shard's clients so that they use another node.
//!
//! A node is *cut off* when it has lost its heartbeat links for the shard, and one of these also holds:
//!
//! - It has lost most of the NATS servers.
//! - It sees the owner renew its lease.
//!
//! A pause of the whole cluster does not meet this rule. The links stay up while NATS is down or holds an election, a
//! dead owner renews nothing, and a new owner answers links while it loads the shard. The node stays cut off until the
//! shard is served again.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use framegate_storage::{Epoch, Ownership, ShardId, ShardStore};
use tokio::time::{Instant, sleep};

use super::observer::read_owner;
use crate::link::is_not_served;
use crate::node::{LinkStatus, Location, Node};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The renewals that prove an owner to be alive. One is too few, because the last write of a dead owner may be late.
const RENEWALS_MIN: usize = 2;

/// Keeps the shard's cut-off state up to date.
pub(super) async fn watch(node: &Node, index: u16, store: &Arc<dyn ShardStore>) -> Infallible {
    let mut watcher = Watcher { node, index, store, standby_seen_at: None };
    loop {
        let cause = watcher.wait_for_cut().await;
        tracing::warn!(shard = index, "this node is cut off, and closes its clients: {cause}");
        node.shards.set_cut_off(index, true);
        node.shards.close_links(index);
        // The clients of an owner wait until its claim ends.
        if let (Location::Local(_), Some(ownership)) = (node.shards.get(index), store.ownership()) {
            ownership.abandon(ShardId(0));
        }
        wait_until(|| node.shards.get(index).check_ready().is_ok()).await;
        node.shards.set_cut_off(index, false);
        tracing::info!(shard = index, "this node has rejoined the cluster");
    }
}

struct Watcher<'a> {
    node: &'a Node,
    index: u16,
    store: &'a Arc<dyn ShardStore>,
    /// When this node last had a standby as the shard's owner.
    standby_seen_at: Option<Instant>,
}

impl Watcher<'_> {
    /// Waits until the node is cut off, and returns the cause.
    async fn wait_for_cut(&mut self) -> String {
        let Self { node, index, store, .. } = *self;
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(epoch) = self.unlinked_epoch() else { continue };
            let cause = async {
                // A link that has failed on a busy machine needs a moment to open again.
                sleep(node.lease() / 2).await;
                tokio::select! {
                    cause = wait_for_lost_majority(node, store) => cause,
                    cause = wait_for_renewals(node, index, store, epoch) => cause,
                }
            };
            tokio::select! {
                biased;
                () = wait_until(|| self.unlinked_epoch() != Some(epoch)) => {}
                cause = cause => return cause,
            }
        }
    }

    /// Returns the shard's epoch if this node has lost its link to the owner, or, as the owner, its standbys and
    /// its lease.
    fn unlinked_epoch(&mut self) -> Option<Epoch> {
        let location = self.node.shards.get(self.index);
        let is_unlinked = match &location {
            Location::Remote(_, status) => matches!(status, LinkStatus::Down(_)),
            Location::Local(shard) if shard.standbys().count() > 0 => {
                self.standby_seen_at = Some(Instant::now());
                false
            }
            // No other node can replace an owner that has been running without a standby.
            Location::Local(shard) => {
                !shard.holds_lease()
                    && self.standby_seen_at.is_some_and(|at| at.elapsed() < self.node.owner_timeout())
            }
            Location::Unknown | Location::Vacant(_) => false,
        };
        is_unlinked.then(|| location.epoch())
    }
}

/// Waits until more than half of the NATS servers are disconnected, and returns a description.
async fn wait_for_lost_majority(node: &Node, store: &Arc<dyn ShardStore>) -> String {
    loop {
        let missing = store.ownership().map(Ownership::missing_servers).unwrap_or_default();
        if 2 * missing.len() > node.config.storage.jetstream.servers.len() {
            return format!("it has lost its links to other nodes, and to NATS at {}", missing.join(", "));
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until the owner of `epoch` has renewed its lease while it did not answer, and returns a description.
async fn wait_for_renewals(node: &Node, index: u16, store: &Arc<dyn ShardStore>, epoch: Epoch) -> String {
    let mut tails = BTreeSet::new();
    loop {
        match node.shards.get(index) {
            Location::Remote(_, LinkStatus::Down(reason)) if !is_not_served(&reason) => {
                if let Ok(owner) = read_owner(store).await
                    && owner.epoch == epoch
                    && !owner.released
                    && tails.insert(owner.tail)
                    && tails.len() > RENEWALS_MIN
                {
                    return format!(
                        "node {} renews its lease, but the link to it fails: {reason}",
                        owner.node
                    );
                }
            }
            _ => tails.clear(),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn wait_until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        sleep(CHECK_INTERVAL).await;
    }
}
