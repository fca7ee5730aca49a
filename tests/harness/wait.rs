//! Polls for a condition with a timeout.

use std::time::{Duration, Instant};

/// The timeout of all waits. It is generous so that tests pass on a loaded machine.
pub const WAIT_MAX: Duration = Duration::from_secs(30);

/// Calls `probe` until it returns a value.
///
/// # Panics
/// Panics with `description` after [`WAIT_MAX`].
pub fn wait_until<T>(description: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {WAIT_MAX:?} for: {description}");
        pause();
    }
}

#[expect(clippy::disallowed_methods, reason = "the state of another process can only be polled")]
fn pause() {
    std::thread::sleep(Duration::from_millis(5));
}
