//! One end of a relay, which connects again after a growing delay.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use framegate_broker::routes::relay::Task;
use tokio::time::{sleep, timeout};

use super::connection::{Closed, Connection};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// The connection to the source or the target.
#[derive(Default)]
pub(super) struct End {
    pub(super) connection: Option<Connection>,
    connecting: Option<Task<Result<(Connection, bool), Closed>>>,
    pub(super) retry_delay: Duration,
    /// Why this end does not work.
    pub(super) error: Option<String>,
}

impl End {
    pub(super) fn connect(&mut self, open: impl FnOnce() -> Task<Result<(Connection, bool), Closed>>) {
        if self.connection.is_none() && self.connecting.is_none() {
            let delay = self.retry_delay;
            let open = open();
            self.retry_delay = (delay * 2).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
            self.connecting = Some(Box::pin(async move {
                sleep(delay).await;
                let timed_out = |_| Err("the broker did not answer in time".to_owned().into());
                timeout(CONNECT_TIMEOUT, open).await.unwrap_or_else(timed_out)
            }));
        }
    }

    /// Makes progress with connecting or with I/O. A new connection comes with the flag of its opener.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, reads: bool) -> Poll<Result<Option<bool>, Closed>> {
        if let Some(connection) = &mut self.connection {
            return connection.poll_io(cx, reads).map_ok(|()| None);
        }
        let Some(connecting) = &mut self.connecting else { return Poll::Pending };
        let result = ready!(connecting.as_mut().poll(cx));
        self.connecting = None;
        let (connection, flag) = result?;
        self.connection = Some(connection);
        Poll::Ready(Ok(Some(flag)))
    }

    pub(super) fn fail(&mut self, reason: String) {
        self.error = Some(reason);
        if let Some(connection) = self.connection.take() {
            connection.abandon();
        }
    }
}
