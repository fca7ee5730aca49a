//! Handles CONSUME, CANCEL, QOS and GET.

use framegate_adaptor_api::payload::{Accept, InvalidAccept};
use framegate_broker::{
    Consume, ConsumerId, Credit, Fetch, Member, Name, Outcome, PoolId, Position, Query, Reply, Request,
};
use serde_json::{Value, json};

use super::arguments::for_each_member;
use super::stream::stream_options;
use super::{Call, Dialect, Op};
use crate::codec::{begin_success, put_failure, put_success};
use crate::consumers::{Consumer, Phase};
use crate::delivery::{DeliveryContext, put_delivery};
use crate::errors::{Code, Failure, truncated};
use crate::handler::{Handler, UnexpectedReply};
use crate::limits::{CONSUMERS_MAX, UNSETTLED_MAX};
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::{Key, Payload};

/// The prefetch pool shared by all consumers of a connection.
const POOL: PoolId = PoolId(0);

/// Reads `accept` from the payload or, as in AMQP, from the consumer's arguments.
pub(super) fn parse_accept(payload: &Payload<'_>) -> Result<Accept, Failure> {
    let parse = |text: &str| {
        text.parse().map_err(|error: InvalidAccept| Failure::new(Code::ValidationError, error.to_string()))
    };
    let mut accept = Accept::Default;
    for_each_member(payload.raw(Key::Arguments), |name, raw| {
        if matches!(name, "accept" | "x-accept") {
            if payload.text(Key::Accept).is_some() {
                return Err(Failure::repeated(&format!("arguments.{name}"), "accept"));
            }
            accept = parse(crate::json::text(raw).as_deref().unwrap_or(raw))?;
        }
        Ok(())
    })?;
    payload.text(Key::Accept).map_or(Ok(accept), parse)
}

fn consumer_json(consumer: &Consumer, dialect: Dialect) -> Value {
    let mut response = json!({"consumerTag": consumer.tag.as_ref(), "queueName": consumer.queue.as_str()});
    if consumer.is_start_lost {
        response["lost"] = true.into();
    }
    dialect.extend(response, || json!({"prefetchCount": consumer.prefetch}))
}

impl Handler {
    pub(super) fn consume(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let queue = Name::new(payload.text_or_empty(Key::QueueName))?;
        // MessageX has one consumer for each connection and queue.
        if self.dialect == Dialect::Sdk
            && payload.text(Key::ConsumerTag).is_none()
            && let Some(existing) = self.consumers.of_queue(&queue)
        {
            put_success(call.request_id, call.out, &consumer_json(existing, self.dialect));
            return Ok(());
        }
        let consume = self.add_consumer(call, queue)?;
        let consumer = consume.consumer;
        let start = self.consumers.get(consumer).and_then(|entry| entry.start.as_ref());
        if start.is_some_and(|start| start.stream_argument.is_some()) {
            // Consuming would start deliveries. If there is no such queue, the command goes on to look for a stream.
            self.request(
                call,
                Request::Query(Query::Queue(consume.queue)),
                Continuation::Consuming(consumer),
            );
        } else {
            self.start_consumer(call.request_id, consume, None, call.out);
        }
        Ok(())
    }

    /// Registers a consumer of a queue, or of a group's topic, and returns its options.
    pub(super) fn add_consumer(&mut self, call: &Call<'_, '_>, queue: Name) -> Result<Consume, Failure> {
        let payload = call.payload;
        if self.consumers.len() >= CONSUMERS_MAX {
            let message = format!("A connection can have at most {CONSUMERS_MAX} consumers");
            return Err(Failure::new(Code::RateLimited, message));
        }
        let tag = match payload.text(Key::ConsumerTag) {
            Some(tag) if self.consumers.find(tag).is_some() => {
                let message = format!("Consumer '{tag}' exists on this connection");
                return Err(Failure::new(Code::ConsumerExists, message));
            }
            Some(tag) => tag.to_owned(),
            None => self.consumers.generate_tag(),
        };
        let auto_ack = payload.flag(Key::AutoAck);
        let prefetch = match payload.integer(Key::Prefetch) {
            Some(prefetch) => u32::try_from(prefetch).unwrap_or_default(),
            None => self.prefetch,
        };
        let priority = payload.integer(Key::Priority).and_then(|priority| i32::try_from(priority).ok());
        let accept = parse_accept(payload)?;
        let start = stream_options(payload, prefetch)?;
        let consumer = self.consumers.add(&tag, queue.clone(), auto_ack, accept, start).ok_or_else(|| {
            Failure::new(Code::RateLimited, "This connection has used up its consumer numbers; open another")
        })?;
        Ok(Consume {
            prefetch: (prefetch > 0).then_some(prefetch),
            pool: (!auto_ack).then_some(POOL),
            exclusive: payload.flag(Key::Exclusive),
            auto_ack,
            priority: priority.unwrap_or_default(),
            ..Consume::new(consumer, queue)
        })
    }

    pub(super) fn start_consumer(
        &mut self,
        request_id: &str,
        consume: Consume,
        member: Option<Member>,
        out: &mut Output<'_>,
    ) {
        if consume.pool.is_some() && !self.pool_configured {
            self.set_pool(UNSETTLED_MAX, out);
        }
        let id = self.in_progress.add(request_id, Continuation::Consuming(consume.consumer));
        let request = match member {
            Some(member) => Request::ConsumeGroup(consume, member),
            None => Request::Consume(consume),
        };
        out.request(id, request);
    }

    pub(crate) fn consume_reply(&mut self, request_id: &str, consumer: ConsumerId, out: &mut Output<'_>) {
        let Some(entry) = self.consumers.get_mut(consumer) else {
            // The queue was deleted before the reply arrived.
            let failure = Failure::new(Code::QueueNotFound, "Queue was deleted");
            return put_failure(Some(request_id), &self.dialect.translate(Op::Consume, failure), out);
        };
        if let Some(argument) = entry.start.take().and_then(|start| start.stream_argument) {
            let reason = format!("has no effect, because '{}' is not a stream", entry.queue);
            self.consumers.remove(consumer);
            return put_failure(
                Some(request_id),
                &Failure::field(&format!("arguments.{argument}"), reason),
                out,
            );
        }
        put_success(request_id, out, &consumer_json(entry, self.dialect));
        self.activate_consumer(consumer, out);
    }

    pub(super) fn cancel(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let tag = call.payload.text_or_empty(Key::ConsumerTag);
        let missing = || {
            let message = format!("Consumer '{}' does not exist on this connection", truncated(tag));
            Failure::new(Code::ConsumerNotFound, message)
        };
        let consumer = self.consumers.find(tag).ok_or_else(missing)?;
        if self.streams.contains(consumer) {
            self.unsubscribe(call.request_id, consumer, call.out);
            return Ok(());
        }
        let entry = self.consumers.get_mut(consumer).ok_or_else(missing)?;
        match entry.phase {
            Phase::Cancelling => return Err(missing()),
            Phase::Running => entry.phase = Phase::Cancelling,
            // The CONSUME reply comes first and flushes the buffered deliveries.
            Phase::Starting(_) => {}
        }
        self.request(call, Request::Cancel(consumer), Continuation::Cancelling(consumer));
        Ok(())
    }

    pub(crate) fn cancelled_by_client(
        &mut self,
        request_id: &str,
        consumer: ConsumerId,
        out: &mut Output<'_>,
    ) {
        let Some(removed) = self.consumers.remove(consumer) else {
            let failure = Failure::new(Code::ConsumerNotFound, "Consumer is already cancelled");
            return put_failure(Some(request_id), &self.dialect.translate(Op::Cancel, failure), out);
        };
        self.unsettled.end(consumer);
        let sdk_members = || json!({"queueName": removed.queue.as_str(), "cancelled": true});
        put_success(
            request_id,
            out,
            &self.dialect.extend(json!({"consumerTag": removed.tag.as_ref()}), sdk_members),
        );
    }

    /// Sets the prefetch of future consumers or, with `global`, the limit that all consumers share.
    pub(super) fn qos(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let prefetch = call.payload.integer(Key::Prefetch).and_then(|prefetch| u32::try_from(prefetch).ok());
        let prefetch = prefetch.unwrap_or_default();
        if call.payload.flag(Key::Global) {
            self.set_pool(if prefetch == 0 { UNSETTLED_MAX } else { prefetch }, call.out);
        } else {
            self.prefetch = prefetch;
        }
        put_success(call.request_id, call.out, &json!({"prefetch": prefetch}));
        Ok(())
    }

    pub(super) fn get(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let queue = Name::new(call.payload.text_or_empty(Key::QueueName))?;
        let auto_ack = call.payload.flag(Key::AutoAck);
        let accept = parse_accept(call.payload)?;
        if !auto_ack && self.unsettled.len() >= UNSETTLED_MAX as usize {
            let message = format!("A connection holds at most {UNSETTLED_MAX} messages; ack some first");
            return Err(Failure::new(Code::RateLimited, message));
        }
        let Some(holder) = self.consumers.holder(&queue) else {
            return Err(Failure::new(Code::RateLimited, "A connection can use GET on at most 1024 queues"));
        };
        let request = Request::Fetch(Fetch {
            consumer: holder,
            queue: queue.clone(),
            max: 1,
            wait_ms: 0,
            auto_ack,
            lease_ms: None,
            tokens: false,
        });
        self.request(call, request, Continuation::Get { queue, holder, auto_ack, accept });
        Ok(())
    }

    /// Completes GET. `holder` is the consumer id that holds the message's lease, or `None` with auto-ack.
    pub(crate) fn get_reply(
        &mut self,
        request_id: &str,
        queue: &Name,
        holder: Option<ConsumerId>,
        accept: Accept,
        reply: Reply,
        out: &mut Output<'_>,
    ) -> Result<(), UnexpectedReply> {
        let Reply::Fetched { messages, remaining } = reply else { return Err(UnexpectedReply) };
        let mut messages = messages.into_iter();
        let Some(delivery) = messages.next() else {
            put_success(request_id, out, &json!({"message": null}));
            return Ok(());
        };
        // Only one message was requested, so requeue any others.
        for surplus in messages.filter(|_| holder.is_some()) {
            self.settle_for_client(&surplus, Outcome::Requeue { delay_ms: 0 }, out);
        }
        let seq = match delivery.position {
            Position::Queue(seq) if holder.is_some() => Some(seq),
            _ => None,
        };
        let tag = self.unsettled.push(holder.unwrap_or_default(), seq);
        let closing_json = format!(",\"messageCount\":{remaining}}}}}");
        let context = DeliveryContext {
            queue,
            tag,
            consumer_tag: None,
            adaptor: &*self.adaptor,
            headers: self.adaptors.headers(),
            converter: self.adaptors.converter(),
            accept,
            dialect: self.dialect,
            end: &closing_json,
        };
        let begin = |out: &mut Output<'_>| {
            let packet = begin_success(request_id, out);
            out.put(b"{\"message\":");
            packet
        };
        if put_delivery(&delivery, &context, begin, &mut self.format, out).is_err() {
            self.unsettled.discard(tag);
            if seq.is_some() || delivery.token.is_some() {
                self.settle_for_client(&delivery, Outcome::Undeliverable, out);
            }
            let failure = Failure::new(Code::MessageTooLarge, "The message does not fit a frame");
            put_failure(Some(request_id), &failure, out);
        } else if delivery.token.is_some() {
            self.settle_for_client(&delivery, Outcome::Ack, out);
        }
        Ok(())
    }

    /// Sets the prefetch limit that all consumers of the connection share.
    fn set_pool(&mut self, limit: u32, out: &mut Output<'_>) {
        self.pool_configured = true;
        let id = self.in_progress.untracked();
        out.request(id, Request::Credit(Credit::Pool(POOL, Some(limit))));
    }
}
