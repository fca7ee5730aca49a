//! The sans-I/O state machine of a connection: handshake, heartbeats and shutdown.
//!
//! ```text
//! Header -> AwaitingStartOk -> LoggingIn -> AwaitingTuneOk -> AwaitingOpen -> Opening -> Open -> Closing -> Closed
//!                                  |-> Refusing -> Closing
//! ```
//!
//! Credentials arrive before the vhost name, so one login verifies them and a second opens the vhost.

pub(crate) mod ack_timeout;
mod channel;
mod connection;
mod consume;
mod content;
mod dispatcher;
mod ending;
mod exchange;
pub(crate) mod handshake;
mod heartbeat;
mod login;
mod pending;
mod queue;
pub(crate) mod quota;
mod settle;
mod status;
pub(crate) mod stream;
pub(crate) mod stream_filter;
mod tx;

use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{Login, SessionContext, Subscribed};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{BrokerError, ConsumerId, Effect, FeedItem, Name};

use self::connection::ConnectionState;
use self::dispatcher::{Dispatcher, FrameOutcome};
use self::ending::Ending;
pub(crate) use self::handshake::VERSION;
use self::heartbeat::{Heartbeat, HeartbeatAction};
pub(crate) use self::queue::REPLY_PREFIX;
pub(crate) use self::status::{ChannelStatus, SessionStatus};
use crate::codec::{
    FrameType, HEARTBEAT, Method, MethodId, PROTOCOL_HEADER, ParsedFrame, Short, next_frame, put_method,
};
use crate::failure::{Code, Failure};
use crate::limits::{
    CLOSE_TIMEOUT, HANDSHAKE_TIMEOUT, INITIAL_FRAME_BYTES_MAX, NO_ACK_STOP_CLOSE_TIMEOUT, STOP_CLOSE_TIMEOUT,
};
use crate::settings::Settings;

/// The tick interval of a connection without heartbeats.
const TICK_MAX: Duration = Duration::from_secs(60);
/// The size of the smallest publish: a method frame and a header frame.
const PUBLISH_BYTES_MIN: usize = 39;
/// AMQP 0-9, which is treated as 0-9-1.
const OLDER_HEADER: [u8; 8] = *b"AMQP\x01\x01\x00\x09";

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Header,
    AwaitingStartOk,
    /// The first login is in progress, with this SASL mechanism.
    LoggingIn(Credentials, Box<str>),
    /// The reply to a failed login is being delayed. The first tick sets the deadline.
    Refusing {
        failure: Box<Failure>,
        until: Option<Duration>,
    },
    AwaitingTuneOk,
    AwaitingOpen,
    /// The second login is in progress.
    Opening,
    Open,
    /// The server has sent `connection.close`. The first tick sets the deadline for the reply.
    Closing {
        until: Option<Duration>,
    },
    Closed,
}

impl State {
    /// Returns the name of the state in RabbitMQ's error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::Header => "pre_init",
            Self::AwaitingStartOk | Self::LoggingIn(..) | Self::Refusing { .. } => "starting",
            Self::AwaitingTuneOk => "tuning",
            Self::AwaitingOpen | Self::Opening => "opening",
            Self::Open => "running",
            Self::Closing { .. } => "closing",
            Self::Closed => "closed",
        }
    }
}

pub(crate) struct AmqpSession {
    state: State,
    settings: Settings,
    heartbeat: Heartbeat,
    /// The interval from `connection.tune-ok`. It takes effect once the connection is open.
    heartbeat_s: u16,
    dispatcher: Dispatcher,
    credentials: Option<Credentials>,
    /// Whether reading waits for the result of `connection.update-secret`.
    is_renewing: bool,
    /// The close that waits for the last no-ack delivery.
    ending: Option<Box<Ending>>,
    /// How long to wait for `connection.close-ok`. A stopping server shortens it.
    close_timeout: Duration,
    has_layers: bool,
    /// The encoded table from `connection.start-ok`.
    client_properties: Box<[u8]>,
    /// The name in the client's certificate.
    certificate_name: Option<Box<str>>,
    /// Whether the broker is blocking publishers.
    blocked: bool,
    /// Whether the last notification to the client was `connection.blocked`.
    blocked_notified: bool,
    /// The most requests that a recent read produced, plus a margin.
    last_requests: u16,
    now: Duration,
    last_ack_check: Duration,
    /// The time in which the broker could not serve this client, which ack timeouts do not count.
    unserved: Duration,
}

impl AmqpSession {
    pub(crate) fn new(context: &SessionContext) -> Self {
        Self {
            state: State::Header,
            // The settings were validated at startup.
            settings: Settings::parse(&context.settings).unwrap_or_default(),
            heartbeat: Heartbeat::default(),
            heartbeat_s: 0,
            dispatcher: Dispatcher::new(ConnectionState::new(context)),
            credentials: None,
            is_renewing: false,
            ending: None,
            close_timeout: CLOSE_TIMEOUT,
            has_layers: context.adaptors.has_layers(),
            client_properties: Box::default(),
            certificate_name: None,
            blocked: false,
            blocked_notified: false,
            last_requests: 0,
            now: Duration::ZERO,
            last_ack_check: Duration::ZERO,
            unserved: Duration::ZERO,
        }
    }

    fn frame_max(&self) -> usize {
        match self.dispatcher.connection.frame_max {
            0 => INITIAL_FRAME_BYTES_MAX,
            negotiated => negotiated,
        }
    }

    /// Reads the protocol header. Returns the bytes consumed, or `None` if it is incomplete.
    fn header(&mut self, input: &[u8], out: &mut Outbound) -> Result<Option<usize>, SessionError> {
        let matches_input = |header: &[u8; 8]| header.starts_with(input.get(..8).unwrap_or(input));
        let is_known = matches_input(&PROTOCOL_HEADER) || matches_input(&OLDER_HEADER);
        if is_known && input.len() < PROTOCOL_HEADER.len() {
            return Ok(None);
        }
        if !is_known {
            out.put(&PROTOCOL_HEADER);
            return Err(SessionError::new("the protocol header is not AMQP 0-9-1 or 1.0"));
        }
        handshake::put_start(self.certificate_name.is_some(), out);
        self.state = State::AwaitingStartOk;
        Ok(Some(PROTOCOL_HEADER.len()))
    }

    fn frame(
        &mut self,
        kind: FrameType,
        channel: u16,
        payload: &[u8],
        out: &mut Outbound,
    ) -> Result<FrameOutcome, Failure> {
        if kind == FrameType::Heartbeat {
            return match channel {
                0 => Ok(FrameOutcome::Consumed),
                _ => Err(Failure::unexpected(MethodId::NONE, "type 8, all octets = <<>>")),
            };
        }
        if channel != 0 && matches!(self.state, State::Open) {
            return self.dispatcher.frame(kind, channel, payload, out);
        }
        if kind != FrameType::Method {
            let text = "expected method frame, got non method frame instead";
            return Err(Failure::unexpected(MethodId::NONE, text));
        }
        let id = MethodId::from_payload(payload);
        let method = Method::decode(payload).map_err(|error| Failure::from_decode(error, id))?;
        let is_close = matches!(method, Method::ConnectionClose { .. }) && self.state == State::Open;
        if is_close && self.dispatcher.must_defer_close(out) {
            return Ok(FrameOutcome::Retry);
        }
        self.connection_method(channel, &method, out).map(|()| FrameOutcome::Consumed)
    }

    fn connection_method(
        &mut self,
        channel: u16,
        method: &Method<'_>,
        out: &mut Outbound,
    ) -> Result<(), Failure> {
        match (&self.state, *method) {
            (_, Method::ConnectionClose { .. }) if channel == 0 => self.on_client_close(out),
            (
                State::AwaitingStartOk,
                Method::ConnectionStartOk { client_properties, mechanism, response, .. },
            ) if channel == 0 => {
                self.dispatcher.connection.capabilities = handshake::capabilities(&client_properties);
                self.client_properties = client_properties.as_bytes().into();
                let name: Box<str> = String::from_utf8_lossy(mechanism.0).into();
                match handshake::credentials(mechanism.0, response.0, self.certificate_name.as_deref()) {
                    Ok(credentials) => {
                        out.login = Some(Login { credentials: credentials.clone(), vhost: None });
                        self.state = State::LoggingIn(credentials, name);
                    }
                    // No password was tested, so the error needs no delay.
                    Err(failure) => {
                        if !self.dispatcher.connection.capabilities.authentication_failure_close {
                            self.state = State::Closed;
                        }
                        return Err(failure);
                    }
                }
            }
            (State::AwaitingTuneOk, Method::ConnectionTuneOk { channel_max, frame_max, heartbeat })
                if channel == 0 =>
            {
                handshake::check_tune(&self.settings, channel_max, frame_max)?;
                self.dispatcher.connection.channel_max = channel_max;
                self.dispatcher.connection.frame_max = frame_max as usize;
                self.heartbeat_s = heartbeat;
                self.state = State::AwaitingOpen;
            }
            (State::AwaitingOpen, Method::ConnectionOpen { vhost, .. }) if channel == 0 => {
                let vhost = String::from_utf8_lossy(vhost.0).into_owned();
                let credentials = self.credentials.take().unwrap_or(Credentials::Anonymous);
                if let Ok(name) = Name::new(&vhost) {
                    self.dispatcher.connection.vhost = name;
                }
                out.login = Some(Login { credentials, vhost: Some(vhost) });
                self.state = State::Opening;
            }
            (State::Open, Method::ConnectionUpdateSecret { secret, .. }) if channel == 0 => {
                self.is_renewing = handshake::update_secret(&self.dispatcher.connection, secret.0, out);
            }
            (state, method) => {
                let text = format!("unexpected method in connection state {}", state.name());
                return Err(Failure::new(Code::ChannelError, method.id(), text));
            }
        }
        Ok(())
    }

    /// Ignores everything on a closing connection except `close` and `close-ok`.
    fn closing(&mut self, kind: FrameType, channel: u16, payload: &[u8], out: &mut Outbound) {
        if kind != FrameType::Method || channel != 0 {
            return;
        }
        match Method::decode(payload) {
            Ok(Method::ConnectionCloseOk {}) => self.close(out),
            Ok(Method::ConnectionClose { .. }) => self.on_client_close(out),
            _ => {}
        }
    }

    fn close(&mut self, out: &mut Outbound) {
        self.state = State::Closed;
        // 1000 is the WebSocket code of a normal closure.
        out.close(close_code::NORMAL, "");
    }

    /// Sends `connection.close` and releases all channels. Failed logins and session errors are logged by the
    /// driver.
    fn send_close(&mut self, failure: &Failure, out: &mut Outbound) {
        let close = Method::ConnectionClose {
            code: failure.code.number(),
            text: Short::text(&failure.text),
            class: failure.method.class,
            method: failure.method.method,
        };
        put_method(out.buffer(), 0, &close);
        if self.state == State::Open {
            self.dispatcher.abandon(out);
        }
        self.state = State::Closing { until: None };
        self.ending = None;
    }

    fn notify_blocked(&mut self, out: &mut Outbound) {
        let connection = &self.dispatcher.connection;
        let can_notify = connection.capabilities.connection_blocked && self.state == State::Open;
        let is_blocked = self.blocked && connection.has_published;
        if can_notify && is_blocked != self.blocked_notified {
            self.blocked_notified = is_blocked;
            let method = match is_blocked {
                true => Method::ConnectionBlocked { reason: Short(b"low on disk or memory") },
                false => Method::ConnectionUnblocked {},
            };
            put_method(out.buffer(), 0, &method);
        }
    }

    /// Flushes batched settlements and records output for the heartbeat timer.
    fn end_call(&mut self, out: &mut Outbound) {
        self.dispatcher.connection.flush(out);
        if !out.is_empty() {
            self.heartbeat.sent();
        }
    }

    fn read_frames(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        loop {
            let rest = input.get(consumed..).unwrap_or_default();
            match self.state {
                State::Header => match self.header(rest, out)? {
                    Some(bytes) => consumed += bytes,
                    None => return Ok(Progress { consumed, need: 0 }),
                },
                State::LoggingIn(..) | State::Refusing { .. } | State::Opening => {
                    return Ok(Progress { consumed, need: 0 });
                }
                State::Closed => return Ok(Progress { consumed: input.len(), need: 0 }),
                _ if self.is_renewing || self.ending.is_some() || self.dispatcher.is_paused() => {
                    return Ok(Progress { consumed, need: 0 });
                }
                _ => {}
            }
            let rest = input.get(consumed..).unwrap_or_default();
            if rest.is_empty() {
                return Ok(Progress { consumed, need: 0 });
            }
            let (kind, channel, payload, bytes) = match next_frame(rest, self.frame_max()) {
                ParsedFrame::Complete { kind, channel, payload, bytes } => (kind, channel, payload, bytes),
                ParsedFrame::Partial { need } => return Ok(Progress { consumed, need }),
                ParsedFrame::Invalid(_) if self.state == State::Open && out.flush_deliveries() => {
                    return Ok(Progress { consumed, need: 0 });
                }
                ParsedFrame::Invalid(error) => {
                    let failure = Failure::from_framing(error);
                    if !matches!(self.state, State::Closing { .. }) {
                        self.send_close(&failure, out);
                    }
                    self.end_call(out);
                    return Err(SessionError::new(failure.text));
                }
            };
            if matches!(self.state, State::Closing { .. }) {
                self.closing(kind, channel, payload, out);
                consumed += bytes;
                continue;
            }
            match self.frame(kind, channel, payload, out) {
                Ok(FrameOutcome::Consumed) => {
                    consumed += bytes;
                }
                Ok(FrameOutcome::Retry) => return Ok(Progress { consumed, need: 0 }),
                Err(failure) => {
                    consumed += bytes;
                    if self.state == State::Closed {
                        return Err(SessionError::new(failure.text));
                    }
                    self.fail(&failure, out);
                }
            }
        }
    }
}

impl Session for AmqpSession {
    fn certified(&mut self, name: &str) {
        self.certificate_name = Some(name.into());
    }

    fn open(&mut self, _out: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        !matches!(self.state, State::Opening | State::Open)
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.heartbeat.received();
        // Requests are large, so growing their list would copy a lot. Recent reads predict its length.
        if out.requests.is_empty() {
            out.requests.reserve(usize::from(self.last_requests).min(input.len() / PUBLISH_BYTES_MIN));
        }
        let progress = self.read_frames(input, out);
        let requests = u16::try_from(out.requests.len() + out.requests.len() / 8).unwrap_or(u16::MAX);
        self.last_requests = requests.max(self.last_requests - self.last_requests.div_ceil(32));
        if self.blocked {
            self.notify_blocked(out);
        }
        self.end_call(out);
        if out.requests.is_empty() {
            // The driver does not take an empty list, so an idle connection would keep the reservation.
            out.requests.shrink_to_fit();
        }
        progress
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.on_login(result, out);
        self.end_call(out);
        Ok(())
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.on_login_renewed(result, out);
        self.end_call(out);
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        if let (Effect::Delivery(delivery), State::Open) = (&effect, &self.state) {
            self.dispatcher.deliver(delivery, out);
        } else if let Effect::Blocked(blocked) = effect {
            self.blocked = blocked;
            self.notify_blocked(out);
        } else if self.state == State::Open
            && self.ending.is_none()
            && let Err(failure) = self.dispatcher.effect(effect, out)
        {
            self.fail(&failure, out);
        }
        self.end_call(out);
        Ok(())
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if self.state == State::Open {
            self.dispatcher.subscribed(consumer, result, out);
        }
        self.end_call(out);
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        let has_credit = self.state == State::Open && self.dispatcher.item(consumer, item, out);
        self.end_call(out);
        Ok(has_credit)
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.finish_ending(out)
    }

    fn unread(&mut self) {
        self.heartbeat.received();
    }

    fn unserved(&mut self, duration: Duration) {
        self.unserved += duration;
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        self.now = now;
        // The client's heartbeats are not read while it is paused.
        if self.blocked || self.dispatcher.is_paused() {
            self.heartbeat.received();
        }
        let wait = match &mut self.state {
            State::Refusing { failure, until } => {
                let until = *until.get_or_insert(now + self.settings.login_refusal_delay);
                if now < until {
                    return Ok(until - now);
                }
                let failure = failure.clone();
                self.reject_login(&failure, out)?;
                CLOSE_TIMEOUT
            }
            State::Closing { until } => {
                let until = *until.get_or_insert(now + self.close_timeout);
                if now >= until {
                    self.close(out);
                }
                until.saturating_sub(now)
            }
            State::Open => match self.heartbeat.tick(now) {
                HeartbeatAction::TimedOut => return self.time_out(out).map(|()| TICK_MAX),
                action => {
                    if action == HeartbeatAction::Send {
                        out.put(&HEARTBEAT);
                    }
                    let timeout = self.settings.ack_timeout;
                    if now >= self.last_ack_check + self.dispatcher.connection.ack_check_interval {
                        self.last_ack_check = now;
                        self.dispatcher.check_acks(now.saturating_sub(self.unserved), timeout, out);
                        self.dispatcher.connection.flush(out);
                    }
                    let next_check = self.last_ack_check + self.dispatcher.connection.ack_check_interval;
                    self.heartbeat.wait(now).unwrap_or(TICK_MAX).min(next_check.saturating_sub(now))
                }
            },
            State::Closed => TICK_MAX,
            _ => {
                if now >= HANDSHAKE_TIMEOUT {
                    return Err(SessionError::new("the handshake took more than 10 s"));
                }
                HANDSHAKE_TIMEOUT - now
            }
        };
        Ok(wait)
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        // The frame size is not negotiated yet at the first of the two logins.
        (self.state == State::Opening).then(|| match self.has_layers {
            true => (0, 0),
            false => (usize::MAX, consume::safe_attribute_bytes(self.frame_max())),
        })
    }

    fn drain(&mut self, out: &mut Outbound) {
        match self.state {
            State::Open => {
                // A no-ack consumer may still be reading its messages, and would lose them with the socket.
                let mut consumers = self.dispatcher.connection.consumers.values();
                let may_be_reading = consumers.any(|entry| entry.has_no_ack_deliveries);
                self.close_timeout =
                    if may_be_reading { NO_ACK_STOP_CLOSE_TIMEOUT } else { STOP_CLOSE_TIMEOUT };
                self.fail(&Failure::forced(), out);
            }
            State::Closing { .. } | State::Closed => {}
            _ => self.close(out),
        }
        self.end_call(out);
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        status::describe(self, details);
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        if !matches!(self.state, State::Header | State::Closing { .. } | State::Closed) {
            self.send_close(&Failure::new(Code::FrameError, MethodId::NONE, &notice.detail), out);
        }
        self.end_call(out);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        if !matches!(self.state, State::Header | State::Closing { .. } | State::Closed) {
            self.send_close(&Failure::new(Code::ConnectionForced, MethodId::NONE, &disconnect.reason), out);
        }
        self.end_call(out);
    }

    fn unfinished_bytes(&self) -> usize {
        self.dispatcher.connection.unfinished
    }
}
