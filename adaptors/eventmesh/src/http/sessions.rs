//! The routes of streaming sessions, under `/agent/` and `/session/`.
//!
//! A *turn* is one prompt and its response: a `STREAM_REQ` frame on the agent's lite topic, answered by
//! `STREAM_CHUNK` frames on the client's. Alternatively, any client publishes chunks to a session and one
//! subscriber reads them from the start. A *lite topic* is a sub-topic, stored as the topic `parent/name`.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Method, StatusCode};
use bytes::BytesMut;
use framegate_adaptor_api::Client;
use framegate_adaptor_api::connections::Transport;
use framegate_adaptor_api::http::sse;
use framegate_adaptor_api::internal::task;
use framegate_broker::feed::From;
use framegate_broker::lock::LockExt as _;
use framegate_broker::{Access, BrokerError, FeedItem, Kind, Name, Publish, Subscribe, Subscription};
use futures_util::stream::unfold;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::request::RequestContext;
use super::response::{HttpError, HttpResult, event_stream, json_response, ok};
use super::state::{HttpState, client_key};
use super::{lite, not_found, require_method, shutdown};
use crate::adaptor::LiteMessage;
use crate::limits::{
    CHUNKS_MAX, COMMAND_BYTES_MAX, LIVENESS_INTERVAL, PUBLISH_BYTES_MAX, TURN_TIME_DEFAULT, TURN_TIME_MAX,
    TURN_TIME_MIN,
};
use crate::streaming::agents::{AgentInfo, AgentPool, Session};
use crate::streaming::chunk::Chunk;

/// The parents of the lite topics for agents, clients and sessions.
const AGENTS: &str = "eventmesh.agents";
const CLIENTS: &str = "eventmesh.clients";
const SESSIONS: &str = "eventmesh.sessions";

/// The agents, and the IDs of the sessions that have a subscriber.
pub(crate) struct Sessions {
    agents: Mutex<AgentPool>,
    subscribed: Mutex<HashSet<String>>,
}

impl Sessions {
    pub(crate) fn new(stale: Duration) -> Self {
        Self { agents: Mutex::new(AgentPool::new(stale)), subscribed: Mutex::default() }
    }
}

/// Handles `/agent/{action}`.
pub(crate) async fn agent(state: &HttpState, action: &str, request: Request) -> HttpResult {
    if !matches!(action, "register" | "ready" | "heartbeat" | "unregister") {
        return Err(not_found());
    }
    require_method(&request, &Method::POST)?;
    let (client, info): (_, AgentInfo) =
        RequestContext::new(&state.context, request).await?.json(COMMAND_BYTES_MAX).await?;
    if info.agent_id.is_empty() {
        return Err(HttpError::bad_request("missing agentId"));
    }
    let id = info.agent_id.clone();
    check_agent_topic(&client, Access::Read, &id)?;
    let mut agents = state.sessions.agents.locked();
    if agents
        .owner(&id)
        .is_some_and(|(owner, account)| !client.principal.may_manage_owned(owner, Some(account)))
    {
        return Err(HttpError::new(StatusCode::FORBIDDEN, format!("agent '{id}' belongs to another user")));
    }
    let is_known = match action {
        "register" => {
            return match agents.register(info, client.principal.name(), client.principal.account()) {
                true => Ok(ok(&json!({"parent": AGENTS, "clientParent": CLIENTS}))),
                false => Err(HttpError::new(StatusCode::TOO_MANY_REQUESTS, "too many agents")),
            };
        }
        "ready" => agents.ready(&id),
        "heartbeat" => agents.heartbeat(&info),
        _ => {
            agents.unregister(&id);
            true
        }
    };
    Ok(status_response(is_known))
}

/// Checks access to an agent's request topic: the agent reads it, and its clients write to it.
fn check_agent_topic(client: &Client, access: Access, agent: &str) -> Result<(), BrokerError> {
    client.principal.service_rights().check(
        access,
        Kind::Topic,
        &lite::topic(AGENTS, &address(agent))?,
        &client.vhost,
    )
}

/// Checks that the caller may read the replies to a client id.
fn check_client_topic(client: &Client, id: &str) -> Result<(), BrokerError> {
    client.principal.check(
        Access::Read,
        Kind::Topic,
        &lite::topic(CLIENTS, &format!("client.{id}"))?,
        &client.vhost,
    )
}

/// The name of an agent's lite topic.
fn address(agent: &str) -> String {
    format!("agent.{agent}")
}

fn status_response(is_known: bool) -> axum::http::Response<Body> {
    json_response(if is_known { StatusCode::OK } else { StatusCode::NOT_FOUND }, &json!({"status": "ok"}))
}

/// Handles a request. `path` is relative to `/session/`.
pub(crate) async fn session(state: Arc<HttpState>, path: &[&str], request: Request) -> HttpResult {
    match path {
        ["recommend"] | ["subscribe", _] => require_method(&request, &Method::GET)?,
        ["open"] | ["stream" | "close" | "publish", _] => require_method(&request, &Method::POST)?,
        _ => return Err(not_found()),
    }
    let request = RequestContext::new(&state.context, request).await?;
    let instance = &state.settings.advertise_url;
    match path {
        ["recommend"] => Ok(ok(&json!({"instanceUrl": instance}))),
        ["open"] => {
            let (client, OpenRequest { client_id, model }) = request.json(COMMAND_BYTES_MAX).await?;
            if client_id.is_empty() {
                return Err(HttpError::bad_request("missing clientId"));
            }
            // A session whose replies the caller cannot read would only occupy the agent.
            check_client_topic(&client, &client_id)?;
            let may_use = |agent: &str| check_agent_topic(&client, Access::Write, agent).is_ok();
            let key = client_key(&client, &client_id);
            let account = client.principal.account();
            let opened = state.sessions.agents.locked().open(key, account, model, may_use);
            let no_agent =
                || HttpError::new(StatusCode::TOO_MANY_REQUESTS, "no READY agent fits this session");
            let id = opened.ok_or_else(no_agent)?;
            let agent = id.rsplit_once(':').map(|(agent, _)| agent);
            Ok(ok(&json!({"sessionId": id, "agentId": agent, "instanceUrl": instance})))
        }
        ["close", id] => {
            let client = &request.client;
            let mut agents = state.sessions.agents.locked();
            let Some(session) = agents.session(id, &client.principal) else {
                return Ok(status_response(false));
            };
            if client.principal.has_partial_rights() {
                check_agent_topic(client, Access::Write, &session.agent)?;
                check_client_topic(client, &session.client_key.client)?;
            }
            agents.close(id);
            Ok(status_response(true))
        }
        ["stream", id] => {
            let session = state.sessions.agents.locked().session(id, &request.client.principal);
            let unknown = || HttpError::new(StatusCode::NOT_FOUND, format!("unknown session: {id}"));
            let session = session.ok_or_else(unknown)?;
            let tracked = request.track(Transport::EventStream)?;
            let (client, turn) = request.json(PUBLISH_BYTES_MAX).await?;
            Ok(tracked.stream(stream(state, &client, id, session, turn).await?))
        }
        ["publish", id] => {
            let (client, chunk): (_, Chunk) = request.json(PUBLISH_BYTES_MAX).await?;
            let chunk = Chunk { session_id: (*id).to_owned(), ..chunk };
            let frame = state.converter.decode_lite(&LiteMessage::Chunk(chunk))?;
            client
                .publish(Publish::to_topic(lite::topic(SESSIONS, &format!("session.{id}"))?, frame))
                .await?;
            Ok(json_response(StatusCode::CREATED, &json!({"status": "published"})))
        }
        ["subscribe", id] => {
            let tracked = request.track(Transport::EventStream)?;
            Ok(tracked.stream(subscribe(state, &request.client, id).await?))
        }
        _ => Err(not_found()),
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct OpenRequest {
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

/// Sends a prompt to the agent and streams its response.
async fn stream(
    state: Arc<HttpState>,
    client: &Client,
    id: &str,
    session: Session,
    turn: Turn,
) -> HttpResult {
    let reply = format!("client.{}", session.client_key.client);
    let replies = listen(client, lite::topic(CLIENTS, &reply)?, From::Latest).await?;
    let reply_to = format!("{CLIENTS}#{reply}");
    let model = turn.model.or(session.model);
    let prompt = LiteMessage::Prompt { session: id.to_owned(), reply_to, model, prompt: turn.prompt };
    let frame = state.converter.decode_lite(&prompt)?;
    client.publish(Publish::to_topic(lite::topic(AGENTS, &address(&session.agent))?, frame)).await?;
    let wait = turn.timeout_ms.map_or(TURN_TIME_DEFAULT, Duration::from_millis);
    let deadline = Instant::now() + wait.clamp(TURN_TIME_MIN, TURN_TIME_MAX);
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let (failure_sender, failure) = watch::channel(None);
    let sid = id.to_owned();
    task::spawn(async move {
        let error = relay_turn(&state, replies, &sid, &session.agent, deadline, &sender).await;
        failure_sender.send_replace(error.map(|error| Chunk::failed(&sid, error)));
    });
    let events = unfold(Some((chunks, failure)), |state| async move {
        let (mut chunks, mut failure) = state?;
        match chunks.recv().await {
            Some(chunk) => Some((Ok::<_, Infallible>(Chunk::event(&chunk)), Some((chunks, failure)))),
            None => {
                // The relay task reports its error just before it drops the sender.
                let _ = failure.changed().await;
                let last = failure.borrow().as_ref().map(Chunk::event)?;
                Some((Ok(last), None))
            }
        }
    });
    Ok(sse::response(Body::from_stream(events), "no-cache"))
}

/// Relays the chunks of one turn. Returns an error unless the turn completed or the client left.
async fn relay_turn(
    state: &HttpState,
    mut replies: Subscription,
    sid: &str,
    agent: &str,
    deadline: Instant,
    client: &mpsc::Sender<Chunk>,
) -> Option<&'static str> {
    let mut stopping = state.context.stopping.clone();
    loop {
        let mut items = Vec::new();
        tokio::select! {
            is_open = replies.next(&mut items, CHUNKS_MAX) => {
                if !is_open {
                    return Some("the server is stopping");
                }
            }
            () = sleep_until(deadline) => return Some("timeout"),
            () = sleep(LIVENESS_INTERVAL) => {
                if !state.sessions.agents.locked().is_alive(agent) {
                    return Some("the agent is gone");
                }
            }
            () = client.closed() => return None,
            () = shutdown(&mut stopping) => return Some("the server is stopping"),
        }
        for item in items {
            let FeedItem::Event(event) = item else { return Some("chunks were lost") };
            let Some(chunk) = state.converter.to_chunk(&event.frame).filter(|chunk| chunk.session_id == sid)
            else {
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

/// Holds a session's only subscriber slot until it is dropped.
struct SubscriberGuard {
    state: Arc<HttpState>,
    id: String,
}

impl Drop for SubscriberGuard {
    fn drop(&mut self) {
        self.state.sessions.subscribed.locked().remove(&self.id);
    }
}

/// Streams a session's chunks from the first to the last.
async fn subscribe(state: Arc<HttpState>, client: &Client, id: &str) -> HttpResult {
    let chunks = listen(client, lite::topic(SESSIONS, &format!("session.{id}"))?, From::Earliest).await?;
    if !state.sessions.subscribed.locked().insert(id.to_owned()) {
        return Err(HttpError::new(StatusCode::CONFLICT, "the session already has a subscriber"));
    }
    let guard = SubscriberGuard { state: Arc::clone(&state), id: id.to_owned() };
    let events = unfold(Some((guard, chunks)), |reader| async move {
        let (guard, mut chunks) = reader?;
        let mut out = BytesMut::new();
        while out.is_empty() {
            let mut items = Vec::new();
            if !chunks.next(&mut items, CHUNKS_MAX).await {
                return None;
            }
            for item in items {
                let chunk = match item {
                    FeedItem::Event(event) => guard.state.converter.to_chunk(&event.frame),
                    FeedItem::Lost { .. } => Some(Chunk::failed(&guard.id, "chunks were lost")),
                };
                let Some(chunk) = chunk else { continue };
                out.extend_from_slice(&chunk.event());
                if chunk.done {
                    return Some((out.freeze(), None));
                }
            }
        }
        Some((out.freeze(), Some((guard, chunks))))
    });
    Ok(event_stream(&state.context, events))
}
