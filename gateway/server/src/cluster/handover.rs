//! Moves a shard to a chosen standby. The owner records that successor, and other nodes delay their claims.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_broker::sort::SharedSort as _;
use framegate_storage::Epoch;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::link::{HANDSHAKE_TIMEOUT, LinkError, Purpose, read_json};
use crate::node::{Location, Node, Upstream, connect};

/// How long an owner waits for the successor's heartbeat link, which is missing just after a takeover.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes that have a heartbeat link to a local shard.
#[derive(Default)]
pub(crate) struct Standbys {
    /// The sorted names of the standbys, one entry per link.
    names: watch::Sender<Vec<String>>,
    /// How often each standby has announced that it is stopping.
    departures: watch::Sender<BTreeMap<String, u64>>,
    /// The standby that was chosen to take the shard, once a handover has started.
    successor: watch::Sender<Option<String>>,
}

/// Keeps a standby registered until it is dropped.
pub(super) struct Registration<'a>(&'a Standbys, String);

impl Standbys {
    pub(crate) fn count(&self) -> usize {
        self.names.borrow().len()
    }

    pub(super) fn register(&self, name: String) -> Registration<'_> {
        self.names.send_modify(|names| {
            names.push(name.clone());
            names.shared_sort();
        });
        Registration(self, name)
    }

    pub(super) fn announce_departure(&self, name: String) {
        self.departures.send_modify(|departures| *departures.entry(name).or_default() += 1);
    }

    /// Completes when a standby next announces that it is stopping, or the shard is dropped.
    pub(super) fn departed(&self, name: &str) -> impl Future<Output = ()> + use<> {
        let (mut departures, name) = (self.departures.subscribe(), name.to_owned());
        let before = departures.borrow().get(&name).copied();
        async move { drop(departures.wait_for(|departures| departures.get(&name).copied() != before).await) }
    }

    /// Completes when a standby has had no heartbeat link for `duration`, or the shard is dropped.
    pub(super) fn absent(&self, name: String, duration: Duration) -> impl Future<Output = ()> + use<> {
        let mut names = self.names.subscribe();
        async move {
            while names.wait_for(|names| !names.contains(&name)).await.is_ok() {
                if timeout(duration, names.wait_for(|names| names.contains(&name))).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Starts a handover, unless `name` is not a standby or another one has been chosen.
    pub(super) async fn nominate(&self, node: &Node, name: &str) -> Result<(), String> {
        let mut names = self.names.subscribe();
        if timeout(REGISTRATION_TIMEOUT, names.wait_for(|names| names.iter().any(|n| n == name)))
            .await
            .is_err()
        {
            return Err(format!(
                "node {name:?} is not a connected standby: expected one of {:?}",
                *names.borrow()
            ));
        }
        crate::rolling::check_successor(node, name)?;
        let mut chosen = String::new();
        self.successor
            .send_modify(|successor| chosen.clone_from(successor.get_or_insert_with(|| name.to_owned())));
        if chosen == name { Ok(()) } else { Err(format!("a handover to node {chosen:?} is in progress")) }
    }

    /// Waits for a handover to start. Cancel-safe.
    pub(super) async fn successor(&self) -> Option<String> {
        self.successor.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.names.send_modify(|names| {
            if let Ok(position) = names.binary_search(&self.1) {
                names.remove(position);
            }
        });
    }
}

pub(crate) enum HandoverError {
    /// The successor cannot or did not take the shard.
    Rejected(String),
    /// The shard has no reachable owner.
    Unavailable(String),
}

/// Asks the shard's owner to hand it over. Returns the new epoch once `successor` serves the shard.
pub(crate) async fn hand_over(node: &Node, index: u16, successor: &str) -> Result<Epoch, HandoverError> {
    let (current_owner, current_epoch) = ready_owner(node, index, Epoch(0)).await?;
    if current_owner == successor {
        return Ok(current_epoch);
    }
    let purpose = Purpose::Handover { successor: successor.to_owned() };
    let answer = match connect(node, index, &purpose).await.map_err(HandoverError::Unavailable)? {
        Upstream::Local(shard) => shard.standbys().nominate(node, successor).await,
        Upstream::Remote(mut link, _) => {
            let answer =
                async { Ok::<_, LinkError>(timeout(HANDSHAKE_TIMEOUT, read_json(&mut link.io)).await??) };
            answer
                .await
                .map_err(|error| HandoverError::Unavailable(format!("the owner did not answer: {error}")))?
        }
    };
    answer.map_err(HandoverError::Rejected)?;
    match ready_owner(node, index, Epoch(current_epoch.0 + 1)).await? {
        (owner, epoch) if owner == successor => Ok(epoch),
        (owner, _) => Err(HandoverError::Rejected(format!(
            "node {successor:?} did not claim shard {index} in time; its owner is now {owner:?}"
        ))),
    }
}

/// Waits until the shard is served in epoch `earliest` or a later one, and returns its owner and epoch.
async fn ready_owner(node: &Node, index: u16, earliest: Epoch) -> Result<(String, Epoch), HandoverError> {
    let mut locations = node.shards.watch(index);
    let is_served = |location: &Location| {
        location.epoch() >= earliest
            && (matches!(location, Location::Local(_)) || location.check_ready().is_ok())
    };
    if let Ok(Ok(location)) = timeout(node.owner_timeout(), locations.wait_for(is_served)).await {
        return Ok((location.owner(&node.name).unwrap_or_default().to_owned(), location.epoch()));
    }
    let reason =
        node.shards.get(index).check_ready().err().unwrap_or_else(|| "it was not released".to_owned());
    Err(HandoverError::Unavailable(format!("shard {index} is unavailable: {reason}")))
}
