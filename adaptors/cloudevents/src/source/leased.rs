//! Sources with competing consumers.

use std::sync::Arc;

use framegate_adaptor_api::Client;
use framegate_broker::{Access, BrokerError, Consume, Kind, Name, Principal, Request};

use super::group::Membership;
use crate::codec::Codec;

/// A source that leases each message to one consumer until it is settled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Leased {
    Queue(Name),
    Group(Box<Membership>),
}

impl Leased {
    /// Returns the name of the queue or topic.
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Queue(queue) => queue,
            Self::Group(membership) => &membership.group.topic,
        }
    }

    /// Returns the request that starts a consumer. `consume.queue` must be [`Self::name`].
    pub(crate) fn start(&self, consume: Consume, codec: &Arc<Codec>) -> Request {
        match self {
            Self::Queue(_) => Request::Consume(consume),
            Self::Group(membership) => Request::ConsumeGroup(consume, membership.member(codec)),
        }
    }

    /// Checks the permission that the request of [`Self::start`] needs.
    pub(crate) fn authorize(&self, principal: &Principal, vhost: &Name) -> Result<(), BrokerError> {
        match self {
            Self::Queue(queue) => principal.check(Access::Read, Kind::Queue, queue, vhost),
            Self::Group(membership) => {
                principal.check_group(&membership.group.topic, &membership.group.name, vhost)
            }
        }
    }

    /// Creates a missing group, and returns whether its start was lost. A queue must already exist.
    pub(crate) async fn ensure(&self, client: &Client) -> Result<bool, BrokerError> {
        match self {
            Self::Queue(_) => Ok(false),
            Self::Group(membership) => membership.ensure(client).await,
        }
    }
}
