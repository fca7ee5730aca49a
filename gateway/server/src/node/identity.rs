//! Applies the directory of users and vhosts to the shards of this node, and carries changes to shard 0.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::task;
use framegate_broker::routes::Routes;
use framegate_broker::{Broker, Follower, KvReplica, StartError};
use framegate_management::identity::{Batch, Cluster, Committed, Identity, IdentityError, ServedVhosts};
use framegate_management::{Error, Management, ShardCall, ShardService};
use framegate_storage::StoreError;
use futures_util::future::{BoxFuture, join, join_all};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{DIRECTORY_AGE_MAX, IdentityPolls, Node, freshness};
use crate::config::Config;
use crate::exit::FatalError;
use crate::management::shards;
use crate::shutdown::until_signalled;

/// How long a change waits for the shards to apply it, which may include deleting a large vhost.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a shard is asked again, which may have a new owner by then.
const APPLY_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause after a shard failed to add or remove a vhost.
const RETRY_DELAY: Duration = Duration::from_secs(5);

inventory::submit! { ShardService::of::<Commit>() }
inventory::submit! { ShardService::of::<Apply>() }

/// Connects a node's identity service to the cluster, and starts refreshing the JWT keys and sweeping the JWT cache.
pub(crate) fn start(node: &Arc<Node>) {
    node.users.identity().set_cluster(NodeCluster(Arc::downgrade(node)));
    freshness::start(node);
    let upkeep = Box::pin(join(node.users.refresh_keys(), node.users.sweep_jwt_cache()));
    let mut stopping = node.stopping.clone();
    task::spawn(async move { until_signalled(&mut stopping, upkeep).await });
}

/// Takes the stored users and vhosts from a follower of shard 0. Blocks.
pub(crate) fn read_from(
    follower: &Follower,
    replica: &mut KvReplica,
    identity: &Identity,
) -> Result<(), StartError> {
    if follower.update_replica(replica)? {
        // Serving with outdated users would undo revocations, so this stops the node.
        identity.follow(replica).map_err(|error| StoreError::Misconfigured { detail: error.to_string() })?;
    }
    Ok(())
}

/// Returns a copy of `config` that also lists the vhosts created at run time, for checking the placement.
pub(crate) fn with_stored_vhosts(config: &Config, identity: &Identity) -> Config {
    let vhosts = identity.directory().vhosts().map(|vhost| vhost.name.clone()).collect();
    Config { vhosts, ..config.clone() }
}

/// Keeps a vhost that was dropped from the configuration from being created again, apart from its data in `shard`.
pub(crate) fn reserve_misplaced_vhosts(
    config: &Config,
    identity: &Identity,
    shard: u16,
    follower: &Follower,
) {
    let directory = identity.directory();
    for vhost in follower.stored_vhosts() {
        if !vhost.is_empty() && config.shard_of(&vhost) != shard && directory.vhost(&vhost).is_none() {
            identity.reserve_misplaced_vhost(&vhost, shard);
        }
    }
}

/// Keeps the connections and vhosts of one shard in line with the directory.
pub(super) struct ShardIdentity {
    index: u16,
    identity: Arc<Identity>,
    placement: BTreeMap<String, u16>,
    poll_now: Arc<IdentityPolls>,
    connections: Arc<Connections>,
    vhosts: Mutex<ServedVhosts>,
}

/// Where [`Apply`] finds the shard's [`ShardIdentity`].
#[derive(Default)]
struct Slot(OnceLock<Arc<ShardIdentity>>);

impl ShardIdentity {
    /// Loads the stored entries if this is shard 0.
    pub(super) async fn load(node: &Node, index: u16, broker: &Broker) -> Result<(), FatalError> {
        if index == 0 {
            node.users.identity().attach(broker).await.map_err(FatalError::storage)?;
            warn_of_mismatches(node);
        }
        Ok(())
    }

    /// Serves the shard's stored vhosts. Call [`Self::load`] first.
    pub(super) async fn start(
        node: &Node,
        index: u16,
        broker: &Broker,
        routes: Arc<Routes>,
        state: &ServerState,
    ) -> Result<Arc<Self>, FatalError> {
        let identity = Arc::clone(node.users.identity());
        identity.install(state);
        let vhosts = ServedVhosts::load(broker.clone(), Some(routes)).await.map_err(FatalError::storage)?;
        let connections = state.get::<Connections>();
        let users = Arc::downgrade(&identity);
        // Protocols with limits of their own find the shard's counts in the state.
        let refusals = state.get_or_init(|| broker.admin().limit_refusals().clone());
        connections.set_limits(
            move |vhost| users.upgrade()?.directory().vhost(vhost)?.max_connections,
            refusals.as_ref().clone(),
        );
        let this = Arc::new(Self {
            index,
            identity,
            placement: node.config.placement.clone(),
            poll_now: Arc::clone(&node.poll_identity),
            connections,
            vhosts: Mutex::new(vhosts),
        });
        this.update_vhosts().await.map_err(FatalError::storage)?;
        broker.admin().warn_of_unserved_vhosts().await;
        state.get::<Slot>().0.get_or_init(|| Arc::clone(&this));
        Ok(this)
    }

    /// Applies every change of the directory until `stopped` is set.
    pub(super) fn follow(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        // Two loops, so that deleting a large vhost does not delay a revocation.
        let both = async move { join(self.follow_logins(), self.follow_vhosts()).await };
        task::spawn(async move { until_signalled(&mut stopped, Box::pin(both)).await });
    }

    /// Closes the fence of a shard other than 0 whenever the directory is stale. It stays closed until the
    /// next read of shard 0, because a change may have been applied by the previous owner but not yet by this
    /// node.
    pub(super) fn guard(&self, node: &Node, broker: &Broker) {
        if self.index == 0 || !node.is_clustered() {
            return;
        }
        let polls = Arc::clone(&node.poll_identity);
        let claimed_at = Instant::now();
        broker.fence().require(Box::new(move || polls.is_fresh_since(claimed_at)));
        let now = Instant::now();
        if node.owns_directory() {
            node.confirm_directory(now);
        } else {
            node.poll_identity.request();
        }
    }

    /// Stops committing changes to this shard.
    pub(super) fn stop(&self) {
        if self.index == 0 {
            self.identity.detach();
        }
    }

    async fn follow_logins(&self) {
        let mut changes = self.identity.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.connections.revalidate();
        }
    }

    async fn follow_vhosts(&self) {
        let mut changes = self.identity.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            if let Err(error) = self.update_vhosts().await {
                tracing::warn!(shard = self.index, "cannot update the vhosts: {error}; retrying");
                let _ = timeout(RETRY_DELAY, changes.changed()).await;
                changes.mark_changed();
            }
        }
    }

    async fn update_vhosts(&self) -> Result<(), IdentityError> {
        let mut vhosts = self.vhosts.lock().await;
        let directory = self.identity.directory();
        // Close connections first, so that the clients of a deleted vhost learn the reason.
        self.connections.revalidate();
        if vhosts.has_lost_vhost(&directory) {
            self.connections.revalidate_mirrors().await;
        }
        vhosts.update(&directory, |name| self.placement.get(name).copied().unwrap_or(0) == self.index).await
    }
}

/// Logs settings that have no effect because of what is stored, or is not.
pub(crate) fn warn_of_mismatches(node: &Node) {
    let directory = node.users.identity().directory();
    let auth = &node.config.auth;
    for user in directory.hidden_users() {
        tracing::warn!(user, "the configuration file defines a user who is also stored; the file applies");
    }
    for vhost in node.config.placement.keys().filter(|vhost| directory.vhost(vhost).is_none()) {
        tracing::warn!(vhost, "[placement] names a vhost that does not exist yet");
    }
    let has_outside_logins = auth.jwt.is_some() || auth.http.is_some();
    if auth.require_login
        && !has_outside_logins
        && directory.users().count() + directory.tokens().count() == 0
    {
        tracing::warn!("auth.require_login is set, but there is no user or token; add one to [auth]");
    }
}

/// Waits until this node's directory contains `revision`.
async fn wait_for_revision(identity: &Identity, poll_now: &IdentityPolls, revision: u64) {
    let mut changes = identity.subscribe();
    while identity.directory().revision() < revision {
        poll_now.request();
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Stores a batch on shard 0.
#[derive(Serialize, Deserialize)]
struct Commit(Batch);

impl ShardCall for Commit {
    const NAME: &'static str = "identity.commit";
    type Output = Result<Committed, IdentityError>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        Ok(installed(&shard)?.identity.commit(self.0).await)
    }
}

/// Returns once a shard has applied a revision.
#[derive(Serialize, Deserialize)]
struct Apply {
    revision: u64,
}

impl ShardCall for Apply {
    const NAME: &'static str = "identity.apply";
    type Output = ();

    async fn run(self, shard: Management) -> Result<(), Error> {
        let shard = installed(&shard)?;
        timeout(DIRECTORY_AGE_MAX, wait_for_revision(&shard.identity, &shard.poll_now, self.revision))
            .await
            .map_err(|_| Error::unavailable("the shard's owner cannot read shard 0"))?;
        let ((), updated) = join(shard.connections.revalidate_mirrors(), shard.update_vhosts()).await;
        updated.map_err(|error| Error::unavailable(error.to_string()))
    }
}

fn installed(shard: &Management) -> Result<Arc<ShardIdentity>, Error> {
    shard.state().get::<Slot>().0.get().cloned().ok_or_else(|| Error::unavailable("the shard is starting"))
}

/// Has a shard apply a revision, and returns whether it did. It tries again until the revision has been
/// stored for so long that the shard's owner has either caught up or stopped serving clients.
async fn apply_on(node: &Arc<Node>, index: u16, revision: u64, stored_at: Instant) -> bool {
    let shards = shards(node);
    loop {
        let deadline = async {
            sleep_until(stored_at + DIRECTORY_AGE_MAX).await;
            // Only an owner that is still reachable gets more time.
            if node.shards.get(index).check_ready().is_ok() {
                sleep_until(stored_at + APPLY_TIMEOUT).await;
            }
        };
        let is_applied = tokio::select! {
            outcome = shards.call(index, Apply { revision }) => outcome.is_ok(),
            () = deadline => false,
        };
        if is_applied || !node.is_clustered() || stored_at.elapsed() >= DIRECTORY_AGE_MAX {
            return is_applied;
        }
        sleep(APPLY_RETRY_DELAY).await;
    }
}

/// Weak, because the node holds the identity service.
struct NodeCluster(Weak<Node>);

impl Cluster for NodeCluster {
    fn commit(&self, batch: Batch) -> BoxFuture<'_, Result<Committed, IdentityError>> {
        Box::pin(async move {
            let stopping = || IdentityError::Unavailable("the server is shutting down".to_owned());
            let node = self.0.upgrade().ok_or_else(stopping)?;
            let committed = shards(&node).call(0, Commit(batch)).await;
            let committed = committed.map_err(|error| IdentityError::Unavailable(error.to_string()))??;

            let revision = committed.revision;
            let stored_at = Instant::now();
            let calls: Vec<_> =
                (0..node.config.shards).map(|index| apply_on(&node, index, revision, stored_at)).collect();
            let here = wait_for_revision(node.users.identity(), &node.poll_identity, revision);
            let everywhere = Box::pin(join(join_all(calls), timeout(DIRECTORY_AGE_MAX, here)));
            let outcome = if node.is_clustered() {
                // A stopping node can neither call a shard nor follow shard 0, so it would wait in vain, and for
                // longer than its grace period. It cannot report success, which promises that a revocation applies.
                until_signalled(&mut node.stopping.clone(), everywhere).await
            } else {
                Some(everywhere.await)
            };
            let (applied, here) = outcome.ok_or_else(|| {
                IdentityError::Unavailable(format!(
                    "the server is shutting down; the change is stored, and applies on every node within {} s",
                    DIRECTORY_AGE_MAX.as_secs()
                ))
            })?;
            if applied.contains(&false) || here.is_err() {
                tracing::warn!(
                    revision,
                    "a change of users or vhosts is stored, but not yet applied everywhere"
                );
            }
            Ok(committed)
        })
    }
}
