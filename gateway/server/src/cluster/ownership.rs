//! The ownership loop of a shard, which alternates between standing by and serving.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::task;
use framegate_broker::Follower;
use framegate_management::identity::Identity;
use framegate_storage::{Owner, ShardId, ShardStore, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::FAILOVER_INTERVAL;
use super::observer::{Observer, read_owner};
use super::placement::PlacementGuard;
use super::standby::{OwnedShards, Standby, is_recoverable};
use crate::exit::FatalError;
use crate::listeners::CLUSTER;
use crate::node::{LocalShard, Location, Node};
use crate::shutdown::{ShardTasks, blocking, signalled};
use crate::storage;

/// How long clients may finish their work before a shard is released to a standby. No node accepts new
/// clients meanwhile, so this replaces the much longer grace period.
const RELEASE_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum time that a stopping node allows for releasing a shard. It outlasts a NATS leader election.
const RELEASE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// How long connections may take to close after their shard has stopped, or while a standby shuts down.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Loads every shard, and then spawns their loops. No shard is claimed if the placement of any is invalid.
pub(crate) async fn start(node: &Arc<Node>, tasks: &mut ShardTasks) -> Result<(), FatalError> {
    crate::management::report_status(node);
    let bound = node.addresses.iter().find(|(name, _)| name == CLUSTER);
    let address = bound.map(|(_, bound)| node.config.cluster.advertise.as_ref().unwrap_or(bound).clone());
    let mut stores = Vec::new();
    for index in 0..node.config.shards {
        let (node, address) = (Arc::clone(node), address.clone().unwrap_or_default());
        stores.push(blocking(move || storage::open_shard(&node.config, index, &address)).await?);
    }
    let initial = initial_owner(node, &stores[0]).await?;
    let placement = Arc::new(PlacementGuard::new(node.config.placement_digest(), &initial));
    let owned = OwnedShards::default();
    let mut loaded = Vec::new();
    for (index, store) in (0..).zip(stores) {
        let (node, owned, placement) = (Arc::clone(node), owned.clone(), Arc::clone(&placement));
        let identity = (index == 0).then(|| Arc::new(Identity::replica().into()));
        let standby = Standby { node, index, store, owned, placement, identity };
        let load = move || {
            let mut follower = standby.follower();
            standby.catch_up(&mut follower)?;
            standby.check_placement(&mut follower)?;
            Ok::<_, FatalError>((standby, follower))
        };
        loaded.push(blocking(load).await?);
    }
    for (standby, follower) in loaded {
        let address = address.clone();
        tasks.spawn(async move {
            let result = run(&standby, follower, address.as_deref()).await;
            let Standby { node, index, store, .. } = standby;
            // Releases a claim that was interrupted or whose broker did not start.
            let _ = timeout(CLOSE_TIMEOUT, blocking(move || store.shutdown())).await;
            if result.is_ok() {
                let _ = timeout(CLOSE_TIMEOUT, signalled(&mut node.abort.clone())).await;
            }
            node.shards.set(index, Location::Vacant(node.shards.get(index).epoch()));
            result
        });
    }
    Ok(())
}

/// Reads a shard's owner at startup, retrying for a limited time while the store is unavailable.
async fn initial_owner(node: &Node, store: &Arc<dyn ShardStore>) -> Result<Owner, StoreError> {
    let deadline = Instant::now() + node.owner_timeout();
    loop {
        match read_owner(store).await {
            Err(StoreError::Unavailable { .. }) if Instant::now() < deadline => {
                sleep(FAILOVER_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Alternately stands by and serves the shard, until the node stops or the store fails permanently.
async fn run(
    standby: &Standby,
    mut follower: Box<Follower>,
    address: Option<&str>,
) -> Result<(), FatalError> {
    let Standby { node, index, store, .. } = standby;
    let mut stopping = node.stopping.clone();
    loop {
        let (vacancy, vacancies) = watch::channel(None);
        let observer = Observer::new(node, *index, Arc::clone(store), &standby.placement, address, &vacancy);
        let (broker, _owned) = tokio::select! {
            biased;
            () = signalled(&mut stopping) => return Ok(()),
            Err(error) = observer.run() => return Err(error.into()),
            claimed = standby.take_over(follower, vacancies) => claimed?,
        };
        standby.placement.claimed();
        let outcome = match LocalShard::start(node, *index, broker.clone(), Arc::clone(store)).await {
            Ok(shard) => serve(node, shard).await,
            // A storage failure takes precedence, because it may have caused the error.
            Err(error) => Err(broker.stop().await.err().ok_or(error)?),
        };
        match outcome {
            Ok(()) => tracing::info!(shard = index, "released the shard"),
            Err(error @ (StoreError::Unavailable { .. } | StoreError::Full { .. })) if *stopping.borrow() => {
                return Err(FatalError::storage(format!(
                    "cannot release shard {index}: {error}; its lease will expire"
                )));
            }
            Err(error) if is_recoverable(&error) => tracing::warn!(shard = index, "lost the shard: {error}"),
            Err(error) => return Err(FatalError::storage(storage::failure_message(&error))),
        }
        follower = standby.follower();
    }
}

/// Serves a shard until it is lost, handed over, or released because the node stops.
async fn serve(node: &Node, shard: Arc<LocalShard>) -> Result<(), StoreError> {
    let (index, epoch) = (shard.index(), shard.broker().epoch());
    tracing::info!(shard = index, epoch = epoch.0, "serving the shard");
    node.shards.set(index, Location::Local(Arc::clone(&shard)));
    tokio::select! {
        _ = shard.failed() => shard.drain(),
        () = drain_on_request(node, &shard) => {}
    }
    node.shards.set(index, Location::Vacant(epoch));
    let release_timeout = async {
        signalled(&mut node.stopping.clone()).await;
        sleep(node.lease().max(RELEASE_TIMEOUT_MIN)).await;
    };
    let result = tokio::select! {
        result = shard.stop() => result,
        () = release_timeout => Err(StoreError::Unavailable { detail: "the release timed out".to_owned() }),
    };
    task::spawn(async move {
        let _ = timeout(CLOSE_TIMEOUT, shard.idle()).await;
        shard.abort();
    });
    result
}

/// Waits for shutdown or a handover, and then for the shard's clients.
async fn drain_on_request(node: &Node, shard: &LocalShard) {
    let mut stopping = node.stopping.clone();
    let successor = tokio::select! {
        () = signalled(&mut stopping) => None,
        successor = shard.standbys().successor() => successor,
    };
    if successor.is_some() {
        let wait = Duration::from_millis(node.config.shutdown.grace_ms / 2);
        shard.stop_jobs(tokio::time::Instant::now() + wait).await;
    }
    shard.drain();
    if let Some((successor, ownership)) = successor.as_ref().zip(shard.store().ownership()) {
        tracing::info!(shard = shard.index(), successor, "handing the shard over");
        ownership.set_successor(ShardId(0), successor);
    }
    if successor.is_none() && shard.standbys().count() == 0 {
        signalled(&mut node.abort.clone()).await;
    } else {
        let _ = timeout(RELEASE_DRAIN_TIMEOUT, shard.idle()).await;
    }
}
