//! Tracks where each shard runs, as far as this node knows.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use framegate_storage::{Epoch, Owner};
use tokio::sync::watch;

use super::shard::LocalShard;
use crate::rolling::Succession;
use crate::shutdown::signalled;

#[derive(Clone, Default)]
pub(crate) enum Location {
    /// The owner has not been read from the store yet.
    #[default]
    Unknown,
    /// The owner of this epoch has gone, and no other is serving yet.
    Vacant(Epoch),
    Local(Arc<LocalShard>),
    Remote(Arc<RemoteShard>, LinkStatus),
}

/// One epoch of a shard on another node.
pub(crate) struct RemoteShard {
    pub(crate) index: u16,
    pub(crate) owner: Owner,
    /// The listeners of this node that the owner lacks, once it has been asked.
    pub(crate) missing_listeners: OnceLock<Vec<&'static str>>,
    replaced: watch::Sender<bool>,
    input_ended: watch::Sender<bool>,
}

/// The state of the heartbeat link to a shard's owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LinkStatus {
    Connecting,
    Up {
        holds_lease: bool,
    },
    /// The owner cannot be reached at the moment.
    Down(String),
    /// The two nodes cannot be linked until the configuration of one changes.
    Refused(String),
}

impl RemoteShard {
    pub(crate) fn new(index: u16, owner: Owner) -> Self {
        Self {
            index,
            owner,
            missing_listeners: OnceLock::new(),
            replaced: watch::Sender::new(false),
            input_ended: watch::Sender::new(false),
        }
    }

    /// Returns the signal that closes all links of this epoch, which a hung owner would leave open.
    pub(crate) fn replaced(&self) -> watch::Receiver<bool> {
        self.replaced.subscribe()
    }

    /// Closes the links that have been opened to this owner.
    fn close_links(&self) {
        // If the owner has closed a link, more input would reset it and discard the rest of its output.
        self.end_input();
        self.replaced.send_replace(true);
    }

    /// Stops forwarding the input of clients, because this node is stopping or the owner was replaced.
    pub(crate) fn end_input(&self) {
        self.input_ended.send_replace(true);
    }

    /// Waits until every tunnel to this owner has ended. Each holds a receiver of [`ShardTable::input_ended`].
    /// Cancel-safe.
    pub(crate) async fn tunnels_closed(&self) {
        self.input_ended.closed().await;
    }
}

impl Location {
    pub(crate) fn epoch(&self) -> Epoch {
        match self {
            Self::Unknown => Epoch(0),
            Self::Vacant(epoch) => *epoch,
            Self::Local(shard) => shard.broker().epoch(),
            Self::Remote(shard, _) => shard.owner.epoch,
        }
    }

    /// Returns the name of the owner. `local_name` is that of this node.
    pub(crate) fn owner<'a>(&'a self, local_name: &'a str) -> Option<&'a str> {
        match self {
            Self::Unknown | Self::Vacant(_) => None,
            Self::Local(_) => Some(local_name),
            Self::Remote(shard, _) => Some(&shard.owner.node),
        }
    }

    /// Fails with the reason unless the shard has a live owner that this node can reach.
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        let (shard, status) = match self {
            Self::Unknown | Self::Vacant(_) => return Err("it has no owner".to_owned()),
            Self::Local(shard) if shard.is_draining() => return Err("it is being released".to_owned()),
            Self::Local(shard) if shard.holds_lease() => return Ok(()),
            Self::Local(_) => return Err("the store does not confirm this node's lease".to_owned()),
            Self::Remote(shard, status) => (shard, status),
        };
        let owner = &shard.owner.node;
        Err(match status {
            LinkStatus::Up { holds_lease: true } => return Ok(()),
            LinkStatus::Up { .. } => format!("the store does not confirm the lease of node {owner}"),
            LinkStatus::Connecting => format!("connecting to node {owner}"),
            LinkStatus::Down(reason) | LinkStatus::Refused(reason) => {
                format!("cannot link to node {owner}: {reason}")
            }
        })
    }
}

/// The location of every shard. Methods panic if an index is not below the configured number of shards.
pub(crate) struct ShardTable {
    entries: Vec<Entry>,
    is_leaving: AtomicBool,
}

#[derive(Default)]
struct Entry {
    location: watch::Sender<Location>,
    is_cut_off: watch::Sender<bool>,
    takeovers: AtomicU64,
    succession: Succession,
    /// Each forwarded request that may remove messages holds a receiver.
    removals: watch::Sender<bool>,
}

impl ShardTable {
    pub(crate) fn new(shards: u16) -> Self {
        Self { entries: (0..shards).map(|_| Entry::default()).collect(), is_leaving: AtomicBool::new(false) }
    }

    /// Records that the node has been asked to stop. It goes on serving for `shutdown.drain_ms`.
    pub(crate) fn set_leaving(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, index: u16) -> Location {
        self.entry(index).location.borrow().clone()
    }

    pub(crate) fn watch(&self, index: u16) -> watch::Receiver<Location> {
        self.entry(index).location.subscribe()
    }

    /// Returns the shard if it runs on this node and accepts clients.
    pub(crate) fn serving(&self, index: u16) -> Option<Arc<LocalShard>> {
        match self.get(index) {
            Location::Local(shard) if !shard.is_draining() => Some(shard),
            _ => None,
        }
    }

    /// Returns the signal at which a tunnel to the shard's owner stops forwarding input, if the shard is
    /// remote.
    pub(crate) fn input_ended(&self, index: u16) -> Option<watch::Receiver<bool>> {
        match &*self.entry(index).location.borrow() {
            Location::Remote(shard, _) => Some(shard.input_ended.subscribe()),
            _ => None,
        }
    }

    /// Returns a guard for a forwarded request that may remove messages.
    pub(crate) fn track_removal(&self, index: u16) -> watch::Receiver<bool> {
        self.entry(index).removals.subscribe()
    }

    /// Waits until every guard of [`Self::track_removal`] is dropped. Cancel-safe.
    pub(crate) async fn removals_answered(&self, index: u16) {
        self.entry(index).removals.closed().await;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, Location)> {
        (0..).zip(self.entries.iter().map(|entry| entry.location.borrow().clone()))
    }

    /// Iterates over the shards that run on this node.
    pub(crate) fn local(&self) -> impl Iterator<Item = Arc<LocalShard>> {
        self.iter().filter_map(|(_, location)| match location {
            Location::Local(shard) => Some(shard),
            _ => None,
        })
    }

    /// Records a new location, and closes the links to the previous one.
    pub(crate) fn set(&self, index: u16, location: Location) {
        let entry = self.entry(index);
        if matches!(location, Location::Local(_)) {
            entry.takeovers.fetch_add(1, Ordering::Relaxed);
        }
        if let Location::Remote(previous, _) = entry.location.send_replace(location) {
            previous.close_links();
        }
    }

    /// Closes the current links to the owner of a remote shard. Later links are not affected.
    pub(crate) fn close_links(&self, index: u16) {
        self.entry(index).location.send_modify(|location| {
            if let Location::Remote(shard, _) = location {
                shard.close_links();
                *shard = Arc::new(RemoteShard::new(index, shard.owner.clone()));
            }
        });
    }

    /// Records whether this node is cut off from the shard; see `cluster::isolation`.
    pub(crate) fn set_cut_off(&self, index: u16, is_cut_off: bool) {
        self.entry(index).is_cut_off.send_replace(is_cut_off);
    }

    pub(crate) fn is_cut_off(&self, index: u16) -> bool {
        *self.entry(index).is_cut_off.borrow()
    }

    /// Waits until this node is cut off from the shard. Cancel-safe.
    pub(super) async fn wait_for_cut_off(&self, index: u16) {
        signalled(&mut self.entry(index).is_cut_off.subscribe()).await;
    }

    /// Updates the link status of a remote shard, and returns whether it changed.
    pub(crate) fn set_status(&self, index: u16, new: LinkStatus) -> bool {
        self.entry(index).location.send_if_modified(|location| match location {
            Location::Remote(_, status) if *status != new => {
                *status = new;
                true
            }
            _ => false,
        })
    }

    /// Returns how often this node has become the shard's owner.
    pub(crate) fn takeovers(&self, index: u16) -> u64 {
        self.entry(index).takeovers.load(Ordering::Relaxed)
    }

    pub(crate) fn succession(&self, index: u16) -> &Succession {
        &self.entry(index).succession
    }

    fn entry(&self, index: u16) -> &Entry {
        &self.entries[usize::from(index)]
    }
}
