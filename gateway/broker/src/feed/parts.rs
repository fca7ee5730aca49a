//! The inputs from which the broker builds a subscription.
//!
//! A *watch* buffers the recent events of one set of topic patterns. A *loss* is a range of events that the
//! subscriber can no longer receive.

use std::sync::Arc;

use framegate_storage::{Generation, Lsn};

use super::authorizer::TopicAuthorizer;
use super::replay::Replay;
use super::runs::Runs;
use super::watch::Watch;
use crate::types::cursor::Cursor;
use crate::types::ids::WatchId;

/// The resolved starting point of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// The next event pushed.
    Live,
    /// The first retained event after this position.
    After(Lsn),
    /// The last event that each topic had at position `at`, and then every later event. All of those last
    /// events follow `after`.
    LastEvents { after: Lsn, at: Lsn },
}

/// The inputs of a new subscription.
pub(crate) struct SubscriptionParts {
    /// The source of live events.
    pub(crate) watch: Arc<Watch>,
    /// The source of events that were evicted from the in-memory ring buffer.
    pub(crate) replay: Arc<dyn Replay>,
    pub(crate) start: Start,
    /// The check for each event, or `None` if the user may read them all.
    pub(crate) authorizer: Option<TopicAuthorizer>,
    /// A loss to report first, with the requested cursor and the actual starting cursor.
    pub(crate) lost: Option<(Option<String>, Cursor)>,
    /// The log's newest LSN at creation. Earlier losses have been reported or do not concern this
    /// subscription.
    pub(crate) reported_to: Lsn,
    /// The history of broker restarts, which maps log positions to cursors.
    pub(crate) runs: Runs,
    /// Generation of the starting cursor.
    pub(crate) generation: Generation,
    /// Called when the subscription is dropped, so that an unused watch can be removed.
    pub(crate) on_drop: Box<dyn FnOnce(WatchId) + Send>,
}
