//! The A2A operations, independent of the HTTP binding.

mod gateway;
mod list;
mod notify;
mod operation;
mod push;
mod query;
mod send;
mod task;
mod view;

pub(crate) use gateway::{Caller, Gateway};
pub(crate) use operation::{Operation, Output, TaskStream, execute};
pub(crate) use query::is_live;
pub(crate) use send::{OutgoingMessage, submit};
