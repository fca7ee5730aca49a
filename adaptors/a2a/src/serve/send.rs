//! Sending a message: one answer or a stream. The request and the task that it opens are one block on disk before anybody waits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::gateway::{Asked, Caller, Done, Gateway, Streaming};
use super::request::{Head, request};
use crate::clock::now_ms;
use crate::desk::{Agent, Body, Event, Follow, Found, Item, Opened, Opening, Record, Settles};
use crate::document;
use crate::limits::{FIRST_WORD_TIME, ID_BYTES_MAX, WAIT_MAX};
use crate::rpc::{Call, Fault, Method, Wrong};
use crate::shape::{Version, history_of, params_down, params_up, result_down};

/// A message on its way to an agent.
pub(crate) struct Sending<'a> {
    /// Parameters of 1.0.
    pub(crate) params: &'a Value,
    /// The request as it came.
    pub(crate) body: Option<Bytes>,
    /// Its generation.
    pub(crate) version: Version,
    pub(crate) method: Method,
    /// The client is told the task's id at once.
    pub(crate) exposed: bool,
    /// Extensions that the client speaks.
    pub(crate) extensions: Option<&'a str>,
}

/// What the client wants to wait for.
#[derive(Clone, Copy)]
struct Wish {
    /// No more than the agent's first word.
    at_once: bool,
    history: Option<usize>,
    /// For so long.
    wait: Duration,
}

impl Gateway {
    pub(super) async fn send(
        self: &Arc<Self>,
        caller: &Caller,
        agent: &Agent,
        asked: Asked,
    ) -> Result<Done, Fault> {
        let mut params = match asked.version {
            Version::V1 => asked.params,
            Version::V03 => params_up(asked.params),
        };
        // the gateway posts for every agent, so none is asked to
        let push = params.get_mut("configuration").and_then(Value::as_object_mut);
        let push =
            push.and_then(|all| all.shift_remove("taskPushNotificationConfig")).filter(Value::is_object);
        if let Some(config) = &push {
            self.check_push(config)?;
        }
        let body = asked.body.filter(|_| push.is_none());
        let Asked { method, version, .. } = asked;
        let extensions = asked.extensions.as_deref();
        let sending = Sending { params: &params, body, version, method, exposed: false, extensions };
        let mut found = self.begin(caller, agent, sending).await?;
        if let Some(config) = push {
            let push = super::push::push(config, asked.version, &found.record);
            let name = push.name.clone();
            self.desk.change(&found.key, |record| {
                record.push.retain(|other| other.id() != push.id());
                record.push.push(push);
                Ok(())
            })?;
            self.keep(&found.key, Vec::new()).await?;
            self.notify(&found.key, &name);
        }
        if asked.method == Method::Stream {
            if let Some(last) = asked.last_event.filter(|last| *last >= found.follow.position()) {
                found.follow.skip_to(last.saturating_add(1));
            }
            return Ok(Done::Stream(Streaming { key: found.key, first: None, follow: found.follow }));
        }
        let configuration = &params["configuration"];
        let history = configuration["historyLength"].as_u64().and_then(|length| usize::try_from(length).ok());
        let at_once = configuration["returnImmediately"] == true;
        let longest = if at_once { FIRST_WORD_TIME.min(self.settings.wait) } else { self.settings.wait };
        let wait = asked.wait.map_or(longest, |wait| wait.min(if at_once { longest } else { WAIT_MAX }));
        let wish = Wish { at_once, history, wait };
        self.answer(found, asked.version, wish).await
    }

    /// Opens a task for a message and hands it to the agent. Waits until both are on disk.
    ///
    /// # Errors
    /// The message cannot be sent, or nothing more can be kept.
    pub(crate) async fn begin(
        &self,
        caller: &Caller,
        agent: &Agent,
        sending: Sending<'_>,
    ) -> Result<Found, Fault> {
        let spoken = || sending.extensions.into_iter().flat_map(|all| all.split(',')).map(str::trim);
        if let Some(missing) =
            agent.required_extensions().iter().find(|uri| spoken().all(|spoken| spoken != *uri))
        {
            return Err(Fault::new(Wrong::Extension, format!("The agent requires the extension {missing}")));
        }
        let opening = Opening {
            agent: &agent.name,
            owner: caller.name(),
            message: check(sending.params)?,
            stream: sending.method == Method::Stream,
            exposed: sending.exposed,
            now_ms: now_ms(),
        };
        match self.desk.open(&opening)? {
            Opened::Again(found) => Ok(found),
            Opened::New(found, call) => {
                if let Err(fault) = self.hand(caller, agent, sending, &found.record, &call).await {
                    // a task that was there before stays
                    if found.record.sent.len() == 1 {
                        self.desk.forget(&found.key);
                    }
                    return Err(fault);
                }
                Ok(found)
            }
        }
    }

    /// Puts the request in the agent's queue, in the generation that the agent speaks.
    async fn hand(
        &self,
        caller: &Caller,
        agent: &Agent,
        sending: Sending<'_>,
        record: &Record,
        call: &str,
    ) -> Result<(), Fault> {
        let Sending { params, body, version, method, extensions, .. } = sending;
        let spoken = match (version, agent.speaks(version)) {
            (version, true) => version,
            (Version::V1, false) => Version::V03,
            (Version::V03, false) => Version::V1,
        };
        let data = match body {
            Some(body) if spoken == version && record.remote.is_none() => body,
            _ => {
                let mut params = params.clone();
                if let Some(remote) = &record.remote {
                    params["message"]["taskId"] = remote.task.as_str().into();
                    if let Some(context) = &remote.context {
                        params["message"]["contextId"] = context.as_str().into();
                    }
                }
                let params = if spoken == Version::V1 { params } else { params_down(params) };
                Bytes::from(Call::write(
                    &format!("\"{call}\""),
                    method.name(spoken),
                    &document::to_string(&params),
                ))
            }
        };
        let message_id = params["message"]["messageId"].as_str();
        let user = caller.name();
        let head =
            Head { agent, call, method, version: spoken, user, message_id, record: Some(record), extensions };
        let queue = self.place(agent, record).await?;
        self.keep(&record.key, vec![request(&head, queue, &data)?]).await
    }

    /// Waits for the agent's answer; when it takes too long the client gets the task as it is, and can come back for it.
    async fn answer(&self, found: Found, version: Version, wish: Wish) -> Result<Done, Fault> {
        let until = Instant::now() + wish.wait;
        let mut stopping = self.http.stopping.clone();
        let Found { key, mut follow, .. } = found;
        let answered = tokio::select! {
            answered = timeout_at(until, self.settled(&key, &mut follow, wish.at_once)) => answered.ok(),
            _ = async { drop(stopping.wait_for(|stopping| *stopping).await) } => None,
        };
        match answered {
            Some(Settled::Event(event)) => match (&event.body, event.result(version)) {
                (Body::Error(raw), _) => return Ok(Done::Error(raw.clone())),
                (_, Some(result)) => return Ok(Done::Result(result)),
                _ => {}
            },
            Some(Settled::Task) => {}
            None => {
                let record = self.desk.expose(&key).ok_or_else(Fault::no_task)?;
                if !record.begun {
                    self.keep(&key, Vec::new()).await?;
                }
            }
        }
        let record = self.desk.look(&key).ok_or_else(Fault::no_task)?.record;
        Ok(Done::Result(whole(&record, version, wish.history)))
    }

    async fn settled(&self, key: &str, follow: &mut Follow, at_once: bool) -> Settled {
        loop {
            match follow.next().await {
                Item::Event(event) => match event.settles {
                    Settles::Itself => return Settled::Event(event),
                    Settles::Task => return Settled::Task,
                    Settles::No if at_once => return Settled::Task,
                    Settles::No => {}
                },
                Item::Gone => {
                    let record = self.desk.look(key).map(|found| found.record);
                    if record.is_none_or(|record| record.is_over() || record.state().rests()) {
                        return Settled::Task;
                    }
                }
            }
        }
    }
}

/// What ends a wait.
enum Settled {
    /// This very event.
    Event(Arc<Event>),
    /// The task is to be looked at.
    Task,
}

/// A task or an answer as a result.
pub(super) fn whole(record: &Record, version: Version, history: Option<usize>) -> Bytes {
    let mut result = record.result();
    if let Some(task) = result.get_mut("task") {
        history_of(task, history);
    }
    let result = if version == Version::V1 { result } else { result_down(result) };
    Bytes::from(document::to_string(&result))
}

/// The message of a request, if it can be one.
fn check(params: &Value) -> Result<&Value, Fault> {
    let message = params.get("message").filter(|message| message.is_object());
    let message = message.ok_or_else(|| Fault::field("message", "is missing or not an object"))?;
    let id = |name: &'static str, field: &'static str, required: bool| match message.get(name) {
        None | Some(Value::Null) if !required => Ok(()),
        Some(Value::String(id)) if id.len() <= ID_BYTES_MAX && !(required && id.is_empty()) => Ok(()),
        _ => Err(Fault::field(field, "must be a text of 1 to 256 bytes")),
    };
    id("messageId", "message.messageId", true)?;
    id("taskId", "message.taskId", false)?;
    id("contextId", "message.contextId", false)?;
    if !matches!(message["role"].as_str(), Some("ROLE_USER" | "ROLE_AGENT")) {
        return Err(Fault::field("message.role", "must be the user's or the agent's"));
    }
    let parts = message["parts"].as_array().filter(|parts| !parts.is_empty());
    let parts =
        parts.ok_or_else(|| Fault::field("message.parts", "must be a list with at least one part"))?;
    let has_content =
        |part: &Value| ["text", "raw", "url", "data"].iter().any(|member| part.get(member).is_some());
    if !parts.iter().all(has_content) {
        return Err(Fault::field("message.parts", "must each have a text, a file or data"));
    }
    Ok(message)
}
