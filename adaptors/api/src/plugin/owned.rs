//! Lets the deletion of a user or token reach the objects that it owns in each protocol.

use std::sync::{Arc, Mutex, Weak};

use framegate_broker::lock::LockExt as _;
use framegate_broker::{Name, Principal};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::HttpContext;

/// Which objects of an account to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cleanup {
    /// None of them.
    Nothing,
    /// The A2A tasks. Webhooks and agents stay with the name.
    Tasks,
    /// Webhooks and agents too.
    Everything,
}

/// A protocol's service that stores objects with an [`Owner`](crate::state::Owner) in one vhost.
pub trait OwnedObjects: Send + Sync + 'static {
    /// Applies `cleanup` to the objects of `account`. Returns a label, such as `webhook 7`, for each webhook or
    /// agent that remains, or `None` if the service is unavailable.
    fn clean_up(self: Arc<Self>, account: &Principal, cleanup: Cleanup)
    -> BoxFuture<'_, Option<Vec<String>>>;
}

/// The [`OwnedObjects`] of one shard, with their vhosts.
#[derive(Default)]
pub struct OwnedServices(Mutex<Vec<(Name, Weak<dyn OwnedObjects>)>>);

impl OwnedServices {
    /// Lists `service` until it is dropped.
    pub fn register<T: OwnedObjects>(context: &HttpContext, service: &Arc<T>) {
        let services = context.state().get::<Self>();
        let service = Arc::downgrade(service);
        let mut services = services.0.locked();
        services.retain(|(_, service)| service.strong_count() > 0);
        services.push((context.vhost.clone(), service as Weak<dyn OwnedObjects>));
    }

    /// Returns the services.
    #[must_use]
    pub fn list(&self) -> Vec<(Name, Arc<dyn OwnedObjects>)> {
        self.0
            .locked()
            .iter()
            .filter_map(|(vhost, service)| Some((vhost.clone(), service.upgrade()?)))
            .collect()
    }
}
