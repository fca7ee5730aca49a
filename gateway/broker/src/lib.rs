//! Routing, queues and topics: one state machine over one log.
//!
//! The broker names no protocol, no codec and no socket. It sees frames, envelopes, names and positions.
//! Sessions hand it batches of requests and hear effects, in the order in which they were decided.

pub mod feed;
mod handle;
mod inspect;
pub mod limits;
mod metrics;
mod record;
mod routing;
mod schedule;
mod shard;
mod state;
mod types;

#[cfg(test)]
use shard::tests;

pub use feed::{Cursor, FeedEvent, FeedItem, Slow, Subscribe, Subscription};
pub use handle::{Broker, Connection, KvStore, Outbox, StartError, Startup};
pub use inspect::{
    Fingerprints, FoundQueue, FoundTopic, Inspection, discarded_bodies, fingerprint, inspect, lost_records,
    unreadable,
};
pub use limits::Limits;
pub use metrics::Metrics;
pub use schedule::{NewSchedule, PatternError, Schedule, Timing};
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
