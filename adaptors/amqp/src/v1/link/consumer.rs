//! Sends messages to a client as its link credit allows, and passes their outcomes to the broker.
//!
//! Link credit counts deliveries, whereas the broker's prefetch limit counts unsettled ones. The limit is therefore
//! the credit plus the unsettled deliveries, and is lowered before each settlement reaches the broker.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use framegate_adaptor_api::{Egress, Outbound};
use framegate_broker::{
    Annotations, BrokerError, ConnectionEvent, ConsumerId, Credit, Delivery, FeedEvent, Fetch, Lease, Name,
    Outcome, Position, Reply, Request, RequestId, Seq, Settle,
};

use crate::limits::{AMQP10_DRAIN_BATCH_MAX, SETTLE_BATCH_MAX};
use crate::representation::Representation;
use crate::session::stream_filter::StreamFilter;
use crate::v1::annotations;
use crate::v1::codec::{Descriptor, Fields, Flow, Value, descriptor};
use crate::v1::context::{Context, LinkId};
use crate::v1::error::Error;
use crate::v1::message::DeliveryFormat;
use crate::v1::transfers::{LinkFlow, Outgoing, Transfers};

/// What the state of a `disposition` asks of the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::v1) struct Settlement {
    outcome: Outcome,
    annotations: Option<Annotations>,
}

impl From<Outcome> for Settlement {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, annotations: None }
    }
}

/// What becomes of the messages that a link has not settled when it ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::v1) enum Unsettled {
    /// They get the default outcome of every source, because the client has detached the link.
    Released,
    /// Their deliveries have failed.
    Failed,
}

#[derive(Debug)]
pub(super) enum Source {
    Queue {
        is_quorum: bool,
        is_single_active: bool,
        ack_timeout: Duration,
    },
    /// The queue of direct reply-to, whose messages the broker acknowledges itself.
    Mailbox,
    Stream {
        filter: Option<StreamFilter>,
        is_paused: bool,
    },
    Management,
}

/// The progress of a `flow` that drains, asks for an echo or lowers the credit. Its reply must follow the deliveries
/// that are on their way from the broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    None,
    /// The next request to the broker marks the end of those deliveries.
    NeedsBarrier,
    /// A drain pulls what the queue has.
    NeedsPull,
    /// A drain waits until the stream has no further event.
    AwaitsFeed,
    Awaits(RequestId),
    Ready,
}

#[derive(Debug)]
pub(in crate::v1) struct Consumer {
    link: LinkId,
    id: ConsumerId,
    queue: Name,
    source: Source,
    /// Whether the client reports no outcomes.
    is_settled: bool,
    /// Zero means no limit.
    message_bytes_max: u64,
    delivery_count: u32,
    credit: u32,
    /// The credit before the client lowered it. The deliveries that were already on their way may still use it.
    former_credit: u32,
    unsettled: u32,
    /// The limit that the broker has, or `None` if it has not been told any.
    prefetch: Option<u32>,
    /// The messages that wait for credit or for the session's window.
    waiting: VecDeque<Outgoing>,
    /// The outcomes that the broker gets at the end of this call.
    outcomes: Vec<(Settlement, Vec<Seq>)>,
    drain: bool,
    echo: bool,
    answer: Answer,
}

impl Settlement {
    /// Returns `None` if the state is not an outcome.
    pub(in crate::v1) fn read(
        state: Value<'_>,
        is_settled: bool,
        out: &mut Outbound,
    ) -> Result<Option<Self>, Error> {
        Ok(Some(match state.described() {
            Some((Descriptor::Known(descriptor::ACCEPTED), _)) => Outcome::Ack.into(),
            Some((Descriptor::Known(descriptor::REJECTED), _)) => Outcome::Reject.into(),
            Some((Descriptor::Known(descriptor::RELEASED), _)) => Outcome::Release.into(),
            Some((Descriptor::Known(descriptor::MODIFIED), list)) => {
                let mut fields = Fields::new("modified", list)?;
                let outcome = match (fields.flag("delivery-failed")?, fields.flag("undeliverable-here")?) {
                    (_, true) => Outcome::Reject,
                    (true, false) => Outcome::Requeue { delay_ms: 0 },
                    (false, false) => Outcome::Release,
                };
                Self { outcome, annotations: annotations::read(fields.any().value, out) }
            }
            // The default outcome of every source is `released`.
            None | Some((Descriptor::Known(descriptor::RECEIVED), _)) => {
                return Ok(is_settled.then(|| Outcome::Release.into()));
            }
            Some(_) => {
                return Err(Error::not_implemented(
                    "transactions, or other delivery states than the standard's",
                ));
            }
        }))
    }
}

impl Consumer {
    pub(super) fn new(
        link: LinkId,
        id: ConsumerId,
        queue: Name,
        source: Source,
        is_settled: bool,
        message_bytes_max: u64,
    ) -> Self {
        Self {
            link,
            id,
            queue,
            prefetch: matches!(source, Source::Queue { .. }).then_some(0),
            is_settled: is_settled || matches!(source, Source::Management),
            source,
            message_bytes_max,
            delivery_count: 0,
            credit: 0,
            former_credit: 0,
            unsettled: 0,
            waiting: VecDeque::new(),
            outcomes: Vec::new(),
            drain: false,
            echo: false,
            answer: Answer::None,
        }
    }

    /// Lets the broker's deliveries find this link.
    pub(super) fn register(&self, context: &mut Context) {
        context.consumers.insert(self.id, self.link);
        context.mark_changed(self.link);
    }

    pub(in crate::v1) fn queue(&self) -> &Name {
        &self.queue
    }

    pub(super) fn is_stream(&self) -> bool {
        matches!(self.source, Source::Stream { .. })
    }

    pub(in crate::v1) fn is_management(&self) -> bool {
        matches!(self.source, Source::Management)
    }

    /// Returns zero if there is no timeout.
    pub(in crate::v1) fn ack_timeout(&self) -> Duration {
        if let Source::Queue { ack_timeout, .. } = self.source { ack_timeout } else { Duration::ZERO }
    }

    pub(in crate::v1) fn on_flow(&mut self, flow: &Flow) {
        if let Some(granted) = flow.credit {
            let in_flight = self.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0));
            let credit = granted.saturating_sub(in_flight);
            if credit < self.credit {
                self.former_credit = self.former_credit.max(self.credit);
            }
            self.credit = credit;
        }
        self.drain = flow.drain;
        self.echo |= flow.echo;
        if self.drain || self.echo || self.former_credit > 0 {
            self.answer = Answer::NeedsBarrier;
        }
    }

    /// Records the outcome of one of the link's unsettled deliveries.
    pub(in crate::v1) fn on_outcome(&mut self, seq: Seq, settlement: &Settlement) {
        self.unsettled -= 1;
        self.push_outcome(seq, settlement);
    }

    fn push_outcome(&mut self, seq: Seq, settlement: &Settlement) {
        match self.outcomes.last_mut() {
            Some((last, seqs)) if last == settlement && seqs.len() < SETTLE_BATCH_MAX => seqs.push(seq),
            _ => self.outcomes.push((settlement.clone(), vec![seq])),
        }
    }

    pub(in crate::v1) fn on_delivery(
        &mut self,
        delivery: &Delivery,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let Delivery { envelope, frame, origin, .. } = delivery;
        let is_quorum = matches!(self.source, Source::Queue { is_quorum: true, .. });
        let format = DeliveryFormat {
            is_redelivered: delivery.redelivered,
            delivery_count: if is_quorum { delivery.attempt.saturating_sub(1) } else { 0 },
            ..DeliveryFormat::default()
        };
        let lease = match (&self.source, delivery.position) {
            (Source::Queue { .. }, Position::Queue(seq)) => Some(seq),
            _ => None,
        };
        match (
            self.encode(Egress::new(envelope, frame, origin, &context.headers), format, lease, context),
            lease,
        ) {
            (Some(message), _) => return self.push(message, transfers, context, out),
            (None, Some(seq)) => self.push_outcome(seq, &Outcome::Undeliverable.into()),
            (None, None) => {
                out.log_error("a reply was dropped, because it exceeds the link's max-message-size");
            }
        }
        Ok(())
    }

    /// Sends an event of a stream. Returns whether the subscription may continue.
    pub(in crate::v1) fn on_event(
        &mut self,
        event: &FeedEvent,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<bool, Error> {
        let message = Egress::from_event(event, &context.headers);
        let Source::Stream { filter, .. } = &self.source else { return Ok(false) };
        // An ephemeral event has no offset, so it is not part of the stream.
        if event.is_ephemeral() || filter.as_ref().is_some_and(|filter| !filter.matches(&message)) {
            return Ok(true);
        }
        let format = DeliveryFormat {
            stream_offset: event.kept.map(|(_, offset)| offset.0),
            ..DeliveryFormat::default()
        };
        match self.encode(message, format, None, context) {
            Some(message) => self.push(message, transfers, context, out)?,
            None => {
                let skipped = ConnectionEvent::EventSkipped { topic: event.topic.clone() };
                context.request(self.link, Request::Report(skipped), out);
            }
        }
        if let Source::Stream { is_paused, .. } = &mut self.source {
            *is_paused = !self.waiting.is_empty();
        }
        Ok(self.waiting.is_empty())
    }

    /// Notes that the stream has no further event.
    pub(in crate::v1) fn on_feed_drained(&mut self) {
        if self.answer == Answer::AwaitsFeed {
            self.answer = Answer::Ready;
        }
    }

    /// Returns `None` if the link cannot carry the message.
    fn encode(
        &self,
        message: Egress<'_>,
        format: DeliveryFormat,
        lease: Option<Seq>,
        context: &Context,
    ) -> Option<Outgoing> {
        let frame = Representation::default().convert(&context.converter, message);
        let mut format =
            DeliveryFormat { is_annotated: true, is_converted: matches!(frame, Cow::Owned(_)), ..format };
        let mut head = BytesMut::with_capacity(256);
        let body =
            context.adaptor.encode(Egress { frame: &frame, ..message }, &mut format, &mut head).ok()?;
        let encoded = Outgoing::new(head.freeze(), body, lease);
        (self.message_bytes_max == 0 || encoded.len() as u64 <= self.message_bytes_max).then_some(encoded)
    }

    /// Sends a message, or keeps it until it can be sent. An error means that the memory budget is exhausted.
    pub(in crate::v1) fn push(
        &mut self,
        mut message: Outgoing,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        if self.waiting.is_empty() && self.has_credit() && transfers.fits(&message) {
            self.send(message, transfers, context, out);
            return Ok(());
        }
        let bytes = size_of::<Outgoing>() + message.len();
        out.hold(&mut message.held, bytes).map_err(|error| context.error(error))?;
        self.waiting.push_back(message);
        context.mark_changed(self.link);
        Ok(())
    }

    fn has_credit(&self) -> bool {
        self.credit > 0 || self.former_credit > 0
    }

    fn send(
        &mut self,
        message: Outgoing,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.credit = self.credit.saturating_sub(1);
        self.former_credit = self.former_credit.saturating_sub(1);
        match message.lease {
            Some(seq) if self.is_settled => self.push_outcome(seq, &Outcome::Ack.into()),
            Some(_) => self.unsettled += 1,
            None => {}
        }
        context.has_settled_deliveries |= self.is_settled && !self.is_management();
        transfers.send(self.link.handle, self.is_settled, message, out);
    }

    /// Handles the reply to one of the link's requests. Most of them have no result.
    pub(in crate::v1) fn on_reply(
        &mut self,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let may_have_more = match result {
            Ok(Reply::Fetched { messages, remaining }) => {
                for delivery in &messages {
                    self.on_delivery(delivery, transfers, context, out)?;
                }
                !messages.is_empty() && remaining > 0
            }
            Ok(_) => true,
            Err(error @ BrokerError::Limit { .. }) => {
                out.log_error(format_args!("a request of link {} was refused: {error}", self.link.handle));
                false
            }
            Err(_) => false,
        };
        if self.answer == Answer::Awaits(id) {
            self.former_credit = 0;
            self.answer = match &mut self.source {
                // A pull would take the messages of a queue's single active consumer.
                Source::Queue { is_single_active: false, .. } if self.drain && may_have_more => {
                    Answer::NeedsPull
                }
                Source::Stream { is_paused, .. } if self.drain => {
                    // Only a subscription that is resumed reports when it has no further event.
                    *is_paused = true;
                    Answer::AwaitsFeed
                }
                _ => Answer::Ready,
            };
        }
        Ok(())
    }

    /// Sends the waiting messages, updates the broker, and answers a `flow`.
    pub(in crate::v1) fn flush(
        &mut self,
        transfers: &mut Transfers,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        while self.has_credit()
            && transfers.is_ready()
            && let Some(message) = self.waiting.pop_front()
        {
            self.send(message, transfers, context, out);
        }
        if let Source::Stream { is_paused: is_paused @ true, .. } = &mut self.source
            && self.waiting.is_empty()
        {
            *is_paused = false;
            out.resume_feed.push(self.id);
        }
        self.update_prefetch(context, out);
        self.submit_outcomes(context, out);
        let has_sent_all =
            (self.waiting.is_empty() || self.credit == 0) && !transfers.is_sending(self.link.handle);
        match self.answer {
            Answer::NeedsPull if has_sent_all && self.credit > 0 => self.pull(context, out),
            Answer::AwaitsFeed if self.credit > 0 => {}
            Answer::NeedsPull | Answer::AwaitsFeed | Answer::Ready if has_sent_all => {
                self.put_answer(transfers, context, out);
            }
            _ => {}
        }
    }

    fn update_prefetch(&mut self, context: &mut Context, out: &mut Outbound) {
        let prefetch = match self.source {
            Source::Stream { .. } | Source::Management => 0,
            _ if !self.waiting.is_empty() => 0,
            Source::Queue { is_single_active: false, .. } if self.drain => 0,
            _ => self.credit.saturating_add(self.unsettled),
        };
        let is_outdated = match self.source {
            Source::Queue { .. } => self.prefetch != Some(prefetch),
            // For automatic acknowledgements, the broker only distinguishes zero.
            Source::Mailbox => self.prefetch.is_none_or(|known| (known == 0) != (prefetch == 0)),
            Source::Stream { .. } | Source::Management => false,
        };
        if is_outdated || self.answer == Answer::NeedsBarrier {
            self.prefetch = Some(prefetch);
            let id =
                context.request(self.link, Request::Credit(Credit::Consumer(self.id, Some(prefetch))), out);
            if self.answer == Answer::NeedsBarrier {
                self.answer = Answer::Awaits(id);
            }
        }
    }

    fn submit_outcomes(&mut self, context: &mut Context, out: &mut Outbound) {
        for (Settlement { outcome, annotations }, seqs) in self.outcomes.drain(..) {
            if let Some(annotations) = annotations {
                let lease = Lease::Positions(self.id, seqs.clone());
                context.request(self.link, Request::Annotate(lease, annotations), out);
            }
            context.request(
                self.link,
                Request::Settle(Settle::new(Lease::Positions(self.id, seqs), outcome)),
                out,
            );
        }
    }

    fn pull(&mut self, context: &mut Context, out: &mut Outbound) {
        let fetch = Fetch {
            consumer: self.id,
            queue: self.queue.clone(),
            max: self.credit.min(AMQP10_DRAIN_BATCH_MAX),
            wait_ms: 0,
            auto_ack: false,
            lease_ms: None,
            tokens: false,
        };
        self.answer = Answer::Awaits(context.request(self.link, Request::Fetch(fetch), out));
    }

    fn put_answer(&mut self, transfers: &mut Transfers, context: &mut Context, out: &mut Outbound) {
        self.answer = Answer::None;
        let drain = std::mem::take(&mut self.drain);
        if drain {
            self.delivery_count = self.delivery_count.wrapping_add(std::mem::take(&mut self.credit));
            self.update_prefetch(context, out);
        }
        if std::mem::take(&mut self.echo) || drain {
            let flow = LinkFlow {
                handle: self.link.handle,
                delivery_count: self.delivery_count,
                credit: self.credit,
                drain,
            };
            transfers.put_flow(Some(flow), out);
        }
    }

    /// Ends the consumer, and requeues what it has not settled.
    pub(super) fn cancel(mut self, unsettled: Unsettled, context: &mut Context, out: &mut Outbound) {
        context.consumers.remove(&self.id);
        match self.source {
            Source::Queue { .. } => {
                // Otherwise the outcomes would make room for messages that only return as redelivered.
                context.request(self.link, Request::Credit(Credit::Consumer(self.id, Some(0))), out);
                self.submit_outcomes(context, out);
                context.request(self.link, Request::Cancel(self.id), out);
                let requeue = match unsettled {
                    Unsettled::Released => Request::Release(self.id),
                    Unsettled::Failed => Request::Recover(Some(self.id)),
                };
                context.request(self.link, requeue, out);
            }
            Source::Mailbox => _ = context.request(self.link, Request::Cancel(self.id), out),
            Source::Stream { .. } => out.unsubscribe.push(self.id),
            Source::Management => {}
        }
    }
}
