//! Applies changed topic rules to an open connection.

use framegate_broker::Principal;

use super::Uplink;
use crate::driver::port::{BrokerConnection as _, Port};

impl<P: Port> Uplink<P> {
    /// Adopts the user's current topic rules if they remove no access, and returns the new principal.
    pub(in crate::driver) fn update_rules(&mut self, client_id: Option<&str>) -> Option<Principal> {
        let current = self.current.as_mut()?;
        let mut principal = current.principal.with_current_rules(&current.vhost)?;
        if let Some(id) = client_id {
            principal = principal.with_client_id(id, &current.vhost);
        }
        self.registration.update_login(&principal, &current.vhost).ok()?;
        current.connection.set_principal(principal.clone());
        current.principal = principal.clone();
        Some(principal)
    }
}
