//! The handle for what operators need, as opposed to protocols. Each subject's module adds its methods.

use super::Broker;

/// The statistics, policies, schemas, vhosts and moves of a broker.
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    pub(crate) broker: &'a Broker,
}

impl Broker {
    /// Returns the operations that monitor and manage the broker.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { broker: self }
    }
}
