//! The subscriptions of one WebSocket: their lifecycle, acknowledgements and deliveries.
//!
//! A subscription receives what its connection publishes after `subscribe`, even before the response. Only a new
//! group needs that response first. An `unsubscribe`, or a `refresh` that loses rights, can turn a pending response
//! into the error `unsubscribed`. Events that are already on their way can arrive after `pause` or `unsubscribe`.
//!
//! An `ackId` is valid only for the subscription that delivered it, not for a later one of the same name. Acks of
//! topic events only restore credit.

use std::sync::Arc;

use framegate_adaptor_api::session::{Outbound, SessionContext, Subscribed, SubscriptionBudget};
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Cursor, Delivery, FeedItem, Lease, Name, Outcome, Position,
    PresenceEvent, Principal, Reply, Request, Settle, SlowConsumerPolicy,
};
use serde_json::json;

use super::op::{AckTarget, Control, Encoding, Subscribe, bad_request};
use super::pipeline::{Pending, Pipeline, SubscribeStep, Ticket};
use super::subscription::{Kind, Message, Subscription};
use super::write::{EventCursor, EventJson, error, message, notice, send};
use crate::codec::{COPIED_BYTES_MAX, Codec, is_unshared};
use crate::event::JsonFormat;
use crate::http::problem::Problem;
use crate::limits::{ACK_WAIT, CREDIT_MAX, SUBSCRIPTION_BYTES, SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_UNCHARGED};
use crate::source::{Leased, Source};

/// What the response to an operation on a subscription waits for.
pub(super) enum Controlled {
    Done,
    Settle(Settle),
    /// The broker's reply follows the deliveries of the earlier credit.
    Prefetch(ConsumerId, Credit),
}

pub(super) struct Subscriptions {
    codec: Arc<Codec>,
    budget: SubscriptionBudget,
    /// Sorted by consumer, because each subscription gets a higher id than the one before.
    entries: Vec<Subscription>,
    /// The subscriptions that `flush` must visit: new ones, and those that the client has just controlled.
    changed: Vec<ConsumerId>,
    /// The number of subscriptions that have ended.
    ended: u32,
}

impl Subscriptions {
    pub(super) fn new(context: &SessionContext, codec: Arc<Codec>) -> Self {
        Self {
            codec,
            budget: SubscriptionBudget::new(context),
            entries: Vec::new(),
            changed: Vec::new(),
            ended: 0,
        }
    }

    pub(super) fn subscribe(
        &mut self,
        request: Subscribe,
        mut ticket: Ticket,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        ticket.sub = Some(request.sub.clone());
        if self.entries.iter().any(|entry| *entry.name == *request.sub) {
            return pipeline
                .fail(ticket, Problem::new(409, "exists", "a subscription with this name already exists"));
        }
        if self.entries.len() >= SUBSCRIPTIONS_MAX {
            let max = SUBSCRIPTIONS_MAX as u64;
            return pipeline.fail(ticket, BrokerError::Limit { what: "subscriptions per connection", max });
        }
        let is_charged = self.entries.len() >= SUBSCRIPTIONS_UNCHARGED;
        let charge = is_charged.then(|| self.budget.charge(SUBSCRIPTION_BYTES + request.filter_bytes));
        let charge = match charge.transpose() {
            Ok(charge) => charge,
            Err(error) => return pipeline.fail(ticket, error),
        };
        let source = request.source.clone();
        let consumer = pipeline.next_consumer();
        let entry = Subscription::new(request, consumer, self.ended, ticket.slot, &self.codec, charge);
        let pending = |ticket, step| Pending::Subscribe { ticket, consumer, step };
        match source {
            Source::Topics(patterns, from, _) => {
                let filter = entry.filters.for_start(&from, &entry.codec);
                let request = framegate_broker::Subscribe { patterns, from: from.with_loss_notice() };
                out.subscribe_filtered(consumer, request, filter);
                pipeline.track_feed(consumer, ticket);
            }
            Source::Leased(Leased::Group(membership)) => {
                pipeline.submit(membership.group.lookup(), pending(ticket, SubscribeStep::FindGroup), out);
            }
            Source::Leased(queue) => {
                pipeline.submit(
                    consume(&entry, &queue),
                    pending(ticket, SubscribeStep::Consume { is_lost: false }),
                    out,
                );
            }
        }
        if self.entries.len() == self.entries.capacity() {
            // Most connections have one subscription, and doubling would waste much of a large table.
            self.entries.reserve_exact(1 + self.entries.len() / 8);
        }
        self.entries.push(entry);
        self.changed.push(consumer);
    }

    /// Continues starting a queue or group subscription after the broker has replied to `step`.
    pub(super) fn on_subscribe_reply(
        &mut self,
        consumer: ConsumerId,
        step: SubscribeStep,
        result: Result<Reply, BrokerError>,
        ticket: Ticket,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        match self.next_step(consumer, step, result) {
            Ok(Some((request, step))) => {
                pipeline.submit(request, Pending::Subscribe { ticket, consumer, step }, out);
            }
            Ok(None) if matches!(step, SubscribeStep::Consume { is_lost: true }) => {
                pipeline.succeed(ticket, json!({"lost": true}));
            }
            Ok(None) => pipeline.succeed(ticket, ()),
            Err(problem) => {
                self.remove(consumer);
                pipeline.fail(ticket, problem);
            }
        }
    }

    fn next_step(
        &self,
        consumer: ConsumerId,
        step: SubscribeStep,
        result: Result<Reply, BrokerError>,
    ) -> Result<Option<(Request, SubscribeStep)>, Problem> {
        if let SubscribeStep::Consume { .. } = step {
            return Ok(result.map(|_| None)?);
        }
        let entry = self.entries.iter().find(|entry| entry.consumer == consumer).ok_or_else(unsubscribed)?;
        let Kind::Leased(group @ Leased::Group(membership)) = &entry.kind else { return Err(unsubscribed()) };
        let is_lost = result.as_ref().is_ok_and(Reply::is_start_lost);
        let define = match step {
            SubscribeStep::FindGroup => membership.group.define_if_missing(result)?,
            _ => result.map(|_| None)?,
        };
        Ok(Some(match define {
            Some(define) => (define, SubscribeStep::CreateGroup),
            None => (consume(entry, group), SubscribeStep::Consume { is_lost }),
        }))
    }

    pub(super) fn on_feed_started(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        let Some(ticket) = pipeline.take_feed(consumer) else { return };
        match result {
            Ok(Subscribed { cursor, exact }) => {
                if let Some(entry) = find(&mut self.entries, consumer) {
                    entry.sent = Some(cursor);
                    if entry.slow != SlowConsumerPolicy::default() {
                        out.slow.push((consumer, entry.slow));
                    }
                }
                pipeline.succeed(ticket, json!({"cursor": cursor.to_string(), "lost": !exact}));
            }
            Err(error) => {
                self.remove(consumer);
                pipeline.fail(ticket, error);
            }
        }
    }

    /// Applies an operation to the subscription `name`.
    pub(super) fn control(
        &mut self,
        name: &str,
        control: Control,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) -> Result<Controlled, Problem> {
        let entry = self
            .entries
            .iter_mut()
            .find(|entry| *entry.name == *name)
            .ok_or_else(|| Problem::new(404, "not_found", "subscription not found"))?;
        let consumer = entry.consumer;
        let is_leased = entry.kind != Kind::Topic;
        if !self.changed.contains(&consumer) {
            self.changed.push(consumer);
        }
        let settle = |positions, outcome| {
            let settle = Settle::new(Lease::Positions(consumer, positions), outcome).with_reply();
            Ok(if is_leased { Controlled::Settle(settle) } else { Controlled::Done })
        };
        match control {
            Control::Unsubscribe => {
                self.unsubscribe(consumer, pipeline, out);
                return Ok(Controlled::Done);
            }
            Control::Ack(AckTarget::Ids(ids)) => return settle(entry.take(&ids)?, Outcome::Ack),
            Control::Ack(AckTarget::UpTo(cursor)) => return settle(entry.take_up_to(&cursor)?, Outcome::Ack),
            Control::Nack { .. } | Control::Extend { .. } if !is_leased => {
                return Err(bad_request("nack and extend require a queue or a consumer group"));
            }
            Control::Nack { ack_ids, delay_ms, requeue } => {
                if !requeue && delay_ms > 0 {
                    self.codec.warn_ignored("delay", "requeue is false");
                }
                let outcome = if requeue { Outcome::Requeue { delay_ms } } else { Outcome::Reject };
                return settle(entry.take(&ack_ids)?, outcome);
            }
            Control::Extend { ack_ids, by_ms } => {
                return settle(entry.resolve(&ack_ids)?, Outcome::Extend { lease_ms: by_ms });
            }
            Control::Release { .. } | Control::Prefetch(_) if !is_leased || !entry.requires_acks() => {
                return Err(bad_request(
                    "release and prefetch require a queue or a consumer group, with acks",
                ));
            }
            Control::Release { ack_ids } => return settle(entry.take(&ack_ids)?, Outcome::Release),
            Control::Prefetch(count) => {
                entry.ahead = count;
                let credit = if count == 0 { Credit::Consumer } else { Credit::Ahead };
                return Ok(Controlled::Prefetch(consumer, credit(consumer, entry.prefetch())));
            }
            Control::Credit(add) => entry.credit = entry.credit.saturating_add(add).min(CREDIT_MAX),
            Control::Pause => entry.pause(out),
            Control::Resume => entry.paused = false,
        }
        if is_leased {
            update_credit(entry, pipeline, out);
        }
        Ok(Controlled::Done)
    }

    pub(super) fn on_prefetch_refused(
        &mut self,
        consumer: ConsumerId,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        if let Some(entry) = find(&mut self.entries, consumer) {
            entry.ahead = 0;
            update_credit(entry, pipeline, out);
        }
    }

    fn unsubscribe(&mut self, consumer: ConsumerId, pipeline: &mut Pipeline, out: &mut Outbound) {
        let Some(entry) = self.remove(consumer) else { return };
        if entry.kind == Kind::Topic {
            out.unsubscribe.push(consumer);
            if let Some(ticket) = pipeline.take_feed(consumer) {
                pipeline.fail(ticket, unsubscribed());
            }
        } else {
            // Cancelling first keeps the requeued messages from returning to this consumer.
            pipeline.submit_untracked(Request::Cancel(consumer), out);
            pipeline.submit_untracked(Request::Recover(Some(consumer)), out);
        }
    }

    /// Removes a subscription that the broker has ended, and notifies the client.
    pub(super) fn on_cancelled(&mut self, consumer: ConsumerId, problem: &Problem, out: &mut Outbound) {
        if let Some(entry) = self.remove(consumer) {
            send(&error(None, Some(&entry.name), problem), out);
        }
    }

    /// Ends the queue and group consumers that `principal` could not start, and notifies the client.
    pub(super) fn cancel_forbidden(
        &mut self,
        principal: &Principal,
        vhost: &Name,
        pipeline: &mut Pipeline,
        out: &mut Outbound,
    ) {
        let mut forbidden = Vec::new();
        for entry in &self.entries {
            if let Kind::Leased(source) = &entry.kind
                && let Err(error) = source.authorize(principal, vhost)
            {
                let ticket = Ticket { sub: Some(entry.name.to_string()), ..pipeline.reserve(None) };
                pipeline.fail(ticket, error);
                forbidden.push(entry.consumer);
            }
        }
        for consumer in forbidden {
            self.unsubscribe(consumer, pipeline, out);
        }
    }

    /// Returns whether any subscription reads a queue or group.
    pub(super) fn has_consumers(&self) -> bool {
        self.entries.iter().any(|entry| entry.kind != Kind::Topic)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = (ConsumerId, &str)> {
        self.entries.iter().map(|entry| (entry.consumer, &*entry.name))
    }

    /// Returns whether any subscription reads topics directly, instead of a queue or group.
    pub(super) fn has_feeds(&self) -> bool {
        self.entries.iter().any(|entry| !matches!(entry.kind, Kind::Leased(_)))
    }

    /// Writes the buffered events of confirmed subscriptions.
    pub(super) fn flush(&mut self, pipeline: &mut Pipeline, out: &mut Outbound) {
        self.changed.retain(|consumer| {
            let Some(entry) = find(&mut self.entries, *consumer) else { return false };
            if !pipeline.is_written(entry.confirmation) {
                return true;
            }
            let was_full = entry.is_buffer_full();
            let written = entry.release(out);
            if was_full {
                update_credit(entry, pipeline, out);
            }
            if !written.is_empty() {
                pipeline.ack_after_write(Lease::Positions(*consumer, written), out);
            }
            if std::mem::take(&mut entry.awaits_presence) {
                out.watch_presence(*consumer);
            }
            false
        });
        // A new `Vec` has space for four, so more than that is left from a burst.
        if self.changed.is_empty() && self.changed.capacity() > 4 {
            self.changed = Vec::new();
            pipeline.shrink();
        }
    }

    /// Tells the client how far a subscription has advanced past events that it skipped.
    pub(super) fn on_position(
        &mut self,
        consumer: ConsumerId,
        cursor: Cursor,
        pipeline: &Pipeline,
        out: &mut Outbound,
    ) {
        if let Some(entry) = find(&mut self.entries, consumer)
            && pipeline.is_written(entry.confirmation)
            && entry.advance(cursor)
        {
            send(&notice(Some(&entry.name), &json!({"code": "position", "cursor": cursor.to_string()})), out);
        }
    }

    pub(super) fn on_caught_up(&mut self, consumer: ConsumerId) {
        if let Some(entry) = find(&mut self.entries, consumer) {
            entry.marks_replayed = false;
        }
    }

    pub(super) fn on_presence(&mut self, consumer: ConsumerId, event: &PresenceEvent, out: &mut Outbound) {
        if let Some(entry) = find(&mut self.entries, consumer) {
            send(&message("presence", None, Some(&entry.name), crate::presence::ws_members(event)), out);
        }
    }

    pub(super) fn on_delivery(&mut self, delivery: &Delivery, pipeline: &mut Pipeline, out: &mut Outbound) {
        let Position::Queue(seq) = delivery.position else { return };
        // After an unsubscribe, the broker requeues the deliveries that were in flight.
        let Some(entry) = find(&mut self.entries, delivery.consumer) else { return };
        // An auto-ack delivery with a token is leased until it has been written.
        let is_provisional = !entry.requires_acks() && delivery.token.is_some();
        let message = Message {
            cursor: EventCursor::Leased(delivery.origin.id, delivery.origin.seq),
            position: Some(seq.0),
            attempt: delivery.attempt,
            is_provisional,
        };
        let is_confirmed = pipeline.is_written(entry.confirmation);
        let was_full = entry.is_buffer_full();
        let content = self.codec.delivery(delivery);
        let is_small = delivery.frame.as_bytes().len() <= COPIED_BYTES_MAX;
        let delivered = if is_small && entry.takes_unshared(is_confirmed) {
            entry.deliver_unshared(message, content, JsonFormat::for_delivery(None), out)
        } else {
            let encoded = match entry.encoding {
                Encoding::Structured => entry.codec.split_json(content),
                Encoding::Data => entry.codec.data_member(content),
            };
            encoded.map(|json| entry.deliver(message, json.into(), is_confirmed, out))
        };
        let lease = || Lease::Positions(delivery.consumer, vec![seq]);
        if delivered.is_ok() {
            if entry.is_buffer_full() && !was_full {
                update_credit(entry, pipeline, out);
            }
            // `flush` acknowledges a buffered event.
            if is_provisional && is_confirmed {
                pipeline.ack_after_write(lease(), out);
            }
        } else {
            self.codec.counters.undeliverable.add(1);
            if entry.requires_acks() || is_provisional {
                let settle = Settle::new(lease(), Outcome::Undeliverable);
                pipeline.submit_untracked(Request::Settle(settle), out);
            }
        }
    }

    /// Writes a topic event or a loss notice. Returns whether the feed may continue.
    pub(super) fn on_feed_item(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        pipeline: &Pipeline,
        out: &mut Outbound,
    ) -> bool {
        let Some(entry) = find(&mut self.entries, consumer) else { return false };
        let codec = &entry.codec;
        let is_confirmed = pipeline.is_written(entry.confirmation);
        match item {
            FeedItem::Event(event) if !entry.filters.matches_message(codec, codec.feed_event(event)) => {}
            FeedItem::Event(event) => {
                let cursor = EventCursor::Topic(event.cursor);
                let message = Message { cursor, position: None, attempt: 1, is_provisional: false };
                let content = self.codec.feed_event(event);
                let counters = &self.codec.counters;
                let delivered = if is_unshared(event) && entry.takes_unshared(is_confirmed) {
                    counters.ws_encoded.add(1);
                    entry.deliver_unshared(message, content, JsonFormat::for_feed(event), out).ok()
                } else {
                    let encoded = EventJson::shared(event, entry.encoding, codec);
                    encoded.map(|json| entry.deliver(message, json, is_confirmed, out))
                };
                if delivered.is_some() {
                    counters.delivered.add(1);
                    entry.sent = Some(event.cursor);
                } else {
                    counters.undeliverable.add(1);
                }
            }
            // The response to `subscribe` has already reported this loss.
            FeedItem::Lost { requested: Some(_), .. } => {}
            FeedItem::Lost { requested: None, resumed_from } => {
                entry.sent = Some(*resumed_from);
                let cursor = resumed_from.to_string();
                let members = json!({"code": "lost", "lost": true, "requested": null, "resumedFrom": cursor});
                send(&notice(Some(&entry.name), &members), out);
            }
        }
        entry.wants_more(is_confirmed)
    }

    fn remove(&mut self, consumer: ConsumerId) -> Option<Subscription> {
        let index = self.entries.binary_search_by_key(&consumer, |entry| entry.consumer).ok()?;
        self.ended = self.ended.wrapping_add(1);
        Some(self.entries.remove(index))
    }
}

fn find(entries: &mut [Subscription], consumer: ConsumerId) -> Option<&mut Subscription> {
    let index = entries.binary_search_by_key(&consumer, |entry| entry.consumer).ok()?;
    entries.get_mut(index)
}

fn update_credit(entry: &Subscription, pipeline: &mut Pipeline, out: &mut Outbound) {
    pipeline.submit_untracked(Request::Credit(Credit::Consumer(entry.consumer, entry.prefetch())), out);
}

fn consume(entry: &Subscription, source: &Leased) -> Request {
    let consume = Consume {
        prefetch: entry.prefetch(),
        auto_ack: !entry.requires_acks(),
        lease_ms: entry.requires_acks().then_some(ACK_WAIT.as_millis() as u64),
        ..Consume::new(entry.consumer, source.name().clone())
    };
    source.start(consume, &entry.codec)
}

fn unsubscribed() -> Problem {
    Problem::new(409, "unsubscribed", "the subscription was cancelled before it started")
}
