//! Runs the connections of a listener, and drops those that remain after the grace period.
//!
//! One task waits for that signal on behalf of all connections, each of which would need 400 bytes to do so itself.

use std::sync::{Arc, Mutex};

use framegate_broker::lock::LockExt as _;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::shutdown::signalled;

/// The list of tasks, which is `None` once they have been aborted.
pub(super) struct ConnectionTasks(Arc<Mutex<Option<Vec<AbortHandle>>>>);

impl ConnectionTasks {
    /// Creates a list whose tasks are aborted when `abort` is set, even if the list has been dropped.
    pub(super) fn until(mut abort: watch::Receiver<bool>) -> Self {
        let tasks = Arc::new(Mutex::new(Some(Vec::<AbortHandle>::new())));
        let remaining = Arc::clone(&tasks);
        tokio::spawn(async move {
            signalled(&mut abort).await;
            let remaining = remaining.locked().take();
            remaining.iter().flatten().for_each(AbortHandle::abort);
        });
        Self(tasks)
    }

    pub(super) fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.0.locked();
        let Some(tasks) = &mut *tasks else { return };
        // Ended tasks are forgotten whenever the list has doubled, which takes constant time per connection.
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| !task.is_finished());
            tasks.shrink_to(2 * tasks.len());
            tasks.reserve_exact(tasks.len());
        }
        tasks.push(tokio::spawn(connection).abort_handle());
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn ended_tasks_are_forgotten_and_the_others_are_aborted() {
        let (abort, aborted) = watch::channel(false);
        let tasks = ConnectionTasks::until(aborted);
        let (sender, receiver) = oneshot::channel::<()>();
        tasks.spawn(async move {
            let _sender = sender;
            std::future::pending::<()>().await;
        });
        for _ in 0..100 {
            tasks.spawn(async {});
            tokio::task::yield_now().await;
        }
        assert!(tasks.0.locked().as_ref().is_some_and(|tasks| tasks.len() <= 4));
        drop(tasks);
        abort.send_replace(true);
        assert!(receiver.await.is_err());
    }
}
