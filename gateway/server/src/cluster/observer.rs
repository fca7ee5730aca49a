//! Watches the owner of a shard, through the store and over a heartbeat link.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use framegate_storage::{LeaseTimer, Owner, ShardId, ShardStore, StoreError};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::placement::PlacementGuard;
use super::{CONNECT_TIMEOUT_MIN, FAILOVER_INTERVAL, POLLS_PER_LEASE};
use crate::link::{HEARTBEAT_HOLDS_LEASE, HEARTBEAT_UNREACHABLE, LinkError, Purpose};
use crate::node::{LinkStatus, Location, Node, RemoteShard};
use crate::shutdown::blocking;

/// A shard that was released or whose lease has expired.
#[derive(Clone)]
pub(super) struct Vacancy {
    pub(super) previous: Owner,
    pub(super) since: Instant,
    /// The previous owner refused this node's configuration, so the other nodes probably would too.
    pub(super) was_refused: bool,
    /// The previous owner could not reach this node at its advertised address.
    pub(super) was_unreachable: bool,
}

/// Tracks the owner of one shard while this node is a standby, and reports when the shard is vacant.
pub(super) struct Observer<'a> {
    node: &'a Node,
    index: u16,
    store: Arc<dyn ShardStore>,
    placement: &'a PlacementGuard,
    /// The address in this node's own claims.
    address: Option<&'a str>,
    vacancy: &'a watch::Sender<Option<Vacancy>>,
    timer: LeaseTimer,
    /// Whether the owner refused this node's configuration on the latest heartbeat link.
    was_refused: bool,
    /// Whether the latest heartbeat said that the owner cannot reach this node.
    is_unreachable: Arc<AtomicBool>,
    /// Whether the owner was waiting for space at the latest poll.
    was_full: bool,
}

impl<'a> Observer<'a> {
    pub(super) fn new(
        node: &'a Node,
        index: u16,
        store: Arc<dyn ShardStore>,
        placement: &'a PlacementGuard,
        address: Option<&'a str>,
        vacancy: &'a watch::Sender<Option<Vacancy>>,
    ) -> Self {
        Self {
            node,
            index,
            store,
            placement,
            address,
            vacancy,
            timer: LeaseTimer::default(),
            was_refused: false,
            is_unreachable: Arc::default(),
            was_full: false,
        }
    }

    /// Keeps the shard's location and `vacancy` up to date, until the store fails permanently.
    pub(super) async fn run(mut self) -> Result<Infallible, StoreError> {
        let node = self.node;
        let index = self.index;
        let address = self.address;
        let is_unreachable = Arc::clone(&self.is_unreachable);
        let mut owner = self.poll().await?;
        loop {
            let is_own_claim = owner.node == node.name && owner.address.as_deref() == address;
            if owner.released || is_own_claim {
                node.shards.set(index, Location::Vacant(owner.epoch));
                owner = self.next_owner(owner).await?;
                continue;
            }
            tracing::info!(shard = index, owner = owner.node, epoch = owner.epoch.0, "standing by");
            let remote = Arc::new(RemoteShard::new(index, owner.clone()));
            node.shards.set(index, Location::Remote(Arc::clone(&remote), LinkStatus::Connecting));
            owner = tokio::select! {
                next = self.next_owner(owner) => next?,
                never = Box::pin(monitor(node, &remote, address, &is_unreachable)) => match never {},
            };
        }
    }

    /// Polls until the shard is claimed again or released.
    async fn next_owner(&mut self, mut owner: Owner) -> Result<Owner, StoreError> {
        let claim = (owner.epoch, owner.released);
        let mut locations = self.node.shards.watch(self.index);
        while (owner.epoch, owner.released) == claim {
            let status = match &*locations.borrow_and_update() {
                Location::Remote(_, status) => Some(status.clone()),
                _ => None,
            };
            self.node.shards.succession(self.index).observe(self.node, &owner, status.as_ref());
            let mut interval = self.node.lease() / POLLS_PER_LEASE;
            match status {
                Some(LinkStatus::Up { .. }) => self.was_refused = false,
                Some(LinkStatus::Refused(_)) => self.was_refused = true,
                _ => interval = interval.min(FAILOVER_INTERVAL),
            }
            // Trust the heartbeat link too: if the store is full, a live owner cannot renew its lease there.
            let is_alive = status == Some(LinkStatus::Up { holds_lease: true });
            // An edge claims nothing, and the link shows when the owner goes. Many edges would load the store.
            if is_alive && self.node.config.cluster.edge {
                interval = self.node.lease();
            }
            if !owner.released {
                self.extend_lease_while_full(&owner).await;
            }
            let now = Instant::now();
            let is_expired = self.timer.observe(&owner, now) >= owner.lease && !is_alive;
            self.vacancy.send_modify(|vacancy| {
                let unchanged = vacancy.take().filter(|vacancy| vacancy.previous == owner);
                if owner.released || is_expired {
                    *vacancy = unchanged.or(Some(Vacancy {
                        previous: owner,
                        since: now,
                        was_refused: self.was_refused,
                        was_unreachable: self.is_unreachable.load(Ordering::Relaxed),
                    }));
                }
            });
            // An owner closes the heartbeat link after its release, which ends this wait.
            let _ = timeout(interval, locations.changed()).await;
            owner = self.poll().await?;
        }
        Ok(owner)
    }

    /// Restarts the lease while the owner waits for space, and once more afterwards. The owner counts each
    /// refused write as a renewal, so it may answer clients for one lease after it was last seen waiting.
    async fn extend_lease_while_full(&mut self, owner: &Owner) {
        if !self.was_full && self.timer.observe(owner, Instant::now()) < owner.lease / 2 {
            return;
        }
        let store = Arc::clone(&self.store);
        let is_full =
            move || store.ownership().is_some_and(|store| store.is_owner_waiting_for_space(ShardId(0)));
        let is_full = blocking(is_full).await;
        if std::mem::replace(&mut self.was_full, is_full) || is_full {
            self.timer.reset();
        }
    }

    /// Asks the store for the owner until it answers.
    async fn poll(&mut self) -> Result<Owner, StoreError> {
        let mut is_logged = false;
        loop {
            match read_owner(&self.store).await {
                Err(error @ StoreError::Unavailable { .. }) => {
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::warn!(shard = self.index, "cannot read the shard's owner: {error}");
                    }
                    self.timer.reset();
                    self.vacancy.send_replace(None);
                    sleep(FAILOVER_INTERVAL).await;
                }
                Ok(owner) if self.index == 0 => return self.placement.observe(&owner).map(|()| owner),
                result => return result,
            }
        }
    }
}

/// Makes one attempt to read a shard's newest claim.
pub(super) async fn read_owner(store: &Arc<dyn ShardStore>) -> Result<Owner, StoreError> {
    let store = Arc::clone(store);
    let unsupported = StoreError::Unsupported { operation: "ownership" };
    blocking(move || store.ownership().ok_or(unsupported)?.owner(ShardId(0))).await
}

/// Keeps a heartbeat link to the owner, and records its status.
async fn monitor(
    node: &Node,
    remote: &RemoteShard,
    own_address: Option<&str>,
    is_unreachable: &AtomicBool,
) -> Infallible {
    let shard = remote.index;
    let owner = &remote.owner.node;
    let address = remote.owner.address.as_deref();
    let mut first_failure = Some(Instant::now());
    loop {
        let Err(error) = receive_heartbeats(node, remote, own_address, is_unreachable).await;
        if matches!(node.shards.get(shard), Location::Remote(_, LinkStatus::Up { .. })) {
            first_failure = Some(Instant::now());
        }
        match &error {
            LinkError::Refused(reason) => {
                if node.shards.set_status(shard, LinkStatus::Refused(reason.clone())) {
                    tracing::error!(shard, address, "cannot link to node {owner}: {error}");
                }
                sleep(node.lease() / 2).await;
            }
            LinkError::Failed(reason) => {
                node.shards.set_status(shard, LinkStatus::Down(reason.clone()));
                // Warn only if the failure persists, because links fail briefly during every takeover.
                if first_failure.take_if(|since| since.elapsed() > node.lease() / 2).is_some() {
                    tracing::warn!(shard, address, "cannot link to node {owner}: {error}");
                }
                sleep(FAILOVER_INTERVAL).await;
            }
        }
    }
}

async fn receive_heartbeats(
    node: &Node,
    remote: &RemoteShard,
    own_address: Option<&str>,
    is_unreachable: &AtomicBool,
) -> Result<Infallible, LinkError> {
    let links =
        node.links.as_ref().ok_or_else(|| LinkError::Refused("listeners.cluster is off".to_owned()))?;
    let lease = remote.owner.lease;
    let address = own_address.map(str::to_owned);
    let purpose = Purpose::Heartbeat { standby: node.name.clone(), address, is_stopping: false };
    let open = links.open(remote.index, &remote.owner, &purpose);
    let mut link = timeout(lease.max(CONNECT_TIMEOUT_MIN), open).await??;
    loop {
        let heartbeat = timeout(lease, link.io.read_u8()).await??;
        let has_probe_failed = heartbeat & HEARTBEAT_UNREACHABLE != 0;
        if !is_unreachable.swap(has_probe_failed, Ordering::Relaxed) && has_probe_failed {
            tracing::warn!(
                shard = remote.index,
                address = own_address,
                "node {} cannot reach this node at cluster.advertise; this node takes over only if no other does",
                remote.owner.node
            );
        }
        let holds_lease = heartbeat & HEARTBEAT_HOLDS_LEASE != 0;
        node.shards.set_status(remote.index, LinkStatus::Up { holds_lease });
        let mut echo = links.ended().take_report(remote.index);
        echo.push(heartbeat);
        link.io.write_all(&echo).await?;
        link.io.flush().await?;
    }
}
