//! The links of forwarded clients whose input has ended, while the server withholds that end to find its cause.

use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;

use super::{Connections, Endpoint};

#[derive(Default)]
pub(super) struct EndingLinks(Mutex<HashSet<NonZeroU64>>);

struct Mark(Arc<Connections>, NonZeroU64);

impl Drop for Mark {
    fn drop(&mut self) {
        self.0.ending_links.0.locked().remove(&self.1);
    }
}

impl Connections {
    /// Records that the input of a [link](Endpoint::link) has ended, until the result is dropped.
    #[doc(hidden)]
    #[must_use]
    pub fn mark_link_ending(self: Arc<Self>, link: NonZeroU64) -> impl Send + Sync {
        self.ending_links.0.locked().insert(link);
        Mark(self, link)
    }

    pub(crate) fn is_link_ending(&self, endpoint: &Endpoint) -> bool {
        endpoint.link.is_some_and(|link| self.ending_links.0.locked().contains(&link))
    }
}
