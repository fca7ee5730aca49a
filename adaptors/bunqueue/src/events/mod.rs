//! Dashboard events, such as `job:completed`, for SSE and WebSocket clients.
//!
//! A watcher task, the command handlers and the webhook workers publish to the vhost's [`Hub`]. Events are
//! produced only while there are subscribers, and for one more minute. Recent job events are retained for
//! clients that reconnect.

mod audience;
mod command;
mod event;
mod hub;
mod job;
mod names;
mod presence;
mod stats;
mod watcher;

pub(crate) use audience::Audience;
pub(crate) use command::{CommandEvent, capture, emit_command_event};
pub(crate) use event::DashboardEvent;
pub(crate) use hub::{Hub, Subscription};
pub(crate) use names::{is_known, matches};
pub(crate) use presence::Presence;
