//! Resumes a subscription to the last value of each topic.

use std::pin::Pin;

use super::Broker;
use crate::access::Principal;
use crate::feed::{From, Subscribe, Subscription};
use crate::types::cursor::Cursor;
use crate::types::error::BrokerError;
use crate::types::name::Name;

impl Broker {
    /// Continues after `cursor`. After a loss notice, the retained messages precede the remaining history, because
    /// no stored event has their values. The cursor of a retained message has no position, so all last values follow.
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
            let starts_again = cursor.is_of_retained_message();
            let from = if starts_again { From::LastPerTopic } else { From::After(cursor.to_string()) };
            let mut subscription = self.subscribe(principal, vhost, Subscribe { patterns, from }).await?;
            if !starts_again {
                if subscription.resumed_exactly() {
                    return Ok(subscription);
                }
                subscription.replace_notice_with_retained_messages().await?;
            }
            subscription.start_with_loss_notice(cursor.to_string());
            Ok(subscription)
        })
    }
}
