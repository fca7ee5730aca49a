//! Finds the listeners of this node that the owner of their vhost lacks, for example because it was built without a plugin.
//!
//! The owner cannot serve their clients. The node still counts as ready, because a rolling update that adds a listener restarts
//! the owner last, and waits for each node before that.

use std::sync::Arc;

use framegate_adaptor_api::internal::task;
use framegate_management::Shards;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::listeners::ListenerKind;
use crate::node::{LinkStatus, Listener, Location, Node};
use crate::shutdown::until_signalled;

/// Compares the listeners with those of each new owner, until the node stops.
pub(super) fn watch_owners(node: &Arc<Node>) {
    for index in 0..node.config.shards {
        let is_forwarded = |listener: &&Arc<Listener>| {
            let plan = &listener.plan;
            let has_clients = matches!(plan.kind, ListenerKind::Stream { .. }) || !plan.mounts().is_empty();
            has_clients && node.config.shard_of(&plan.vhost) == index
        };
        let names =
            Vec::from_iter(node.listeners.iter().filter(is_forwarded).map(|listener| listener.plan.name));
        if names.is_empty() {
            continue;
        }
        let work = Box::pin(watch_shard(crate::management::shards(node), node.shards.watch(index), names));
        let mut stopping = node.stopping.clone();
        task::spawn(async move { until_signalled(&mut stopping, work).await.unwrap_or(()) });
    }
}

async fn watch_shard(shards: Shards, mut locations: watch::Receiver<Location>, names: Vec<&'static str>) {
    loop {
        let unchecked = match &*locations.borrow_and_update() {
            Location::Remote(remote, LinkStatus::Up { .. }) if remote.missing_listeners.get().is_none() => {
                Some(Arc::clone(remote))
            }
            _ => None,
        };
        let Some(remote) = unchecked else {
            if locations.changed().await.is_err() {
                return;
            }
            continue;
        };
        let status = shards.owner_status(remote.index).await;
        let Some(owner) = status.ok().filter(|owner| owner.name == remote.owner.node) else {
            sleep(Shards::REPORT_INTERVAL).await;
            continue;
        };
        let is_missing = |name: &&str| owner.listeners.iter().all(|listener| listener.name != *name);
        for name in
            remote.missing_listeners.get_or_init(|| names.iter().copied().filter(is_missing).collect())
        {
            tracing::warn!(shard = remote.index, "{}", describe(name, &owner.name));
        }
    }
}

/// Returns each listener that this node cannot serve at the moment, with the reason.
pub(crate) fn missing_listeners(node: &Node) -> Vec<(&'static str, String)> {
    let mut missing = Vec::new();
    for (_, location) in node.shards.iter() {
        if let Location::Remote(remote, _) = location {
            let names = remote.missing_listeners.get().into_iter().flatten();
            missing.extend(names.map(|name| (*name, describe(name, &remote.owner.node))));
        }
    }
    missing
}

fn describe(listener: &str, owner: &str) -> String {
    format!(
        "listener {listener} cannot serve clients, because the owner, node {owner}, lacks it; give every node the same \
         plugins and listeners"
    )
}
