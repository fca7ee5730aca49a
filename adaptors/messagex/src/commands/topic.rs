//! Handles TOPIC_SUBSCRIBE and TOPIC_UNSUBSCRIBE, and writes the events of subscriptions.
//!
//! TOPIC_POSITION reports a cursor that has advanced without an event. It is sent after PING, once a minute, and
//! before the server closes the connection.

use bytes::{BufMut as _, Bytes, BytesMut};
use framegate_adaptor_api::Egress;
use framegate_adaptor_api::session::{Held, Subscribed};
use framegate_broker::feed::{From as Start, StartFilter};
use framegate_broker::{
    BrokerError, ConnectionEvent, ConsumerId, Cursor, FeedEvent, FeedItem, Request, RequestId, Subscribe,
};
use serde_json::json;

use super::Call;
use super::consume::parse_accept;
use super::topic_options::{parse_patterns, parse_slow_consumer_policy, parse_start};
use crate::adaptor::DeliveryFormat;
use crate::codec::{begin_event, put_event, put_failure, put_success};
use crate::delivery::{Conversion, put_members, put_message};
use crate::errors::{Code, Failure, truncated};
use crate::handler::Handler;
use crate::json::{self, Object};
use crate::limits::{PATTERN_BYTES, PATTERNS_MAX, PATTERNS_UNCHARGED, PAYLOAD_BYTES_MAX};
use crate::output::Output;
use crate::pending::Continuation;
use crate::schema::Key;
use crate::topics::Subscription;

impl Handler {
    pub(super) fn topic_subscribe(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let payload = call.payload;
        let patterns = parse_patterns(payload)?;
        let from = parse_start(payload, &patterns)?;
        let accept = parse_accept(payload)?;
        let slow = parse_slow_consumer_policy(payload)?;
        let id = match payload.text(Key::SubscriptionId) {
            Some(id) if self.topics.find(id).is_some() => {
                let message = format!("Subscription '{id}' exists on this connection");
                return Err(Failure::new(Code::ConsumerExists, message));
            }
            Some(id) => id.into(),
            None => self.topics.generate_id().into(),
        };
        if let Some(principal) = &self.principal {
            // The broker would accept a pattern that can never deliver anything to this user.
            principal
                .check_patterns(&patterns, &self.vhost)
                .inspect_err(|error| call.out.report_refusal(error))?;
        }
        let mut memory = self.charge_patterns(patterns.len(), call.out)?;
        let filter = self.parse_filter(payload, &mut memory, call.out)?;
        // `rewind` counts only the events that match.
        let start_filter = filter
            .clone()
            .filter(|_| matches!(from, Start::Last(_)))
            .map(|filter| StartFilter(Box::new(move |event| filter.matches(event))));
        let subscription =
            Subscription { id, patterns: patterns.len(), accept, filter, slow, sent: None, _memory: memory };
        let consumer = self.topics.add(subscription).ok_or_else(|| {
            Failure::new(Code::RateLimited, "This connection has used up its consumer numbers; open another")
        })?;
        self.topics.starting = Some(self.in_progress.add(call.request_id, Continuation::Subscribing));
        let request = Subscribe { patterns, from: from.with_loss_notice() };
        call.out.subscribe_filtered(consumer, request, start_filter);
        Ok(())
    }

    fn charge_patterns(&self, count: usize, out: &Output<'_>) -> Result<Held, BrokerError> {
        let total = self.topics.patterns() + count;
        let mut memory = Held::default();
        if total > PATTERNS_MAX {
            return Err(BrokerError::Limit {
                what: "topic patterns per connection",
                max: PATTERNS_MAX as u64,
            });
        }
        if total > PATTERNS_UNCHARGED {
            out.hold(&mut memory, count.min(total - PATTERNS_UNCHARGED) * PATTERN_BYTES)?;
        }
        Ok(memory)
    }

    /// Completes TOPIC_SUBSCRIBE, whose broker request has the id `command`.
    pub(super) fn topic_subscribed(
        &mut self,
        command: RequestId,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Output<'_>,
    ) {
        let (Some(command), Some(subscription)) =
            (self.in_progress.take(command), self.topics.get_mut(consumer))
        else {
            return;
        };
        match result {
            Ok(Subscribed { cursor, exact }) => {
                subscription.sent = Some(cursor);
                out.slow.push((consumer, subscription.slow));
                let response = json!({"subscriptionId": &*subscription.id, "cursor": cursor.to_string(), "lost": !exact});
                put_success(&command.request_id, out, &response);
            }
            Err(error) => {
                self.topics.remove(consumer);
                put_failure(Some(&command.request_id), &error.into(), out);
            }
        }
    }

    pub(super) fn topic_unsubscribe(&mut self, call: &mut Call<'_, '_>) -> Result<(), Failure> {
        let id = call.payload.text_or_empty(Key::SubscriptionId);
        let consumer = self.topics.find(id).ok_or_else(|| {
            let message = format!("Subscription '{}' does not exist on this connection", truncated(id));
            Failure::new(Code::ConsumerNotFound, message)
        })?;
        self.topics.remove(consumer);
        call.out.unsubscribe.push(consumer);
        put_success(call.request_id, call.out, &json!({"subscriptionId": id}));
        Ok(())
    }

    /// Writes an item of a topic subscription. Returns `false` if `consumer` is not such a subscription.
    pub(crate) fn topic_item(&mut self, consumer: ConsumerId, item: &FeedItem, out: &mut Output<'_>) -> bool {
        let Some(subscription) = self.topics.get_mut(consumer) else { return false };
        let event = match item {
            FeedItem::Event(event) => event,
            FeedItem::Lost { resumed_from, .. } => {
                put_loss(subscription, *resumed_from, "GAP", out);
                return true;
            }
        };
        if subscription.filter.as_ref().is_some_and(|filter| !filter.matches(event)) {
            return true;
        }
        let envelope = &event.envelope;
        let frame = &event.frame;
        let origin = &event.origin;
        let message = Egress { envelope, frame, origin, headers: self.adaptors.headers() };
        let conversion = Conversion {
            adaptor: &*self.adaptor,
            converter: self.adaptors.converter(),
            accept: subscription.accept,
        };
        let begin = |out: &mut Output<'_>| {
            let packet = begin_event("TOPIC_MESSAGE", out);
            Object::begin(out.buffer()).text("subscriptionId", &subscription.id);
            packet
        };
        let put_head = |buffer: &mut BytesMut| {
            let mut object = Object::resume(buffer);
            object.text("topic", &event.topic);
            object.text("cursor", event.cursor.text().as_str());
        };
        let put_own = |format: &mut DeliveryFormat, out: &mut Output<'_>| {
            let begin = |out: &mut Output<'_>| {
                let packet = begin(out);
                put_head(out.buffer());
                packet
            };
            put_message(message, &conversion, begin, |tail| put_tail(tail, event), format, out)
        };
        // The members after the subscription's id are the same for all subscribers, apart from a dead-letter history.
        let is_shareable = envelope.deaths.is_empty() && frame.data().len() <= PAYLOAD_BYTES_MAX;
        let shared = (is_shareable && !event.is_first_read()).then(|| {
            event.encoded(conversion.cache_key(), |_| {
                let mut members = BytesMut::with_capacity(frame.as_bytes().len() + 384);
                put_head(&mut members);
                if put_members(message, &conversion, &mut self.format, &mut members).is_err() {
                    return Bytes::new();
                }
                put_tail(&mut members, event);
                members.freeze()
            })
        });
        let is_written = shared
            .is_some_and(|members| !members.is_empty() && begin(out).end_with(members, &[], out).is_ok());
        if is_written || put_own(&mut self.format, out).is_ok() {
            subscription.sent = Some(event.cursor);
        } else {
            put_loss(subscription, event.cursor, "UNDELIVERABLE", out);
            let skipped = ConnectionEvent::EventSkipped { topic: event.topic.clone() };
            out.request(self.in_progress.untracked(), Request::Report(skipped));
        }
        true
    }

    /// Sends a subscription's position if it has advanced past events that the client did not get.
    pub(crate) fn topic_position(&mut self, consumer: ConsumerId, cursor: Cursor, out: &mut Output<'_>) {
        if let Some(subscription) = self.topics.get_mut(consumer)
            && subscription.sent.is_some_and(|sent| cursor.position > sent.position)
        {
            subscription.sent = Some(cursor);
            let position = json!({"subscriptionId": &*subscription.id, "cursor": cursor.to_string()});
            put_event("TOPIC_POSITION", out, &position);
        }
    }
}

fn put_loss(subscription: &mut Subscription, cursor: Cursor, reason: &str, out: &mut Output<'_>) {
    subscription.sent = Some(cursor);
    let loss = json!({"subscriptionId": &*subscription.id, "cursor": cursor.to_string(), "reason": reason});
    put_event("TOPIC_LOST", out, &loss);
}

fn put_tail(tail: &mut BytesMut, event: &FeedEvent) {
    tail.put_slice(b",\"timestamp\":");
    json::put_decimal(tail, event.envelope.time_ms);
    if let Some((_, offset)) = event.kept {
        tail.put_slice(b",\"offset\":");
        json::put_decimal(tail, offset.0);
    }
    tail.put_slice(b"}}");
}
