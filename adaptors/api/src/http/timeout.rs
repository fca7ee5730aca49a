//! The request timeout, which a route can extend by the time that its client asked to wait.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};
use std::time::Duration;

use tokio::task::unconstrained;
use tokio::time::{Sleep, sleep};

tokio::task_local! {
    static EXTENSION: Cell<Duration>;
}

/// Runs a request handler. Returns `None` if it takes longer than `limit` plus its extensions.
pub async fn with_timeout<T>(limit: Duration, handler: impl Future<Output = T>) -> Option<T> {
    with_timer(pin!(sleep(limit)), pin!(handler)).await
}

/// Like [`with_timeout`], with a timer that is set to the limit. Postponing the timer of an earlier request is
/// cheaper than starting a new one.
pub fn with_timer<F: Future + Unpin>(
    mut timer: Pin<&mut Sleep>,
    mut handler: F,
) -> impl Future<Output = Option<F::Output>> {
    let timed = poll_fn(move |context| {
        if let Poll::Ready(output) = Pin::new(&mut handler).poll(context) {
            return Poll::Ready(Some(output));
        }
        loop {
            // Unconstrained, because a handler that always uses up the task's budget must time out too.
            ready!(pin!(unconstrained(timer.as_mut())).poll(context));
            match EXTENSION.with(Cell::take) {
                Duration::ZERO => return Poll::Ready(None),
                extension => timer.set(sleep(extension)),
            }
        }
    });
    EXTENSION.scope(Cell::default(), timed)
}

/// Extends the timeout of the current request by `wait`, which the caller must bound.
pub fn extend_timeout(wait: Duration) {
    // Outside `with_timeout` there is nothing to extend.
    let _ = EXTENSION.try_with(|extension| extension.set(extension.get().saturating_add(wait)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn extension_is_added_to_the_limit_once() {
        for (extension_s, work_s, completes) in
            [(0, 29, true), (0, 31, false), (60, 89, true), (60, 91, false)]
        {
            let handler = async {
                extend_timeout(Duration::from_secs(extension_s));
                tokio::time::sleep(Duration::from_secs(work_s)).await;
            };
            assert_eq!(with_timeout(Duration::from_secs(30), handler).await.is_some(), completes);
        }
    }
}
