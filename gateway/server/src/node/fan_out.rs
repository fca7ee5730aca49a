//! Divides the subscribers of a busy topic among the runtime's threads, which serve them in batches.

use std::task::Waker;

use framegate_broker::feed::batch;
use tokio::runtime::Handle;

/// The number of batches after which a task yields. Their writes must fit into tokio's budget of 128 operations.
const BATCHES_MAX: usize = 3;

/// Moves the wakers to at most one task for each thread.
pub(crate) fn spawn_deliveries(mut wakers: Vec<Waker>) {
    let runtime = Handle::current();
    let share = wakers.len().div_ceil(runtime.metrics().num_workers()).max(batch::CONNECTIONS_MAX);
    while wakers.len() > share {
        let part = wakers.split_off(wakers.len() - share);
        runtime.spawn(PendingWakers(part.into_iter()).deliver());
    }
    runtime.spawn(PendingWakers(wakers.into_iter()).deliver());
}

/// Wakers that are guaranteed to be woken, at the latest on drop.
struct PendingWakers(std::vec::IntoIter<Waker>);

impl PendingWakers {
    async fn deliver(mut self) {
        loop {
            for _ in 0..BATCHES_MAX {
                batch::deliver(|| self.wake(batch::CONNECTIONS_MAX));
                if self.0.as_slice().is_empty() {
                    return;
                }
            }
            // Unlike a plain wake-up, this lets the runtime poll the sockets first.
            tokio::task::yield_now().await;
        }
    }

    fn wake(&mut self, count: usize) {
        self.0.by_ref().take(count).for_each(Waker::wake);
    }
}

impl Drop for PendingWakers {
    fn drop(&mut self) {
        self.wake(usize::MAX);
    }
}
