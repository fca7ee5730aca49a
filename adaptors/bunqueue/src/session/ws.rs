//! A WebSocket connection, which carries commands and dashboard events as JSON.
//!
//! ```text
//! {"cmd":..,"reqId":..,..}                     Any TCP command. Replies may arrive in any order.
//! {"cmd":"Subscribe","events":["job:*",..]}    Adds patterns. Events arrive as {"event","ts","data"}.
//! {"cmd":"Unsubscribe","events":[..]}          Removes the given patterns, or all of them.
//! ```
//!
//! Until its first Subscribe, a client receives job events in their TCP form. Its active jobs are requeued
//! after a close frame, and stall if the connection ends without one.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;

use axum::extract::ws::{CloseFrame, Message, WebSocket};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::connections::Tracked;
use framegate_adaptor_api::internal::{LoginClient, strip_byte_order_mark};
use framegate_adaptor_api::session::Secret;
use framegate_adaptor_api::sharding::client_stopping;
use framegate_adaptor_api::{Client, Credentials, HttpContext, Outbound, close_code};
use framegate_broker::{
    BrokerError, Connection, ConnectionCommand, ConnectionEvent, Effect, JobInfo, JobReply, Outbox, Reply,
};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::adaptor::parse_fields;
use crate::codec::{Item, JobCodec, List, Raw, from_json, put_string_array, to_json_lossy};
use crate::commands::{CommandError, Fields, command};
use crate::events::{DashboardEvent, Presence, Subscription, is_known, matches};
use crate::handlers::Handler;
use crate::limits::{ERROR_BYTES_MAX, PING_INTERVAL, SEND_TIMEOUT};
use crate::metrics::Transport;
use crate::reply::{ReqId, put_done, put_error, put_ok, reply_json, take_payloads};
use crate::services::Services;
use crate::shutdown::stopped;

pub(crate) struct WsSession {
    context: HttpContext,
    client: Client,
    handler: Handler,
    connection: Connection,
    outbox: Outbox,
    subscription: Subscription,
    /// Restricts job events to one queue.
    queue: Option<String>,
    /// The subscribed patterns in order, or `None` before the first Subscribe.
    patterns: Option<Vec<String>>,
    presence: Presence,
    stopping: watch::Receiver<bool>,
}

/// How a connection ends, unless it times out.
#[derive(PartialEq, Eq)]
enum End {
    /// The client or the server sent a close frame.
    Closed,
    Lost,
}

impl Drop for WsSession {
    fn drop(&mut self) {
        let consumers = self.handler.unanswered_pulls();
        if !consumers.is_empty() {
            self.connection.send(ConnectionCommand::CancelPulls(consumers));
        }
    }
}

impl WsSession {
    /// Connects to the broker and subscribes to the vhost's events.
    pub(crate) async fn open(
        context: HttpContext,
        services: Arc<Services>,
        client: Client,
        queue: Option<String>,
    ) -> Result<Self, BrokerError> {
        let presence = Presence::new(Transport::WebSocket, &services);
        let (connection, outbox) = client.connect("bunqueue over WebSocket")?;
        let subscription = services.hub.subscribe(&context, None).await?;
        let mut handler = Handler::new(
            services,
            JobCodec::new(&context.adaptors, &context.state).configured(&context.settings),
        );
        handler.set_principal(&client.principal);
        Ok(Self {
            stopping: client_stopping(&context.stopping),
            context,
            client,
            handler,
            connection,
            outbox,
            subscription,
            queue,
            patterns: None,
            presence,
        })
    }

    /// Serves the socket until either side closes it.
    pub(crate) async fn serve(self, mut socket: WebSocket, tracked: Tracked) {
        tracked.set_broker_connection(self.connection.id());
        match tracked.run(Box::pin(self.run(&mut socket, &tracked))).await {
            Ok(Ok(())) => {}
            Ok(Err(reason)) => tracked.fail(reason),
            Err(disconnect) => {
                drop(tracked);
                let close = Message::Close(Some(disconnect.close_frame()));
                let _ = timeout(Tracked::CLOSE_TIMEOUT, socket.send(close)).await;
            }
        }
    }

    /// Returns the reason if the client timed out.
    async fn run(mut self, socket: &mut WebSocket, tracked: &Tracked) -> Result<(), &'static str> {
        let end = self.exchange(socket, tracked).await;
        if end != Ok(End::Closed) {
            self.connection.report(ConnectionEvent::Lost);
        }
        end.map(drop)
    }

    async fn exchange(&mut self, socket: &mut WebSocket, tracked: &Tracked) -> Result<End, &'static str> {
        let mut out = Outbound::joined();
        let mut last_received = Instant::now();
        let mut next_ping = last_received + PING_INTERVAL;
        loop {
            let mut unsolicited = None;
            tokio::select! {
                message = socket.recv(), if self.handler.has_capacity() => {
                    last_received = Instant::now();
                    match message {
                        Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                            let json = message.into_data();
                            tracked.add_bytes_in(json.len());
                            self.on_message(&json, &mut out).await;
                        }
                        Some(Ok(Message::Close(_))) => return Ok(End::Closed),
                        Some(Err(_)) | None => return Ok(End::Lost),
                        Some(Ok(_)) => {}
                    }
                }
                effects = self.outbox.recv() => {
                    let Some(effects) = effects else { break };
                    let bytes = effects.iter().map(window_bytes).sum();
                    effects.into_iter().for_each(|effect| self.handler.effect(effect, &mut out));
                    if bytes > 0 {
                        self.connection.written(bytes);
                    }
                }
                () = poll_fn(|cx| self.handler.poll_work(cx, &mut out)) => {}
                event = self.subscription.receiver.recv() => match event {
                    Ok(event) => unsolicited = self.event_message(event),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => break,
                },
                () = sleep_until(next_ping) => {
                    if last_received.elapsed() >= PING_INTERVAL * 2 {
                        return Err("heartbeat lost");
                    }
                    next_ping = Instant::now() + PING_INTERVAL;
                    unsolicited = Some(Message::Ping(Bytes::new()));
                }
                () = stopped(self.stopping.clone()) => break,
            }
            let requests = std::mem::take(&mut out.requests);
            if !requests.is_empty() && self.connection.submit(requests).await.is_err() {
                break;
            }
            let replies = take_payloads(&mut out).into_iter().map(reply_message);
            for message in unsolicited.into_iter().chain(replies) {
                if let Message::Text(text) = &message {
                    tracked.add_bytes_out(text.len());
                }
                // Disconnecting a client that has stopped reading releases its jobs.
                let sent = timeout(SEND_TIMEOUT, socket.send(message)).await;
                if sent.map_err(|_| "the client stopped reading")?.is_err() {
                    return Ok(End::Lost);
                }
            }
        }
        self.connection.send(ConnectionCommand::Drain);
        let close = CloseFrame { code: close_code::AWAY, reason: "the server is stopping".into() };
        let _ = timeout(SEND_TIMEOUT, socket.send(Message::Close(Some(close)))).await;
        Ok(End::Closed)
    }

    /// Transcodes the message directly to MessagePack, because a JSON tree can be many times its size.
    async fn on_message(&mut self, json: &[u8], out: &mut Outbound) {
        let json = strip_byte_order_mark(json);
        let mut packed = BytesMut::with_capacity(json.len());
        if !from_json(json, &mut packed) {
            return put_error(&ReqId::default(), "Invalid JSON", out);
        }
        let fields = parse_fields(&packed);
        let req_id = ReqId::new(fields.raw("reqId"));
        if let Err(CommandError(message)) = self.on_command(&req_id, &fields, out).await {
            put_error(&req_id, &message, out);
        }
    }

    async fn on_command(
        &mut self,
        req_id: &ReqId,
        fields: &Fields<'_>,
        out: &mut Outbound,
    ) -> Result<(), CommandError> {
        match fields.text("cmd").unwrap_or_default() {
            "" => return Err("Invalid command".into()),
            "Subscribe" => {
                self.subscribe(event_list(fields).ok_or("events must be a non-empty array")?)?;
                self.reply_patterns(req_id, out);
            }
            "Unsubscribe" => {
                self.unsubscribe(event_list(fields));
                self.reply_patterns(req_id, out);
            }
            "Auth" => {
                // The upgrade request has authenticated the client, so the token is only verified.
                let token = Credentials::Token(Secret(fields.text("token").unwrap_or_default().to_owned()));
                let client = LoginClient::in_vhost(self.client.vhost.clone());
                if !self.context.allows_anonymous()
                    && let Err(error) =
                        client.scope(self.context.authenticator.authenticate(&token, false)).await
                {
                    self.presence.emit_auth_failure();
                    return Err(error.explain("Invalid token").into());
                }
                put_done(req_id, out);
            }
            name => {
                let command = command(name).ok_or_else(|| format!("Unknown command: {name}"))?;
                self.handler.start(command.op, req_id, fields, out);
            }
        }
        Ok(())
    }

    fn subscribe(&mut self, events: List<'_>) -> Result<(), CommandError> {
        let names = || events.map(pattern_text);
        let invalid: Vec<_> = names().filter(|name| !is_known(name)).take(ERROR_BYTES_MAX).collect();
        if !invalid.is_empty() {
            return Err(format!("Invalid: {}", invalid.join(", ")).into());
        }
        let patterns = self.patterns.get_or_insert_default();
        for name in names() {
            if !patterns.iter().any(|pattern| *pattern == name) {
                patterns.push(name.into_owned());
            }
        }
        Ok(())
    }

    fn unsubscribe(&mut self, events: Option<List<'_>>) {
        let Some(patterns) = &mut self.patterns else { return };
        let Some(events) = events else { return patterns.clear() };
        for name in events.map(Raw::item) {
            patterns.retain(|pattern| name != Item::Text(pattern));
        }
    }

    fn reply_patterns(&self, req_id: &ReqId, out: &mut Outbound) {
        let patterns = self.patterns.as_deref().unwrap_or_default();
        put_ok(req_id, out, |map| {
            put_string_array(map.name("subscribed"), patterns.iter().map(String::as_str));
        });
    }

    /// Encodes an event if this client is allowed to see it and has subscribed to it.
    fn event_message(&self, event: Arc<DashboardEvent>) -> Option<Message> {
        let event = event.view(self.queue.as_deref(), &self.client.principal, &self.client.vhost)?;
        match &self.patterns {
            None => event.raw().as_deref().map(Message::text),
            Some(patterns) if patterns.iter().any(|pattern| matches(pattern, event.name)) => {
                event.to_ws_message().try_into().ok().map(Message::Text)
            }
            Some(_) => None,
        }
    }
}

fn event_list<'a>(fields: &Fields<'a>) -> Option<List<'a>> {
    match fields.item("events") {
        Some(Item::List(list)) if list.count() > 0 => Some(list),
        _ => None,
    }
}

/// Returns the text of a pattern. A value that is not a string is invalid, and is converted to JSON for the
/// error message.
fn pattern_text(raw: Raw<'_>) -> Cow<'_, str> {
    match raw.item() {
        Item::Text(text) => text.into(),
        _ => to_json_lossy(raw, ERROR_BYTES_MAX).unwrap_or_default().into(),
    }
}

fn reply_message(payload: Bytes) -> Message {
    Message::text(reply_json(&payload).unwrap_or_else(|failure| failure))
}

/// Bytes of an effect that count against the connection's window.
fn window_bytes(effect: &Effect) -> usize {
    match effect {
        Effect::Reply(_, Ok(Reply::Job(JobReply::Pulled(jobs)))) => {
            jobs.iter().map(JobInfo::window_bytes).sum()
        }
        Effect::Reply(_, Ok(Reply::Job(JobReply::Event(event)))) => event.window_bytes(),
        _ => 0,
    }
}
