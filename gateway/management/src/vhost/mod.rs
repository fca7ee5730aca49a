//! One user's operations in a vhost of this shard.

mod changes;
mod dead_letters;
pub(crate) mod group_dead_letters;
mod history;
mod jobs;
mod messages;
mod problems;
mod queries;
mod retained;
mod schemas;
pub(crate) mod search;
mod sessions;

use framegate_adaptor_api::Client;
use framegate_broker::{BrokerError, Kind, Name};

pub use self::messages::LeasedMessages;
use crate::caller::complete;
use crate::{Caller, Error, Role};

/// One user's operations in a vhost of this shard.
///
/// Changes need [`Role::Operator`] unless a method says otherwise, and the broker checks the user's
/// permissions on each object. Methods return the broker's errors.
#[derive(Clone)]
pub struct VhostAdmin {
    caller: Caller,
    client: Client,
}

impl Caller {
    /// Returns the operations in a vhost. The vhost must be on this caller's shard.
    ///
    /// # Errors
    /// 403 without [`Role::Viewer`] or a permission in the vhost, and 404 if this shard does not have it.
    pub fn vhost(&self, vhost: &Name) -> Result<VhostAdmin, Error> {
        self.require(Role::Viewer)?;
        let broker = self.management().broker();
        if !broker.has_vhost(vhost) {
            return Err(BrokerError::NotFound {
                kind: Kind::Vhost,
                name: vhost.clone(),
                vhost: vhost.clone(),
            }
            .into());
        }
        let client =
            Client { broker: broker.clone(), principal: self.principal().clone(), vhost: vhost.clone() };
        client.check_vhost()?;
        Ok(VhostAdmin { caller: self.clone(), client })
    }
}

impl VhostAdmin {
    /// Returns the vhost's name.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.client.vhost
    }

    /// Returns the user's access to the rest of the service.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the user's direct access to the broker, which checks permissions but no tags.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Logs a change in this vhost; see [`Caller::audit`].
    pub fn audit(&self, action: &str, object: &str) {
        self.caller.audit(action, Some(self.name()), object);
    }

    /// Makes a change and logs it if it succeeds, even if the request is cancelled meanwhile.
    async fn logged<T: Send + 'static, E: Into<Error>>(
        &self,
        action: &'static str,
        object: &str,
        change: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, Error> {
        let vhost = self.clone();
        let object = object.to_owned();
        complete(async move { change.await.map_err(Into::into).inspect(|_| vhost.audit(action, &object)) })
            .await
    }
}
