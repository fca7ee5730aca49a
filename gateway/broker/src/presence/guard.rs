//! A subscription's place in the rooms of its topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use smallvec::SmallVec;

use super::event::PresentUser;
use super::room::View;
use super::rooms::{Registry, Rooms};
use super::watcher::PresenceWatcher;
use crate::access::{Action, Principal};
use crate::types::fence::Fence;
use crate::types::name::Name;
use crate::types::presence_key;

/// The login name of clients without credentials.
const ANONYMOUS: &str = "anonymous";

/// Counts a subscription, and lists its user, in the rooms of some topics until it is dropped. The default has no topics.
#[derive(Default)]
pub(crate) struct PresenceGuard {
    rooms: Option<Arc<Rooms>>,
    /// Sorted and distinct.
    topics: SmallVec<[(Name, View); 1]>,
    /// Empty if the client is not listed.
    user: Name,
    since_ms: u64,
    is_announced: AtomicBool,
}

impl Registry {
    /// Joins the rooms of `topics`, which `principal` must be allowed to read.
    pub(crate) fn join(
        &self,
        principal: &Principal,
        vhost: &Name,
        mut topics: Vec<Name>,
        fence: &Fence,
        now_ms: u64,
    ) -> PresenceGuard {
        topics.retain(|topic| !presence_key::is_reserved(topic));
        if topics.is_empty() {
            return PresenceGuard::default();
        }
        topics.sort();
        topics.dedup();
        let rooms = self.rooms(vhost, fence);
        let is_listed = principal.may(Action::AppearInPresence, vhost) && *principal.name() != ANONYMOUS;
        let user = if is_listed { principal.name().clone() } else { Name::default() };
        let joining = (!user.is_empty()).then(|| PresentUser {
            user: user.clone(),
            name: principal.display_name().and_then(|name| Name::new(name).ok()),
            info: principal.presence_info(),
            connections: 1,
            since_ms: now_ms,
            pending_leaves: 0,
        });
        for topic in &topics {
            rooms.join(topic, joining.as_ref());
        }
        let with_view = |topic: &Name| (topic.clone(), View::of(principal, topic, vhost));
        let mut topics: SmallVec<_> = topics.iter().map(with_view).collect();
        topics.shrink_to_fit();
        PresenceGuard { rooms: Some(rooms), topics, user, since_ms: now_ms, is_announced: false.into() }
    }
}

impl PresenceGuard {
    /// Announces the user, and starts watching the rooms.
    pub(crate) fn watch(&self) -> PresenceWatcher {
        if let Some(rooms) = &self.rooms
            && !self.is_announced.swap(true, Ordering::Relaxed)
        {
            for (topic, _) in &self.topics {
                rooms.announce(topic, &self.user, self.since_ms);
            }
        }
        PresenceWatcher::new(self.rooms.clone(), &self.topics)
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        if let Some(rooms) = &self.rooms {
            for (topic, _) in &self.topics {
                rooms.leave(topic, &self.user, *self.is_announced.get_mut());
            }
        }
    }
}
