//! The durable state of a task. The serialized field names are part of the storage format.

use framegate_adaptor_api::webhook::Secret;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::clock::{Now, format_time};
use crate::document;
use crate::limits::CALLS_MAX;
use crate::model::{State, Version, strip_unknown_members};

/// The user or token on whose behalf tasks are created and looked up.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner<'a> {
    pub(crate) name: &'a str,
    pub(crate) account: u64,
    /// Whether the tasks of this name that record no account id belong to the owner.
    pub(crate) has_legacy_tasks: bool,
}

impl Owner<'_> {
    /// The values that [`TaskRecord::account`] has in this owner's tasks.
    pub(super) fn accounts(self) -> impl Iterator<Item = Option<u64>> {
        [Some(self.account), None].into_iter().take(1 + usize::from(self.has_legacy_tasks))
    }

    pub(super) fn owns(self, record: &TaskRecord) -> bool {
        record.owner == self.name && record.account.map_or(self.has_legacy_tasks, |id| id == self.account)
    }
}

/// A request sent to the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Call {
    /// The correlation ID. Only the agent learns it, so it authorizes replies.
    pub(crate) id: String,
    /// Whether the client asked for a stream.
    pub(crate) stream: bool,
    /// The highest reply sequence number so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seq: Option<u64>,
    /// Whether the agent has replied to this request.
    #[serde(default, rename = "heard")]
    pub(crate) replied: bool,
}

/// A client message, remembered for deduplication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SentMessage {
    pub(crate) message_id: String,
    /// The hash of the message.
    pub(crate) content: u64,
    /// The arrival time on the steady clock.
    pub(crate) at_ms: u64,
    /// The sequence number of the first event after the message.
    pub(crate) from: u64,
}

/// The agent's IDs for a task, where they differ from the client's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteIds {
    pub(crate) task: String,
    pub(crate) context: Option<String>,
}

/// A push notification configuration and its delivery progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PushConfig {
    /// A unique name. Unlike the client's ID, it changes when the configuration is replaced.
    pub(crate) name: String,
    /// The configuration in 1.0 form.
    #[serde(with = "document")]
    pub(crate) config: Value,
    /// The serialized `Owner`, if it has a grant. In this form, its size is known, and the configuration of an ended
    /// task holds no compiled patterns.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) owner: Value,
    /// The protocol version of the notifications.
    pub(crate) version: Version,
    /// The sequence number of the next event to deliver.
    pub(crate) next: u64,
}

impl PushConfig {
    pub(super) fn heap_bytes(&self) -> usize {
        document::heap_bytes(&self.config) + document::heap_bytes(&self.owner)
    }

    pub(crate) fn id(&self) -> &str {
        self.config["id"].as_str().unwrap_or_default()
    }

    /// The signing secret, if the credentials are one. A secret is never sent to the receiver.
    pub(crate) fn secret(&self) -> Option<Secret> {
        parse_secret(&self.config)?.ok()
    }
}

/// Parses the credentials of a configuration, if they have the prefix of a signing secret.
pub(crate) fn parse_secret(config: &Value) -> Option<Result<Secret, &'static str>> {
    let credentials = config.pointer("/authentication/credentials")?.as_str()?;
    let is_secret = credentials.starts_with("whsec_") || credentials.starts_with("whsk_");
    is_secret.then(|| Secret::parse(credentials))
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TaskRecord {
    /// The internal key. Unlike the task ID, it never changes.
    pub(crate) key: String,
    pub(crate) agent: String,
    /// The only user who may access the task.
    pub(crate) owner: String,
    /// The owner's account id. Releases 0.1.0 and 0.1.1 did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<u64>,
    pub(crate) created_ms: u64,
    /// The system time of the last status change.
    pub(crate) changed_ms: u64,
    /// The time of the last status change on the steady clock, which does not jump when the system clock is
    /// set. Version 0.1.0 did not store it.
    #[serde(default)]
    pub(super) changed_steady_ms: Option<u64>,
    /// The `Task` object in 1.0 form.
    #[serde(with = "document")]
    pub(crate) task: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<RemoteIds>,
    /// Whether a client has seen the task ID, which then cannot change.
    pub(crate) exposed: bool,
    /// Whether the agent has reported on the task.
    pub(crate) begun: bool,
    /// Whether the agent streams plain content, which the gateway wraps in an artifact.
    pub(crate) plain: bool,
    pub(crate) calls: Vec<Call>,
    /// The message of each request in `calls`, in the same order.
    pub(crate) sent: Vec<SentMessage>,
    /// The agent's response, if it was a message instead of a task.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "document::optional")]
    pub(crate) answer: Option<Value>,
    /// The sequence number of the next event.
    pub(crate) next: u64,
    /// The bytes of agent output merged into `task`.
    pub(crate) bytes: usize,
    /// The queue of the agent instance that asked for follow-up requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) instance: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) push: Vec<PushConfig>,
}

impl TaskRecord {
    /// Creates a task in the submitted state.
    pub(crate) fn new(key: String, agent: &str, owner: &str, id: &str, context: &str, now: Now) -> Self {
        let status = json!({"state": State::Submitted.v1_name(), "timestamp": format_time(now.system_ms)});
        Self {
            key,
            agent: agent.to_owned(),
            owner: owner.to_owned(),
            account: None,
            created_ms: now.system_ms,
            changed_ms: now.system_ms,
            changed_steady_ms: Some(now.steady_ms),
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

    /// The ID by which the agent knows the task.
    pub(crate) fn agent_task_id(&self) -> &str {
        self.remote.as_ref().map_or(self.id(), |remote| &remote.task)
    }

    pub(super) fn mark_changed(&mut self, now: Now) {
        self.changed_ms = now.system_ms;
        self.changed_steady_ms = Some(now.steady_ms);
    }

    /// Limits a stored task's age to its age on the system clock. A restart or takeover can move the steady
    /// clock forward to system time, which must not count towards retention.
    pub(super) fn limit_age(&mut self, now: Now) {
        let earliest_ms = now.steady_ms.saturating_sub(now.system_ms.saturating_sub(self.changed_ms));
        self.changed_steady_ms = self.changed_steady_ms.map(|changed_ms| changed_ms.max(earliest_ms));
    }

    pub(super) fn changed_steady_ms(&self) -> u64 {
        self.changed_steady_ms.unwrap_or(self.changed_ms)
    }

    pub(crate) fn context(&self) -> &str {
        self.task["contextId"].as_str().unwrap_or_default()
    }

    pub(crate) fn state(&self) -> State {
        State::of(&self.task)
    }

    /// Estimates the memory of the record and of its index entries.
    pub(super) fn heap_bytes(&self) -> usize {
        // The approximate fixed cost in bytes of a task and of each request.
        const TASK: usize = 2560;
        const CALL: usize = 512;
        let documents = self
            .push
            .iter()
            .flat_map(|push| [&push.config, &push.owner])
            .chain(&self.answer)
            .chain([&self.task]);
        TASK + self.calls.len() * CALL + documents.map(document::heap_bytes).sum::<usize>()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.answer.is_some() || self.state().is_terminal()
    }

    /// Records a client message and its request. Beyond the limit, closes and returns the oldest request.
    pub(super) fn send(
        &mut self,
        mut message: Value,
        call: Call,
        sent: SentMessage,
    ) -> Option<(Call, SentMessage)> {
        message = strip_unknown_members(message);
        message["taskId"] = self.id().into();
        message["contextId"] = self.context().into();
        if let Some(Value::Array(history)) =
            self.task.as_object_mut().map(|task| task.entry("history").or_insert_with(|| json!([])))
        {
            history.push(message);
        }
        self.calls.push(call);
        self.sent.push(sent);
        (self.calls.len().min(self.sent.len()) > CALLS_MAX)
            .then(|| (self.calls.remove(0), self.sent.remove(0)))
    }

    /// Converts the record to the result of `SendMessage`.
    pub(crate) fn into_result(self) -> Value {
        Value::from_iter([self.answer.map_or(("task", self.task), |message| ("message", message))])
    }
}
