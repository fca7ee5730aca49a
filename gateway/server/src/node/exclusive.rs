//! Runs shards whose stores belong to this process alone, so that they never change owner.

use std::sync::Arc;

use framegate_broker::{Broker, Hooks};
use framegate_management::identity::Identity;
use framegate_storage::ShardStore;

use super::identity::{read_from, reserve_misplaced_vhosts, with_stored_vhosts};
use super::{LocalShard, Location, Node};
use crate::config::{Backend, Config};
use crate::exit::FatalError;
use crate::shutdown::{ShardTasks, blocking, signalled};
use crate::storage;

/// The recovered brokers in shard order.
#[derive(Default)]
pub(crate) struct ExclusiveShards(Vec<(Broker, Arc<dyn ShardStore>)>);

impl ExclusiveShards {
    /// Opens every store and recovers its broker. No shard is claimed if the placement of any is invalid.
    /// A `supplied` store replaces the configured one.
    pub(crate) async fn recover(
        &mut self,
        config: &Config,
        hooks: &Hooks,
        identity: &Arc<Identity>,
        mut supplied: Option<Arc<dyn ShardStore>>,
    ) -> Result<(), FatalError> {
        let mut loaded = Vec::new();
        for index in 0..config.shards {
            let config = with_stored_vhosts(config, identity);
            let supplied = supplied.take();
            let identity = Arc::clone(identity);
            let load = move || {
                let store = supplied.map_or_else(|| open(&config, index), Ok)?;
                let mut follower = storage::load_shard(&config, index, Arc::clone(&store))?;
                // Ignore a read error here. Starting the shard reports it later.
                if index == 0 && read_from(&follower, &mut Identity::replica(), &identity).is_ok() {
                    storage::check_placement(&with_stored_vhosts(&config, &identity), index, &mut follower)?;
                }
                reserve_misplaced_vhosts(&config, &identity, index, &follower);
                Ok::<_, FatalError>((follower, store))
            };
            loaded.push(blocking(load).await?);
        }
        for (index, (follower, store)) in (0..).zip(loaded) {
            let extended = with_stored_vhosts(config, identity);
            let hooks = hooks.clone();
            let backend = store.name();
            let is_durable = store.caps().durable;
            let broker =
                blocking(move || storage::start_broker(&extended, index, backend, follower, hooks)).await?;
            self.0.push((broker.clone(), store));
            if is_durable {
                storage::mark_used(config, index, &broker).await?;
            }
        }
        Ok(())
    }

    /// Serves each shard until it fails or the node's connections have closed.
    pub(crate) async fn start(&self, node: &Arc<Node>, tasks: &mut ShardTasks) -> Result<(), FatalError> {
        for (index, (broker, store)) in (0..).zip(&self.0) {
            let shard = LocalShard::start(node, index, broker.clone(), Arc::clone(store)).await?;
            node.shards.set(index, Location::Local(Arc::clone(&shard)));
            let mut abort = node.abort.clone();
            let backend = store.name();
            tasks.spawn(async move {
                let result = tokio::select! {
                    error = shard.failed() => Err(error),
                    () = signalled(&mut abort) => shard.stop().await,
                };
                result.map_err(|error| FatalError::storage(storage::backend_failure(backend, &error)))
            });
        }
        Ok(())
    }

    /// Stops the brokers after a failed startup, whose error matters more than any from stopping.
    pub(crate) async fn stop(self) {
        for (broker, _) in self.0 {
            let _ = broker.stop().await;
        }
    }
}

/// Opens the configured store of a shard, and logs where its data comes from. Blocks.
fn open(config: &Config, index: u16) -> Result<Arc<dyn ShardStore>, FatalError> {
    let store = storage::open_shard(config, index, "")?;
    match (index, config.storage.backend) {
        (0, Backend::Memory) => tracing::warn!("storage.backend = \"memory\": all data is lost on exit"),
        (0, Backend::Journal) => tracing::info!("recovering {}", config.data_dir.display()),
        _ => tracing::info!("recovering shard {index}"),
    }
    Ok(store)
}
