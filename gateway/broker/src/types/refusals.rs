//! Counts and logs the requests and logins that a limit refuses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::lock::LockExt as _;
use crate::types::error::BrokerError;

/// The shortest time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of refusals by each limit. Clones share their counts.
#[derive(Debug, Clone, Default)]
pub struct LimitRefusals(Arc<Mutex<BTreeMap<&'static str, Tally>>>);

#[derive(Debug, Default)]
struct Tally {
    count: u64,
    logged_at: Option<Instant>,
}

impl LimitRefusals {
    /// Counts a refusal by the limit of `max` times `what`, and logs it at most once in 10 s.
    pub fn record(&self, what: &'static str, max: u64) {
        let mut tallies = self.0.locked();
        let tally = tallies.entry(what).or_default();
        tally.count += 1;
        if tally.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            tally.logged_at = Some(Instant::now());
            let refusals = tally.count;
            drop(tallies);
            tracing::warn!(limit = what, max, refusals, "a limit refused a client");
        }
    }

    /// Records `error` if it reports a limit.
    pub fn observe(&self, error: &BrokerError) {
        if let BrokerError::Limit { what, max } = error {
            self.record(what, *max);
        }
    }

    /// Returns each limit that has refused a client, with its number of refusals.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.0.locked().iter().map(|(what, tally)| (*what, tally.count)).collect()
    }
}
