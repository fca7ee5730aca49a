//! Counts and logs the requests and logins that a limit refuses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::lock::LockExt as _;
use crate::rate_limit::LogLimit;
use crate::types::error::BrokerError;

/// The shortest time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The number of refusals by each limit. Clones share their counts.
#[derive(Debug, Clone, Default)]
pub struct LimitRefusals(Arc<Mutex<BTreeMap<&'static str, Tally>>>);

#[derive(Debug)]
struct Tally {
    count: u64,
    log: LogLimit,
}

impl LimitRefusals {
    /// Counts a refusal by the limit of `max` times `what`, and logs it at most once in 10 s.
    pub fn record(&self, what: &'static str, max: u64) {
        let mut tallies = self.0.locked();
        let tally =
            tallies.entry(what).or_insert_with(|| Tally { count: 0, log: LogLimit::new(LOG_INTERVAL, 1) });
        tally.count += 1;
        if tally.log.acquire().is_some() {
            let refusals = tally.count;
            drop(tallies);
            tracing::warn!(limit = what, max, refusals, "a limit refused a client");
        }
    }

    /// Records `error` if it reports a limit.
    pub fn observe(&self, error: &BrokerError) {
        if let BrokerError::Limit { what, max } = error.cause() {
            self.record(what, *max);
        }
    }

    /// Returns each limit that has refused a client, with its number of refusals.
    #[must_use]
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.0.locked().iter().map(|(what, tally)| (*what, tally.count)).collect()
    }
}
