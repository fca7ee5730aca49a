//! The sans-I/O state machine of a connection: packet input, login and shutdown.
//!
//! AUTH starts the login. If anonymous access is allowed, so does the first command that needs the broker.
//! Three failed logins close the connection. An SDK's greeting precedes AUTH, and grants only anonymous access.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{Login, Packet as ParsedPacket, SessionContext, Subscribed};
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::internal::Reason;
use framegate_broker::{BrokerError, ConsumerId, Cursor, Effect, FeedItem, Kind, Name, Principal};
use serde_json::json;
use uuid::Uuid;

use crate::blocked::{Blocked, put_notice};
use crate::codec::{next_packet, put_event, put_failure, put_success};
use crate::commands::{
    Call, Dialect, Op, SDK_PREFETCH, greeting_json, parse_greeting, parse_login, pong_json, welcome_json,
};
use crate::envelope::{self, Envelope};
use crate::errors::{Code, Failure};
use crate::handler::Handler;
use crate::limits::{
    ACK_CHECKS_PER_TIMEOUT, AUTH_FAILURES_MAX, AUTH_TIMEOUT, BAD_JSON_MAX, BLOCKED_NOTICE_INTERVAL,
    COMMANDS_IN_PROGRESS_MAX, DRAIN_TIMEOUT, SAFE_DELIVERY_BYTES,
};
use crate::lines::{LineReader, detect_framing};
use crate::mistakes;
use crate::output::{Framing, Output, PendingWarnings};
use crate::schema::{Key, Payload};
use crate::settings::Settings;

/// The tick interval of an idle connection.
const TICK_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum State {
    AwaitingAuth,
    /// Holds the request id of AUTH, or `None` for an implicit anonymous login.
    LoggingIn(Option<Arc<str>>),
    Open,
    /// New commands are ignored. The connection closes when those in progress have completed.
    Draining {
        /// The request id of DISCONNECT, which gets the last response.
        disconnect_id: Option<Arc<str>>,
        /// When draining began. Set by the first tick in this state.
        since: Option<Duration>,
    },
    Closed,
}

enum PacketOutcome {
    Consumed,
    /// The packet must be read again after the login.
    RetryAfterLogin,
    /// The packet must be read again once the commands or deliveries in progress, or blocked ones, have completed.
    RetryWhenIdle,
}

pub(crate) struct MessagexSession {
    state: State,
    /// Selected by the connection's first byte.
    framing: Option<Framing>,
    lines: LineReader,
    warnings: PendingWarnings,
    /// Whether anonymous logins are allowed.
    anonymous: bool,
    has_layers: bool,
    /// The limit that refused an implicit login, for the command that is read again.
    refusal: Option<Box<Failure>>,
    settings: Settings,
    handler: Handler,
    /// The commands that wait for the end of an alarm.
    blocked: Option<Box<Blocked>>,
    has_input_ended: bool,
    /// The number of consecutive invalid JSON payloads.
    bad_json: u32,
    auth_failures: u32,
    /// The `returnEvents` option of the AUTH in progress.
    return_events: bool,
    /// The name from an SDK's greeting, or the `clientId` of AUTH.
    client_name: Option<String>,
    /// Whether the greeting was the latest command, apart from pings.
    has_greeted: bool,
    /// Whether input has arrived since the last tick.
    received_input: bool,
    last_input: Duration,
    last_tick: Duration,
    /// The time in which the broker could not serve this client, which ack timeouts do not count.
    unserved: Duration,
}

impl MessagexSession {
    pub(crate) fn new(context: &SessionContext) -> Self {
        Self {
            state: State::AwaitingAuth,
            framing: None,
            lines: LineReader::default(),
            warnings: PendingWarnings::default(),
            anonymous: context.anonymous,
            has_layers: context.adaptors.has_layers(),
            // The settings were validated at startup.
            settings: Settings::parse(&context.settings).unwrap_or_default(),
            handler: Handler::new(context, Uuid::new_v4().as_u64_pair().0),
            blocked: None,
            has_input_ended: false,
            bad_json: 0,
            refusal: None,
            auth_failures: 0,
            return_events: false,
            client_name: None,
            has_greeted: false,
            received_input: false,
            last_input: Duration::ZERO,
            last_tick: Duration::ZERO,
            unserved: Duration::ZERO,
        }
    }

    fn handle_packet(&mut self, payload: &[u8], out: &mut Output<'_>) -> Result<PacketOutcome, SessionError> {
        // Only a blank line is empty.
        if payload.is_empty() {
            return Ok(PacketOutcome::Consumed);
        }
        let line = (out.framing == Framing::Lines).then(|| self.lines.number());
        let envelope = match envelope::parse(payload, line) {
            Ok(envelope) => envelope,
            Err(mut invalid) => {
                let is_fatal = invalid.failure.code == Code::InvalidJson && self.bad_json >= BAD_JSON_MAX;
                if is_fatal && out.flush_deliveries() {
                    return Ok(PacketOutcome::RetryWhenIdle);
                }
                if self.handler.dialect == Dialect::Sdk && invalid.failure.code == Code::UnknownCommand {
                    invalid.failure.sdk_code = Some("ERR_UNKNOWN_COMMAND");
                }
                put_failure(invalid.request_id.as_deref(), &invalid.failure, out);
                return self.count_bad_json(invalid.failure.code);
            }
        };
        self.bad_json = 0;
        let op = envelope.command.op;
        if self.blocked.is_none()
            && op.is_publish()
            && matches!(self.state, State::Open)
            && let Some(alarm) = out.blocked()
        {
            self.blocked.get_or_insert_default().alarm = Some(alarm);
            self.handler.tell_blocked(true, out);
        }
        let Some(blocked) = self.blocked.as_mut().filter(|_| op != Op::Ping) else {
            return Ok(self.run(&envelope, out));
        };
        let was_full = blocked.is_full;
        if blocked.push(payload, line, out) {
            return Ok(PacketOutcome::Consumed);
        }
        out.tick |= !was_full;
        Ok(PacketOutcome::RetryWhenIdle)
    }

    /// Starts a command, or answers it.
    fn run(&mut self, envelope: &Envelope<'_>, out: &mut Output<'_>) -> PacketOutcome {
        let request_id = &*envelope.request_id;
        if self.handler.in_progress.contains(request_id) {
            let message = format!("Request {request_id} is in progress");
            put_failure(Some(request_id), &Failure::new(Code::DuplicateRequest, message), out);
            return PacketOutcome::Consumed;
        }
        if self.start_implicit_login(envelope, out) {
            return PacketOutcome::RetryAfterLogin;
        }
        // Subscriptions bypass the order of requests, so TOPIC_SUBSCRIBE runs alone.
        let op = envelope.command.op;
        // An SDK's CONSUME may be answered with an existing consumer, so the set of consumers must be certain.
        let must_wait = op == Op::TopicSubscribe
            || (op == Op::Consume
                && self.handler.dialect == Dialect::Sdk
                && self.handler.consumers.is_changing());
        if must_wait && !self.handler.in_progress.is_empty() {
            return PacketOutcome::RetryWhenIdle;
        }
        if let Err(failure) = self.command(envelope, out) {
            // Between the greeting and the login, the dialect has not been selected yet.
            let is_logging_in = envelope.name == "AUTH" || matches!(self.state, State::AwaitingAuth);
            let is_sdk =
                (self.has_greeted && is_logging_in) || (op == Op::Auth && failure.field == "clientName");
            let dialect = if is_sdk { Dialect::Sdk } else { self.handler.dialect };
            put_failure(Some(request_id), &dialect.translate(op, failure), out);
        }
        PacketOutcome::Consumed
    }

    fn may_start_command(&self) -> bool {
        self.handler.in_progress.len() < COMMANDS_IN_PROGRESS_MAX
            && self.handler.topics.starting.is_none()
            && !self.handler.is_joining
    }

    /// Starts the kept commands that no alarm blocks any more. Returns whether anything has changed.
    fn resume_blocked(&mut self, out: &mut Output<'_>) -> bool {
        let Some(mut blocked) = self.blocked.take() else { return false };
        let was_waiting = blocked.alarm.is_some();
        // A client that has only closed its side cannot be told from one that has left.
        if was_waiting && self.has_input_ended {
            let message =
                "The connection was closed while publishers were blocked, so the command did not run";
            self.refuse_blocked(&blocked, &Failure::new(Code::PublishersBlocked, message), out);
            self.state = State::Draining { disconnect_id: None, since: None };
            self.close_when_done(out);
            return true;
        }
        let count = blocked.commands.len();
        if was_waiting && out.blocked().is_none() {
            blocked.alarm = None;
            self.handler.tell_blocked(false, out);
        }
        while blocked.alarm.is_none()
            && matches!(self.state, State::Open)
            && self.may_start_command()
            && let Some(command) = blocked.commands.front()
            && let Ok(envelope) = envelope::parse(&command.payload, command.line)
        {
            if let Some(alarm) = out.blocked().filter(|_| envelope.command.op.is_publish()) {
                blocked.alarm = Some(alarm);
                out.tick |= blocked.is_full;
                self.handler.tell_blocked(true, out);
                break;
            }
            if !matches!(self.run(&envelope, out), PacketOutcome::Consumed) {
                break;
            }
            blocked.commands.pop_front();
        }
        let has_changed = blocked.commands.len() < count || blocked.alarm.is_some() != was_waiting;
        let is_done = blocked.commands.is_empty() && blocked.alarm.is_none();
        // Commands behind DISCONNECT are ignored, as are those behind an SDK's failed login.
        if !is_done && matches!(self.state, State::Open | State::LoggingIn(_)) {
            self.blocked = Some(blocked);
        }
        has_changed
    }

    fn refuse_blocked(&self, blocked: &Blocked, failure: &Failure, out: &mut Output<'_>) {
        for command in &blocked.commands {
            if let Ok(Envelope { request_id, command, .. }) = envelope::parse(&command.payload, command.line)
            {
                let failure = self.handler.dialect.translate(command.op, failure.clone());
                put_failure(Some(&request_id), &failure, out);
            }
        }
    }

    /// Counts consecutive invalid JSON payloads, and fails the session when they exceed `BAD_JSON_MAX`.
    fn count_bad_json(&mut self, code: Code) -> Result<PacketOutcome, SessionError> {
        if code != Code::InvalidJson {
            self.bad_json = 0;
            return Ok(PacketOutcome::Consumed);
        }
        self.bad_json += 1;
        if self.bad_json > BAD_JSON_MAX {
            return Err(SessionError::new(format!(
                "{} consecutive payloads were invalid JSON",
                self.bad_json
            )));
        }
        Ok(PacketOutcome::Consumed)
    }

    /// Starts an anonymous login if the command needs one, and returns whether it did.
    fn start_implicit_login(&mut self, envelope: &Envelope<'_>, out: &mut Output<'_>) -> bool {
        let allowed_before_login = matches!(envelope.command.op, Op::Auth | Op::Ping | Op::Disconnect);
        if allowed_before_login
            || !self.anonymous
            || self.refusal.is_some()
            || !matches!(self.state, State::AwaitingAuth)
        {
            return false;
        }
        out.login = Some(Login { credentials: Credentials::Anonymous, vhost: None });
        self.state = State::LoggingIn(None);
        true
    }

    fn command(&mut self, envelope: &Envelope<'_>, out: &mut Output<'_>) -> Result<(), Failure> {
        let request_id = &*envelope.request_id;
        let op = envelope.command.op;
        if matches!(self.state, State::AwaitingAuth) && !matches!(op, Op::Auth | Op::Ping | Op::Disconnect) {
            let unauthorized = || Failure::new(Code::Unauthorized, "AUTH must come first");
            return Err(self.refusal.take().map_or_else(unauthorized, |failure| *failure));
        }
        self.has_greeted &= matches!(op, Op::Auth | Op::Ping);
        if matches!(self.state, State::AwaitingAuth)
            && envelope.name == "CONNECT"
            && let Some(client_name) = parse_greeting(envelope.payload)?
        {
            let client_name = self.client_name.insert(client_name);
            self.has_greeted = true;
            // Where anonymous access is allowed, a greeting is also a login.
            if !self.anonymous {
                put_success(request_id, out, &greeting_json(client_name));
                return Ok(());
            }
        }
        let payload = match &envelope.members {
            Some(members) if self.handler.dialect == Dialect::Standard => {
                members.parse().map_err(|failure| envelope.command.advise(failure))?
            }
            _ => self.handler.dialect.parse(envelope.command, envelope.payload)?,
        };
        out.warn(request_id, mistakes::find(op, &payload), &self.handler.server);
        match op {
            Op::Ping => {
                put_success(request_id, out, &pong_json());
                out.request_feed_positions();
            }
            Op::Auth => self.auth(request_id, &payload, self.has_greeted && envelope.name == "AUTH", out)?,
            Op::Disconnect => {
                self.state = State::Draining { disconnect_id: Some(Arc::from(request_id)), since: None };
                self.close_when_done(out);
            }
            _ => self.handler.start(op, &mut Call { request_id, payload: &payload, out })?,
        }
        Ok(())
    }

    /// Starts a login. An SDK's AUTH selects its dialect, and replaces the anonymous login of its greeting.
    fn auth(
        &mut self,
        request_id: &str,
        payload: &Payload<'_>,
        is_sdk: bool,
        out: &mut Output<'_>,
    ) -> Result<(), Failure> {
        if !is_sdk && !matches!(self.state, State::AwaitingAuth) {
            return Err(Failure::new(Code::PreconditionFailed, "This connection is logged in already"));
        }
        let login = parse_login(payload, self.anonymous)?;
        if is_sdk {
            self.has_greeted = false;
            self.handler.dialect = Dialect::Sdk;
            self.handler.format.dialect = Dialect::Sdk;
            self.handler.prefetch = SDK_PREFETCH;
        }
        if let Some(name) = payload.text(Key::ClientId).filter(|name| !name.is_empty()) {
            self.client_name = Some(name.to_owned());
        }
        self.return_events = payload.flag(Key::ReturnEvents);
        self.state = State::LoggingIn(Some(Arc::from(request_id)));
        out.login = Some(login);
        Ok(())
    }

    /// Closes a draining connection once no command is in progress, and no auto-ack delivery is on its way.
    fn close_when_done(&mut self, out: &mut Output<'_>) {
        if !self.handler.in_progress.is_empty() {
            return;
        }
        if let State::Draining { disconnect_id, .. } = &self.state
            && !out.flush_deliveries()
        {
            if let Some(request_id) = disconnect_id {
                put_success(request_id, out, &json!({}));
            }
            out.close(close_code::NORMAL, "");
            self.state = State::Closed;
        }
    }

    fn is_idle(&self, now: Duration) -> bool {
        let idle = self.settings.idle_close;
        let is_receiving = !self.handler.consumers.is_empty() || !self.handler.topics.is_empty();
        !idle.is_zero()
            && !is_receiving
            && self.blocked.is_none()
            && now.saturating_sub(self.last_input) >= idle
    }

    fn read_packets(&mut self, input: &[u8], out: &mut Output<'_>) -> Result<Progress, SessionError> {
        self.resume_blocked(out);
        let mut consumed = 0;
        loop {
            match self.state {
                State::Draining { .. } | State::Closed => {
                    return Ok(Progress { consumed: input.len(), need: 0 });
                }
                State::LoggingIn(_) => return Ok(Progress { consumed, need: 0 }),
                State::AwaitingAuth | State::Open => {}
            }
            // After an alarm, the kept commands go first.
            if !self.may_start_command()
                || self.blocked.as_ref().is_some_and(|blocked| blocked.alarm.is_none())
            {
                return Ok(Progress { consumed, need: 0 });
            }
            let rest = input.get(consumed..).unwrap_or_default();
            let packet = match out.framing {
                Framing::LengthPrefix => next_packet(rest),
                Framing::Lines => self.lines.peek(rest),
            };
            match packet {
                Ok(ParsedPacket::Whole { payload, consumed: bytes }) => {
                    match self.handle_packet(payload, out)? {
                        PacketOutcome::Consumed => {
                            consumed += bytes;
                            self.lines.advance();
                        }
                        PacketOutcome::RetryAfterLogin => {}
                        PacketOutcome::RetryWhenIdle => return Ok(Progress { consumed, need: 0 }),
                    }
                }
                Ok(ParsedPacket::Partial { need }) => return Ok(Progress { consumed, need }),
                Err(_) if out.flush_deliveries() => return Ok(Progress { consumed, need: 0 }),
                Err(failure) => {
                    self.report_oversized(&failure, rest, out);
                    put_failure(None, &failure, out);
                    return Err(SessionError::new(failure.to_string()));
                }
            }
        }
    }

    /// Lists an oversized packet as a problem, if its sender may use the broker.
    fn report_oversized(&self, failure: &Failure, input: &[u8], out: &mut Output<'_>) {
        // As a first packet, a length above 16 MiB is usually the start of another protocol.
        let is_packet = out.framing == Framing::Lines || input.first() == Some(&0);
        let is_client = matches!(self.state, State::Open) || (self.anonymous && is_packet);
        if failure.code == Code::FrameTooLarge && is_client {
            out.report_bad_input(Reason::TooLarge, &failure.message);
        }
    }

    fn finish_login(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Output<'_>,
    ) -> Result<(), SessionError> {
        let request_id = match &mut self.state {
            State::LoggingIn(request_id) => request_id.take(),
            // Shutdown began during the login.
            _ => return Ok(()),
        };
        match result {
            Ok(welcome) => {
                self.state = State::Open;
                self.handler.user = welcome.user.clone();
                self.handler.vhost = welcome.vhost.clone();
                self.handler.may_use_default_exchange =
                    self.handler.may_write(Kind::Exchange, &Name::default());
                self.handler.return_events = self.return_events;
                if let Some(request_id) = request_id {
                    let mut response = welcome_json(&welcome);
                    if self.has_greeted {
                        response["clientName"] = json!(self.client_name);
                    }
                    if self.handler.dialect == Dialect::Sdk {
                        response["authenticated"] = true.into();
                        response["username"] = welcome.user.as_str().into();
                    }
                    put_success(&request_id, out, &response);
                }
            }
            Err(error) => {
                self.state = State::AwaitingAuth;
                self.auth_failures += 1;
                let is_limit = matches!(error, LoginError::Broker(BrokerError::Limit { .. }));
                let failure = Failure::from(error);
                match request_id {
                    Some(request_id) => put_failure(
                        Some(&request_id),
                        &self.handler.dialect.translate(Op::Auth, failure),
                        out,
                    ),
                    None if is_limit => self.refusal = Some(Box::new(failure)),
                    // The waiting command is read again and fails with UNAUTHORIZED.
                    None => self.anonymous = false,
                }
                if self.auth_failures >= AUTH_FAILURES_MAX {
                    return Err(SessionError::new(format!("{} logins were refused", self.auth_failures)));
                }
            }
        }
        Ok(())
    }

    /// Calls `write` with an output that has this connection's framing and warnings.
    fn with_output<T>(
        &mut self,
        out: &mut Outbound,
        write: impl FnOnce(&mut Self, &mut Output<'_>) -> T,
    ) -> T {
        let framing = self.framing.unwrap_or_default();
        let mut warnings = std::mem::take(&mut self.warnings);
        let result = write(self, &mut Output::new(out, framing, &mut warnings));
        self.warnings = warnings;
        result
    }
}

impl Session for MessagexSession {
    /// The anonymous login waits for the first command, so that a client that sends AUTH logs in only once.
    fn open(&mut self, _out: &mut Outbound) {}

    fn may_select_vhost(&self) -> bool {
        matches!(self.state, State::AwaitingAuth)
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        self.received_input = true;
        self.framing = self.framing.or_else(|| detect_framing(input));
        self.with_output(out, |session, out| session.read_packets(input, out))
    }

    fn input_ended(&mut self) -> bool {
        self.has_input_ended = true;
        self.lines.end_input();
        self.framing == Some(Framing::Lines)
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.handler.principal = Some(principal.clone());
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.with_output(out, |session, out| session.finish_login(result, out))
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        self.with_output(out, |session, out| {
            session.handler.effect(effect, out);
            session.close_when_done(out);
            Ok(())
        })
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.with_output(out, |session, out| {
            session.handler.subscribed(consumer, result, out);
            // Many subscribers send no further command.
            session.handler.in_progress.shrink();
            session.close_when_done(out);
            Ok(())
        })
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        self.with_output(out, |session, out| {
            if session.handler.topic_item(consumer, item, out) {
                return Ok(true);
            }
            Ok(match item {
                FeedItem::Event(event) => session.handler.stream_event(consumer, event, out),
                // The client can detect the gap from the offsets.
                FeedItem::Lost { .. } => true,
            })
        })
    }

    fn feed_position(&mut self, consumer: ConsumerId, cursor: Cursor, out: &mut Outbound) {
        // The response to DISCONNECT is the last packet.
        if !matches!(self.state, State::Closed) {
            self.with_output(out, |session, out| session.handler.topic_position(consumer, cursor, out));
        }
    }

    fn subscriptions_max(&self) -> usize {
        self.handler.topics.feeds_max()
    }

    /// Makes the driver wait for TOPIC_SUBSCRIBE and the commands behind it if the client has half-closed.
    fn has_pending_work(&self) -> bool {
        self.handler.topics.starting.is_some() || self.blocked.is_some()
    }

    fn poll_work(&mut self, cx: &mut Context<'_>, out: &mut Outbound) -> Poll<()> {
        if self.with_output(out, Self::resume_blocked) {
            return Poll::Ready(());
        }
        let Some(alarm) = self.blocked.as_mut().and_then(|blocked| blocked.alarm.as_mut()) else {
            return Poll::Pending;
        };
        std::task::ready!(alarm.as_mut().poll(cx));
        // A future must not be polled again, and the next alarm may have begun already.
        *alarm = out.blocked().unwrap_or_else(|| Box::pin(std::future::ready(())));
        Poll::Ready(())
    }

    fn woken(&mut self, out: &mut Outbound) -> Result<(), SessionError> {
        self.with_output(out, |session, out| {
            session.close_when_done(out);
            Ok(())
        })
    }

    fn unread(&mut self) {
        self.received_input = true;
    }

    fn unserved(&mut self, duration: Duration) {
        self.unserved += duration;
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        if std::mem::take(&mut self.received_input) {
            self.last_input = now;
        }
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.last_tick, now));
        if self.blocked.is_some() {
            // An ACK waits behind a blocked publish, so a timeout would use up the message's deliveries.
            self.unserved += elapsed;
        }
        match &mut self.state {
            State::AwaitingAuth | State::LoggingIn(_) if !self.anonymous => {
                if now >= AUTH_TIMEOUT {
                    let failure = Failure::new(Code::Unauthorized, "Timed out waiting for AUTH");
                    self.with_output(out, |_, out| put_failure(None, &failure, out));
                    return Err(SessionError::new("no AUTH within 10 s"));
                }
                return Ok(AUTH_TIMEOUT - now);
            }
            State::Draining { since, .. } => {
                let since = *since.get_or_insert(now);
                if now.saturating_sub(since) >= DRAIN_TIMEOUT {
                    return Err(SessionError::new("timed out waiting for commands in progress"));
                }
                return Ok(DRAIN_TIMEOUT);
            }
            State::AwaitingAuth | State::LoggingIn(_) | State::Open | State::Closed => {}
        }
        out.request_feed_positions();
        if self.is_idle(now) {
            out.close(close_code::NORMAL, "idle");
            self.state = State::Closed;
        }
        let Settings { idle_close, ack_timeout } = self.settings;
        let mut wait = if idle_close.is_zero() { TICK_MAX } else { TICK_MAX.min(idle_close) };
        if self.handler.dialect == Dialect::Sdk && !ack_timeout.is_zero() {
            let served = now.saturating_sub(self.unserved);
            self.with_output(out, |session, out| session.handler.requeue_overdue(served, ack_timeout, out));
            wait = wait.min(ack_timeout / ACK_CHECKS_PER_TIMEOUT);
        }
        // The end of the input is out of sight, so only a failed write shows that the client has left.
        if self.blocked.as_ref().is_some_and(|blocked| blocked.is_full && blocked.alarm.is_some()) {
            self.with_output(out, |_, out| put_notice(true, out));
            wait = wait.min(BLOCKED_NOTICE_INTERVAL);
        }
        Ok(wait)
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name.clone_from(&self.client_name);
        details.consumer_tags.extend(self.handler.consumers.tags().map(|(id, tag)| (id.0, tag.to_owned())));
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        self.with_output(out, |_, out| {
            if disconnect.is_access_lost() {
                put_failure(None, &Failure::new(Code::Unauthorized, disconnect.reason.clone()), out);
            } else {
                put_event(
                    "SERVER_SHUTDOWN",
                    out,
                    &json!({"reason": "CONNECTION_FORCED", "message": disconnect.reason}),
                );
            }
        });
    }

    fn input_refused(&mut self, notice: &CloseNotice, out: &mut Outbound) {
        let code = if notice.code == "too_large" { Code::FrameTooLarge } else { Code::InvalidMessage };
        let rule = match self.framing.unwrap_or_default() {
            Framing::LengthPrefix => "a length is big-endian, and does not count its own four bytes",
            Framing::Lines => "a command ends with a line feed",
        };
        let failure = Failure::new(code, format!("{} ({rule})", notice.detail));
        self.with_output(out, |_, out| put_failure(None, &failure, out));
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        Some(if self.has_layers { (0, 0) } else { SAFE_DELIVERY_BYTES })
    }

    fn drain(&mut self, out: &mut Outbound) {
        self.with_output(out, |session, out| {
            if matches!(session.state, State::Closed) {
                return;
            }
            put_event("SERVER_SHUTDOWN", out, &json!({"reason": "SHUTDOWN"}));
            if let Some(blocked) = session.blocked.take() {
                session.refuse_blocked(&blocked, &BrokerError::Stopping.into(), out);
            }
            if !matches!(session.state, State::Draining { .. }) {
                session.state = State::Draining { disconnect_id: None, since: None };
            }
            session.close_when_done(out);
        });
    }
}
