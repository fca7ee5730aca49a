//! One WebSocket: commands as over TCP, in JSON, and news. Its jobs are given back when it closes, as those of a TCP connection are.
//!
//! ```text
//! {"cmd":..,"reqId":..,..}                        any command; answered in any order
//! {"cmd":"Subscribe","events":["job:*",..]}       news under these names, as {"event":..,"ts":..,"data":..}
//! {"cmd":"Unsubscribe","events":[..]}             no more of these; without events: of any
//! ```
//!
//! Who has never subscribed gets events of jobs as over TCP.

use std::sync::Arc;

use axum::extract::ws::{CloseFrame, Message, WebSocket};
use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::{Client, Credentials, HttpContext, Outbound, Secret};
use framegate_broker::{Connection, Effect, JobInfo, JobReply, Outbox, Reply};
use serde_json::{Map, Value, json};
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Instant, sleep_until, timeout};

use super::caller::failure;
use crate::clock::stopped;
use crate::codec::{Item, put_json, replace_lone_surrogates, whole};
use crate::commands::{Fields, Op, command};
use crate::conversation::Conversation;
use crate::limits::{MESSAGE_TIME, SILENCE};
use crate::news::{Listener, News, Presence, is_known, matches};
use crate::reply::{ReqId, reply_json, take_payloads};

/// What a socket is served with.
pub(crate) struct Talk {
    pub(crate) context: HttpContext,
    pub(crate) client: Client,
    pub(crate) conversation: Conversation,
    pub(crate) connection: Connection,
    pub(crate) outbox: Outbox,
    pub(crate) listener: Listener,
    /// Jobs of this queue only; None: of all.
    pub(crate) queue: Option<String>,
    /// Names that were asked for, in that order; None: never any.
    pub(crate) names: Option<Vec<String>>,
    pub(crate) presence: Presence,
}

impl Talk {
    /// Serves a socket until either side ends it.
    pub(crate) async fn serve(mut self, mut socket: WebSocket) {
        self.conversation.set_principal(&self.client.principal);
        let mut out = Outbound::joined();
        let mut heard = Instant::now();
        let mut ping = heard + SILENCE;
        loop {
            let mut answers: Vec<Message> = Vec::new();
            tokio::select! {
                message = socket.recv(), if self.conversation.has_room() => {
                    heard = Instant::now();
                    match message {
                        Some(Ok(Message::Text(text))) => answers.extend(self.read(text.as_bytes(), &mut out).await),
                        Some(Ok(Message::Binary(bytes))) => answers.extend(self.read(&bytes, &mut out).await),
                        Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                        Some(Ok(_)) => {}
                    }
                }
                effects = self.outbox.recv() => {
                    let Some(effects) = effects else { break };
                    let bytes = effects.iter().map(window_bytes).sum();
                    effects.into_iter().for_each(|effect| self.conversation.effect(effect, &mut out));
                    if bytes > 0 {
                        self.connection.written(bytes);
                    }
                }
                news = self.listener.news.recv() => match news {
                    Ok(news) => answers.extend(self.shown(news)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => break,
                },
                () = sleep_until(ping) => {
                    if heard.elapsed() >= SILENCE * 2 {
                        return;
                    }
                    ping = Instant::now() + SILENCE;
                    answers.push(Message::Ping(Default::default()));
                }
                () = stopped(self.context.stopping.clone()) => break,
            }
            let requests = std::mem::take(&mut out.requests);
            if !requests.is_empty() && self.connection.submit(requests).await.is_err() {
                break;
            }
            let replies = take_payloads(&mut out).into_iter().map(reply_message);
            for answer in answers.into_iter().chain(replies) {
                // a client that takes nothing leaves its jobs to others
                if !matches!(timeout(MESSAGE_TIME, socket.send(answer)).await, Ok(Ok(()))) {
                    return;
                }
            }
        }
        let goodbye = CloseFrame { code: 1001, reason: "the server is stopping".into() };
        let _ = timeout(MESSAGE_TIME, socket.send(Message::Close(Some(goodbye)))).await;
    }

    /// A message of the client. Gives what is answered at once; the rest is in `out`.
    async fn read(&mut self, text: &[u8], out: &mut Outbound) -> Option<Message> {
        let Ok(said) = serde_json::from_slice::<Value>(&replace_lone_surrogates(text)) else {
            return Some(message(&failure("Invalid JSON")));
        };
        let refuse = |error: &str| Some(message(&with_id(failure(error), &said)));
        let Some(name) = said["cmd"].as_str().filter(|name| !name.is_empty()) else {
            return refuse("Invalid command");
        };
        match (name, command(name)) {
            ("Subscribe", _) => match self.subscribe(&said["events"]) {
                Ok(()) => Some(self.subscribed(&said)),
                Err(error) => refuse(&error),
            },
            ("Unsubscribe", _) => {
                self.unsubscribe(&said["events"]);
                Some(self.subscribed(&said))
            }
            (_, Some(known)) if known.op == Op::Auth => match self.knows(&said["token"]).await {
                true => Some(message(&with_id(json!({"ok": true}), &said))),
                false => {
                    self.presence.was_refused();
                    refuse("Invalid token")
                }
            },
            (_, Some(known)) => {
                let mut buffer = BytesMut::new();
                put_json(&mut buffer, &said);
                if let Some(Item::Map(map)) = whole(&buffer).map(|found| found.raw.item()) {
                    let fields = Fields::of(map);
                    self.conversation.start(known.op, &ReqId::of(fields.raw("reqId")), &fields, out);
                }
                None
            }
            (_, None) => refuse(&format!("Unknown command: {name}")),
        }
    }

    /// Whether a token lets somebody in; who was let in without one needs none.
    async fn knows(&self, token: &Value) -> bool {
        let token = Credentials::Token(Secret(token.as_str().unwrap_or_default().to_owned()));
        self.context.anonymous || self.context.authenticator.authenticate(&token, false).await.is_ok()
    }

    fn subscribe(&mut self, events: &Value) -> Result<(), String> {
        let names = events.as_array().filter(|names| !names.is_empty());
        let names = names.ok_or("events must be a non-empty array")?;
        let shown = |name: &Value| name.as_str().map_or_else(|| name.to_string(), str::to_owned);
        let wrong: Vec<String> =
            names.iter().filter(|name| !name.as_str().is_some_and(is_known)).map(shown).collect();
        if !wrong.is_empty() {
            return Err(format!("Invalid: {}", wrong.join(", ")));
        }
        let own = self.names.get_or_insert_default();
        for name in names.iter().filter_map(Value::as_str) {
            if !own.iter().any(|own| own == name) {
                own.push(name.to_owned());
            }
        }
        Ok(())
    }

    fn unsubscribe(&mut self, events: &Value) {
        let Some(own) = &mut self.names else { return };
        match events.as_array().filter(|names| !names.is_empty()) {
            Some(names) => own.retain(|own| !names.iter().any(|name| name == own)),
            None => own.clear(),
        }
    }

    fn subscribed(&self, said: &Value) -> Message {
        let own = self.names.as_deref().unwrap_or_default();
        message(&with_id(json!({"ok": true, "subscribed": own}), said))
    }

    /// News as this client hears of them, if it does.
    fn shown(&self, news: Arc<News>) -> Option<Message> {
        let news = news.view(self.queue.as_deref(), &self.client.principal, &self.client.vhost)?;
        match &self.names {
            None => news.raw().as_deref().map(Message::text),
            Some(own) if own.iter().any(|own| matches(own, news.name)) => {
                let text = String::from_utf8_lossy(&news.message()).into_owned();
                Some(Message::Text(text.into()))
            }
            Some(_) => None,
        }
    }
}

fn reply_message(payload: Bytes) -> Message {
    Message::text(reply_json(&payload).unwrap_or_else(|failure| failure))
}

fn message(value: &Value) -> Message {
    Message::Text(value.to_string().into())
}

/// An answer with the `reqId` that the client gave, if it did.
fn with_id(mut answer: Value, said: &Value) -> Value {
    let id = said.as_object().and_then(|said: &Map<String, Value>| said.get("reqId")).cloned();
    if let (Some(id), Some(answer)) = (id, answer.as_object_mut()) {
        answer.insert("reqId".to_owned(), id);
    }
    answer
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
