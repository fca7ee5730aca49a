//! Lists the retained messages of a vhost. A publish sets or clears one.

use framegate_adaptor_api::Client;
use framegate_broker::{Name, SharedEvent};

use super::VhostAdmin;
use crate::Error;

impl VhostAdmin {
    /// Reads up to `max` retained messages whose topics match `pattern` and sort after `after`, and returns whether
    /// more may follow. It leaves out the topics that the user may not read.
    pub async fn retained_messages(
        &self,
        pattern: &Name,
        after: Name,
        max: u32,
    ) -> Result<(Vec<SharedEvent>, bool), Error> {
        let Client { broker, principal, vhost } = &self.client;
        Ok(broker.retained_messages(principal, vhost, pattern, after, max).await?)
    }
}
