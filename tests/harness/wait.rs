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
    wait_until("the process to stop", || {
        threads(pid).all(|(_, state)| matches!(state, 'T' | 'Z' | 'X')).then_some(())
    });
}

/// Waits until a server has written its queued log lines. Its log thread is woken by the call that queues a line, and
/// sleeps again only when the queue is empty.
///
/// This gives up without a panic, because destructors call it, and a server may log without a break.
pub fn wait_until_logged(pid: u32) {
    let deadline = Instant::now() + WAIT_MAX;
    let is_writing = |(name, state): (String, char)| name == "framegate-log" && matches!(state, 'R' | 'D');
    while threads(pid).any(is_writing) && Instant::now() < deadline {
        pause(Duration::from_millis(5));
    }
}

/// Returns the name and the scheduler's state of each thread of a process.
fn threads(pid: u32) -> impl Iterator<Item = (String, char)> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let (name, state) = stat.split_once('(')?.1.rsplit_once(") ")?;
        Some((name.to_owned(), state.chars().next()?))
    })
}
