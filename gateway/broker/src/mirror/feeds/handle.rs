//! What a subscription on a mirror asks of the owner: pages, cursors and presence events.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use framegate_storage::Lsn;
use tokio::sync::oneshot;

use super::local::{MirroredFeeds, encode_principal};
use super::messages::{Order, PageOrder};
use crate::feed::{Cursor, PageFuture, PageQuery, Replay};
use crate::lock::LockExt as _;
use crate::presence::{PresenceEvent, RemotePresence};
use crate::types::error::BrokerError;
use crate::types::fence::Wait;

/// Holds a remote subscription until it is dropped.
pub(super) struct RemoteSubscriptionHandle {
    pub(super) feeds: Arc<MirroredFeeds>,
    pub(super) id: u64,
    pub(super) renewed_to: Arc<AtomicU64>,
}

impl Drop for RemoteSubscriptionHandle {
    fn drop(&mut self) {
        self.feeds.leave(self.id);
    }
}

impl Replay for RemoteSubscriptionHandle {
    fn page(&self, query: PageQuery) -> PageFuture {
        let (reply, page) = oneshot::channel();
        let principal = query.authorizer.as_ref().map(|authorizer| encode_principal(authorizer.principal()));
        let plan = Arc::downgrade(&query.plan);
        let mut table = self.feeds.table();
        if let Some(remote) = table.subscriptions.get_mut(&self.id) {
            let order = PageOrder {
                id: self.id,
                after: query.after.0,
                reported_to: query.reported_to.0,
                last_events_at: query.last_events_at.map(|position| position.0),
                events_max: query.events_max,
                bytes_max: query.bytes_max,
                principal,
                is_new: !remote.plan.ptr_eq(&plan),
                retained_after: query.retained.as_ref().map(|retained| retained.after.to_string()),
            };
            remote.page = Some(Box::new((order.clone(), reply)));
            remote.plan = plan;
            if remote.is_joined {
                self.feeds.send(&mut table, Order::Page(order));
            }
        }
        Box::pin(async move { page.await.unwrap_or(Err(BrokerError::Stopping)) })
    }

    fn renew_position(&self, position: Lsn) -> Option<Lsn> {
        Some(Lsn(self.renewed_to.load(Ordering::Acquire))).filter(|renewed| *renewed > position)
    }

    fn cursor(&self, position: Lsn) -> Option<Cursor> {
        Some(self.feeds.table().runs.as_ref()?.cursor(position))
    }

    fn watch_presence(&self) -> Option<Box<dyn RemotePresence>> {
        let inbox = Arc::<PresenceInbox>::default();
        if let Some(remote) = self.feeds.table().subscriptions.get_mut(&self.id) {
            remote.presence = Some(Arc::clone(&inbox));
        }
        let feeds = Arc::clone(&self.feeds);
        Some(Box::new(MirroredPresence { feeds, id: self.id, inbox, is_new: true, fence_wait: None }))
    }
}

/// The presence events of one request. The next request is made when all have been read, so a slow subscriber
/// falls behind at the owner, which then sends the current list.
#[derive(Default)]
pub(super) struct PresenceInbox(Mutex<Inbox>);

#[derive(Default)]
struct Inbox {
    events: VecDeque<PresenceEvent>,
    is_requested: bool,
    waker: Option<Waker>,
}

impl PresenceInbox {
    pub(super) fn is_requested(&self) -> bool {
        self.0.locked().is_requested
    }

    pub(super) fn deliver(&self, events: VecDeque<PresenceEvent>) {
        let mut inbox = self.0.locked();
        inbox.events.extend(events);
        inbox.is_requested = false;
        if let Some(waker) = inbox.waker.take() {
            waker.wake();
        }
    }
}

struct MirroredPresence {
    feeds: Arc<MirroredFeeds>,
    id: u64,
    inbox: Arc<PresenceInbox>,
    is_new: bool,
    /// Set while the watcher waits for the fence to open.
    fence_wait: Option<Wait>,
}

impl RemotePresence for MirroredPresence {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<PresenceEvent> {
        let fence = &self.feeds.fence;
        if self.fence_wait.is_some() || !fence.is_open() {
            let opened = ready!(self.fence_wait.get_or_insert_with(|| fence.wait()).as_mut().poll(context));
            self.fence_wait = None;
            if opened.is_err() {
                return Poll::Pending;
            }
        }
        let mut inbox = self.inbox.0.locked();
        if let Some(event) = inbox.events.pop_front() {
            return Poll::Ready(event);
        }
        inbox.waker = Some(context.waker().clone());
        if inbox.is_requested {
            return Poll::Pending;
        }
        drop(inbox);
        // The table's lock comes first. It also keeps a new owner from being asked twice.
        let mut table = self.feeds.table();
        self.inbox.0.locked().is_requested = true;
        let is_new = std::mem::take(&mut self.is_new);
        if table.subscriptions.get(&self.id).is_some_and(|remote| remote.is_joined) {
            self.feeds.send(&mut table, Order::Presence { id: self.id, is_new });
        }
        Poll::Pending
    }
}
