//! The session that all simple protocols share: its state, and its calls from the driver.

mod consumers;
mod login;
mod pipeline;
mod publishing;
mod reading;
mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_broker::{
    BrokerError, ConsumerId, Cursor, Effect, FeedItem, HeaderTable, Name, Principal, RequestId,
};
use framegate_frame::Limits;

use self::requests::{Call, OPEN_ADDRESS};
use super::action::{Action, Source};
use super::codec::{Callback, Codec, Protocol};
use super::commands::COMMANDS_MAX;
use super::event::Failure;
use super::flush::Flush;
use super::group::Join;
use super::input::Searches;
use super::{Event, Opening, Transport};
use crate::connections::{CloseNotice, ConnectionDetails, ConnectionEnd};
use crate::session::{Held, MessageFormat, SessionContext, Subscribed, Unacked};
use crate::{
    ConsumeOrDeclare, Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};

/// Reading pauses at this many unanswered commands at the latest.
const UNANSWERED_MAX: usize = 8 * COMMANDS_MAX;
/// How long a timer is postponed while too many commands wait.
const TIMER_RETRY: Duration = Duration::from_secs(1);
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
        is_anonymous: bool,
    },
    Subscribe(ConsumerId),
    Consume(ConsumerId),
    Join(Box<Join>),
    Cancel(ConsumerId),
    Identify(Box<str>),
    Request(Box<Call>),
    /// Precedes the first action.
    Flush(Flush),
    /// Precedes the first action.
    OpenAddress(ConsumerId),
}

pub(super) struct SimpleSession {
    codec: Codec,
    /// Kept until the connection opens.
    opening: Option<Box<Opening>>,
    /// Whether `on_open` has succeeded, so that `on_close` is due.
    has_opened: bool,
    transport: Transport,
    /// The unread length of each buffered WebSocket message, if the protocol reads whole messages.
    message_lengths: VecDeque<usize>,
    has_input_ended: bool,
    searches: Searches,
    /// Whether the latest packet allows more than `COMMANDS_MAX` unanswered commands.
    is_packet_small: bool,
    /// The charge for those commands, and their number.
    extra_window: Option<(Held, usize)>,
    headers: HeaderTable,
    message_bytes_max: usize,
    /// The credentials for a client that sends none.
    implicit: Option<Credentials>,
    /// The login, once there is one.
    welcome: Option<Welcome>,
    principal: Option<Principal>,
    device: Option<Box<str>>,
    /// The consumer of the reply address.
    reply_consumer: Option<ConsumerId>,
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
    /// The tags of the deliveries that a UDP peer may not be sent before its next datagram.
    withheld: Vec<u64>,
}

impl SimpleSession {
    pub(super) fn boxed(
        name: &'static str,
        protocol: Box<dyn Protocol>,
        context: &SessionContext,
        credentials: Option<Credentials>,
        opening: Opening,
    ) -> Box<dyn Session> {
        Box::new(Self {
            codec: Codec::new(name, protocol, &context.adaptors),
            transport: opening.transport(),
            opening: Some(Box::new(opening)),
            has_opened: false,
            message_lengths: VecDeque::new(),
            has_input_ended: false,
            searches: Searches::new(),
            is_packet_small: false,
            extra_window: None,
            headers: context.headers.clone(),
            message_bytes_max: context.message_bytes_max,
            implicit: credentials.or(context.anonymous.then_some(Credentials::Anonymous)),
            welcome: None,
            principal: None,
            device: None,
            reply_consumer: None,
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
            withheld: Vec::new(),
        })
    }

    /// Fires the timers that are due, and returns the time until the next one.
    fn fire_timers(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        // The session reads nothing while commands wait.
        if !self.is_idle() {
            self.codec.timers.restart_idle();
        }
        self.codec.timers.start(now);
        // A repeating timer must not add commands without limit while the broker answers none.
        while self.actions.len() < COMMANDS_MAX && self.replies.len() < UNANSWERED_MAX + COMMANDS_MAX {
            let Some(name) = self.codec.timers.take_due(now) else { return Ok(self.codec.timers.start(now)) };
            self.codec.write(Event::Timer { name }, out);
            if self.codec.is_closed {
                self.publish_last(Callback::Timer(name), out);
                return Ok(Duration::MAX);
            }
            if let Err(failure) = self.codec.call(Callback::Timer(name), &mut self.actions) {
                self.actions.push_back(Action::Abort(failure));
            }
            self.advance(out)?;
            if self.codec.is_closed {
                return Ok(Duration::MAX);
            }
        }
        Ok(self.codec.timers.start(now).max(TIMER_RETRY))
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
            match self.codec.call(Callback::Open(&opening), &mut self.actions) {
                Ok(()) => self.has_opened = true,
                Err(failure) => self.actions.push_back(Action::Abort(failure)),
            }
        }
        let body_bytes_max =
            self.message_bytes_max.saturating_sub(FRAME_HEADER_BYTES).min(Limits::GATEWAY.data_bytes_max);
        self.codec.write(Event::Opened { login_required: self.implicit.is_none(), body_bytes_max }, out);
        if let Err(error) = self.advance(out) {
            out.close(close_code::POLICY, error.reason);
        }
    }

    fn message_arrived(&mut self, len: usize) {
        if self.transport == Transport::Udp || self.codec.reads_whole_messages() {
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
        self.welcome.is_none() && self.step.is_none()
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.codec.timers.restart_idle();
        let progress = self.read_packets(input, out)?;
        if progress.consumed > 0 {
            self.release_withheld(out);
        }
        out.tick |= self.codec.timers.needs_tick();
        Ok(progress)
    }

    fn unread(&mut self) {
        self.codec.timers.restart_idle();
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.principal = Some(principal.clone());
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let result = result.map(|welcome| self.welcome = Some(welcome));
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
        match self.declarations.filter(effect).filter(|_| !self.codec.is_closed) {
            Some(Effect::Reply(OPEN_ADDRESS, result)) => self.on_reply_address(result, out),
            Some(Effect::Reply(id, result)) => self.on_reply(id, result, out),
            Some(Effect::Delivery(delivery)) if Some(delivery.consumer) == self.reply_consumer => {
                self.receive(&delivery, out)
            }
            Some(Effect::Delivery(delivery)) => {
                self.deliver(&delivery, out);
                Ok(())
            }
            Some(Effect::Cancelled { consumer, .. }) if Some(consumer) == self.reply_consumer => {
                Err(self.abort(Failure::new("cancelled", "the reply address was deleted"), out))
            }
            Some(Effect::Cancelled { consumer, .. }) => self.on_cancelled(consumer, out),
            _ => Ok(()),
        }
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
        self.write_item(consumer, item, out).map(|()| true)
    }

    /// Makes the driver wait for the commands of a half-closed client, and limit the input that it buffers.
    fn has_pending_work(&self) -> bool {
        !self.is_idle()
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
        if self.codec.is_closed {
            return Ok(Duration::MAX);
        }
        let wait = self.await_login(now, out)?.min(self.await_reply(now, out)?);
        Ok(if self.codec.is_closed { Duration::MAX } else { wait.min(self.fire_timers(now, out)?) })
    }

    fn drain(&mut self, out: &mut Outbound) {
        let notice = CloseNotice::draining();
        self.fail_request(Failure::new("unavailable", &notice.detail));
        self.actions.push_back(Action::Abort(Failure::new(notice.code, &notice.detail)));
        if self.advance(out).is_err() || self.codec.is_closed {
            out.close(close_code::AWAY, notice.detail);
        }
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        let tags = self.queues.iter().map(|(consumer, source)| (consumer.0, source.name.to_string()));
        details.consumer_tags.extend(tags);
        details.name = self.device.as_deref().map(str::to_owned);
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.report(&Failure::new(notice.code, &notice.detail), out);
    }

    fn closing(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.abort(Failure::new(notice.code, &notice.detail), out);
    }

    fn closed(&mut self, end: &ConnectionEnd, out: &mut Outbound) {
        self.codec.is_closed = true;
        if std::mem::take(&mut self.has_opened) {
            self.publish_last(Callback::Close(&end.reason), out);
        }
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
