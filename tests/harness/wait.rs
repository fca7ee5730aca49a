//! Polls for a condition with a timeout.

use std::time::{Duration, Instant};

/// The timeout of all waits. It is generous so that tests pass on a loaded machine.
pub const WAIT_MAX: Duration = Duration::from_secs(30);

/// Calls `probe` until it returns a value.
///
/// # Panics
/// Panics with `description` after [`WAIT_MAX`].
pub fn wait_until<T>(description: &str, probe: impl FnMut() -> Option<T>) -> T {
    poll(Duration::from_millis(5), description, probe)
}

/// Like [`wait_until`], for a state that takes seconds to arrive and is costly to read.
pub fn wait_until_slowly<T>(description: &str, probe: impl FnMut() -> Option<T>) -> T {
    poll(Duration::from_millis(500), description, probe)
}

fn poll<T>(interval: Duration, description: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(value) = probe() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {WAIT_MAX:?} for: {description}");
        pause(interval);
    }
}

#[expect(clippy::disallowed_methods, reason = "the state of another process can only be polled")]
fn pause(interval: Duration) {
    std::thread::sleep(interval);
}

/// Waits until every thread of a process has stopped. After `SIGSTOP`, they go on running until one of them is
/// scheduled to take the signal, which on a busy machine is long enough to serve a client.
pub fn wait_until_stopped(pid: u32) {
    let is_running = |thread: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, state)| !state.starts_with(['T', 'Z', 'X']))
    };
    wait_until("the process to stop", || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
        (!threads.into_iter().flatten().flatten().any(is_running)).then_some(())
    });
}
