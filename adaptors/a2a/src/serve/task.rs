//! Reading, cancelling and following a task. The gateway knows each task by what its agent said; an agent with a URL is asked as well,
//! because it may have gone on without saying so.

use bytes::Bytes;
use serde_json::{Value, json};

use super::gateway::{Asked, Caller, Done, Gateway, Streaming};
use crate::clock::now_ms;
use crate::desk::{Agent, Found, Said};
use crate::document;
use crate::limits::ASK_TIME;
use crate::rpc::{Fault, Method, Wrong};
use crate::shape::{State, Version, history_of, task_down};

/// The id in the parameters.
fn id_of(params: &Value) -> Result<&str, Fault> {
    let id = params["id"].as_str().filter(|id| !id.is_empty());
    id.ok_or_else(|| Fault::field("id", "is missing or not a text"))
}

fn history_length(params: &Value) -> Result<Option<usize>, Fault> {
    match params.get("historyLength") {
        None | Some(Value::Null) => Ok(None),
        Some(length) => match length.as_u64().and_then(|length| usize::try_from(length).ok()) {
            Some(length) => Ok(Some(length)),
            None => Err(Fault::field("historyLength", "must be a number from 0 on")),
        },
    }
}

/// A task alone, as results of reading and cancelling are.
fn task(found: &Found, version: Version, history: Option<usize>) -> Bytes {
    let mut task = found.record.task.clone();
    history_of(&mut task, history);
    if version == Version::V03 {
        task_down(&mut task);
    }
    Bytes::from(document::to_string(&task))
}

impl Gateway {
    pub(super) async fn get(&self, caller: &Caller, agent: &Agent, asked: &Asked) -> Result<Done, Fault> {
        let (id, history) = (id_of(&asked.params)?, history_length(&asked.params)?);
        let mut found = self.desk.find(caller.name(), Some(&agent.name), id)?;
        if agent.url.is_some() && !found.record.is_over() {
            let params = history.map_or_else(|| json!({}), |length| json!({"historyLength": length}));
            let said = self.ask(caller, agent, &found.record, Method::Get, params, ASK_TIME).await?;
            if let Some(Said::Object { raw, version, value, alone, .. }) = said {
                if self.desk.learn(&found.key, &value, now_ms()) {
                    self.keep(&found.key, Vec::new()).await?;
                }
                let is_task = alone || version == Version::V03;
                if is_task && version == asked.version && found.record.remote.is_none() {
                    return Ok(Done::Result(raw));
                }
                found = self.desk.look(&found.key).ok_or_else(Fault::no_task)?;
            }
        }
        Ok(Done::Result(task(&found, asked.version, history)))
    }

    pub(super) async fn cancel(&self, caller: &Caller, agent: &Agent, asked: &Asked) -> Result<Done, Fault> {
        let found = self.desk.find(caller.name(), Some(&agent.name), id_of(&asked.params)?)?;
        if found.record.is_over() {
            let state = found.record.state().old_name();
            return Err(Fault::new(
                Wrong::NotCancelable,
                format!("Task cannot be canceled - current state: {state}"),
            ));
        }
        let said = self.ask(caller, agent, &found.record, Method::Cancel, json!({}), ASK_TIME).await?;
        let mut given = None;
        match said {
            // the agent knows better; what it does not know or cannot do, the gateway ends
            Some(Said::Error(raw)) if code(&raw) == -32002 => return Ok(Done::Error(raw)),
            Some(Said::Object { raw, version, value, alone, .. }) => {
                self.desk.learn(&found.key, &value, now_ms());
                let is_task = alone || (version == Version::V03 && value.get("task").is_some());
                let is_given = is_task && version == asked.version && found.record.remote.is_none();
                given = is_given.then_some(raw);
            }
            _ => {}
        }
        self.desk.close(&found.key, State::Canceled, now_ms());
        self.keep(&found.key, Vec::new()).await?;
        let found = self.desk.look(&found.key).ok_or_else(Fault::no_task)?;
        Ok(Done::Result(given.unwrap_or_else(|| task(&found, asked.version, None))))
    }

    pub(super) fn subscribe(&self, caller: &Caller, agent: &Agent, asked: &Asked) -> Result<Done, Fault> {
        let mut found = self.desk.find(caller.name(), Some(&agent.name), id_of(&asked.params)?)?;
        let key = found.key;
        let end = found.follow.position();
        if let Some(next) = asked.last_event.and_then(|last| last.checked_add(1)).filter(|next| *next < end) {
            // events that are gone are made up for by the task as it is
            found.follow.skip_to(next);
            return Ok(Done::Stream(Streaming { key, first: None, follow: found.follow }));
        }
        if found.record.is_over() {
            let state = found.record.state().old_name();
            return Err(Fault::new(Wrong::Unsupported, format!("The task is in the terminal state {state}")));
        }
        Ok(Done::Stream(Streaming { key, first: Some(found.record.result()), follow: found.follow }))
    }
}

fn code(raw: &Bytes) -> i64 {
    document::parse_reply(raw).ok().and_then(|error| error["code"].as_i64()).unwrap_or_default()
}
