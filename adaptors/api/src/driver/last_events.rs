//! Limits how long a stop waits for subscribers to read the events that were published before it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

/// The limit if connections end while the server goes on, as at a handover.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);

/// When subscribers get no more events during a stop. It is part of the server's state, and its clones are shared.
#[derive(Debug, Clone, Default)]
pub struct LastEventsDeadline(Arc<OnceLock<Instant>>);

impl LastEventsDeadline {
    /// Sets the deadline, before the server tells its connections to end.
    pub fn set(&self, deadline: Instant) {
        self.0.get_or_init(|| deadline);
    }

    /// Returns the deadline of a connection that has just been told to end.
    #[must_use]
    pub fn get(&self) -> Instant {
        self.0.get().copied().unwrap_or_else(|| Instant::now() + TIMEOUT_DEFAULT)
    }
}

/// How far a connection is with those events.
pub(super) enum LastEvents {
    NotDue(Arc<LastEventsDeadline>),
    Sending { until: Instant },
    Done,
}

impl LastEvents {
    /// Returns the deadline while they are being sent.
    pub(super) fn until(&self) -> Option<Instant> {
        if let Self::Sending { until } = self { Some(*until) } else { None }
    }
}
