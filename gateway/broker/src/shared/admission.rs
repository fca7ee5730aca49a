//! Admission control: bounds the open connections, and the published bytes that are not yet durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::limits::Limits;
use crate::types::error::BrokerError;
use crate::types::ids::ConnectionId;

const BYTES_PER_PERMIT: usize = 1024;

/// A share of the admission budget, which is returned on drop.
pub(crate) struct Permit {
    /// When the caller began to wait for the permit.
    pub(crate) requested_at: Instant,
    pub(super) _reserved: OwnedSemaphorePermit,
}

pub(crate) struct Admission {
    budget: Arc<Semaphore>,
    permits_max: u32,
    connections: AtomicU64,
    connections_max: u64,
    next_connection: Arc<AtomicU64>,
}

impl Admission {
    pub(super) fn new(limits: &Limits) -> Self {
        let permits_max =
            // The fallback is the most permits that a tokio `Semaphore` can hold on a 32-bit target.
            u32::try_from(limits.admission_bytes_max / BYTES_PER_PERMIT).unwrap_or(u32::MAX >> 3).max(1);
        Self {
            budget: Arc::new(Semaphore::new(permits_max as usize)),
            permits_max,
            connections: AtomicU64::new(0),
            connections_max: limits.connections_max as u64,
            next_connection: Arc::new(AtomicU64::new(1)),
        }
    }

    /// Reserves part of the budget. A message that exceeds the whole budget is admitted alone.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, AcquireError> {
        let permits = u32::try_from(bytes.div_ceil(BYTES_PER_PERMIT)).unwrap_or(u32::MAX);
        Arc::clone(&self.budget).acquire_many_owned(permits.min(self.permits_max)).await
    }

    pub(crate) fn reserved_bytes(&self) -> u64 {
        let permits = (self.permits_max as usize).saturating_sub(self.budget.available_permits());
        (permits * BYTES_PER_PERMIT) as u64
    }

    pub(super) fn close(&self) {
        self.budget.close();
    }

    /// Allocates an id for a new connection, unless the connection limit is reached.
    pub(crate) fn open_connection(&self) -> Result<ConnectionId, BrokerError> {
        if self.connections.fetch_add(1, Ordering::Relaxed) >= self.connections_max {
            self.close_connection();
            return Err(BrokerError::Limit { what: "connections", max: self.connections_max });
        }
        Ok(self.next_connection_id())
    }

    /// Allocates an id without counting the connection against the limit.
    pub(crate) fn next_connection_id(&self) -> ConnectionId {
        ConnectionId(self.next_connection.fetch_add(1, Ordering::Relaxed))
    }

    /// Continues the ids at a random number that no shard reaches by counting, and that JavaScript holds exactly.
    /// The ids of a mirror are then unique in the cluster, whichever node owns the shard.
    pub(crate) fn randomize_ids(&self) {
        self.next_connection.store(rand::random_range(1 << 50..1 << 52), Ordering::Relaxed);
    }

    /// Returns a function that allocates ids like [`Self::next_connection_id`].
    pub(crate) fn id_source(&self) -> impl Fn() -> u64 + Send + Sync + 'static + use<> {
        let next = Arc::clone(&self.next_connection);
        move || next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn close_connection(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }
}
