//! Presence: which users subscribe to a topic by its exact name, and who joins and leaves.
//!
//! A *room* is the volatile list of one topic name. It exists while it has a user or a watcher, whether or not
//! the topic does. Subscribers update it on their own tasks, so presence costs the shard nothing.

mod changes;
mod event;
mod guard;
mod room;
mod rooms;
#[cfg(test)]
mod tests;
mod watcher;

pub use event::{PresenceChange, PresenceEvent, PresentUser, UserPage};
pub use watcher::PresenceWatcher;

pub(crate) use guard::PresenceGuard;
pub(crate) use rooms::Registry;
pub(crate) use watcher::RemotePresence;
