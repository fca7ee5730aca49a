//! State shared by all channels of a connection.
//!
//! A request id is a 48-bit counter followed by the 16-bit channel number. Ids therefore increase, and a
//! reply finds its channel without a lookup table.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::payload::Converter;
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{FrameAdaptor, Outbound, ServerState};
use framegate_broker::routes::relay;
use framegate_broker::{
    BrokerError, ConnectionEvent, ConsumerId, HeaderTable, Lease, Name, Outcome, Publish, Request, RequestId,
    Seq, Settle, SettleDetails, SettleVerb, feed,
};
use framegate_frame::Limits;

use super::stream_filter::StreamFilter;
use super::tx::TxUsage;
use crate::adaptor::{DecodeContext, DeliveryFormat};
use crate::codec::{MethodId, Short};
use crate::failure::Failure;
use crate::headers::ADAPTOR;
use crate::limits::SETTLE_BATCH_MAX;
use crate::outgoing::QueueHeaders;
use crate::representation::Representation;

/// The extensions that the client supports.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Capabilities {
    pub(super) authentication_failure_close: bool,
    pub(super) consumer_cancel_notify: bool,
    pub(super) connection_blocked: bool,
    /// Whether the client is a relay that asks for the token of its vhost.
    pub(super) vhost_token: bool,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) channel: u16,
    pub(super) tag: Box<str>,
    pub(super) no_ack: bool,
    /// Whether the consumer has been sent a message that it will not acknowledge.
    pub(super) has_no_ack_deliveries: bool,
    pub(super) representation: Representation,
    /// Whether deliveries carry `x-delivery-count`.
    pub(super) reports_delivery_count: bool,
    /// Whether this consumer uses direct reply-to.
    pub(super) is_reply_consumer: bool,
    /// The start position, if the queue turns out to be a stream.
    pub(super) from: Option<feed::From>,
    pub(super) filter: Option<StreamFilter>,
    /// Whether the consumer fails if the queue turns out to be a stream.
    pub(super) refuses_stream: bool,
    /// The flow control state. It is set once the queue is known to be a stream.
    pub(super) stream: Option<Stream>,
}

/// The flow control state of a stream consumer.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) name: Name,
    pub(super) prefetch: u32,
    pub(super) unacked: u32,
    /// Whether the client asked for no `basic.consume-ok`.
    pub(super) nowait: bool,
}

/// An id that no consumer has. It owns the deliveries of cancelled stream consumers, which are settled
/// locally.
pub(super) const NO_CONSUMER: ConsumerId = ConsumerId(0);

/// Consecutive settlements that are sent as one request.
#[derive(Debug)]
struct SettleBatch {
    channel: u16,
    consumer: ConsumerId,
    outcome: Outcome,
    /// The client's method, or `None` if the session settles by itself.
    verb: Option<SettleVerb>,
    seqs: Vec<Seq>,
}

/// Negotiated settings, consumers, unconfirmed publishes and batched settlements.
pub(super) struct ConnectionState {
    pub(super) adaptor: Arc<dyn FrameAdaptor>,
    pub(super) converter: Converter,
    pub(super) vhost: Name,
    pub(super) capabilities: Capabilities,
    pub(super) channel_max: u16,
    pub(super) frame_max: usize,
    pub(super) decode_context: DecodeContext,
    pub(super) headers: HeaderTable,
    pub(super) consumers: BTreeMap<ConsumerId, Box<Consumer>>,
    /// Reading pauses until this request completes.
    pub(super) paused_for_request: Option<RequestId>,
    /// Reading pauses until this subscription has started.
    pub(super) paused_for_subscription: Option<ConsumerId>,
    /// Publishes that await a confirm, in order.
    pub(super) unconfirmed: VecDeque<RequestId>,
    /// Bytes reserved for incomplete messages.
    pub(super) unfinished: usize,
    /// Whether the client has published. Only such clients receive `connection.blocked`.
    pub(super) has_published: bool,
    pub(super) tx_usage: TxUsage,
    /// Interval between checks for acknowledgement timeouts.
    pub(super) ack_check_interval: Duration,
    batch: Option<SettleBatch>,
    next_request: u64,
    next_consumer: u32,
    last_exchange: Name,
    last_key: Name,
}

impl ConnectionState {
    pub(super) fn new(context: &SessionContext) -> Self {
        let limits = Limits::gateway(context.message_bytes_max.min(Limits::GATEWAY.data_bytes_max));
        Self {
            adaptor: context.adaptors.resolve(ADAPTOR),
            converter: context.adaptors.converter().clone(),
            vhost: Name::default(),
            capabilities: Capabilities::default(),
            channel_max: 0,
            frame_max: 0,
            decode_context: DecodeContext {
                user: Name::default(),
                is_route: context.listener == relay::LISTENER,
                limits,
                state: context.state().clone(),
            },
            headers: context.headers.clone(),
            consumers: BTreeMap::new(),
            paused_for_request: None,
            paused_for_subscription: None,
            unconfirmed: VecDeque::new(),
            unfinished: 0,
            has_published: false,
            tx_usage: TxUsage::default(),
            ack_check_interval: Duration::ZERO,
            batch: None,
            next_request: 0,
            next_consumer: 0,
            last_exchange: Name::default(),
            last_key: Name::default(),
        }
    }

    /// Sends a request for a channel, after any batched settlements.
    pub(super) fn request(&mut self, channel: u16, request: Request, out: &mut Outbound) -> RequestId {
        self.flush(out);
        let id = self.next_id(channel);
        out.request(id, request);
        id
    }

    /// Like `request`, but builds the publish in place, because it is large.
    pub(super) fn publish(
        &mut self,
        channel: u16,
        build: impl FnOnce() -> Publish,
        out: &mut Outbound,
    ) -> RequestId {
        self.flush(out);
        let id = self.next_id(channel);
        out.requests.extend(std::iter::once_with(|| (id, Request::Publish(build()))));
        id
    }

    /// Settles deliveries, batching consecutive calls with the same consumer and outcome.
    pub(super) fn settle(
        &mut self,
        channel: u16,
        consumer: ConsumerId,
        (outcome, verb): (Outcome, Option<SettleVerb>),
        seqs: impl IntoIterator<Item = Seq>,
        out: &mut Outbound,
    ) {
        if let Some(stream) = self.consumers.get_mut(&consumer).and_then(|c| c.stream.as_mut()) {
            let count = u32::try_from(seqs.into_iter().count()).unwrap_or(u32::MAX);
            stream.unacked = stream.unacked.saturating_sub(count);
            out.resume_feed.push(consumer);
            return;
        }
        if consumer == NO_CONSUMER {
            return;
        }
        let can_extend = |s: &&mut SettleBatch| {
            let same = s.consumer == consumer && s.outcome == outcome && s.verb == verb;
            same && s.seqs.len() < SETTLE_BATCH_MAX
        };
        if let Some(batch) = self.batch.as_mut().filter(can_extend) {
            return batch.seqs.extend(seqs);
        }
        self.flush(out);
        let seqs = seqs.into_iter().collect();
        self.batch = Some(SettleBatch { channel, consumer, outcome, verb, seqs });
    }

    /// Returns whether `consumer` is or was a stream consumer.
    pub(super) fn is_stream(&self, consumer: ConsumerId) -> bool {
        consumer == NO_CONSUMER || self.consumers.get(&consumer).is_some_and(|c| c.stream.is_some())
    }

    /// Sends the batched settlements.
    #[inline]
    pub(super) fn flush(&mut self, out: &mut Outbound) {
        if let Some(batch) = self.batch.take() {
            self.send_batch(batch, out);
        }
    }

    fn send_batch(&mut self, batch: SettleBatch, out: &mut Outbound) {
        let SettleBatch { channel, consumer, outcome, verb, seqs } = batch;
        let id = self.next_id(channel);
        let multiple = seqs.len() > 1;
        let details =
            verb.map(|word| SettleDetails { word, channel: Some(channel.into()), tag: None, multiple });
        let settle = Settle::new(Lease::Positions(consumer, seqs), outcome);
        out.request(id, Request::Settle(Settle { details, ..settle }));
    }

    /// Reports a channel event, after any batched settlements.
    pub(super) fn report(&mut self, channel: u16, event: ConnectionEvent, out: &mut Outbound) {
        self.flush(out);
        let id = self.next_id(channel);
        out.request(id, Request::Report(event));
    }

    pub(super) fn state(&self) -> &ServerState {
        &self.decode_context.state
    }

    pub(super) fn format(
        &self,
        queue_headers: QueueHeaders,
        representation: Representation,
    ) -> DeliveryFormat {
        DeliveryFormat { representation, ..DeliveryFormat::new(queue_headers, self.frame_max) }
    }

    fn next_id(&mut self, channel: u16) -> RequestId {
        self.next_request += 1;
        RequestId(self.next_request << 16 | u64::from(channel))
    }

    /// Returns the counter of the latest request.
    pub(super) fn request_mark(&self) -> u64 {
        self.next_request
    }

    pub(super) fn next_consumer(&mut self) -> ConsumerId {
        // Zero is reserved for `NO_CONSUMER`.
        self.next_consumer = self.next_consumer.wrapping_add(1).max(1);
        ConsumerId(self.next_consumer)
    }

    /// Returns the exchange name of a publish, without allocating if it repeats the previous one.
    pub(super) fn exchange(&mut self, short: Short<'_>, method: MethodId) -> Result<Name, Failure> {
        if self.last_exchange.as_bytes() != short.0 {
            self.last_exchange = name(short, method)?;
        }
        Ok(self.last_exchange.clone())
    }

    /// Returns the routing key of a publish, without allocating if it repeats the previous one.
    pub(super) fn key(&mut self, short: Short<'_>, method: MethodId) -> Result<Name, Failure> {
        if self.last_key.as_bytes() != short.0 {
            self.last_key = name(short, method)?;
        }
        Ok(self.last_key.clone())
    }

    pub(super) fn failure(&self, error: BrokerError, method: MethodId) -> Failure {
        Failure::from_broker(error, method, &self.vhost)
    }
}

/// Splits a request id into its channel number and counter.
pub(super) fn split_id(id: RequestId) -> (u16, u64) {
    ((id.0 & 0xffff) as u16, id.0 >> 16)
}

/// Parses a name or routing key.
pub(super) fn name(short: Short<'_>, method: MethodId) -> Result<Name, Failure> {
    let text = std::str::from_utf8(short.0).map_err(|_| Failure::invalid_utf8(method))?;
    Name::new(text).map_err(|error| Failure::precondition(method, error.to_string()))
}
