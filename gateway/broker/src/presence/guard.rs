//! A subscription's place in the rooms of its topics.

use std::sync::Arc;

use smallvec::SmallVec;

use super::event::PresentUser;
use super::rooms::{Registry, Rooms};
use super::watcher::PresenceWatcher;
use crate::limits::PRESENCE_USERS_MAX;
use crate::types::fence::Fence;
use crate::types::name::Name;
use crate::types::presence_key;
use crate::types::principal::{Action, Principal};

/// The login name of clients without credentials.
const ANONYMOUS: &str = "anonymous";

/// Counts a subscription, and lists its user, in the rooms of some topics until it is dropped. The default has no topics.
#[derive(Default)]
pub(crate) struct PresenceGuard {
    rooms: Option<Arc<Rooms>>,
    /// Sorted and distinct.
    topics: SmallVec<[Name; 1]>,
    /// Empty if the client is not listed.
    user: Name,
    sees_names: bool,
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
        let sees_names = principal.may(Action::SeePresence, vhost);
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
        let mut topics = SmallVec::from_vec(topics);
        topics.shrink_to_fit();
        PresenceGuard { rooms: Some(rooms), topics, user, sees_names }
    }
}

impl PresenceGuard {
    /// Starts watching the rooms.
    pub(crate) fn watch(&self) -> PresenceWatcher {
        let users_max = if self.sees_names { PRESENCE_USERS_MAX } else { 0 };
        PresenceWatcher::new(self.rooms.clone(), &self.topics, users_max)
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        if let Some(rooms) = &self.rooms {
            for topic in &self.topics {
                rooms.leave(topic, &self.user);
            }
        }
    }
}
