//! Allocates the ids of volatile queues. They are not logged, so they are reused in rotation.
//!
//! References to an earlier queue with the same id are harmless: timers carry a generation, routed
//! publishes carry a topology version, and body reads carry sequence numbers, which are not reused.

use crate::limits::VOLATILE_QUEUES_MAX;
use crate::state::VOLATILE_BIT;
use crate::types::error::BrokerError;
use crate::types::ids::QueueId;

#[derive(Debug)]
pub(super) struct VolatileIds {
    next: u32,
    count: u32,
    /// How often `next` has wrapped around.
    round: u8,
}

impl Default for VolatileIds {
    fn default() -> Self {
        Self::new(VOLATILE_QUEUES_MAX)
    }
}

impl VolatileIds {
    pub(super) fn new(count: u32) -> Self {
        Self { next: 0, count, round: 0 }
    }

    pub(super) fn allocate(&mut self, in_use: impl Fn(QueueId) -> bool) -> Result<QueueId, BrokerError> {
        for _ in 0..self.count {
            let id = QueueId(self.next | VOLATILE_BIT);
            self.next += 1;
            if self.next >= self.count {
                (self.next, self.round) = (0, self.round.wrapping_add(1));
            }
            if !in_use(id) {
                return Ok(id);
            }
        }
        Err(BrokerError::Limit { what: "queues that are exclusive or not durable", max: self.count.into() })
    }

    /// Returns the first sequence number for a new queue. It differs between rounds and between restarts.
    pub(super) fn first_seq(&self, epoch: u64) -> u64 {
        epoch.saturating_sub(1) << 32 | u64::from(self.round) << 24 | 1
    }
}
