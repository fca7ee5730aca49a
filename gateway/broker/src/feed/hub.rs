//! Wakes large sets of subscribers from a runtime task.
//!
//! This keeps the shard from spending a pass on thousands of wake-ups. A *watch* is the state shared by all
//! subscriptions to one topic pattern.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

use super::waiters::Wakers;
use super::watch::Watch;
use crate::lock::LockExt as _;

/// The number of waiters up to which the caller wakes them directly, which takes about 5 µs.
const DIRECT_MAX: usize = 64;

/// A cloneable handle to the wake-up queue.
#[derive(Debug, Default, Clone)]
pub(crate) struct Hub(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queue: Mutex<Queue>,
    not_empty: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    /// Each watch appears at most once, as enforced by its `Queued` flag.
    watches: Vec<Arc<Watch>>,
    /// The number of tasks running the hub. Without one, callers wake subscribers directly.
    runners: usize,
}

/// Whether a watch is in the hub's queue.
#[derive(Debug, Default)]
pub(super) struct Queued(AtomicBool);

impl Hub {
    /// Wakes the watch's subscribers, directly or through the hub task. Call this once per pass, after the
    /// last `push`. It does not block.
    pub(crate) fn wake(&self, watch: &Arc<Watch>) {
        if watch.waiting() > DIRECT_MAX && self.0.try_enqueue(watch) {
            self.0.not_empty.notify_one();
        } else {
            watch.wake();
        }
    }

    #[cfg(any(test, feature = "measure"))]
    pub(crate) async fn run(self) {
        self.run_with(|wakers| wakers.into_iter().for_each(Waker::wake)).await;
    }

    /// Passes the wakers of each watch to `wake`. Dropping the future performs all pending wake-ups.
    pub(crate) async fn run_with(self, wake: fn(Vec<Waker>)) {
        let running = RunnerGuard::new(&self.0);
        let mut wakers = Wakers::new();
        loop {
            running.0.not_empty.notified().await;
            while let Some(watch) = running.0.next() {
                watch.take_waiting(&mut wakers);
                drop(watch);
                wake(wakers.drain(..).collect());
                // Yielding keeps the run queue short when many watches have events.
                let has_more = !running.0.queue().watches.is_empty();
                if has_more {
                    yield_now().await;
                }
            }
        }
    }
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.locked()
    }

    /// Queues a watch. Returns `false` if no task is running the hub.
    fn try_enqueue(&self, watch: &Arc<Watch>) -> bool {
        let mut queue = self.queue();
        if queue.runners > 0 && !watch.queued().0.swap(true, Ordering::AcqRel) {
            queue.watches.push(Arc::clone(watch));
        }
        queue.runners > 0
    }

    fn next(&self) -> Option<Arc<Watch>> {
        let watch = self.queue().watches.pop()?;
        // Clear the flag before waking, so that any later event queues the watch again.
        watch.queued().0.store(false, Ordering::Release);
        Some(watch)
    }
}

/// Registers a task as running the hub until dropped.
struct RunnerGuard<'a>(&'a Shared);

impl<'a> RunnerGuard<'a> {
    fn new(shared: &'a Shared) -> Self {
        shared.queue().runners += 1;
        Self(shared)
    }
}

impl Drop for RunnerGuard<'_> {
    fn drop(&mut self) {
        self.0.queue().runners -= 1;
        while let Some(watch) = self.0.next() {
            watch.wake();
        }
    }
}

/// Yields so that other tasks can run, on any runtime.
pub(crate) async fn yield_now() {
    let mut yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
