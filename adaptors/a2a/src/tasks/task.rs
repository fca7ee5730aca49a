//! The state machine of one task: validates agent replies, maps their IDs and emits events.
//!
//! A task is *exposed* once a client has seen its ID, and has *begun* once the agent has reported on it.
//! *Plain content* is a reply that is not an A2A object, such as a text chunk. A *checkpoint* stores the task
//! and acknowledges the replies applied so far.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use super::event::{EventBody, Resolution};
use super::event_log::{EventLog, EventReader};
use super::plain_stream::PlainStream;
use super::record::{Call, PushConfig, RemoteIds, SentMessage, TaskRecord};
use super::reply::{AgentReply, ReplyContent};
use super::usage::Charge;
use crate::clock::{Now, format_time, millis};
use crate::document;
use crate::jsonrpc::{Fault, FaultKind};
use crate::limits::{CONVERSATION_BYTES_MAX, PUSHES_MAX, RESPONSE_RETENTION, TASK_BYTES_MAX};
use crate::model::{LISTS, ListDelta, MergeState, Part, State, Version, View, merge};
use crate::settings::Settings;

/// A task and its events.
#[derive(Debug)]
pub(crate) struct Task {
    record: TaskRecord,
    /// Streamed content that has not been flushed into the record.
    plain_stream: Option<PlainStream>,
    log: Arc<EventLog>,
    /// The queue position of the last applied reply, to skip redeliveries.
    last_reply: u64,
    /// The time of the last message or reply, on the steady clock.
    active_ms: u64,
    /// The estimated memory of the record. Changes only add to it; `remeasure` corrects it.
    record_bytes: usize,
    /// The memory of the record when it was last measured.
    measured_bytes: usize,
    merge_state: MergeState,
}

/// A copy of a task, limited to a [`View`], and a reader of the events that follow it.
#[derive(Debug)]
pub(crate) struct TaskSnapshot {
    pub(crate) key: String,
    pub(crate) record: TaskRecord,
    pub(crate) events: EventReader,
}

/// The encoded changes of a task since it was last stored.
pub(crate) struct TaskDelta {
    /// The record, with empty lists.
    pub(crate) record: Vec<u8>,
    /// The changes to each list in [`LISTS`].
    pub(crate) lists: [ListDelta; 2],
}

/// The result of applying an agent's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyOutcome {
    /// Applied in memory. The reply stays in its queue until the next checkpoint.
    Applied,
    /// Applied, and the task must now be stored.
    Checkpoint,
    /// The agent rejected the request before the client saw the task, so only its context is kept.
    Rejected,
    /// The request or the task has already ended.
    Late,
    /// The reply's sequence number was already applied.
    Repeated,
    /// The reply names another task than the request's.
    Forged,
}

impl Task {
    pub(super) fn new(record: TaskRecord, merge_state: MergeState, now: Now) -> Self {
        let log = Arc::new(EventLog::new(record.next));
        let bytes = record.heap_bytes();
        Self {
            record,
            plain_stream: None,
            log,
            last_reply: 0,
            active_ms: now.steady_ms,
            record_bytes: bytes,
            measured_bytes: bytes,
            merge_state,
        }
    }

    /// The record, which may lack the most recent plain content.
    pub(super) fn record(&self) -> &TaskRecord {
        &self.record
    }

    /// Changes the owner's account id. The task must be outside the table's indexes.
    pub(super) fn set_account(&mut self, account: u64) {
        self.record.account = Some(account);
    }

    /// Returns what the task contributes to the memory budget.
    pub(super) fn charge(&self) -> Charge {
        Charge {
            bytes: self.record_bytes + self.log.bytes(),
            ended_ms: self.has_ended().then(|| self.record.changed_steady_ms()),
        }
    }

    /// Measures the record again once its estimated size has grown by an eighth, or the task has ended.
    /// Measuring after every change would take quadratic time.
    fn remeasure(&mut self) {
        if self.record_bytes > self.measured_bytes + self.measured_bytes / 8 || self.has_ended() {
            self.measured_bytes = self.record.heap_bytes();
            self.record_bytes = self.measured_bytes;
        }
    }

    pub(super) fn events_from(&self, seq: u64) -> EventReader {
        EventReader::new(&self.log, seq)
    }

    pub(super) fn render(&mut self, view: View) -> Value {
        self.flush();
        view.apply(&self.record.task)
    }

    pub(super) fn snapshot(&mut self, view: View) -> TaskSnapshot {
        let task = self.render(view);
        // Move the full task aside, so that cloning the record does not copy it.
        let full = self.record.task.take();
        let record = TaskRecord { task, ..self.record.clone() };
        self.record.task = full;
        TaskSnapshot { key: record.key.clone(), record, events: self.events_from(self.log.next()) }
    }

    pub(super) fn take_delta(&mut self) -> serde_json::Result<TaskDelta> {
        self.flush();
        self.remeasure();
        let mut lists = Default::default();
        swap_lists(&mut self.record.task, &mut lists);
        let record = serde_json::to_vec(&self.record);
        swap_lists(&mut self.record.task, &mut lists);
        Ok(TaskDelta { record: record?, lists: self.merge_state.take_deltas(&self.record.task)? })
    }

    /// Makes the next delta rewrite the lists.
    pub(super) fn invalidate(&mut self) {
        self.merge_state = MergeState::default();
    }

    /// Checks that the task can accept another client message of `bytes`.
    pub(super) fn check_continuation(&self, context: Option<&str>, bytes: usize) -> Result<(), Fault> {
        if context.is_some_and(|context| context != self.record.context()) {
            return Err(Fault::field("message.contextId", "is not the context of the task"));
        }
        if self.has_ended() {
            let text = format!("The task is in the terminal state {}", self.record.state().v03_name());
            return Err(Fault::new(FaultKind::Unsupported, text));
        }
        let size = self.record_bytes + bytes;
        if size > CONVERSATION_BYTES_MAX {
            let text = format!("The task would grow to {size} bytes; the limit is {CONVERSATION_BYTES_MAX}");
            return Err(Fault::new(FaultKind::Limit, text));
        }
        Ok(())
    }

    /// Adds a client message. Returns the oldest request if this closes it.
    pub(super) fn add_message(
        &mut self,
        message: Value,
        call: Call,
        sent: SentMessage,
    ) -> Option<(Call, SentMessage)> {
        self.active_ms = sent.at_ms;
        self.record_bytes += document::heap_bytes(&message);
        self.record.send(message, call, SentMessage { from: self.log.next(), ..sent })
    }

    /// Reverts [`Self::add_message`].
    pub(super) fn remove_message(&mut self, call: &str) -> Option<(Call, SentMessage)> {
        let index = self.record.calls.iter().position(|other| other.id == call)?;
        let call = self.record.calls.remove(index);
        let sent = self.record.sent.remove(index);
        if let Some(Value::Array(history)) = self.record.task.get_mut("history")
            && let Some(index) = history.iter().rposition(|message| message["messageId"] == sent.message_id)
        {
            history.remove(index);
            self.invalidate();
        }
        Some((call, sent))
    }

    /// Makes the task ID final, because a client is about to see it. Returns whether the task must be stored.
    pub(crate) fn expose(&mut self) -> bool {
        self.record.exposed = true;
        !self.record.begun
    }

    /// Adds a push configuration, replacing one with the same ID.
    pub(crate) fn set_push(&mut self, push: PushConfig) -> Result<(), Fault> {
        self.delete_push(push.id());
        if self.record.push.len() >= PUSHES_MAX {
            let text = format!("A task has at most {PUSHES_MAX} push configurations");
            return Err(Fault::new(FaultKind::Limit, text));
        }
        self.record_bytes += push.heap_bytes();
        self.record.push.push(push);
        Ok(())
    }

    pub(crate) fn delete_push(&mut self, id: &str) {
        for push in self.record.push.extract_if(.., |push| push.id() == id) {
            self.record_bytes = self.record_bytes.saturating_sub(push.heap_bytes());
        }
    }

    /// Records a configuration's delivery progress. Returns whether it has delivered the final event.
    pub(crate) fn advance_push(&mut self, name: &str, next: u64) -> bool {
        if let Some(push) = self.record.push.iter_mut().find(|push| push.name == name) {
            push.next = next;
        }
        self.has_ended() && next >= self.record.next
    }

    /// Restarts the idle timeout.
    pub(super) fn touch(&mut self, now: Now) {
        self.active_ms = now.steady_ms;
    }

    /// Extends the idle timeout by the length of an outage.
    pub(super) fn excuse(&mut self, unserved_ms: u64, now: Now) {
        self.active_ms = self.active_ms.saturating_add(unserved_ms).min(now.steady_ms);
    }

    /// Ends an open task that has timed out, and returns whether it did.
    pub(super) fn close_if_idle(&mut self, settings: &Settings, now: Now) -> bool {
        let (timeout, state, reason) = if self.record.state().is_settled() {
            (settings.pending, State::Canceled, "Timed out waiting for client input")
        } else if self.record.begun {
            (settings.silence, State::Failed, "The agent stopped responding")
        } else {
            (settings.pending, State::Failed, "No agent accepted the request")
        };
        let is_idle = now.steady_ms.saturating_sub(self.active_ms) > millis(timeout);
        if is_idle {
            self.close(state, Some(reason), now);
        }
        is_idle
    }

    pub(super) fn is_past_retention(&self, settings: &Settings, now: Now) -> bool {
        let retention =
            if self.record.answer.is_some() { settings.dedup.max(RESPONSE_RETENTION) } else { settings.keep };
        now.steady_ms.saturating_sub(self.record.changed_steady_ms()) > millis(retention)
    }

    /// Returns `false` if the reply at this queue position was already applied.
    pub(super) fn advance_reply_position(&mut self, position: u64) -> bool {
        let is_new = position > self.last_reply;
        self.last_reply = self.last_reply.max(position);
        is_new
    }

    /// Returns whether plain content is being streamed, during which the task's status and IDs do not change.
    pub(super) fn is_streaming_plain(&self) -> bool {
        self.plain_stream.is_some()
    }

    /// Like `TaskRecord::has_ended`, but without JSON lookups while plain content is streaming.
    pub(super) fn has_ended(&self) -> bool {
        self.plain_stream.is_none() && self.record.has_ended()
    }

    /// Applies a reply. `is_taken` reports whether another task uses an ID.
    pub(super) fn apply_reply(
        &mut self,
        reply: AgentReply,
        is_taken: impl Fn(&str) -> bool,
        now: Now,
    ) -> ReplyOutcome {
        let has_ended = self.has_ended();
        let Some(call) = self.record.calls.iter_mut().find(|call| call.id == reply.call) else {
            return ReplyOutcome::Late;
        };
        if has_ended {
            return ReplyOutcome::Late;
        }
        if reply.seq.is_some() {
            if call.seq >= reply.seq {
                return ReplyOutcome::Repeated;
            }
            call.seq = reply.seq;
        }
        call.replied = true;
        let stream = call.stream;
        self.touch(now);
        if reply.instance.is_some() {
            self.record.instance = reply.instance;
        }
        let outcome = match reply.content {
            ReplyContent::Error(raw) => return self.apply_error(raw, now),
            ReplyContent::Invalid => {
                let fault = Fault::new(
                    FaultKind::AgentResponse,
                    "Invalid agent response: expected a task, a message or an update",
                );
                return self.apply_error(Bytes::from(fault.to_rpc_json(Version::V1)), now);
            }
            ReplyContent::Object { raw, version, value, enveloped, bare_task } => {
                let is_response = enveloped && !stream;
                self.apply_object(
                    (!bare_task).then_some((version, raw)),
                    value,
                    is_response,
                    reply.done,
                    is_taken,
                    now,
                )
            }
            ReplyContent::Plain(chunk) if stream || self.record.begun => self.apply_chunk(chunk),
            ReplyContent::Plain(chunk) => {
                let id = format!("{}-{}", self.record.id(), self.log.next());
                let message = json!({
                    "messageId": id,
                    "role": "ROLE_AGENT",
                    "parts": [chunk.value()],
                    "contextId": self.record.context(),
                });
                self.apply_object(None, json!({"message": message}), true, reply.done, is_taken, now)
            }
            ReplyContent::Empty => ReplyOutcome::Applied,
        };
        if reply.done
            && matches!(outcome, ReplyOutcome::Applied | ReplyOutcome::Checkpoint)
            && !self.record.has_ended()
        {
            if self.record.plain {
                self.close(State::Completed, None, now);
            } else if !self.record.state().is_settled() {
                // The task continues, but this request gets no more replies.
                self.push(EventBody::End, true, Resolution::Task);
            }
            return ReplyOutcome::Checkpoint;
        }
        outcome
    }

    fn push(&mut self, body: EventBody, last: bool, resolution: Resolution) {
        self.log.push(body, last, resolution);
        self.record.next = self.log.next();
    }

    fn apply_error(&mut self, raw: Bytes, now: Now) -> ReplyOutcome {
        let text = document::parse_reply(&raw).ok().and_then(|e| e["message"].as_str().map(str::to_owned));
        self.push(EventBody::Error(raw), true, Resolution::Event);
        match (self.record.begun, self.record.exposed) {
            (false, false) => ReplyOutcome::Rejected,
            (false, true) => {
                self.close(State::Failed, text.as_deref(), now);
                ReplyOutcome::Checkpoint
            }
            (true, _) => ReplyOutcome::Checkpoint,
        }
    }

    /// Emits the task itself, which must be the first event of a stream.
    fn begin(&mut self) {
        if !std::mem::replace(&mut self.record.begun, true) {
            let task = Bytes::from(document::to_string(&json!({"task": self.record.task})));
            self.push(
                EventBody::Result { version: Version::V1, raw: task, is_task: true },
                false,
                Resolution::Pending,
            );
        }
    }

    /// Appends a chunk of plain content.
    fn apply_chunk(&mut self, chunk: Part) -> ReplyOutcome {
        self.begin();
        let append = std::mem::replace(&mut self.record.plain, true);
        let plain_stream = self.plain_stream.get_or_insert_with(|| PlainStream::new(&self.record.task));
        let raw = plain_stream.event(&chunk, append);
        if self.record.bytes + chunk.content.len() <= TASK_BYTES_MAX {
            self.record.bytes += chunk.content.len();
            self.record_bytes += chunk.content.len();
            plain_stream.push(chunk);
        }
        self.push(
            EventBody::Result { version: Version::V1, raw, is_task: false },
            false,
            Resolution::Pending,
        );
        ReplyOutcome::Applied
    }

    /// Moves streamed content into the record.
    fn flush(&mut self) {
        if let Some(plain_stream) = self.plain_stream.take() {
            plain_stream.flush(&mut self.record.task, &mut self.merge_state);
        }
    }

    /// Applies a task, message or update in 1.0 form. `original` is the encoding that the agent sent.
    fn apply_object(
        &mut self,
        original: Option<(Version, Bytes)>,
        mut value: Value,
        is_response: bool,
        done: bool,
        is_taken: impl Fn(&str) -> bool,
        now: Now,
    ) -> ReplyOutcome {
        self.flush();
        let is_message = value.get("message").is_some();
        let Some(is_unchanged) = self.map_ids(&mut value, is_taken) else { return ReplyOutcome::Forged };
        if !is_unchanged && let Some(update) = value.get_mut("statusUpdate") {
            add_timestamp(update, now);
        }
        let (version, raw) = match original.filter(|_| is_unchanged) {
            Some(original) => original,
            None => (Version::V1, Bytes::from(document::to_string(&value))),
        };
        if is_message && !self.record.begun && self.record.exposed {
            // The client already has a task ID, so the message must complete that task.
            let message = value.get_mut("message").map(Value::take);
            self.record.begun = true;
            self.end(State::Completed, message, now);
            return ReplyOutcome::Checkpoint;
        }
        if is_message && !self.record.begun {
            self.record.answer = value.get_mut("message").map(Value::take);
            self.record.mark_changed(now);
            self.push(EventBody::Result { version, raw, is_task: false }, true, Resolution::Event);
            return ReplyOutcome::Checkpoint;
        }
        let is_update = value.get("task").is_none() && !is_message;
        if is_update {
            self.begin();
        }
        self.record.begun = true;
        if self.record.bytes + raw.len() <= TASK_BYTES_MAX || value.get("artifactUpdate").is_none() {
            self.record.bytes += raw.len();
            merge(&mut self.record.task, &value, &mut self.merge_state);
            self.record_bytes += document::heap_bytes(&value);
            if value.get("task").is_some() {
                self.remeasure();
            }
            add_timestamp(&mut self.record.task, now);
        }
        if value.get("artifactUpdate").is_none() {
            self.record.mark_changed(now);
        }
        let is_settled = self.record.state().is_settled() && value.get("artifactUpdate").is_none();
        let last = is_settled || is_message || done;
        let resolution = match (is_update, is_response || last) {
            (_, false) => Resolution::Pending,
            (true, true) => Resolution::Task,
            (false, true) => Resolution::Event,
        };
        self.push(EventBody::Result { version, raw, is_task: !is_update && !is_message }, last, resolution);
        if last || is_response { ReplyOutcome::Checkpoint } else { ReplyOutcome::Applied }
    }

    /// Rewrites the object's IDs to those that the client knows.
    ///
    /// Returns whether they already matched, or `None` if the object belongs to another task.
    fn map_ids(&mut self, value: &mut Value, is_taken: impl Fn(&str) -> bool) -> Option<bool> {
        let (kind, inner) = value.as_object_mut()?.iter_mut().next()?;
        let is_message = kind == "message";
        let name = if kind == "task" { "id" } else { "taskId" };
        let task = inner.get(name).and_then(Value::as_str).filter(|id| !id.is_empty()).map(str::to_owned);
        let context =
            inner.get("contextId").and_then(Value::as_str).filter(|id| !id.is_empty()).map(str::to_owned);
        let is_known =
            |id: &str| id == self.record.id() || self.record.remote.as_ref().is_some_and(|r| r.task == id);
        match &task {
            Some(id) if !is_known(id) => {
                if self.record.begun || self.record.remote.is_some() {
                    return None;
                }
                if is_message {
                    return Some(true);
                }
                if self.record.exposed || is_taken(id) {
                    self.record.remote = Some(RemoteIds { task: id.clone(), context: context.clone() });
                } else {
                    self.record.task["id"] = id.as_str().into();
                }
            }
            // A message need not name a task.
            None if is_message => return Some(true),
            _ => {}
        }
        if !self.record.begun
            && !self.record.exposed
            && let Some(context) = &context
        {
            self.record.task["contextId"] = context.as_str().into();
        }
        let mut is_unchanged = true;
        for (name, original, expected) in
            [(name, &task, self.record.id()), ("contextId", &context, self.record.context())]
        {
            if original.as_deref() != Some(expected) {
                inner[name] = expected.into();
                is_unchanged = false;
            }
        }
        Some(is_unchanged)
    }

    /// Applies the agent's result of `GetTask` or `CancelTask`. Returns whether the state changed.
    pub(crate) fn apply_query_result(&mut self, result: &Value, now: Now) -> bool {
        if self.has_ended() || result.get("task").is_none_or(|task| State::of(task) == self.record.state()) {
            return false;
        }
        self.apply_object(None, result.clone(), false, false, |_| true, now) != ReplyOutcome::Forged
    }

    pub(crate) fn cancel(&mut self, now: Now) {
        if !self.has_ended() {
            self.close(State::Canceled, None, now);
        }
    }

    /// Ends the task on the gateway's initiative.
    pub(super) fn close(&mut self, state: State, text: Option<&str>, now: Now) {
        let id = format!("{}-{}", self.record.id(), self.log.next());
        let message =
            text.map(|text| json!({"messageId": id, "role": "ROLE_AGENT", "parts": [{"text": text}]}));
        self.end(state, message, now);
    }

    /// Sets the final state and status message, and emits the last event.
    fn end(&mut self, state: State, message: Option<Value>, now: Now) {
        let id = self.record.id().to_owned();
        let context = self.record.context().to_owned();
        let mut status = json!({"state": state.v1_name(), "timestamp": format_time(now.system_ms)});
        if let Some(mut message) = message {
            message["taskId"] = id.as_str().into();
            message["contextId"] = context.as_str().into();
            status["message"] = message;
        }
        let event = json!({"statusUpdate": {"taskId": id, "contextId": context, "status": status}});
        self.flush();
        merge(&mut self.record.task, &event, &mut self.merge_state);
        self.record.mark_changed(now);
        let raw = Bytes::from(document::to_string(&event));
        self.push(EventBody::Result { version: Version::V1, raw, is_task: false }, true, Resolution::Task);
    }
}

/// Adds a timestamp to a status that has none.
fn add_timestamp(object: &mut Value, now: Now) {
    if let Some(Value::Object(status)) = object.get_mut("status") {
        status.entry("timestamp").or_insert_with(|| format_time(now.system_ms).into());
    }
}

/// Swaps the task's history and artifacts with `lists`, so that the record can be encoded without them.
fn swap_lists(task: &mut Value, lists: &mut [Vec<Value>; 2]) {
    for (name, list) in LISTS.into_iter().zip(lists) {
        if let Some(Value::Array(items)) = task.get_mut(name) {
            std::mem::swap(items, list);
        }
    }
}

#[cfg(test)]
#[path = "task_tests.rs"]
mod tests;
