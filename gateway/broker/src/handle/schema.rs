//! The handle through which schemas are read and changed.

use super::{Admin, Broker};
use crate::types::name::Name;
use crate::types::policy::{PolicyChange, PolicyError};
use crate::types::schema::{Schema, SchemaCounters};

/// The schemas of one vhost. Cheap to clone.
///
/// Permissions are not checked. Reads never block, and a change returns once it is durable and in force.
#[derive(Clone)]
pub struct Schemas {
    broker: Broker,
    vhost: Name,
}

impl<'a> Admin<'a> {
    /// Returns the schemas of a vhost.
    #[must_use]
    pub fn schemas(self, vhost: &Name) -> Schemas {
        Schemas { broker: self.broker.clone(), vhost: vhost.clone() }
    }

    /// Returns the outcomes of the schema checks since startup.
    #[must_use]
    pub fn schema_counters(self) -> &'a SchemaCounters {
        self.broker.shared().schemas.counters()
    }
}

impl Schemas {
    /// Returns the schemas, sorted by name.
    #[must_use]
    pub fn list(&self) -> Vec<Schema> {
        self.broker.shared().schemas.of(&self.vhost).unwrap_or_default().values().cloned().collect()
    }

    /// Looks up a schema.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Schema> {
        self.broker.shared().schemas.of(&self.vhost)?.get(name).cloned()
    }

    /// Returns whether a pattern may be meant for an exchange or a routing key: it matches no queue or topic, in a
    /// vhost whose clients declare exchanges. Elsewhere, it is usual to set a schema before its topics exist.
    #[must_use]
    pub fn may_mean_exchange(&self, pattern: &str) -> bool {
        let topology = self.broker.shared().topology.load();
        topology.has_declared_exchange(&self.vhost) && !topology.has_destination(&self.vhost, pattern)
    }

    /// Creates or replaces a schema, and returns whether it is new. Stored messages are not checked.
    ///
    /// # Errors
    /// `NotFound` if the vhost does not exist, `Limit` if it has too many schemas, and `Stopping` or `StorageFailed`
    /// if the broker has stopped.
    pub async fn put(&self, schema: Schema) -> Result<bool, PolicyError> {
        let change = PolicyChange::Schema(schema.name().clone(), Some(schema));
        self.broker.admin().policies(&self.vhost).change(change).await.map(|existed| !existed)
    }

    /// Deletes a schema, and returns whether it existed.
    ///
    /// # Errors
    /// As for [`put`](Self::put).
    pub async fn delete(&self, name: &str) -> Result<bool, PolicyError> {
        let Ok(name) = Name::declared(name) else { return Ok(false) };
        self.broker.admin().policies(&self.vhost).change(PolicyChange::Schema(name, None)).await
    }
}
