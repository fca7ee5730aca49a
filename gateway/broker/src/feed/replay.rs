//! The interface through which a subscription reads events that are not in the in-memory ring buffer.
//!
//! A *watch* owns that buffer and identifies the subscription's topic patterns.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use framegate_storage::Lsn;

use super::authorizer::TopicAuthorizer;
use super::plan::Plan;
use crate::lock::LockExt as _;
use crate::presence::RemotePresence;
use crate::types::cursor::Cursor;
use crate::types::error::BrokerError;
use crate::types::ids::WatchId;
use crate::types::message::SharedEvent;
use crate::types::name::Name;

/// A request for the next retained events of a subscription.
pub(crate) struct PageQuery {
    pub(crate) watch: WatchId,
    pub(crate) after: Lsn,
    /// The previous page's `reported_to`, so that each loss is reported once.
    pub(crate) reported_to: Lsn,
    /// If set, the page has only the last event that each topic had at this position, and reports no loss.
    pub(crate) last_events_at: Option<Lsn>,
    pub(crate) events_max: usize,
    /// The page ends once it has this many frame bytes.
    pub(crate) bytes_max: usize,
    /// Excludes the topics that the user may not read, together with their losses.
    pub(crate) authorizer: Option<Box<TopicAuthorizer>>,
    /// What the shard keeps between the pages of one replay.
    pub(crate) plan: Arc<Mutex<Option<Plan>>>,
    /// If set, the page has retained messages in the order of their names, instead of stored events.
    pub(crate) retained: Option<Box<RetainedQuery>>,
}

/// Selects the retained messages of a page.
pub(crate) struct RetainedQuery {
    /// The name after which the page starts. It is empty for the first page.
    pub(crate) after: Name,
    /// A vhost and a pattern whose messages are all listed. Without them, the page has the watch's messages, except
    /// for those whose topic has a stored event.
    pub(crate) listing: Option<(Name, Name)>,
}

impl RetainedQuery {
    pub(crate) fn of_watch(after: Name) -> Box<Self> {
        Box::new(Self { after, listing: None })
    }
}

impl PageQuery {
    pub(crate) fn plan(&self) -> MutexGuard<'_, Option<Plan>> {
        self.plan.locked()
    }
}

/// A page of events read from the store.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The events after the requested position, in log order.
    pub(crate) events: Vec<SharedEvent>,
    /// The position up to which all retained events have been returned. It is never below `after`. Unless the
    /// page is truncated, it covers every event pushed to the watch before the call.
    pub(crate) complete_to: Lsn,
    /// The end of a gap, if events after `after` were removed and that loss has not been reported. No
    /// retained event lies in the gap, so this equals `after` if a retained event comes next.
    pub(crate) trimmed_to: Option<Lsn>,
    /// The log's newest LSN when the page was read. The page reports all losses up to it.
    pub(crate) reported_to: Lsn,
    /// The name after which more retained messages may follow. The user may have no permission to read it.
    pub(crate) retained_after: Option<Name>,
}

pub(crate) type PageFuture = Pin<Box<dyn Future<Output = Result<Page, BrokerError>> + Send>>;

/// Reads retained events from the store.
pub(crate) trait Replay: Send + Sync {
    /// Reads a page that advances beyond the query's position, if the log does. The future holds no lock and
    /// may be dropped.
    ///
    /// # Errors
    /// Fails if the broker is stopping or storage has failed. Either ends the subscription.
    fn page(&self, query: PageQuery) -> PageFuture;

    /// If `position` is too old to prove that a subscriber has missed nothing, returns a position up to which
    /// all events have been pushed to their watches.
    fn renew_position(&self, _position: Lsn) -> Option<Lsn> {
        None
    }

    /// Returns the cursor of a position, if the subscription can outlive the run in which it started.
    fn cursor(&self, _position: Lsn) -> Option<Cursor> {
        None
    }

    /// Starts watching the presence of the subscription's topics, if another node keeps it.
    fn watch_presence(&self) -> Option<Box<dyn RemotePresence>> {
        None
    }
}
