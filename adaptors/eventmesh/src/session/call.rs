//! Request-reply over TCP.
//!
//! `REQUEST_TO_SERVER` publishes an event with `emcorrelationid` and with a `replyto` queue of this
//! connection, so a consumer on any protocol can reply. `RESPONSE_TO_SERVER` replies only to a request that
//! was pushed to the same connection.
//!
//! A reply names its caller with `replyto`, or with a correlation id that the server has generated. For a responder
//! without a login, it is enough that the requests with its id or, without an id, its topic have only one caller.
//! Other replies are dropped with a warning.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use framegate_adaptor_api::internal::{correlation_id, reply_address};
use framegate_adaptor_api::metadata::job_failure;
use framegate_adaptor_api::{Inbound, Outbound};
use framegate_broker::{ConsumerId, Delivery, Name, Publish, Request};
use framegate_frame::{Frame, FrameError, Limits, names};

use super::link::{Link, Message, Pending};
use crate::codec::command::Command;
use crate::convert::Converter;
use crate::format::Format;
use crate::limits::{CALL_TIMEOUT, CALL_TIMEOUT_MAX, CALLS_MAX, CALLS_PUSHED_MAX};

const REPLY_PREFIX: &str = "eventmesh.reply.";
const NO_CALLER: &str = "it does not name its caller: copy the request's replyto";
pub(super) const REPLY_CONSUMER: ConsumerId = ConsumerId(0);

struct OutgoingCall {
    seq: String,
    format: Format,
    timeout: Duration,
    /// Set by the next tick, because a session has no clock of its own.
    deadline: Option<Duration>,
}

impl OutgoingCall {
    fn fail(self, reason: &str, link: &Link, out: &mut Outbound) {
        link.respond(Command::ResponseToClient, &self.seq, Some(reason), out);
    }
}

/// The client's requests that wait for a reply.
#[derive(Default)]
pub(super) struct OutgoingCalls {
    /// Created on first use.
    reply_queue: Option<Name>,
    /// The first request and its `seq`, until the broker has named the reply queue.
    first: Option<Box<(String, Message)>>,
    by_correlation: HashMap<String, OutgoingCall>,
}

impl OutgoingCalls {
    pub(super) fn start(
        &mut self,
        seq: &str,
        mut message: Message,
        link: &mut Link,
        out: &mut Outbound,
    ) -> Result<(), String> {
        if self.by_correlation.len() >= CALLS_MAX {
            return Err(format!("too many requests in flight: the limit is {CALLS_MAX}"));
        }
        let Some(reply_to) = &self.reply_queue else {
            // Unlike a declared queue, this needs no permission beyond the one to publish the request.
            let request = Request::Mailbox { consumer: REPLY_CONSUMER, prefix: REPLY_PREFIX };
            link.submit_tracked(Pending::ReplyQueue, request, out);
            self.first = Some(Box::new((seq.to_owned(), message)));
            return Ok(());
        };
        let inbound = &mut message.inbound;
        let correlation = correlation_id(&inbound.frame, reply_to);
        if self.by_correlation.contains_key(&correlation) {
            return Err(format!("emcorrelationid '{correlation}' is in use by another call"));
        }
        let timeout = inbound.ttl_ms.map_or(CALL_TIMEOUT, Duration::from_millis).min(CALL_TIMEOUT_MAX);
        // The request expires with the call, so that no consumer works on it in vain.
        inbound.ttl_ms = u64::try_from(timeout.as_millis()).ok();
        inbound.frame = with_reply_route(&inbound.frame, Some(&correlation), Some(reply_to))
            .map_err(|error| error.to_string())?;
        let call = OutgoingCall { seq: seq.to_owned(), format: message.format, timeout, deadline: None };
        self.by_correlation.insert(correlation.clone(), call);
        link.submit_tracked(Pending::Call { correlation }, message.into_publish(), out);
        Ok(())
    }

    /// Sends a reply to the client. Late and unknown replies are dropped.
    pub(super) fn complete(
        &mut self,
        reply: &Delivery,
        converter: &Converter,
        link: &Link,
        out: &mut Outbound,
    ) {
        let correlation = reply.frame.attr(names::EMCORRELATIONID).unwrap_or_default();
        let Some(call) = self.by_correlation.remove(correlation) else { return };
        if let Some(reason) = job_failure(&reply.frame) {
            return call.fail(&reason, link, out);
        }
        let body = match converter.encode_delivery(call.format, reply) {
            Ok(body) => body,
            Err(error) => return call.fail(&error.to_string(), link, out),
        };
        if link.send_message(Command::ResponseToClient, &call.seq, call.format, &body, out).is_err() {
            call.fail("the reply exceeds the maximum package size", link, out);
        }
    }

    pub(super) fn fail(&mut self, correlation: &str, reason: &str, link: &Link, out: &mut Outbound) {
        if let Some(call) = self.by_correlation.remove(correlation) {
            call.fail(reason, link, out);
        }
    }

    /// Fails every call, including one that waits for the reply queue.
    pub(super) fn fail_all(&mut self, reason: &str, link: &Link, out: &mut Outbound) {
        if let Some(first) = self.first.take() {
            link.respond(Command::ResponseToClient, &first.0, Some(reason), out);
        }
        for call in std::mem::take(&mut self.by_correlation).into_values() {
            call.fail(reason, link, out);
        }
    }

    /// Returns whether a request waits for the reply queue. Later packages must wait too.
    pub(super) fn is_opening(&self) -> bool {
        self.first.is_some()
    }

    /// Sends the first request, or fails it if the reply queue could not be created.
    pub(super) fn on_reply_queue(
        &mut self,
        result: Result<Name, String>,
        link: &mut Link,
        out: &mut Outbound,
    ) {
        let Some((seq, message)) = self.first.take().map(|first| *first) else { return };
        let started = result.and_then(|name| {
            self.reply_queue = Some(name);
            self.start(&seq, message, link, out)
        });
        if let Err(reason) = started {
            link.respond(Command::ResponseToClient, &seq, Some(&reason), out);
        }
    }

    pub(super) fn expire(&mut self, now: Duration, link: &Link, out: &mut Outbound) {
        let expired =
            self.by_correlation.extract_if(|_, call| now >= *call.deadline.get_or_insert(now + call.timeout));
        for (_, call) in expired {
            call.fail("timed out waiting for a reply", link, out);
        }
    }
}

fn with_reply_route(
    frame: &Frame,
    correlation: Option<&str>,
    reply_to: Option<&Name>,
) -> Result<Frame, FrameError> {
    let route = [(names::EMCORRELATIONID, correlation), (names::REPLYTO, reply_to.map(Name::as_str))];
    frame.with_attributes(&route, &Limits::GATEWAY)
}

#[derive(PartialEq, Eq)]
struct IncomingCall {
    /// The correlation ID, which AMQP and MessageX callers may omit.
    correlation: Option<String>,
    reply_to: Name,
    topic: Name,
    subject: Option<String>,
}

/// The pushed requests that the client has not replied to, oldest first.
pub(super) struct IncomingCalls {
    pending: VecDeque<IncomingCall>,
    has_login: bool,
}

impl IncomingCalls {
    pub(super) fn new(has_login: bool) -> Self {
        Self { pending: VecDeque::new(), has_login }
    }

    /// Records a pushed message, if it expects a reply.
    pub(super) fn track(&mut self, frame: &Frame, topic: &Name, is_redelivery: bool) {
        let Some(Ok(reply_to)) = frame.attr(names::REPLYTO).map(Name::declared) else { return };
        let text = |name| frame.attr(name).map(str::to_owned);
        let call = IncomingCall {
            correlation: text(names::EMCORRELATIONID),
            reply_to,
            topic: topic.clone(),
            subject: text(names::SUBJECT),
        };
        if is_redelivery && self.pending.contains(&call) {
            return;
        }
        if self.pending.len() >= CALLS_PUSHED_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(call);
    }

    /// Addresses a reply to the oldest call that has its `replyto` and its correlation ID or, without an ID, its
    /// topic. Callers may use the same ID, so a call in the reply's topic is preferred.
    pub(super) fn route_reply(&mut self, reply: &Inbound) -> Result<Publish, String> {
        let [correlation, reply_to, subject] =
            [names::EMCORRELATIONID, names::REPLYTO, names::SUBJECT].map(|name| reply.frame.attr(name));
        let reply_to =
            reply_to.filter(|name| !name.is_empty()).or_else(|| correlation.and_then(reply_address));
        if self.has_login && reply_to.is_none() {
            return Err(NO_CALLER.to_owned());
        }
        let is_in_topic = |call: &IncomingCall| {
            subject.is_none_or(|topic| call.topic.as_str() == topic || call.subject.as_deref() == subject)
        };
        let matches = |call: &IncomingCall| {
            reply_to.is_none_or(|name| call.reply_to.as_str() == name)
                && correlation.map_or_else(|| is_in_topic(call), |id| call.correlation.as_deref() == Some(id))
        };
        let has_match_in_topic = self.pending.iter().any(|call| matches(call) && is_in_topic(call));
        let mut candidates = (self.pending.iter().enumerate())
            .filter(|(_, call)| matches(call) && (is_in_topic(call) || !has_match_in_topic));
        let (index, oldest) = candidates.next().ok_or("it matches no pending request")?;
        if candidates.any(|(_, call)| call.reply_to != oldest.reply_to) {
            return Err(NO_CALLER.to_owned());
        }
        let call = self.pending.remove(index).expect("the index of a pending call");
        let frame = with_reply_route(&reply.frame, call.correlation.as_deref(), None)
            .map_err(|error| error.to_string())?;
        Ok(Publish { ttl_ms: reply.ttl_ms, ..Publish::new(Name::default(), call.reply_to, frame) })
    }
}
