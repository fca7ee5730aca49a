//! Limits the wait for the next request on an HTTP/1 connection.
//!
//! hyper has one timeout for the idle time and the request head together, and allocates a timer for each
//! request. Its timer therefore only reports that a wait has begun, and the connection times all its waits with
//! one timer of its own.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::detect::Output;
use crate::listeners::ConnectionLimiter;

/// A full server closes a connection that has been idle for this long, to make room for a client that waits.
const EVICTABLE_AFTER: Duration = Duration::from_secs(1);

const NOT_WAITING: u8 = 0;
const NEW_WAIT: u8 = 1;
const TIMED_WAIT: u8 = 2;

/// Whether hyper waits for a request head. This is hyper's timer, which it uses if `header_read_timeout` is set.
#[derive(Clone, Default)]
pub(super) struct HeadWait(Arc<AtomicU8>);

impl HeadWait {
    /// Records that the head has arrived.
    pub(super) fn end(&self) {
        self.0.store(NOT_WAITING, Ordering::Relaxed);
    }
}

impl hyper::rt::Timer for HeadWait {
    fn sleep(&self, _: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.0.store(NEW_WAIT, Ordering::Relaxed);
        Box::pin(Never)
    }

    fn sleep_until(&self, _: std::time::Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep(Duration::ZERO)
    }
}

/// Has no size, so boxing it allocates nothing.
struct Never;

impl hyper::rt::Sleep for Never {}

impl Future for Never {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

/// The timer of one connection.
pub(super) struct IdleTimer {
    idle_timeout: Duration,
    head_timeout: Duration,
    wait: HeadWait,
    output: Output,
    limiter: ConnectionLimiter,
    /// `None` once the head has started.
    idle_deadline: Option<Instant>,
    sleep: Pin<Box<Sleep>>,
    /// Set while the connection may be closed to make room.
    room_wanted: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
}

impl IdleTimer {
    pub(super) fn new(
        idle_timeout: Duration,
        head_timeout: Duration,
        wait: HeadWait,
        output: Output,
        limiter: ConnectionLimiter,
    ) -> Self {
        let sleep = Box::pin(sleep(head_timeout));
        Self {
            idle_timeout,
            head_timeout,
            wait,
            output,
            limiter,
            idle_deadline: None,
            sleep,
            room_wanted: None,
        }
    }

    /// Ready once the connection must close. Call it after every poll of hyper.
    pub(super) fn poll_expired(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.wait.0.load(Ordering::Relaxed) {
            NOT_WAITING => {
                self.room_wanted = None;
                return Poll::Pending;
            }
            NEW_WAIT => {
                self.wait.0.store(TIMED_WAIT, Ordering::Relaxed);
                let now = Instant::now();
                self.idle_deadline = Some(now + self.idle_timeout);
                self.room_wanted = None;
                self.sleep.as_mut().reset(now + self.idle_timeout.min(EVICTABLE_AFTER));
            }
            _ => {}
        }
        if !self.output.follows_input() && self.idle_deadline.take().is_some() {
            self.sleep.as_mut().reset(Instant::now() + self.head_timeout);
            self.room_wanted = None;
        }
        loop {
            if let Some(wanted) = &mut self.room_wanted
                && wanted.as_mut().poll(context).is_ready()
            {
                if self.limiter.is_full() && !self.output.is_unflushed() {
                    return Poll::Ready(());
                }
                *wanted = Box::pin(self.limiter.room_wanted());
                continue;
            }
            ready!(self.sleep.as_mut().poll(context));
            let Some(deadline) = self.idle_deadline.filter(|deadline| Instant::now() < *deadline) else {
                return Poll::Ready(());
            };
            self.sleep.as_mut().reset(deadline);
            self.room_wanted = Some(Box::pin(self.limiter.room_wanted()));
        }
    }
}
