//! Tells one task which of its many subscriptions and presence watchers have been woken.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Wake, Waker};

use tokio::sync::Notify;

use crate::lock::LockExt as _;

#[derive(Clone, Copy)]
pub(super) enum Key {
    Upstream(u32),
    Presence(u64),
}

/// The keys that have been woken, each at most once.
#[derive(Default)]
pub(super) struct ReadyQueue {
    entries: Mutex<VecDeque<Arc<Entry>>>,
    changed: Notify,
}

struct Entry {
    key: Key,
    is_queued: AtomicBool,
    /// Weak, because the queue holds its entries.
    queue: Weak<ReadyQueue>,
}

impl ReadyQueue {
    pub(super) fn waker(self: &Arc<Self>, key: Key) -> Waker {
        Arc::new(Entry { key, is_queued: AtomicBool::new(false), queue: Arc::downgrade(self) }).into()
    }

    pub(super) fn pop(&self) -> Option<Key> {
        let entry = self.entries.locked().pop_front()?;
        entry.is_queued.swap(false, Ordering::AcqRel);
        Some(entry.key)
    }

    /// Waits until the queue has a key. Cancel-safe.
    pub(super) async fn wait(&self) {
        while self.entries.locked().is_empty() {
            self.changed.notified().await;
        }
    }
}

impl Wake for Entry {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel)
            && let Some(queue) = self.queue.upgrade()
        {
            queue.entries.locked().push_back(self);
            queue.changed.notify_one();
        }
    }
}
