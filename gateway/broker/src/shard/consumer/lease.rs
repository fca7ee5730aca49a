//! Leases: the messages that a consumer has received and not yet settled.
//!
//! Leases are not logged, so after a restart their messages are ready again. Job locks are logged, because a worker
//! can outlive the server (see `handlers::job::locks`).

use std::collections::BTreeMap;
use std::mem;

use crate::limits::WORK_BATCH_MAX;
use crate::shard::context::Context;
use crate::shard::ids::ConsumerKey;
use crate::shard::timers::{Deadline, Timer};
use crate::types::ids::{Seq, Token};

/// Fewer leases are removed one by one, which allocates nothing.
const SPLIT_LEASES_MIN: usize = 16;

/// The lease of one message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LeaseEntry {
    /// The monotonic time of the delivery, or of the restart that recovered the lease.
    pub(crate) since_ms: u64,
    /// The service time at which the message is requeued, or zero for never.
    pub(crate) deadline_ms: u64,
    /// Allows any connection to settle the message.
    pub(crate) token: Option<Token>,
    /// Whether the lease lasts only until the message is sent, because the client does not acknowledge.
    pub(crate) is_provisional: bool,
    /// Whether its end counts no attempt, for example because the delivery may have been lost between nodes.
    pub(crate) is_uncounted: bool,
}

/// Leases by sequence number.
pub(crate) type Leases = BTreeMap<u64, LeaseEntry>;

/// The leases of one consumer. They share a timer, which is set for the earliest deadline.
#[derive(Debug, Default)]
pub(super) struct LeaseSet {
    leases: Leases,
    deadline: Deadline,
}

impl LeaseSet {
    pub(super) fn entries(&self) -> &Leases {
        &self.leases
    }

    pub(super) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn insert(&mut self, key: ConsumerKey, seq: u64, lease: LeaseEntry, ctx: &mut Context) {
        self.leases.insert(seq, lease);
        if lease.deadline_ms != 0 {
            self.arm(key, lease.deadline_ms, ctx);
        }
    }

    /// Removes the leases of `seqs`, and passes each to `removed`.
    pub(super) fn remove(&mut self, seqs: &[Seq], removed: impl FnMut(LeaseEntry)) {
        // A batch usually settles the oldest leases. Splitting them off rebalances the tree only once.
        if let Some(last) = seqs.last().filter(|_| seqs.len() >= SPLIT_LEASES_MIN)
            && self.leases.keys().take(seqs.len()).eq(seqs.iter().map(|seq| &seq.0))
        {
            let later = self.leases.split_off(&(last.0 + 1));
            mem::replace(&mut self.leases, later).into_values().for_each(removed);
        } else {
            seqs.iter().filter_map(|seq| self.leases.remove(&seq.0)).for_each(removed);
        }
    }

    pub(super) fn get_mut(&mut self, seq: Seq) -> Option<&mut LeaseEntry> {
        self.leases.get_mut(&seq.0)
    }

    pub(super) fn take_all(&mut self) -> Leases {
        mem::take(&mut self.leases)
    }

    pub(super) fn extend(&mut self, key: ConsumerKey, seqs: &[Seq], lease_ms: u64, ctx: &mut Context) {
        let deadline_ms = lease_deadline(lease_ms, ctx);
        for seq in seqs {
            if let Some(lease) = self.leases.get_mut(&seq.0) {
                // A client that extends a lease has received it.
                lease.deadline_ms = deadline_ms;
                lease.is_uncounted = false;
            }
        }
        self.arm(key, deadline_ms, ctx);
    }

    /// Returns at most one batch of expired leases, and sets the timer for the rest.
    pub(super) fn expired(&mut self, key: ConsumerKey, ctx: &mut Context) -> Vec<Seq> {
        let now_ms = ctx.served().mono_ms;
        if !self.deadline.take_due(now_ms) {
            return Vec::new();
        }
        let mut expired = Vec::new();
        let mut next_ms = u64::MAX;
        for (seq, lease) in self.leases.iter().filter(|(_, lease)| lease.deadline_ms != 0) {
            if lease.deadline_ms <= now_ms && expired.len() < WORK_BATCH_MAX {
                expired.push(Seq(*seq));
            } else {
                next_ms = next_ms.min(lease.deadline_ms);
            }
        }
        if next_ms != u64::MAX {
            self.arm(key, next_ms, ctx);
        }
        expired
    }

    fn arm(&mut self, (connection, consumer): ConsumerKey, due_ms: u64, ctx: &mut Context) {
        self.deadline.arm(due_ms, Timer::Lease(connection, consumer), &mut ctx.timers);
    }
}

/// Returns the deadline of a lease that starts now. It is never zero.
pub(super) fn lease_deadline(lease_ms: u64, ctx: &Context) -> u64 {
    ctx.served().mono_ms.saturating_add(lease_ms).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_leases_are_removed() {
        let lease = |since_ms| LeaseEntry {
            since_ms,
            deadline_ms: 0,
            token: None,
            is_provisional: false,
            is_uncounted: false,
        };
        for (range, step) in [(0..3, 1), (0..30, 1), (0..50, 1), (0..60, 1), (1..30, 1), (0..50, 2)] {
            let leases = (0..50).map(|seq| (seq, lease(seq))).collect();
            let mut set = LeaseSet { leases, ..LeaseSet::default() };
            let seqs: Vec<Seq> = range.step_by(step).map(Seq).collect();
            let mut removed = Vec::new();
            set.remove(&seqs, |lease| removed.push(lease.since_ms));
            let expected: (Vec<u64>, Vec<u64>) = (0..50).partition(|seq| seqs.contains(&Seq(*seq)));
            assert_eq!((removed, set.leases.into_keys().collect::<Vec<_>>()), expected);
        }
    }
}
