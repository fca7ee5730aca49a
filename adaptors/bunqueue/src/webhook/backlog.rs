//! Byte limits on the events that wait for slow webhook receivers.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes that may wait for one webhook.
pub(super) const WEBHOOK_BYTES_MAX: u32 = 64 * 1024 * 1024;
/// Bytes that may wait in one vhost. An event counts once, however many webhooks receive it.
pub(super) const VHOST_BYTES_MAX: u32 = 4 * WEBHOOK_BYTES_MAX;

pub(super) struct BacklogBudget(Arc<Semaphore>);

impl BacklogBudget {
    pub(super) fn new(bytes_max: u32) -> Self {
        Self(Arc::new(Semaphore::new(bytes_max as usize)))
    }

    /// Reserves capacity until the permit is dropped. An empty backlog accepts an event of any size.
    pub(super) fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(WEBHOOK_BYTES_MAX);
        Arc::clone(&self.0).try_acquire_many_owned(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backlog_refuses_events_until_one_is_delivered() {
        let backlog = BacklogBudget::new(WEBHOOK_BYTES_MAX);
        let oversized = backlog.reserve(usize::MAX).unwrap();
        assert!(backlog.reserve(1).is_none());
        drop(oversized);
        assert!(backlog.reserve(1).is_some());
    }
}
