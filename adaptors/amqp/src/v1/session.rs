//! One session: passes the client's frames and the broker's replies to its links.

use std::collections::BTreeMap;
use std::time::Duration;

use framegate_adaptor_api::session::{Held, Outbound};
use framegate_broker::{BrokerError, Reply, RequestId};

use super::codec::{Attach, Begin, Disposition, Flow, Performative, Transfer, descriptor, put_frame};
use super::context::{Context, LinkId, Task};
use super::error::{self, Error};
use super::link::{Attaching, Consumer, Link, Role, Settlement, Step, Unsettled};
use super::management::{Call, Progress};
use super::transfers::{Outgoing, Transfers};
use crate::codec::MethodId;
use crate::limits::{ACK_CHECK_MAX, AMQP10_LINKS_MAX};
use crate::session::ack_timeout::check_interval;
use crate::session::quota::Permit;

pub(super) struct Session {
    pub(super) transfers: Transfers,
    links: BTreeMap<u8, Box<Link>>,
    /// Requests up to this one belong to an earlier session on the same channel.
    begun_after: RequestId,
    /// Whether the server has sent `end`, and ignores the session's frames until the client's.
    is_ending: bool,
    /// Counts the session against its user's limit on channels.
    _permit: Permit,
    /// Counts the session against the memory budget.
    _held: Held,
}

impl Session {
    /// Answers the client's `begin`.
    pub(super) fn begin(
        channel: u8,
        begin: Begin,
        context: &Context,
        out: &mut Outbound,
    ) -> Result<Self, Error> {
        let permit = Permit::for_channel(context.state(), &context.decode.user, MethodId::NONE)
            .map_err(|failure| Error::new(error::RESOURCE_LIMIT_EXCEEDED, failure.reason()))?;
        let mut held = Held::default();
        out.hold(&mut held, size_of::<Self>()).map_err(|error| context.error(error))?;
        Ok(Self {
            transfers: Transfers::begin(channel, begin, context.frame_max, out),
            links: BTreeMap::new(),
            begun_after: context.mark(),
            is_ending: false,
            _permit: permit,
            _held: held,
        })
    }

    /// Returns whether the client still waits for the outcome of this publish.
    pub(super) fn owns(&self, request: RequestId) -> bool {
        !self.is_ending && request > self.begun_after
    }

    fn id(&self, handle: u8) -> LinkId {
        LinkId { channel: self.transfers.channel, handle }
    }

    /// Handles any frame but `begin` and `end`.
    pub(super) fn on_frame(
        &mut self,
        frame: Performative<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        match frame {
            _ if self.is_ending => Ok(()),
            Performative::Transfer(transfer) => self.on_transfer(&transfer, context, out),
            Performative::Disposition(disposition) => self.on_disposition(&disposition, context, out),
            Performative::Flow(flow) => self.on_flow(&flow, context, out),
            Performative::Attach(attach) => self.on_attach(attach.encoded, context, out),
            Performative::Detach { handle, is_closed } => {
                let handle = self.attached(handle)?;
                if self.release_link(handle, Unsettled::Released, context, out) {
                    put_frame(out.buffer(), self.transfers.channel.into(), descriptor::DETACH, |fields| {
                        fields.uint(handle.into()).bool(is_closed);
                    });
                }
                self.links.remove(&handle);
                Ok(())
            }
            _ => Err(Error::new(error::ILLEGAL_STATE, "a frame is not allowed on an open connection")),
        }
    }

    fn attached(&self, handle: u32) -> Result<u8, Error> {
        let unattached = || Error::new(error::UNATTACHED_HANDLE, format!("no link has the handle {handle}"));
        u8::try_from(handle).ok().filter(|handle| self.links.contains_key(handle)).ok_or_else(unattached)
    }

    fn on_attach(&mut self, encoded: &[u8], context: &mut Context, out: &mut Outbound) -> Result<(), Error> {
        let attach = Attach::read(encoded)?;
        Attaching::check(&attach)?;
        let Ok(handle) = u8::try_from(attach.handle) else {
            let text = format!("handle {} is above the maximum of {}", attach.handle, AMQP10_LINKS_MAX - 1);
            return Err(Error::new(error::FRAMING_ERROR, text));
        };
        if self.links.contains_key(&handle) {
            return Err(Error::new(error::HANDLE_IN_USE, format!("a link already has the handle {handle}")));
        }
        self.continue_attach(handle, Attaching::new(self.id(handle), encoded), Ok(Reply::Done), context, out);
        Ok(())
    }

    pub(super) fn continue_attach(
        &mut self,
        handle: u8,
        mut attaching: Attaching,
        result: Result<Reply, BrokerError>,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        match attaching.advance(result, &mut self.transfers, context, out) {
            Ok(Step::Await(awaited)) => context.pause_for(self.id(handle), Task::Attach(attaching), awaited),
            Ok(Step::Attached(link)) => {
                // The link may need earlier checks for deletions and acknowledgement timeouts.
                context.new_ack_interval = context.new_ack_interval.min(check_interval(link.ack_timeout()));
                context.watches_queues |= link.watched_queue().is_some();
                out.tick = true;
                self.links.insert(handle, link);
            }
            Err(error) => {
                attaching.refuse(context, out);
                self.links.insert(handle, Box::new(Link::refused(context)));
                self.put_detach(handle, &error, out);
            }
        }
    }

    fn on_flow(&mut self, flow: &Flow, context: &mut Context, out: &mut Outbound) -> Result<(), Error> {
        if self.transfers.update_window(flow, out) {
            self.wake_consumers(context);
        }
        let Some(handle) = flow.handle else {
            if flow.echo {
                self.transfers.put_flow(None, out);
            }
            return Ok(());
        };
        let handle = self.attached(handle)?;
        match self.links.get_mut(&handle).map(|link| &mut link.role) {
            Some(Role::Consumer(consumer)) => {
                consumer.on_flow(flow);
                context.mark_changed(self.id(handle));
            }
            Some(Role::Publisher(publisher)) if flow.echo => publisher.renew_credit(&mut self.transfers, out),
            _ => {}
        }
        Ok(())
    }

    fn wake_consumers(&self, context: &mut Context) {
        let consumers = self.links.iter().filter(|(_, link)| matches!(link.role, Role::Consumer(_)));
        context.changed.extend(consumers.map(|(handle, _)| self.id(*handle)));
    }

    fn on_transfer(
        &mut self,
        transfer: &Transfer<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        self.transfers.count_incoming(out);
        let handle = self.attached(transfer.handle)?;
        let publisher = match self.links.get_mut(&handle).map(|link| &mut link.role) {
            Some(Role::Publisher(publisher)) => publisher,
            Some(Role::Consumer(_)) => {
                return Err(Error::new(error::ILLEGAL_STATE, format!("link {handle} is not a sender")));
            }
            _ => return Ok(()),
        };
        let Some(message) = publisher.on_transfer(transfer, &mut self.transfers, context, out)? else {
            return Ok(());
        };
        if publisher.is_management() {
            if let Some(id) = message.delivery_id {
                self.put_outcome((id, id), descriptor::ACCEPTED, out);
            }
            let (call, progress) = Call::start(&message.payload, context, out)?;
            return self.continue_call(handle, call, progress, context, out);
        }
        if let Err(error) = publisher.publish(&message, context, out) {
            // A client that expects no outcome can learn of the error only from its link.
            let ends_link = message.delivery_id.is_none() || error.condition == error::UNAUTHORIZED_ACCESS;
            self.reject(message.delivery_id, &error, out);
            if ends_link {
                self.detach(handle, &error, context, out);
            }
        }
        Ok(())
    }

    /// Waits for what a management request needs, or sends its response on the receiver of the same name.
    pub(super) fn continue_call(
        &mut self,
        handle: u8,
        call: Call,
        progress: Progress,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let response = match progress {
            Progress::Await(awaited) => {
                context.pause_for(self.id(handle), Task::Manage(call), awaited);
                return Ok(());
            }
            Progress::Done(response) => Outgoing::new(call.encode(&response), Default::default(), None),
        };
        let name = self.links.get(&handle).map(|link| link.name.clone()).unwrap_or_default();
        let receiver =
            self.links.values_mut().filter(|link| link.name == name).find_map(|link| match &mut link.role {
                Role::Consumer(consumer) if consumer.is_management() => Some(consumer),
                _ => None,
            });
        match receiver {
            Some(receiver) => receiver.push(response, &mut self.transfers, context, out)?,
            None => {
                let text = "a sender to /management needs a receiver of the same name";
                self.detach(handle, &Error::new(error::PRECONDITION_FAILED, text), context, out);
            }
        }
        Ok(())
    }

    fn on_disposition(
        &mut self,
        disposition: &Disposition<'_>,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        let &Disposition { is_receiver, first, last, is_settled, state } = disposition;
        // The server settles the client's messages with their outcome, so a sender has nothing to add.
        if !is_receiver {
            return Ok(());
        }
        let Some(settlement) = Settlement::read(state.value, is_settled, out)? else { return Ok(()) };
        while let Some(delivery) = self.transfers.take_unsettled(first, last) {
            if let Some((consumer, _)) = self.consumer(delivery.handle) {
                consumer.on_outcome(delivery.seq, &settlement);
                context.mark_changed(self.id(delivery.handle));
            }
        }
        if !is_settled {
            put_frame(out.buffer(), self.transfers.channel.into(), descriptor::DISPOSITION, |fields| {
                fields.bool(false).uint(first).uint(last).bool(true).copy(state);
            });
        }
        Ok(())
    }

    pub(super) fn consumer(&mut self, handle: u8) -> Option<(&mut Consumer, &mut Transfers)> {
        match &mut self.links.get_mut(&handle)?.role {
            Role::Consumer(consumer) => Some((consumer, &mut self.transfers)),
            _ => None,
        }
    }

    /// Returns the role of the link that made a request, unless another link has its handle now.
    pub(super) fn requester(&self, request: RequestId) -> Option<&Role> {
        let link = self.links.get(&LinkId::of(request).handle)?;
        (request > link.attached_after).then_some(&link.role)
    }

    pub(super) fn link_name(&self, handle: u8) -> Option<&str> {
        Some(&self.links.get(&handle)?.name)
    }

    /// Reports a publish that the broker has refused. `delivery_id` is `None` if the client expects no outcome.
    pub(super) fn on_refused(
        &mut self,
        request: RequestId,
        delivery_id: Option<u32>,
        cause: BrokerError,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        let publisher = match self.requester(request) {
            Some(Role::Publisher(publisher)) => Some(publisher),
            _ => None,
        };
        // Other errors concern only this message, or pass.
        let ends_link = match cause {
            BrokerError::Forbidden { .. } | BrokerError::Reserved { .. } => publisher.is_some(),
            BrokerError::NotFound { .. } => publisher.is_some_and(|publisher| !publisher.is_anonymous()),
            _ => false,
        };
        let error = context.error(cause);
        self.reject(delivery_id, &error, out);
        if ends_link {
            self.detach(LinkId::of(request).handle, &error, context, out);
        }
    }

    /// Reports a publish that has reached no queue.
    pub(super) fn on_returned(
        &mut self,
        request: RequestId,
        delivery_id: Option<u32>,
        context: &mut Context,
        out: &mut Outbound,
    ) {
        if let Some(id) = delivery_id {
            self.put_outcome((id, id), descriptor::RELEASED, out);
        }
        if let Some(Role::Publisher(publisher)) = self.requester(request)
            && let Some(queue) = publisher.queue()
        {
            let error = Error::queue_deleted(queue, &context.vhost);
            self.detach(LinkId::of(request).handle, &error, context, out);
        }
    }

    /// Detaches the links whose queue was deleted, where the broker does not report that. Returns whether any link
    /// remains to be checked.
    pub(super) fn check_deletions(&mut self, context: &mut Context, out: &mut Outbound) -> bool {
        let watched = self.links.iter().filter_map(|(handle, link)| Some((*handle, link.watched_queue()?)));
        let deleted = watched.filter(|(_, queue)| out.is_deleted(queue));
        let errors = Vec::from_iter(
            deleted.map(|(handle, queue)| (handle, Error::queue_deleted(queue, &context.vhost))),
        );
        for (handle, error) in errors {
            self.detach(handle, &error, context, out);
        }
        self.links.values().any(|link| link.watched_queue().is_some())
    }

    /// Settles the client's deliveries with an outcome that has no fields.
    pub(super) fn put_outcome(&self, deliveries: (u32, u32), outcome: u8, out: &mut Outbound) {
        self.transfers.put_disposition(deliveries, out, |state| _ = state.described(outcome).list(|_| {}));
    }

    fn reject(&self, delivery_id: Option<u32>, error: &Error, out: &mut Outbound) {
        let Some(id) = delivery_id else { return };
        self.transfers.put_disposition((id, id), out, |state| {
            state.described(descriptor::REJECTED).list(|fields| error.put(fields));
        });
    }

    /// Detaches the consumers whose deliveries have timed out. Returns the time until the next check.
    pub(super) fn check_acks(
        &mut self,
        now: Duration,
        context: &mut Context,
        out: &mut Outbound,
    ) -> Duration {
        let mut late = BTreeMap::new();
        for delivery in self.transfers.unsettled.values_mut() {
            let age = now.saturating_sub(*delivery.since.get_or_insert(now));
            let timeout = self.links.get(&delivery.handle).map(|link| link.ack_timeout());
            late.extend(
                timeout
                    .filter(|timeout| !timeout.is_zero() && age >= *timeout)
                    .map(|timeout| (delivery.handle, timeout)),
            );
        }
        for (handle, timeout) in late {
            let text = format!(
                "a delivery was not settled within {} ms; see amqp.ack_timeout_ms",
                timeout.as_millis()
            );
            self.detach(handle, &Error::new(error::PRECONDITION_FAILED, text), context, out);
        }
        self.links.values().map(|link| check_interval(link.ack_timeout())).min().unwrap_or(ACK_CHECK_MAX)
    }

    /// Ends a link with an error, unless the server has already done so.
    pub(super) fn detach(&mut self, handle: u8, error: &Error, context: &mut Context, out: &mut Outbound) {
        if self.release_link(handle, Unsettled::Failed, context, out) {
            self.put_detach(handle, error, out);
        }
    }

    fn put_detach(&self, handle: u8, error: &Error, out: &mut Outbound) {
        out.log_error(format_args!(
            "link {handle} of session {} detached with {error}",
            self.transfers.channel
        ));
        put_frame(out.buffer(), self.transfers.channel.into(), descriptor::DETACH, |fields| {
            error.put(fields.uint(handle.into()).bool(true));
        });
    }

    /// Returns whether the link was attached.
    fn release_link(
        &mut self,
        handle: u8,
        unsettled: Unsettled,
        context: &mut Context,
        out: &mut Outbound,
    ) -> bool {
        let id = self.id(handle);
        let Some(link) = self.links.get_mut(&handle).filter(|link| !matches!(link.role, Role::Detached))
        else {
            return false;
        };
        link.release(id, unsettled, context, out);
        let was_sending = self.transfers.is_sending(handle);
        self.transfers.forget(handle);
        if was_sending {
            self.wake_consumers(context);
        }
        true
    }

    /// Releases all links without telling the client.
    pub(super) fn release(&mut self, context: &mut Context, out: &mut Outbound) {
        for (handle, mut link) in std::mem::take(&mut self.links) {
            link.release(self.id(handle), Unsettled::Failed, context, out);
        }
        self.transfers.unsettled.clear();
    }

    /// Sends `end`, unless the server has already done so.
    pub(super) fn end(&mut self, error: Option<&Error>, context: &mut Context, out: &mut Outbound) {
        if std::mem::replace(&mut self.is_ending, true) {
            return;
        }
        self.release(context, out);
        if let Some(error) = error {
            out.log_error(format_args!("session {} ended with {error}", self.transfers.channel));
        }
        put_frame(out.buffer(), self.transfers.channel.into(), descriptor::END, |fields| {
            error.inspect(|error| error.put(fields));
        });
    }
}
