//! Tasks in memory: their state machines, events, indexes and limits. Nothing here performs I/O.

mod accounts;
mod contexts;
mod event;
mod event_log;
mod listing;
mod plain_stream;
mod queries;
mod record;
mod reply;
mod table;
mod task;
mod usage;

pub(crate) use event::{Event, EventBody, Resolution};
pub(crate) use event_log::{EventReader, LogItem};
pub(crate) use listing::{Filter, PageToken};
pub(crate) use queries::PendingQueries;
pub(crate) use record::{Owner, PushConfig, TaskRecord, parse_secret};
pub(crate) use reply::{AgentReply, DONE, ReplyContent};
pub(crate) use table::{CallState, NewMessage, Submission, TaskTable};
pub(crate) use task::{ReplyOutcome, TaskDelta, TaskSnapshot};
