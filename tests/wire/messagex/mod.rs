//! The MessageX protocol.

mod blocked;
mod commands;
mod durability;
mod groups;
mod input;
mod lines;
mod refusals;
mod retries;
pub(crate) mod sdk;
mod sdk_rules;
mod streams;
mod topics;
