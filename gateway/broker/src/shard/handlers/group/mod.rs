//! Handles consumer groups: their definitions, members, deliveries and settlements.

mod bodies;
mod dead_letter_store;
mod dead_letters;
mod definition;
mod delivery;
mod filter;
mod members;
mod ordering;
mod pattern;
mod query;
mod redelivery;
mod retry_settings;
mod settlement;
mod stored_value;
mod topic_events;

pub(crate) use bodies::on_bodies_discarded;
pub(crate) use dead_letter_store::{
    dead_letters_undeliverable, describe_dead_letters, find_stored_copies, original_of, was_resent,
};
pub(crate) use dead_letters::{dead_letter, dead_letter_expired};
pub(crate) use definition::{declare, delete, on_topic_deleted, recover, seek};
pub(crate) use delivery::{dispatch, write_delivery_mark};
pub(crate) use filter::set_filter;
pub(crate) use members::{consume, end_pull, fetch, forget_recipient, join, leave, watch};
pub(crate) use pattern::{backlogs_of, missed_backlogs, source_of};
#[cfg(test)]
pub(crate) use query::check_invariants;
pub(crate) use query::{describe, list, presence};
pub(crate) use redelivery::{replay, resend, retry_now};
pub(crate) use retry_settings::change_retry;
pub(crate) use settlement::{on_retry_timer, refuse, retry, settle, undo_delivery};
pub(crate) use topic_events::{on_append, on_durable, on_removal, on_retention};
