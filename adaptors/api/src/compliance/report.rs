//! Collects the results of compliance checks.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Violations beyond this number are only counted.
const VIOLATIONS_MAX: usize = 20;

/// The outcome of a suite.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of checks run.
    pub checks: usize,
    /// Descriptions of the first 20 failures.
    pub violations: Vec<String>,
    /// The number of failed checks.
    pub failed: usize,
}

impl Report {
    /// Asserts that the suite passed.
    ///
    /// # Panics
    /// If a check failed or none ran.
    pub fn assert(&self) {
        assert!(self.checks > 0, "nothing was checked; is anything registered?");
        assert!(self.failed == 0, "{self}");
    }

    /// Merges two reports.
    #[must_use]
    pub fn and(mut self, other: Self) -> Self {
        self.checks += other.checks;
        self.failed += other.failed;
        self.violations.extend(other.violations);
        self
    }

    pub(super) fn check(&mut self, passed: bool, violation: impl FnOnce() -> String) -> bool {
        self.checks += 1;
        if !passed {
            self.failed += 1;
            if self.violations.len() < VIOLATIONS_MAX {
                self.violations.push(violation());
            }
        }
        passed
    }

    /// Calls `run` and records a panic as a violation.
    pub(super) fn catch_panic<T>(
        &mut self,
        run: impl FnOnce() -> T,
        context: impl FnOnce() -> String,
    ) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(run)) {
            Ok(value) => {
                self.checks += 1;
                Some(value)
            }
            Err(panic) => {
                self.check(false, || format!("{}: panicked: {}", context(), text(&*panic)));
                None
            }
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} checks, {} failed", self.checks, self.failed)?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n{violation}"))
    }
}

fn text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Escapes and truncates bytes for a failure message.
pub(super) fn preview(bytes: &[u8]) -> String {
    let escaped = bytes.get(..200).unwrap_or(bytes).escape_ascii().to_string();
    if bytes.len() > 200 {
        format!("\"{escaped}\"... ({} bytes)", bytes.len())
    } else {
        format!("\"{escaped}\"")
    }
}
