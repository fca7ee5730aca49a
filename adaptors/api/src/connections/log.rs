//! Logs the events of connections at a bounded rate, so that clients cannot flood the log.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use framegate_broker::rate_limit::RateLimiter;
use tokio::time::Instant;
use tracing::Level;

use super::entry::Entry;
use super::truncate;

/// The longest logged reason or user name.
const TEXT_BYTES_MAX: usize = 512;

/// The level of a line. Each has its own rate limit, so that one kind cannot crowd out another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Severity {
    /// Logged at the debug level, without a limit.
    Debug,
    /// An opened or closed connection.
    Info,
    /// A protocol error or a timeout.
    Warning,
    /// A refused login, logged as a warning.
    Refusal,
}

pub(super) struct ConnectionLog {
    info: LogLimit,
    warnings: LogLimit,
    pub(super) refusals: Arc<LogLimit>,
}

/// Limits the rate of one kind of log line. The default allows 100 lines at once, and then 5 per second.
#[derive(Debug)]
pub struct LogLimit {
    started: Instant,
    /// The limiter, and the number of lines that it has refused since the last one that it allowed.
    state: Mutex<(RateLimiter, u64)>,
}

impl LogLimit {
    /// Allows `burst` lines at once, and then one per `interval`.
    #[must_use]
    pub fn new(interval: Duration, burst: u64) -> Self {
        Self { started: Instant::now(), state: Mutex::new((RateLimiter::new(1, interval, burst), 0)) }
    }

    /// Returns the number of suppressed lines to report, or `None` if this line is suppressed too.
    #[must_use]
    pub fn acquire(&self) -> Option<u64> {
        self.acquire_at(self.started.elapsed())
    }

    fn acquire_at(&self, now: Duration) -> Option<u64> {
        let (limiter, suppressed) = &mut *self.state.locked();
        if limiter.try_acquire(1, now) {
            return Some(std::mem::take(suppressed));
        }
        *suppressed += 1;
        None
    }
}

impl Default for LogLimit {
    fn default() -> Self {
        Self::new(Duration::from_millis(200), 100)
    }
}

impl Default for ConnectionLog {
    fn default() -> Self {
        let info = LogLimit::new(Duration::from_millis(50), 200);
        Self { info, warnings: LogLimit::default(), refusals: Arc::default() }
    }
}

impl ConnectionLog {
    /// Writes a line. `user` overrides the user that the entry is logged in as.
    pub(super) fn write(
        &self,
        severity: Severity,
        entry: &Entry,
        message: &'static str,
        user: Option<&str>,
        reason: Option<&str>,
    ) {
        let suppressed = match severity {
            Severity::Debug => tracing::enabled!(Level::DEBUG).then_some(0),
            Severity::Info if !tracing::enabled!(Level::INFO) => None,
            Severity::Info => self.info.acquire(),
            Severity::Warning => self.warnings.acquire(),
            Severity::Refusal => self.refusals.acquire(),
        };
        let Some(suppressed) = suppressed else { return };
        let (principal, vhost) = entry.state().login.clone().unzip();
        let user = user.or(principal.as_ref().map(|principal| principal.name().as_str()));
        // String fields are quoted and escaped by the subscriber.
        macro_rules! line {
            ($level:expr) => {
                tracing::event!(
                    $level,
                    connection = (entry.id.0 > 0).then_some(entry.id.0),
                    protocol = entry.endpoint.protocol,
                    transport = entry.transport.as_str(),
                    listener = entry.endpoint.listener,
                    peer = %entry.endpoint.peer,
                    user = user.map(|user| truncate(user, TEXT_BYTES_MAX)),
                    vhost = vhost.as_ref().map(|vhost| vhost.as_str()),
                    reason = reason.map(|reason| truncate(reason, TEXT_BYTES_MAX)),
                    suppressed = (suppressed > 0).then_some(suppressed),
                    "{message}"
                )
            };
        }
        match severity {
            Severity::Debug => line!(Level::DEBUG),
            Severity::Info => line!(Level::INFO),
            Severity::Warning | Severity::Refusal => line!(Level::WARN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_rate_are_counted_in_the_next_line() {
        let budget = LogLimit::default();
        assert_eq!((0..1000).filter_map(|_| budget.acquire_at(Duration::ZERO)).count(), 100);
        assert_eq!(budget.acquire_at(Duration::from_secs(1)), Some(900));
        assert_eq!(budget.acquire_at(Duration::from_secs(1)), Some(0));
    }
}
