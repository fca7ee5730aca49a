//! Spreads the shards over the nodes.
//!
//! A standby asks for a shard, because only it knows that it is ready, is not leaving and would claim the
//! shard. The owner decides, and grants one request at a time. Each side counts its own shards, and a move
//! needs a difference of two, so every move makes the cluster more even and none is reversed.
//!
//! Shard 0 is never moved, because every node's directory depends on it.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::internal::task;
use framegate_broker::lock::LockExt as _;
use framegate_storage::{Epoch, Owner};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::reachability::check_successor;
use crate::link::{HANDSHAKE_TIMEOUT, LinkError, Purpose, read_json};
use crate::node::{LocalShard, Location, Node, RemoteShard};
use crate::rolling::check_takeover;
use crate::shutdown::until_signalled;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the owners must be unchanged before a request, unless `cluster.spread_after_ms` is shorter.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Added for each shard that the node owns, so that the least loaded node asks first.
const SETTLE_TIME_PER_OWNED_SHARD: Duration = Duration::from_millis(200);
/// Every handover makes all nodes unready for a moment. That is no outage, however short the lease is.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

/// The state that a node's shards share.
#[derive(Default)]
pub(crate) struct Spreading {
    /// The shard that this node has last asked for, and its epoch at that time.
    requested: Mutex<Option<(u16, Epoch)>>,
    /// Held while this node decides on a request.
    decision: Mutex<()>,
}

impl Spreading {
    /// Returns whether an operator chose `name` to replace `previous` as the owner of a shard.
    pub(super) fn is_operators_choice(&self, name: &str, index: u16, previous: &Owner) -> bool {
        previous.successor.as_deref() == Some(name)
            && *self.requested.locked() != Some((index, previous.epoch))
    }
}

/// An owner's answer to a request for a shard.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Answer {
    Granted,
    /// The standby's view is out of date, or about to be.
    Later,
    Declined(String),
}

/// Decides whether `shard` goes to `successor`, which has `owned` shards, and starts the handover if so.
pub(super) async fn answer(node: &Node, shard: &LocalShard, successor: &str, owned: usize) -> Answer {
    if let Err(reason) = check_successor(node, shard, successor).await {
        return Answer::Declined(reason);
    }
    let _decision = node.spreading.decision.locked();
    if node.shards.local().any(|shard| shard.standbys().has_successor() || shard.is_draining())
        || node.shards.local().count() < owned.saturating_add(2)
    {
        return Answer::Later;
    }
    // The shard would get the standby's settings, and the operator has yet to decide which ones remain.
    let differences = node.links.as_ref().map(|links| links.peers().differences_of(successor));
    let reason = if node.config.cluster.spread_after_ms == 0 {
        "its owner has cluster.spread_after_ms = 0".to_owned()
    } else if shard.standbys().is_pinned() {
        "an operator handed it over".to_owned()
    } else if let Some(keys) = differences.filter(|keys| !keys.is_empty()) {
        format!("the nodes differ in {}", keys.join(", "))
    } else {
        return shard.standbys().choose(node, successor).map_or_else(Answer::Declined, |()| Answer::Granted);
    };
    Answer::Declined(reason)
}

/// Asks for shards until the node stops.
pub(super) fn start(node: &Arc<Node>) {
    if node.links.is_none() || node.config.shards == 1 || node.config.cluster.spread_after_ms == 0 {
        return;
    }
    let node = Arc::clone(node);
    task::spawn(async move { until_signalled(&mut node.stopping.clone(), Box::pin(run(&node))).await });
}

async fn run(node: &Node) {
    let delay = Duration::from_millis(node.config.cluster.spread_after_ms);
    let mut schedule = Schedule::new(delay, node.lease().max(OUTAGE_MIN));
    let mut logged = Vec::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(view) = View::of(node) else { continue };
        if !schedule.is_due(&view.epochs, view.owned, Instant::now()) {
            continue;
        }
        let Some(refusals) = take_shard(node, &view).await else { continue };
        schedule.postpone(Instant::now());
        for (shard, reason) in refusals.iter().filter(|refusal| !logged.contains(*refusal)) {
            tracing::info!(shard, "the shard does not move to this node: {reason}");
        }
        logged = refusals;
    }
}

/// The owners of all shards.
struct View {
    epochs: Vec<Epoch>,
    /// The number of this node's shards.
    owned: usize,
    remote: Vec<Arc<RemoteShard>>,
}

impl View {
    /// Returns `None` unless the node is ready.
    fn of(node: &Node) -> Option<Self> {
        if node.shards.is_leaving() || !*node.imported.borrow() || node.check_directory().is_err() {
            return None;
        }
        let mut view = Self { epochs: Vec::new(), owned: 0, remote: Vec::new() };
        for (_, location) in node.shards.iter() {
            location.check_ready().ok()?;
            view.epochs.push(location.epoch());
            match location {
                Location::Remote(shard, _) => view.remote.push(shard),
                _ => view.owned += 1,
            }
        }
        Some(view)
    }

    /// Returns the shards that this node may ask for, starting with those of the most loaded owner.
    fn candidates(&self) -> Vec<&RemoteShard> {
        let load = |owner: &Owner| self.remote.iter().filter(|other| other.owner.node == owner.node).count();
        let mut shards: Vec<&RemoteShard> = self.remote.iter().map(Arc::as_ref).collect();
        shards.retain(|shard| shard.index != 0 && load(&shard.owner) >= self.owned + 2);
        shards.sort_by_key(|shard| Reverse((load(&shard.owner), shard.index)));
        shards
    }
}

/// Asks for one shard after the other, until an owner grants one. Returns the reasons of those that stay, or
/// `None` if the node should ask again soon.
async fn take_shard(node: &Node, view: &View) -> Option<Vec<(u16, String)>> {
    let mut refusals = Vec::new();
    for shard in view.candidates() {
        let answer = match check_takeover(&node.config, shard.index, &shard.owner) {
            Err(reason) => Answer::Declined(reason),
            Ok(()) if node.shards.is_leaving() => Answer::Later,
            Ok(()) => match request(node, shard, view.owned).await {
                Ok(answer) => answer,
                // The owner may have granted the request, so this node must not ask for a second shard.
                Err(error) => return Some(vec![(shard.index, format!("its owner did not answer: {error}"))]),
            },
        };
        match answer {
            Answer::Granted => {
                tracing::info!(
                    shard = shard.index,
                    owner = shard.owner.node,
                    "taking the shard to spread the load"
                );
                // The owner first waits for its jobs. Until it has released the shard, the counts are wrong.
                let mut locations = node.shards.watch(shard.index);
                drop(locations.wait_for(|location| location.epoch() > shard.owner.epoch).await);
                return None;
            }
            Answer::Later => return None,
            Answer::Declined(reason) => refusals.push((shard.index, reason)),
        }
    }
    Some(refusals)
}

async fn request(node: &Node, shard: &RemoteShard, owned: usize) -> Result<Answer, LinkError> {
    let Some(links) = &node.links else { return Ok(Answer::Later) };
    // Recorded first, because the claim may overtake the answer.
    *node.spreading.requested.locked() = Some((shard.index, shard.owner.epoch));
    let purpose = Purpose::Spread { successor: node.name.clone(), owned };
    let mut link = links.open(shard.index, &shard.owner, &purpose).await?;
    let answer = timeout(HANDSHAKE_TIMEOUT, read_json(&mut link.io)).await??;
    if !matches!(answer, Answer::Granted) {
        *node.spreading.requested.locked() = None;
    }
    Ok(answer)
}

/// Decides when a node asks for a shard, from the times at which it was ready.
struct Schedule {
    /// How long the node must have been stable.
    delay: Duration,
    /// A node that was unready or frozen for longer is no longer stable.
    outage: Duration,
    latest: Option<Observation>,
}

struct Observation {
    time: Instant,
    epochs: Vec<Epoch>,
    owned: usize,
    /// When the node last started, came back from an outage, or lost a shard.
    stable_since: Instant,
    /// When a shard last changed its owner.
    settled_since: Instant,
    not_before: Instant,
}

impl Schedule {
    fn new(delay: Duration, outage: Duration) -> Self {
        Self { delay, outage, latest: None }
    }

    /// Records that the node is ready, and returns whether it may ask for a shard.
    fn is_due(&mut self, epochs: &[Epoch], owned: usize, now: Instant) -> bool {
        let previous =
            self.latest.take().filter(|last| now - last.time <= self.outage && owned >= last.owned);
        let stable_since = previous.as_ref().map_or(now, |last| last.stable_since);
        let unchanged = previous.filter(|last| last.epochs == epochs);
        let (settled_since, not_before) =
            unchanged.map_or((now, now), |last| (last.settled_since, last.not_before));
        let epochs = epochs.to_vec();
        self.latest = Some(Observation { time: now, epochs, owned, stable_since, settled_since, not_before });
        let settle_time = self.delay.min(SETTLE_TIME) + SETTLE_TIME_PER_OWNED_SHARD * owned as u32;
        now >= not_before && now - stable_since >= self.delay && now - settled_since >= settle_time
    }

    /// Delays the next request after a refusal, unless an owner changes.
    fn postpone(&mut self, now: Instant) {
        if let Some(latest) = &mut self.latest {
            latest.not_before = now + self.delay.max(SETTLE_TIME);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_asks_once_it_is_stable_and_again_after_an_outage_a_loss_or_a_refusal() {
        let mut schedule = Schedule::new(Duration::from_secs(30), Duration::from_secs(2));
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        // Reports a ready node every second from `from` on, and returns the first second at which it is due.
        let first_due = |schedule: &mut Schedule, from: u64, epoch, owned| {
            (from..from + 100).find(|second| schedule.is_due(&[Epoch(epoch)], owned, at(*second)))
        };
        assert_eq!(first_due(&mut schedule, 0, 1, 0), Some(30));
        // It has taken a shard, which made it unready for a moment.
        assert_eq!(first_due(&mut schedule, 32, 2, 1), Some(34));
        schedule.postpone(at(34));
        assert_eq!(first_due(&mut schedule, 35, 2, 1), Some(64));
        schedule.postpone(at(64));
        assert_eq!(first_due(&mut schedule, 65, 3, 1), Some(67));
        // An outage, and then the loss of its shard.
        assert_eq!(first_due(&mut schedule, 70, 3, 1), Some(100));
        assert_eq!(first_due(&mut schedule, 101, 4, 0), Some(131));
    }
}
