//! Opens the stores of a backend that a plugin registers.

use std::fs;
use std::sync::Arc;

use framegate_broker::Follower;
use framegate_storage::{ShardStore, StoragePlugin, StorageSettings};

use super::{backend_error, shard_directory, vhosts_with_data};
use crate::config::{Config, ConfigError, Origins, SHARDS_MAX};
use crate::exit::FatalError;

/// Validates `[storage.options]`, which only registered backends take.
pub(super) fn check(config: &Config, origins: &Origins) -> Result<(), ConfigError> {
    let checked = match config.storage.backend.plugin() {
        Some(plugin) => (plugin.check)(&settings(config, 0)),
        None if config.storage.options.is_empty() => Ok(()),
        None => Err(format!("the backend \"{}\" takes no options", config.storage.backend.name())),
    };
    checked.map_err(|detail| origins.error("storage.options", "{..}", detail))
}

/// Opens or creates the store of a shard. Blocks.
pub(super) fn open(
    plugin: &StoragePlugin,
    config: &Config,
    shard: u16,
) -> Result<Arc<dyn ShardStore>, FatalError> {
    if shard == 0 {
        check_shard_count(plugin, config)?;
    }
    let settings = settings(config, shard);
    let store = (plugin.open)(&settings).map_err(|error| backend_error(plugin.name, error.into()))?;
    // A plugin cannot be asked whether a shard exists without creating it, so the directory records that.
    if shard > 0
        && store.caps().durable
        && let Err(error) = fs::create_dir_all(&settings.directory)
    {
        let directory = settings.directory.display();
        tracing::warn!("cannot create {directory}, so lowering `shards` may hide its data: {error}");
    }
    Ok(store)
}

/// Refuses a number of shards that leaves data behind.
fn check_shard_count(plugin: &StoragePlugin, config: &Config) -> Result<(), FatalError> {
    for shard in config.shards..SHARDS_MAX {
        let directory = shard_directory(&config.data_dir, shard);
        if !directory.exists() {
            continue;
        }
        let store = open(plugin, config, shard)?;
        // A backend may load its log only when it is claimed.
        let mut follower = Follower::new(Arc::clone(&store));
        let (claimed, stopped) = (follower.claim(), store.shutdown());
        store.close();
        claimed.and_then(|_| Ok(stopped?)).map_err(|error| backend_error(store.name(), error))?;
        if let Some(vhost) = vhosts_with_data(&follower, shard).pop() {
            return Err(FatalError::usage(format!(
                "shards = {}, but vhost \"{vhost}\" has data in shard {shard}; restore shards and [placement], or, \
                 if its data is no longer needed, remove that shard from the backend and delete {}",
                config.shards,
                directory.display()
            )));
        }
    }
    Ok(())
}

fn settings(config: &Config, shard: u16) -> StorageSettings {
    let mut settings = StorageSettings::new(shard, shard_directory(&config.data_dir, shard));
    settings.options.extend(config.storage.options.iter().map(|(key, value)| (key.clone(), value.0.clone())));
    settings
}
