//! Lists the users who subscribe to a topic.

use std::time::Duration;

use super::{Broker, PublishCheck};
use crate::access::Principal;
use crate::clock::system_time_ms;
use crate::presence::{PresenceGuard, UserPage};
use crate::shared::UserQuery;
use crate::types::name::Name;

impl Broker {
    /// Returns the users who subscribe to `topic` by its exact name and sort after `after`: at most `limit`,
    /// and at most [`PRESENCE_USERS_MAX`](crate::limits::PRESENCE_USERS_MAX). Never blocks.
    ///
    /// The page is empty unless the principal may read the topic. Call this after
    /// [`Query::Presence`](crate::Query::Presence), which reports that error and waits for the fence.
    #[must_use]
    pub fn present_users(
        &self,
        principal: &Principal,
        vhost: &Name,
        topic: &Name,
        after: Option<&str>,
        limit: usize,
    ) -> UserPage {
        self.shared().presence.users(principal, vhost, topic, after, limit)
    }

    /// Makes new presence watchers wait until `delay` from now before their first list, so that the subscribers of
    /// other nodes can rejoin after a takeover. Only the first call has an effect.
    pub fn delay_presence(&self, delay: Duration) {
        self.shared().presence.delay_watchers(delay);
    }

    /// Lists a subscriber as present in `topics`, which it must be allowed to read.
    pub(crate) fn join_presence(
        &self,
        principal: &Principal,
        vhost: &Name,
        topics: Vec<Name>,
    ) -> PresenceGuard {
        self.shared().presence.join(principal, vhost, topics, self.fence(), system_time_ms())
    }
}

impl PublishCheck {
    /// Announces the [`present_users`](Self::present_users) call that follows a successful reply to the
    /// connection's next presence query. A mirror fetches the page together with that reply.
    pub fn prefetch_present_users(&self, after: Option<&str>, limit: usize) {
        if let Some(remote) = self.executor.shared().remote.get() {
            remote.prefetch_users(self.id, UserQuery { after: after.map(str::to_owned), limit });
        }
    }

    /// Like [`Broker::present_users`], for the connection's user and vhost.
    #[must_use]
    pub fn present_users(&self, topic: &Name, after: Option<&str>, limit: usize) -> UserPage {
        if let Some(remote) = self.executor.shared().remote.get() {
            return remote.take_users(self.id);
        }
        self.executor.shared().presence.users(&self.principal.load(), &self.vhost, topic, after, limit)
    }
}
