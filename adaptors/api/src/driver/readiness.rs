//! Avoids polling a socket for input when its task was woken for another reason.
//!
//! Polling a WebSocket is expensive, and most wakeups are for output.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Records whether the socket has called its waker. Starts ready.
#[derive(Debug)]
pub(super) struct ReadReadiness {
    shared: Arc<Shared>,
    /// The waker passed to the socket.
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

impl ReadReadiness {
    pub(super) fn new() -> Self {
        let shared = Arc::new(Shared { ready: AtomicBool::new(true), task: AtomicWaker::new() });
        Self { waker: Waker::from(Arc::clone(&shared)), shared }
    }

    /// Calls `poll_socket` only if the socket may be readable.
    pub(super) fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        poll_socket: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.shared.task.register(cx.waker());
        if !self.shared.ready.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let result = poll_socket(&mut Context::from_waker(&self.waker));
        if result.is_ready() {
            // More input may be buffered, and no wakeup will announce it.
            self.shared.ready.store(true, Ordering::Release);
        }
        result
    }
}
