//! The command table, and the parsing and validation of command fields.

mod consume;
mod fields;
mod flow;
mod ignored;
pub(crate) mod links;
pub(crate) mod numbers;
mod options;
mod queue_name;
mod repeat;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use consume::{
    Ack, Affinity, Fail, GroupLimits, LockRef, Pull, lock_ms, parse_ack, parse_ack_batch, parse_locks,
    progress,
};
pub(crate) use fields::{CommandError, Fields, PREALLOCATED_ITEMS_MAX, Range, utf16_len};
pub(crate) use flow::flow;
pub(crate) use ignored::{warn_ignored, warn_ignored_options, warn_unused_options};
pub(crate) use options::{
    BackoffKind, JobInput, Policies, check_group_id, is_valid_name, updated_data, with_name,
};
pub(crate) use queue_name::{checked_queue, lenient_queue};
pub(crate) use repeat::repeat;
pub(crate) use table::{Command, Op, command};
