//! The connection's reply address, and the request that waits for a reply there.

use std::time::Duration;

use framegate_broker::internal::CONNECTION_REPLY_PREFIX;
use framegate_broker::{BrokerError, Delivery, Lease, Outcome, Reply, Request, RequestId, Settle};
use framegate_frame::names::{EMCORRELATIONID, REPLYTO};

use super::publishing::set_attributes;
use super::{NO_COMMAND, SimpleSession, Step};
use crate::metadata::job_failure;
use crate::simple::action::{Action, Outgoing};
use crate::simple::codec::Written;
use crate::simple::event::{Event, Failure};
use crate::{Egress, Outbound, SessionError};

/// The id of the request that opens the reply address.
pub(super) const OPEN_ADDRESS: RequestId = RequestId(u64::MAX);
/// Starts the correlation id of a request, so that a late reply is not mistaken for a direct message.
const CORRELATION_PREFIX: &str = "framegate.request.";

/// A request that awaits its reply. It is the oldest started command.
pub(super) struct Call {
    correlation_id: String,
    timeout: Duration,
    /// Set by the next tick, because a session has no clock.
    deadline: Option<Duration>,
}

impl SimpleSession {
    /// Opens the reply address for the first action.
    pub(super) fn open_reply_address(&mut self, out: &mut Outbound) {
        match self.next_consumer() {
            Ok(consumer) => {
                out.request(OPEN_ADDRESS, Request::Mailbox { consumer, prefix: CONNECTION_REPLY_PREFIX });
                self.step = Some(Step::OpenAddress(consumer));
            }
            Err(failure) => self.fail_first_action(failure),
        }
    }

    pub(super) fn on_reply_address(
        &mut self,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match (self.step.take(), result) {
            (Some(Step::OpenAddress(consumer)), Ok(Reply::Queue(queue))) => {
                self.reply_consumer = Some(consumer);
                self.codec.reply_address = Some(queue.name);
            }
            (_, result) => self.fail_first_action(result.err().unwrap_or(BrokerError::Stopping).into()),
        }
        self.advance(out)
    }

    fn fail_first_action(&mut self, failure: Failure) {
        if let Some(action) = self.actions.front_mut() {
            *action = Action::Answer(Err(failure));
        }
    }

    pub(super) fn send_request(
        &mut self,
        id: RequestId,
        mut message: Outgoing,
        timeout: Duration,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        let correlation_id = format!("{CORRELATION_PREFIX}{}", id.0);
        let address = self.codec.reply_address.as_deref();
        set_attributes(
            &mut message,
            &[(EMCORRELATIONID, Some(correlation_id.as_str())), (REPLYTO, address)],
        )?;
        message.lacks_reply_address = false;
        self.publish(id, message, out)?;
        self.step = Some(Step::Request(Box::new(Call { correlation_id, timeout, deadline: None })));
        out.tick = true;
        Ok(())
    }

    /// Returns the time that remains for the request, and fails it when that is up.
    pub(super) fn await_reply(
        &mut self,
        now: Duration,
        out: &mut Outbound,
    ) -> Result<Duration, SessionError> {
        let Some(Step::Request(call)) = &mut self.step else { return Ok(Duration::MAX) };
        let remaining = call.deadline.get_or_insert(now + call.timeout).saturating_sub(now);
        if !remaining.is_zero() {
            return Ok(remaining);
        }
        let failure =
            Failure::new("timeout", format_args!("no reply within {} ms", call.timeout.as_millis()));
        self.fail_request(failure);
        self.advance(out).map(|()| Duration::MAX)
    }

    /// Fails the request, if there is one.
    pub(super) fn fail_request(&mut self, failure: Failure) {
        if matches!(self.step, Some(Step::Request(_))) {
            self.complete(RequestId(self.first_id), Err(failure));
        }
    }

    /// Handles a message to the reply address.
    pub(super) fn receive(&mut self, delivery: &Delivery, out: &mut Outbound) -> Result<(), SessionError> {
        let before = out.len();
        let correlation_id = delivery.frame.attr(EMCORRELATIONID).unwrap_or_default();
        if matches!(&self.step, Some(Step::Request(call)) if call.correlation_id == correlation_id) {
            self.finish_request(delivery, out)?;
        } else if !correlation_id.starts_with(CORRELATION_PREFIX) {
            let stored = Egress::from_delivery(delivery, &self.headers);
            let address = &delivery.origin.name;
            if !self
                .codec
                .write_message(stored, address, None, &|message| Event::Direct { message }, out)
                .is_handled()
            {
                return Ok(());
            }
        }
        // The driver takes a message without output for undeliverable, and a close would overtake its acknowledgement.
        if let Some(token) = delivery.token.filter(|_| out.len() == before || self.codec.is_closed) {
            out.request(NO_COMMAND, Request::Settle(Settle::new(Lease::Token(token), Outcome::Ack)));
        }
        Ok(())
    }

    fn finish_request(&mut self, reply: &Delivery, out: &mut Outbound) -> Result<(), SessionError> {
        if let Some(reason) = job_failure(&reply.frame) {
            self.fail_request(Failure::new("failed", reason));
            return self.advance(out);
        }
        let stored = Egress::from_delivery(reply, &self.headers);
        let address = &reply.origin.name;
        let cannot_carry = || Failure::new("failed", "the protocol cannot carry the reply");
        match self.codec.write_message(
            stored,
            address,
            None,
            &|message| Event::Reply { context: (), message },
            out,
        ) {
            Written::Unconverted => self.fail_request(cannot_carry()),
            Written::Nothing => return Err(self.abort(cannot_carry(), out)),
            _ => {
                self.step = None;
                self.replies.pop_front();
                self.first_id += 1;
            }
        }
        self.advance(out)
    }
}
