//! Dashboard events, such as `job:completed`, for SSE and WebSocket clients.
//!
//! A watcher task, the command handlers and the webhook workers publish to the vhost's [`Hub`]. Events are
//! produced only while there are subscribers, and for one more minute. Recent job events are retained for
//! clients that reconnect.

mod audience;
mod command;
mod engine;
mod figures;
mod hub;
mod item;
mod job;
mod names;
mod presence;

pub(crate) use audience::Audience;
pub(crate) use command::{Told, begun, done};
pub(crate) use hub::{Hub, Listener};
pub(crate) use item::News;
pub(crate) use names::{is_known, matches};
pub(crate) use presence::Presence;
