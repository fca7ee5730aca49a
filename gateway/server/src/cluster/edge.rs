//! The role of an edge node: it finds the owners like a standby, but follows no log and claims no shard.
//!
//! A standby reads the users and vhosts from the log of shard 0. An edge asks that shard's owner for them.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_management::identity::{Identity, IdentityError};
use framegate_management::{Error, Management, ShardCall, ShardService};
use framegate_storage::ShardStore;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::observer::Observer;
use super::ownership::{initial_owner, leave};
use super::placement::PlacementGuard;
use super::{FAILOVER_INTERVAL, POLLS_PER_LEASE, isolation, self_check};
use crate::exit::{Exit, FatalError};
use crate::link::{LinkError, Purpose, call};
use crate::node::{DIRECTORY_AGE_MAX, LinkStatus, Location, Node, RemoteShard};
use crate::shutdown::{ShardTasks, blocking, until_signalled};
use crate::storage;

/// The pause between two attempts to open a shard's stream.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(500);

inventory::submit! { ShardService::of::<ReadDirectory>() }

/// Spawns the tasks that track the owners and the directory until the node stops.
pub(super) fn start(node: &Arc<Node>, tasks: &mut ShardTasks) {
    for index in 0..node.config.shards {
        let node = Arc::clone(node);
        tasks.spawn(async move {
            let outcome = until_signalled(&mut node.stopping.clone(), Box::pin(run(&node, index))).await;
            let result = outcome.transpose().map(drop);
            leave(&node, index, result.is_ok()).await;
            result
        });
    }
}

async fn run(node: &Arc<Node>, index: u16) -> Result<Infallible, FatalError> {
    let (store, placement) = open(node, index).await?;
    // The observer reports vacancies, which only a standby acts on.
    let vacancy = watch::Sender::new(None);
    tokio::select! {
        result = Observer::new(node, index, Arc::clone(&store), &placement, None, &vacancy).run() => Ok(result?),
        never = isolation::watch(node, index, &store) => match never {},
        never = self_check::run(node, index, &store) => match never {},
        result = follow_directory(node), if index == 0 => result,
    }
}

/// Waits until another node has created the shard's stream. An edge must not, because it cannot tell a
/// first start from a lost shard.
async fn open(node: &Arc<Node>, index: u16) -> Result<(Arc<dyn ShardStore>, PlacementGuard), FatalError> {
    let mut logged = String::new();
    loop {
        let attempt = async {
            let opener = Arc::clone(node);
            let open = move || storage::Location::new(&opener.config, index)?.open_read_only(false);
            let Some(store) = blocking(open).await? else { return Ok(None) };
            let initial = initial_owner(node, &store).await?;
            Ok::<_, FatalError>(Some((store, PlacementGuard::new(node.config.placement_digest(), &initial))))
        };
        let reason = match attempt.await {
            Ok(Some(opened)) => return Ok(opened),
            Ok(None) => "waiting for a gateway that is not an edge to create the shard".to_owned(),
            Err(FatalError { exit: Exit::Unavailable, message }) => format!("waiting for NATS: {message}"),
            Err(error) => return Err(error),
        };
        if reason != logged {
            tracing::warn!(shard = index, "{reason}");
            logged = reason;
        }
        sleep(OPEN_RETRY_DELAY).await;
    }
}

/// Identifies one state of the stored users, tokens and vhosts.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Version {
    /// The generation of shard 0, in which the revision counts.
    generation: u64,
    revision: u64,
    /// Always true. An owner of release 0.1.4 compares it, and would otherwise send the state at every poll.
    has_revocations: bool,
}

/// Reads the directory of the owner of shard 0. The call passes the fence, so no other node has a newer one.
#[derive(Serialize, Deserialize)]
struct ReadDirectory {
    known: Option<Version>,
    /// Always true. The owner does not read it.
    reads_revocations: bool,
}

/// The answer to [`ReadDirectory`], unless the edge already has this version.
#[derive(Serialize, Deserialize)]
struct Update {
    version: Version,
    entries: Vec<(String, String)>,
}

impl ShardCall for ReadDirectory {
    const NAME: &'static str = "identity.read";
    type Output = Option<Update>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let identity =
            Identity::of(shard.state()).ok_or_else(|| Error::unavailable("the shard is starting"))?;
        let directory = identity.directory();
        let version = Version {
            generation: shard.broker().generation().0,
            revision: directory.revision(),
            has_revocations: true,
        };
        if self.known == Some(version) {
            return Ok(None);
        }
        let read = move || {
            let mut entries = directory.stored_entries()?;
            entries.extend(directory.stored_revocations()?);
            Ok::<_, IdentityError>(entries)
        };
        let entries = task::run_blocking(read).await;
        let entries = entries.map_err(|_| Error::unavailable("the server is shutting down"))?;
        Ok(Some(Update { version, entries: entries.map_err(|error| Error::internal(error.to_string()))? }))
    }
}

/// Why an edge stopped reading the directory from one owner.
enum Interruption {
    Link(LinkError),
    Fatal(FatalError),
}

impl<E: Into<LinkError>> From<E> for Interruption {
    fn from(error: E) -> Self {
        Self::Link(error.into())
    }
}

/// Keeps the directory current while the owner of shard 0 is reachable.
async fn follow_directory(node: &Node) -> Result<Infallible, FatalError> {
    let mut locations = node.shards.watch(0);
    let mut known = None;
    let mut logged = None;
    loop {
        let location = locations.borrow_and_update().clone();
        let read = async {
            let Location::Remote(owner, LinkStatus::Up { .. }) = &location else { return pending().await };
            let Err(interruption) = read_directory(node, owner, &mut known).await;
            interruption
        };
        match tokio::select! { interruption = read => Some(interruption), _ = locations.changed() => None } {
            Some(Interruption::Fatal(error)) => return Err(error),
            Some(Interruption::Link(error)) => {
                // The link also fails during every takeover, which needs no warning.
                if node.check_directory().is_err() && logged.as_ref() != Some(&error) {
                    tracing::warn!("cannot read the users and vhosts from the owner of shard 0: {error}");
                    logged = Some(error);
                }
                sleep(FAILOVER_INTERVAL).await;
            }
            None => {}
        }
    }
}

/// Polls one owner. All polls share a link, because each login asks for one.
async fn read_directory(
    node: &Node,
    owner: &RemoteShard,
    known: &mut Option<Version>,
) -> Result<Infallible, Interruption> {
    let failed = |error: &dyn std::error::Error| LinkError::Failed(error.to_string());
    let Some(links) = &node.links else { return pending().await };
    let purpose = Purpose::Calls { service: ReadDirectory::NAME.to_owned() };
    let mut link = links.open(0, &owner.owner, &purpose).await?;
    let interval = node.lease().min(DIRECTORY_AGE_MAX) / POLLS_PER_LEASE;
    loop {
        let started = Instant::now();
        let request = serde_json::to_vec(&ReadDirectory { known: *known, reads_revocations: true })
            .map_err(|error| failed(&error))?;
        let reply = timeout(DIRECTORY_AGE_MAX, call::send(&mut link.io, &request)).await??;
        let reply = reply.map_err(|error| failed(&error))?;
        // serde's own message may quote a secret.
        let update: Option<Update> =
            serde_json::from_slice(&reply).map_err(|_| LinkError::Failed("invalid reply".to_owned()))?;
        if let Some(update) = update {
            *known = Some(apply(node, update, *known).await.map_err(Interruption::Fatal)?);
        }
        node.confirm_directory(started);
        let _ = timeout(interval, node.poll_identity.requested()).await;
    }
}

/// Replaces the directory. An error stops the node, because outdated users would undo revocations.
async fn apply(node: &Node, update: Update, known: Option<Version>) -> Result<Version, FatalError> {
    let Update { version, entries } = update;
    if known.is_some_and(|known| known.generation != version.generation || known.revision > version.revision)
    {
        return Err(FatalError::storage("shard 0 was restored or created again; restart this edge gateway"));
    }
    let identity = Arc::clone(node.users.identity());
    blocking(move || identity.follow_entries(entries)).await.map_err(FatalError::usage)?;
    Ok(version)
}
