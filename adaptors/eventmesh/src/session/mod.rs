//! The sans-I/O session of a TCP connection: login, heartbeats, timeouts and shutdown.
//!
//! Commands of an authenticated client go to [`Dispatcher`].

mod call;
mod client_info;
mod dispatcher;
mod link;
mod push;
mod subscribe;

use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{Login, SessionContext, Subscribed};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{BrokerError, ConsumerId, Effect, FeedItem};

use crate::codec::command::Command;
use crate::codec::header::{FAIL, Header, SUCCESS, put_response};
use crate::codec::package::{Decoded, Generation, next_package, put_package};
use crate::codec::user_agent::UserAgent;
use crate::limits::{DRAIN_TIMEOUT, GOODBYE_TIMEOUT, HELLO_TIMEOUT, IN_PROGRESS_MAX, TICK};
use crate::settings::Settings;
use crate::subscriptions::replies::has_login;
use client_info::ClientInfo;
use dispatcher::Dispatcher;
use link::put_reply;

enum State {
    AwaitingHello,
    /// The `HELLO_REQUEST` with this sequence is being authenticated.
    LoggingIn {
        seq: String,
        agent: Box<UserAgent>,
    },
    Open(Box<Dispatcher>),
    /// The client sent a goodbye and is expected to close the connection.
    Goodbye {
        since: Option<Duration>,
    },
    /// The server is stopping and waits for pending requests.
    Draining {
        dispatcher: Box<Dispatcher>,
        since: Option<Duration>,
    },
    Closed,
}

pub(crate) struct EventMeshSession {
    state: State,
    context: SessionContext,
    settings: Settings,
    /// Detected from the first package.
    generation: Option<Generation>,
    /// Whether input has arrived since the last tick, which then updates `last_read`.
    has_read: bool,
    last_read: Duration,
    /// Numbers the server's goodbye requests.
    goodbyes: u32,
    /// What the client said about itself, once it has logged in.
    client: Option<Box<ClientInfo>>,
}

impl EventMeshSession {
    pub(crate) fn new(context: &SessionContext) -> Self {
        Self {
            state: State::AwaitingHello,
            context: context.clone(),
            // The settings were validated at startup.
            settings: Settings::parse(&context.settings).unwrap_or_default(),
            generation: None,
            has_read: false,
            last_read: Duration::ZERO,
            goodbyes: 0,
            client: None,
        }
    }

    fn generation(&self) -> Generation {
        self.generation.unwrap_or(Generation::B)
    }

    fn reply(&self, out: &mut Outbound, command: Command, status: (i64, &str), seq: &str) {
        put_reply(out, self.generation(), command, status, seq);
    }

    /// Sends the reason for closing the connection. The client need not respond.
    fn send_goodbye(&mut self, out: &mut Outbound, code: i64, reason: &str) {
        self.goodbyes += 1;
        let seq = format!("goodbye-{}", self.goodbyes);
        self.reply(out, Command::ServerGoodbyeRequest, (code, reason), &seq);
    }

    fn handle_package(&mut self, header: &Header<'_>, body: &[u8], out: &mut Outbound) {
        match header.command {
            Command::HeartbeatRequest => self.reply(out, Command::HeartbeatResponse, SUCCESS, &header.seq),
            Command::RecommendRequest => self.recommend(header, body, out),
            Command::HelloRequest => self.hello(header, body, out),
            Command::ClientGoodbyeRequest => self.goodbye(&header.seq, out),
            Command::ServerGoodbyeResponse => {}
            command => match &mut self.state {
                State::Open(dispatcher) => dispatcher.handle_package(header, body, out),
                _ => {
                    if let Some(response) = command.response() {
                        self.reply(out, response, (FAIL, "no session is found"), &header.seq);
                    }
                }
            },
        }
    }

    fn hello(&mut self, header: &Header<'_>, body: &[u8], out: &mut Outbound) {
        let agent = match (&self.state, UserAgent::parse(body)) {
            (State::AwaitingHello, Ok(agent)) => agent,
            (State::AwaitingHello, Err(reason)) => {
                self.reply(out, Command::HelloResponse, (FAIL, &reason), &header.seq);
                self.state = State::Closed;
                // The reason may quote a password, so it is not for the log.
                return out.close(close_code::POLICY, "invalid HELLO_REQUEST");
            }
            _ => {
                let status = (FAIL, "this connection already has a session");
                return self.reply(out, Command::HelloResponse, status, &header.seq);
            }
        };
        out.login = Some(Login { credentials: agent.credentials(), vhost: None });
        self.state = State::LoggingIn { seq: header.seq.to_string(), agent: Box::new(agent) };
    }

    fn recommend(&mut self, header: &Header<'_>, body: &[u8], out: &mut Outbound) {
        let fail = |reason: &str, out: &mut Outbound| {
            self.reply(out, Command::RecommendResponse, (FAIL, reason), &header.seq);
        };
        if let Err(reason) = UserAgent::parse(body) {
            return fail(&reason, out);
        }
        let Some(address) = &self.settings.advertise else {
            return fail("no recommendation: `advertise` is not configured", out);
        };
        let _ = put_package(
            out.buffer(),
            self.generation(),
            |buffer| put_response(buffer, Command::RecommendResponse, SUCCESS, &header.seq),
            |buffer| {
                crate::codec::json::put_json(buffer, address);
                true
            },
        );
        out.end_packet();
    }

    fn goodbye(&mut self, seq: &str, out: &mut Outbound) {
        if let State::Open(dispatcher) = &mut self.state {
            dispatcher.leave(out);
        }
        self.reply(out, Command::ClientGoodbyeResponse, SUCCESS, seq);
        self.state = State::Goodbye { since: None };
    }

    /// Closes a draining connection once it has no pending requests.
    fn close_when_done(&mut self, out: &mut Outbound) {
        if matches!(&self.state, State::Draining { dispatcher, .. } if dispatcher.in_progress() == 0) {
            self.state = State::Closed;
            out.close(close_code::AWAY, "shutdown");
        }
    }

    fn dispatcher(&mut self) -> Option<&mut Dispatcher> {
        match &mut self.state {
            State::Open(dispatcher) | State::Draining { dispatcher, .. } => Some(dispatcher),
            _ => None,
        }
    }

    fn is_full(&self) -> bool {
        matches!(&self.state, State::Open(dispatcher) if dispatcher.in_progress() >= IN_PROGRESS_MAX || dispatcher.is_opening_reply_queue())
    }
}

impl Session for EventMeshSession {
    /// The client sends the first package.
    fn open(&mut self, _out: &mut Outbound) {}

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.has_read = true;
        let mut consumed = 0;
        loop {
            match self.state {
                State::Draining { .. } | State::Closed => {
                    return Ok(Progress { consumed: input.len(), need: 0 });
                }
                State::LoggingIn { .. } => return Ok(Progress { consumed, need: 0 }),
                _ if self.is_full() => return Ok(Progress { consumed, need: 0 }),
                _ => {}
            }
            let rest = input.get(consumed..).unwrap_or_default();
            let (header, body) = match next_package(rest, self.generation) {
                Ok(Decoded::Partial { need }) => return Ok(Progress { consumed, need }),
                Ok(Decoded::Complete { header, body, generation, consumed: bytes }) => {
                    self.generation = Some(generation);
                    consumed += bytes;
                    (header, body)
                }
                Err(error) => {
                    self.send_goodbye(out, FAIL, &error.to_string());
                    return Err(SessionError::new(error.to_string()));
                }
            };
            // Generation A writes `null` where there is no body.
            let body = if body == b"null" { &[] } else { body };
            match Header::parse(header) {
                Ok(header) => self.handle_package(&header, body, out),
                Err(error) => {
                    self.send_goodbye(out, FAIL, &error.to_string());
                    return Err(SessionError::new(error.to_string()));
                }
            }
        }
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let State::LoggingIn { seq, agent } = std::mem::replace(&mut self.state, State::Closed) else {
            // Shutdown began during the login.
            return Ok(());
        };
        match result {
            Ok(welcome) => {
                self.reply(out, Command::HelloResponse, SUCCESS, &seq);
                let has_login = has_login(&welcome.user, welcome.account);
                let dispatcher =
                    Dispatcher::new(&agent, has_login, self.generation(), &self.settings, &self.context);
                self.state = State::Open(Box::new(dispatcher));
                self.client = Some(Box::new(ClientInfo::new(&agent)));
                Ok(())
            }
            // The SDKs always send a name and a password, so fall back to anonymous access where it is
            // allowed.
            Err(error)
                if error.is_unverified()
                    && self.context.anonymous
                    && agent.credentials() != Credentials::Anonymous =>
            {
                out.login = Some(Login { credentials: Credentials::Anonymous, vhost: None });
                let agent = UserAgent { username: None, token: None, ..*agent };
                self.state = State::LoggingIn { seq, agent: Box::new(agent) };
                Ok(())
            }
            Err(error) => {
                let reason = error.to_string();
                self.reply(out, Command::HelloResponse, (FAIL, &reason), &seq);
                Err(SessionError::new(reason))
            }
        }
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        if let Some(dispatcher) = self.dispatcher() {
            dispatcher.effect(effect, out);
        }
        self.close_when_done(out);
        Ok(())
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        if let Some(dispatcher) = self.dispatcher() {
            dispatcher.subscribed(consumer, result.map(drop), out);
        }
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        Ok(match self.dispatcher() {
            Some(dispatcher) => dispatcher.feed(consumer, item, out),
            None => false,
        })
    }

    fn unread(&mut self) {
        self.has_read = true;
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        if std::mem::take(&mut self.has_read) {
            self.last_read = now;
        }
        match &mut self.state {
            State::AwaitingHello | State::LoggingIn { .. } => {
                if now >= HELLO_TIMEOUT {
                    self.send_goodbye(out, FAIL, "timed out waiting for HELLO_REQUEST");
                    return Err(SessionError::new("no HELLO_REQUEST within 30 s"));
                }
                return Ok(HELLO_TIMEOUT - now);
            }
            State::Goodbye { since } => {
                let since = *since.get_or_insert(now);
                if now.saturating_sub(since) >= GOODBYE_TIMEOUT {
                    self.state = State::Closed;
                    out.close(close_code::NORMAL, "goodbye");
                }
                return Ok(TICK);
            }
            State::Draining { since, .. } => {
                let since = *since.get_or_insert(now);
                if now.saturating_sub(since) >= DRAIN_TIMEOUT {
                    return Err(SessionError::new("timed out waiting for pending requests"));
                }
                return Ok(TICK);
            }
            State::Closed => return Ok(Duration::MAX),
            State::Open(dispatcher) => dispatcher.tick(now, out),
        }
        let idle = self.settings.idle_close;
        if !idle.is_zero() && now.saturating_sub(self.last_read) >= idle {
            self.send_goodbye(out, FAIL, "idle timeout: no heartbeat received");
            self.state = State::Closed;
            out.log_error(format_args!("missed heartbeats: nothing received for {} ms", idle.as_millis()));
            out.close(close_code::NORMAL, "idle");
        }
        Ok(TICK)
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        if let Some(client) = &self.client {
            client.describe(details);
        }
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        self.send_goodbye(out, FAIL, &notice.detail);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        self.send_goodbye(out, FAIL, &disconnect.reason);
    }

    fn takes_acked_deliveries(&self) -> bool {
        true
    }

    fn drain(&mut self, out: &mut Outbound) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Closed => return,
            State::Open(mut dispatcher) => {
                self.send_goodbye(out, SUCCESS.0, "graceful normal quit from eventmesh");
                dispatcher.stop(out);
                self.state = State::Draining { dispatcher, since: None };
            }
            State::Draining { dispatcher, since } => self.state = State::Draining { dispatcher, since },
            State::AwaitingHello | State::LoggingIn { .. } | State::Goodbye { .. } => {
                self.send_goodbye(out, SUCCESS.0, "graceful normal quit from eventmesh");
                out.close(close_code::AWAY, "shutdown");
            }
        }
        self.close_when_done(out);
    }
}
