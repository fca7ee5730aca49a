//! What presence queries and watchers return.

use std::sync::Arc;

use crate::types::name::Name;

/// A user who subscribes to a topic by its exact name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PresentUser {
    /// The name of the login.
    pub user: Name,
    /// The [display name](crate::Principal::display_name) with which the user joined.
    pub name: Option<Name>,
    /// The [JSON object](crate::Principal::set_presence_info) with which the user joined, as text.
    pub info: Option<Arc<str>>,
    /// The number of the user's subscriptions to the topic. It is 0 during the leave delay.
    pub connections: u32,
    /// When the user joined, in Unix milliseconds.
    pub since_ms: u64,
    /// The number of ended subscriptions that keep the user listed until the leave delay has passed.
    pub(crate) pending_leaves: u32,
}

impl PresentUser {
    pub(super) fn info_bytes(&self) -> usize {
        self.info.as_deref().map_or(0, str::len)
    }
}

/// A page of the users of a topic, sorted by the bytes of their login names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserPage {
    /// Empty for an [anonymous reader](crate::Principal::anonymous_reader). Another untrusted reader gets only the
    /// users who [watch](crate::Subscription::watch_presence) the topic.
    pub users: Vec<PresentUser>,
    /// The number of all users, including those who are hidden from the reader.
    pub total: usize,
    /// The user after whom the next page starts, unless this page is the last.
    pub next: Option<Name>,
}

/// A change in the users of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PresenceEvent {
    /// The topic.
    pub topic: Name,
    /// What happened.
    pub change: PresenceChange,
}

/// The kinds of [`PresenceEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum PresenceChange {
    /// The first page of the current users, which replaces the watcher's list.
    Sync(UserPage),
    /// A user's first subscription has started.
    Join(PresentUser),
    /// A user's last subscription has ended.
    Leave(PresentUser),
}
