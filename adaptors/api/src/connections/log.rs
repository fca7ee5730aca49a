//! Logs the events of connections at a bounded rate, so that clients cannot flood the log.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::rate_limit::LogLimit;
use tracing::Level;

use super::entry::Entry;
use super::truncate;

/// The longest logged reason, user name or client id.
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
        let client_id = entry.state().client_id.clone();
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
                    client_id = client_id.as_deref().map(|id| truncate(id, TEXT_BYTES_MAX)),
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
