//! The state of one channel and the ordering of its replies. Sibling modules handle the method classes.

use std::collections::VecDeque;
use std::time::Duration;

use framegate_adaptor_api::session::{Held, Outbound, Unacked};
use framegate_broker::{
    BrokerError, ConsumerId, Credit, Kind, Name, PoolId, Query, Reply, Request, RequestId,
};

use super::ack_timeout::{AckTimeouts, check_interval};
use super::connection::{ConnectionState, NO_CONSUMER, split_id};
use super::content::Content;
use super::pending::{Continuation, LocalReply, Pending};
use super::quota::Permit;
use super::stream::StreamCandidate;
use super::tx::Tx;
use crate::arguments::consumer_timeout;
use crate::codec::{Long, Method, MethodId, Short, put_method};
use crate::failure::{Failure, Scope};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// An error is queued behind earlier replies. Input is ignored.
    Failing,
    /// The server has sent `channel.close` and waits for `close-ok`.
    Closing,
    /// The client has sent `channel.close`, and earlier requests are still in flight.
    ClientClosing,
    /// The channel number can be reused.
    Closed,
}

/// How publishes and settlements are handled.
#[derive(Debug)]
pub(super) enum Mode {
    Plain,
    /// Publisher confirms are enabled. `confirmed` is the last tag sent.
    Confirm {
        confirmed: u64,
    },
    Tx(Box<Tx>),
}

/// The most recently declared queue, which an empty queue name refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LastQueue {
    None,
    Named(Name),
    /// The broker has not returned the generated name yet.
    Awaited,
}

/// The consumer that holds the deliveries of `basic.get`.
#[derive(Debug)]
pub(super) struct Getter {
    pub(super) queue: Name,
    pub(super) consumer: ConsumerId,
    /// Whether deliveries carry `x-delivery-count`.
    pub(super) reports_delivery_count: bool,
}

pub(super) struct Channel {
    pub(super) number: u16,
    /// The connection's request counter when the channel was opened. Requests up to it belong to an earlier
    /// channel with the same number.
    opened_after: u64,
    pub(super) phase: Phase,
    pub(super) mode: Mode,
    pub(super) content: Option<Content>,
    pub(super) pending: VecDeque<Pending>,
    pub(super) unacked: Unacked,
    pub(super) ack_timeouts: AckTimeouts,
    pub(super) consumers: Vec<ConsumerId>,
    /// The prefetch limit of new consumers. Zero means unlimited.
    pub(super) prefetch: u16,
    /// The channel-wide prefetch pool, once `basic.qos` has set one.
    pub(super) pool: Option<PoolId>,
    pub(super) last_queue: LastQueue,
    /// The consumer for `basic.get`. It is reused while the method names the same queue.
    pub(super) getter: Option<Getter>,
    /// The direct reply-to queue.
    pub(super) reply_queue: Option<Name>,
    /// The exchange whose existence was last checked for a transactional publish.
    pub(super) checked_exchange: Option<Name>,
    /// Whether the next `basic.qos-ok` or `close-ok` must wait for the broker. It is set by a publish,
    /// whose error would have to be sent first.
    pub(super) needs_barrier: bool,
    /// Counts the channel against its user's limit.
    _permit: Permit,
    /// Counts the channel against the memory budget.
    pub(super) held: Held,
}

impl Channel {
    pub(super) fn new(number: u16, connection: &ConnectionState, permit: Permit) -> Self {
        Self {
            number,
            opened_after: connection.request_mark(),
            phase: Phase::Open,
            mode: Mode::Plain,
            content: None,
            pending: VecDeque::new(),
            unacked: Unacked::new(),
            ack_timeouts: AckTimeouts::default(),
            consumers: Vec::new(),
            prefetch: 0,
            pool: None,
            last_queue: LastQueue::None,
            getter: None,
            reply_queue: None,
            checked_exchange: None,
            needs_barrier: false,
            _permit: permit,
            held: Held::default(),
        }
    }

    /// Returns whether this channel, and not an earlier one with its number, made the request.
    pub(super) fn owns(&self, id: RequestId) -> bool {
        split_id(id).1 > self.opened_after
    }

    /// Sends a request to the broker and reserves a position for its reply.
    pub(super) fn request(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        continuation: Continuation,
        request: Request,
        out: &mut Outbound,
    ) -> RequestId {
        let id = connection.request(self.number, request, out);
        self.pending.push_back(Pending::Broker { id, method, continuation });
        id
    }

    /// Sends a no-op request, whose reply follows the errors of earlier publishes.
    pub(super) fn request_barrier(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        continuation: Continuation,
        out: &mut Outbound,
    ) -> RequestId {
        self.request(
            connection,
            method,
            continuation,
            Request::Credit(Credit::Consumer(NO_CONSUMER, None)),
            out,
        )
    }

    /// Makes a close wait for the errors of earlier publishes.
    pub(super) fn await_publishes(&mut self, connection: &mut ConnectionState, out: &mut Outbound) {
        if self.phase == Phase::Open && std::mem::take(&mut self.needs_barrier) {
            self.request_barrier(connection, MethodId::NONE, Continuation::PublishBarrier, out);
        }
    }

    /// Sends a reply after all pending ones.
    pub(super) fn reply(&mut self, local: LocalReply, out: &mut Outbound) {
        if self.pending.is_empty() {
            self.write_local(local, out);
        } else {
            self.pending.push_back(Pending::LocalReply(local));
        }
    }

    /// Sends a reply unless the client set `nowait`.
    pub(super) fn reply_unless(&mut self, nowait: bool, method: Method<'static>, out: &mut Outbound) {
        if !nowait {
            self.reply(LocalReply::Send(method), out);
        }
    }

    /// Writes a method immediately.
    pub(super) fn put(&self, method: &Method<'_>, out: &mut Outbound) {
        put_method(out.buffer(), self.number, method);
    }

    fn write_local(&mut self, local: LocalReply, out: &mut Outbound) {
        match local {
            LocalReply::Send(method) => self.put(&method, out),
            LocalReply::DeclareOk { queue, consumers } => {
                let queue = Short::text(&queue);
                self.put(&Method::QueueDeclareOk { queue, message_count: 0, consumer_count: consumers }, out);
            }
            LocalReply::CancelOk(tag) => {
                self.put(&Method::BasicCancelOk { consumer_tag: Short::text(&tag) }, out);
            }
            LocalReply::Cancel(tag) => {
                self.put(&Method::BasicCancel { consumer_tag: Short::text(&tag), nowait: true }, out);
            }
            LocalReply::CloseOk => {
                self.put(&Method::ChannelCloseOk {}, out);
                self.phase = Phase::Closed;
            }
            LocalReply::Fail(failure) => {
                self.put_close(&failure, out);
                self.phase = Phase::Closing;
                self.pending.clear();
            }
        }
    }

    /// Writes the local replies at the front of the queue.
    pub(super) fn flush_local_replies(&mut self, out: &mut Outbound) {
        while let Some(Pending::LocalReply(_)) = self.pending.front() {
            if let Some(Pending::LocalReply(local)) = self.pending.pop_front() {
                self.write_local(local, out);
            }
        }
    }

    fn put_close(&self, failure: &Failure, out: &mut Outbound) {
        let Failure { code, text, method, .. } = failure;
        let close = Method::ChannelClose {
            code: code.number(),
            text: Short::text(text),
            class: method.class,
            method: method.method,
        };
        self.put(&close, out);
        out.log_error(format_args!("channel {} closed with {} {text}", self.number, code.number()));
    }

    /// Releases the channel's resources, and closes it after the pending replies.
    pub(super) fn fail(&mut self, connection: &mut ConnectionState, failure: Failure, out: &mut Outbound) {
        if self.phase != Phase::Open {
            return;
        }
        self.begin_failing(connection, out);
        self.reply(LocalReply::Fail(failure), out);
    }

    /// Releases the channel's resources, and holds back the error until the last no-ack delivery.
    fn begin_failing(&mut self, connection: &mut ConnectionState, out: &mut Outbound) {
        let last = self.release(connection, out).filter(|_| !self.consumers.is_empty());
        let method = MethodId::NONE;
        let continuation = Continuation::Flushed;
        self.pending.extend(last.map(|id| Pending::Broker { id, method, continuation }));
        self.phase = Phase::Failing;
    }

    /// Closes the channel after its last no-ack delivery, dropping the replies to later methods.
    pub(super) fn fail_now(
        &mut self,
        connection: &mut ConnectionState,
        failure: Failure,
        out: &mut Outbound,
    ) {
        match self.phase {
            Phase::Open => self.begin_failing(connection, out),
            Phase::Failing => {}
            Phase::Closing | Phase::ClientClosing | Phase::Closed => return,
        }
        self.pending
            .retain(|pending| matches!(pending, Pending::Broker { continuation: Continuation::Flushed, .. }));
        self.reply(LocalReply::Fail(failure), out);
    }

    /// Handles the client's `channel.close`, once all earlier methods have their replies.
    pub(super) fn on_client_close(&mut self, connection: &mut ConnectionState, out: &mut Outbound) {
        match self.phase {
            Phase::Open => {}
            Phase::Closing => self.pending.clear(),
            Phase::Failing | Phase::ClientClosing | Phase::Closed => return,
        }
        self.phase = Phase::ClientClosing;
        match self.release(connection, out) {
            Some(id) => {
                let method = MethodId::NONE;
                let continuation = Continuation::Closed;
                self.pending.push_back(Pending::Broker { id, method, continuation });
            }
            None => self.reply(LocalReply::CloseOk, out),
        }
    }

    /// Gives a consumer its own acknowledgement timeout, and checks often enough for it.
    pub(super) fn set_ack_timeout(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        timeout: Option<Duration>,
        out: &mut Outbound,
    ) {
        let Some(timeout) = timeout else { return };
        self.ack_timeouts.set(consumer, timeout);
        connection.ack_check_interval = connection.ack_check_interval.min(check_interval(timeout));
        out.tick = true;
    }

    /// Closes the channel if a delivery has timed out. `timeout` is the default, and zero disables it.
    pub(super) fn check_acks(
        &mut self,
        connection: &mut ConnectionState,
        now: Duration,
        timeout: Duration,
        out: &mut Outbound,
    ) {
        let getter = self.getter.as_ref().map(|getter| getter.consumer);
        let is_active = |consumer| getter == Some(consumer) || connection.consumers.contains_key(&consumer);
        let exceeded = self.ack_timeouts.check(&self.unacked, now, timeout, is_active);
        connection.ack_check_interval = connection.ack_check_interval.min(self.ack_timeouts.interval());
        if let Some(limit) = exceeded {
            let text = format!(
                "delivery acknowledgement on channel {} timed out. Timeout value used: {} ms. This timeout value \
                 can be configured, see consumers doc guide to learn more",
                self.number,
                limit.as_millis()
            );
            self.fail(connection, Failure::precondition(MethodId::NONE, text), out);
        }
    }

    /// Cancels consumers, requeues unacknowledged deliveries and discards incomplete work.
    ///
    /// Returns the id of the last requeue request, if any. No-ack consumers stay until its reply, because the
    /// broker has already removed the messages that are on their way to them.
    pub(super) fn release(
        &mut self,
        connection: &mut ConnectionState,
        out: &mut Outbound,
    ) -> Option<RequestId> {
        if let Some(content) = self.content.take() {
            content.discard(connection);
        }
        if let Mode::Tx(tx) = &mut self.mode {
            drop(tx.take(&mut connection.tx_usage));
        }
        let mut holders = std::mem::take(&mut self.consumers);
        holders.retain(|consumer| {
            let entry = connection.consumers.get(consumer);
            let is_stream = entry.is_some_and(|c| c.stream.is_some());
            if !is_stream && entry.is_some_and(|c| c.no_ack) {
                self.consumers.push(*consumer);
            } else {
                connection.consumers.remove(consumer);
            }
            if is_stream {
                out.unsubscribe.push(*consumer);
                // A cancelled subscription produces no start result, so stop waiting for one.
                connection.paused_for_subscription =
                    connection.paused_for_subscription.filter(|starting| starting != consumer);
            } else {
                connection.request(self.number, Request::Cancel(*consumer), out);
            }
            !is_stream
        });
        let mut leasing: Vec<_> = self.unacked.take_all().into_iter().map(|(consumer, _)| consumer).collect();
        // The broker skips the commits behind a failure.
        for pending in &self.pending {
            if let Pending::Broker { continuation: Continuation::Committed(settling), .. } = pending {
                leasing.extend_from_slice(settling);
            }
        }
        for consumer in leasing {
            if consumer != NO_CONSUMER && !holders.contains(&consumer) {
                holders.push(consumer);
            }
        }
        let mut last = None;
        for consumer in holders {
            last = Some(connection.request(self.number, Request::Recover(Some(consumer)), out));
        }
        last
    }

    /// Removes the no-ack consumers that [`Self::release`] has kept.
    fn remove_released_consumers(&mut self, connection: &mut ConnectionState) {
        for consumer in self.consumers.drain(..) {
            connection.consumers.remove(&consumer);
        }
    }

    /// Handles a reply from the broker.
    pub(super) fn on_reply(
        &mut self,
        connection: &mut ConnectionState,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let is_match = |pending: &Pending| matches!(pending, Pending::Broker { id: pending_id, .. } if *pending_id == id);
        let Some(index) = self.pending.iter().position(is_match) else {
            return self.on_untracked_reply(connection, id, result, out);
        };
        let Some(Pending::Broker { method, continuation, .. }) = self.pending.remove(index) else {
            return Ok(());
        };
        match self.complete(connection, method, continuation, result, out) {
            Err(failure) if failure.scope == Scope::Channel => self.fail_now(connection, failure, out),
            Err(failure) => return Err(failure),
            Ok(()) => {}
        }
        self.flush_local_replies(out);
        Ok(())
    }

    /// Handles a reply that no method waits for, such as a stale settlement or a rejected publish.
    fn on_untracked_reply(
        &mut self,
        connection: &mut ConnectionState,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match result {
            Ok(_) | Err(BrokerError::UnknownDelivery | BrokerError::QueueFull { .. }) => Ok(()),
            // Without confirms there is no way to report it. The bridge logs and counts the failure.
            Err(BrokerError::Engine { .. }) => Ok(()),
            Err(error) if self.reports(id) => self.fail_publish(connection, error, out),
            Err(_) => Ok(()),
        }
    }

    /// Returns whether the client still learns that a publish has failed or was returned.
    pub(super) fn reports(&self, publish: RequestId) -> bool {
        match (self.phase, self.pending.front()) {
            (Phase::Open, _) => true,
            (
                Phase::ClientClosing,
                Some(Pending::Broker { id, continuation: Continuation::PublishBarrier, .. }),
            ) => *id > publish,
            _ => false,
        }
    }

    /// Closes the channel with the error of a publish that it [reports](Self::reports).
    pub(super) fn fail_publish(
        &mut self,
        connection: &mut ConnectionState,
        error: BrokerError,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let failure = connection.failure(error, super::content::PUBLISH);
        if failure.scope == Scope::Connection {
            return Err(failure);
        }
        if self.phase == Phase::ClientClosing {
            self.put_close(&failure, out);
            // Without the barrier, the publishes that the broker skips cause no further error.
            self.pending.pop_front();
            self.flush_local_replies(out);
        } else {
            self.fail_now(connection, failure, out);
        }
        Ok(())
    }

    /// Continues the operation that waited for `result`: sends its reply, or its next broker request.
    fn complete(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        continuation: Continuation,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match continuation {
            Continuation::Plain { ok, ignore_not_found } => {
                match result {
                    Err(BrokerError::NotFound { .. }) if ignore_not_found => {}
                    result => drop(result.map_err(|error| connection.failure(error, method))?),
                }
                if let Some(ok) = ok {
                    self.put(&ok, out);
                }
            }
            Continuation::Declared { refuses_stream: true, .. } if result.is_err() => {
                result.map_err(|error| connection.failure(error, method))?;
            }
            Continuation::Declared { nowait, requested_name, .. } => {
                self.declared(connection, method, nowait, &requested_name, result, out)?;
            }
            Continuation::Purged { nowait } => {
                let count = match removed_count(result) {
                    Ok(count) => count,
                    Err(error) => {
                        return self.reject_if_stream(connection, method, "queue.purge", error, out);
                    }
                };
                if !nowait {
                    self.put(&Method::QueuePurgeOk { message_count: count }, out);
                }
            }
            Continuation::DeletingStream { nowait, name, if_unused, if_empty } => match result {
                Ok(Reply::Topic(topic)) if if_unused && topic.subscribers > 0 => {
                    return Err(connection.failure(BrokerError::InUse { kind: Kind::Queue, name }, method));
                }
                Ok(Reply::Topic(topic)) if if_empty && topic.next.0 > topic.first.0 => {
                    let messages = topic.next.0 - topic.first.0;
                    return Err(connection.failure(BrokerError::NotEmpty { name, messages }, method));
                }
                Ok(_) | Err(BrokerError::NotFound { .. }) => {
                    self.delete_stream(connection, method, nowait, name, out);
                }
                Err(error) => return Err(connection.failure(error, method)),
            },
            Continuation::Deleted { nowait, name, if_unused, if_empty } => {
                let count = match removed_count(result) {
                    Err(BrokerError::NotFound { .. }) if if_unused || if_empty => {
                        let request = Request::Query(Query::Topic(name.clone()));
                        let continuation = Continuation::DeletingStream { nowait, name, if_unused, if_empty };
                        self.request_first(connection, method, continuation, request, out);
                        return Ok(());
                    }
                    Err(BrokerError::NotFound { .. }) => {
                        self.delete_stream(connection, method, nowait, name, out);
                        return Ok(());
                    }
                    result => result.map_err(|error| connection.failure(error, method))?,
                };
                if !nowait {
                    self.put(&Method::QueueDeleteOk { message_count: count }, out);
                }
            }
            Continuation::ConsumeLookup(consumer) => {
                self.on_consume_lookup(connection, method, consumer, result, out)?;
            }
            Continuation::ReplyQueue { consumer, nowait } => {
                self.on_reply_queue_created(connection, method, consumer, nowait, result, out)?;
            }
            Continuation::Consuming { consumer, nowait } => {
                self.on_consume(connection, method, consumer, nowait, result, out)?;
            }
            Continuation::Cancelling { consumer, nowait } => {
                self.cancelled(connection, consumer, nowait, out);
            }
            Continuation::StreamDeclared { nowait, name } => {
                self.on_stream_declared(connection, method, nowait, &name, result, out)?;
            }
            Continuation::StreamLookup { consumer, nowait, name } => {
                self.on_stream_lookup(
                    connection,
                    method,
                    StreamCandidate { consumer, nowait, name },
                    result,
                    out,
                )?;
            }
            Continuation::Unsupported { operation, name } => {
                return Err(self.unsupported_stream_error(connection, method, operation, &name, result));
            }
            Continuation::GetLookup => {
                // Ignore errors here. If the queue is missing, the fetch that follows reports it.
                if let (Ok(Reply::Queue(info)), Some(getter)) = (result, self.getter.as_mut()) {
                    getter.reports_delivery_count = info.properties.is_quorum();
                    let consumer = getter.consumer;
                    self.set_ack_timeout(connection, consumer, consumer_timeout(&info.properties), out);
                }
            }
            Continuation::Get { consumer, no_ack } => {
                self.on_get(connection, method, consumer, no_ack, result, out)?;
            }
            Continuation::QosBarrier => self.put(&Method::BasicQosOk {}, out),
            Continuation::PublishBarrier => {}
            Continuation::Committed(holders) => {
                let result = result.map(drop).map_err(|error| connection.failure(error, method));
                self.on_committed(connection, holders, result, out)?;
            }
            Continuation::Flushed => self.remove_released_consumers(connection),
            Continuation::Closed => {
                self.remove_released_consumers(connection);
                self.pending.clear();
                self.write_local(LocalReply::CloseOk, out);
            }
        }
        Ok(())
    }
}

/// Returns the number of messages that a purge or a deletion removed.
fn removed_count(result: Result<Reply, BrokerError>) -> Result<u32, BrokerError> {
    match result? {
        Reply::Removed { messages } => Ok(u32::try_from(messages).unwrap_or(u32::MAX)),
        _ => Ok(0),
    }
}

pub(super) fn open_ok() -> Method<'static> {
    Method::ChannelOpenOk { reserved_1: Long(&[]) }
}
