//! The command table, and the parsing and validation of command fields.

mod consume;
mod fields;
mod flow;
mod ignored;
mod options;
mod queue_name;
mod repeat;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use consume::{
    Affinity, Done, Failed, GroupLimits, Held, Pull, ack, ack_all, held_all, lock_ms, progress,
};
pub(crate) use fields::{Fields, ITEMS_EXPECTED, Range, Refusal, units};
pub(crate) use flow::flow;
pub(crate) use ignored::{warn_ignored, warn_ignored_options, warn_unused_options};
pub(crate) use options::{BackoffKind, JobInput, Policies, check_group_id, checked_data, with_name};
pub(crate) use queue_name::{any_queue, checked_queue};
pub(crate) use repeat::repeat;
pub(crate) use table::{Command, Op, command};
