//! The wire format of the TCP protocol: packages, headers and command bodies.

pub(crate) mod command;
pub(crate) mod header;
pub(crate) mod json;
pub(crate) mod package;
pub(crate) mod topics;
pub(crate) mod user_agent;
