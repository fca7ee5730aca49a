//! The message broker, which is internal to framegate, apart from the types that the plugin API uses.
//!
//! It runs exchanges, queues, topics and jobs as one state machine over one log.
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
//! | `invariant`, `limits`, `metrics`, `histogram`, `clock`, `rate_limit`, `types` | configuration, time and plain data |
//! | `access` | logins and their permissions; it and `types` import each other |
//! | `schedule`, `topology`, `feed` | cron patterns, exchange matching and subscriber buffers |
//! | `trace` | the spans of sampled messages |
//! | `record`, `state` | the log format, and the state that records produce |
//! | `shared` | what client tasks share with the shard |
//! | `destination` | resolving and authorizing what a request addresses |
//! | `shard` | the state machine: components, and the handlers that coordinate them |
//! | `runtime` | the threads that run the shard |
//! | `handle`, `external`, `policy`, `schema`, `routes`, `inspect`, `migrate`, `backup` | the entry points |

mod access;
pub mod backup;
mod clock;
mod destination;
pub mod external;
pub mod feed;
mod handle;
mod histogram;
mod inspect;
/// Items that only framegate's own crates use. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::access::groups::is_private as is_private_group;
    pub use crate::access::{Action, HIDDEN_NAME, Trust};
    pub use crate::handle::DeadLetters;
    pub use crate::handle::TopicEraser;
    pub use crate::runtime::time_slice::{TIME_SLICE, share_core};
    pub use crate::types::backlog::is_pattern;
    pub use crate::types::dead_letter_store::{DeadLetter, DeadLetterStore, StoredDeadLetters};
    pub use crate::types::explanation::{Explanation, Step, StepKind, StepOutcome, Verdict};
    pub use crate::types::group::DeliveryOrder;
    pub use crate::types::history::{EventRemoval, RemovalWatcher};
    pub use crate::types::job_report::JobReport;
    pub use crate::types::problem::{BadInput, Losses, Place, Problem, Reason};
    pub use crate::types::reply_address::CONNECTION_REPLY_PREFIX;
    pub use crate::types::retry_settings::{RetryChange, RetrySettings};
    pub use crate::types::targets::KeptRoute;
    pub use crate::types::topic_erasure::Erased;
}
mod invariant;
pub mod json;
pub mod limits;
pub mod lock;
mod metrics;
pub mod migrate;
pub mod mirror;
pub mod policy;
mod presence;
pub mod rate_limit;
mod record;
pub mod routes;
mod runtime;
mod schedule;
pub mod schema;
mod shard;
mod shared;
pub mod shared_map;
mod state;
#[cfg(test)]
mod tests;
mod topology;
pub mod trace;
mod types;

pub use access::name_pattern::{InvalidPattern, NamePattern};
pub use access::topic_grant::TopicGrant;
pub use access::{AccessRules, Grant, LoginValidator, Principal, Revocation, UserLimits};
pub use clock::CalendarClock;
pub use feed::{Cursor, FeedEvent, FeedItem, SlowConsumerPolicy, Subscribe, Subscription};
pub use handle::{Admin, Broker, Connection, Follower, KvStore, Outbox, Role};
pub use handle::{KvReplica, PublishCheck, Queries};
pub use histogram::{Histogram, Latencies};
pub use inspect::{
    Fingerprints, InspectedQueue, InspectedTopic, Inspection, discarded_bodies, fingerprint, inspect,
    lost_records, unreadable,
};
pub use invariant::invariant_violations;
pub use limits::Limits;
pub use metrics::Metrics;
pub use presence::{PresenceChange, PresenceEvent, PresenceWatcher, PresentUser, UserPage};
pub use routes::Moved;
pub use schedule::{NewSchedule, PatternError, Schedule, Timing};
pub use shard::log::recovery::StartError;
pub use shared::{Config, Hooks};
pub use types::annotations::Annotations;
pub use types::arguments::{
    ARGUMENTS_BYTES_MAX, ArgumentError, ArgumentKind, DeclarationRules, DeclaredArguments, QueueArgument,
    QueueType, span_ms,
};
pub use types::backlog::BACKLOG_TOPIC_PREFIX;
pub use types::blocking::BlockedReason;
pub use types::callback::{contain, report_panic};
pub use types::churn::Churn;
pub use types::connection::{ConnectionCommand, ConnectionOptions, FailureScope, SafeSize};
pub use types::definition::{
    Arguments, BindTarget, BindingSpec, ExchangeKind, ExchangeSpec, HashOn, HashProperty, HeaderValue,
    Overflow, QueueProperties, QueueSpec, TopicSpec,
};
pub use types::error::{Access, BrokerError, ErrorCase, Kind};
pub use types::event::{AMQ_EVENT, ConnectionEvent, EventInfo, EventKind, SettleDetails, SettleVerb};
pub use types::fence::Fence;
pub use types::glob::Glob;
pub use types::group::{
    BlockedKey, BlockedKeys, Distribution, Filter, GroupCounts, GroupInfo, GroupSpec, GroupStart, History,
    HistoryQuery, KeySource, Member, MemberInfo, MemberState, Presence, Retry,
};
pub use types::headers::{DeathHeaders, HeaderTable, HeadersFn, JSON_HEADER_PREFIX, UserHeaderFn};
pub use types::ids::{
    ConnectionId, ConsumerId, Offset, PoolId, QueueId, RequestId, Seq, Token, TopicId, WatchId,
};
pub use types::job_message::{
    JOB_COMPLETED_TYPE, JOB_FAILED_TYPE, JOB_GROUP_HEADER, JOB_MAX_BACKOFF_ATTRIBUTE, JOB_OVERDUE_ATTRIBUTE,
    JobOutcome, JobResultCodec,
};
pub use types::kv::{KvEntry, WriteBatch};
pub use types::marks::QueueMarks;
pub use types::message::SentLease;
pub use types::message::{
    Death, DeathReason, Dedup, Delivery, Envelope, Keys, Origin, Position, SharedEvent,
};
pub use types::name::Name;
pub use types::presence_key::PRESENCE_PREFIX;
pub use types::refusals::LimitRefusals;
pub use types::removal::MessageCounters;
pub use types::reserved_names::ReservedNames;
pub use types::session::{
    Arrival, ResumedSession, Retain, SessionInfo, SessionPage, SessionRequest, SessionSpec,
    SessionSubscription, SessionTotals, Will,
};
pub use types::session_store::{Eviction, StoreBatch, StoreRequest};
pub use types::statistics::{
    Alarms, ConsumerInfo, GroupStats, QueueStats, Statistics, TopicStats, TopicSummary, Traffic,
};
pub use types::transfer::{Transfer, TransferPath};
#[cfg(feature = "measure")]
pub use {feed::measure as measure_feed, topology::measure as measure_topology};

pub use types::flow::{ChildEnd, ChildFailurePolicy, ChildOutcome, JobDependencies, NewDependencies};
pub use types::job::{
    BackoffStrategy, Job, JobBackoff, JobFailure, JobId, JobLogLine, JobOptions, JobPhase, JobQueuePolicy,
    JobRate, JobReason, JobRepeat, JobRules, JobState, JobStep, JobUnique,
};
pub use types::job_group::{
    JobGroup, JobGroupChange, JobGroupInfo, JobGroupRules, JobSelector, JobSource, NewGroup,
};
pub use types::request::{
    Answer, BindingInfo, Browse, Browsed, CancelReason, ConnectionInfo, Consume, Credit, Define, Effect,
    ExchangeInfo, Fetch, Lease, Outcome, Publish, PublishKind, Published, Query, QueueInfo, Reply, Request,
    Settle, Stats, TopicInfo,
};
pub use types::request::{DlqFilter, DlqList, DlqStats, JobHistory, JobQueueStats, JobStats, JobTotals};
pub use types::request::{
    JobAck, JobChange, JobCounts, JobError, JobEvent, JobEventKind, JobExtend, JobFail, JobInfo, JobLimits,
    JobList, JobNotification, JobPull, JobQueuePolicyChange, JobReply, JobRequest, JobWatch, JobWorker,
    NewJob, RestoredDependency, RestoredJob, ScheduleOutcome,
};

/// The predeclared topic exchange that topic publishes go through.
pub const AMQ_TOPIC: &str = "amq.topic";
