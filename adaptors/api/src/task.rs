//! Spawning of tasks off the message path.
//!
//! tokio compiles its task machinery again for every type of future or closure. These functions box their
//! argument, so that all callers share one copy.

use std::any::Any;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

type AnyOutput = Box<dyn Any + Send>;

/// Starts a task like [`tokio::spawn`], and discards its output.
pub fn spawn(future: impl Future + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(future.map(drop)))
}

/// Starts a task at once, and returns a future of its output. Dropping that future does not cancel the task.
pub fn run<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    future: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    output(run_boxed(Box::pin(future.map(erase))))
}

/// Does the same as [`run`] for a blocking call, on a thread of tokio's blocking pool.
pub fn run_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    call: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    output(run_blocking_boxed(Box::new(move || erase(call()))))
}

fn erase<T: Send + 'static>(output: T) -> AnyOutput {
    Box::new(output)
}

async fn output<T: 'static>(task: JoinHandle<AnyOutput>) -> Result<T, JoinError> {
    Ok(*task.await?.downcast().expect("the task boxed a value of this type"))
}

fn spawn_boxed(future: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(future)
}

fn run_boxed(future: BoxFuture<'static, AnyOutput>) -> JoinHandle<AnyOutput> {
    tokio::spawn(future)
}

fn run_blocking_boxed(call: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
    tokio::task::spawn_blocking(call)
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn outputs_and_panics_reach_the_caller() {
        assert_eq!(run(async { "async" }).await.ok(), Some("async"));
        assert_eq!(run_blocking(|| 7_u8).await.ok(), Some(7));
        assert!(run_blocking::<(), _>(|| panic!("expected")).await.is_err_and(|error| error.is_panic()));
    }

    #[tokio::test]
    async fn task_finishes_after_its_caller_has_gone() {
        let (sender, receiver) = oneshot::channel();
        drop(run(async { sender.send(1) }));
        assert_eq!(receiver.await, Ok(1));
    }
}
