//! Handles `basic.qos`, `basic.consume`, `basic.cancel` and `basic.get`, and writes deliveries.

use std::borrow::Cow;
use std::convert::Infallible;

use bytes::Bytes;
use framegate_adaptor_api::{AdaptError, Egress, Outbound};
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Define, Delivery, Fetch, Kind, Name, Outcome, PoolId, Position,
    Reply, Request,
};

use super::channel::{Channel, Getter};
use super::connection::{ConnectionState, Consumer, NO_CONSUMER};
use super::content::{is_pseudo, lossy};
use super::pending::{Continuation, LocalReply, Pending};
use super::queue::{QueueName, REPLY_PREFIX};
use super::stream::parse_start;
use super::stream_filter::StreamFilter;
use crate::adaptor::{DeliveryFormat, REPLY_TO, X_REFUSE_STREAM};
use crate::arguments::{
    ArgumentReader, consumer_timeout, consumer_timeout_override, report_unsupported, warn_once,
};
use crate::codec::{FRAME_OVERHEAD_BYTES, Method, MethodId, Short, Table, Value, put_content};
use crate::failure::{Code, Failure};
use crate::outgoing::QueueHeaders;
use crate::representation::{Representation, X_ACCEPT, X_EVENT_PREFIX};

/// Space for the fixed fields of a content header and for headers that the broker adds.
const HEADER_SLACK_BYTES: usize = 512;

/// The supported arguments of `basic.consume`.
const ARGUMENTS: [&str; 8] = [
    X_ACCEPT,
    X_EVENT_PREFIX,
    X_REFUSE_STREAM,
    "x-consumer-timeout",
    "x-priority",
    "x-stream-filter",
    "x-stream-match-unfiltered",
    "x-stream-offset",
];

/// The arguments of `basic.consume`.
pub(super) struct ConsumeArgs<'a> {
    pub(super) queue: Short<'a>,
    pub(super) tag: Short<'a>,
    pub(super) no_ack: bool,
    pub(super) exclusive: bool,
    pub(super) nowait: bool,
    pub(super) arguments: Table<'a>,
}

impl Channel {
    /// Handles `basic.qos`.
    pub(super) fn qos(
        &mut self,
        connection: &mut ConnectionState,
        size: u32,
        count: u16,
        global: bool,
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        if size != 0 {
            return Err(Failure::not_implemented(method, format!("prefetch_size!=0 ({size})")));
        }
        if !global {
            self.prefetch = count;
            self.qos_ok(connection, method, out);
            return Ok(());
        }
        if self.pool.is_none() && count == 0 {
            self.qos_ok(connection, method, out);
            return Ok(());
        }
        let is_first = self.pool.is_none();
        // The pool id is the channel number, so reopening a channel does not create another pool.
        let pool = *self.pool.get_or_insert(PoolId(self.number.into()));
        // Existing consumers join the new pool.
        for consumer in self.consumers.iter().filter(|_| is_first) {
            if connection.consumers.get(consumer).is_some_and(|c| !c.no_ack) {
                connection.request(self.number, Request::Credit(Credit::Join(*consumer, pool)), out);
            }
        }
        let limit = (count > 0).then_some(count.into());
        let continuation = Continuation::Plain { ok: Some(Method::BasicQosOk {}), ignore_not_found: false };
        self.request(connection, method, continuation, Request::Credit(Credit::Pool(pool, limit)), out);
        Ok(())
    }

    /// Replies to a `basic.qos` that changes nothing in the broker.
    ///
    /// Clients use this method to detect a failed publish, so after a publish the reply waits for a no-op
    /// request.
    fn qos_ok(&mut self, connection: &mut ConnectionState, method: MethodId, out: &mut Outbound) {
        if std::mem::take(&mut self.needs_barrier) {
            self.request_barrier(connection, method, Continuation::QosBarrier, out);
        } else {
            self.reply(LocalReply::Send(Method::BasicQosOk {}), out);
        }
    }

    /// Handles `basic.consume`. Returns `false` if it must be retried once the queue name is known.
    pub(super) fn consume(
        &mut self,
        connection: &mut ConnectionState,
        args: &ConsumeArgs<'_>,
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<bool, Failure> {
        let QueueName::Known(queue) = self.resolve_queue(args.queue, method)? else { return Ok(false) };
        let tag: Box<str> = match lossy(args.tag.0) {
            tag if tag.is_empty() => generate_tag().into(),
            tag => tag.into(),
        };
        if self.find_consumer(connection, &tag).is_some() {
            let text = format!("attempt to reuse consumer tag '{tag}'");
            return Err(Failure::new(Code::NotAllowed, method, text));
        }
        let reader = ArgumentReader { queue: &queue, vhost: &connection.vhost, method };
        let priority = reader.int(&args.arguments, "x-priority")?.unwrap_or(0);
        let from = parse_start(&args.arguments, method)?;
        let filter = StreamFilter::from_arguments(&args.arguments, method)?;
        let representation = Representation::from_arguments(&args.arguments)
            .map_err(|text| Failure::precondition(method, text))?;
        let is_reply_consumer = queue.as_bytes() == REPLY_TO;
        if is_reply_consumer && !args.no_ack {
            return Err(Failure::precondition(method, "reply consumer cannot acknowledge"));
        }
        if is_reply_consumer && self.reply_queue.is_some() {
            return Err(Failure::precondition(method, "reply consumer already set"));
        }
        let consumer = connection.next_consumer();
        let channel = self.number;
        let no_ack = args.no_ack;
        let nowait = args.nowait;
        connection.consumers.insert(
            consumer,
            Box::new(Consumer {
                channel,
                tag,
                no_ack,
                has_no_ack_deliveries: false,
                representation,
                reports_delivery_count: false,
                is_reply_consumer,
                from,
                filter,
                refuses_stream: args.arguments.get(X_REFUSE_STREAM) == Some(Value::Bool(true)),
                stream: None,
            }),
        );
        self.consumers.push(consumer);
        self.set_ack_timeout(
            connection,
            consumer,
            consumer_timeout_override(connection.state(), &args.arguments),
            out,
        );
        report_unsupported(
            &mut warn_once(connection.state()),
            &args.arguments,
            "not supported by consumers",
            |name| ARGUMENTS.contains(&name),
        );
        if is_reply_consumer {
            let request = Request::Mailbox { consumer, prefix: REPLY_PREFIX };
            let id =
                self.request(connection, method, Continuation::ReplyQueue { consumer, nowait }, request, out);
            // The next publish may need the name of the reply queue.
            connection.paused_for_request = Some(id);
            return Ok(true);
        }
        let lookup = Request::Define(Define::QueuePassive(queue.clone()));
        self.request(connection, method, Continuation::ConsumeLookup(consumer), lookup, out);
        let request = Request::Consume(Consume {
            prefetch: (self.prefetch > 0 && !no_ack).then_some(self.prefetch.into()),
            pool: self.pool.filter(|_| !no_ack),
            exclusive: args.exclusive,
            auto_ack: no_ack,
            priority: i32::try_from(priority).unwrap_or(if priority < 0 { i32::MIN } else { i32::MAX }),
            ..Consume::new(consumer, queue)
        });
        self.request(connection, method, Continuation::Consuming { consumer, nowait }, request, out);
        Ok(true)
    }

    /// Applies the queue's properties to a consumer that is starting.
    pub(super) fn on_consume_lookup(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        consumer: ConsumerId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let reply = match result {
            Ok(reply) => reply,
            // The name may refer to a stream. `on_consume` handles that case.
            Err(BrokerError::NotFound { .. }) => return Ok(()),
            Err(error) => return Err(self.abort_start(connection, consumer, error, method)),
        };
        let Reply::Queue(info) = reply else { return Ok(()) };
        let reports_delivery_count = info.properties.is_quorum();
        if reports_delivery_count && self.pool.is_some() {
            let text =
                format!("queue '{}' in vhost '{}' does not support global qos", info.name, connection.vhost);
            return Err(Failure::not_implemented(method, text));
        }
        if let Some(entry) = connection.consumers.get_mut(&consumer) {
            entry.reports_delivery_count = reports_delivery_count;
        }
        self.set_ack_timeout(connection, consumer, consumer_timeout(&info.properties), out);
        Ok(())
    }

    /// Completes the start of a direct reply-to consumer.
    pub(super) fn on_reply_queue_created(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        consumer: ConsumerId,
        nowait: bool,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let queue: Name = match result {
            Ok(Reply::Queue(info)) => info.name,
            Ok(_) => return Err(Failure::new(Code::InternalError, method, "unexpected broker reply")),
            Err(error) => return Err(self.abort_start(connection, consumer, error, method)),
        };
        self.reply_queue = Some(queue);
        self.consume_ok(connection, consumer, nowait, out);
        Ok(())
    }

    fn consume_ok(
        &self,
        connection: &ConnectionState,
        consumer: ConsumerId,
        nowait: bool,
        out: &mut Outbound,
    ) {
        if let Some(entry) = connection.consumers.get(&consumer).filter(|_| !nowait) {
            self.put(&Method::BasicConsumeOk { consumer_tag: Short::text(&entry.tag) }, out);
        }
    }

    /// Handles the broker's reply to a consume request.
    pub(super) fn on_consume(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        consumer: ConsumerId,
        nowait: bool,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match result {
            Ok(_) => {}
            Err(BrokerError::NotFound { kind: Kind::Queue, name, .. }) => {
                self.consume_stream(connection, method, consumer, nowait, name, out);
                return Ok(());
            }
            Err(error) => return Err(self.abort_start(connection, consumer, error, method)),
        }
        self.consume_ok(connection, consumer, nowait, out);
        Ok(())
    }

    /// Removes a consumer that failed to start, and returns the error for the client.
    fn abort_start(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        error: BrokerError,
        method: MethodId,
    ) -> Failure {
        self.remove_consumer(connection, consumer);
        connection.failure(error, method)
    }

    fn find_consumer(&self, connection: &ConnectionState, tag: &str) -> Option<ConsumerId> {
        let has_tag = |id: &&ConsumerId| connection.consumers.get(id).is_some_and(|c| &*c.tag == tag);
        self.consumers.iter().find(has_tag).copied()
    }

    pub(super) fn remove_consumer(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
    ) -> Option<Box<Consumer>> {
        self.consumers.retain(|id| *id != consumer);
        let removed = connection.consumers.remove(&consumer)?;
        if removed.is_reply_consumer {
            self.reply_queue = None;
        }
        if removed.stream.is_some() {
            // Stream deliveries are not leased, so their acks must not reach the broker.
            self.unacked.hand_over(consumer, NO_CONSUMER);
        }
        Some(removed)
    }

    /// Handles the client's `basic.cancel`.
    pub(super) fn cancel(
        &mut self,
        connection: &mut ConnectionState,
        tag: Short<'_>,
        nowait: bool,
        method: MethodId,
        out: &mut Outbound,
    ) {
        let tag = lossy(tag.0);
        let consumer = self.find_consumer(connection, &tag);
        match consumer {
            Some(consumer) if connection.is_stream(consumer) => {
                out.unsubscribe.push(consumer);
                self.remove_consumer(connection, consumer);
                if !nowait {
                    self.reply(LocalReply::CancelOk(tag.into()), out);
                }
            }
            Some(consumer) => {
                let continuation = Continuation::Cancelling { consumer, nowait };
                self.request(connection, method, continuation, Request::Cancel(consumer), out);
            }
            None if !nowait => self.reply(LocalReply::CancelOk(tag.into()), out),
            None => {}
        }
    }

    /// Completes a `basic.cancel` after the last delivery.
    pub(super) fn cancelled(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        nowait: bool,
        out: &mut Outbound,
    ) {
        if let Some(removed) = self.remove_consumer(connection, consumer).filter(|_| !nowait) {
            self.put(&Method::BasicCancelOk { consumer_tag: Short::text(&removed.tag) }, out);
        }
    }

    /// Notifies the client that the broker cancelled a consumer.
    pub(super) fn on_broker_cancel(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        out: &mut Outbound,
    ) {
        // A client that is already cancelling it receives `cancel-ok` instead.
        let is_cancelling = |p: &Pending| matches!(p, Pending::Broker { continuation: Continuation::Cancelling { consumer: cancelling, .. }, .. } if *cancelling == consumer);
        if self.pending.iter().any(is_cancelling) {
            return;
        }
        if let Some(removed) = self.remove_consumer(connection, consumer)
            && connection.capabilities.consumer_cancel_notify
        {
            // If this channel deleted the queue, `delete-ok` is sent first.
            self.reply(LocalReply::Cancel(removed.tag), out);
        }
    }

    /// Handles `basic.get`. Returns `false` if it must be retried once the queue name is known.
    pub(super) fn get(
        &mut self,
        connection: &mut ConnectionState,
        queue: Short<'_>,
        no_ack: bool,
        method: MethodId,
        out: &mut Outbound,
    ) -> Result<bool, Failure> {
        let QueueName::Known(queue) = self.resolve_queue(queue, method)? else { return Ok(false) };
        if is_pseudo(&queue) {
            let text = format!("no queue '{queue}' in vhost '{}'", connection.vhost);
            return Err(Failure::new(Code::NotFound, method, text));
        }
        let consumer = match &self.getter {
            Some(getter) if getter.queue == queue => getter.consumer,
            _ => {
                let consumer = connection.next_consumer();
                let queue = queue.clone();
                let reports_delivery_count = false;
                self.getter = Some(Getter { queue: queue.clone(), consumer, reports_delivery_count });
                let lookup = Request::Define(Define::QueuePassive(queue));
                self.request(connection, method, Continuation::GetLookup, lookup, out);
                consumer
            }
        };
        let continuation = Continuation::Get { consumer, no_ack };
        let id = self.request(connection, method, continuation, fetch_one(consumer, queue, no_ack), out);
        // The fetch may wait for the disk, and later replies must not overtake it.
        connection.paused_for_request = Some(id);
        Ok(true)
    }

    /// Completes a `basic.get`.
    pub(super) fn on_get(
        &mut self,
        connection: &mut ConnectionState,
        method: MethodId,
        consumer: ConsumerId,
        no_ack: bool,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let (mut messages, remaining) = match result {
            Ok(Reply::Fetched { messages, remaining }) => (messages, remaining),
            Ok(_) => (Vec::new(), 0),
            Err(error) => return self.reject_if_stream(connection, method, "basic.get", error, out),
        };
        let Some(delivery) = messages.pop() else {
            self.put(&Method::BasicGetEmpty { reserved_1: Short(&[]) }, out);
            return Ok(());
        };
        let Delivery { envelope, frame, origin, .. } = &delivery;
        let message = Egress { envelope, frame, origin, headers: &connection.headers };
        // Unlike `basic.deliver`, `get-ok` also reports a count of zero.
        let reports_delivery_count = self.getter.as_ref().is_some_and(|getter| getter.reports_delivery_count);
        let failed = delivery.attempt.saturating_sub(1);
        let queue_headers =
            QueueHeaders { delivery_count: reports_delivery_count.then_some(failed), stream_offset: None };
        let get_ok = Method::BasicGetOk {
            delivery_tag: self.next_tag(),
            redelivered: delivery.redelivered,
            exchange: Short::text(&envelope.exchange),
            routing_key: Short::text(envelope.key()),
            message_count: u32::try_from(remaining).unwrap_or(u32::MAX),
        };
        let format = connection.format(queue_headers, Representation::default());
        if self.put_message(connection, &get_ok, message, format, out).is_err() {
            self.undeliverable(connection, consumer, &delivery, no_ack, out);
            // The broker skips or dead-letters that message, so asking again reaches the ones behind it.
            let request = fetch_one(consumer, origin.name.clone(), no_ack);
            connection.paused_for_request = Some(self.request_first(
                connection,
                method,
                Continuation::Get { consumer, no_ack },
                request,
                out,
            ));
            return Ok(());
        }
        self.track_delivery(consumer, &delivery, no_ack);
        self.ack_provisional(connection, &delivery, out);
        Ok(())
    }

    /// Writes a `basic.deliver`.
    pub(super) fn deliver(
        &mut self,
        connection: &mut ConnectionState,
        delivery: &Delivery,
        out: &mut Outbound,
    ) {
        let Some(consumer) = connection.consumers.get(&delivery.consumer) else { return };
        let no_ack = consumer.no_ack;
        let is_first_no_ack = no_ack && !consumer.has_no_ack_deliveries;
        let failed = delivery.attempt.saturating_sub(1);
        let queue_headers = QueueHeaders {
            delivery_count: Some(failed).filter(|failed| consumer.reports_delivery_count && *failed > 0),
            stream_offset: None,
        };
        let Delivery { envelope, frame, origin, .. } = delivery;
        let message = Egress { envelope, frame, origin, headers: &connection.headers };

        let deliver = Method::BasicDeliver {
            consumer_tag: Short::text(&consumer.tag),
            delivery_tag: self.next_tag(),
            redelivered: delivery.redelivered,
            exchange: Short::text(&envelope.exchange),
            routing_key: Short::text(envelope.key()),
        };
        let format = connection.format(queue_headers, consumer.representation);
        if self.put_message(connection, &deliver, message, format, out).is_err() {
            return self.undeliverable(connection, delivery.consumer, delivery, no_ack, out);
        }
        if is_first_no_ack && let Some(consumer) = connection.consumers.get_mut(&delivery.consumer) {
            consumer.has_no_ack_deliveries = true;
        }
        self.track_delivery(delivery.consumer, delivery, no_ack);
        self.ack_provisional(connection, delivery, out);
    }

    /// Acknowledges a no-ack delivery that the broker leased because it might be undeliverable.
    fn ack_provisional(&self, connection: &mut ConnectionState, delivery: &Delivery, out: &mut Outbound) {
        if let (Position::Queue(seq), Some(_)) = (delivery.position, delivery.token) {
            connection.settle(self.number, delivery.consumer, (Outcome::Ack, None), [seq], out);
        }
    }

    /// Writes `method` and the converted message, or nothing if the adaptor rejects the message.
    pub(super) fn put_message(
        &self,
        connection: &ConnectionState,
        method: &Method<'_>,
        message: Egress<'_>,
        format: DeliveryFormat,
        out: &mut Outbound,
    ) -> Result<(), AdaptError> {
        let mut put = |message: Egress<'_>, mut format: DeliveryFormat| {
            let start = out.buffer().len();
            self.put(method, out);
            put_content(out, self.number, connection.frame_max, |buffer| {
                connection.adaptor.encode(message, &mut format, buffer)
            })
            .inspect_err(|_| out.buffer().truncate(start))
        };
        // If the converted properties do not fit a frame, the original ones still may.
        if let Cow::Owned(frame) = &format.representation.convert(&connection.converter, message)
            && put(Egress { frame, ..message }, DeliveryFormat { is_converted: true, ..format }).is_ok()
        {
            return Ok(());
        }
        put(message, format)
    }

    pub(super) fn next_tag(&self) -> u64 {
        self.unacked.last_tag() + 1
    }

    /// Uses up the next delivery tag, and remembers the delivery if the client must acknowledge it.
    fn track_delivery(&mut self, consumer: ConsumerId, delivery: &Delivery, no_ack: bool) {
        match delivery.position {
            Position::Queue(seq) if !no_ack => self.unacked.push(consumer, seq),
            _ => self.unacked.skip(),
        };
    }

    /// Settles a leased delivery as undeliverable, after the adaptor has rejected it.
    fn undeliverable(
        &mut self,
        connection: &mut ConnectionState,
        consumer: ConsumerId,
        delivery: &Delivery,
        no_ack: bool,
        out: &mut Outbound,
    ) {
        if let Position::Queue(seq) = delivery.position
            && (!no_ack || delivery.token.is_some())
        {
            connection.settle(self.number, consumer, (Outcome::Undeliverable, None), [seq], out);
        }
    }

    /// Returns an unroutable message to its publisher.
    pub(super) fn put_return(&self, connection: &ConnectionState, message: Egress<'_>, out: &mut Outbound) {
        let returned = Method::BasicReturn {
            code: 312,
            text: Short(b"NO_ROUTE"),
            exchange: Short::text(&message.envelope.exchange),
            routing_key: Short::text(message.envelope.key()),
        };
        // The publisher sent these properties itself, so their size is not checked.
        let format = DeliveryFormat::new(QueueHeaders::default(), usize::MAX);
        if let Err(error) = self.put_message(connection, &returned, message, format, out) {
            // Without a return, the publisher would take the confirm to mean that a queue has the message.
            tracing::warn!(%error, "returning an unroutable message without its properties and body");
            self.put(&returned, out);
            let Ok(()) = put_content::<Infallible>(out, self.number, connection.frame_max, |buffer| {
                let no_property_flags = 0_u16;
                buffer.extend_from_slice(&no_property_flags.to_be_bytes());
                Ok(Bytes::new())
            });
        }
    }
}

fn fetch_one(consumer: ConsumerId, queue: Name, auto_ack: bool) -> Request {
    Request::Fetch(Fetch { consumer, queue, max: 1, wait_ms: 0, auto_ack, lease_ms: None, tokens: false })
}

/// Returns the attribute size up to which a message's properties always fit one frame, unless it has a
/// dead-letter history.
pub(super) fn safe_attribute_bytes(frame_max: usize) -> usize {
    frame_max.saturating_sub(FRAME_OVERHEAD_BYTES + HEADER_SLACK_BYTES) / 2
}

/// Generates a consumer tag with 22 random base64url characters.
fn generate_tag() -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let random = uuid::Uuid::new_v4().as_u128();
    let characters = (0..22).filter_map(|n| ALPHABET.get((random >> (6 * n) & 63) as usize));
    "amq.ctag-".chars().chain(characters.map(|byte| char::from(*byte))).collect()
}
