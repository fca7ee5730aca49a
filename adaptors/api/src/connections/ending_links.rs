//! The links of forwarded clients whose input has ended, although their readers cannot see that yet.
//!
//! The end may still be on its way from the client's node, or the server may withhold it to find its cause.

use std::collections::HashSet;
use std::num::NonZeroU64;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, OnceLock};

use framegate_broker::lock::LockExt as _;
use futures_util::future::BoxFuture;

use super::{Connections, Endpoint};

type NodeQuery = Box<dyn Fn(NonZeroU64) -> BoxFuture<'static, ()> + Send + Sync>;

#[derive(Default)]
pub(super) struct EndingLinks {
    links: Mutex<HashSet<NonZeroU64>>,
    /// The query only creates a future, so a panic in it cannot expose a broken state.
    query: AssertUnwindSafe<OnceLock<NodeQuery>>,
}

struct Mark(Arc<Connections>, NonZeroU64);

impl Drop for Mark {
    fn drop(&mut self) {
        self.0.ending_links.links.locked().remove(&self.1);
    }
}

#[doc(hidden)]
impl Connections {
    /// Records that the input of a [link](Endpoint::link) has ended, until the result is dropped.
    #[must_use]
    pub fn mark_link_ending(self: Arc<Self>, link: NonZeroU64) -> impl Send + Sync {
        self.ending_links.links.locked().insert(link);
        Mark(self, link)
    }

    /// Sets how to wait until the node of a link has reported whether its client has left. Only the first call
    /// has an effect.
    pub fn set_node_query(
        &self,
        query: impl Fn(NonZeroU64) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) {
        self.ending_links.query.get_or_init(|| Box::new(query));
    }

    /// For a forwarded client after a stall, returns the wait until [`Self::is_link_ending`] is up to date.
    pub(crate) fn ask_node(&self, endpoint: &Endpoint) -> Option<BoxFuture<'static, ()>> {
        let link = endpoint.link.filter(|link| self.has_stalled(Some(*link)))?;
        Some(self.ending_links.query.get()?(link))
    }

    pub(crate) fn is_link_ending(&self, endpoint: &Endpoint) -> bool {
        endpoint.link.is_some_and(|link| self.ending_links.links.locked().contains(&link))
    }
}
