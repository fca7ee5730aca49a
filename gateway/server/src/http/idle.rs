//! Limits the wait for the next request on an HTTP/1 connection.
//!
//! hyper has one timeout for the idle time and the request head together. This timer lets it expire early once
//! the head has started.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, Sleep, sleep_until};

use super::detect::Output;

/// The minimum interval at which an idle connection checks whether the server is full.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The timer of one connection. hyper's `header_read_timeout` must be the idle timeout.
#[derive(Clone)]
pub(super) struct IdleTimer {
    pub(super) head_timeout: Duration,
    pub(super) output: Output,
    /// The free permits of `limits.connections_max`.
    pub(super) permits: Arc<Semaphore>,
}

impl IdleTimer {
    fn next_check(&self, idle_deadline: Instant) -> Instant {
        idle_deadline.min(Instant::now() + self.head_timeout.max(CHECK_INTERVAL_MIN))
    }
}

impl hyper::rt::Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let sleep = Box::pin(sleep_until(self.next_check(deadline.into())));
        Box::pin(Wait { timer: self.clone(), idle_deadline: Some(deadline.into()), sleep })
    }

    fn now(&self) -> std::time::Instant {
        Instant::now().into_std()
    }
}

/// The wait for one request head. hyper polls it after every read that leaves the head incomplete.
struct Wait {
    timer: IdleTimer,
    /// `None` once the head has started.
    idle_deadline: Option<Instant>,
    sleep: Pin<Box<Sleep>>,
}

impl hyper::rt::Sleep for Wait {}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { timer, idle_deadline, sleep } = self.get_mut();
        if !timer.output.follows_input() && idle_deadline.take().is_some() {
            sleep.as_mut().reset(Instant::now() + timer.head_timeout);
        }
        loop {
            ready!(sleep.as_mut().poll(context));
            // On a full server, an idle connection makes room for the clients that wait.
            let has_room = timer.permits.available_permits() > 0;
            match idle_deadline.filter(|deadline| has_room && Instant::now() < *deadline) {
                Some(deadline) => sleep.as_mut().reset(timer.next_check(deadline)),
                None => return Poll::Ready(()),
            }
        }
    }
}
