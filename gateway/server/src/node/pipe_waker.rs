//! Wakes a task through the runtime's I/O driver instead of its scheduler.
//!
//! When another thread wakes a task, tokio wakes a worker, and that worker wakes a second one in case there
//! is more work. A task that a file descriptor wakes runs on the worker that already waits for I/O. It also
//! runs in turn with the sockets, so under load it sees all the requests of that turn at once.

use std::fs::File;
use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

struct PipeWaker {
    pipe: File,
    /// Whether the pipe was written to since the last poll began.
    is_woken: AtomicBool,
}

impl Wake for PipeWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            // The pipe cannot fill up, so this fails only after the task has ended.
            let _ = (&self.pipe).write_all(&[0]);
        }
    }
}

/// Runs a future, and passes each of its wake-ups through a pipe. If that fails, wakes it in the usual way.
pub(super) async fn run(mut future: Pin<Box<dyn Future<Output = ()> + Send>>) {
    if let Err(error) = run_with_pipe(future.as_mut()).await {
        tracing::warn!(%error, "cannot wake the runtime through a pipe; publishes will use more CPU");
        future.await;
    }
}

async fn run_with_pipe(mut future: Pin<&mut (dyn Future<Output = ()> + Send)>) -> io::Result<()> {
    let (sender, mut receiver) = pipe::pipe()?;
    let pipe_waker =
        Arc::new(PipeWaker { pipe: sender.into_nonblocking_fd()?.into(), is_woken: false.into() });
    let waker = Waker::from(Arc::clone(&pipe_waker));
    while future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        // A read that does not fill the buffer tells tokio that the pipe is empty, which saves a second one.
        if receiver.read(&mut [0; 8]).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        pipe_waker.is_woken.swap(false, Ordering::AcqRel);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;

    #[tokio::test]
    async fn wake_ups_before_a_turn_cause_one_poll_after_the_ready_tasks() {
        let (log, mut entries) = tokio::sync::mpsc::unbounded_channel();
        let mut polls = 0;
        let future = poll_fn(move |context| {
            polls += 1;
            log.send("poll").unwrap();
            if polls == 3 {
                return Poll::Ready(());
            }
            std::thread::scope(|scope| {
                let waker = context.waker();
                scope.spawn(move || (0..3).for_each(|_| waker.wake_by_ref()));
            });
            let log = log.clone();
            tokio::spawn(async move { log.send("other").unwrap() });
            Poll::Pending
        });
        tokio::spawn(run(Box::pin(future))).await.unwrap();
        let entries: Vec<_> = std::iter::from_fn(|| entries.try_recv().ok()).collect();
        assert_eq!(entries, ["poll", "other", "poll", "other", "poll"]);
    }
}
