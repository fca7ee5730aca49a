//! An unbounded channel with one sender and one receiver.
//!
//! Every connection has one. tokio's channel allocates 1.3 KiB before its first item, and this one 0.1 KiB.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use crate::lock::LockExt as _;

/// An emptied channel frees a larger queue.
const IDLE_CAPACITY_MAX: usize = 32;

#[derive(Debug)]
struct State<T> {
    items: VecDeque<T>,
    waker: Option<Waker>,
    /// Whether either end was dropped.
    is_closed: bool,
}

impl<T> State<T> {
    fn pop(&mut self) -> Option<T> {
        let item = self.items.pop_front();
        if self.items.is_empty() && self.items.capacity() > IDLE_CAPACITY_MAX {
            self.items = VecDeque::new();
        }
        item
    }
}

#[derive(Debug)]
pub(crate) struct Sender<T>(Arc<Mutex<State<T>>>);

#[derive(Debug)]
pub(crate) struct Receiver<T>(Arc<Mutex<State<T>>>);

pub(crate) fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let state = State { items: VecDeque::with_capacity(1), waker: None, is_closed: false };
    let state = Arc::new(Mutex::new(state));
    (Sender(Arc::clone(&state)), Receiver(state))
}

impl<T> Sender<T> {
    /// Queues an item, or drops it if the receiver is gone.
    pub(crate) fn send(&self, item: T) {
        let mut state = self.0.locked();
        if !state.is_closed {
            state.items.push_back(item);
            unlock_and_wake(state);
        }
    }
}

fn unlock_and_wake<T>(mut state: MutexGuard<'_, State<T>>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.locked();
        state.is_closed = true;
        unlock_and_wake(state);
    }
}

impl<T> Receiver<T> {
    /// Returns the next item, or `None` once the sender is gone and all items were received. Cancel-safe.
    pub(crate) async fn recv(&mut self) -> Option<T> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = self.0.locked();
        let item = state.pop();
        if item.is_some() || state.is_closed {
            return Poll::Ready(item);
        }
        if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            state.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.0.locked().pop()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.locked();
        state.is_closed = true;
        // These are dropped outside the lock.
        let _unread = (mem::take(&mut state.items), state.waker.take());
        drop(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiting_receiver_gets_all_items_in_order_and_then_the_end() {
        let (sender, mut receiver) = channel();
        let reader = tokio::spawn(async move {
            let mut items = Vec::new();
            while let Some(item) = receiver.recv().await {
                items.push(item);
            }
            items
        });
        for item in 0..100 {
            tokio::task::yield_now().await;
            sender.send(item);
        }
        tokio::task::yield_now().await;
        drop(sender);
        assert_eq!(reader.await.unwrap(), Vec::from_iter(0..100));
    }

    #[test]
    fn nothing_is_kept_for_a_dropped_receiver() {
        let (sender, receiver) = channel();
        let item = Arc::new(());
        sender.send(Arc::clone(&item));
        drop(receiver);
        sender.send(Arc::clone(&item));
        assert_eq!(Arc::strong_count(&item), 1);
    }
}
