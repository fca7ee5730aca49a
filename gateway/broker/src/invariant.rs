//! Reports states that the broker's own rules exclude.
//!
//! A lookup that may fail, such as that of a queue which a client has deleted, returns without a report.

use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counted per process, because the components that check invariants share no other state.
static VIOLATIONS: AtomicU64 = AtomicU64::new(0);

/// Returns how often a broker in this process has found one of its invariants broken. Anything but 0 is a
/// bug in framegate.
#[must_use]
pub fn invariant_violations() -> u64 {
    VIOLATIONS.load(Ordering::Relaxed)
}

/// Logs and counts that `invariant` does not hold. The caller then abandons its operation.
///
/// # Panics
/// With debug assertions, and so in every test.
#[cold]
#[track_caller]
pub(crate) fn violated(invariant: &'static str) {
    let count = VIOLATIONS.fetch_add(1, Ordering::Relaxed) + 1;
    // A fault on the message path must not flood the log.
    if count <= 16 || count.is_power_of_two() {
        tracing::error!(invariant, at = %Location::caller(), count, "an invariant is broken; this is a bug");
    }
    debug_assert!(false, "broken invariant: {invariant}");
}

/// Marks a lookup that cannot fail.
pub(crate) trait Invariant {
    /// Returns `self`, and reports `invariant` as [violated] if the value is missing.
    fn invariant(self, invariant: &'static str) -> Self;
}

impl<T> Invariant for Option<T> {
    #[inline]
    #[track_caller]
    fn invariant(self, invariant: &'static str) -> Self {
        if self.is_none() {
            violated(invariant);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_value_is_counted_and_panics_with_debug_assertions() {
        assert_eq!(Some(1).invariant("the value exists"), Some(1));
        let before = invariant_violations();
        let outcome = std::panic::catch_unwind(|| None::<u8>.invariant("the value exists"));
        assert_eq!(outcome.is_err(), cfg!(debug_assertions));
        assert!(invariant_violations() > before);
    }
}
