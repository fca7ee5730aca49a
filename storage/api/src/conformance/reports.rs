//! Collects a backend's reports, so that tests can wait for them and check their order.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Instant;

use super::case::{DEADLINE, Stop, ensure};
use crate::{Lsn, Report, ReportFn};

/// Receives the reports of one claim. Clones see the same reports.
#[derive(Clone, Default)]
pub struct Reports {
    shared: Arc<(Mutex<Vec<Report>>, Condvar)>,
}

impl Reports {
    /// Creates an empty collector.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the callback to pass to `claim`.
    #[must_use]
    pub fn sink(&self) -> ReportFn {
        let shared = Arc::clone(&self.shared);
        Box::new(move |report| {
            shared.0.lock().unwrap_or_else(PoisonError::into_inner).push(report);
            shared.1.notify_all();
        })
    }

    /// Returns all reports received so far.
    #[must_use]
    pub fn all(&self) -> Vec<Report> {
        self.shared.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Highest LSN reported durable; 0 before the first report.
    #[must_use]
    pub fn durable(&self) -> Lsn {
        highest(&self.all())
    }

    /// Blocks until `condition` holds for the reports received so far.
    pub fn wait(&self, description: &str, mut condition: impl FnMut(&[Report]) -> bool) -> Result<(), Stop> {
        let start = Instant::now();
        let mut reports = self.shared.0.lock().unwrap_or_else(PoisonError::into_inner);
        while !condition(&reports) {
            let remaining = DEADLINE.saturating_sub(start.elapsed());
            ensure!(
                !remaining.is_zero(),
                "timed out waiting for {description}; last report: {:?}",
                reports.last()
            );
            reports =
                self.shared.1.wait_timeout(reports, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
        Ok(())
    }

    /// Blocks until all records up to `upto` are durable. Returns an error as soon as the shard fails.
    pub fn wait_durable(&self, upto: Lsn) -> Result<(), Stop> {
        self.wait(&format!("durable up to {upto}"), |reports| {
            highest(reports) >= upto || matches!(reports.last(), Some(Report::Failed(_)))
        })?;
        ensure!(self.durable() >= upto, "the shard failed: {:?}", self.all().last());
        Ok(())
    }

    /// Fails unless watermarks strictly increase and nothing follows a failure.
    pub fn check_order(&self) -> Result<(), Stop> {
        let mut last = Lsn(0);
        let mut failed = false;
        for report in self.all() {
            ensure!(!failed, "{report:?} after the failure");
            match report {
                Report::Durable { upto } => {
                    ensure!(upto > last, "durable {upto} after durable {last}");
                    last = upto;
                }
                Report::Failed(_) => failed = true,
                Report::Full(_) | Report::Room => {}
            }
        }
        Ok(())
    }
}

fn highest(reports: &[Report]) -> Lsn {
    let watermark = |report: &Report| match report {
        Report::Durable { upto } => Some(*upto),
        _ => None,
    };
    reports.iter().filter_map(watermark).max().unwrap_or_default()
}
