//! Checks that `shards` and `[placement]` keep every vhost with its data.

use std::sync::Arc;

use framegate_broker::{Follower, Name};
use framegate_management::identity::{Configured, Identity};
use framegate_storage::{LogStatus, ShardId, ShardStore};

use super::Location;
use crate::config::{Backend, Config, SHARDS_MAX};
use crate::exit::FatalError;

/// Refuses a placement that separates a vhost from its data in `shard`.
///
/// A migration only reads its source, so a vhost that moved is still there. Once `follower` holds the claim,
/// this deletes that original, provided that it has not changed since it was copied.
pub(crate) fn check_placement(
    config: &Config,
    shard: u16,
    follower: &mut Follower,
) -> Result<(), FatalError> {
    let mut moved = follower.stored_vhosts();
    moved.retain(|vhost| config.vhosts.contains(&vhost.to_string()) && config.shard_of(vhost) != shard);
    for vhost in &moved {
        let target = config.shard_of(vhost);
        // No migration reaches the shards of a plugin.
        let is_plugin = config.storage.backend.plugin().is_some();
        let advice = match if is_plugin { None } else { read_shard(config, target)? } {
            None if is_plugin => "restore the placement".to_owned(),
            Some(copy) if follower.is_copied_to(&copy, vhost)? => continue,
            Some(original) if original.is_copied_to(follower, vhost)? => {
                "a migration moved it; start with the configuration that was passed to --to".to_owned()
            }
            Some(other) if other.stored_vhosts().contains(vhost) => format!(
                "shard {target} holds another version of it; compare both with framegate inspect, and see \
                 \"Moving a vhost\" in docs/operations/data.md"
            ),
            _ => format!(
                "restore the placement, or move the data with: framegate migrate --from OLD.toml --to NEW.toml \
                 --vhost {vhost}"
            ),
        };
        return Err(FatalError::usage(format!(
            "vhost \"{vhost}\" has data in shard {shard}, but [placement] puts it on shard {target}; {advice}"
        )));
    }
    if follower.is_claimed() && !moved.is_empty() {
        tracing::info!(shard, vhosts = ?moved, "deleting the originals of vhosts that moved to another shard");
        follower.remove_vhosts(&moved)?;
    }
    Ok(())
}

/// Refuses a number of shards that leaves data behind.
pub(crate) fn check_shard_count(config: &Config) -> Result<(), FatalError> {
    for shard in config.shards..SHARDS_MAX {
        let location = Location::new(config, shard)?;
        let store = match location.open_read_only(false)? {
            Some(store) => store,
            // Stop at the first missing stream: streams have no gaps, and each probe opens a connection.
            None if config.storage.backend == Backend::JetStream => break,
            None => continue,
        };
        if let Some(vhost) = replay(store)?.and_then(|follower| vhosts_with_data(&follower, shard).pop()) {
            return Err(FatalError::usage(format!(
                "shards = {}, but vhost \"{vhost}\" has data in shard {shard} ({location}); restore shards and \
                 [placement], or, if its data is no longer needed, remove that shard and run: framegate \
                 recreate-shard {shard}",
                config.shards
            )));
        }
    }
    Ok(())
}

/// Returns the vhosts that have data in a shard. The empty name holds the stored users on shard 0. On other
/// shards it is left out, because it only lists the vhosts that the shard has served.
pub(crate) fn vhosts_with_data(follower: &Follower, shard: u16) -> Vec<Name> {
    let mut vhosts = follower.stored_vhosts();
    vhosts.retain(|vhost| shard == 0 || !vhost.is_empty());
    vhosts
}

/// Returns the vhosts that were added at run time, from a follower of shard 0.
pub(crate) fn stored_vhosts(follower: &Follower) -> Result<Vec<String>, FatalError> {
    let identity = Identity::new(Configured::default());
    let mut replica = Identity::replica();
    follower.update_replica(&mut replica)?;
    identity.follow(&replica).map_err(FatalError::usage)?;
    Ok(identity.directory().vhosts().map(|vhost| vhost.name.clone()).collect())
}

/// Returns a copy of `config` that also lists `vhosts`.
pub(crate) fn with_vhosts(config: &Config, vhosts: &[String]) -> Config {
    let mut extended = config.clone();
    extended.vhosts.extend(vhosts.iter().filter(|vhost| !config.vhosts.contains(vhost)).cloned());
    extended
}

/// Replays a shard without locking or claiming it. Returns `None` if it holds no complete log.
pub(crate) fn read_shard(config: &Config, shard: u16) -> Result<Option<Follower>, FatalError> {
    Ok(Location::new(config, shard)?.open_read_only(false)?.map(replay).transpose()?.flatten())
}

/// Replays a store without claiming it. Returns `None` if it holds no complete log.
pub(crate) fn replay(store: Arc<dyn ShardStore>) -> Result<Option<Follower>, FatalError> {
    if !matches!(store.status(ShardId(0))?, LogStatus::Ready(_)) {
        return Ok(None);
    }
    let mut follower = Follower::new(store);
    follower.catch_up()?;
    Ok(Some(follower))
}
