//! Who may create a queue or topic by using it.
//!
//! Only the shard knows whether the object is missing when a request runs, so it asks these questions.

use crate::types::error::{Access, BrokerError, Kind};
use crate::types::name::Name;
use crate::types::principal::Principal;

/// The user on whose behalf a publish creates its queue, if it asks for that.
#[derive(Debug, Clone)]
pub(crate) struct Creator(pub(super) Option<Principal>);

impl Creator {
    /// Checks that the publisher could also have declared the queue.
    pub(crate) fn check_queue(&self, name: &Name, vhost: &Name) -> Result<(), BrokerError> {
        match &self.0 {
            Some(principal) => principal.check(Access::Configure, Kind::Queue, name, vhost),
            None => {
                Err(BrokerError::NotFound { kind: Kind::Queue, name: name.clone(), vhost: vhost.clone() })
            }
        }
    }
}

/// The number of queues or topics in a vhost, and its limit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) count: u64,
    pub(crate) max: u64,
}

/// Checks that a subscriber or worker may create the topic or queue that it waits on. Half of the limit is
/// reserved for users who may do more than read.
pub(crate) fn check_reader_creation(
    principal: &Principal,
    kind: Kind,
    name: &Name,
    vhost: &Name,
    usage: Usage,
) -> Result<(), BrokerError> {
    if usage.count < usage.max / 2 || principal.allows(Access::Write, kind, name, vhost) {
        return Ok(());
    }
    principal.check(Access::Configure, kind, name, vhost)
}
