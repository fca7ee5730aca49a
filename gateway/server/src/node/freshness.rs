//! Tracks how recently this node's directory of users and vhosts was known to be current.
//!
//! A node that cannot follow shard 0 would miss revocations, so it stops serving clients after
//! [`DIRECTORY_AGE_MAX`]. A change that has been stored for that long is therefore in effect on every node,
//! whether or not the node can be reached.

use std::sync::{Arc, Weak};
use std::time::Duration;

use framegate_adaptor_api::connections::Connections;
use framegate_adaptor_api::internal::task;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::{Location, Node};
use crate::config::Backend;
use crate::shutdown::signalled;

/// The age at which a directory is stale. It outlasts a usual NATS election.
pub(crate) const DIRECTORY_AGE_MAX: Duration = Duration::from_secs(10);
/// How often the owner of shard 0 confirms its directory, and how often staleness is checked for the log.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The requests for reading shard 0, and the outcome of the latest read.
#[derive(Default)]
pub(crate) struct IdentityPolls {
    requested: Notify,
    latest: watch::Sender<Option<Confirmation>>,
}

#[derive(Clone, Copy)]
struct Confirmation {
    /// The directory contains every change that was stored before this time.
    as_of: Instant,
    revision: u64,
}

impl IdentityPolls {
    /// Makes a standby of shard 0 read the log at once, and an edge ask the owner.
    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }

    /// Waits for a request. Cancel-safe.
    pub(crate) async fn requested(&self) {
        self.requested.notified().await;
    }

    /// Returns whether the directory is not stale, and contains every change that was stored before `time`.
    pub(super) fn is_fresh_since(&self, time: Instant) -> bool {
        self.as_of().is_some_and(|as_of| as_of >= time && as_of.elapsed() < DIRECTORY_AGE_MAX)
    }

    /// Returns whether the directory contains every change that was stored at least `age` ago.
    pub(crate) fn is_younger_than(&self, age: Duration) -> bool {
        self.as_of().is_some_and(|as_of| as_of.elapsed() < age)
    }

    fn as_of(&self) -> Option<Instant> {
        self.latest.borrow().map(|latest| latest.as_of)
    }
}

impl Node {
    /// Returns whether another node may change the users and vhosts.
    pub(crate) fn is_clustered(&self) -> bool {
        self.config.storage.backend == Backend::JetStream
    }

    /// Records that the directory contains every change that was stored before `as_of`.
    pub(crate) fn confirm_directory(&self, as_of: Instant) {
        let latest = &self.poll_identity.latest;
        let revision = self.users.identity().directory().revision();
        if latest.borrow().is_none_or(|latest| latest.revision != revision) {
            // The confirmation releases held output, so revoked connections must be closed first.
            self.shards.local().for_each(|shard| _ = shard.state().get::<Connections>().revalidate());
            self.mirrors.iter().for_each(|mirror| mirror.revalidate());
        }
        latest.send_modify(|latest| {
            let as_of = latest.map_or(as_of, |latest| latest.as_of.max(as_of));
            *latest = Some(Confirmation { as_of, revision });
        });
    }

    /// Returns a number that is equal on two nodes if they have the same stored and configured users, and so accept
    /// the same logins.
    pub(crate) fn users_version(&self) -> u64 {
        let configured = self.links.as_ref().map_or(0, |links| links.auth_digest());
        configured.wrapping_add(self.users.identity().directory().revision())
    }

    /// Fails with the reason if the directory is stale.
    pub(crate) fn check_directory(&self) -> Result<(), String> {
        let is_fresh = |as_of: Instant| as_of.elapsed() < DIRECTORY_AGE_MAX;
        if !self.is_clustered() || self.poll_identity.as_of().is_some_and(is_fresh) {
            return Ok(());
        }
        Err(format!(
            "the users and vhosts of node {} are stale: it has not caught up with shard 0 for {} s",
            self.name,
            DIRECTORY_AGE_MAX.as_secs()
        ))
    }

    /// Waits while the directory is stale, for as long as a client waits for an owner. The error is a message
    /// for the client.
    pub(crate) async fn wait_for_directory(&self) -> Result<(), String> {
        if self.check_directory().is_ok() {
            return Ok(());
        }
        Box::pin(async {
            let since = tokio::time::Instant::now();
            let mut latest = self.poll_identity.latest.subscribe();
            let mut stopping = self.stopping.clone();
            let fresh = async { while self.check_directory().is_err() && latest.changed().await.is_ok() {} };
            tokio::select! {
                () = fresh => {}
                () = self.wait_expired(0) => {}
                () = signalled(&mut stopping) => {}
            }
            self.stalls.record_wait(since);
        })
        .await;
        self.check_directory()
    }

    /// Waits until the directory contains every change that is stored now. Returns `false` if that takes
    /// longer than `limit`. Concurrent callers share one read.
    pub(crate) async fn update_directory(&self, limit: Duration) -> bool {
        if !self.is_clustered() || self.owns_directory() {
            return true;
        }
        let now = Instant::now();
        let mut latest = self.poll_identity.latest.subscribe();
        self.poll_identity.request();
        let updated = latest.wait_for(|latest| latest.is_some_and(|latest| latest.as_of >= now));
        timeout(limit, updated).await.is_ok()
    }

    /// Returns whether this node serves shard 0 with a valid lease, so that no other can store a change.
    pub(super) fn owns_directory(&self) -> bool {
        matches!(self.shards.get(0), Location::Local(shard) if shard.broker().fence().is_open())
    }
}

/// Confirms the directory while this node owns shard 0, and logs when it is stale. It continues during
/// shutdown, when clients are still served.
pub(super) fn start(node: &Arc<Node>) {
    if node.is_clustered() {
        task::spawn(supervise(Arc::downgrade(node), node.shards.watch(0)));
    }
}

async fn supervise(node: Weak<Node>, mut locations: watch::Receiver<Location>) {
    let mut was_stale = false;
    while let Some(node) = node.upgrade() {
        let now = Instant::now();
        if node.owns_directory() {
            node.confirm_directory(now);
        }
        // Before the first confirmation, the node is still loading.
        let stale = node.poll_identity.as_of().and_then(|_| node.check_directory().err());
        match &stale {
            Some(reason) if !was_stale => tracing::warn!("{reason}; clients wait until it has"),
            None if was_stale => tracing::info!("the users and vhosts are current again"),
            _ => {}
        }
        was_stale = stale.is_some();
        drop(node);
        let _ = timeout(CHECK_INTERVAL, locations.changed()).await;
    }
}
