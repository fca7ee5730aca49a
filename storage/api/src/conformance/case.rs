//! The signature of a test case, and assertion helpers.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::factory::{Factory, Unsupported};
use crate::StoreError;

/// Timeout for every wait in a case.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The reason why a case did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// The backend violated the guarantee.
    Failed(String),
    /// The backend does not support the required fault.
    NotApplicable(String),
}

/// A test case, which passes by returning `Ok`.
pub type Case = fn(&mut dyn Factory) -> Result<(), Stop>;

impl From<StoreError> for Stop {
    fn from(error: StoreError) -> Self {
        Self::Failed(format!("unexpected error: {error}"))
    }
}

impl From<Unsupported> for Stop {
    fn from(reason: Unsupported) -> Self {
        Self::NotApplicable(reason.0.to_owned())
    }
}

/// Fails the case with a formatted reason unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($reason:tt)+) => {
        if !$condition {
            return Err($crate::conformance::Stop::Failed(format!($($reason)+)));
        }
    };
}
pub(crate) use ensure;

/// Polls `condition` every 2 ms until it holds. Use it for state changes that produce no report.
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) -> Result<(), Stop> {
    let mutex = Mutex::new(());
    let timer = Condvar::new();
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < DEADLINE, "timed out waiting until {description}");
        let guard = mutex.lock().unwrap_or_else(PoisonError::into_inner);
        drop(timer.wait_timeout(guard, Duration::from_millis(2)));
    }
    Ok(())
}
