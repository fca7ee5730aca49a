//! Flow control and filters of stream consumers.
//!
//! Stream deliveries are not leased. Settling one only restores prefetch credit, whatever the outcome.

use std::collections::HashMap;

use framegate_broker::{ConsumerId, HeaderValue, RequestId, feed};

use framegate_adaptor_api::Egress;

use crate::limits::UNSETTLED_MAX;

/// The header that filters match.
const FILTER_VALUE: &str = "x-stream-filter-value";

/// The options of a consumer that apply if its queue is a stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamOptions {
    pub(crate) from: feed::From,
    pub(crate) filter: Option<Filter>,
    /// Zero selects the connection's limit.
    pub(crate) prefetch: u32,
    /// An argument of the consumer that only a stream can honour.
    pub(crate) stream_argument: Option<&'static str>,
    /// A field of the consumer that a stream cannot honour.
    pub(crate) queue_field: Option<&'static str>,
}

/// Matches messages with one of `values` and, if `unfiltered` is set, messages without the header.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Filter {
    pub(crate) values: Vec<String>,
    pub(crate) unfiltered: bool,
}

impl Filter {
    fn matches(&self, message: &Egress<'_>) -> bool {
        let mut is_match = None;
        message.headers.read(message.frame, &mut |name, value| {
            if let (FILTER_VALUE, HeaderValue::Text(text)) = (name, value) {
                is_match = Some(self.values.iter().any(|accepted| *accepted == text));
            }
        });
        is_match.unwrap_or(self.unfiltered)
    }
}

#[derive(Debug)]
struct Stream {
    filter: Option<Filter>,
    prefetch: u32,
    unsettled: u32,
    /// The CONSUME that completes when the subscription has started.
    consume: Option<RequestId>,
    /// A cancelled consumer stays until its deliveries are settled.
    cancelled: bool,
}

/// The stream consumers of a connection.
#[derive(Debug, Default)]
pub(crate) struct Streams(HashMap<ConsumerId, Stream>);

impl Streams {
    /// Adds a consumer and returns its start position.
    pub(crate) fn start(
        &mut self,
        consumer: ConsumerId,
        start: StreamOptions,
        consume: RequestId,
    ) -> feed::From {
        let prefetch = if start.prefetch == 0 { UNSETTLED_MAX } else { start.prefetch };
        let stream =
            Stream { filter: start.filter, prefetch, unsettled: 0, consume: Some(consume), cancelled: false };
        self.0.insert(consumer, stream);
        start.from
    }

    pub(crate) fn take_pending_consume(&mut self, consumer: ConsumerId) -> Option<RequestId> {
        self.0.get_mut(&consumer)?.consume.take()
    }

    pub(crate) fn contains(&self, consumer: ConsumerId) -> bool {
        self.0.contains_key(&consumer)
    }

    /// Returns whether the consumer is active and its filter accepts the message.
    pub(crate) fn matches(&self, consumer: ConsumerId, message: &Egress<'_>) -> bool {
        let stream = self.0.get(&consumer).filter(|stream| !stream.cancelled);
        stream.is_some_and(|stream| stream.filter.as_ref().is_none_or(|filter| filter.matches(message)))
    }

    /// Counts a delivery. Returns whether credit remains.
    pub(crate) fn record_delivery(&mut self, consumer: ConsumerId) -> bool {
        self.0.get_mut(&consumer).is_some_and(|stream| {
            stream.unsettled += 1;
            stream.unsettled < stream.prefetch
        })
    }

    /// Restores credit. Returns whether the subscription was paused and must resume.
    pub(crate) fn settle(&mut self, consumer: ConsumerId, count: usize) -> bool {
        let Some(stream) = self.0.get_mut(&consumer) else { return false };
        let was_full = stream.unsettled >= stream.prefetch;
        stream.unsettled = stream.unsettled.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX));
        let should_resume = was_full && !stream.cancelled;
        if stream.cancelled && stream.unsettled == 0 {
            self.0.remove(&consumer);
        }
        should_resume
    }

    /// Cancels a consumer.
    pub(crate) fn end(&mut self, consumer: ConsumerId) {
        if let Some(stream) = self.0.get_mut(&consumer) {
            stream.cancelled = true;
        }
        self.settle(consumer, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ConsumerId = ConsumerId(1);

    fn started(prefetch: u32) -> Streams {
        let mut streams = Streams::default();
        let start = StreamOptions {
            from: feed::From::Earliest,
            filter: None,
            prefetch,
            stream_argument: None,
            queue_field: None,
        };
        assert_eq!(streams.start(A, start, RequestId(7)), feed::From::Earliest);
        assert_eq!(
            (streams.take_pending_consume(A), streams.take_pending_consume(A)),
            (Some(RequestId(7)), None),
            "CONSUME completes once"
        );
        streams
    }

    #[test]
    fn settling_restores_credit_and_removes_a_cancelled_consumer() {
        let mut streams = started(2);
        assert_eq!((streams.record_delivery(A), streams.record_delivery(A)), (true, false));
        assert_eq!((streams.settle(A, 1), streams.settle(A, 0)), (true, false));
        streams.end(A);
        assert!(streams.contains(A), "one delivery is unsettled");
        assert!(!streams.settle(A, 1) && !streams.contains(A));
        assert!(started(0).record_delivery(A), "a prefetch of zero has credit");
    }
}
