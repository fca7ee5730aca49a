//! The ownership loop of a shard, which alternates between standing by and serving.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::Follower;
use framegate_management::identity::Identity;
use framegate_storage::{Owner, ShardId, ShardStore, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::observer::{Observer, read_owner};
use super::placement::PlacementGuard;
use super::standby::{OwnedShards, Standby, is_recoverable};
use super::{FAILOVER_INTERVAL, edge, isolation, reachability, redundancy, self_check, spreading};
use crate::exit::{Exit, FatalError};
use crate::listeners::CLUSTER;
use crate::node::{LocalShard, Location, Node, watch_readiness};
use crate::shutdown::{ShardTasks, blocking, signalled};
use crate::storage::{self, Surplus};

/// How long clients may finish their work before a shard is released to a standby. No node accepts new
/// clients meanwhile, so this replaces the much longer grace period.
const RELEASE_DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum time that a stopping node allows for releasing a shard. It outlasts a NATS leader election.
const RELEASE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// How long connections may take to close after their shard has stopped, or while a standby shuts down.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts to load the shards, each of which retries for `timeout_ms` itself.
const LOAD_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the other nodes have after a takeover to register their subscribers, before presence lists are sent.
/// A new owner cannot wait for particular nodes, because only the previous owner knew them.
const PRESENCE_DELAY: Duration = Duration::from_secs(2);

/// The shards of a starting node.
struct Loaded {
    shards: Vec<(Standby, Box<Follower>)>,
    /// Whether the record of the shards is complete. Otherwise a claim has to update it.
    is_recorded: bool,
}

/// Loads every shard, and then spawns their loops. No shard is claimed if any is lost or has an invalid
/// placement. Waits for the store until `cancelled` is set or closed.
pub(crate) async fn start(
    node: &Arc<Node>,
    tasks: &mut ShardTasks,
    mut cancelled: watch::Receiver<bool>,
) -> Result<(), FatalError> {
    crate::management::report_status(node);
    watch_readiness(node);
    super::missing_listeners::watch_owners(node);
    if node.config.cluster.edge {
        edge::start(node, tasks);
        return Ok(());
    }
    let bound = node.addresses.iter().find(|(name, _)| name == CLUSTER);
    let address = bound.map(|(_, bound)| node.config.cluster.advertise.as_ref().unwrap_or(bound).clone());
    let load_when_available = async {
        loop {
            match load(node, address.as_deref().unwrap_or_default()).await {
                Err(FatalError { exit: Exit::Unavailable, message }) => {
                    tracing::warn!("waiting for NATS: {message}");
                }
                result => return result,
            }
            sleep(LOAD_RETRY_DELAY).await;
        }
    };
    let loaded = tokio::select! {
        loaded = Box::pin(load_when_available) => loaded?,
        () = signalled(&mut cancelled) => {
            return Err(FatalError { exit: Exit::Success, message: "stopped before the shards were loaded".to_owned() });
        }
    };
    let is_recorded = Arc::new(AtomicBool::new(loaded.is_recorded));
    for (standby, follower) in loaded.shards {
        let address = address.clone();
        let is_recorded = Arc::clone(&is_recorded);
        tasks.spawn(async move {
            let result = tokio::select! {
                result = run(&standby, follower, address.as_deref(), &is_recorded) => result,
                never = isolation::watch(&standby.node, standby.index, &standby.store) => match never {},
                never = self_check::run(&standby.node, standby.index, &standby.store) => match never {},
            };
            let Standby { node, index, store, .. } = standby;
            // Releases a claim that was interrupted or whose broker did not start.
            let _ = timeout(CLOSE_TIMEOUT, blocking(move || store.shutdown())).await;
            leave(&node, index, result.is_ok()).await;
            result
        });
    }
    reachability::start(node);
    spreading::start(node);
    Ok(())
}

/// Closes the links of a stopping node to a shard. If it stops gracefully, its clients are notified first.
pub(super) async fn leave(node: &Node, index: u16, is_graceful: bool) {
    if is_graceful {
        crate::link::announce_departure(node, index).await;
        let _ = timeout(CLOSE_TIMEOUT, signalled(&mut node.abort.clone())).await;
    }
    node.shards.set(index, Location::Vacant(node.shards.get(index).epoch()));
}

/// Makes one attempt to open, replay and record all shards. It claims none, so it can be cancelled.
async fn load(node: &Arc<Node>, address: &str) -> Result<Loaded, FatalError> {
    let config = Arc::new(node.config.clone());
    blocking({
        let config = Arc::clone(&config);
        move || storage::check_presence(&config)
    })
    .await?;
    let mut stores = Vec::new();
    for index in 0..node.config.shards {
        let node = Arc::clone(node);
        let address = address.to_owned();
        stores.push(blocking(move || storage::open_shard(&node.config, index, &address)).await?);
    }
    let initial = initial_owner(node, &stores[0]).await?;
    let placement = Arc::new(PlacementGuard::new(node.config.placement_digest(), &initial));
    let owned = OwnedShards::default();
    let mut loaded = Vec::new();
    for (index, store) in (0..).zip(stores) {
        let node = Arc::clone(node);
        let owned = owned.clone();
        let placement = Arc::clone(&placement);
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
    let is_recorded = blocking(move || storage::record_shards(&config, Surplus::Keep)).await?;
    Ok(Loaded { shards: loaded, is_recorded })
}

/// Completes the record of the shards after a claim, which gives a new shard its generation and puts this
/// node's number of shards in force.
async fn record_claim(node: &Arc<Node>, is_recorded: &AtomicBool) -> Result<(), FatalError> {
    if is_recorded.load(Ordering::Relaxed) {
        return Ok(());
    }
    let node = Arc::clone(node);
    match blocking(move || storage::record_shards(&node.config, Surplus::Forget)).await {
        Ok(is_complete) => _ = is_recorded.fetch_or(is_complete, Ordering::Relaxed),
        Err(FatalError { exit: Exit::Unavailable, message }) => {
            tracing::warn!("cannot record the shards before the next claim or start: {message}");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Reads a shard's owner at startup, retrying for a limited time while the store is unavailable.
pub(super) async fn initial_owner(node: &Node, store: &Arc<dyn ShardStore>) -> Result<Owner, StoreError> {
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
    is_recorded: &AtomicBool,
) -> Result<(), FatalError> {
    let Standby { node, index, store, .. } = standby;
    let mut stopping = node.stopping.clone();
    loop {
        let (vacancy, vacancies) = watch::channel(None);
        let observer = Observer::new(node, *index, Arc::clone(store), &standby.placement, address, &vacancy);
        let (broker, previous, _owned) = tokio::select! {
            biased;
            () = signalled(&mut stopping) => return Ok(()),
            Err(error) = observer.run() => return Err(error.into()),
            claimed = standby.take_over(follower, vacancies) => claimed?,
        };
        standby.placement.claimed();
        if let Err(error) = record_claim(node, is_recorded).await {
            let _ = broker.stop().await;
            return Err(error);
        }
        let outcome = match LocalShard::start(node, *index, broker.clone(), Arc::clone(store)).await {
            Ok(shard) => {
                if node.spreading.is_operators_choice(&node.name, *index, &previous) {
                    shard.standbys().pin();
                }
                if previous.epoch.0 > 0 && node.links.is_some() {
                    broker.delay_presence(PRESENCE_DELAY);
                }
                serve(node, shard).await
            }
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
    let index = shard.index();
    let epoch = shard.broker().epoch();
    tracing::info!(shard = index, epoch = epoch.0, "serving the shard");
    node.shards.set(index, Location::Local(Arc::clone(&shard)));
    tokio::select! {
        _ = shard.failed() => shard.drain(),
        () = drain_on_request(node, &shard) => {}
        never = redundancy::log_changes(node, &shard) => match never {},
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
    if successor.is_some() || node.reachability.count_reachable(shard) > 0 {
        let _ = timeout(RELEASE_DRAIN_TIMEOUT, shard.idle()).await;
        return;
    }
    // No reachable node can take the shard, so its clients get the whole grace period. `abort` would also wait
    // for the links of other nodes, which close only after the release.
    let mut abort = node.abort.clone();
    tokio::select! {
        () = signalled(&mut abort) => {}
        () = clients_closed(node, shard), if shard.standbys().has_links() => {}
    }
}

/// Waits for the node's own clients, and for those that other nodes forward to the shard.
async fn clients_closed(node: &Node, shard: &LocalShard) {
    let for_clients = || node.listeners.iter().filter(|listener| listener.plan.name != CLUSTER);
    while for_clients().any(|listener| listener.stats.open() > 0) {
        sleep(FAILOVER_INTERVAL).await;
    }
    shard.idle().await;
}
