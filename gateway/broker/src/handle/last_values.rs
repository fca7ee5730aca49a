//! Resumes a subscription to the last value of each topic.

use std::pin::Pin;

use super::Broker;
use crate::feed::{From, Subscribe, Subscription};
use crate::types::cursor::Cursor;
use crate::types::error::BrokerError;
use crate::types::name::Name;
use crate::types::principal::Principal;

impl Broker {
    /// Continues after `cursor` if every later event can be replayed. Otherwise, the subscriber's values may be
    /// stale, so it receives a loss notice and all last values.
    ///
    /// The future is boxed because it calls [`subscribe`](Self::subscribe), which calls this method.
    pub(super) fn resume_last_values<'a>(
        &'a self,
        principal: &'a Principal,
        vhost: &'a Name,
        patterns: Vec<Name>,
        cursor: Cursor,
    ) -> Pin<Box<dyn Future<Output = Result<Subscription, BrokerError>> + Send + 'a>> {
        Box::pin(async move {
            // The first attempt ends after the second has started, so the user stays present.
            let _attempt = if cursor.is_of_retained_message() {
                None
            } else {
                let request = Subscribe { patterns: patterns.clone(), from: From::After(cursor.to_string()) };
                let subscription = self.subscribe(principal, vhost, request).await?;
                if subscription.resumed_exactly() {
                    return Ok(subscription);
                }
                Some(subscription)
            };
            let request = Subscribe { patterns, from: From::last_per_topic() };
            let mut subscription = self.subscribe(principal, vhost, request).await?;
            subscription.start_with_loss_notice(cursor.to_string());
            Ok(subscription)
        })
    }
}
