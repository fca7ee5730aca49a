//! Request-reply over WebSocket.
//!
//! The first `request` creates the connection's reply queue. Replies are written as they arrive, outside the
//! order of other responses.

use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::Outbound;
use framegate_adaptor_api::payload::Accept;
use framegate_broker::{BrokerError, ConsumerId, Delivery, Lease, Name, Outcome, Reply, Request, Settle};
use framegate_frame::names::EMCORRELATIONID;
use serde_json::value::RawValue;

use super::pipeline::{Pending, Pipeline};
use super::write::{error, finish, message, open_member, send};
use crate::codec::Codec;
use crate::http::call::{REPLY_PREFIX, check_reply, timeout_error, with_reply_address};
use crate::http::problem::Problem;
use crate::http::publish::PreparedEvent;
use crate::limits::INFLIGHT_MAX;

struct Call {
    /// The id of the operation.
    id: Box<RawValue>,
    timeout: Duration,
    accept: Accept,
    /// When the request times out. The next tick sets this, because the session has no clock.
    deadline: Option<Duration>,
    state: CallState,
}

enum CallState {
    AwaitingQueue(Box<PreparedEvent>),
    Published { correlation_id: String },
}

#[derive(Default)]
enum ReplyQueue {
    #[default]
    Closed,
    Opening(ConsumerId),
    Open(ConsumerId, Name),
}

/// The `request` operations that are waiting for a reply.
#[derive(Default)]
pub(super) struct Calls {
    queue: ReplyQueue,
    active: Vec<Call>,
}

impl Calls {
    pub(super) fn start(
        &mut self,
        id: &RawValue,
        timeout: Duration,
        accept: Accept,
        event: PreparedEvent,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) -> Result<(), Problem> {
        if self.active.len() >= INFLIGHT_MAX {
            let detail = format!("more than {INFLIGHT_MAX} requests are waiting for replies");
            return Err(Problem { retry_after_s: Some(1), ..Problem::new(429, "too_many", detail) });
        }
        if let ReplyQueue::Closed = self.queue {
            let consumer = pipeline.next_consumer();
            self.queue = ReplyQueue::Opening(consumer);
            pipeline.submit(
                Request::Mailbox { consumer, prefix: REPLY_PREFIX },
                Pending::ReplyQueue(consumer),
                out,
            );
        }
        let state = if let ReplyQueue::Open(_, reply_to) = &self.queue {
            let (correlation_id, publish) = with_reply_address(event, reply_to, timeout)?;
            pipeline.submit(
                Request::Publish(publish),
                Pending::Call { correlation_id: correlation_id.clone() },
                out,
            );
            CallState::Published { correlation_id }
        } else {
            CallState::AwaitingQueue(Box::new(event))
        };
        self.active.push(Call { id: id.to_owned(), timeout, accept, deadline: None, state });
        out.tick = true;
        Ok(())
    }

    /// Publishes the requests that were waiting for the reply queue.
    pub(super) fn on_queue_opened(
        &mut self,
        consumer: ConsumerId,
        result: Result<Reply, BrokerError>,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        let Ok(Reply::Queue(queue)) = result else {
            return self.fail_all(&result.err().unwrap_or(BrokerError::Stopping).into(), out);
        };
        self.queue = ReplyQueue::Open(consumer, queue.name);
        for call in std::mem::take(&mut self.active) {
            match call.state {
                CallState::AwaitingQueue(event) => {
                    if let Err(problem) =
                        self.start(&call.id, call.timeout, call.accept, *event, pipeline, out)
                    {
                        send(&error(Some(&call.id), None, &problem), out);
                    }
                }
                CallState::Published { .. } => self.active.push(call),
            }
        }
    }

    pub(super) fn is_reply(&self, delivery: &Delivery) -> bool {
        self.has_consumer(delivery.consumer)
    }

    fn has_consumer(&self, id: ConsumerId) -> bool {
        matches!(self.queue, ReplyQueue::Opening(consumer) | ReplyQueue::Open(consumer, _) if consumer == id)
    }

    /// Fails the requests whose reply queue was lost with the shard's owner. The next request opens a new one.
    pub(super) fn on_interrupted(&mut self, consumer: ConsumerId, out: &mut Outbound) {
        if self.has_consumer(consumer) {
            self.fail_all(&BrokerError::Interrupted.into(), out);
        }
    }

    /// Writes a reply. A message with an unknown correlation id is discarded.
    pub(super) fn on_reply(
        &mut self,
        delivery: &Delivery,
        codec: &Arc<Codec>,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        if let Some(token) = delivery.token {
            let settle = Settle::new(Lease::Token(token), Outcome::Ack);
            pipeline.submit_untracked(Request::Settle(settle), out);
        }
        let Some(call) = self.take(delivery.frame.attr(EMCORRELATIONID).unwrap_or_default()) else { return };
        if let Err(problem) = check_reply(&delivery.frame) {
            return send(&error(Some(&call.id), None, &problem), out);
        }
        match codec.with_accept(call.accept).split_json(codec.delivery(delivery)) {
            Ok(json) => {
                out.put(&open_member(message("reply", Some(&call.id), None, ()), "event"));
                finish(json, b"}", out);
            }
            Err(cause) => {
                codec.counters.undeliverable.add(1);
                send(&error(Some(&call.id), None, &cause.into()), out);
            }
        }
    }

    pub(super) fn fail(&mut self, correlation_id: &str, problem: &Problem, out: &mut Outbound) {
        if let Some(call) = self.take(correlation_id) {
            send(&error(Some(&call.id), None, problem), out);
        }
    }

    /// Fails every request and forgets the reply queue.
    pub(super) fn fail_all(&mut self, problem: &Problem, out: &mut Outbound) {
        for call in std::mem::take(self).active {
            send(&error(Some(&call.id), None, problem), out);
        }
    }

    /// Fails the requests that have timed out, and returns the time until the next deadline.
    pub(super) fn expire(&mut self, now: Duration, out: &mut Outbound) -> Duration {
        let mut next = Duration::MAX;
        self.active.retain_mut(|call| {
            let remaining = call.deadline.get_or_insert(now + call.timeout).saturating_sub(now);
            if remaining.is_zero() {
                send(&error(Some(&call.id), None, &timeout_error(call.timeout)), out);
                return false;
            }
            next = next.min(remaining);
            true
        });
        next
    }

    fn take(&mut self, id: &str) -> Option<Call> {
        let index = self.active.iter().position(
            |call| matches!(&call.state, CallState::Published { correlation_id } if correlation_id == id),
        )?;
        Some(self.active.remove(index))
    }
}
