//! The sans-I/O state machine of a TCP connection: framing, authentication and shutdown.
//!
//! A session logs in on `Auth`, or on its first command if the listener allows anonymous clients. After that,
//! it passes commands to the [`Handler`].

use std::task::{Context, Poll};
use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionEnd, Disconnect};
use framegate_adaptor_api::session::{Login, Secret, SessionContext};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{BrokerError, Effect, Principal};
use subtle::ConstantTimeEq as _;

use crate::codec::{Framing, JobCodec, Raw, as_map, next_packet};
use crate::commands::{Command, Fields, Op, command};
use crate::events::Presence;
use crate::handlers::Handler;
use crate::limits::{
    AUTH_FAILURES_MAX, AUTH_TIMEOUT, CREDENTIAL_BYTES_MAX, DRAIN_TIMEOUT, PAYLOAD_BYTES_MAX,
};
use crate::metrics::Transport;
use crate::reply::{ReqId, put_done, put_error};
use crate::services::Services;

/// The tick interval when no deadline is pending.
const TICK_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum State {
    Unauthenticated,
    LoggingIn(LoginAttempt),
    Open,
    /// New commands are discarded. The connection closes when those in progress have been answered.
    Draining {
        /// The time of the first tick in this state.
        since: Option<Duration>,
    },
    Closed,
}

/// The reason for the login in progress.
#[derive(Debug)]
enum LoginAttempt {
    /// A command arrived before any `Auth`.
    Anonymous,
    /// The client sent `Auth`.
    Token(ReqId, Secret),
    /// The token is unknown, but the listener allows anonymous clients.
    AnonymousFallback(ReqId),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PacketOutcome {
    Consumed,
    /// The packet stays in the input until a login or another command completes.
    Deferred,
}

pub(crate) struct BunqueueSession {
    state: State,
    /// Whether clients may connect without credentials.
    anonymous: bool,
    /// The limit that refused an anonymous login, for the command that is read again.
    refusal: Option<String>,
    /// The token that the client logged in with.
    token: Option<Secret>,
    auth_failures: u32,
    handler: Handler,
    presence: Presence,
}

impl BunqueueSession {
    pub(crate) fn new(context: &SessionContext) -> Self {
        let services = Services::get(context.state(), &context.vhost);
        Self {
            state: State::Unauthenticated,
            anonymous: context.anonymous,
            token: None,
            refusal: None,
            auth_failures: 0,
            presence: Presence::new(Transport::Tcp, &services),
            handler: Handler::new(
                services,
                JobCodec::new(&context.adaptors, &context.state).configured(&context.settings),
            ),
        }
    }

    fn on_packet(&mut self, payload: &[u8], out: &mut Outbound) -> PacketOutcome {
        let map = match Raw::parse(payload) {
            Some(raw) => as_map(raw),
            // 0xC1 is reserved in MessagePack. bunqueue treats it as a value that is not a map, not as
            // malformed input.
            None if payload == [0xC1] => None,
            _ => {
                put_error(&ReqId::default(), "Invalid command format", out);
                return PacketOutcome::Consumed;
            }
        };
        let fields = map.map(Fields::new).unwrap_or_default();
        let req_id = ReqId::new(fields.raw("reqId"));
        match fields.text("cmd").filter(|name| !name.is_empty()) {
            Some(name) => self.command(name, req_id, &fields, out),
            None => {
                put_error(&req_id, "Invalid command", out);
                PacketOutcome::Consumed
            }
        }
    }

    fn command(
        &mut self,
        name: &str,
        req_id: ReqId,
        fields: &Fields<'_>,
        out: &mut Outbound,
    ) -> PacketOutcome {
        let command = command(name);
        if matches!(command, Some(Command { op: Op::Auth, .. })) {
            self.auth(req_id, fields, out);
            return PacketOutcome::Consumed;
        }
        if matches!(self.state, State::Unauthenticated) {
            let refusal = self.refusal.take();
            if self.anonymous && refusal.is_none() {
                self.log_in(Credentials::Anonymous, LoginAttempt::Anonymous, out);
                return PacketOutcome::Deferred;
            }
            put_error(&req_id, refusal.as_deref().unwrap_or("Not authenticated"), out);
            return PacketOutcome::Consumed;
        }
        let Some(command) = command else {
            put_error(&req_id, &format!("Unknown command: {name}"), out);
            return PacketOutcome::Consumed;
        };
        if !self.handler.has_capacity() {
            return PacketOutcome::Deferred;
        }
        self.handler.start(command.op, &req_id, fields, out);
        PacketOutcome::Consumed
    }

    fn auth(&mut self, req_id: ReqId, fields: &Fields<'_>, out: &mut Outbound) {
        let token =
            fields.text("token").filter(|token| token.len() <= CREDENTIAL_BYTES_MAX).unwrap_or_default();
        let secret = Secret(token.to_owned());
        if matches!(self.state, State::Unauthenticated) && !token.is_empty() {
            let credentials = Credentials::Token(secret.clone());
            return self.log_in(credentials, LoginAttempt::Token(req_id, secret), out);
        }
        // An anonymous client already has all permissions, so any token is accepted.
        let is_valid = match &self.token {
            Some(expected) => expected.0.as_bytes().ct_eq(token.as_bytes()).into(),
            None => matches!(self.state, State::Open),
        };
        match is_valid {
            true => put_done(&req_id, out),
            false => put_error(&req_id, "Invalid token", out),
        }
    }

    fn log_in(&mut self, credentials: Credentials, attempt: LoginAttempt, out: &mut Outbound) {
        out.login = Some(Login { credentials, vhost: None });
        self.state = State::LoggingIn(attempt);
    }

    fn close_when_done(&mut self, out: &mut Outbound) {
        if matches!(self.state, State::Draining { .. }) && self.handler.is_idle() {
            out.close(close_code::AWAY, "stopping");
            self.state = State::Closed;
        }
    }
}

impl Session for BunqueueSession {
    /// Anonymous login is deferred to the first command, so that a client that starts with `Auth` logs in
    /// only once.
    fn open(&mut self, _out: &mut Outbound) {}

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let mut consumed = 0;
        loop {
            match self.state {
                State::Draining { .. } | State::Closed => {
                    return Ok(Progress { consumed: input.len(), need: 0 });
                }
                State::LoggingIn(_) => return Ok(Progress { consumed, need: 0 }),
                State::Unauthenticated | State::Open => {}
            }
            match next_packet(input.get(consumed..).unwrap_or_default()) {
                Framing::Complete { payload, bytes } => {
                    if self.on_packet(payload, out) == PacketOutcome::Deferred {
                        return Ok(Progress { consumed, need: 0 });
                    }
                    consumed += bytes;
                }
                Framing::Partial { need } => return Ok(Progress { consumed, need }),
                Framing::TooLong { .. } if input.get(consumed) == Some(&b'{') => {
                    let error = "received JSON, but this port expects MessagePack; send JSON lines to the messagex listener";
                    put_error(&ReqId::default(), error, out);
                    return Err(SessionError::new(error));
                }
                Framing::TooLong { bytes } => {
                    let error = format!("Frame too large: {bytes} bytes exceeds maximum {PAYLOAD_BYTES_MAX}");
                    put_error(&ReqId::default(), &error, out);
                    return Err(SessionError::new(format!("packet too large: {bytes} bytes")));
                }
            }
        }
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.handler.set_principal(principal);
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        let attempt = match std::mem::replace(&mut self.state, State::Unauthenticated) {
            State::LoggingIn(attempt) => attempt,
            // Draining started during the login.
            other => {
                self.state = other;
                return Ok(());
            }
        };
        match (result, attempt) {
            (Ok(_), attempt) => {
                self.state = State::Open;
                match attempt {
                    LoginAttempt::Anonymous => {}
                    LoginAttempt::AnonymousFallback(req_id) => put_done(&req_id, out),
                    LoginAttempt::Token(req_id, secret) => {
                        self.token = Some(secret);
                        put_done(&req_id, out);
                    }
                }
            }
            (Err(error), LoginAttempt::Token(req_id, _)) if error.is_unverified() && self.anonymous => {
                self.log_in(Credentials::Anonymous, LoginAttempt::AnonymousFallback(req_id), out);
            }
            (Err(error), attempt) => {
                let text = error.explain("Invalid token");
                match attempt {
                    LoginAttempt::Token(req_id, _) | LoginAttempt::AnonymousFallback(req_id) => {
                        put_error(&req_id, &text, out);
                    }
                    LoginAttempt::Anonymous
                        if matches!(error, LoginError::Broker(BrokerError::Limit { .. })) =>
                    {
                        self.refusal = Some(text);
                    }
                    // The deferred command is rejected when it is read again.
                    LoginAttempt::Anonymous => self.anonymous = false,
                }
                self.auth_failures += 1;
                self.presence.emit_auth_failure();
                if self.auth_failures >= AUTH_FAILURES_MAX {
                    return Err(SessionError::new(format!("{} failed logins", self.auth_failures)));
                }
            }
        }
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        self.handler.effect(effect, out);
        self.close_when_done(out);
        Ok(())
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        put_error(&ReqId::default(), &format!("Connection closed: {}", notice.detail), out);
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        put_error(&ReqId::default(), &format!("Connection closed: {disconnect}"), out);
    }

    fn closed(&mut self, _end: &ConnectionEnd, out: &mut Outbound) {
        self.handler.abandon_pulls(out);
    }

    fn has_pending_work(&self) -> bool {
        self.handler.has_pending_work()
    }

    fn poll_work(&mut self, cx: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        self.handler.poll_work(cx, out).map(|()| self.close_when_done(out))
    }

    fn tick(&mut self, now: Duration, _out: &mut Outbound) -> Result<Duration, SessionError> {
        match &mut self.state {
            State::Unauthenticated | State::LoggingIn(_) if !self.anonymous => {
                if now >= AUTH_TIMEOUT {
                    return Err(SessionError::new("authentication timed out"));
                }
                Ok(AUTH_TIMEOUT - now)
            }
            State::Draining { since } => {
                let since = *since.get_or_insert(now);
                if now.saturating_sub(since) >= DRAIN_TIMEOUT {
                    return Err(SessionError::new("timed out draining commands"));
                }
                Ok(DRAIN_TIMEOUT)
            }
            State::Unauthenticated | State::LoggingIn(_) | State::Open | State::Closed => Ok(TICK_MAX),
        }
    }

    fn drain(&mut self, out: &mut Outbound) {
        if matches!(self.state, State::Closed | State::Draining { .. }) {
            return;
        }
        self.state = State::Draining { since: None };
        // A reply that storage delays may outlast the broker, or the gateway that forwards this client.
        self.handler.abandon_pulls(out);
        self.close_when_done(out);
    }
}
