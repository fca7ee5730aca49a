//! Limits the wait for the next request on an HTTP/1 connection.
//!
//! hyper has one timeout for the idle time and the request head together. This timer lets it expire early once
//! the head has started.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::detect::Output;
use crate::listeners::ConnectionLimiter;

/// A full server closes a connection that has been idle for this long, to make room for a client that waits.
const EVICTABLE_AFTER: Duration = Duration::from_secs(1);

/// The timer of one connection. hyper's `header_read_timeout` must be the idle timeout.
#[derive(Clone)]
pub(super) struct IdleTimer {
    pub(super) head_timeout: Duration,
    pub(super) output: Output,
    pub(super) limiter: ConnectionLimiter,
}

impl hyper::rt::Timer for IdleTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        let deadline = Instant::from(deadline);
        let sleep = Box::pin(sleep_until(deadline.min(Instant::now() + EVICTABLE_AFTER)));
        Box::pin(Wait { timer: self.clone(), idle_deadline: Some(deadline), sleep, room_wanted: None })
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
    /// Set while the connection may be closed to make room.
    room_wanted: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl hyper::rt::Sleep for Wait {}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { timer, idle_deadline, sleep, room_wanted } = self.get_mut();
        if !timer.output.follows_input() && idle_deadline.take().is_some() {
            sleep.as_mut().reset(Instant::now() + timer.head_timeout);
            *room_wanted = None;
        }
        loop {
            if let Some(wanted) = room_wanted
                && wanted.as_mut().poll(context).is_ready()
            {
                if timer.limiter.is_full() && !timer.output.is_unflushed() {
                    return Poll::Ready(());
                }
                *wanted = Box::pin(timer.limiter.room_wanted());
                continue;
            }
            ready!(sleep.as_mut().poll(context));
            let Some(deadline) = idle_deadline.filter(|deadline| Instant::now() < *deadline) else {
                return Poll::Ready(());
            };
            sleep.as_mut().reset(deadline);
            *room_wanted = Some(Box::pin(timer.limiter.room_wanted()));
        }
    }
}
