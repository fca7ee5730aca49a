//! The MessageX protocol.

mod commands;
mod durability;
mod input;
mod lines;
pub(crate) mod sdk;
mod sdk_rules;
mod streams;
mod topics;
