//! Presence: which users subscribe to a topic by its exact name, and who joins and leaves.
//!
//! A *room* is the volatile list of one topic name. It exists while it has a subscriber or a watcher, whether or
//! not the topic does. Subscribers update it on their own tasks, and the shard does so for stored sessions. The shard
//! also publishes the changes as events, if a binding or subscription asks for them.
//!
//! A subscriber *announces* itself by watching its rooms. An untrusted reader learns only of such users, so a room
//! lists them a second time, with joins and leaves of their own.

mod backlog;
mod changes;
mod event;
mod guard;
mod leaves;
mod room;
mod rooms;
#[cfg(test)]
mod tests;
mod watcher;

pub use event::{PresenceChange, PresenceEvent, PresentUser, UserPage};
pub use watcher::PresenceWatcher;

pub(crate) use backlog::{EventPublisher, RoomEvent, Transition};
pub(crate) use guard::PresenceGuard;
pub(crate) use rooms::Registry;
pub(crate) use watcher::RemotePresence;
