//! Remembers the leases that the owner of a shard has put into responses for another node.
//!
//! These leases outlive their request, and a write to the link does not show that the client has them. If the node
//! or the link fails, the server passes them to [`Broker::excuse_leases`](framegate_broker::Broker::excuse_leases).

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex};

use framegate_broker::SentLease;
use framegate_broker::lock::LockExt as _;
use tokio::sync::Notify;

/// Four full responses. Only HTTP/2 has several on one link, and its oldest leases are then forgotten.
const LEASES_MAX: usize = 4096;

tokio::task_local! {
    static CURRENT: Option<LinkLeases>;
}

/// The latest leases of one link. Clones share them.
#[derive(Clone, Default)]
pub struct LinkLeases(Arc<Shared>);

#[derive(Default)]
struct Shared {
    leases: Mutex<VecDeque<SentLease>>,
    added: Notify,
}

impl LinkLeases {
    /// Runs a forwarded request, whose route finds `leases` with [`Self::current`].
    pub fn scope<F: Future>(leases: Option<Self>, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(leases, request)
    }

    /// Returns the leases of the link that has forwarded the current request. Call it in the request handler.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok().flatten()
    }

    /// Records the leases of a response.
    pub fn add(&self, added: impl Iterator<Item = SentLease>) {
        let mut leases = self.0.leases.locked();
        for lease in added {
            if leases.len() == LEASES_MAX {
                leases.pop_front();
            }
            leases.push_back(lease);
        }
        self.0.added.notify_one();
    }

    /// Completes if leases have been added since it last completed.
    pub async fn added(&self) {
        self.0.added.notified().await;
    }

    /// Returns whether no lease is recorded.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.leases.locked().is_empty()
    }

    /// Forgets all leases.
    pub fn clear(&self) {
        *self.0.leases.locked() = VecDeque::new();
    }

    /// Removes and returns all leases.
    #[must_use]
    pub fn take(&self) -> Vec<SentLease> {
        mem::take(&mut *self.0.leases.locked()).into()
    }
}

#[cfg(test)]
mod tests {
    use framegate_broker::Token;

    use super::*;

    #[test]
    fn a_full_link_forgets_its_oldest_lease() {
        let link = LinkLeases::default();
        link.add((0..=LEASES_MAX as u128).map(|token| SentLease::Message(Token(token))));
        let leases = link.take();
        assert_eq!(leases.len(), LEASES_MAX);
        assert!(matches!(leases[0], SentLease::Message(Token(1))) && link.is_empty());
    }
}
