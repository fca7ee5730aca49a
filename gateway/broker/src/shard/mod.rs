//! The shard: a single-threaded state machine that turns commands into log records and effects.
//!
//! The shard works in *passes*. A pass handles some commands and the timers that are due, then appends
//! its records to the log as one block and flushes its effects. Time is passed in, and file I/O happens on
//! background threads that report back with commands.
//!
//! Each module below is a component with private state, and may borrow only the components listed before
//! it. Work that spans components is in `handlers`, the only module that can see the fields of [`Shard`].
//!
//! | module | responsibility |
//! |---|---|
//! | `ids`, `timers`, `context` | identifiers, the current time and the timer heap |
//! | `log` | the stored state, the open block, durability and recovery |
//! | `command`, `worker` | the shard's input, and the background threads that produce some of it |
//! | `compaction` | snapshots and reclaiming disk space |
//! | `flow_control` | blocking publishers when resources run low |
//! | `pacing` | slowing the publishers of an overloaded queue |
//! | `bodies` | the frame cache, read-ahead and blobs |
//! | `queue` | delivery order, delays, expiry and length limits |
//! | `consumer` | consumers, pulls, credit and leases |
//! | `route_pulls` | ordering between the routes of one queue |
//! | `claims`, `sessions` | the names that connections have claimed, and stored sessions |
//! | `failed_channels` | the channels that a failed publish has ended |
//! | `outbox` | ordered effects that wait for durability |
//! | `events` | broker events |
//! | `topic` | subscriptions, replay and retention |
//! | `group`, `job` | consumer groups and the job engine |
//! | `policy` | matching policy patterns in slices |
//! | `traces` | the open spans of traced messages |
//! | `work` | long operations that continue over several passes |

pub(crate) mod bodies;
mod claims;
pub(crate) mod command;
mod compaction;
mod consumer;
mod context;
mod events;
mod failed_channels;
mod flow_control;
mod group;
mod handlers;
pub(crate) mod ids;
mod job;
pub(crate) mod log;
mod outbox;
mod pacing;
mod policy;
pub(crate) mod queue;
mod route_pulls;
mod sessions;
pub(crate) mod timers;
mod topic;
mod traces;
mod work;
mod worker;

pub(crate) use handlers::{Shard, session_queue_label};
#[cfg(test)]
pub(crate) use topic::{STEPS_MAX, TOPICS_VISITED};
