//! Per-listener counters for `/metrics`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use framegate_adaptor_api::internal::DriverMetrics;
use framegate_broker::LimitRefusals;

#[derive(Debug)]
pub(crate) struct ListenerStats {
    name: &'static str,
    accepted: AtomicU64,
    closed: AtomicU64,
    accept_errors: AtomicU64,
    refusals: LimitRefusals,
    origins_refused: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    driver: Arc<DriverMetrics>,
}

impl ListenerStats {
    pub(crate) fn new(name: &'static str) -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            name,
            accepted: zero(),
            closed: zero(),
            accept_errors: zero(),
            refusals: LimitRefusals::default(),
            origins_refused: zero(),
            bytes_in: zero(),
            bytes_out: zero(),
            driver: Arc::default(),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the counters of the listener's TCP and WebSocket sessions.
    pub(crate) fn driver(&self) -> &Arc<DriverMetrics> {
        &self.driver
    }

    pub(crate) fn accepted(&self) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn closed(&self) {
        self.closed.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of open connections.
    pub(crate) fn open(&self) -> u64 {
        // Read `closed` first, so that a concurrent close cannot make the difference negative.
        let closed = self.closed.load(Ordering::Relaxed);
        self.accepted.load(Ordering::Relaxed).saturating_sub(closed)
    }

    pub(crate) fn accept_error(&self) {
        self.accept_errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the counts of the requests and streams that were rejected because of overload.
    pub(crate) fn refusals(&self) -> &LimitRefusals {
        &self.refusals
    }

    pub(crate) fn read(&self, bytes: usize) {
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn written(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn origin_refused(&self) {
        self.origins_refused.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a failed login of an HTTP route.
    pub(crate) fn login_refused(&self) {
        self.driver.refused_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the name, help text and value of each metric, in the same order for every listener.
    pub(crate) fn snapshot(&self) -> Vec<(&'static str, &'static str, u64)> {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let shed: u64 = self.refusals.counts().iter().map(|(_, count)| count).sum();
        let driver = &self.driver;
        vec![
            ("connections", "Connections accepted", read(&self.accepted)),
            ("connections_open", "Connections open now", self.open()),
            ("accept_errors", "Failures to accept a connection", read(&self.accept_errors)),
            ("shed", "Requests and streams refused because there were too many", shed),
            ("sessions", "Sessions started", read(&driver.connections_total)),
            ("sessions_open", "Sessions open now", read(&driver.connections_open)),
            ("bytes_in", "Bytes received, after TLS decryption", read(&self.bytes_in)),
            ("bytes_out", "Bytes sent, before TLS encryption", read(&self.bytes_out)),
            ("bytes_copied", "Bytes that sessions copied to write them", read(&driver.bytes_copied_total)),
            ("reads", "Reads that returned data", read(&driver.reads_total)),
            ("logins_refused", "Logins refused", read(&driver.refused_total)),
            (
                "origins_refused",
                "Requests or cookies refused because of their origin",
                read(&self.origins_refused),
            ),
            (
                "slow_closed",
                "Sessions closed because the peer stopped reading",
                read(&driver.slow_closed_total),
            ),
            (
                "stalled_closed",
                "Sessions closed because a message was not completed in time",
                read(&driver.stalled_closed_total),
            ),
            ("panics", "Sessions that panicked", read(&driver.panics_total)),
        ]
    }
}
