//! Lets one task write an event to many idle subscribers. Internal to the workspace.
//!
//! A batch polls its connections twice: first they all encode the event, and then they all write it. That costs less
//! CPU time than running each connection's task, which alternates between encoding and system calls.
//!
//! Any other wake-up, such as input, a timer or space in a full socket, goes to the connection's own task.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use bytes::BytesMut;
use futures_util::task::AtomicWaker;

use crate::lock::LockExt as _;

/// The number of connections in a batch. It is small, so that their state stays in the CPU cache between the polls.
pub const CONNECTIONS_MAX: usize = 32;
/// The most output whose write a connection may defer, and the size of the largest spare buffer.
pub const DEFERRED_BYTES_MAX: usize = 4096;

/// Why a connection is being polled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Its own task is running.
    Task,
    /// A batch has an event for it. It may call [`defer_write`].
    Encode,
    /// It has called [`defer_write`], and need only write its output.
    Write,
}

thread_local! {
    static STAGE: Cell<Stage> = const { Cell::new(Stage::Task) };
    static IS_DEFERRED: Cell<bool> = const { Cell::new(false) };
    /// Whether wake-ups add their connection to `WOKEN`.
    static IS_COLLECTING: Cell<bool> = const { Cell::new(false) };
    static WOKEN: RefCell<Vec<Arc<Connection>>> = const { RefCell::new(Vec::new()) };
    static SPARE_BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Returns the reason for the current poll.
#[inline]
#[must_use]
pub fn stage() -> Stage {
    STAGE.get()
}

/// Requests a second poll, in [`Stage::Encode`]. Another task may poll the connection first, so every poll must
/// start by writing the deferred output.
#[inline]
pub fn defer_write() {
    IS_DEFERRED.set(true);
}

/// Returns an empty output buffer. Each thread keeps enough for a batch, so that an idle connection needs none.
#[must_use]
pub fn take_buffer() -> BytesMut {
    SPARE_BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default()
}

/// Keeps a buffer for [`take_buffer`], unless it is large.
pub fn recycle_buffer(mut buffer: BytesMut) {
    buffer.clear();
    SPARE_BUFFERS.with_borrow_mut(|spare| {
        // Unlike `capacity`, `try_reclaim` includes the part of the allocation that has been written.
        if spare.len() < CONNECTIONS_MAX && !buffer.try_reclaim(DEFERRED_BYTES_MAX + 1) {
            spare.push(buffer);
        }
    });
}

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

enum State {
    Running(Work, Waker),
    /// Holds a panic until the connection's own task resumes it.
    Ended(std::thread::Result<()>),
}

/// A connection's future, which its own task shares with the batches.
struct Connection {
    state: Mutex<State>,
    task: AtomicWaker,
}

impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        if IS_COLLECTING.get() {
            // Polling here could deadlock, because the caller may hold a lock.
            WOKEN.with_borrow_mut(|woken| woken.push(self));
        } else {
            self.task.wake();
        }
    }
}

impl Connection {
    fn poll_in_task(&self, context: &Context<'_>) -> Poll<()> {
        self.task.register(context.waker());
        let mut state = self.state.locked();
        if let State::Running(work, waker) = &mut *state
            && work.as_mut().poll(&mut Context::from_waker(waker)).is_pending()
        {
            return Poll::Pending;
        }
        if let State::Ended(Err(panic)) = std::mem::replace(&mut *state, State::Ended(Ok(()))) {
            resume_unwind(panic);
        }
        Poll::Ready(())
    }

    /// Polls the future. Wakes its own task if it ends, or if another thread is polling it.
    fn poll_in_batch(&self, stage: Stage) {
        if let Ok(mut state) = self.state.try_lock() {
            let State::Running(work, waker) = &mut *state else { return };
            STAGE.set(stage);
            let polled =
                catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(&mut Context::from_waker(waker))));
            STAGE.set(Stage::Task);
            if matches!(polled, Ok(Poll::Pending)) {
                return;
            }
            *state = State::Ended(polled.map(drop));
        }
        self.task.wake();
    }
}

/// Drops the future together with its task. The future's wakers would otherwise keep it alive.
struct Owner(Arc<Connection>);

impl Future for Owner {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.poll_in_task(context)
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        *self.0.state.locked() = State::Ended(Ok(()));
    }
}

/// Runs a connection, and lets batches poll it too. It must not depend on task-local values of the caller.
pub fn run(work: Work) -> impl Future<Output = ()> {
    let owner =
        Owner(Arc::new(Connection { state: Mutex::new(State::Ended(Ok(()))), task: AtomicWaker::new() }));
    *owner.0.state.locked() = State::Running(work, Waker::from(Arc::clone(&owner.0)));
    owner
}

/// Polls the connections that `wake` wakes as one batch. Subscribers that do not use [`run`] are woken as usual.
pub fn deliver(wake: impl FnOnce()) {
    IS_COLLECTING.set(true);
    let result = catch_unwind(AssertUnwindSafe(wake));
    IS_COLLECTING.set(false);
    let mut woken = WOKEN.take();
    woken.retain(|connection| {
        connection.poll_in_batch(Stage::Encode);
        IS_DEFERRED.take()
    });
    for connection in woken.drain(..) {
        connection.poll_in_batch(Stage::Write);
    }
    WOKEN.set(woken);
    if let Err(panic) = result {
        resume_unwind(panic);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::sync::oneshot;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn batch_encodes_for_all_connections_before_it_writes() {
        let polls = Arc::new(Mutex::new(Vec::new()));
        let [first, second] = [0, 1].map(|number| {
            let waker = Arc::new(AtomicWaker::new());
            let polls = Arc::clone(&polls);
            let registered = Arc::clone(&waker);
            tokio::spawn(run(Box::pin(poll_fn(move |context| {
                registered.register(context.waker());
                polls.locked().push((number, stage()));
                if stage() == Stage::Encode {
                    defer_write();
                }
                Poll::<()>::Pending
            }))));
            waker
        });
        yield_now().await;
        polls.locked().clear();
        deliver(|| {
            first.wake();
            second.wake();
        });
        second.wake();
        yield_now().await;
        assert_eq!(
            *polls.locked(),
            [(0, Stage::Encode), (1, Stage::Encode), (0, Stage::Write), (1, Stage::Write), (1, Stage::Task)]
        );
    }

    #[tokio::test]
    async fn end_or_panic_in_a_batch_reaches_the_task() {
        for panics in [false, true] {
            let (sender, receiver) = oneshot::channel::<bool>();
            let task = tokio::spawn(run(Box::pin(async move { assert_eq!(receiver.await, Ok(false)) })));
            yield_now().await;
            deliver(|| sender.send(panics).unwrap());
            assert_eq!(task.await.is_err(), panics);
        }
    }

    #[tokio::test]
    async fn busy_connection_is_left_to_its_task() {
        let mut is_woken = false;
        let work = poll_fn(move |context| {
            if std::mem::replace(&mut is_woken, true) {
                return Poll::Ready(());
            }
            deliver(|| context.waker().wake_by_ref());
            Poll::Pending
        });
        run(Box::pin(work)).await;
    }

    #[tokio::test]
    async fn aborting_the_task_drops_the_connection() {
        let (sender, receiver) = oneshot::channel::<()>();
        let task = tokio::spawn(run(Box::pin(async move { receiver.await.unwrap() })));
        yield_now().await;
        task.abort();
        assert!(task.await.is_err());
        assert!(sender.is_closed());
    }
}
