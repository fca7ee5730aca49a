//! Turns broker effects into responses and events for an authenticated connection.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::adaptor::Adaptors;
use framegate_adaptor_api::session::SessionContext;
use framegate_adaptor_api::{FrameAdaptor, ServerState};
use framegate_broker::{
    Access, BrokerError, CancelReason, ConsumerId, Delivery, Effect, Kind, Lease, Name, Outcome, Position,
    Principal, Query, Reply, Request, RequestId, Settle,
};
use serde_json::json;

use crate::adaptor::DeliveryFormat;
use crate::blocked::put_notice;
use crate::codec::{begin_event, put_event, put_failure, put_success};
use crate::commands::Dialect;
use crate::consumers::{Consumer, Consumers, Phase};
use crate::delivery::{DeliveryContext, put_delivery};
use crate::errors::Failure;
use crate::headers::ADAPTOR;
use crate::output::Output;
use crate::pending::{Continuation, InProgress, Pending};
use crate::streams::Streams;
use crate::topics::Topics;
use crate::unsettled::Unsettled;

/// The commands in progress, consumers and unsettled deliveries of a connection.
pub(crate) struct Handler {
    pub(crate) in_progress: InProgress,
    pub(crate) consumers: Consumers,
    pub(crate) streams: Streams,
    pub(crate) topics: Topics,
    pub(crate) unsettled: Unsettled,
    /// Whether a GROUP_CONSUME waits for its group. No later command starts meanwhile, or it would run first.
    pub(crate) is_joining: bool,
    /// The authenticated user.
    pub(crate) user: Name,
    pub(crate) principal: Option<Principal>,
    pub(crate) vhost: Name,
    /// Whether the user may publish to every queue by name.
    pub(crate) may_use_default_exchange: bool,
    pub(crate) dialect: Dialect,
    /// Whether to send MESSAGE_RETURNED.
    pub(crate) return_events: bool,
    /// Whether CONNECTION_BLOCKED was sent, and CONNECTION_UNBLOCKED has not followed.
    is_told_blocked: bool,
    /// The default prefetch of new consumers. Zero means unlimited.
    pub(crate) prefetch: u32,
    /// Whether the shared prefetch limit has been sent to the broker.
    pub(crate) pool_configured: bool,
    /// The exchange and routing key of the last publish, cached so that repeating them does not allocate.
    pub(crate) last_exchange: Name,
    pub(crate) last_key: Name,
    /// The output format of deliveries.
    pub(crate) format: DeliveryFormat,
    pub(crate) adaptor: Arc<dyn FrameAdaptor>,
    pub(crate) adaptors: Adaptors,
    pub(crate) server: ServerState,
}

impl Handler {
    /// Creates a handler. `random` makes the delivery tags unique to this connection.
    pub(crate) fn new(context: &SessionContext, random: u64) -> Self {
        Self {
            in_progress: InProgress::default(),
            consumers: Consumers::default(),
            streams: Streams::default(),
            topics: Topics::default(),
            unsettled: Unsettled::new(random),
            is_joining: false,
            user: Name::default(),
            principal: None,
            vhost: Name::default(),
            may_use_default_exchange: false,
            dialect: Dialect::Standard,
            return_events: false,
            is_told_blocked: false,
            prefetch: 0,
            pool_configured: false,
            last_exchange: Name::default(),
            last_key: Name::default(),
            format: DeliveryFormat::default(),
            adaptor: context.adaptors.resolve(ADAPTOR),
            adaptors: context.adaptors.clone(),
            server: context.state().clone(),
        }
    }

    pub(crate) fn may_write(&self, kind: Kind, name: &Name) -> bool {
        self.principal.as_ref().is_some_and(|user| user.check(Access::Write, kind, name, &self.vhost).is_ok())
    }

    pub(crate) fn effect(&mut self, effect: Effect, out: &mut Output<'_>) {
        match effect {
            Effect::Reply(id, result) => self.reply(id, result, out),
            Effect::Delivery(delivery) => self.delivery(delivery, out),
            Effect::Returned { id, .. } => {
                if let Some(Pending { continuation: Continuation::Published(publication), .. }) =
                    self.in_progress.get_mut(id)
                {
                    publication.was_returned = true;
                }
            }
            Effect::Cancelled { consumer, reason } => self.cancelled(consumer, reason, out),
            Effect::Blocked(is_blocked) => self.tell_blocked(is_blocked, out),
            // This session asks for one reply per publish, so it receives no cumulative confirms.
            Effect::Confirmed { .. } | Effect::Refused { .. } => {}
        }
    }

    /// Reports the start or end of an alarm once, although both the broker and the session notice it.
    pub(crate) fn tell_blocked(&mut self, is_blocked: bool, out: &mut Output<'_>) {
        if std::mem::replace(&mut self.is_told_blocked, is_blocked) != is_blocked {
            put_notice(is_blocked, out);
        }
    }

    pub(crate) fn reply(&mut self, id: RequestId, result: Result<Reply, BrokerError>, out: &mut Output<'_>) {
        match (self.in_progress.take_part(id).map(|pending| &mut pending.continuation), &result) {
            (Some(Continuation::Settled(settlement)), _) => return settlement.add(&result),
            (Some(Continuation::Unbound(unbinding)), Ok(reply)) => return unbinding.add(reply),
            _ => {}
        }
        // No command waits for the reply to a credit change, or to a settlement that the session made itself.
        let Some(Pending { request_id, continuation }) = self.in_progress.take(id) else { return };
        if let Continuation::Joining(joining) = continuation {
            return self.group_reply(&request_id, joining, result, out);
        }
        let continuation = match &result {
            Err(BrokerError::NotFound { kind: Kind::Queue, name, .. }) => {
                match self.look_for_stream(&request_id, continuation, name, out) {
                    Some(continuation) => continuation,
                    None => return,
                }
            }
            _ => continuation,
        };
        match (result, continuation) {
            (Ok(reply), continuation) => self.complete(&request_id, continuation, reply, out),
            // MessageX answers the removal of something that is missing with success.
            (Err(BrokerError::NotFound { .. }), Continuation::Unbound(unbinding)) => {
                unbinding.finish(&request_id, out);
            }
            (
                Err(BrokerError::NotFound { kind: Kind::Exchange, .. }),
                Continuation::ExchangeDeleted(name),
            ) if self.dialect == Dialect::Sdk => {
                let name = name.as_str();
                put_success(&request_id, out, &json!({"name": name, "exchangeName": name, "deleted": false}));
            }
            (Err(error), continuation) => {
                self.roll_back(&continuation);
                let failure = match continuation.op() {
                    Some(op) => self.dialect.translate(op, error.into()),
                    None => error.into(),
                };
                put_failure(Some(&request_id), &failure, out);
            }
        }
    }

    /// Undoes the consumer state change of a command that the broker has rejected.
    fn roll_back(&mut self, continuation: &Continuation) {
        match continuation {
            Continuation::Stream(continuation) => self.roll_back(continuation),
            Continuation::Consuming(consumer) => {
                self.consumers.remove(*consumer);
            }
            Continuation::Cancelling(consumer) => {
                if let Some(consumer) = self.consumers.get_mut(*consumer) {
                    consumer.phase = Phase::Running;
                }
            }
            _ => {}
        }
    }

    fn delivery(&mut self, delivery: Delivery, out: &mut Output<'_>) {
        match self.consumers.get_mut(delivery.consumer) {
            Some(Consumer { phase: Phase::Starting(buffered), .. }) => buffered.push(delivery),
            Some(_) => self.send(&delivery, out),
            // The consumer was cancelled while the delivery was in flight.
            None => self.settle_for_client(&delivery, Outcome::Requeue { delay_ms: 0 }, out),
        }
    }

    /// Sends the deliveries that were buffered until the CONSUME response.
    pub(crate) fn activate_consumer(&mut self, consumer: ConsumerId, out: &mut Output<'_>) {
        let Some(entry) = self.consumers.get_mut(consumer) else { return };
        let buffered = match std::mem::replace(&mut entry.phase, Phase::Running) {
            Phase::Starting(buffered) => buffered,
            other => {
                entry.phase = other;
                return;
            }
        };
        for delivery in buffered {
            self.send(&delivery, out);
        }
    }

    fn send(&mut self, delivery: &Delivery, out: &mut Output<'_>) {
        let Some(consumer) = self.consumers.get(delivery.consumer) else { return };
        let seq = match delivery.position {
            Position::Queue(seq) if !consumer.auto_ack => Some(seq),
            _ => None,
        };
        let tag = self.unsettled.push(delivery.consumer, seq);
        let context = DeliveryContext {
            queue: &consumer.queue,
            tag,
            consumer_tag: Some(&consumer.tag),
            adaptor: &*self.adaptor,
            headers: self.adaptors.headers(),
            converter: self.adaptors.converter(),
            accept: consumer.accept,
            dialect: self.dialect,
            end: "}",
        };
        let begin = |out: &mut Output<'_>| begin_event("MESSAGE_DELIVERED", out);
        if put_delivery(delivery, &context, begin, &mut self.format, out).is_err() {
            self.unsettled.discard(tag);
            if seq.is_some() || delivery.token.is_some() {
                self.settle_for_client(delivery, Outcome::Undeliverable, out);
            }
        } else if delivery.token.is_some() {
            self.settle_for_client(delivery, Outcome::Ack, out);
        }
    }

    /// Settles a delivery on behalf of the client: one that was not sent, or an auto-ack delivery with a
    /// token, which the broker leased because it might be undeliverable.
    pub(crate) fn settle_for_client(&mut self, delivery: &Delivery, outcome: Outcome, out: &mut Output<'_>) {
        if let Position::Queue(seq) = delivery.position {
            let lease = Lease::Positions(delivery.consumer, vec![seq]);
            let id = self.in_progress.untracked();
            out.request(id, Request::Settle(Settle::new(lease, outcome)));
        }
    }

    /// Requeues the deliveries that have been unsettled for `timeout`. Their tags become invalid.
    pub(crate) fn requeue_overdue(&mut self, now: Duration, timeout: Duration, out: &mut Output<'_>) {
        for (consumer, seqs) in
            self.unsettled.take_overdue(now, timeout, |consumer| self.streams.contains(consumer))
        {
            let lease = Lease::Positions(consumer, seqs);
            let outcome = Outcome::Requeue { delay_ms: 0 };
            out.request(self.in_progress.untracked(), Request::Settle(Settle::new(lease, outcome)));
        }
    }

    fn cancelled(&mut self, consumer: ConsumerId, reason: CancelReason, out: &mut Output<'_>) {
        let Some(removed) = self.consumers.remove(consumer) else { return };
        self.unsettled.end(consumer);
        let reason = match reason {
            CancelReason::QueueDeleted => "QUEUE_DELETED",
            _ => "CANCELLED",
        };
        put_event(
            "CONSUMER_CANCELLED",
            out,
            &json!({
                "consumerTag": removed.tag.as_ref(),
                "queueName": removed.queue.as_str(),
                "reason": reason,
            }),
        );
    }

    fn complete(&mut self, request_id: &str, continuation: Continuation, reply: Reply, out: &mut Output<'_>) {
        let result = match continuation {
            Continuation::Published(publication) => {
                return self.published(request_id, &publication, reply, out);
            }
            Continuation::TopicPublished(id) => Self::topic_published(request_id, &id, &reply, out),
            Continuation::Subscribing | Continuation::Joining(_) => Err(UnexpectedReply),
            Continuation::Settled(settlement) => return settlement.finish(request_id, &reply, out),
            Continuation::Consuming(consumer) => return self.consume_reply(request_id, consumer, out),
            Continuation::Cancelling(consumer) => return self.cancelled_by_client(request_id, consumer, out),
            Continuation::Get { queue, holder, auto_ack, accept } => {
                let holder = (!auto_ack).then_some(holder);
                self.get_reply(request_id, &queue, holder, accept, reply, out)
            }
            Continuation::Recovered => self.recovered(request_id, &reply, out),
            Continuation::Stats => Self::stats_reply(request_id, &reply, out),
            Continuation::Bindings => Self::bindings_reply(request_id, &reply, out),
            Continuation::Bound(response) => return put_success(request_id, out, &response),
            Continuation::Rebound(ordinary, response) => {
                return self.rebound(request_id, *ordinary, response, out);
            }
            Continuation::Unbound(unbinding) => return unbinding.finish(request_id, out),
            Continuation::ExchangeDeclared
            | Continuation::ExchangeDeleted(_)
            | Continuation::ExchangeBound { .. }
            | Continuation::Exchanges => self.exchange_reply(request_id, &continuation, &reply, out),
            Continuation::Stream(continuation) => self.stream_found(request_id, *continuation, reply, out),
            Continuation::Queues => match reply {
                Reply::Queues(queues) => {
                    let id = self.in_progress.add(request_id, Continuation::Streams(queues));
                    out.request(id, Request::Query(Query::Topics));
                    Ok(())
                }
                _ => Err(UnexpectedReply),
            },
            Continuation::Streams(queues) => Self::queues_reply(request_id, &queues, &reply, out),
            Continuation::QueueDeclared
            | Continuation::QueueInfo
            | Continuation::Deleted { .. }
            | Continuation::StreamDeleted { .. }
            | Continuation::Purged(_) => self.queue_reply(request_id, &continuation, &reply, out),
        };
        if let Err(UnexpectedReply) = result {
            let failure =
                Failure::new(crate::errors::Code::InternalError, "Unexpected reply from the broker");
            put_failure(Some(request_id), &failure, out);
        }
    }
}

/// The broker's reply has the wrong variant for the command.
pub(crate) struct UnexpectedReply;
