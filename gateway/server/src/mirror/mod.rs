//! Mirrors, with which a node serves the subscribers of a shard that another node owns.
//!
//! A mirror starts with its first client and outlives the shard's owners. It ends when the node stops, or when it has
//! been unable to serve its clients for as long as a new client would wait.
//!
//! Presence, connection lists, limits and closing cover all nodes, except just after a takeover or a broken link.
//! Clients that were already admitted then stay, so a connection limit can be exceeded until they leave.
//!
//! A node acknowledges a message for its own consumers with automatic acks as it passes the message on, so a failure
//! can repeat the message. A WebSocket's other operations go to the owner, and fail with `interrupted` if a takeover
//! leaves them unanswered.

mod channels;
mod clients;
mod login;
mod select;
mod shard;
mod supervisor;

use std::sync::Arc;

use tokio::sync::{Mutex, watch};

pub(crate) use self::channels::{Kind, serve_link};
pub(crate) use self::login::CurrentUsers;
pub(crate) use self::select::{select, select_for_publish};
pub(crate) use self::shard::MirrorShard;

/// The mirror of each shard. Methods panic if an index is not below the configured number of shards.
pub(crate) struct Mirrors(Vec<Slot>);

#[derive(Default)]
struct Slot {
    state: watch::Sender<State>,
    /// Held while the mirror is started.
    starting: Mutex<()>,
}

#[derive(Clone, Default)]
struct State {
    mirror: Option<Arc<MirrorShard>>,
    /// Whether the mirror has its channels to an owner.
    is_linked: bool,
    /// The services of the protocols' channels that this owner lacks.
    declined: Vec<&'static str>,
}

impl Mirrors {
    pub(crate) fn new(shards: u16) -> Self {
        Self((0..shards).map(|_| Slot::default()).collect())
    }

    pub(crate) fn get(&self, index: u16) -> Option<Arc<MirrorShard>> {
        self.slot(index).state.borrow().mirror.clone()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Arc<MirrorShard>> {
        self.0.iter().filter_map(|slot| slot.state.borrow().mirror.clone())
    }

    /// Returns whether the mirror of a shard has its channels to an owner.
    pub(crate) fn is_linked(&self, index: u16) -> bool {
        self.slot(index).state.borrow().is_linked
    }

    fn slot(&self, index: u16) -> &Slot {
        &self.0[usize::from(index)]
    }
}
