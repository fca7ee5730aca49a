//! The interface through which a broker without events of its own starts subscriptions.

use std::pin::Pin;

use super::{Subscribe, Subscription, TopicAuthorizer};
use crate::access::Principal;
use crate::types::error::BrokerError;
use crate::types::name::Name;

pub(crate) type SubscribeFuture = Pin<Box<dyn Future<Output = Result<Subscription, BrokerError>> + Send>>;

/// Starts subscriptions in place of the shard.
pub(crate) trait FeedSource: Send + Sync {
    /// Starts an authorized subscription. `authorizer` is the check for each of its events.
    fn subscribe(
        &self,
        principal: &Principal,
        vhost: &Name,
        request: Subscribe,
        authorizer: Option<TopicAuthorizer>,
    ) -> SubscribeFuture;
}
