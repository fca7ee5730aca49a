//! Starts subscriptions and queue consumers, and tracks queue deliveries until they are settled.

use framegate_broker::feed::From as Start;
use framegate_broker::{
    BrokerError, Consume, ConsumerId, Credit, Delivery, Lease, Name, Outcome, Position, QueueSpec, Request,
    RequestId, Settle, Subscribe,
};

use super::{Answer, NO_COMMAND, SUBSCRIPTIONS_UNCHARGED, SimpleSession, Step, find};
use crate::session::Held;
use crate::simple::command::Source;
use crate::simple::event::{Event, Failure};
use crate::simple::group::Join;
use crate::{Egress, Outbound};

/// The memory of a subscription, including the broker's share.
const SUBSCRIPTION_BYTES: usize = 2048;

impl SimpleSession {
    pub(super) fn subscribe(&mut self, pattern: Name, start: Start, out: &mut Outbound) -> Option<Answer> {
        if find(&self.topics, &pattern).is_some() {
            return Some(match start {
                Start::Latest => Ok(None),
                _ => Err(Failure::new("invalid", format_args!("already subscribed to '{pattern}'"))),
            });
        }
        // The broker would accept a pattern that can never deliver anything to this user.
        if let (Some(principal), Some(vhost)) = (&self.principal, &self.vhost)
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

    fn next_consumer(&mut self) -> Result<ConsumerId, Failure> {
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
        let stored = Egress::from_delivery(delivery, &self.headers);
        let redelivered = delivery.redelivered;
        if !self.codec.write_message(
            stored,
            &source.name,
            source.group.as_deref(),
            &|message| Event::Delivery { message, tag, redelivered },
            out,
        ) && let Ok(settle) = self.take_lease(tag, Outcome::Undeliverable)
        {
            out.request(NO_COMMAND, Request::Settle(settle));
        }
    }

    pub(super) fn take_lease(&mut self, tag: u64, outcome: Outcome) -> Result<Settle, Failure> {
        let (consumer, seq) = self.unacked.take(tag).map_err(|error| Failure::new("invalid", error))?;
        Ok(Settle::new(Lease::Positions(consumer, vec![seq]), outcome))
    }
}
