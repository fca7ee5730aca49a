//! Moves a shard to a chosen standby. The owner records that successor, and other nodes delay their claims.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use framegate_storage::Epoch;
use tokio::sync::watch;
use tokio::time::timeout;

use super::forwarded::ClientLinks;
use super::reachability::{self, Target};
use crate::link::{HANDSHAKE_TIMEOUT, LinkError, Purpose, read_json};
use crate::node::{LocalShard, Location, Node, Upstream, connect};

/// How long an owner waits for the successor's heartbeat link, which is missing just after a takeover.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes that have a heartbeat link to a local shard.
#[derive(Default)]
pub(crate) struct Standbys {
    /// One entry per link, oldest first.
    linked: watch::Sender<Vec<Linked>>,
    /// How often each standby has announced that it is stopping.
    departures: watch::Sender<BTreeMap<String, u64>>,
    /// The standby that was chosen to take the shard, once a handover has started.
    successor: watch::Sender<Option<String>>,
    /// Whether an operator handed the shard to this node, so that spreading leaves it here.
    is_pinned: AtomicBool,
    pub(super) client_links: ClientLinks,
}

#[derive(Clone, PartialEq, Eq)]
struct Linked {
    name: String,
    address: Option<String>,
    is_edge: bool,
}

fn contains(linked: &[Linked], name: &str) -> bool {
    linked.iter().any(|node| node.name == name)
}

/// Keeps a standby registered until it is dropped.
pub(super) struct Registration<'a>(&'a Standbys, Linked);

impl Standbys {
    /// Returns the number of nodes that could take the shard, which excludes edges.
    pub(crate) fn count(&self) -> usize {
        self.addresses().len()
    }

    /// Returns the standbys that can be probed.
    pub(super) fn targets(&self) -> Vec<Target> {
        let addresses = self.addresses().into_iter();
        addresses.filter_map(|(name, address)| Some(Target { name, address: address? })).collect()
    }

    /// Returns the address of each standby from its newest link, because an older one may outlast a restart.
    fn addresses(&self) -> BTreeMap<String, Option<String>> {
        let mut addresses = BTreeMap::new();
        for node in self.linked.borrow().iter().filter(|node| !node.is_edge) {
            addresses.insert(node.name.clone(), node.address.clone());
        }
        addresses
    }

    pub(super) fn has_links(&self) -> bool {
        !self.linked.borrow().is_empty()
    }

    pub(super) fn register(&self, name: String, address: Option<String>, is_edge: bool) -> Registration<'_> {
        let node = Linked { name, address, is_edge };
        self.linked.send_modify(|linked| linked.push(node.clone()));
        Registration(self, node)
    }

    pub(super) fn announce_departure(&self, name: String) {
        self.departures.send_modify(|departures| *departures.entry(name).or_default() += 1);
    }

    /// Completes when a standby next announces that it is stopping, or the shard is dropped.
    pub(super) fn departed(&self, name: &str) -> impl Future<Output = ()> + use<> {
        let mut departures = self.departures.subscribe();
        let name = name.to_owned();
        let before = departures.borrow().get(&name).copied();
        async move { drop(departures.wait_for(|departures| departures.get(&name).copied() != before).await) }
    }

    /// Completes when a standby has had no heartbeat link for `duration`, or the shard is dropped.
    pub(crate) fn absent(&self, name: String, duration: Duration) -> impl Future<Output = ()> + use<> {
        let mut linked = self.linked.subscribe();
        async move {
            while linked.wait_for(|linked| !contains(linked, &name)).await.is_ok() {
                let returned = timeout(duration, linked.wait_for(|linked| contains(linked, &name)));
                if !matches!(returned.await, Ok(Ok(_))) {
                    return;
                }
            }
        }
    }

    /// Starts a handover, unless `name` is not a standby or another one has been chosen. Call
    /// [`reachability::check_successor`] first.
    pub(super) fn choose(&self, node: &Node, name: &str) -> Result<(), String> {
        let standbys: Vec<String> = self.addresses().into_keys().collect();
        if !standbys.iter().any(|standby| standby == name) {
            let problem = if contains(&self.linked.borrow(), name) {
                "is an edge gateway, which cannot own a shard"
            } else {
                "is not a connected standby"
            };
            return Err(format!("node {name:?} {problem}: expected one of {standbys:?}"));
        }
        crate::rolling::check_successor(node, name)?;
        let mut chosen = String::new();
        self.successor
            .send_modify(|successor| chosen.clone_from(successor.get_or_insert_with(|| name.to_owned())));
        if chosen == name { Ok(()) } else { Err(format!("a handover to node {chosen:?} is in progress")) }
    }

    pub(super) fn has_successor(&self) -> bool {
        self.successor.borrow().is_some()
    }

    pub(super) fn pin(&self) {
        self.is_pinned.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Relaxed)
    }

    /// Waits for a handover to start. Cancel-safe.
    pub(super) async fn successor(&self) -> Option<String> {
        self.successor.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.linked.send_modify(|linked| {
            if let Some(position) = linked.iter().position(|node| *node == self.1) {
                linked.remove(position);
            }
        });
    }
}

/// Starts the handover that an operator has asked for, once the standby has linked and answered a probe. Naming
/// this node pins the shard.
pub(super) async fn nominate(node: &Node, shard: &LocalShard, name: &str) -> Result<(), String> {
    let standbys = shard.standbys();
    if name == node.name && !standbys.has_successor() {
        standbys.pin();
        return Ok(());
    }
    let mut linked = standbys.linked.subscribe();
    drop(timeout(REGISTRATION_TIMEOUT, linked.wait_for(|linked| contains(linked, name))).await);
    reachability::check_successor(node, shard, name).await?;
    standbys.choose(node, name)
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
    let purpose = Purpose::Handover { successor: successor.to_owned() };
    let answer = match connect(node, index, &purpose).await.map_err(HandoverError::Unavailable)? {
        Upstream::Local(shard) => nominate(node, &shard, successor).await,
        Upstream::Remote(mut link, _) => {
            let answer =
                async { Ok::<_, LinkError>(timeout(HANDSHAKE_TIMEOUT, read_json(&mut link.io)).await??) };
            answer
                .await
                .map_err(|error| HandoverError::Unavailable(format!("the owner did not answer: {error}")))?
        }
    };
    answer.map_err(HandoverError::Rejected)?;
    if current_owner == successor {
        return Ok(current_epoch);
    }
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_standby_is_absent_once_the_shard_is_dropped() {
        let absent = Standbys::default().absent("standby".to_owned(), Duration::from_secs(60));
        assert_eq!(absent.now_or_never(), Some(()));
    }
}
