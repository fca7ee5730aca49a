//! Starts subscriptions and queue consumers, writes their messages, and tracks deliveries until they are settled.

use framegate_broker::feed::From as Start;
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Delivery, FeedItem, Lease, Name, Outcome, Position, QueueSpec,
    Request, RequestId, Settle, Subscribe,
};

use super::{Answer, NO_COMMAND, SUBSCRIPTIONS_UNCHARGED, SimpleSession, Step, find};
use crate::session::Held;
use crate::simple::action::Source;
use crate::simple::codec::Written;
use crate::simple::event::{Event, Failure};
use crate::simple::group::Join;
use crate::{Egress, Outbound, SessionError, Welcome};

/// The memory of a subscription, including the broker's share.
const SUBSCRIPTION_BYTES: usize = 2048;
const DATAGRAM_BYTES_MAX: usize = 65_507;

impl SimpleSession {
    pub(super) fn subscribe(&mut self, pattern: Name, start: Start, out: &mut Outbound) -> Option<Answer> {
        if find(&self.topics, &pattern).is_some() {
            return Some(match start {
                Start::Latest => Ok(None),
                _ => Err(Failure::new("invalid", format_args!("already subscribed to '{pattern}'"))),
            });
        }
        // The broker would accept a pattern that can never deliver anything to this user.
        if let (Some(principal), Some(Welcome { vhost, .. })) = (&self.principal, &self.welcome)
            && let Err(error) = principal.check_patterns(std::slice::from_ref(&pattern), vhost)
        {
            out.report_refusal(&error);
            return Some(Err(error.into()));
        }
        if self.topics.len() >= SUBSCRIPTIONS_UNCHARGED + self.charges.len() {
            let mut charge = Held::default();
            if let Err(error) = out.hold(&mut charge, SUBSCRIPTION_BYTES) {
                return Some(Err(error.into()));
            }
            self.charges.push(charge);
        }
        let consumer = match self.next_consumer() {
            Ok(consumer) => consumer,
            Err(failure) => return Some(Err(failure)),
        };
        out.subscribe.push((consumer, Subscribe::new([pattern.clone()], start)));
        self.topics.insert(consumer, pattern);
        self.step = Some(Step::Subscribe(consumer));
        None
    }

    pub(super) fn consume(
        &mut self,
        id: RequestId,
        source: Source,
        prefetch: u16,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        if let Some(consumer) = find(&self.queues, &source) {
            out.request(id, Request::Credit(Credit::Consumer(consumer, Some(prefetch.into()))));
            return Ok(());
        }
        let consumer = self.next_consumer()?;
        let name = source.name.clone();
        if let Some(group) = &source.group {
            let join = Join::new(consumer, name, group.clone(), prefetch);
            out.request(id, join.request());
            self.step = Some(Step::Join(Box::new(join)));
        } else {
            let consume = Consume { prefetch: Some(prefetch.into()), ..Consume::new(consumer, name) };
            self.declarations.start(id, consume, QueueSpec { durable: true, ..QueueSpec::default() }, out);
            self.step = Some(Step::Consume(consumer));
        }
        self.queues.insert(consumer, source);
        Ok(())
    }

    pub(super) fn next_consumer(&mut self) -> Result<ConsumerId, Failure> {
        let limit = BrokerError::Limit { what: "subscriptions in a connection's life", max: u32::MAX.into() };
        self.last_consumer = self.last_consumer.checked_add(1).ok_or(limit)?;
        Ok(ConsumerId(self.last_consumer))
    }

    pub(super) fn deliver(&mut self, delivery: &Delivery, out: &mut Outbound) {
        let Some(source) = self.queues.get(&delivery.consumer) else { return };
        let tag = match delivery.position {
            Position::Queue(seq) => self.unacked.push(delivery.consumer, seq),
            Position::Topic(..) => self.unacked.skip(),
        };
        if !self.withheld.is_empty() {
            return self.withheld.push(tag);
        }
        let stored = Egress::from_delivery(delivery, &self.headers);
        let redelivered = delivery.redelivered;
        match self.codec.write_message(
            stored,
            &source.name,
            source.group.as_deref(),
            &|message| Event::Delivery { message, tag, redelivered },
            out,
        ) {
            Written::Packet | Written::Skipped => {}
            Written::Refused { len } if len <= DATAGRAM_BYTES_MAX => self.withheld.push(tag),
            _ => self.give_back(tag, Outcome::Undeliverable, out),
        }
    }

    /// Has the withheld messages delivered again, now that their peer may be sent more.
    pub(super) fn release_withheld(&mut self, out: &mut Outbound) {
        for tag in std::mem::take(&mut self.withheld) {
            self.give_back(tag, Outcome::Release, out);
        }
    }

    fn give_back(&mut self, tag: u64, outcome: Outcome, out: &mut Outbound) {
        if let Ok(settle) = self.take_lease(tag, outcome) {
            out.request(NO_COMMAND, Request::Settle(settle));
        }
    }

    pub(super) fn on_cancelled(
        &mut self,
        consumer: ConsumerId,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.unacked.forget(consumer);
        let Some(Source { name: queue, .. }) = self.queues.remove(&consumer) else { return Ok(()) };
        if self.codec.write(Event::Cancelled { queue: &queue }, out) {
            return Ok(());
        }
        let reason = format!("the consumer of '{queue}' was cancelled");
        Err(self.abort(Failure::new("cancelled", reason), out))
    }

    pub(super) fn write_item(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let Some(pattern) = self.topics.get(&consumer).filter(|_| !self.codec.is_closed) else {
            return Ok(());
        };
        let (cursor, cause) = match item {
            FeedItem::Event(event) => {
                let stored = Egress::from_event(event, &self.headers);
                let cursor = event.cursor;
                let written = self.codec.write_message(
                    stored,
                    pattern,
                    None,
                    &|message| Event::Message { message, cursor },
                    out,
                );
                if written.is_handled() {
                    return Ok(());
                }
                out.log_error(format_args!("cannot carry a message of topic '{}'", event.topic));
                (cursor, "the protocol cannot carry one")
            }
            FeedItem::Lost { resumed_from, .. } => (*resumed_from, "they were removed before it read them"),
        };
        if self.codec.write(Event::Lost { pattern, cursor }, out) {
            return Ok(());
        }
        let failure = Failure::new("lost", format_args!("subscription '{pattern}' lost messages: {cause}"));
        Err(self.abort(failure, out))
    }

    pub(super) fn take_lease(&mut self, tag: u64, outcome: Outcome) -> Result<Settle, Failure> {
        let (consumer, seq) = self.unacked.take(tag).map_err(|error| Failure::new("invalid", error))?;
        Ok(Settle::new(Lease::Positions(consumer, vec![seq]), outcome))
    }
}
