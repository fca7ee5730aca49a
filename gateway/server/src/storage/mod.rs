//! Opens the configured storage of a shard, and refuses settings that would hide stored data.

mod errors;
#[cfg(feature = "faults")]
mod faults;
mod location;
mod placement;
mod plugin;
mod presence;
mod record;
mod recreate;

use std::sync::Arc;

use framegate_broker::{Broker, Follower, Hooks, StartError};
use framegate_storage::{LogStatus, ShardId, ShardStore};
use framegate_storage_memory::MemoryStore;

pub(crate) use errors::{backend_error, backend_failure, failure_message, startup_error};
pub(crate) use location::{Location, check, shard_directory, start_hint};
pub(crate) use placement::{
    check_placement, check_shard_count, read_shard, replay, stored_vhosts, vhosts_with_data, with_vhosts,
};
pub(crate) use plugin::mark_used;
pub(crate) use presence::{
    Surplus, check_presence, create_shard, erase_if_purged, expect_copies, forget_shards, inspect_presence,
    record_copies, record_repaired, record_replacement, record_shards,
};
pub(crate) use recreate::{RecreateShardArgs, recreate_shard};

use crate::config::{Backend, Config};
use crate::engines;
use crate::exit::FatalError;

/// A block must hold the values that the broker writes for itself, such as the arguments of a queue.
const BLOCK_BYTES_MIN: usize = 8 * 1024;

/// Opens or creates the store of a shard. `address` is where other nodes reach this one, or empty.
/// [`check_presence`] must have passed. Blocks.
pub(crate) fn open_shard(
    config: &Config,
    shard: u16,
    address: &str,
) -> Result<Arc<dyn ShardStore>, FatalError> {
    if config.storage.backend == Backend::Memory {
        return Ok(Arc::new(MemoryStore::new()));
    }
    if let Some(plugin) = config.storage.backend.plugin() {
        return plugin::open(plugin, config, shard);
    }
    if shard == 0 {
        check_shard_count(config)?;
    }
    let location = Location::new(config, shard)?;
    if config.storage.backend == Backend::JetStream {
        check_migrated(&Location::journal(config, shard), &location)?;
    }
    let store = location.open(address)?;
    if store.status(ShardId(0))? == LogStatus::Unfinished {
        return Err(location.unfinished());
    }
    Ok(store)
}

/// Checks the placement of a shard without changing it. Call this for every shard before starting any, because
/// a write to one shard invalidates the copies that a migration made of it. Blocks.
pub(crate) fn load_shard(
    config: &Config,
    shard: u16,
    store: Arc<dyn ShardStore>,
) -> Result<Follower, FatalError> {
    let backend = store.name();
    let block_bytes = store.caps().block_bytes_max;
    if block_bytes < BLOCK_BYTES_MIN {
        return Err(FatalError::usage(format!(
            "the storage backend \"{backend}\" has block_bytes_max = {block_bytes}; expected at least {BLOCK_BYTES_MIN}"
        )));
    }
    let mut follower = Follower::new(store);
    // Ignore a read error here. Claiming the shard reports it later.
    if config.shards > 1 && follower.catch_up().is_ok() {
        check_placement(config, shard, &mut follower)?;
    }
    Ok(follower)
}

/// Claims a loaded shard unconditionally and starts its broker. Blocks.
pub(crate) fn start_broker(
    config: &Config,
    shard: u16,
    backend: &str,
    mut follower: Follower,
    hooks: Hooks,
) -> Result<Broker, FatalError> {
    let claim = follower.claim().map_err(|error| backend_error(backend, error))?;
    plugin::check_log(config, shard, &claim)?;
    check_placement(config, shard, &mut follower)?;
    promote(config, shard, follower, hooks).map_err(|error| backend_error(backend, error))
}

/// Starts the broker of a claimed shard. Blocks.
///
/// Offline commands declare the engines' topics too: a message that a timer dead-letters to one of them must
/// wait for the engine, and not end up in the local copy alone.
pub(crate) fn promote(
    config: &Config,
    shard: u16,
    follower: Follower,
    hooks: Hooks,
) -> Result<Broker, StartError> {
    follower.promote(framegate_broker::Config {
        limits: config.shard_limits(),
        vhosts: config.vhosts_of(shard),
        external_topics: engines::external_topics(config, shard),
        hooks,
    })
}

/// Runs the checks of a server's startup on the stored data, without changing it. Returns `config` with the
/// stored vhosts. Blocks.
pub(crate) fn check_startup(config: &Config) -> Result<Config, FatalError> {
    check_presence(config)?;
    check_shard_count(config)?;
    let mut config = config.clone();
    for shard in 0..config.shards {
        let location = Location::new(&config, shard)?;
        if config.storage.backend == Backend::JetStream {
            check_migrated(&Location::journal(&config, shard), &location)?;
        }
        let Some(store) = location.open_read_only(false)? else { continue };
        if store.status(ShardId(0))? == LogStatus::Unfinished {
            return Err(location.unfinished());
        }
        let Some(mut follower) = replay(store)? else { continue };
        if shard == 0 {
            config = with_vhosts(&config, &stored_vhosts(&follower)?);
        }
        check_placement(&config, shard, &mut follower)?;
    }
    Ok(config)
}

/// Refuses to start on an empty stream while the data is still in a journal.
fn check_migrated(journal: &Location, stream: &Location) -> Result<(), FatalError> {
    // An unreadable journal may hold data too.
    if journal.status() == Ok(LogStatus::Empty) || stream.status()? != LogStatus::Empty {
        return Ok(());
    }
    Err(FatalError::usage(format!(
        "{journal} holds a journal, but {stream} holds no log; copy the data with: framegate migrate --from \
         OLD.toml --to NEW.toml, or set data_dir to another directory to start empty"
    )))
}
