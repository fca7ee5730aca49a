//! Streaming sessions (reference `eventmesh.md` 4.7). A turn is a frame STREAM_REQ on the worker's lite topic, and frames STREAM_CHUNK
//! on the client's until one is the last. A session can also be written to by anybody and read by one subscriber, from its start.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use framegate_adaptor_api::Client;
use framegate_broker::feed::From;
use framegate_broker::{Access, BrokerError, FeedItem, Kind, Name, Publish, Subscribe, Subscription};
use framegate_frame::{Limits, StreamRequest};
use futures_util::stream::unfold;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::agents::{Agents, Offer, Session};
use super::answer::{Answer, Refusal, json_response, ok};
use super::ask::Ask;
use super::chunk::Chunk;
use super::surface::{Surface, who};
use super::{expect, lite, no_route, sse, told};
use crate::limits::{
    CHUNKS_MAX, COMMAND_BYTES_MAX, KEEP_ALIVE, LIVENESS_INTERVAL, PUBLISH_BYTES_MAX, TURN_TIME_DEFAULT,
    TURN_TIME_MAX, TURN_TIME_MIN,
};

/// Parents of the lite topics of workers, clients and sessions.
const AGENTS: &str = "eventmesh.agents";
const CLIENTS: &str = "eventmesh.clients";
const SESSIONS: &str = "eventmesh.sessions";

/// Workers, and sessions that are being read.
pub(crate) struct Sessions {
    agents: Mutex<Agents>,
    read: Mutex<HashSet<String>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Sessions {
    pub(crate) fn new(stale: Duration) -> Self {
        Self { agents: Mutex::new(Agents::new(stale)), read: Mutex::default() }
    }
}

/// Answers a request of a worker; `action` is what follows `/agent/`.
///
/// # Errors
/// 400 for a worker without id, 403 without read permission on its topic or for another user's worker, 429 when there are too many.
pub(crate) async fn agent(surface: &Surface, action: &str, request: Request) -> Answer {
    if !matches!(action, "register" | "ready" | "heartbeat" | "unregister") {
        return Err(no_route());
    }
    expect(&request, &Method::POST)?;
    let (client, offer): (_, Offer) =
        Ask::new(&surface.context, request).await?.json(COMMAND_BYTES_MAX).await?;
    if offer.agent_id.is_empty() {
        return Err(Refusal::bad("missing agentId"));
    }
    let id = offer.agent_id.clone();
    check_worker_topic(&client, Access::Read, &id)?;
    let mut agents = lock(&surface.sessions.agents);
    if agents.owner(&id).is_some_and(|owner| !client.principal.may_manage(owner)) {
        return Err(Refusal::new(StatusCode::FORBIDDEN, format!("agent '{id}' belongs to another user")));
    }
    let is_known = match action {
        "register" => {
            return match agents.register(offer, client.principal.name()) {
                true => Ok(ok(&json!({"parent": AGENTS, "clientParent": CLIENTS}))),
                false => Err(Refusal::new(StatusCode::TOO_MANY_REQUESTS, "too many agents")),
            };
        }
        "ready" => agents.ready(&id),
        "heartbeat" => agents.heartbeat(&offer),
        _ => {
            agents.unregister(&id);
            true
        }
    };
    Ok(done(is_known))
}

/// Checks access to a worker's request topic: the worker reads it, and its clients write to it.
fn check_worker_topic(client: &Client, access: Access, agent: &str) -> Result<(), BrokerError> {
    client.principal.check(access, Kind::Topic, &lite::topic(AGENTS, &address(agent))?, &client.vhost)
}

/// Lite topic of a worker.
fn address(agent: &str) -> String {
    format!("agent.{agent}")
}

fn done(is_known: bool) -> axum::http::Response<Body> {
    json_response(if is_known { StatusCode::OK } else { StatusCode::NOT_FOUND }, &json!({"status": "ok"}))
}

/// Answers a request of a client; `path` is what follows `/session/`.
///
/// # Errors
/// The refusal in the original's words.
pub(crate) async fn session(surface: Arc<Surface>, path: &[&str], request: Request) -> Answer {
    match path {
        ["recommend"] | ["subscribe", _] => expect(&request, &Method::GET)?,
        ["open"] | ["stream" | "close" | "publish", _] => expect(&request, &Method::POST)?,
        _ => return Err(no_route()),
    }
    let ask = Ask::new(&surface.context, request).await?;
    let instance = &surface.settings.advertise_url;
    match path {
        ["recommend"] => Ok(ok(&json!({"instanceUrl": instance}))),
        ["open"] => {
            let (client, Open { client_id, model }) = ask.json(COMMAND_BYTES_MAX).await?;
            if client_id.is_empty() {
                return Err(Refusal::bad("missing clientId"));
            }
            let may_use = |agent: &str| check_worker_topic(&client, Access::Write, agent).is_ok();
            let opened = lock(&surface.sessions.agents).open(who(&client, &client_id), model, may_use);
            let none = || Refusal::new(StatusCode::TOO_MANY_REQUESTS, "no READY agent fits this session");
            let id = opened.ok_or_else(none)?;
            let agent = id.rsplit_once(':').map(|(agent, _)| agent);
            Ok(ok(&json!({"sessionId": id, "agentId": agent, "instanceUrl": instance})))
        }
        ["close", id] => Ok(done(lock(&surface.sessions.agents).close(id, ask.client.principal.name()))),
        ["stream", id] => {
            let session = lock(&surface.sessions.agents).session(id, ask.client.principal.name());
            let unknown = || Refusal::new(StatusCode::NOT_FOUND, format!("unknown session: {id}"));
            let session = session.ok_or_else(unknown)?;
            let (client, turn) = ask.json(PUBLISH_BYTES_MAX).await?;
            stream(surface, &client, id, session, turn).await
        }
        ["publish", id] => {
            let (client, chunk): (_, Chunk) = ask.json(PUBLISH_BYTES_MAX).await?;
            let frame = Chunk { session_id: (*id).to_owned(), ..chunk }.frame();
            let frame = frame.map_err(|error| Refusal::bad(error.to_string()))?;
            client
                .publish(Publish::to_topic(lite::topic(SESSIONS, &format!("session.{id}"))?, frame))
                .await?;
            Ok(json_response(StatusCode::CREATED, &json!({"status": "published"})))
        }
        ["subscribe", id] => subscribe(surface, &ask.client, id).await,
        _ => Err(no_route()),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Open {
    client_id: String,
    model: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Turn {
    prompt: String,
    model: Option<String>,
    timeout_ms: Option<u64>,
}

async fn listen(client: &Client, topic: Name, from: From) -> Result<Subscription, BrokerError> {
    client.subscribe(Subscribe { patterns: vec![topic], from }).await
}

/// Asks the worker, and streams what it says.
async fn stream(surface: Arc<Surface>, client: &Client, id: &str, session: Session, turn: Turn) -> Answer {
    let reply = format!("client.{}", session.who.client);
    let replies = listen(client, lite::topic(CLIENTS, &reply)?, From::Latest).await?;
    let reply_to = format!("{CLIENTS}#{reply}");
    let model = turn.model.or(session.model);
    let request = StreamRequest {
        sid: id,
        reply_to: Some(&reply_to),
        model: model.as_deref(),
        conversation: None,
        prompt: &turn.prompt,
    };
    let frame = request.to_frame(&Limits::EVENTMESH).map_err(|error| Refusal::bad(error.to_string()))?;
    client.publish(Publish::to_topic(lite::topic(AGENTS, &address(&session.agent))?, frame)).await?;
    let wait = turn.timeout_ms.map_or(TURN_TIME_DEFAULT, Duration::from_millis);
    let until = Instant::now() + wait.clamp(TURN_TIME_MIN, TURN_TIME_MAX);
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let (ended, ending) = watch::channel(None);
    let sid = id.to_owned();
    tokio::spawn(async move {
        // None: the worker has said its last word, or the client has left
        let error = hear(&surface, replies, (&sid, &session.agent), until, &sender).await;
        ended.send_replace(error.map(|error| Chunk::failed(&sid, error)));
    });
    let events = unfold(Some((chunks, ending)), |state| async move {
        let (mut chunks, mut ending) = state?;
        match chunks.recv().await {
            Some(chunk) => Some((Ok::<_, Infallible>(Chunk::event(&chunk)), Some((chunks, ending)))),
            None => {
                // the sender is gone, and says why at once
                let _ = ending.changed().await;
                let last = ending.borrow().as_ref().map(Chunk::event)?;
                Some((Ok(last), None))
            }
        }
    });
    Ok(sse::response(Body::from_stream(events)))
}

/// Passes on what a worker says in one turn, until its last chunk. Gives the error that ends the turn otherwise.
async fn hear(
    surface: &Surface,
    mut replies: Subscription,
    (sid, agent): (&str, &str),
    until: Instant,
    client: &mpsc::Sender<Chunk>,
) -> Option<&'static str> {
    let mut stopping = surface.context.stopping.clone();
    loop {
        let mut items = Vec::new();
        tokio::select! {
            goes_on = replies.next(&mut items, CHUNKS_MAX) => if !goes_on { return Some("the server is stopping") },
            () = sleep_until(until) => return Some("timeout"),
            () = sleep(LIVENESS_INTERVAL) => {
                if !lock(&surface.sessions.agents).is_alive(agent) {
                    return Some("the agent is gone");
                }
            }
            () = client.closed() => return None,
            () = told(&mut stopping) => return Some("the server is stopping"),
        }
        for item in items {
            let FeedItem::Event(event) = item else { return Some("chunks were lost") };
            let Some(chunk) = Chunk::of(&event.frame).filter(|chunk| chunk.session_id == sid) else {
                continue;
            };
            let done = chunk.done;
            match client.try_send(chunk) {
                Ok(()) if !done => {}
                Ok(()) | Err(TrySendError::Closed(_)) => return None,
                Err(TrySendError::Full(_)) => return Some("overflow"),
            }
        }
    }
}

/// The one subscriber of a session. Makes room for another when it is dropped.
struct Reading {
    surface: Arc<Surface>,
    id: String,
}

impl Drop for Reading {
    fn drop(&mut self) {
        lock(&self.surface.sessions.read).remove(&self.id);
    }
}

/// Streams what was published to a session, from its start to its last chunk.
async fn subscribe(surface: Arc<Surface>, client: &Client, id: &str) -> Answer {
    let chunks = listen(client, lite::topic(SESSIONS, &format!("session.{id}"))?, From::Earliest).await?;
    if !lock(&surface.sessions.read).insert(id.to_owned()) {
        return Err(Refusal::new(StatusCode::CONFLICT, "the session has a subscriber already"));
    }
    let stopping = surface.context.stopping.clone();
    let reading = Reading { surface, id: id.to_owned() };
    let events = unfold(Some((reading, chunks, stopping)), |state| async move {
        let (reading, mut chunks, mut stopping) = state?;
        let mut items = Vec::new();
        let mut events = String::new();
        tokio::select! {
            goes_on = chunks.next(&mut items, CHUNKS_MAX) => if !goes_on { return None },
            () = told(&mut stopping) => return None,
            () = sleep(KEEP_ALIVE) => events.push_str(": keep-alive\n\n"),
        }
        for item in items {
            let chunk = match item {
                FeedItem::Event(event) => Chunk::of(&event.frame),
                FeedItem::Lost { .. } => Some(Chunk::failed(&reading.id, "chunks were lost")),
            };
            let Some(chunk) = chunk else { continue };
            events.push_str(&chunk.event());
            if chunk.done {
                return Some((Ok::<_, Infallible>(events), None));
            }
        }
        Some((Ok(events), Some((reading, chunks, stopping))))
    });
    Ok(sse::response(Body::from_stream(events)))
}
