//! A task as it is kept: what the client sent, where the task stands, on which requests its agent may speak. Written whole.

use framegate_adaptor_api::post::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::clock::time_text;
use crate::document;
use crate::limits::CALLS_MAX;
use crate::shape::{State, Version, known_members};

/// A request that was handed to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    /// What its answers carry. Nobody but the agent learns it.
    pub(crate) id: String,
    /// The client wants a stream.
    pub(crate) stream: bool,
    /// The newest numbered answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seq: Option<u64>,
    /// The agent has answered.
    #[serde(default)]
    pub(crate) heard: bool,
}

/// A message that a client sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub(crate) message_id: String,
    /// Hash of its content.
    pub(crate) content: u64,
    pub(crate) at_ms: u64,
    /// The first event behind it.
    pub(crate) from: u64,
}

/// The agent's own names of what the client knows by other ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Remote {
    pub(crate) task: String,
    pub(crate) context: Option<String>,
}

/// A push configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Push {
    /// Names it for good; a configuration that takes its place has another name.
    pub(crate) name: String,
    /// As in 1.0.
    #[serde(with = "document")]
    pub(crate) config: Value,
    /// Generation of the client that wants it.
    pub(crate) version: Version,
    /// The next event that is to be posted.
    pub(crate) next: u64,
}

impl Push {
    pub(crate) fn id(&self) -> &str {
        self.config["id"].as_str().unwrap_or_default()
    }

    /// What requests are signed with, if the client's credentials are that. Such are never sent.
    pub(crate) fn secret(&self) -> Option<Secret> {
        secret_of(&self.config)?.ok()
    }
}

/// The credentials of a push configuration read as a secret; None: they are of another kind.
pub(crate) fn secret_of(config: &Value) -> Option<Result<Secret, &'static str>> {
    let credentials = config.pointer("/authentication/credentials")?.as_str()?;
    let is_secret = credentials.starts_with("whsec_") || credentials.starts_with("whsk_");
    is_secret.then(|| Secret::parse(credentials))
}

/// A task.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Names it inside the gateway, for ever.
    pub(crate) key: String,
    /// Counts what was written.
    pub(crate) version: u64,
    pub(crate) agent: String,
    /// The user that may see it.
    pub(crate) owner: String,
    pub(crate) created_ms: u64,
    /// Last change of its status.
    pub(crate) changed_ms: u64,
    /// The `Task` of 1.0.
    #[serde(with = "document")]
    pub(crate) task: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<Remote>,
    /// A client has seen the id that the gateway gave it.
    pub(crate) exposed: bool,
    /// The agent has said something about it.
    pub(crate) begun: bool,
    /// The agent streams plain content, which the gateway wraps.
    pub(crate) plain: bool,
    pub(crate) calls: Vec<Call>,
    pub(crate) sent: Vec<Sent>,
    /// The agent answered with this message and made no task.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "document::optional")]
    pub(crate) answer: Option<Value>,
    /// Number of the next event.
    pub(crate) next: u64,
    /// Bytes that were taken into `task`.
    pub(crate) bytes: usize,
    /// Queue of the agent's instance that wants the next requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) push: Vec<Push>,
}

impl Record {
    /// A task that nobody has begun.
    pub(crate) fn new(key: String, agent: &str, owner: &str, id: &str, context: &str, now_ms: u64) -> Self {
        let status = json!({"state": State::Submitted.new_name(), "timestamp": time_text(now_ms)});
        Self {
            key,
            version: 0,
            agent: agent.to_owned(),
            owner: owner.to_owned(),
            created_ms: now_ms,
            changed_ms: now_ms,
            task: json!({"id": id, "contextId": context, "status": status, "history": []}),
            remote: None,
            exposed: false,
            begun: false,
            plain: false,
            calls: Vec::new(),
            sent: Vec::new(),
            answer: None,
            next: 0,
            bytes: 0,
            instance: None,
            push: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> &str {
        self.task["id"].as_str().unwrap_or_default()
    }

    pub(crate) fn context(&self) -> &str {
        self.task["contextId"].as_str().unwrap_or_default()
    }

    pub(crate) fn state(&self) -> State {
        State::of(&self.task)
    }

    /// Estimates the memory of the record and of its index entries.
    pub(super) fn heap_bytes(&self) -> usize {
        const TASK: usize = 1536;
        const CALL: usize = 512;
        let documents = self.push.iter().map(|push| &push.config).chain(&self.answer).chain([&self.task]);
        TASK + self.calls.len() * CALL + documents.map(document::heap_bytes).sum::<usize>()
    }

    /// Nothing will come any more.
    pub(crate) fn is_over(&self) -> bool {
        self.answer.is_some() || self.state().is_terminal()
    }

    /// Takes a message of the client and the request that hands it to the agent. Gives the ids of requests that are closed for it.
    pub(super) fn send(&mut self, mut message: Value, call: Call, sent: Sent) -> Vec<String> {
        message = known_members(message);
        message["taskId"] = self.id().into();
        message["contextId"] = self.context().into();
        if let Some(Value::Array(history)) =
            self.task.as_object_mut().map(|task| task.entry("history").or_insert_with(|| json!([])))
        {
            history.push(message);
        }
        self.calls.push(call);
        self.sent.push(sent);
        let surplus = self.sent.len().saturating_sub(CALLS_MAX);
        self.sent.drain(..surplus);
        let surplus = self.calls.len().saturating_sub(CALLS_MAX);
        self.calls.drain(..surplus).map(|call| call.id).collect()
    }

    /// The result that the client has with the task or the answer.
    pub(crate) fn result(&self) -> Value {
        match &self.answer {
            Some(message) => json!({"message": message}),
            None => json!({"task": self.task}),
        }
    }
}
