//! The session that all simple protocols share.
//!
//! A parsed command waits in `actions`, then starts and takes a place in `replies`, and is answered from the
//! front of that queue. Publishes and settlements overlap, and every other action runs alone.

mod consumers;
mod login;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::{
    BrokerError, ConsumerId, Cursor, Effect, FeedItem, HeaderTable, Name, Principal, Reply, Request,
    RequestId,
};
use framegate_frame::Limits;

use super::codec::{Codec, Parsed, Protocol};
use super::command::{Action, COMMANDS_MAX, Source};
use super::event::Failure;
use super::flush::Flush;
use super::group::Join;
use super::input::FIELD_BYTES_MAX;
use super::{Event, Input, Opening};
use crate::connections::{CloseNotice, ConnectionDetails};
use crate::session::{CREDENTIAL_BYTES_MAX, Held, MessageFormat, SessionContext, Subscribed, Unacked};
use crate::{
    ConsumeOrDeclare, Credentials, Egress, LoginError, Outbound, Progress, Session, SessionError, Welcome,
    close_code,
};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_BEFORE_LOGIN_MAX: usize = 2 * CREDENTIAL_BYTES_MAX;
/// The part of a message's size that is neither its body nor an attribute.
const FRAME_HEADER_BYTES: usize = 14;
/// An idle connection keeps room for at most this many commands.
const IDLE_CAPACITY_MAX: usize = 16;
const SUBSCRIPTIONS_MAX: usize = 1000;
/// The subscriptions of a connection that are not charged to the server's memory budget.
const SUBSCRIPTIONS_UNCHARGED: usize = crate::session::SUBSCRIPTIONS_MAX;
/// The id of requests that belong to no command.
const NO_COMMAND: RequestId = RequestId(0);

/// The result of a command.
type Answer = Result<Option<Cursor>, Failure>;

/// The exclusive action in progress.
enum Step {
    /// `is_command` is false if the client did not ask for the login.
    Login {
        is_command: bool,
    },
    Subscribe(ConsumerId),
    Consume(ConsumerId),
    Join(Box<Join>),
    Cancel(ConsumerId),
    /// Precedes the first action.
    Flush(Flush),
}

pub(super) struct SimpleSession {
    codec: Codec,
    /// Kept until the connection opens.
    opening: Option<Box<Opening>>,
    /// The unread length of each buffered WebSocket message, if the protocol reads whole messages.
    message_lengths: VecDeque<usize>,
    has_input_ended: bool,
    headers: HeaderTable,
    message_bytes_max: usize,
    /// The credentials for a client that sends none.
    implicit: Option<Credentials>,
    /// The vhost of the login, once there is one.
    vhost: Option<Name>,
    principal: Option<Principal>,
    actions: VecDeque<Action>,
    step: Option<Step>,
    /// The results of the started commands, oldest first.
    replies: VecDeque<Option<Answer>>,
    /// The request id of the oldest started command.
    first_id: u64,
    /// The size of the packets without a message since all commands were last answered. Their contexts may
    /// hold copies of them.
    control_bytes: usize,
    topics: BTreeMap<ConsumerId, Name>,
    /// One for each subscription beyond the uncharged ones.
    charges: Vec<Held>,
    /// The cursor of the last publish since the last flush, while there were subscriptions.
    unflushed: Option<Cursor>,
    queues: BTreeMap<ConsumerId, Source>,
    last_consumer: u32,
    declarations: ConsumeOrDeclare,
    unacked: Unacked,
    is_closed: bool,
}

impl SimpleSession {
    pub(super) fn boxed(
        name: &'static str,
        protocol: Box<dyn Protocol>,
        context: &SessionContext,
        credentials: Option<Credentials>,
        query: Vec<(String, String)>,
    ) -> Box<dyn Session> {
        Box::new(Self {
            codec: Codec::new(name, protocol, &context.adaptors),
            opening: Some(Box::new(Opening::new(context, query))),
            message_lengths: VecDeque::new(),
            has_input_ended: false,
            headers: context.headers.clone(),
            message_bytes_max: context.message_bytes_max,
            implicit: credentials.or(context.anonymous.then_some(Credentials::Anonymous)),
            vhost: None,
            principal: None,
            actions: VecDeque::new(),
            step: None,
            replies: VecDeque::new(),
            first_id: NO_COMMAND.0 + 1,
            control_bytes: 0,
            topics: BTreeMap::new(),
            charges: Vec::new(),
            unflushed: None,
            queues: BTreeMap::new(),
            last_consumer: 0,
            declarations: ConsumeOrDeclare::default(),
            unacked: Unacked::new(),
            is_closed: false,
        })
    }

    fn packet_bytes_max(&self) -> usize {
        self.message_bytes_max.saturating_add(FIELD_BYTES_MAX)
    }

    fn accepts_input(&self) -> bool {
        !self.is_closed
            && !self.has_pending_work()
            && self.replies.len() < COMMANDS_MAX
            && self.control_bytes < FIELD_BYTES_MAX
    }

    /// Parses the packet at the start of `bytes`.
    fn parse(&mut self, bytes: &[u8]) -> Parsed {
        let is_admitted = self.vhost.is_some() || self.implicit.is_some();
        let bytes_max = if is_admitted { self.packet_bytes_max() } else { BYTES_BEFORE_LOGIN_MAX };
        let Some(message) = self.message_lengths.pop_front().and_then(|len| bytes.get(..len)) else {
            return self.codec.parse(Input::new(bytes, self.has_input_ended, bytes_max), &mut self.actions);
        };
        let parsed = self.codec.parse(Input::new(message, true, bytes_max), &mut self.actions);
        match parsed {
            Parsed::Packet { len, .. } if len < message.len() => {
                self.message_lengths.push_front(message.len() - len);
            }
            Parsed::Incomplete { .. } => {
                return Parsed::Invalid(Failure::new("protocol_error", "a message ends within a packet"));
            }
            _ => {}
        }
        if self.message_lengths.is_empty() {
            self.message_lengths.shrink_to(IDLE_CAPACITY_MAX);
        }
        parsed
    }

    /// Answers the commands that have finished, and starts those whose turn has come.
    fn advance(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        while !self.is_closed {
            if let Some(Some(answer)) = self.replies.pop_front_if(|answer| answer.is_some()) {
                self.first_id += 1;
                self.answer(answer, out)?;
                continue;
            }
            let Some(next) = self.actions.front().filter(|_| self.step.is_none()) else { break };
            if next.is_exclusive() && !self.replies.is_empty() {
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
            if let Some(action) = self.actions.pop_front() {
                self.start(action, out)?;
            }
        }
        if self.replies.is_empty() && self.actions.is_empty() {
            self.control_bytes = 0;
            self.charges.truncate(self.topics.len().saturating_sub(SUBSCRIPTIONS_UNCHARGED));
            self.replies.shrink_to(IDLE_CAPACITY_MAX);
            self.actions.shrink_to(IDLE_CAPACITY_MAX);
        }
        Ok(())
    }

    fn answer(&mut self, answer: Answer, out: &mut Outbound) -> Result<(), SessionError> {
        match answer {
            Ok(cursor) => _ = self.codec.write(Event::Done { context: (), cursor }, out),
            Err(failure) if !self.write_failed(&failure, out) => return Err(self.abort(failure, out)),
            Err(_) => {}
        }
        Ok(())
    }

    fn write_failed(&mut self, failure: &Failure, out: &mut Outbound) -> bool {
        self.codec.write(Event::Failed { context: (), code: failure.code, reason: &failure.reason }, out)
    }

    fn start(&mut self, action: Action, out: &mut Outbound) -> Result<(), SessionError> {
        let id = RequestId(self.first_id + self.replies.len() as u64);
        let answer = match action {
            _ if action.needs_login() && self.vhost.is_none() => Some(Err(LoginError::Required.into())),
            Action::Publish(mut publish) => {
                // A publish that waits would hold up the acknowledgements that could unblock it.
                publish.refuse_held = !self.queues.is_empty() || !self.unacked.is_empty();
                out.request(id, Request::Publish(publish));
                None
            }
            Action::Settle(tag, outcome) => match self.take_lease(tag, outcome) {
                Ok(settle) => {
                    out.request(id, Request::Settle(settle.with_reply()));
                    None
                }
                Err(failure) => Some(Err(failure)),
            },
            Action::Answer(result) => Some(result.map(|()| None)),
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
                self.is_closed = true;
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

    /// Records the result of the command `id`, which ends the exclusive action if there is one.
    fn complete(&mut self, id: RequestId, mut answer: Answer) {
        let index = id.0.checked_sub(self.first_id).and_then(|index| usize::try_from(index).ok());
        let Some(slot) = index.and_then(|index| self.replies.get_mut(index)) else { return };
        match self.step.take() {
            Some(Step::Subscribe(consumer)) if answer.is_err() => drop(self.topics.remove(&consumer)),
            Some(Step::Consume(consumer)) if answer.is_err() => drop(self.queues.remove(&consumer)),
            Some(Step::Join(join)) if answer.is_err() => drop(self.queues.remove(&join.consumer)),
            Some(Step::Cancel(consumer)) => {
                // It fails only if the broker has just ended the consumer itself.
                answer = Ok(None);
                self.queues.remove(&consumer);
            }
            _ => {}
        }
        *slot = Some(answer);
    }

    /// Writes the last event, unless that has been done.
    fn abort(&mut self, failure: Failure, out: &mut Outbound) -> SessionError {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.codec.write(Event::Closing { code: failure.code, reason: &failure.reason }, out);
        }
        SessionError::new(failure.reason)
    }
}

fn find<T: PartialEq>(consumers: &BTreeMap<ConsumerId, T>, name: &T) -> Option<ConsumerId> {
    consumers.iter().find(|(_, other)| *other == name).map(|(consumer, _)| *consumer)
}

impl Session for SimpleSession {
    fn certified(&mut self, name: &str) {
        if matches!(self.implicit, None | Some(Credentials::Anonymous)) {
            self.implicit = Some(Credentials::Certificate(name.to_owned()));
        }
    }

    fn open(&mut self, out: &mut Outbound) {
        if let Some(opening) = self.opening.take() {
            self.actions = self.codec.open(&opening);
        }
        let body_bytes_max =
            self.message_bytes_max.saturating_sub(FRAME_HEADER_BYTES).min(Limits::GATEWAY.data_bytes_max);
        self.codec.write(Event::Opened { login_required: self.implicit.is_none(), body_bytes_max }, out);
        if let Err(error) = self.advance(out) {
            out.close(close_code::POLICY, error.reason);
        }
    }

    fn message_arrived(&mut self, len: usize) {
        if self.codec.reads_whole_messages() {
            self.message_lengths.push_back(len);
        }
    }

    fn input_ended(&mut self) -> bool {
        self.has_input_ended = true;
        true
    }

    fn subscriptions_max(&self) -> usize {
        SUBSCRIPTIONS_MAX
    }

    fn may_select_vhost(&self) -> bool {
        self.vhost.is_none() && self.step.is_none()
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        while self.accepts_input() && consumed < input.len() {
            match self.parse(&input[consumed..]) {
                Parsed::Packet { len, has_message } => {
                    consumed += len;
                    self.control_bytes += if has_message { 0 } else { len };
                }
                Parsed::Incomplete { need } => {
                    if self.has_input_ended {
                        out.log_error("the input ended within a packet, which was discarded");
                    }
                    // A large packet is buffered only for a known user.
                    if need > BYTES_BEFORE_LOGIN_MAX {
                        self.log_in_implicitly(out);
                    }
                    return Ok(Progress { consumed, need });
                }
                Parsed::Invalid(failure) => self.actions.push_back(Action::Abort(failure)),
            }
            self.advance(out)?;
        }
        let is_ending =
            self.is_closed || matches!(self.actions.back(), Some(Action::Abort(_) | Action::Close));
        if is_ending {
            self.message_lengths.clear();
        }
        Ok(Progress { consumed: if is_ending { input.len() } else { consumed }, need: 0 })
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.principal = Some(principal.clone());
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let result = result.map(|welcome| self.vhost = Some(welcome.vhost));
        self.finish_login(result, out)
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.finish_login(result, out)
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        match self.declarations.filter(effect).filter(|_| !self.is_closed) {
            Some(Effect::Reply(id, result)) => {
                if let Some(Step::Join(join)) = &mut self.step
                    && id.0 == self.first_id
                    && let Some(request) = join.on_reply(&result)
                {
                    out.request(id, request);
                    return Ok(());
                }
                let cursor =
                    |reply| if let Reply::Published(published) = reply { published.cursor } else { None };
                let answer = result.map(cursor).map_err(Failure::from);
                if let Ok(Some(cursor)) = answer
                    && !self.topics.is_empty()
                {
                    self.unflushed = Some(cursor);
                }
                self.complete(id, answer);
                return self.advance(out);
            }
            Some(Effect::Delivery(delivery)) => self.deliver(&delivery, out),
            Some(Effect::Cancelled { consumer, .. }) => {
                self.unacked.forget(consumer);
                if let Some(Source { name: queue, .. }) = self.queues.remove(&consumer)
                    && !self.codec.write(Event::Cancelled { queue: &queue }, out)
                {
                    let reason = format!("the consumer of '{queue}' was cancelled");
                    return Err(self.abort(Failure::new("cancelled", reason), out));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn subscribed(
        &mut self,
        _: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let answer = result.map(|subscribed| Some(subscribed.cursor)).map_err(Failure::from);
        self.complete(RequestId(self.first_id), answer);
        self.advance(out)
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        if let Some(Step::Flush(flush)) = &mut self.step {
            flush.on_item(item);
        }
        let Some(pattern) = self.topics.get(&consumer).filter(|_| !self.is_closed) else { return Ok(true) };
        let (cursor, cause) = match item {
            FeedItem::Event(event) => {
                let stored = Egress::from_event(event, &self.headers);
                let cursor = event.cursor;
                if self.codec.write_message(
                    stored,
                    pattern,
                    None,
                    &|message| Event::Message { message, cursor },
                    out,
                ) {
                    return Ok(true);
                }
                out.log_error(format_args!("cannot carry a message of topic '{}'", event.topic));
                (cursor, "the protocol cannot carry one")
            }
            FeedItem::Lost { resumed_from, .. } => (*resumed_from, "they were removed before it read them"),
        };
        if self.codec.write(Event::Lost { pattern, cursor }, out) {
            return Ok(true);
        }
        let failure = Failure::new("lost", format_args!("subscription '{pattern}' lost messages: {cause}"));
        Err(self.abort(failure, out))
    }

    /// Makes the driver wait for the commands of a half-closed client, and limit the input that it buffers.
    fn has_pending_work(&self) -> bool {
        self.step.is_some() || !self.actions.is_empty()
    }

    fn poll_work(&mut self, _: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        let Some(Step::Flush(flush)) = &mut self.step else { return Poll::Pending };
        if !flush.next_round(self.topics.len()) {
            self.step = None;
            if let Err(error) = self.advance(out) {
                out.close(close_code::POLICY, error.reason);
            }
        }
        Poll::Ready(())
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        if !self.may_select_vhost() || self.is_closed {
            return Ok(Duration::MAX);
        }
        if now < LOGIN_TIMEOUT {
            return Ok(LOGIN_TIMEOUT - now);
        }
        if self.log_in_implicitly(out) {
            return Ok(Duration::MAX);
        }
        let reason = format!("no login within {} s", LOGIN_TIMEOUT.as_secs());
        Err(self.abort(Failure::new("login_required", reason), out))
    }

    fn drain(&mut self, out: &mut Outbound) {
        let notice = CloseNotice::draining();
        self.actions.push_back(Action::Abort(Failure::new(notice.code, &notice.detail)));
        if self.advance(out).is_err() || self.is_closed {
            out.close(close_code::AWAY, notice.detail);
        }
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        let tags = self.queues.iter().map(|(consumer, source)| (consumer.0, source.name.to_string()));
        details.consumer_tags.extend(tags);
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.abort(Failure::new(notice.code, &notice.detail), out);
    }

    fn is_byte_stream(&self) -> bool {
        true
    }

    fn message_bytes_max(&self) -> usize {
        self.packet_bytes_max()
    }

    fn message_format(&self) -> MessageFormat {
        self.codec.message_format()
    }
}
