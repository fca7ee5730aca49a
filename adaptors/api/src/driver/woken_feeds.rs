//! Records which of a connection's topic subscriptions have been woken.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use framegate_broker::ConsumerId;
use framegate_broker::lock::LockExt as _;
use futures_util::task::AtomicWaker;

/// The subscriptions to poll, in the order of their wake-ups.
#[derive(Default)]
pub(super) struct WokenFeeds {
    queue: Mutex<VecDeque<ConsumerId>>,
    task: AtomicWaker,
}

impl WokenFeeds {
    /// Creates the waker of a subscription, and queues its first poll.
    pub(super) fn add(self: &Arc<Self>, consumer: ConsumerId) -> Arc<FeedWaker> {
        let waker = Arc::new(FeedWaker { consumer, is_queued: false.into(), woken: Arc::clone(self) });
        waker.enqueue();
        waker
    }

    /// Registers the task for the next wake-up, and returns the number of queued subscriptions.
    pub(super) fn register(&self, task: &Waker) -> usize {
        self.task.register(task);
        self.queue().len()
    }

    /// Takes the next subscription, which may have ended since it was woken.
    pub(super) fn pop(&self) -> Option<ConsumerId> {
        self.queue().pop_front()
    }

    fn queue(&self) -> MutexGuard<'_, VecDeque<ConsumerId>> {
        self.queue.locked()
    }
}

/// The waker of one subscription.
pub(super) struct FeedWaker {
    consumer: ConsumerId,
    is_queued: AtomicBool,
    woken: Arc<WokenFeeds>,
}

impl FeedWaker {
    /// Queues the subscription without waking the task.
    pub(super) fn enqueue(&self) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.woken.queue().push_back(self.consumer);
        }
    }

    /// Returns the waker for polling a subscription that was taken from the queue.
    pub(super) fn rearm(self: &Arc<Self>) -> Waker {
        self.is_queued.swap(false, Ordering::AcqRel);
        Waker::from(Arc::clone(self))
    }
}

impl Wake for FeedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.enqueue();
        self.woken.task.wake();
    }
}
