//! Starts commands in their turn, and answers them in order.
//!
//! A parsed command waits in `actions`, then starts and takes a place in `replies`, and is answered from the
//! front of that queue. Publishes and settlements overlap, and every other action runs alone.

use framegate_broker::internal::Reason;
use framegate_broker::{BrokerError, Reply, Request, RequestId};

use super::{Answer, IDLE_CAPACITY_MAX, SUBSCRIPTIONS_UNCHARGED, SimpleSession, Step, find};
use crate::connections::CloseNotice;
use crate::simple::action::Action;
use crate::simple::event::Failure;
use crate::simple::flush::Flush;
use crate::simple::{Event, Transport};
use crate::{LoginError, Outbound, SessionError, close_code};

impl SimpleSession {
    /// Returns whether every parsed command has started, and none runs alone.
    pub(super) fn is_idle(&self) -> bool {
        self.step.is_none() && self.actions.is_empty()
    }

    /// Answers the commands that have finished, and starts those whose turn has come.
    pub(super) fn advance(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        while !self.codec.is_closed {
            if let Some(Some(answer)) = self.replies.pop_front_if(|answer| answer.is_some()) {
                self.first_id += 1;
                self.answer(answer, out)?;
                continue;
            }
            let Some(next) = self.actions.front().filter(|_| self.step.is_none()) else { break };
            let lacks_address = self.codec.reply_address.is_none() && next.needs_reply_address();
            if (lacks_address || self.runs_alone(next)) && !self.replies.is_empty() {
                break;
            }
            if matches!(next, Action::Flush | Action::Unsubscribe(_))
                && let Some(target) = self.unflushed.take()
            {
                self.step = Some(Step::Flush(Flush::new(target)));
                break;
            }
            if next.needs_login() && self.log_in_implicitly(out) {
                break;
            }
            if lacks_address && self.welcome.is_some() {
                self.open_reply_address(out);
            } else if let Some(action) = self.actions.pop_front() {
                self.start(action, out)?;
            }
        }
        if self.replies.is_empty() && self.actions.is_empty() {
            self.control_bytes = 0;
            self.extra_window = None;
            self.charges.truncate(self.topics.len().saturating_sub(SUBSCRIPTIONS_UNCHARGED));
            self.replies.shrink_to(IDLE_CAPACITY_MAX);
            self.actions.shrink_to(IDLE_CAPACITY_MAX);
        }
        Ok(())
    }

    /// Returns whether the action runs after all earlier replies, and before any later action.
    fn runs_alone(&self, action: &Action) -> bool {
        match action {
            Action::Publish(_) | Action::Atomic(_) | Action::Settle(..) | Action::Answer(_) => false,
            // Many protocols repeat the device's id in every packet.
            Action::Identify(Ok(device)) => self.device.as_ref() != Some(device),
            _ => true,
        }
    }

    fn answer(&mut self, answer: Answer, out: &mut Outbound) -> Result<(), SessionError> {
        match answer {
            Ok(cursor) => _ = self.codec.write(Event::Done { context: (), cursor }, out),
            // A close would tell a UDP peer nothing.
            Err(failure) if !self.write_failed(&failure, out) && self.transport != Transport::Udp => {
                return Err(self.abort(failure, out));
            }
            Err(_) => {}
        }
        Ok(())
    }

    pub(super) fn write_failed(&mut self, failure: &Failure, out: &mut Outbound) -> bool {
        self.codec.write(Event::Failed { context: (), code: failure.code, reason: &failure.reason }, out)
    }

    fn start(&mut self, action: Action, out: &mut Outbound) -> Result<(), SessionError> {
        let id = RequestId(self.first_id + self.replies.len() as u64);
        let answer = match action {
            Action::Identify(device) => self.identify(id, device, out),
            _ if action.needs_login() && self.welcome.is_none() => Some(Err(LoginError::Required.into())),
            Action::Publish(message) => self.publish(id, message, out).err().map(Err),
            Action::Atomic(messages) => self.publish_batch(id, messages, out).err().map(Err),
            Action::Request(message, timeout) => self.send_request(id, *message, timeout, out).err().map(Err),
            Action::Settle(tag, outcome) => match self.take_lease(tag, outcome) {
                Ok(settle) => {
                    out.request(id, Request::Settle(settle.with_reply()));
                    None
                }
                Err(failure) => Some(Err(failure)),
            },
            Action::Answer(result) => {
                Some(result.map(|()| None).inspect_err(|failure| self.report(failure, out)))
            }
            Action::Flush => Some(Ok(None)),
            Action::Login(login) => self.log_in(login, out).err().map(Err),
            Action::Subscribe(pattern, start) => self.subscribe(pattern, start, out),
            Action::Unsubscribe(pattern) => {
                if let Some(consumer) = find(&self.topics, &pattern) {
                    self.topics.remove(&consumer);
                    out.unsubscribe.push(consumer);
                }
                Some(Ok(None))
            }
            Action::Consume(queue, prefetch) => self.consume(id, queue, prefetch, out).err().map(Err),
            Action::Cancel(queue) => match find(&self.queues, &queue) {
                Some(consumer) => {
                    out.request(id, Request::Cancel(consumer));
                    self.step = Some(Step::Cancel(consumer));
                    None
                }
                None => Some(Ok(None)),
            },
            Action::Close => {
                self.codec.is_closed = true;
                out.close(close_code::NORMAL, "");
                return self.answer(Ok(None), out);
            }
            Action::Abort(failure) if failure.code == CloseNotice::draining().code => {
                let error = self.abort(failure, out);
                out.close(close_code::AWAY, error.reason);
                return Ok(());
            }
            Action::Abort(failure) => return Err(self.abort(failure, out)),
        };
        self.replies.push_back(answer);
        Ok(())
    }

    pub(super) fn on_reply(
        &mut self,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if let Some(Step::Join(join)) = &mut self.step
            && id.0 == self.first_id
            && let Some(request) = join.on_reply(&result)
        {
            out.request(id, request);
            return Ok(());
        }
        let (cursor, last_cursor) = match &result {
            Ok(Reply::Published(published)) => (published.cursor, published.cursor),
            Ok(Reply::Atomic(parts)) => (None, parts.iter().rev().find_map(|published| published.cursor)),
            _ => (None, None),
        };
        if last_cursor.is_some() && !self.topics.is_empty() {
            self.unflushed = last_cursor;
        }
        // A request that has been stored still waits for its reply.
        if result.is_err() || !matches!(self.step, Some(Step::Request(_))) {
            self.complete(id, result.map(|_| cursor).map_err(Failure::from));
        }
        self.advance(out)
    }

    /// Records the result of the command `id`, which ends the exclusive action if there is one.
    pub(super) fn complete(&mut self, id: RequestId, mut answer: Answer) {
        let index = id.0.checked_sub(self.first_id).and_then(|index| usize::try_from(index).ok());
        let Some(index) = index.filter(|index| *index < self.replies.len()) else { return };
        match self.step.take() {
            Some(Step::Subscribe(consumer)) if answer.is_err() => drop(self.topics.remove(&consumer)),
            Some(Step::Consume(consumer)) if answer.is_err() => drop(self.queues.remove(&consumer)),
            Some(Step::Join(join)) if answer.is_err() => drop(self.queues.remove(&join.consumer)),
            Some(Step::Cancel(consumer)) => {
                // It fails only if the broker has just ended the consumer itself.
                answer = Ok(None);
                self.queues.remove(&consumer);
            }
            Some(Step::Identify(device)) => match &answer {
                Ok(_) => self.device = Some(device),
                Err(failure) => self.close_unidentified(failure),
            },
            _ => {}
        }
        self.replies[index] = Some(answer);
    }

    /// Lists input that the broker never sees among the problems. Strangers must not be able to fill that list.
    pub(super) fn report(&self, failure: &Failure, out: &mut Outbound) {
        let reason = match failure.code {
            "too_large" => Reason::TooLarge,
            "invalid" | "protocol_error" => Reason::Invalid,
            _ => return,
        };
        if self.is_admitted() {
            out.report_bad_input(reason, &failure.reason);
        }
    }

    /// Writes the last event, unless that has been done.
    pub(super) fn abort(&mut self, failure: Failure, out: &mut Outbound) -> SessionError {
        if !std::mem::replace(&mut self.codec.is_closed, true) {
            self.codec.write(Event::Closing { code: failure.code, reason: &failure.reason }, out);
        }
        SessionError::new(failure.reason)
    }
}
