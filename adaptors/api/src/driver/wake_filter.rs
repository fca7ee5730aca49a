//! Skips an expensive poll when its task was woken for another reason.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Records whether a source of events has called its waker. Starts ready.
#[derive(Debug)]
pub(super) struct WakeFilter {
    shared: Arc<Shared>,
    /// The waker passed to the source.
    waker: Waker,
}

#[derive(Debug)]
struct Shared {
    ready: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Set the flag first, so that a task that registers in between sees it.
        self.ready.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl WakeFilter {
    pub(super) fn new() -> Self {
        let shared = Arc::new(Shared { ready: AtomicBool::new(true), task: AtomicWaker::new() });
        Self { waker: Waker::from(Arc::clone(&shared)), shared }
    }

    /// Wakes the task, and lets the next poll through.
    pub(super) fn wake(&self) {
        self.shared.wake_by_ref();
    }

    /// Calls `poll_source` only if the source may be ready.
    pub(super) fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        poll_source: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.shared.task.register(cx.waker());
        if !self.shared.ready.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let result = poll_source(&mut Context::from_waker(&self.waker));
        if result.is_ready() {
            // The source may have more, and no wakeup will announce it.
            self.shared.ready.store(true, Ordering::Release);
        }
        result
    }
}
