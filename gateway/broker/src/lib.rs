//! The message broker: exchanges, queues, topics and jobs, as one state machine over one log.
//!
//! The broker is independent of protocols and does no network I/O. A protocol session submits [`Request`]s
//! through a [`Connection`] and receives [`Effect`]s from its [`Outbox`]. See [`Broker`] for an example.
//!
//! # Layers
//!
//! A module imports only from those listed before it.
//!
//! | modules | responsibility |
//! |---|---|
//! | `limits`, `metrics`, `clock`, `types` | configuration and plain data |
//! | `schedule`, `routing`, `feed` | cron patterns, exchange matching and subscriber buffers |
//! | `record`, `state` | the log format, and the state that records produce |
//! | `shared` | what client tasks share with the shard |
//! | `shard` | the state machine: components, and the handlers that coordinate them |
//! | `runtime` | the threads that run the shard |
//! | `handle`, `inspect` | the public entry points |

mod clock;
pub mod feed;
mod handle;
mod inspect;
pub mod limits;
mod metrics;
mod record;
mod routing;
mod runtime;
mod schedule;
mod shard;
mod shared;
mod state;
#[cfg(test)]
mod tests;
mod types;

pub use feed::{Cursor, FeedEvent, FeedItem, Slow, Subscribe, Subscription};
pub use handle::{Broker, Connection, KvStore, Outbox, Startup};
pub use inspect::{
    Fingerprints, FoundQueue, FoundTopic, Inspection, discarded_bodies, fingerprint, inspect, lost_records,
    unreadable,
};
pub use limits::Limits;
pub use metrics::Metrics;
pub use schedule::{NewSchedule, PatternError, Schedule, Timing};
pub use shard::log::recovery::StartError;
pub use types::definition::{
    Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HashProperty, HeaderValue,
    Overflow, PriorityMode, QueueProperties, QueueSpec, TopicSpec,
};
pub use types::error::{Access, BrokerError, Kind};
pub use types::event::{AMQ_EVENT, EventInfo, EventKind, Happening, Said, Word};
pub use types::group::{
    Distribution, Filter, GroupCounts, GroupInfo, GroupSpec, GroupStart, History, HistoryQuery, KeySource,
    Member, MemberInfo, MemberState, Presence, Retry,
};
pub use types::headers::{HeaderTable, HeadersFn};
pub use types::hold::Hold;
pub use types::ids::{
    ConnectionId, ConsumerId, Offset, PoolId, QueueId, RequestId, Seq, Token, TopicId, WatchId,
};
pub use types::internal::InternalQueue;
pub use types::kv::{KvEntry, WriteBatch};
pub use types::message::{
    Death, DeathReason, Dedup, Delivery, Envelope, Keys, Origin, Position, SharedEvent,
};
pub use types::name::Name;
pub use types::principal::{Grant, Principal};
pub use types::removal::MessageCounters;
#[cfg(feature = "measure")]
#[doc(hidden)]
pub use {feed::measure as measure_feed, routing::measure as measure_routing};

pub use types::flow::{ChildDeath, ChildEnd, ChildOutcome, JobTies, NewTies};
pub use types::job::{
    Job, JobBackoff, JobCare, JobFailure, JobGrowth, JobId, JobLogLine, JobPhase, JobRate, JobReason,
    JobRepeat, JobRules, JobState, JobStep, JobTerms, JobUnique,
};
pub use types::job_group::{
    JobChoice, JobGroup, JobGroupChange, JobGroupInfo, JobGroupRules, JobSource, NewGroup,
};
pub use types::request::{
    Answer, BindingInfo, Browse, Browsed, CancelReason, ConnectionInfo, Consume, Credit, Define, Effect,
    ExchangeInfo, Fetch, Lease, Outcome, Publish, Published, Query, QueueInfo, Reply, Request, Settle, Stats,
    TopicInfo,
};
pub use types::request::{
    DeadFigures, DeadFilter, DeadList, JobFigures, JobHistory, JobQueueFigures, JobTotals,
};
pub use types::request::{
    JobAck, JobAside, JobCareChange, JobChange, JobCounts, JobDue, JobError, JobEvent, JobEventKind,
    JobExtend, JobFail, JobInfo, JobLimits, JobList, JobPull, JobReply, JobRequest, JobWatch, JobWorker,
    NewJob, RestoredJob, RestoredNeed,
};

/// The predeclared topic exchange that topic publishes go through.
pub const AMQ_TOPIC: &str = "amq.topic";
