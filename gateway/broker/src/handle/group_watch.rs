//! Lets a member stay away from its consumer group until there is work.

use tokio::sync::oneshot;

use super::Admin;
use crate::shard::command::Command;
use crate::types::name::Name;

impl Admin<'_> {
    /// Returns a future that completes once a member could take an event of the group, or the group does not exist.
    /// It costs far less than a connection. A later watch of the same group also completes it.
    #[must_use]
    pub fn watch_group(self, vhost: &Name, topic: Name, group: Name) -> oneshot::Receiver<()> {
        let (watcher, woken) = oneshot::channel();
        self.broker.executor.send(Command::WatchGroup { vhost: vhost.clone(), topic, group, watcher });
        woken
    }
}
