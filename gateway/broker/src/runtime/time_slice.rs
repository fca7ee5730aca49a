//! Lets a busy thread share its core.
//!
//! When more threads are ready than there are cores, Linux can leave each running for 4 ms. A message passes through
//! several threads, and would wait that long for each of them beside a flood.
//!
//! A thread yields only after bulk work, that is, many requests or bytes at once. A small request can also outlast a
//! time slice, if its thread was preempted. Yielding then would slow down clients that wait for each reply.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long the shard or a connection does bulk work before it lets other tasks and threads run.
pub const TIME_SLICE: Duration = Duration::from_micros(100);
/// A longer wait for the core shows that a neighbour does not give it back voluntarily.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// After such a wait, the thread keeps its core for this many times as long.
const BACKOFF_FACTOR: u32 = 10;

thread_local! {
    static BACKOFF: Cell<Backoff> = const { Cell::new(Backoff(None)) };
}

/// The time until which a thread does not yield.
#[derive(Clone, Copy)]
struct Backoff(Option<Instant>);

impl Backoff {
    fn after_wait(started: Instant, wait: Duration) -> Self {
        Self((wait > WAIT_MAX).then(|| started + wait * BACKOFF_FACTOR))
    }

    fn is_over(self, now: Instant) -> bool {
        self.0.is_none_or(|until| now >= until)
    }
}

/// Offers the core to other threads. Call it after working for a [`TIME_SLICE`], without holding a shared lock.
pub fn share_core() {
    let started = Instant::now();
    if BACKOFF.get().is_over(started) {
        std::thread::yield_now();
        BACKOFF.set(Backoff::after_wait(started, started.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_suspends_the_yielding() {
        let started = Instant::now();
        for (wait_ms, later_ms, yields) in [(1, 1, true), (4, 4, false), (4, 39, false), (4, 40, true)] {
            let backoff = Backoff::after_wait(started, Duration::from_millis(wait_ms));
            assert_eq!(
                backoff.is_over(started + Duration::from_millis(later_ms)),
                yields,
                "{wait_ms} {later_ms}"
            );
        }
    }
}
