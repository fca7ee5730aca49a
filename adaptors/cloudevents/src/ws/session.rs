//! The `framegate.v1.json` session, which dispatches operations. It performs no I/O.

mod login;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use framegate_adaptor_api::connections::{CloseNotice, ConnectionDetails, Disconnect};
use framegate_adaptor_api::session::{SessionContext, Subscribed};
use framegate_adaptor_api::util::now_ms;
use framegate_adaptor_api::{
    Credentials, LoginError, Outbound, Progress, Session, SessionError, Welcome, close_code,
};
use framegate_broker::{
    BrokerError, CancelReason, ConsumerId, Cursor, Effect, FeedItem, Lease, Name, Outcome, PresenceEvent,
    Principal, Query, Reply, Request, Settle,
};
use serde_json::json;

use self::login::Refresh;
use super::calls::Calls;
use super::op::{CallRequest, Command, Op, bad_request, parse};
use super::pipeline::{Pending, Pipeline, Ticket};
use super::publish::Publisher;
use super::subscriptions::{Controlled, Subscriptions};
use super::write::{array_segments, error, message, notice, open_member, send};
use crate::codec::Codec;
use crate::expiry::ExpiryWarning;
use crate::http::batch::{self, Label};
use crate::http::problem::Problem;
use crate::http::publish::PreparedEvent;
use crate::http::topic_info::{hide_members, presence_json};
use crate::limits::{INFLIGHT_MAX, INVALID_JSON_MAX, LOGIN_WAIT, SUBSCRIPTIONS_MAX};
use crate::source::Source;

/// The reconnection delay that the shutdown notice suggests.
const RECONNECT_MS: u64 = 5000;

enum State {
    /// Holds the upgrade request's credentials. Without any, the first operation determines the login.
    Unauthenticated(Option<Box<Credentials>>),
    /// Holds the operations that arrived before the login completed.
    LoggingIn(Vec<Command>),
    Authenticated(Welcome),
    Closing,
}

/// How far the client has been told that the connection closes.
enum Farewell {
    None,
    /// The session has asked for a close, which has this code.
    Due(&'static str),
    Sent,
}

pub(super) struct JsonSession {
    codec: Arc<Codec>,
    allows_anonymous: bool,
    /// The vhost that the upgrade request selected.
    vhost: Option<Name>,
    state: State,
    /// The cookie's token or anonymous access, for a client that sends no token.
    default_login: Option<Box<Credentials>>,
    refresh: Option<Box<Refresh>>,
    /// Taken when the warning is sent.
    expiry: Option<ExpiryWarning>,
    /// The age of the connection at which positions are next reported. Set while topics are subscribed.
    positions_at: Option<Duration>,
    farewell: Farewell,
    client_name: Option<Box<str>>,
    principal: Option<Principal>,
    /// Whether the latest login may lack a right of the one before, which ends the topic subscriptions.
    has_lost_rights: bool,
    publisher: Arc<Publisher>,
    pipeline: Pipeline,
    subscriptions: Subscriptions,
    calls: Calls,
    malformed_messages: u32,
    is_draining: bool,
}

impl JsonSession {
    pub(super) fn new(
        context: &SessionContext,
        codec: Arc<Codec>,
        credentials: Option<Credentials>,
        vhost: Option<Name>,
    ) -> Self {
        Self {
            publisher: Publisher::of(context),
            subscriptions: Subscriptions::new(context, Arc::clone(&codec)),
            codec,
            allows_anonymous: context.anonymous,
            vhost,
            state: State::Unauthenticated(credentials.map(Box::new)),
            default_login: None,
            refresh: None,
            expiry: None,
            positions_at: None,
            farewell: Farewell::None,
            client_name: None,
            principal: None,
            has_lost_rights: false,
            pipeline: Pipeline::default(),
            calls: Calls::default(),
            malformed_messages: 0,
            is_draining: false,
        }
    }

    /// Closes the connection. The notice that precedes the close frame has `code`.
    fn close(&mut self, close_code: u16, code: &'static str, reason: &str, out: &mut Outbound) {
        self.state = State::Closing;
        if let Farewell::None = self.farewell {
            self.farewell = Farewell::Due(code);
        }
        out.close(close_code, reason);
    }

    fn welcome(&mut self, ticket: Ticket) {
        let connection = if let State::Authenticated(login) = &self.state { login.connection.0 } else { 0 };
        let settings = self.publisher.settings();
        let mut members = json!({
            "session": format!("s{connection}"),
            "heartbeat": settings.heartbeat_s.clamp(1, 3600),
            "limits": {
                "maxMessage": settings.event_bytes_max,
                "maxInflight": INFLIGHT_MAX,
                "maxSubs": SUBSCRIPTIONS_MAX,
            },
            "resumed": false,
        });
        if self.principal.as_ref().is_some_and(Principal::is_anonymous_reader) {
            members["anonymous"] = true.into();
        }
        self.pipeline.respond(ticket, "welcome", members);
    }

    fn execute_all(&mut self, commands: Vec<Command>, out: &mut Outbound) {
        let mut commands = commands.into_iter();
        while let Some(Command { id, mut op, warnings }) = commands.next() {
            if self.pipeline.is_full() {
                let detail = format!("more than {INFLIGHT_MAX} operations are outstanding");
                op = Err(Problem { retry_after_s: Some(1), ..Problem::new(429, "too_many", detail) });
            }
            warnings.log(&self.codec.state);
            let ticket = Ticket { warnings, ..self.pipeline.reserve(id) };
            match op {
                Ok(op) => self.execute(op, ticket, out),
                Err(problem) => self.pipeline.fail(ticket, problem),
            }
            if let Some(refresh) = &mut self.refresh {
                refresh.defer(&mut commands);
            }
        }
        self.flush(out);
    }

    fn execute(&mut self, op: Op, mut ticket: Ticket, out: &mut Outbound) {
        let pipeline = &mut self.pipeline;
        match op {
            Op::Hello { token, client } => {
                self.client_name = client.or(self.client_name.take());
                match token {
                    None => self.welcome(ticket),
                    Some(token) => self.begin_refresh(ticket, token, true, out),
                }
            }
            Op::Refresh { token } => self.begin_refresh(ticket, token, false, out),
            Op::Subscribe(request) => {
                if let (Source::Topics(patterns, ..), Some(principal), State::Authenticated(login)) =
                    (&request.source, &self.principal, &self.state)
                    && let Err(error) = principal.check_patterns(patterns, &login.vhost)
                {
                    out.report_refusal(&error);
                    return pipeline.fail(Ticket { sub: Some(request.sub), ..ticket }, error);
                }
                self.subscriptions.subscribe(request, ticket, pipeline, out);
            }
            Op::Control { sub, control, report } => {
                match self.subscriptions.control(ticket.sub.insert(sub), control, pipeline, out) {
                    Ok(Controlled::Settle(settle)) => {
                        let is_batch = matches!(&settle.lease, Lease::Positions(_, all) if all.len() > 1)
                            && !matches!(settle.outcome, Outcome::Extend { .. })
                            && report.is_none();
                        let batch = is_batch.then(|| Box::new(settle.clone()));
                        let settle = Settle { report: report.map(|report| *report), ..settle };
                        pipeline.submit(Request::Settle(settle), Pending::Settle { ticket, batch }, out);
                    }
                    Ok(Controlled::Prefetch(consumer, credit)) => {
                        pipeline.submit(Request::Credit(credit), Pending::Prefetch(ticket, consumer), out);
                    }
                    Ok(Controlled::Done) => pipeline.succeed(ticket, ()),
                    Err(problem) => pipeline.fail(ticket, problem),
                }
            }
            Op::Publish { topic, json, single, is_ephemeral } => {
                let events = self.publisher.split(json, single);
                match events.and_then(|events| self.prepare(topic.as_deref(), &events, single)) {
                    Ok(events) if events.is_empty() => self.pipeline.succeed(ticket, json!({"accepted": 0})),
                    Ok(mut events) => {
                        if is_ephemeral {
                            events = events.into_iter().map(PreparedEvent::into_ephemeral).collect();
                        }
                        let batch = (!single).then(|| events.iter().map(Label::of).collect());
                        self.pipeline.submit(batch::request(events), Pending::Publish { ticket, batch }, out);
                    }
                    Err(problem) => self.pipeline.fail(ticket, problem),
                }
            }
            Op::Request(request) => {
                match self.call(&ticket, request, out) {
                    // The reply is written out of order, so that it delays no other response.
                    Ok(()) => self.pipeline.complete(ticket, Vec::new()),
                    Err(problem) => self.pipeline.fail(ticket, problem),
                }
            }
            Op::History(request, accept) => {
                let pending = Pending::History { ticket, reverse: request.reverse, accept };
                pipeline.submit(Request::Query(Query::History(request.query)), pending, out);
            }
            Op::Presence(request) => {
                out.prefetch_present_users(request.after.as_deref(), request.limit);
                let query = Request::Query(Query::Presence(request.topic.clone()));
                pipeline.submit(query, Pending::Presence { ticket, request }, out);
            }
            Op::Ping => pipeline.respond(ticket, "pong", ()),
            Op::Pong => pipeline.complete(ticket, Vec::new()),
        }
    }

    fn prepare(
        &self,
        topic: Option<&str>,
        events: &[Bytes],
        single: bool,
    ) -> Result<Vec<PreparedEvent>, Problem> {
        let State::Authenticated(login) = &self.state else { return Err(LoginError::Required.into()) };
        self.publisher.read(topic, events, single, &login.vhost, &login.user)
    }

    fn call(&mut self, ticket: &Ticket, request: CallRequest, out: &mut Outbound) -> Result<(), Problem> {
        let id = ticket.id.as_deref().ok_or_else(|| bad_request("request requires an id"))?;
        let CallRequest { topic, event, timeout, accept } = request;
        self.prepare(topic.as_deref(), &[event], true)?
            .into_iter()
            .try_for_each(|event| self.calls.start(id, timeout, accept, event, &mut self.pipeline, out))
    }

    fn on_reply(&mut self, pending: Pending, result: Result<Reply, BrokerError>, out: &mut Outbound) {
        let pipeline = &mut self.pipeline;
        let codec = &self.codec;
        match (pending, result) {
            (Pending::Publish { ticket, batch: None }, Ok(Reply::Published(published))) => {
                let offset = published.offset.map(|offset| offset.0.to_string());
                let mut members = json!({"offset": offset, "duplicate": published.duplicate});
                if let Some(cursor) = published.cursor {
                    members["cursor"] = cursor.to_string().into();
                }
                pipeline.succeed(ticket, members);
            }
            (Pending::Publish { ticket, batch }, Ok(_)) => {
                pipeline.succeed(ticket, json!({"accepted": batch.map_or(1, |labels| labels.len())}));
            }
            (Pending::Publish { ticket, batch: Some(labels) }, Err(error)) => {
                pipeline.fail(ticket, batch::refusal(error, &labels, Problem::from));
            }
            (Pending::Settle { ticket, .. } | Pending::Prefetch(ticket, _), Ok(_)) => {
                pipeline.succeed(ticket, ());
            }
            (Pending::Settle { ticket, batch: Some(batch) }, Err(error @ BrokerError::UnknownDelivery)) => {
                // The broker has settled none, and the client cannot name the valid ones again.
                if let Lease::Positions(consumer, positions) = batch.lease {
                    for position in positions {
                        let settle = Settle::new(Lease::Positions(consumer, vec![position]), batch.outcome);
                        pipeline.submit_untracked(Request::Settle(settle), out);
                    }
                }
                pipeline.fail(ticket, error);
            }
            (Pending::Prefetch(ticket, consumer), Err(error)) => {
                self.subscriptions.on_prefetch_refused(consumer, pipeline, out);
                pipeline.fail(ticket, error);
            }
            (Pending::Presence { ticket, request }, Ok(Reply::Presence(mut presence))) => {
                if let (Some(principal), State::Authenticated(login)) = (&self.principal, &self.state) {
                    hide_members(&mut presence, principal, &request.topic, &login.vhost);
                }
                let users = out.present_users(&request.topic, request.after.as_deref(), request.limit);
                pipeline.respond(ticket, "ok", presence_json(&request.topic, &presence, &users));
            }
            (Pending::History { ticket, reverse, accept }, Ok(Reply::History(mut page))) => {
                if reverse {
                    page.events.reverse();
                }
                let codec = codec.with_accept(accept);
                let events = page.events.iter().filter_map(|event| codec.history_json(event).ok());
                let mut members = json!({"next": page.next.map(|next| next.0)});
                if page.is_lost {
                    members["lost"] = true.into();
                }
                let head = message("ok", ticket.id.as_deref(), None, members);
                pipeline.complete_segmented(ticket, open_member(head, "events"), array_segments(events));
            }
            (
                Pending::Publish { ticket, .. }
                | Pending::Settle { ticket, .. }
                | Pending::Presence { ticket, .. }
                | Pending::History { ticket, .. },
                result,
            ) => pipeline.fail(ticket, result.err().unwrap_or(BrokerError::Stopping)),
            (Pending::Subscribe { ticket, consumer, step }, result) => {
                self.subscriptions.on_subscribe_reply(consumer, step, result, ticket, pipeline, out);
            }
            (Pending::ReplyQueue(consumer), result) => {
                self.calls.on_queue_opened(consumer, result, pipeline, out);
            }
            (Pending::Call { correlation_id }, Err(error)) => {
                self.calls.fail(&correlation_id, &error.into(), out);
            }
            (Pending::Call { .. }, Ok(_)) => {}
        }
    }

    /// Writes completed responses, then starts a waiting login or closes a drained session.
    fn flush(&mut self, out: &mut Outbound) {
        self.pipeline.flush(out);
        self.subscriptions.flush(&mut self.pipeline, out);
        self.start_waiting_login(out);
        if self.is_draining && self.pipeline.is_flushed() {
            out.close(close_code::AWAY, "the server is stopping");
        }
    }

    /// Warns of the token's expiry when that is due. Returns the time until the next call.
    fn warn_of_expiry(&mut self, out: &mut Outbound) -> Duration {
        let Some(warning) = self.expiry else { return Duration::MAX };
        warning.wait(now_ms()).unwrap_or_else(|| {
            self.expiry = None;
            send(&notice(None, &json!({"code": "token_expiring", "expiresAt": warning.expires_at_ms})), out);
            Duration::MAX
        })
    }

    /// Asks for the positions of the subscriptions once per ping interval. Returns the time until the next call.
    fn request_positions(&mut self, now: Duration, out: &mut Outbound) -> Duration {
        if !self.subscriptions.has_feeds() {
            self.positions_at = None;
            return Duration::MAX;
        }
        if let Some(at) = self.positions_at.filter(|at| *at > now) {
            return at.saturating_sub(now);
        }
        let interval = Duration::from_millis(self.publisher.settings().ping_interval_ms);
        if self.positions_at.replace(now + interval).is_some() {
            out.request_feed_positions();
        }
        interval
    }
}

impl Session for JsonSession {
    fn set_default_login(&mut self, credentials: Credentials) -> bool {
        self.state = State::Unauthenticated(None);
        self.default_login = Some(Box::new(credentials));
        true
    }

    fn open(&mut self, out: &mut Outbound) {
        if let State::Unauthenticated(credentials) = &mut self.state
            && let Some(credentials) = credentials.take()
        {
            self.state = State::LoggingIn(Vec::new());
            self.log_in(*credentials, out);
        }
    }

    fn read(&mut self, input: &[u8], out: &mut Outbound) -> Result<Progress, SessionError> {
        let progress = Progress { consumed: input.len(), need: 0 };
        if input.is_empty() || self.is_draining {
            return Ok(progress);
        }
        match (&mut self.state, parse(input)) {
            (State::Closing, _) => {}
            (State::Unauthenticated(_), Ok(commands)) => self.on_first_message(commands, out),
            (State::LoggingIn(queued), Ok(commands)) => queued.extend(commands),
            (State::Authenticated(_), Ok(commands)) => self.on_message(commands, input.len(), out),
            (_, Err(problem)) => {
                send(&error(None, None, &problem), out);
                self.malformed_messages += 1;
                if self.malformed_messages >= INVALID_JSON_MAX {
                    self.close(close_code::BAD_REQUEST, "invalid_json", "too many malformed messages", out);
                }
            }
        }
        Ok(progress)
    }

    fn authenticated(&mut self, principal: &Principal) {
        self.expiry = ExpiryWarning::new(principal, now_ms());
        let earlier = self.principal.replace(principal.clone());
        if let (Some(earlier), State::Authenticated(login)) = (earlier, &self.state) {
            self.has_lost_rights = !principal.covers(&earlier, &login.vhost);
        }
    }

    fn logged_in(
        &mut self,
        result: Result<Welcome, LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        match result.map(|login| mem::replace(&mut self.state, State::Authenticated(login))) {
            Ok(State::LoggingIn(mut queued)) => {
                // The first `hello` belongs to the login. The token of a later one triggers a refresh.
                if let Some(Command { op: Ok(Op::Hello { token, .. }), .. }) = queued.first_mut() {
                    *token = None;
                }
                self.execute_all(queued, out);
            }
            Ok(State::Authenticated(previous)) => self.on_logged_in_again(&previous.user, out),
            Ok(State::Unauthenticated(_) | State::Closing) => {}
            Err(error) => self.on_login_failed(error, out),
        }
        Ok(())
    }

    fn accepts_fewer_rights(&self) -> bool {
        true
    }

    fn login_renewed(
        &mut self,
        result: Result<(), LoginError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.on_renewed(result, out);
        Ok(())
    }

    fn effect(&mut self, effect: Effect, out: &mut Outbound) -> Result<(), SessionError> {
        match effect {
            Effect::Reply(id, result) => {
                if let Some(pending) = self.pipeline.take_pending(id) {
                    self.on_reply(pending, result, out);
                }
            }
            Effect::Delivery(delivery) => {
                if self.calls.is_reply(&delivery) {
                    self.calls.on_reply(&delivery, &self.codec, &mut self.pipeline, out);
                } else {
                    self.subscriptions.on_delivery(&delivery, &mut self.pipeline, out);
                }
                return Ok(());
            }
            Effect::Cancelled { consumer, reason: CancelReason::Interrupted } => {
                self.calls.on_interrupted(consumer, out);
            }
            Effect::Cancelled { consumer, .. } => {
                self.subscriptions.on_cancelled(
                    consumer,
                    &Problem::new(410, "gone", "the queue was deleted"),
                    out,
                );
            }
            Effect::Blocked(is_blocked) => {
                send(&notice(None, &json!({"code": if is_blocked { "blocked" } else { "unblocked" }})), out);
            }
            Effect::Confirmed { .. } | Effect::Refused { .. } | Effect::Returned { .. } => {}
        }
        self.flush(out);
        Ok(())
    }

    fn subscribed(
        &mut self,
        consumer: ConsumerId,
        result: Result<Subscribed, BrokerError>,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.subscriptions.on_feed_started(consumer, result, &mut self.pipeline, out);
        out.tick |= self.positions_at.is_none();
        self.flush(out);
        Ok(())
    }

    fn feed(
        &mut self,
        consumer: ConsumerId,
        item: &FeedItem,
        out: &mut Outbound,
    ) -> Result<bool, SessionError> {
        Ok(self.subscriptions.on_feed_item(consumer, item, &self.pipeline, out))
    }

    fn feed_caught_up(&mut self, consumer: ConsumerId) {
        self.subscriptions.on_caught_up(consumer);
    }

    fn feed_position(&mut self, consumer: ConsumerId, cursor: Cursor, out: &mut Outbound) {
        self.subscriptions.on_position(consumer, cursor, &self.pipeline, out);
    }

    fn presence(
        &mut self,
        consumer: ConsumerId,
        event: &PresenceEvent,
        out: &mut Outbound,
    ) -> Result<(), SessionError> {
        self.subscriptions.on_presence(consumer, event, out);
        Ok(())
    }

    fn tick(&mut self, now: Duration, out: &mut Outbound) -> Result<Duration, SessionError> {
        if self.allows_anonymous || !matches!(self.state, State::Unauthenticated(_)) {
            let wait = self.calls.expire(now, out).min(self.warn_of_expiry(out));
            return Ok(wait.min(self.request_positions(now, out)));
        }
        if now >= LOGIN_WAIT {
            self.on_first_message(Vec::new(), out);
        }
        Ok(LOGIN_WAIT)
    }

    fn safe_delivery_size(&self) -> Option<(usize, usize)> {
        // A close discards the deliveries that are not yet encoded, so the broker must lease them all.
        Some((0, 0))
    }

    fn drain(&mut self, out: &mut Outbound) {
        self.is_draining = true;
        self.closing(&CloseNotice::draining(), out);
        self.calls.fail_all(&BrokerError::Stopping.into(), out);
        self.flush(out);
    }

    fn describe(&self, details: &mut ConnectionDetails) {
        details.name = self.client_name.as_deref().map(str::to_owned);
        details.consumer_tags.extend(self.subscriptions.names().map(|(id, name)| (id.0, name.to_owned())));
    }

    fn disconnect(&mut self, disconnect: &Disconnect, out: &mut Outbound) {
        send(&error(None, None, &disconnect.into()), out);
        if disconnect.is_access_lost() {
            out.close(close_code::UNAUTHORIZED, disconnect.reason.as_str());
        }
    }

    fn closing(&mut self, cause: &CloseNotice, out: &mut Outbound) {
        let code = match mem::replace(&mut self.farewell, Farewell::Sent) {
            Farewell::None => cause.code,
            Farewell::Due(code) => code,
            Farewell::Sent => return,
        };
        let mut members = json!({"code": code, "detail": cause.detail, "closing": true});
        if code == "draining" {
            members["reconnectInMs"] = RECONNECT_MS.into();
        }
        send(&notice(None, &members), out);
    }

    fn subscriptions_max(&self) -> usize {
        SUBSCRIPTIONS_MAX
    }

    fn ping_interval(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.publisher.settings().ping_interval_ms))
    }

    fn message_bytes_max(&self) -> usize {
        self.publisher.settings().event_bytes_max
    }
}
