//! Keep-alive, lifetime and shutdown timers for streaming responses.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// An event from [`Clocks::poll`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tick {
    /// The server is shutting down.
    Stopping,
    /// The stream has reached its maximum lifetime.
    LifetimeOver,
    /// A keep-alive message is due.
    Heartbeat,
}

/// The timers of one stream, combined with the server's shutdown signal.
///
/// A busy stream polls after every event, so polling is cheap while nothing is due.
pub struct Clocks {
    /// The keep-alive interval, and the time of the next keep-alive.
    heartbeat: Option<(Duration, Instant)>,
    ends_at: Option<Instant>,
    stopping: watch::Receiver<bool>,
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// One timer for the earliest deadline.
    sleep: Option<Pin<Box<Sleep>>>,
    /// The deadline of `sleep`.
    due: Option<Instant>,
    /// The waker that is registered with both the signal and the timer.
    armed: Option<Waker>,
}

impl Clocks {
    /// Starts the timers. `None` disables a timer.
    #[must_use]
    pub fn new(
        heartbeat: Option<Duration>,
        lifetime: Option<Duration>,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let now = Instant::now();
        let heartbeat = heartbeat.map(|period| (period, now + period));
        let ends_at = lifetime.map(|lifetime| now + lifetime);
        let stopping = crate::sharding::client_stopping(&stopping);
        let mut signal = stopping.clone();
        let stopped = Box::pin(async move {
            if signal.wait_for(|stopping| *stopping).await.is_err() {
                std::future::pending::<()>().await; // The signal can no longer fire.
            }
        });
        let due = next_deadline(heartbeat, ends_at);
        let sleep = due.map(|at| Box::pin(sleep_until(at)));
        Self { heartbeat, ends_at, stopping, stopped, sleep, due, armed: None }
    }

    /// Returns whether shutdown has begun since the last call.
    pub fn stopping(&mut self) -> bool {
        self.stopping.has_changed().unwrap_or(false) && *self.stopping.borrow_and_update()
    }

    /// Returns whether the lifetime has ended. A stream with a backlog checks this, because it never waits in
    /// [`Self::poll`].
    #[must_use]
    pub fn is_lifetime_over(&self) -> bool {
        self.ends_at.is_some_and(|at| at <= Instant::now())
    }

    /// Polls for the next event.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<Tick> {
        let armed = self.armed.as_ref().is_some_and(|waker| waker.will_wake(context.waker()));
        // Read the clock instead of polling the timer, whose state is shared with other threads.
        let due = armed && self.due.is_some_and(|due| due <= Instant::now());
        if armed && !due && !self.stopping.has_changed().unwrap_or(false) {
            return Poll::Pending;
        }
        self.armed = None;
        // Without `unconstrained`, a task with no cooperative budget left would not register its waker.
        if pin!(unconstrained(self.stopped.as_mut())).poll(context).is_ready() {
            return Poll::Ready(Tick::Stopping);
        }
        if let Some(sleep) = &mut self.sleep
            && pin!(unconstrained(sleep.as_mut())).poll(context).is_ready()
        {
            let now = Instant::now();
            if self.ends_at.is_some_and(|at| at <= now) {
                return Poll::Ready(Tick::LifetimeOver);
            }
            if let Some((period, at)) = &mut self.heartbeat {
                *at = now + *period;
            }
            self.due = next_deadline(self.heartbeat, self.ends_at);
            if let Some(at) = self.due {
                sleep.as_mut().reset(at);
            }
            return Poll::Ready(Tick::Heartbeat);
        }
        self.armed = Some(context.waker().clone());
        Poll::Pending
    }
}

fn next_deadline(heartbeat: Option<(Duration, Instant)>, ends_at: Option<Instant>) -> Option<Instant> {
    heartbeat.map(|(_, at)| at).into_iter().chain(ends_at).min()
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use tokio::task::coop::{consume_budget, has_budget_remaining};

    use super::*;

    fn clocks(heartbeat: Option<u64>, lifetime: Option<u64>) -> (Clocks, watch::Sender<bool>) {
        let (stop, stopping) = watch::channel(false);
        let seconds = |s: Option<u64>| s.map(Duration::from_secs);
        (Clocks::new(seconds(heartbeat), seconds(lifetime), stopping), stop)
    }

    async fn next(clocks: &mut Clocks) -> Tick {
        poll_fn(|context| clocks.poll(context)).await
    }

    /// Polls once after exhausting the task's cooperative budget.
    async fn poll_without_budget(clocks: &mut Clocks) {
        poll_fn(|context| {
            while has_budget_remaining() {
                assert!(pin!(consume_budget()).poll(context).is_ready());
            }
            assert!(clocks.poll(context).is_pending());
            Poll::Ready(())
        })
        .await;
    }

    #[derive(Default)]
    struct WakeCounter(AtomicUsize);

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sends_heartbeats_until_the_lifetime_ends() {
        let start = Instant::now();
        let (mut clocks, _stop) = clocks(Some(20), Some(50));
        assert_eq!(next(&mut clocks).await, Tick::Heartbeat);
        assert_eq!(next(&mut clocks).await, Tick::Heartbeat);
        assert_eq!(next(&mut clocks).await, Tick::LifetimeOver);
        assert_eq!(start.elapsed().as_secs(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn registers_the_waker_without_cooperative_budget() {
        let (mut timed, _stop) = clocks(Some(20), None);
        poll_without_budget(&mut timed).await;
        assert_eq!(next(&mut timed).await, Tick::Heartbeat);
        let (mut untimed, stop) = clocks(None, None);
        poll_without_budget(&mut untimed).await;
        let stopping = tokio::spawn(async move { next(&mut untimed).await });
        tokio::task::yield_now().await;
        stop.send_replace(true);
        assert_eq!(stopping.await.unwrap(), Tick::Stopping);
    }

    #[tokio::test(start_paused = true)]
    async fn wakes_the_most_recent_poller() {
        let (mut clocks, _stop) = clocks(Some(20), None);
        let first = Arc::new(WakeCounter::default());
        let second = Arc::new(WakeCounter::default());
        for task in [&first, &second, &second] {
            let waker = Waker::from(Arc::clone(task));
            assert!(clocks.poll(&mut Context::from_waker(&waker)).is_pending());
        }
        tokio::time::sleep(Duration::from_secs(21)).await;
        assert_eq!((first.0.load(Ordering::SeqCst), second.0.load(Ordering::SeqCst)), (0, 1));
        assert_eq!(next(&mut clocks).await, Tick::Heartbeat);
    }
}
