//! The process-wide limit on outbound connections, which keeps file descriptors free for storage.

use std::sync::OnceLock;

use tokio::sync::{Semaphore, SemaphorePermit};

static CAPACITY: OnceLock<Capacity> = OnceLock::new();

struct Capacity {
    permits: Semaphore,
    total: usize,
}

/// Limits the connections that all senders may have open. Only the first call has an effect; without one there is no limit.
pub fn limit_connections(max: usize) {
    let total = max.clamp(1, Semaphore::MAX_PERMITS);
    CAPACITY.get_or_init(|| Capacity { permits: Semaphore::new(total), total });
}

/// Waits until another connection may be opened. Returns `None` if there is no limit.
pub(super) async fn acquire() -> Option<SemaphorePermit<'static>> {
    CAPACITY.get()?.permits.acquire().await.ok()
}

/// Idle connections may take only half of the capacity, so that they cannot starve other receivers.
pub(super) fn allows_idle() -> bool {
    CAPACITY.get().is_none_or(|capacity| capacity.permits.available_permits() > capacity.total / 2)
}
