//! The MessageX protocol.

mod commands;
mod lines;
pub(crate) mod sdk;
mod sdk_rules;
mod streams;
mod topics;
