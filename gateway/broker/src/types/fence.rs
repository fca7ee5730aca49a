//! Holds back the output of a broker that may have been replaced.
//!
//! A shared store rejects the writes of a replaced owner, but many replies need no write: an unroutable
//! publish, a passive declaration, a cached body. The handles therefore pass everything that the shard says
//! through the fence. They check it after the shard has answered, so a lease that is valid then proves that
//! the shard's state was current, however long the process was paused in between.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use framegate_storage::{ShardId, ShardStore};
use tokio::sync::Notify;

use super::error::BrokerError;

/// How often a closed fence is checked again.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Decides whether a broker may answer. It is closed while the lease on a shared store has run out, and
/// always open if the store has no leases. Cheap to clone.
///
/// The broker's handles wait for it by themselves. Code that answers from other state, such as a directory of
/// users, must wait for it too.
#[derive(Clone, Default)]
pub struct Fence(Option<Arc<AssertUnwindSafe<Lease>>>);

struct Lease {
    /// Weak, so that a subscription does not keep the store and its claim alive. `None` if only the condition
    /// counts.
    store: Option<Weak<dyn ShardStore>>,
    /// Set once the broker has stopped. The store may then hold the lease of a later broker.
    end: OnceLock<ClaimEnd>,
    condition: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Whether the broker is about to stop, and so no longer waits for the condition.
    is_draining: AtomicBool,
    /// Whether a thread is polling on behalf of all waiters.
    is_polled: AtomicBool,
    changed: Notify,
}

/// How a broker's claim ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimEnd {
    /// The store accepted the release, so everything that the shard said before is valid.
    Released,
    Lost,
}

#[derive(PartialEq, Eq)]
enum Status {
    Open,
    Closed,
    /// The broker is stopping or has stopped, so waiting is pointless.
    Ended,
}

impl Fence {
    pub(crate) fn new(store: &Arc<dyn ShardStore>) -> Self {
        store.ownership().map_or_else(Self::default, |_| Self::closable(Some(Arc::downgrade(store))))
    }

    /// Creates a fence without a lease, which is open while `condition` holds.
    pub(crate) fn conditional(condition: Box<dyn Fn() -> bool + Send + Sync>) -> Self {
        let fence = Self::closable(None);
        fence.require(condition);
        fence
    }

    fn closable(store: Option<Weak<dyn ShardStore>>) -> Self {
        Self(Some(Arc::new(AssertUnwindSafe(Lease {
            store,
            end: OnceLock::new(),
            condition: OnceLock::new(),
            is_draining: AtomicBool::new(false),
            is_polled: AtomicBool::new(false),
            changed: Notify::new(),
        }))))
    }

    /// Also closes the fence while `condition` returns `false`. Requests then wait as well, because their
    /// authorization is in doubt. `condition` must not block.
    ///
    /// Only the first call has an effect, and only on a store with leases.
    pub fn require(&self, condition: Box<dyn Fn() -> bool + Send + Sync>) {
        if let Some(lease) = &self.0 {
            let _ = lease.condition.set(condition);
        }
    }

    /// Returns whether the broker may answer now.
    #[inline]
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.as_ref().is_none_or(|lease| lease.status() == Status::Open)
    }

    /// Waits until the broker may answer. Cancel-safe.
    ///
    /// # Errors
    /// `Stopping` if the broker stops first. What it has said since the fence closed must then be discarded.
    pub async fn opened(&self) -> Result<(), BrokerError> {
        if self.is_open() { Ok(()) } else { self.wait().await }
    }

    /// The slow path of [`opened`](Self::opened). Boxed, so that the futures of connections stay small.
    pub(crate) fn wait(&self) -> Wait {
        let lease = self.0.clone();
        Box::pin(async move {
            let Some(lease) = lease else { return Ok(()) };
            loop {
                let changed = lease.changed.notified();
                match lease.status() {
                    Status::Open => return Ok(()),
                    Status::Ended => return Err(BrokerError::Stopping),
                    Status::Closed => {}
                }
                if !lease.is_polled.swap(true, Ordering::AcqRel) {
                    let polled = Arc::clone(&lease);
                    let poller = thread::Builder::new().name("fence".to_owned());
                    if let Err(error) = poller.spawn(move || polled.poll_while_closed()) {
                        tracing::error!(%error, "cannot start the thread that waits for the lease");
                        lease.stop_polling();
                        return Err(BrokerError::Stopping);
                    }
                }
                changed.await;
            }
        })
    }

    /// Returns whether the [condition](Self::require) holds, whatever the state of the lease.
    pub(crate) fn meets_condition(&self) -> bool {
        self.0.as_ref().is_none_or(|lease| lease.meets_condition())
    }

    /// Fails those who wait for the condition, which would otherwise delay a stop indefinitely.
    pub(crate) fn drain(&self) {
        if let Some(lease) = &self.0 {
            lease.is_draining.store(true, Ordering::Release);
        }
    }

    /// Returns whether the broker is about to give up its lease. Always `false` if the store has no leases.
    pub(crate) fn is_draining(&self) -> bool {
        self.0.as_ref().is_some_and(|lease| lease.is_draining.load(Ordering::Acquire))
    }

    /// Records the end of the claim. Only the first call has an effect.
    pub(crate) fn end(&self, end: ClaimEnd) {
        if let Some(lease) = &self.0 {
            let _ = lease.end.set(end);
        }
    }
}

/// Completes when a fence opens, or fails when it has closed for good.
pub(crate) type Wait = Pin<Box<dyn Future<Output = Result<(), BrokerError>> + Send>>;

impl Lease {
    fn status(&self) -> Status {
        let holds_lease =
            |store: &Weak<dyn ShardStore>| Some(store.upgrade()?.ownership()?.holds_lease(ShardId(0)));
        // The lease is read first: if the claim has not ended afterwards, it was this broker's lease.
        let is_held = self.store.as_ref().map_or(Some(true), holds_lease);
        match (self.end.get(), is_held) {
            (Some(ClaimEnd::Lost), _) | (None, None) => Status::Ended,
            (None, Some(false)) => Status::Closed,
            _ if self.meets_condition() => Status::Open,
            _ if self.is_draining.load(Ordering::Acquire) => Status::Ended,
            _ => Status::Closed,
        }
    }

    fn meets_condition(&self) -> bool {
        self.condition.get().is_none_or(|condition| condition())
    }

    fn poll_while_closed(&self) {
        while self.status() == Status::Closed {
            thread::park_timeout(POLL_INTERVAL);
        }
        self.stop_polling();
    }

    fn stop_polling(&self) {
        self.is_polled.store(false, Ordering::Release);
        self.changed.notify_waiters();
    }
}
