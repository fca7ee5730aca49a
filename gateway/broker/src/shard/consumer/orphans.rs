//! Remembers *orphans*: deliveries that were still leased when their queue was deleted.
//!
//! Unlike a requeued delivery, an orphan cannot reach another consumer, so a transaction may still settle it.
//! A new queue of the same name numbers its messages after the orphans, so a position never refers to both.

use std::collections::BTreeSet;

use super::{Consumers, Revoked};
use crate::limits::ORPHANS_PER_CONNECTION_MAX;
use crate::shard::ids::{ConsumerKey, DETACHED};
use crate::types::ids::{ConnectionId, ConsumerId, Seq};
use crate::types::name::Name;
use crate::types::request::Lease;

/// The number of deleted queues that a connection remembers by name.
const NAMES_MAX: usize = 64;

/// The orphans of one connection.
#[derive(Default)]
pub(super) struct Orphans {
    leases: BTreeSet<(ConsumerId, Seq)>,
    /// The name of each deleted queue, and its highest orphaned position.
    last_by_name: Vec<(Name, u64)>,
    /// The highest position of the queues that `last_by_name` has no room for. It applies to every name.
    last_of_others: u64,
}

impl Orphans {
    fn last_of(&self, queue: &Name) -> u64 {
        let named = self.last_by_name.iter().filter(|(name, _)| name == queue);
        named.map(|(_, last)| *last).fold(self.last_of_others, u64::max)
    }

    fn raise_last(&mut self, queue: &Name, seq: u64) {
        if let Some(index) = self.last_by_name.iter().position(|(name, _)| name == queue) {
            self.last_by_name[index].1 = self.last_by_name[index].1.max(seq);
        } else if self.last_by_name.len() < NAMES_MAX {
            self.last_by_name.push((queue.clone(), seq));
        } else {
            self.last_of_others = self.last_of_others.max(seq);
        }
    }
}

impl Consumers {
    /// Records the leases that the deletion of `queue` has revoked.
    pub(crate) fn add_orphans(&mut self, queue: &Name, revoked: &Revoked) {
        let (connection, consumer) = revoked.key;
        let Some(last) = revoked.leases.keys().next_back().filter(|_| connection != DETACHED) else { return };
        let orphans = self.orphans.entry(connection).or_default();
        orphans.raise_last(queue, *last);
        for seq in revoked.leases.keys() {
            orphans.leases.insert((consumer, Seq(*seq)));
            if orphans.leases.len() > ORPHANS_PER_CONNECTION_MAX {
                orphans.leases.pop_first();
            }
        }
    }

    /// Returns the highest position that the selected connections may hold of deleted queues of this name, or zero.
    pub(crate) fn last_orphan(&self, queue: &Name, is_selected: impl Fn(ConnectionId) -> bool) -> u64 {
        let selected = self.orphans.iter().filter(|(connection, _)| is_selected(**connection));
        selected.map(|(_, orphans)| orphans.last_of(queue)).max().unwrap_or(0)
    }

    /// Returns the consumer and positions of `lease` if it has orphans, and all its other deliveries are leased.
    pub(crate) fn resolve_orphans<'a>(
        &self,
        connection: ConnectionId,
        lease: &'a Lease,
    ) -> Option<(ConsumerId, &'a [Seq])> {
        let orphans = self.orphans.get(&connection)?;
        let Lease::Positions(consumer, seqs) = lease else { return None };
        let holder = self.get((connection, *consumer));
        let is_orphan = |seq: &Seq| orphans.leases.contains(&(*consumer, *seq));
        let is_leased = |seq: &Seq| holder.is_some_and(|holder| holder.leases.entries().contains_key(&seq.0));
        (seqs.iter().any(is_orphan) && seqs.iter().all(|seq| is_orphan(seq) || is_leased(seq)))
            .then_some((*consumer, seqs.as_slice()))
    }

    /// Forgets the orphans that a client has settled. If `lease` has other deliveries, only those remain in it.
    pub(crate) fn settle_orphans(&mut self, connection: ConnectionId, lease: &mut Lease) {
        let Some(orphans) = self.orphans.get_mut(&connection) else { return };
        let Lease::Positions(consumer, seqs) = lease else { return };
        let mut others = seqs.clone();
        others.retain(|seq| !orphans.leases.contains(&(*consumer, *seq)));
        for seq in &*seqs {
            orphans.leases.remove(&(*consumer, *seq));
        }
        if !others.is_empty() {
            *seqs = others;
        }
        if orphans.leases.is_empty() {
            self.orphans.remove(&connection);
        }
    }

    /// Forgets the orphans of one consumer, or of the whole connection.
    pub(crate) fn forget_orphans(&mut self, connection: ConnectionId, consumer: Option<ConsumerId>) {
        match consumer {
            Some(consumer) => self.forget_orphans_from((connection, consumer), Seq(0)),
            None => drop(self.orphans.remove(&connection)),
        }
    }

    /// Forgets a consumer's orphans from the position `first` on. This must precede its deliveries from a queue that
    /// begins there, because their positions could match.
    pub(crate) fn forget_orphans_from(&mut self, (connection, id): ConsumerKey, first: Seq) {
        let Some(orphans) = self.orphans.get_mut(&connection) else { return };
        while let Some(orphan) = orphans.leases.range((id, first)..=(id, Seq(u64::MAX))).next().copied() {
            orphans.leases.remove(&orphan);
        }
        if orphans.leases.is_empty() {
            self.orphans.remove(&connection);
        }
    }
}
