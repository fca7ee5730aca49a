//! Logs connections that fail before their protocol starts.

use std::fmt;
use std::io;
use std::time::Duration;

use framegate_broker::rate_limit::LogLimit;

/// The minimum interval between warnings, so that clients cannot flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct FailureLog(LogLimit);

impl Default for FailureLog {
    fn default() -> Self {
        Self(LogLimit::new(WARNING_INTERVAL, 1))
    }
}

impl FailureLog {
    /// Warns about invalid input, which needs a configuration change. Other failures are routine, because
    /// health checks cause them.
    pub(super) fn report(&self, context: fmt::Arguments<'_>, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData && self.0.acquire().is_some() {
            tracing::warn!("{context}: {error}");
        } else {
            tracing::debug!("{context}: {error}");
        }
    }
}
