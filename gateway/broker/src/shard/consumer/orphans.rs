//! Remembers *orphans*: deliveries that were still leased when their queue was deleted.
//!
//! Unlike a requeued delivery, an orphan cannot reach another consumer, so a transaction may still settle it.

use super::{Consumers, Revoked};
use crate::limits::ORPHANS_PER_CONNECTION_MAX;
use crate::shard::ids::DETACHED;
use crate::types::ids::{ConnectionId, ConsumerId, Seq};
use crate::types::request::Lease;

impl Consumers {
    /// Records the leases that the deletion of a queue has revoked.
    pub(crate) fn add_orphans(&mut self, revoked: &Revoked) {
        let (connection, consumer) = revoked.key;
        if connection == DETACHED || revoked.leases.is_empty() {
            return;
        }
        let orphans = self.orphans.entry(connection).or_default();
        for seq in revoked.leases.keys() {
            orphans.insert((consumer, Seq(*seq)));
            if orphans.len() > ORPHANS_PER_CONNECTION_MAX {
                orphans.pop_first();
            }
        }
    }

    /// Returns the consumer and positions of `lease` if all of its deliveries are orphans.
    pub(crate) fn resolve_orphans<'a>(
        &self,
        connection: ConnectionId,
        lease: &'a Lease,
    ) -> Option<(ConsumerId, &'a [Seq])> {
        let orphans = self.orphans.get(&connection)?;
        let Lease::Positions(consumer, seqs) = lease else { return None };
        let is_orphan = |seq: &Seq| orphans.contains(&(*consumer, *seq));
        (!seqs.is_empty() && seqs.iter().all(is_orphan)).then_some((*consumer, seqs.as_slice()))
    }

    /// Forgets the orphans that a client has settled.
    pub(crate) fn settle_orphans(&mut self, connection: ConnectionId, lease: &Lease) {
        if let Some(orphans) = self.orphans.get_mut(&connection)
            && let Lease::Positions(consumer, seqs) = lease
        {
            for seq in seqs {
                orphans.remove(&(*consumer, *seq));
            }
        }
    }

    /// Forgets the orphans of one consumer, or of the whole connection. This must precede the reuse of a consumer
    /// id, because the positions of its new queue could match them.
    pub(crate) fn forget_orphans(&mut self, connection: ConnectionId, consumer: Option<ConsumerId>) {
        let Some(orphans) = self.orphans.get_mut(&connection) else { return };
        if let Some(id) = consumer {
            while let Some(orphan) = orphans.range((id, Seq(0))..=(id, Seq(u64::MAX))).next().copied() {
                orphans.remove(&orphan);
            }
        }
        if consumer.is_none() || orphans.is_empty() {
            self.orphans.remove(&connection);
        }
    }
}
