//! Dispatches frames and broker effects to the channels of an open connection.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::session::Subscribed;
use framegate_adaptor_api::{Egress, Outbound};
use framegate_broker::{ConnectionEvent, ConsumerId, Delivery, Effect, FeedItem, Origin, RequestId};

use super::ack_timeout::check_interval;
use super::channel::{Channel, Mode, Phase, open_ok};
use super::connection::{ConnectionState, split_id};
use super::consume::ConsumeArgs;
use super::pending::{Continuation, LocalReply, Pending};
use super::quota::Permit;
use crate::codec::{FrameType, Method, MethodId};
use crate::failure::{Code, Failure, Scope};
use crate::headers::ADAPTOR;
use crate::limits::{PENDING_MAX, UNCONFIRMED_MAX};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameOutcome {
    Consumed,
    /// The frame must be offered again after the broker has replied.
    Retry,
}

/// The channels of a connection and their shared state.
pub(super) struct Dispatcher {
    pub(super) connection: ConnectionState,
    /// The channels by number. A B-tree suits the lookup per frame, because most connections have few
    /// channels.
    channels: BTreeMap<u16, Box<Channel>>,
}

impl Dispatcher {
    pub(super) fn new(connection: ConnectionState) -> Self {
        Self { connection, channels: BTreeMap::new() }
    }

    /// Iterates over the channels by number.
    pub(super) fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.values().map(|channel| &**channel)
    }

    /// Returns whether reading must wait for the broker.
    pub(super) fn is_paused(&self) -> bool {
        self.connection.paused_for_request.is_some()
            || self.connection.paused_for_subscription.is_some()
            || self.connection.unconfirmed.len() >= UNCONFIRMED_MAX
    }

    /// Handles a frame on a channel other than 0. An error closes the connection.
    pub(super) fn frame(
        &mut self,
        kind: FrameType,
        number: u16,
        payload: &[u8],
        out: &mut Outbound,
    ) -> Result<FrameOutcome, Failure> {
        let Some(channel) = self.channels.get_mut(&number) else {
            return self.handle_unopened(kind, number, payload, out).map(|()| FrameOutcome::Consumed);
        };
        let connection = &mut self.connection;
        if channel.phase != Phase::Open {
            // A client may reuse the number without waiting for `close-ok`, and a queued error precedes `close-ok`.
            if kind == FrameType::Method
                && matches!(
                    (channel.phase, Method::decode(payload)),
                    (Phase::ClientClosing, Ok(Method::ChannelOpen { .. }))
                        | (Phase::Failing, Ok(Method::ChannelClose { .. }))
                )
            {
                return Ok(FrameOutcome::Retry);
            }
            handle_closing(channel, connection, kind, payload, out);
            if channel.phase == Phase::Closed {
                self.remove_channel(number, out);
            }
            return Ok(FrameOutcome::Consumed);
        }
        if channel.pending.len() >= PENDING_MAX {
            return Ok(FrameOutcome::Retry);
        }
        let result = match kind {
            FrameType::Method => match &channel.content {
                Some(content) => {
                    Err(Failure::unexpected(super::content::PUBLISH, content.unexpected_frame_text()))
                }
                None => method(channel, connection, payload, out),
            },
            FrameType::Header => channel.header(connection, payload, out).map(|()| FrameOutcome::Consumed),
            FrameType::Body => channel.body(connection, payload, out).map(|()| FrameOutcome::Consumed),
            FrameType::Heartbeat => Err(Failure::unexpected(MethodId::NONE, "type 8, all octets = <<>>")),
        };
        match result {
            Err(failure) if failure.scope == Scope::Channel => channel.fail(connection, failure, out),
            Err(failure) => return Err(failure),
            Ok(FrameOutcome::Retry) => return Ok(FrameOutcome::Retry),
            Ok(FrameOutcome::Consumed) => {}
        }
        if channel.phase == Phase::Closed {
            self.remove_channel(number, out);
        }
        Ok(FrameOutcome::Consumed)
    }

    /// Returns whether the client's `connection.close` must wait, because an earlier method or publish may still
    /// fail.
    pub(super) fn must_defer_close(&mut self, out: &mut Outbound) -> bool {
        let mut must_wait = false;
        for channel in self.channels.values_mut() {
            channel.await_publishes(&mut self.connection, out);
            must_wait |= !channel.pending.is_empty();
        }
        must_wait
    }

    fn remove_channel(&mut self, number: u16, out: &mut Outbound) {
        self.channels.remove(&number);
        self.connection.report(number, ConnectionEvent::ChannelClosed(number.into()), out);
    }

    fn handle_unopened(
        &mut self,
        kind: FrameType,
        number: u16,
        payload: &[u8],
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        if kind != FrameType::Method {
            return Err(Failure::unexpected(
                MethodId::NONE,
                "expected method frame, got non method frame instead",
            ));
        }
        let id = MethodId::from_payload(payload);
        let method = Method::decode(payload).map_err(|error| Failure::from_decode(error, id))?;
        match method {
            Method::ChannelOpen { .. } => {
                let max = self.connection.channel_max;
                if self.channels.len() >= usize::from(max) {
                    let text = format!(
                        "number of channels opened ({}) has reached the negotiated channel_max ({max})",
                        self.channels.len()
                    );
                    return Err(Failure::new(Code::NotAllowed, method.id(), text));
                }
                let user = &self.connection.decode_context.user;
                let permit = Permit::for_channel(self.connection.state(), user, method.id())?;
                let mut channel = Channel::new(number, &self.connection, permit);
                out.hold(&mut channel.held, size_of::<Channel>())
                    .map_err(|error| Failure::new(Code::ResourceError, method.id(), error.to_string()))?;
                channel.put(&open_ok(), out);
                self.channels.insert(number, Box::new(channel));
                self.connection.report(number, ConnectionEvent::ChannelOpened(number.into()), out);
                Ok(())
            }
            // Both sides closed the channel at the same time.
            Method::ChannelCloseOk {} => Ok(()),
            // Methods of the `connection` class (10) are valid only on channel 0.
            method if method.id().class == 10 => {
                Err(Failure::new(Code::CommandInvalid, method.id(), "unimplemented method"))
            }
            method => Err(Failure::new(Code::ChannelError, method.id(), "expected 'channel.open'")),
        }
    }

    pub(super) fn deliver(&mut self, delivery: &Delivery, out: &mut Outbound) {
        // The deliveries of a removed consumer have already been requeued.
        let number = self.connection.consumers.get(&delivery.consumer).map(|c| c.channel);
        // So have the leased deliveries of a channel that is closing.
        if let Some(channel) = number.and_then(|n| self.channels.get_mut(&n))
            && (channel.phase == Phase::Open || delivery.token.is_none())
        {
            channel.deliver(&mut self.connection, delivery, out);
        }
    }

    /// Handles an effect from the broker. An error closes the connection.
    pub(super) fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), Failure> {
        match effect {
            Effect::Delivery(delivery) => self.deliver(&delivery, out),
            Effect::Confirmed { upto } => self.confirmed(upto, out),
            Effect::Refused { id, error } => return self.on_publish_rejected(id, error, out),
            Effect::Reply(id, result) => {
                if self.connection.paused_for_request == Some(id) {
                    self.connection.paused_for_request = None;
                }
                if let Some(channel) = self.channel_of(id) {
                    let number = channel.number;
                    let Some(channel) = self.channels.get_mut(&number) else { return Ok(()) };
                    channel.on_reply(&mut self.connection, id, result, out)?;
                    if channel.phase == Phase::Closed {
                        self.remove_channel(number, out);
                    }
                }
            }
            Effect::Returned { id, envelope, frame } => {
                let (number, _) = split_id(id);
                if let Some(channel) = self.channels.get(&number).filter(|c| c.owns(id) && c.reports(id)) {
                    let vhost = self.connection.vhost.clone();
                    let origin = Origin { vhost, name: Default::default(), id: 0, seq: 0 };
                    let headers = &self.connection.headers;
                    let message = Egress { envelope: &envelope, frame: &frame, origin: &origin, headers };
                    channel.put_return(&self.connection, message, out);
                }
            }
            Effect::Cancelled { consumer, .. } => {
                let number = self.connection.consumers.get(&consumer).map(|c| c.channel);
                if let Some(channel) = number.and_then(|n| self.channels.get_mut(&n)) {
                    channel.on_broker_cancel(&mut self.connection, consumer, out);
                }
            }
            Effect::Blocked(_) => {}
        }
        Ok(())
    }

    /// Handles the result of starting a stream subscription.
    pub(super) fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, framegate_broker::BrokerError>,
        out: &mut Outbound,
    ) {
        if self.connection.paused_for_subscription == Some(consumer) {
            self.connection.paused_for_subscription = None;
        }
        let number = self.connection.consumers.get(&consumer).map(|c| c.channel);
        if let Some(channel) = number.and_then(|n| self.channels.get_mut(&n)) {
            channel.subscribed(&mut self.connection, consumer, result, out);
        }
    }

    /// Delivers a stream item. Returns whether the consumer has credit for more.
    pub(super) fn item(&mut self, consumer: ConsumerId, item: &FeedItem, out: &mut Outbound) -> bool {
        let FeedItem::Event(event) = item else { return true };
        let number = self.connection.consumers.get(&consumer).map(|c| c.channel);
        match number.and_then(|n| self.channels.get_mut(&n)) {
            Some(channel) => channel.deliver_event(&mut self.connection, consumer, event, out),
            None => false,
        }
    }

    fn channel_of(&self, id: RequestId) -> Option<&Channel> {
        let (number, _) = split_id(id);
        self.channels.get(&number).map(|c| &**c).filter(|channel| channel.owns(id))
    }

    /// Confirms all publishes up to `upto`, with one `basic.ack` per channel.
    fn confirmed(&mut self, upto: RequestId, out: &mut Outbound) {
        let mut counts: BTreeMap<u16, u64> = BTreeMap::new();
        while let Some(id) = self.connection.unconfirmed.pop_front_if(|id| *id <= upto) {
            if !self.channel_of(id).is_some_and(|c| c.phase == Phase::Open) {
                continue;
            }
            let (number, _) = split_id(id);
            *counts.entry(number).or_default() += 1;
        }
        for (number, count) in counts {
            if let Some(channel) = self.channels.get_mut(&number) {
                channel.acknowledge(count, out);
            }
        }
        // Release the memory that a burst of publishes has left behind.
        if self.connection.unconfirmed.is_empty() && self.connection.unconfirmed.capacity() > 4096 {
            self.connection.unconfirmed = Default::default();
        }
    }

    fn on_publish_rejected(
        &mut self,
        id: RequestId,
        error: framegate_broker::BrokerError,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        if let Ok(index) = self.connection.unconfirmed.binary_search(&id) {
            self.connection.unconfirmed.remove(index);
        }
        let Some(channel) = self.channel_of(id).filter(|c| c.reports(id)) else { return Ok(()) };
        let number = channel.number;
        let Some(channel) = self.channels.get_mut(&number) else { return Ok(()) };
        use framegate_broker::BrokerError::{Conflict, Engine, QueueFull, StorageFailed};
        if matches!(error, QueueFull { .. } | Engine { .. } | Conflict | StorageFailed) {
            // A closing channel no longer counts its confirms.
            if channel.phase == Phase::Open {
                channel.nack_publish(out);
            }
            return Ok(());
        }
        channel.fail_publish(&mut self.connection, error, out)?;
        if channel.phase == Phase::Closed {
            self.remove_channel(number, out);
        }
        Ok(())
    }

    /// Closes channels whose deliveries have timed out.
    pub(super) fn check_acks(&mut self, now: Duration, timeout: Duration, out: &mut Outbound) {
        self.connection.ack_check_interval = check_interval(timeout);
        for channel in self.channels.values_mut() {
            channel.check_acks(&mut self.connection, now, timeout, out);
        }
    }

    /// Releases all channels without sending anything, because the connection is closing.
    pub(super) fn abandon(&mut self, out: &mut Outbound) {
        for (_, mut channel) in std::mem::take(&mut self.channels) {
            if channel.phase == Phase::Open {
                channel.release(&mut self.connection, out);
            }
        }
        self.connection.paused_for_request = None;
        self.connection.paused_for_subscription = None;
        self.connection.unconfirmed.clear();
    }
}

/// Ignores everything on a closing channel except `close` and `close-ok`.
fn handle_closing(
    channel: &mut Channel,
    connection: &mut ConnectionState,
    kind: FrameType,
    payload: &[u8],
    out: &mut Outbound,
) {
    if kind != FrameType::Method {
        return;
    }
    match Method::decode(payload) {
        Ok(Method::ChannelCloseOk {}) if channel.phase == Phase::Closing => channel.phase = Phase::Closed,
        Ok(Method::ChannelClose { .. }) => channel.on_client_close(connection, out),
        _ => {}
    }
}

/// Handles a method on an open channel.
fn method(
    channel: &mut Channel,
    connection: &mut ConnectionState,
    payload: &[u8],
    out: &mut Outbound,
) -> Result<FrameOutcome, Failure> {
    let id = MethodId::from_payload(payload);
    let method = Method::decode(payload).map_err(|error| Failure::from_decode(error, id))?;
    if must_defer(channel, &method) {
        return Ok(FrameOutcome::Retry);
    }
    let id = method.id();
    let consumed = match method {
        Method::BasicPublish { exchange, routing_key, mandatory, immediate, .. } => {
            channel.begin_publish(connection, exchange, routing_key, mandatory, immediate)?;
            true
        }
        Method::BasicAck { .. }
        | Method::BasicNack { .. }
        | Method::BasicReject { .. }
        | Method::BasicRecover { .. }
        | Method::BasicRecoverAsync { .. } => channel.settle(connection, method, out).map(|()| true)?,
        Method::BasicQos { prefetch_size, prefetch_count, global } => {
            channel.qos(connection, prefetch_size, prefetch_count, global, id, out).map(|()| true)?
        }
        Method::BasicConsume {
            queue, consumer_tag, no_local, no_ack, exclusive, nowait, arguments, ..
        } => {
            if no_local {
                connection.state().warn_ignored(
                    ADAPTOR,
                    "no-local",
                    "consumers also receive their own connection's messages",
                );
            }
            let start = ConsumeArgs { queue, tag: consumer_tag, no_ack, exclusive, nowait, arguments };
            channel.consume(connection, &start, id, out)?
        }
        Method::BasicCancel { consumer_tag, nowait } => {
            channel.cancel(connection, consumer_tag, nowait, id, out);
            true
        }
        Method::BasicGet { queue, no_ack, .. } => channel.get(connection, queue, no_ack, id, out)?,
        Method::ConfirmSelect { nowait } => channel.confirm(nowait, id, out).map(|()| true)?,
        Method::AccessRequest { .. } => {
            channel.reply(LocalReply::Send(Method::AccessRequestOk { ticket: 1 }), out);
            true
        }
        Method::ChannelOpen { .. } => {
            return Err(Failure::new(Code::ChannelError, id, "second 'channel.open' seen"));
        }
        Method::ChannelClose { .. } => {
            channel.await_publishes(connection, out);
            channel.on_client_close(connection, out);
            true
        }
        Method::ChannelFlow { active: true } => {
            let channel_number = channel.number;
            let active = true;
            connection.report(
                channel_number,
                ConnectionEvent::ChannelFlow { channel: channel_number.into(), active },
                out,
            );
            channel.reply(LocalReply::Send(Method::ChannelFlowOk { active: true }), out);
            true
        }
        Method::ChannelFlow { active: false } => return Err(Failure::not_implemented(id, "active=false")),
        // Some clients send these replies unsolicited.
        Method::ChannelFlowOk { .. } | Method::ChannelCloseOk {} | Method::BasicCancelOk { .. } => true,
        // The classes are `exchange` (40), `queue` (50) and `tx` (90).
        _ => match id.class {
            40 if is_request(&method) => channel.exchange(connection, method, out).map(|()| true)?,
            50 if is_request(&method) => channel.queue(connection, method, out)?,
            90 if is_request(&method) => channel.tx(connection, method, out).map(|()| true)?,
            _ => return Err(Failure::new(Code::CommandInvalid, id, "unimplemented method")),
        },
    };
    Ok(if consumed { FrameOutcome::Consumed } else { FrameOutcome::Retry })
}

/// Returns whether a method has to wait for the outcome of earlier ones, because it would remove or confirm
/// messages, or hide the error, although one of them closes the channel. The broker does the same for a failed
/// publish.
fn must_defer(channel: &Channel, method: &Method<'_>) -> bool {
    let may_close_channel = |pending: &Pending| match pending {
        // A transactional publish checks its exchange, but so does the commit.
        Pending::Broker { method, .. } if *method == super::content::PUBLISH => false,
        // The broker skips what follows a failed commit, and the others do not fail.
        Pending::Broker { continuation, .. } => !matches!(
            continuation,
            Continuation::Committed(_) | Continuation::Cancelling { .. } | Continuation::QosBarrier
        ),
        Pending::LocalReply(_) => false,
    };
    match method {
        _ if channel.pending.is_empty() => false,
        Method::ChannelClose { .. }
        | Method::QueuePurge { .. }
        | Method::QueueDelete { .. }
        | Method::QueueUnbind { .. }
        | Method::ExchangeDelete { .. }
        | Method::ExchangeUnbind { .. }
        | Method::BasicConsume { .. }
        | Method::BasicGet { .. } => true,
        Method::BasicAck { .. }
        | Method::BasicNack { .. }
        | Method::BasicReject { .. }
        | Method::TxCommit {} => channel.pending.iter().any(may_close_channel),
        // The error for a missing queue waits for a stream lookup, so a confirm could overtake it. A transaction
        // routes its publishes at once, which needs the earlier bindings.
        Method::BasicPublish { .. } if !matches!(channel.mode, Mode::Plain) => {
            channel.pending.iter().any(may_close_channel)
        }
        _ => false,
    }
}

/// Returns whether `method` is a request. In AMQP, the ids of requests are multiples of 10, and those of
/// replies end in 1.
fn is_request(method: &Method<'_>) -> bool {
    method.id().method.is_multiple_of(10)
}
