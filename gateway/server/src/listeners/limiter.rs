//! Limits and counts the connections of all listeners, and keeps some of them free for HTTP requests.
//!
//! A *lasting* connection is a subscriber, or any connection of a listener that does not serve HTTP. Lasting
//! connections never use the HTTP reserve, so publishes, health checks and the admin API are always answered.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};

use super::stats::ListenerStats;
use crate::files::{ConnectionLimits, http_reserve, subscriber_share};

/// How often an accept loop that waits for a permit asks for an idle connection to close.
const EVICTION_INTERVAL: Duration = Duration::from_millis(250);

/// The server-wide connection limit. Clones share their state.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionLimiter {
    shared: Arc<Shared>,
    /// The subscriber permits that this clone leaves to other listeners.
    subscribers_reserved: usize,
    /// Whether every connection that this clone admits is a lasting one.
    is_lasting: bool,
}

#[derive(Debug)]
struct Shared {
    connections_max: usize,
    permits: Arc<Semaphore>,
    lasting: Arc<Semaphore>,
    subscribers_max: usize,
    subscribers: Arc<Semaphore>,
    room_wanted: Arc<Notify>,
    /// Each open connection holds a receiver, so the receiver count is the number of connections.
    alive: watch::Sender<()>,
}

impl ConnectionLimiter {
    /// Creates a limiter for `loops` accept loops, of which `lasting_loops` do not serve HTTP.
    ///
    /// Each accept loop holds a permit while it waits, so every loop after the first gets an extra permit.
    /// The limit can be exceeded by that many connections.
    pub(crate) fn new(limits: &ConnectionLimits, loops: usize, lasting_loops: usize) -> Self {
        let semaphore = |permits: usize| Arc::new(Semaphore::new(permits.min(Semaphore::MAX_PERMITS)));
        let total = limits.inbound + limits.spare;
        let subscribers_max = subscriber_share(limits.inbound);
        let shared = Arc::new(Shared {
            connections_max: limits.inbound,
            permits: semaphore(total + loops.saturating_sub(1)),
            lasting: semaphore(total - http_reserve(limits.inbound) + lasting_loops.saturating_sub(1)),
            subscribers_max,
            subscribers: semaphore(subscribers_max),
            room_wanted: Arc::default(),
            alive: watch::channel(()).0,
        });
        Self { shared, subscribers_reserved: 0, is_lasting: false }
    }

    /// Creates a limiter for a single accept loop.
    #[cfg(test)]
    pub(crate) fn with_max(inbound: usize) -> Self {
        Self::new(&ConnectionLimits { inbound, spare: 0, outbound: 1 }, 1, 0)
    }

    /// Returns the limiter of a listener whose clients do not log in. They leave a tenth of the subscribers' share.
    pub(crate) fn for_anonymous(&self) -> Self {
        Self { subscribers_reserved: self.shared.subscribers_max / 10, ..self.clone() }
    }

    /// Returns the limiter of a listener that does not serve HTTP.
    pub(crate) fn for_lasting(&self) -> Self {
        Self { is_lasting: true, ..self.clone() }
    }

    pub(crate) fn connections_max(&self) -> usize {
        self.shared.connections_max
    }

    /// Returns how many connections may carry event streams, WebSockets and long polls.
    pub(crate) fn subscribers_max(&self) -> usize {
        self.shared.subscribers_max - self.subscribers_reserved
    }

    /// Returns `true` if the next connection has to wait.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.permits.available_permits() == 0
            || (self.is_lasting && self.shared.lasting.available_permits() == 0)
    }

    /// Waits for a permit to accept a connection. Cancel-safe.
    pub(crate) async fn permit(&self) -> Option<Permit> {
        let lasting = if self.is_lasting {
            Some(Arc::clone(&self.shared.lasting).acquire_owned().await.ok()?)
        } else {
            None
        };
        let mut permit = pin!(Arc::clone(&self.shared.permits).acquire_owned());
        loop {
            if self.shared.permits.available_permits() == 0 {
                self.shared.room_wanted.notify_one();
            }
            if let Ok(permit) = tokio::time::timeout(EVICTION_INTERVAL, &mut permit).await {
                return Some(Permit { connection: permit.ok()?, lasting });
            }
        }
    }

    /// Completes when the server is full, and it is the caller's turn to close an idle connection.
    pub(crate) fn room_wanted(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        Arc::clone(&self.shared.room_wanted).notified_owned()
    }

    /// Registers an accepted connection.
    pub(crate) fn register(&self, permit: Permit, stats: &Arc<ListenerStats>) -> ConnectionGuard {
        stats.accepted();
        let held = Mutex::new(Held { lasting: permit.lasting, ..Held::default() });
        let slot = Arc::new(ConnectionSlot { limiter: self.clone(), held });
        ConnectionGuard {
            _permit: permit.connection,
            _alive: self.shared.alive.subscribe(),
            slot,
            stats: Arc::clone(stats),
        }
    }

    /// Registers a UDP peer, so that a shutdown waits for it. `slot` is from its listener's own limit.
    pub(super) fn register_peer(
        &self,
        slot: OwnedSemaphorePermit,
        stats: &Arc<ListenerStats>,
    ) -> ConnectionGuard {
        self.register(Permit { connection: slot, lasting: None }, stats)
    }

    /// Returns the number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.shared.alive.receiver_count()
    }

    /// Waits until all connections are closed. Cancel-safe.
    pub(crate) async fn all_closed(&self) {
        self.shared.alive.closed().await;
    }
}

/// Allows accepting one connection.
#[derive(Debug)]
pub(crate) struct Permit {
    connection: OwnedSemaphorePermit,
    lasting: Option<OwnedSemaphorePermit>,
}

/// The permits that a connection takes when it becomes a subscriber. It keeps them until it closes, so that
/// it also counts between two long polls.
#[derive(Debug)]
pub(crate) struct ConnectionSlot {
    limiter: ConnectionLimiter,
    held: Mutex<Held>,
}

#[derive(Debug, Default)]
struct Held {
    lasting: Option<OwnedSemaphorePermit>,
    subscriber: Option<OwnedSemaphorePermit>,
    /// An upgraded connection's permit for `http.streams_max`.
    stream: Option<OwnedSemaphorePermit>,
}

impl ConnectionSlot {
    pub(crate) fn limiter(&self) -> &ConnectionLimiter {
        &self.limiter
    }

    /// Counts the connection as a subscriber, or returns the name and value of the limit that prevents it.
    pub(crate) fn try_subscribe(&self) -> Result<(), (&'static str, usize)> {
        let mut held = self.held();
        if held.subscriber.is_some() {
            return Ok(());
        }
        let Shared { subscribers, lasting, connections_max, .. } = &*self.limiter.shared;
        let has_room = subscribers.available_permits() > self.limiter.subscribers_reserved;
        let subscriber = has_room.then(|| Arc::clone(subscribers).try_acquire_owned().ok()).flatten();
        let subscriber = subscriber.ok_or(("subscriber connections", self.limiter.subscribers_max()))?;
        if held.lasting.is_none() {
            let permit = Arc::clone(lasting).try_acquire_owned();
            held.lasting = Some(permit.map_err(|_| ("connections", *connections_max))?);
        }
        held.subscriber = Some(subscriber);
        Ok(())
    }

    pub(crate) fn hold_stream(&self, permit: OwnedSemaphorePermit) {
        self.held().stream = Some(permit);
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.locked()
    }
}

/// Holds a connection's permit until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionGuard {
    _permit: OwnedSemaphorePermit,
    _alive: watch::Receiver<()>,
    slot: Arc<ConnectionSlot>,
    stats: Arc<ListenerStats>,
}

impl ConnectionGuard {
    pub(super) fn stats(&self) -> &ListenerStats {
        &self.stats
    }

    pub(super) fn slot(&self) -> Arc<ConnectionSlot> {
        Arc::clone(&self.slot)
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        // A request that outlives the socket may still refer to the slot.
        *self.slot.held() = Held::default();
        self.stats.closed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribers_leave_a_reserve() {
        for (connections, subscribers) in [(1, 1), (4, 2), (40, 32), (10_000, 9000), (1_000_000, 995_904)] {
            assert_eq!(ConnectionLimiter::with_max(connections).subscribers_max(), subscribers);
        }
    }

    #[tokio::test]
    async fn counts_connections_until_their_guards_drop() {
        let limiter = ConnectionLimiter::with_max(2);
        let stats = Arc::new(ListenerStats::new("toy"));
        limiter.all_closed().await;
        let first = limiter.register(limiter.permit().await.expect("permit"), &stats);
        let second = limiter.register(limiter.permit().await.expect("permit"), &stats);
        assert_eq!(limiter.connections(), 2);
        assert!(limiter.is_full());
        drop(first);
        assert_eq!(limiter.connections(), 1);
        assert_eq!(stats.snapshot()[1].2, 1);
        drop(second);
        limiter.all_closed().await;
        assert_eq!(stats.snapshot()[0].2, 2);
    }
}
