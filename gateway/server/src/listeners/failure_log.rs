//! Logs connections that fail before their protocol starts.

use std::fmt;
use std::io;
use std::sync::Mutex;
use std::time::Duration;

use framegate_broker::lock::LockExt as _;
use tokio::time::Instant;

/// The minimum interval between warnings, so that clients cannot flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct FailureLog {
    last_warning: Mutex<Option<Instant>>,
}

impl FailureLog {
    /// Warns about invalid input, which needs a configuration change. Other failures are routine, because
    /// health checks cause them.
    pub(super) fn report(&self, context: fmt::Arguments<'_>, error: &io::Error) {
        let mut last_warning = self.last_warning.locked();
        if error.kind() == io::ErrorKind::InvalidData
            && last_warning.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            *last_warning = Some(Instant::now());
            tracing::warn!("{context}: {error}");
        } else {
            tracing::debug!("{context}: {error}");
        }
    }
}
