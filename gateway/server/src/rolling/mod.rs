//! Keeps a cluster's data safe while its nodes have different configurations.
//!
//! The settings of a shard's owner apply to the shard. Most settings can therefore change one node at a time.
//! This module covers those with which a new owner would remove data.

mod retention;
mod routes;
mod succession;

use std::sync::Arc;

use framegate_adaptor_api::internal::task;
use framegate_management::{Error, Management, ShardCall, ShardService};
use serde::{Deserialize, Serialize};

pub(crate) use self::retention::Retention;
pub(crate) use self::routes::{release_routes, start_routes};
#[cfg(feature = "jetstream")]
pub(crate) use self::succession::ClaimSettings;
pub(crate) use self::succession::{Succession, check_successor, check_takeover, describe_engine};
use crate::node::Node;

inventory::submit! { ShardService::of::<Announce>() }

/// A call without content. Its link carries the caller's current settings to the owner.
#[derive(Serialize, Deserialize)]
struct Announce;

impl ShardCall for Announce {
    const NAME: &'static str = "settings.announce";
    type Output = ();

    async fn run(self, _: Management) -> Result<(), Error> {
        Ok(())
    }
}

/// Tells the owner of every shard that this node has reloaded its settings.
pub(crate) fn announce_reload(node: &Arc<Node>) {
    for index in 0..node.config.shards {
        let shards = crate::management::shards(node);
        // An owner that misses this call learns the settings from the next link.
        task::spawn(async move { drop(shards.call(index, Announce).await) });
    }
}
