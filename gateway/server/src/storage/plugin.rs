//! Opens the stores of a backend that a plugin registers, and notices the loss of one.
//!
//! A plugin creates a missing store when it is opened. A *marker* in the data directory therefore records that a
//! shard has a log. It contains a digest of the backend's settings, because other options may name another store.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use std::sync::Arc;

use framegate_broker::{Broker, Follower, Name};
use framegate_storage::{Claim, Lsn, ShardStore, StoragePlugin, StorageSettings};
use sha2::{Digest as _, Sha256};

use super::{backend_error, shard_directory, vhosts_with_data};
use crate::config::{Config, ConfigError, Origins, SHARDS_MAX};
use crate::exit::FatalError;
use crate::shutdown::blocking;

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
        if !directory.exists() && !is_marked(config, shard)? {
            continue;
        }
        let store = open(plugin, config, shard)?;
        // A backend may load its log only when it is claimed.
        let mut follower = Follower::new(Arc::clone(&store));
        let claimed = follower.claim();
        let stopped = store.shutdown();
        store.close();
        let claim = claimed.map_err(|error| backend_error(store.name(), error))?;
        stopped.map_err(|error| backend_error(store.name(), error.into()))?;
        check_log(config, shard, &claim)?;
        if let Some(vhost) = vhosts_with_data(&follower, shard).pop() {
            return Err(FatalError::usage(format!(
                "shards = {}, but vhost \"{vhost}\" has data in shard {shard}; restore shards and [placement], or, \
                 if its data is no longer needed, remove that shard from the backend and delete {} and {}",
                config.shards,
                directory.display(),
                marker(config, shard).display()
            )));
        }
        // The shard has no data, so it may be deleted from now on.
        let _ = fs::remove_file(marker(config, shard));
    }
    Ok(())
}

/// Refuses the empty log of a shard that has had records. Blocks.
pub(super) fn check_log(config: &Config, shard: u16, claim: &Claim) -> Result<(), FatalError> {
    if config.storage.backend.plugin().is_none() || claim.next > Lsn(1) || !is_marked(config, shard)? {
        return Ok(());
    }
    Err(FatalError::storage(format!(
        "shard {shard} has existed, but its log in the storage backend \"{}\" is missing or empty; put the shard \
         back, or delete {} to create it again without its data (see \"Lost shards\" in docs/operations/data.md)",
        config.storage.backend.name(),
        marker(config, shard).display()
    )))
}

/// Writes the marker of a durable shard, if a plugin stores it. Call it before the shard serves a client.
pub(crate) async fn mark_used(config: &Config, shard: u16, broker: &Broker) -> Result<(), FatalError> {
    if config.storage.backend.plugin().is_none() {
        return Ok(());
    }
    let config = Arc::new(config.clone());
    let checked = Arc::clone(&config);
    if blocking(move || is_marked(&checked, shard)).await? {
        return Ok(());
    }
    // This write changes nothing, but waits until the log has a durable record. A crash during the first start
    // would otherwise look like a loss.
    let written = broker.kv_store(&Name::default(), "framegate.startup").delete("marker").await;
    written.map_err(FatalError::storage)?;
    let write = move || {
        if let Err(error) = write_marker(&config, shard) {
            let path = marker(&config, shard);
            tracing::warn!(
                "cannot write {}, so the loss of shard {shard} may go unnoticed: {error}",
                path.display()
            );
        }
        Ok::<_, FatalError>(())
    };
    blocking(write).await
}

/// The marker is outside the shard's own directory, which a backend may use and lose.
fn marker(config: &Config, shard: u16) -> PathBuf {
    config.data_dir.join(format!("shard-{shard}.used"))
}

fn marker_content(config: &Config) -> Vec<u8> {
    let text = serde_json::json!([config.storage.backend.name(), settings(config, 0).options]).to_string();
    Sha256::digest(text).to_vec()
}

fn is_marked(config: &Config, shard: u16) -> Result<bool, FatalError> {
    let path = marker(config, shard);
    match fs::read(&path) {
        Ok(content) => Ok(content == marker_content(config)),
        // A remote backend needs no usable data directory.
        Err(_) if !path.exists() => Ok(false),
        Err(error) => Err(FatalError::storage(format!("cannot read {}: {error}", path.display()))),
    }
}

fn write_marker(config: &Config, shard: u16) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(&config.data_dir)?;
    let path = marker(config, shard);
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(&marker_content(config))?;
    file.sync_all()?;
    File::open(&config.data_dir)?.sync_all()
}

fn settings(config: &Config, shard: u16) -> StorageSettings {
    let mut settings = StorageSettings::new(shard, shard_directory(&config.data_dir, shard));
    settings.options.extend(config.storage.options.iter().map(|(key, value)| (key.clone(), value.0.clone())));
    settings
}
