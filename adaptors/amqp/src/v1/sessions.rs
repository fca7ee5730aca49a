//! Dispatches frames and broker effects to the sessions of an open connection. An error closes the connection.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::{LoginError, Outbound};
use framegate_broker::{BrokerError, CancelReason, ConsumerId, Effect, FeedEvent, Reply, Request, RequestId};

use super::codec::{Performative, descriptor};
use super::context::{Awaited, Context, LinkId, Operation, Task};
use super::error::{self, Error};
use super::link::{Consumer, Role};
use super::session::Session;
use super::transfers::Transfers;
use crate::limits::{ACK_CHECK_MAX, AMQP10_DELETION_CHECK_INTERVAL, UNCONFIRMED_MAX};

pub(super) struct Sessions {
    pub(super) context: Context,
    by_channel: BTreeMap<u8, Box<Session>>,
    /// When the acknowledgement timeouts are checked next.
    next_ack_check: Duration,
    /// When the links are checked next for the deletion of their queues.
    next_deletion_check: Duration,
}

impl Sessions {
    pub(super) fn new(context: Context) -> Self {
        Self {
            context,
            by_channel: BTreeMap::new(),
            next_ack_check: Duration::ZERO,
            next_deletion_check: Duration::ZERO,
        }
    }

    /// Returns whether reading must wait for the broker.
    pub(super) fn is_paused(&self) -> bool {
        self.context.operation.is_some() || self.context.unconfirmed.len() >= UNCONFIRMED_MAX
    }

    pub(super) fn on_frame(
        &mut self,
        channel: u16,
        frame: Performative<'_>,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let context = &mut self.context;
        let Some(number) = u8::try_from(channel).ok().filter(|_| channel < context.sessions_max) else {
            let text = format!("channel {channel} is above the maximum of {}", context.sessions_max - 1);
            return Err(Error::new(error::FRAMING_ERROR, text));
        };
        match (self.by_channel.get_mut(&number), frame) {
            (None, Performative::Begin(begin)) => {
                self.by_channel.insert(number, Box::new(Session::begin(number, begin, context, out)?));
                Ok(())
            }
            (None, _) => Err(Error::new(error::ILLEGAL_STATE, format!("channel {channel} has no session"))),
            (Some(_), Performative::Begin(_)) => {
                Err(Error::new(error::ILLEGAL_STATE, format!("channel {channel} already has a session")))
            }
            (Some(session), Performative::End) => {
                session.end(None, context, out);
                self.by_channel.remove(&number);
                Ok(())
            }
            (Some(session), _) => {
                let result = session.on_frame(frame, context, out);
                end_session_at_error(result, session, context, out)
            }
        }
    }

    pub(super) fn on_effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), Error> {
        match effect {
            Effect::Delivery(delivery) => {
                // The deliveries of a cancelled consumer have already been requeued.
                if let Some((consumer, transfers, context)) = self.consumer(delivery.consumer) {
                    consumer.on_delivery(&delivery, transfers, context, out)?;
                }
            }
            Effect::Confirmed { upto } => self.on_confirmed(upto, out),
            Effect::Reply(id, result) => return self.on_reply(id, result, out),
            Effect::Refused { id, error } => {
                let delivery_id = self.take_unconfirmed(id);
                if let Some(session) = session_of(&mut self.by_channel, id) {
                    session.on_refused(id, delivery_id, error, &mut self.context, out);
                }
            }
            Effect::Returned { id, .. } => {
                let delivery_id = self.take_unconfirmed(id);
                if let Some(session) = session_of(&mut self.by_channel, id) {
                    session.on_returned(id, delivery_id, &mut self.context, out);
                }
            }
            Effect::Cancelled { consumer, reason } => self.on_cancelled(consumer, reason, out),
            Effect::Blocked(_) => {}
        }
        Ok(())
    }

    /// Returns a consumer, and has it flushed at the end of this call.
    fn consumer(&mut self, id: ConsumerId) -> Option<(&mut Consumer, &mut Transfers, &mut Context)> {
        let link = *self.context.consumers.get(&id)?;
        let (consumer, transfers) = self.by_channel.get_mut(&link.channel)?.consumer(link.handle)?;
        self.context.mark_changed(link);
        Some((consumer, transfers, &mut self.context))
    }

    fn take_unconfirmed(&mut self, request: RequestId) -> Option<u32> {
        let unconfirmed = &mut self.context.unconfirmed;
        let index = unconfirmed.binary_search_by_key(&request, |publish| publish.request).ok()?;
        Some(unconfirmed.remove(index)?.delivery_id)
    }

    /// Accepts all publishes up to `upto`, with one `disposition` for each run of consecutive deliveries.
    fn on_confirmed(&mut self, upto: RequestId, out: &mut Outbound) {
        let unconfirmed = &mut self.context.unconfirmed;
        while let Some(first) = unconfirmed.pop_front_if(|publish| publish.request <= upto) {
            let Some(session) = session_of(&mut self.by_channel, first.request) else { continue };
            let mut last = first.delivery_id;
            while let Some(next) = unconfirmed.pop_front_if(|publish| {
                publish.request <= upto
                    && LinkId::of(publish.request).channel == session.transfers.channel
                    && Some(publish.delivery_id) == last.checked_add(1)
            }) {
                last = next.delivery_id;
            }
            session.put_outcome((first.delivery_id, last), descriptor::ACCEPTED, out);
        }
        // Release the memory that a burst of publishes has left behind.
        if unconfirmed.is_empty() && unconfirmed.capacity() > 4096 {
            unconfirmed.shrink_to_fit();
        }
    }

    fn on_reply(
        &mut self,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let context = &mut self.context;
        let is_awaited = |operation: &mut Box<Operation>| matches!(operation.progress, Awaited::Reply(awaited) if awaited == id);
        if let Some(operation) = context.operation.take_if(is_awaited) {
            return self.continue_operation(*operation, result, out);
        }
        let link = LinkId::of(id);
        let mut session = session_of(&mut self.by_channel, id);
        match (session.as_deref().and_then(|session| session.requester(id)), result) {
            (Some(Role::Consumer(_)), result) => {
                if let Some((consumer, transfers)) =
                    session.as_mut().and_then(|session| session.consumer(link.handle))
                {
                    context.mark_changed(link);
                    consumer.on_reply(id, result, transfers, context, out)?;
                }
            }
            (Some(Role::Publisher(_)), Err(error)) => {
                if let Some(session) = session {
                    session.on_refused(id, None, error, context, out);
                }
            }
            // A pull that waited for the disk can outlast its link.
            (_, Ok(Reply::Fetched { messages, .. })) if !messages.is_empty() => {
                context.request(link, Request::Release(messages[0].consumer), out);
            }
            _ => {}
        }
        Ok(())
    }

    fn continue_operation(
        &mut self,
        operation: Operation,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let Operation { link, task, .. } = operation;
        let context = &mut self.context;
        let mut call = match task {
            Task::Attach(attaching) => {
                if let Some(session) = self.by_channel.get_mut(&link.channel) {
                    session.continue_attach(link.handle, attaching, result, context, out);
                }
                return Ok(());
            }
            Task::Manage(call) => call,
        };
        let progress = call.advance(result, context);
        let Some(session) = self.by_channel.get_mut(&link.channel) else { return Ok(()) };
        let result =
            progress.and_then(|progress| session.continue_call(link.handle, call, progress, context, out));
        end_session_at_error(result, session, context, out)
    }

    pub(super) fn on_subscribed(
        &mut self,
        result: Result<(), BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        match self.context.operation.take_if(|operation| matches!(operation.progress, Awaited::Subscription))
        {
            Some(operation) => self.continue_operation(*operation, result.map(|()| Reply::Done), out),
            None => Ok(()),
        }
    }

    pub(super) fn on_login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        if let Err(error) = result {
            let condition = if error == LoginError::Unavailable {
                error::CONNECTION_FORCED
            } else {
                error::UNAUTHORIZED_ACCESS
            };
            return Err(Error::new(condition, error.explain("the new token was refused")));
        }
        match self.context.operation.take_if(|operation| matches!(operation.progress, Awaited::Login)) {
            Some(operation) => self.continue_operation(*operation, Ok(Reply::Done), out),
            None => Ok(()),
        }
    }

    /// Delivers an event of a stream. Returns whether the subscription may continue.
    pub(super) fn on_event(
        &mut self,
        id: ConsumerId,
        event: &FeedEvent,
        out: &mut Outbound,
    ) -> Result<bool, Error> {
        let Some((consumer, transfers, context)) = self.consumer(id) else { return Ok(false) };
        consumer.on_event(event, transfers, context, out)
    }

    /// Notes that a stream has no further event.
    pub(super) fn on_feed_drained(&mut self, id: ConsumerId) {
        if let Some((consumer, ..)) = self.consumer(id) {
            consumer.on_feed_drained();
        }
    }

    fn on_cancelled(&mut self, id: ConsumerId, reason: CancelReason, out: &mut Outbound) {
        let Some(&link) = self.context.consumers.get(&id) else { return };
        let Some(session) = self.by_channel.get_mut(&link.channel) else { return };
        let Some((consumer, _)) = session.consumer(link.handle) else { return };
        let error = match reason {
            CancelReason::QueueDeleted => Error::queue_deleted(consumer.queue(), &self.context.vhost),
            _ => Error::new(error::DETACH_FORCED, "the server has lost its connection to the queue's node"),
        };
        session.detach(link.handle, &error, &mut self.context, out);
    }

    /// Sends what the last frames or effects have left pending.
    pub(super) fn flush(&mut self, out: &mut Outbound) {
        let mut changed = std::mem::take(&mut self.context.changed);
        for link in changed.drain(..) {
            let session = self.by_channel.get_mut(&link.channel);
            if let Some((consumer, transfers)) = session.and_then(|session| session.consumer(link.handle)) {
                consumer.flush(transfers, &mut self.context, out);
            }
        }
        changed.shrink_to(16);
        self.context.changed = changed;
        self.context.submit_operation(out);
    }

    /// Detaches the links whose queue is gone, or whose deliveries have timed out. `now` does not count the time in
    /// which the broker was unavailable. Returns the time until the next check.
    ///
    /// Each `attach` causes a call, so the links are visited only when a check is due.
    pub(super) fn check_links(&mut self, now: Duration, out: &mut Outbound) -> Duration {
        let context = &mut self.context;
        let interval = std::mem::replace(&mut context.new_ack_interval, Duration::MAX);
        self.next_ack_check = self.next_ack_check.min(now.saturating_add(interval));
        if now >= self.next_ack_check {
            let intervals = self.by_channel.values_mut().map(|session| session.check_acks(now, context, out));
            self.next_ack_check = now + intervals.min().unwrap_or(ACK_CHECK_MAX);
        }
        if context.watches_queues && now >= self.next_deletion_check {
            let mut remains = false;
            for session in self.by_channel.values_mut() {
                remains |= session.check_deletions(context, out);
            }
            context.watches_queues = remains;
            self.next_deletion_check = now + AMQP10_DELETION_CHECK_INTERVAL;
        }
        let next_deletion_check =
            if context.watches_queues { self.next_deletion_check } else { Duration::MAX };
        self.next_ack_check.min(next_deletion_check).saturating_sub(now)
    }

    /// Returns the name of each consumer's link.
    pub(super) fn consumer_names(&self) -> impl Iterator<Item = (u32, String)> {
        self.context.consumers.iter().filter_map(|(id, link)| {
            Some((id.0, self.by_channel.get(&link.channel)?.link_name(link.handle)?.to_owned()))
        })
    }

    /// Releases all links without telling the client, because the connection is closing.
    pub(super) fn release(&mut self, out: &mut Outbound) {
        for (_, mut session) in std::mem::take(&mut self.by_channel) {
            session.release(&mut self.context, out);
        }
        self.context.operation = None;
        self.context.unconfirmed.clear();
    }
}

/// Returns the session that made a request, unless it has ended since.
fn session_of(sessions: &mut BTreeMap<u8, Box<Session>>, request: RequestId) -> Option<&mut Session> {
    sessions
        .get_mut(&LinkId::of(request).channel)
        .map(|session| &mut **session)
        .filter(|session| session.owns(request))
}

/// Ends the session if the error concerns only that, and otherwise returns it.
fn end_session_at_error(
    result: Result<(), Error>,
    session: &mut Session,
    context: &mut Context,
    out: &mut Outbound,
) -> Result<(), Error> {
    match result {
        Err(error) if error.ends_session() => {
            session.end(Some(&error), context, out);
            Ok(())
        }
        result => result,
    }
}
