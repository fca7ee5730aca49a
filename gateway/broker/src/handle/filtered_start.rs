//! Starts a subscription at the last events that match a filter.
//!
//! The shard has no frames to filter, and a replay reads only forwards. The subscriber's task therefore searches
//! growing windows of the newest events, in the same way on the shard's owner and on a mirror.

use std::pin::Pin;

use super::Broker;
use crate::access::Principal;
use crate::feed::{From, StartFilter, Subscribe, Subscription};
use crate::limits::FILTERED_START_EVENTS_MAX;
use crate::types::error::BrokerError;
use crate::types::name::Name;

/// The factor by which each window is larger than the previous one.
const WINDOW_GROWTH: u32 = 4;

impl Broker {
    /// Like [`subscribe`](Self::subscribe), but [`From::Last`] counts only the events that `filter` selects. The
    /// subscription still yields the other events after its start.
    pub fn subscribe_filtered<'a>(
        &'a self,
        principal: &'a Principal,
        vhost: &'a Name,
        request: Subscribe,
        filter: Option<StartFilter>,
    ) -> Pin<Box<dyn Future<Output = Result<Subscription, BrokerError>> + Send + 'a>> {
        Box::pin(async move {
            let (&From::Last(count @ 1..FILTERED_START_EVENTS_MAX), Some(filter)) = (&request.from, filter)
            else {
                return self.subscribe(principal, vhost, request).await;
            };
            let widen = |window: u32| (window * WINDOW_GROWTH).min(FILTERED_START_EVENTS_MAX);
            let last = |window| Subscribe::new(request.patterns.clone(), From::Last(window));
            let mut window = widen(count);
            let mut subscription = self.subscribe(principal, vhost, last(window)).await?;
            while !subscription.skip_to_last_matches(count as usize, window as usize, &filter).await?
                && window < FILTERED_START_EVENTS_MAX
            {
                window = widen(window);
                // The previous subscription ends after this one has started, so the user stays present.
                subscription = self.subscribe(principal, vhost, last(window)).await?;
            }
            Ok(subscription)
        })
    }
}
