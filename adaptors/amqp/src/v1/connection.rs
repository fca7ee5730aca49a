//! The sans-I/O state machine of a connection: handshake, idle time-outs and shutdown.
//!
//! ```text
//! Header -> AwaitingSaslInit -> LoggingIn -> SecondHeader -> AwaitingOpen -> Opening -> Open -> Closing -> Closed
//!                                  |-> Refusing -> Closed
//! ```
//!
//! As in 0-9-1, one login verifies the credentials and a second opens the vhost.

use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{Login, SessionContext, Subscribed};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{BrokerError, ConsumerId, Effect, FeedItem, json};
use serde_json::Value as Json;

use super::codec::{
    EMPTY_FRAME, Frame, FrameKind, HEADER, Open, Parsed, Performative, SASL_HEADER, descriptor, next_frame,
    put_frame,
};
use super::context::Context;
use super::error::{self, Error};
use super::handshake::{self, SaslCode};
use super::idle::IdleTimers;
use super::message::to_json;
use super::sessions::Sessions;
use crate::failure::Failure;
use crate::limits::{
    AMQP10_IDLE_TIMEOUT_MIN, CLOSE_TIMEOUT, HANDSHAKE_TIMEOUT, INITIAL_FRAME_BYTES_MAX,
    NO_ACK_STOP_CLOSE_TIMEOUT, STOP_CLOSE_TIMEOUT,
};
use crate::session::SessionStatus;
use crate::settings::Settings;

/// The smallest `max-frame-size` that the standard allows.
const FRAME_BYTES_MIN: u32 = 512;
/// Larger client properties are not kept for the list of connections.
const PROPERTIES_BYTES_MAX: usize = 8 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Header,
    AwaitingSaslInit,
    LoggingIn(Credentials),
    /// The outcome of a failed login is being delayed. The first tick sets the deadline.
    Refusing {
        code: SaslCode,
        until: Option<Duration>,
    },
    SecondHeader(Credentials),
    AwaitingOpen(Credentials),
    Opening {
        idle_timeout: Duration,
        /// Whether the client's `open` has properties.
        has_properties: bool,
    },
    Open,
    /// The server has sent `close`. The first tick sets the deadline for the reply.
    Closing {
        until: Option<Duration>,
    },
    Closed,
}

pub(crate) struct Connection {
    state: State,
    settings: Settings,
    sessions: Sessions,
    timers: IdleTimers,
    accepts_anonymous: bool,
    /// The name in the client's certificate.
    certificate_name: Option<Box<str>>,
    container_id: Box<str>,
    client_name: Box<str>,
    /// JSON text, because a tree of it could be a hundred times as large.
    client_properties: Box<str>,
    /// How long to wait for the client's `close`. A stopping server shortens it.
    close_timeout: Duration,
    /// Whether the broker is blocking publishers.
    is_blocked: bool,
    now: Duration,
    /// The time in which the broker could not serve this client, which acknowledgement timeouts do not count.
    unserved: Duration,
}

impl Connection {
    pub(crate) fn new(context: &SessionContext, certificate_name: Option<Box<str>>) -> Self {
        // The settings were validated at startup.
        let settings = Settings::parse(&context.settings).unwrap_or_default();
        Self {
            state: State::Header,
            settings,
            sessions: Sessions::new(Context::new(context, &settings)),
            timers: IdleTimers::default(),
            accepts_anonymous: context.anonymous,
            certificate_name,
            container_id: Box::default(),
            client_name: Box::default(),
            client_properties: Box::default(),
            close_timeout: CLOSE_TIMEOUT,
            is_blocked: false,
            now: Duration::ZERO,
            unserved: Duration::ZERO,
        }
    }

    fn read_frames(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        loop {
            let rest = &input[consumed..];
            let frame_max = match self.state {
                State::Header | State::SecondHeader(_) => {
                    let Some(header) = rest.first_chunk() else { return Ok(Progress { consumed, need: 0 }) };
                    self.on_header(header, out)?;
                    consumed += header.len();
                    continue;
                }
                State::AwaitingSaslInit | State::AwaitingOpen(_) => INITIAL_FRAME_BYTES_MAX,
                State::Open if !self.sessions.is_paused() => self.settings.frame_max as usize,
                State::Closing { .. } => self.settings.frame_max as usize,
                State::Closed => return Ok(Progress { consumed: input.len(), need: 0 }),
                _ => return Ok(Progress { consumed, need: 0 }),
            };
            match next_frame(rest, frame_max) {
                Ok(Parsed::Complete(frame)) => {
                    consumed += frame.bytes;
                    if let Err(error) = self.on_frame(frame, out) {
                        self.fail(&error, out);
                    }
                }
                Ok(Parsed::Partial { need }) => {
                    return Ok(Progress { consumed, need: if rest.is_empty() { 0 } else { need } });
                }
                // The next frame cannot be found, so the client's reply could not be read.
                Err(error) => {
                    self.send_close(&error, out);
                    return Err(SessionError::new(error.to_string()));
                }
            }
        }
    }

    fn on_header(&mut self, header: &[u8; 8], out: &mut Outbound) -> Result<(), SessionError> {
        self.state = match (std::mem::replace(&mut self.state, State::Closed), *header) {
            (State::Header, SASL_HEADER) => {
                out.put(&SASL_HEADER);
                handshake::put_mechanisms(self.certificate_name.is_some(), out);
                self.state = State::AwaitingSaslInit;
                return Ok(());
            }
            (State::Header, HEADER) if self.accepts_anonymous => State::AwaitingOpen(Credentials::Anonymous),
            (State::Header, _) => {
                out.put(&SASL_HEADER);
                return Err(SessionError::new(
                    "an AMQP 1.0 client skipped SASL; give it a user name and password",
                ));
            }
            (State::SecondHeader(credentials), HEADER) => State::AwaitingOpen(credentials),
            _ => {
                out.put(&HEADER);
                return Err(SessionError::new("the protocol header after SASL is not AMQP 1.0"));
            }
        };
        out.put(&HEADER);
        Ok(())
    }

    /// An error closes the connection.
    fn on_frame(&mut self, frame: Frame<'_>, out: &mut Outbound) -> Result<(), Error> {
        if frame.body.is_empty() {
            return Ok(());
        }
        let performative = Performative::parse(frame.body)?;
        match (&self.state, frame.kind, performative) {
            (State::Open, FrameKind::Amqp, Performative::Close) => {
                self.sessions.release(out);
                put_frame(out.buffer(), 0, descriptor::CLOSE, |_| {});
                out.let_peer_close_first();
                self.close(out);
            }
            (State::Open, FrameKind::Amqp, _) => self.sessions.on_frame(frame.channel, performative, out)?,
            (State::Closing { .. }, _, Performative::Close) => self.close(out),
            (State::Closing { .. }, ..) => {}
            (State::AwaitingSaslInit, FrameKind::Sasl, Performative::SaslInit { mechanism, response }) => {
                let credentials =
                    handshake::credentials(mechanism, response, self.certificate_name.as_deref())
                        .map_err(|text| Error::new(error::UNAUTHORIZED_ACCESS, text))?;
                out.login = Some(Login::new(credentials.clone()));
                self.state = State::LoggingIn(credentials);
            }
            (State::AwaitingOpen(credentials), FrameKind::Amqp, Performative::Open(open)) => {
                let credentials = credentials.clone();
                self.on_open(&open, credentials, out)?;
            }
            _ => {
                return Err(Error::new(
                    error::ILLEGAL_STATE,
                    "a frame is not allowed in the connection's state",
                ));
            }
        }
        Ok(())
    }

    fn on_open(
        &mut self,
        open: &Open<'_>,
        credentials: Credentials,
        out: &mut Outbound,
    ) -> Result<(), Error> {
        if open.frame_max < FRAME_BYTES_MIN {
            let text = format!("max-frame-size {} is below the minimum of {FRAME_BYTES_MIN}", open.frame_max);
            return Err(Error::new(error::INVALID_FIELD, text));
        }
        let idle_timeout = Duration::from_millis(open.idle_timeout_ms.into());
        if !idle_timeout.is_zero() && idle_timeout < AMQP10_IDLE_TIMEOUT_MIN {
            let text =
                format!("idle-time-out {idle_timeout:?} is below the minimum of {AMQP10_IDLE_TIMEOUT_MIN:?}");
            return Err(Error::new(error::INVALID_FIELD, text));
        }
        let name = open.properties.get("connection_name").text().unwrap_or(open.container_id);
        self.container_id = open.container_id[..open.container_id.floor_char_boundary(256)].into();
        self.client_name = name[..name.floor_char_boundary(256)].into();
        self.client_properties = to_json(open.properties, PROPERTIES_BYTES_MAX).unwrap_or_default().into();
        let context = &mut self.sessions.context;
        context.frame_max = open.frame_max.min(self.settings.frame_max) as usize;
        let vhost = open.hostname.and_then(|host| host.strip_prefix("vhost:")).unwrap_or(&context.vhost);
        out.login = Some(Login::new(credentials).with_vhost(vhost));
        let has_properties = open.properties.entries().next().is_some();
        self.state = State::Opening { idle_timeout, has_properties };
        Ok(())
    }

    fn on_vhost_login(
        &mut self,
        result: Result<Welcome, LoginError>,
        idle_timeout: Duration,
        out: &mut Outbound,
    ) {
        let context = &mut self.sessions.context;
        let error = match result {
            Ok(welcome) => {
                context.decode.user = welcome.user;
                context.vhost = welcome.vhost;
                let silence_max = Duration::from_secs(self.settings.heartbeat_s.into());
                self.timers = IdleTimers::new(idle_timeout, silence_max, self.now);
                self.state = State::Open;
                return handshake::put_open(&self.settings, false, out);
            }
            Err(LoginError::Broker(error)) => context.error(error),
            Err(error @ LoginError::Unavailable) => Error::new(error::CONNECTION_FORCED, error.to_string()),
            Err(error) => Error::new(error::UNAUTHORIZED_ACCESS, error.to_string()),
        };
        // RabbitMQ's Python client, which sends no properties, takes a `close` for a lost connection and reconnects
        // without end. Like RabbitMQ, the server gives such clients no answer.
        if matches!(self.state, State::Opening { has_properties: false, .. }) {
            out.log_error(format_args!("connection refused with {error}"));
            return self.close(out);
        }
        self.send_close(&error, out);
    }

    /// Logs an error, and closes the connection with it.
    fn fail(&mut self, error: &Error, out: &mut Outbound) {
        out.log_error(format_args!("connection closed with {error}"));
        self.send_close(error, out);
    }

    /// Reports an error in the way that the connection's state allows, and releases all links.
    fn send_close(&mut self, error: &Error, out: &mut Outbound) {
        match self.state {
            State::Open => self.sessions.release(out),
            State::AwaitingOpen(_) | State::Opening { .. } => handshake::put_open(&self.settings, true, out),
            State::Closing { .. } | State::Closed => return,
            State::AwaitingSaslInit => {
                handshake::put_outcome(SaslCode::Refused, out);
                return self.close(out);
            }
            _ => return self.close(out),
        }
        put_frame(out.buffer(), 0, descriptor::CLOSE, |fields| error.put(fields));
        self.state = State::Closing { until: None };
        out.tick = true;
    }

    fn close(&mut self, out: &mut Outbound) {
        self.state = State::Closed;
        out.close(close_code::NORMAL, "");
    }

    /// Runs a step of an open connection, and then sends the requests and frames that the step has left pending.
    fn while_open(
        &mut self,
        out: &mut Outbound,
        step: impl FnOnce(&mut Sessions, &mut Outbound) -> Result<(), Error>,
    ) {
        if self.state != State::Open {
            return;
        }
        match step(&mut self.sessions, out) {
            Ok(()) => self.sessions.flush(out),
            Err(error) => self.fail(&error, out),
        }
        if !out.is_empty() {
            self.timers.sent();
        }
    }

    fn tick_open(&mut self, now: Duration, out: &mut Outbound) -> Duration {
        // The client's frames are not read during a pause.
        if self.is_blocked || self.sessions.is_paused() {
            self.timers.received();
        }
        if self.timers.has_timed_out(now) {
            let text = format!("the client has sent nothing for {} s", self.settings.heartbeat_s);
            self.fail(&Error::new(error::RESOURCE_LIMIT_EXCEEDED, text), out);
            self.close(out);
            return Duration::MAX;
        }
        if self.timers.must_send(now) {
            out.put(&EMPTY_FRAME);
        }
        let next_check = self.sessions.check_links(now.saturating_sub(self.unserved), out);
        self.sessions.flush(out);
        self.timers.wait(now).min(next_check)
    }
}

impl Session for Connection {
    fn open(&mut self, _out: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        !matches!(self.state, State::Opening { .. } | State::Open)
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.timers.received();
        let progress = self.read_frames(input, out);
        self.while_open(out, |_, _| Ok(()));
        progress
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match (&self.state, result) {
            // A user without access to the default vhost may still open another one.
            (State::LoggingIn(credentials), Ok(_) | Err(LoginError::Broker(_))) => {
                handshake::put_outcome(SaslCode::Ok, out);
                self.state = State::SecondHeader(credentials.clone());
            }
            (State::LoggingIn(_), Err(error)) => {
                self.state = State::Refusing { code: SaslCode::of(&error), until: None }
            }
            (&State::Opening { idle_timeout, .. }, result) => self.on_vhost_login(result, idle_timeout, out),
            // Shutdown began during the login.
            _ => {}
        }
        Ok(())
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.while_open(out, |sessions, out| sessions.on_login_renewed(result, out));
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        if let Effect::Blocked(is_blocked) = effect {
            self.is_blocked = is_blocked;
        }
        self.while_open(out, |sessions, out| sessions.on_effect(effect, out));
        Ok(())
    }

    fn subscribed(
        &mut self,
        _consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.while_open(out, |sessions, out| sessions.on_subscribed(result.map(drop), out));
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        let FeedItem::Event(event) = item else { return Ok(true) };
        let mut wants_more = false;
        self.while_open(out, |sessions, out| {
            wants_more = sessions.on_event(consumer, event, out)?;
            Ok(())
        });
        Ok(wants_more)
    }

    fn feed_drained(&mut self, consumer: ConsumerId, out: &mut Outbound) {
        self.while_open(out, |sessions, _| {
            sessions.on_feed_drained(consumer);
            Ok(())
        });
    }

    fn unread(&mut self) {
        self.timers.received();
    }

    fn unserved(&mut self, duration: Duration) {
        self.unserved += duration;
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        self.now = now;
        match &mut self.state {
            State::Open => Ok(self.tick_open(now, out)),
            State::Refusing { code, until } => {
                let until = *until.get_or_insert(now + self.settings.login_refusal_delay);
                if now >= until {
                    handshake::put_outcome(*code, out);
                    out.let_peer_close_first();
                    self.close(out);
                }
                Ok(until.saturating_sub(now))
            }
            State::Closing { until } => {
                let until = *until.get_or_insert(now + self.close_timeout);
                if now >= until {
                    self.close(out);
                }
                Ok(until.saturating_sub(now))
            }
            State::Closed => Ok(Duration::MAX),
            _ if now >= HANDSHAKE_TIMEOUT => Err(SessionError::new("the handshake took more than 10 s")),
            _ => Ok(HANDSHAKE_TIMEOUT - now),
        }
    }

    fn drain(&mut self, out: &mut Outbound) {
        // A consumer of settled messages may still be reading them, and would lose them with the socket.
        let may_be_reading = self.sessions.context.has_settled_deliveries;
        self.close_timeout = if may_be_reading { NO_ACK_STOP_CLOSE_TIMEOUT } else { STOP_CLOSE_TIMEOUT };
        self.send_close(&Failure::forced().into(), out);
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name = Some(self.client_name.to_string()).filter(|name| !name.is_empty());
        details.properties =
            serde_json::from_slice(&json::sanitize(self.client_properties.as_bytes())).unwrap_or_default();
        details.consumer_tags.extend(self.sessions.consumer_names());
        let status = SessionStatus {
            state: if self.state == State::Open { "running" } else { "closing" }.to_owned(),
            amqp10: true,
            container_id: Some(self.container_id.to_string()),
            heartbeat_s: self.settings.heartbeat_s,
            frame_max: self.sessions.context.frame_max,
            channel_max: handshake::sessions_max(&self.settings),
            channels: Vec::new(),
        };
        if let Ok(Json::Object(status)) = serde_json::to_value(status) {
            details.protocol = status;
        }
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.send_close(&Error::new(error::FRAMING_ERROR, &notice.detail), out);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        self.send_close(&Error::new(error::CONNECTION_FORCED, &disconnect.reason), out);
    }

    fn unfinished_bytes(&self) -> usize {
        self.sessions.context.unfinished
    }
}
