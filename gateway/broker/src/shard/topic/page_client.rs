//! Lets a subscriber's task request retained events from the shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use framegate_storage::Lsn;
use tokio::sync::oneshot;

use crate::feed::{PageFuture, PageQuery, Replay};
use crate::shard::command::{Command, CommandSender, PageRequest};
use crate::shared::Shared;
use crate::types::ids::WatchId;

/// Implements `Replay` by sending each request for a page of events to the shard. All subscriptions share it.
pub(super) struct PageClient {
    shared: Arc<Shared>,
    commands: CommandSender,
    /// A cursor before this position gets a loss notice, whatever its topics.
    resumable_from: AtomicU64,
    /// All events up to this position have been pushed to their watches.
    pushed_to: AtomicU64,
}

impl PageClient {
    pub(super) fn new(shared: Arc<Shared>, commands: CommandSender) -> Self {
        Self { shared, commands, resumable_from: AtomicU64::new(0), pushed_to: AtomicU64::new(0) }
    }

    pub(super) fn publish_positions(&self, resumable_from: Lsn, pushed_to: Lsn) {
        self.pushed_to.store(pushed_to.0, Ordering::Release);
        self.resumable_from.store(resumable_from.0, Ordering::Release);
    }

    pub(super) fn unsubscribe(&self, watch: WatchId) {
        self.shared.subscriptions.fetch_sub(1, Ordering::Relaxed);
        self.commands.send(Command::Unsubscribe(watch));
    }
}

impl Replay for PageClient {
    fn page(&self, query: PageQuery) -> PageFuture {
        let shared = Arc::clone(&self.shared);
        let commands = self.commands.clone();
        Box::pin(async move {
            let (reply, response) = oneshot::channel();
            commands.send(Command::Page(PageRequest { query, reply }));
            response.await.unwrap_or_else(|_| Err(shared.closed_error()))
        })
    }

    fn renew_position(&self, position: Lsn) -> Option<Lsn> {
        let is_too_old = position.0 < self.resumable_from.load(Ordering::Acquire);
        is_too_old.then(|| Lsn(self.pushed_to.load(Ordering::Acquire)))
    }
}
