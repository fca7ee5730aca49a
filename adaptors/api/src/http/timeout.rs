//! The request timeout, which a route can extend by the time that its client asked to wait.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

tokio::task_local! {
    static EXTENSION: Cell<Duration>;
}

/// Runs a request handler. Returns `None` if it takes longer than `limit` plus its extensions.
pub async fn with_timeout<T>(mut limit: Duration, handler: impl Future<Output = T>) -> Option<T> {
    let timed = async {
        let mut handler = pin!(handler);
        loop {
            let output = tokio::time::timeout(limit, &mut handler).await.ok();
            limit = EXTENSION.with(Cell::take);
            if output.is_some() || limit.is_zero() {
                return output;
            }
        }
    };
    EXTENSION.scope(Cell::default(), timed).await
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
