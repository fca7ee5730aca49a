//! Lists, adds and deletes the vhosts of a running broker.

use tokio::sync::watch;

use super::{Admin, Broker};
use crate::shard::command::{Command, MonitorRequest, VhostChange};
use crate::types::error::BrokerError;
use crate::types::name::Name;

impl Broker {
    /// Returns whether the broker serves a vhost.
    #[must_use]
    pub fn has_vhost(&self, vhost: &Name) -> bool {
        self.shared().served_vhosts.contains(vhost)
    }
}

impl Admin<'_> {
    /// Returns the vhosts that the broker serves, in sorted order.
    #[must_use]
    pub fn vhosts(self) -> Vec<Name> {
        self.broker.shared().served_vhosts.all()
    }

    /// Returns a number that tells a served vhost from the deleted ones of the same name.
    #[must_use]
    pub fn vhost_generation(self, vhost: &Name) -> Option<u64> {
        self.broker.shared().served_vhosts.generation(vhost)
    }

    /// Returns a receiver that is notified whenever a vhost is added or deleted.
    #[must_use]
    pub fn watch_vhosts(self) -> watch::Receiver<()> {
        self.broker.shared().served_vhosts.subscribe()
    }

    /// Serves a vhost, with any data that is stored for it. This is idempotent.
    ///
    /// The broker does not store which vhosts it serves, so call this again after each start. Until then, the
    /// vhost keeps its data, and its TTLs, dead-lettering and schedules work as usual.
    ///
    /// # Errors
    /// `Invalid` for an empty name, or `Limit` if the broker already serves `limits::VHOSTS_MAX` vhosts.
    pub async fn add_vhost(self, vhost: &Name) -> Result<(), BrokerError> {
        self.change_vhost(vhost, VhostChange::Add).await
    }

    /// Deletes a vhost with its queues, jobs, topics, exchanges and key-value entries, and ends its
    /// connections and subscriptions. Returns once the deletion is durable. This is idempotent.
    ///
    /// # Errors
    /// `Invalid` for an empty name, or `InUse` if an [engine](crate::external) stores topics of the vhost.
    pub async fn remove_vhost(self, vhost: &Name) -> Result<(), BrokerError> {
        self.change_vhost(vhost, VhostChange::Remove).await
    }

    /// Returns the vhosts that have stored data but are not served. It scans all definitions and keys.
    pub async fn unserved_vhosts(self) -> Result<Vec<Name>, BrokerError> {
        let stored = self.broker.ask(|reply| Command::Monitor(MonitorRequest::StoredVhosts(reply))).await?;
        Ok(stored.into_iter().filter(|vhost| !vhost.is_empty() && !self.broker.has_vhost(vhost)).collect())
    }

    /// Logs a warning for each vhost that has messages or schedules but is not served. Call it after adding
    /// the vhosts at startup.
    pub async fn warn_of_unserved_vhosts(self) {
        let stored = self.broker.ask(|reply| Command::Monitor(MonitorRequest::StoredItems(reply))).await;
        for (vhost, items) in stored.unwrap_or_default() {
            if items > 0 && !self.broker.has_vhost(&vhost) {
                tracing::warn!(
                    vhost = vhost.as_str(),
                    items,
                    "a vhost holds data but is not configured; add it to `vhosts` to reach the data"
                );
            }
        }
    }

    async fn change_vhost(self, vhost: &Name, change: VhostChange) -> Result<(), BrokerError> {
        if vhost.is_empty() {
            return Err(BrokerError::Invalid { what: "vhost", value: String::new(), reason: "is empty" });
        }
        self.broker.ask(|reply| Command::ChangeVhost { vhost: vhost.clone(), change, reply }).await.map(drop)
    }
}
