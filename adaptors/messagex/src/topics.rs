//! The topic subscriptions of a connection.
//!
//! Their events are not acknowledged. The socket's backpressure pauses them, as it does an SSE stream.

use std::sync::Arc;

use foldhash::HashMap;
use framegate_adaptor_api::internal::EventFilter;
use framegate_adaptor_api::payload::Accept;
use framegate_adaptor_api::session::{Held, SUBSCRIPTIONS_MAX};
use framegate_broker::{ConsumerId, Cursor, RequestId, SlowConsumerPolicy};

use crate::unsettled::CONSUMER_MAX;

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) id: Arc<str>,
    pub(crate) patterns: usize,
    pub(crate) accept: Accept,
    pub(crate) filter: Option<Arc<dyn EventFilter>>,
    pub(crate) slow: SlowConsumerPolicy,
    /// The newest cursor that the client knows.
    pub(crate) sent: Option<Cursor>,
    pub(crate) _memory: Held,
}

#[derive(Debug, Default)]
pub(crate) struct Topics {
    /// Boxed, because the smallest table has four slots.
    by_consumer: HashMap<ConsumerId, Box<Subscription>>,
    by_id: HashMap<Arc<str>, ConsumerId>,
    /// The number of subscriptions so far.
    count: u32,
    /// The patterns of all current subscriptions.
    patterns: usize,
    /// The TOPIC_SUBSCRIBE in progress. No later command is read until it completes.
    pub(crate) starting: Option<RequestId>,
}

impl Topics {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_consumer.is_empty()
    }

    pub(crate) fn patterns(&self) -> usize {
        self.patterns
    }

    /// Returns the driver's limit. It grows with these subscriptions, so that stream consumers keep their own.
    pub(crate) fn feeds_max(&self) -> usize {
        SUBSCRIPTIONS_MAX + self.by_consumer.len()
    }

    pub(crate) fn find(&self, id: &str) -> Option<ConsumerId> {
        self.by_id.get(id).copied()
    }

    pub(crate) fn get_mut(&mut self, consumer: ConsumerId) -> Option<&mut Subscription> {
        self.by_consumer.get_mut(&consumer).map(|subscription| &mut **subscription)
    }

    pub(crate) fn generate_id(&self) -> String {
        let mut ids = (u64::from(self.count) + 1..).map(|number| format!("mx.sub-{number}"));
        ids.find(|id| self.find(id).is_none()).unwrap_or_default()
    }

    /// Adds a subscription with an unused id. Returns `None` if the consumer numbers are exhausted.
    pub(crate) fn add(&mut self, subscription: Subscription) -> Option<ConsumerId> {
        // The numbers up to `CONSUMER_MAX` belong to the consumers of queues.
        let consumer = ConsumerId((CONSUMER_MAX + 1).checked_add(self.count)?);
        self.count += 1;
        self.patterns += subscription.patterns;
        self.by_id.insert(Arc::clone(&subscription.id), consumer);
        self.by_consumer.insert(consumer, Box::new(subscription));
        Some(consumer)
    }

    pub(crate) fn remove(&mut self, consumer: ConsumerId) {
        if let Some(removed) = self.by_consumer.remove(&consumer) {
            self.by_id.remove(&removed.id);
            self.patterns -= removed.patterns;
        }
    }
}
