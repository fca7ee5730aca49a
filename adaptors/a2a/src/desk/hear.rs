//! What a word of an agent does to its task: who may say it, which ids it names, what clients hear of it.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use super::event::{Body, Settles};
use super::flow::Flow;
use super::follow::Ring;
use super::record::{Record, Remote};
use super::usage::Charge;
use super::word::{Said, Word};
use crate::clock::time_text;
use crate::document;
use crate::limits::TASK_BYTES_MAX;
use crate::rpc::{Fault, Wrong};
use crate::shape::{ArtifactIndex, Part, State, Version, merge};

/// A task and its events.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) record: Record,
    /// What of the task `settle` has not put into the record yet.
    flow: Option<Flow>,
    pub(super) ring: Arc<Ring>,
    /// Number of the last reply that was heard, so that none is heard twice.
    pub(super) heard: u64,
    /// When the agent spoke last, in ms since the Unix epoch.
    pub(super) word_ms: u64,
    /// Estimated memory of the record. Each change adds to it, and it is measured again when the record is written.
    pub(super) record_bytes: usize,
    pub(super) charge: Option<Charge>,
    artifacts: ArtifactIndex,
}

/// What became of a word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heard {
    /// Taken. True: the task stands somewhere, it is to be written.
    Taken(bool),
    /// The agent refused the request, and there was no task yet: nothing is left.
    Gone,
    /// Nobody waits for it any more.
    Late,
    /// It was said before.
    Repeated,
    /// It names a task that is not the request's.
    Forged,
}

impl Task {
    pub(super) fn new(record: Record, now_ms: u64) -> Self {
        let ring = Arc::new(Ring::new(record.next));
        let (record_bytes, artifacts) = (record.heap_bytes(), ArtifactIndex::default());
        Self { record, flow: None, ring, heard: 0, word_ms: now_ms, record_bytes, charge: None, artifacts }
    }

    /// Like `Record::is_over`, but without JSON lookups while plain content is streaming.
    pub(super) fn is_over(&self) -> bool {
        self.flow.is_none() && self.record.is_over()
    }

    /// Takes a word. `is_taken`: whether another task has an id.
    pub(super) fn hear(&mut self, word: Word, is_taken: impl Fn(&str) -> bool, now_ms: u64) -> Heard {
        let is_over = self.is_over();
        let Some(call) = self.record.calls.iter_mut().find(|call| call.id == word.call) else {
            return Heard::Late;
        };
        if is_over {
            return Heard::Late;
        }
        if word.seq.is_some() {
            if call.seq >= word.seq {
                return Heard::Repeated;
            }
            call.seq = word.seq;
        }
        call.heard = true;
        let stream = call.stream;
        self.word_ms = now_ms;
        if word.instance.is_some() {
            self.record.instance = word.instance;
        }
        let heard = match word.said {
            Said::Error(raw) => return self.refused(raw, now_ms),
            Said::Rubbish => {
                let fault = Fault::new(
                    Wrong::AgentResponse,
                    "The agent's answer is neither a task, a message nor an event",
                );
                return self.refused(Bytes::from(fault.rpc(Version::V1)), now_ms);
            }
            Said::Object { raw, version, value, enveloped, alone } => {
                let answers = enveloped && !stream;
                self.object((!alone).then_some((version, raw)), value, answers, word.done, is_taken, now_ms)
            }
            Said::Plain(piece) if stream || self.record.begun => self.piece(piece),
            Said::Plain(piece) => {
                let id = format!("{}-{}", self.record.id(), self.ring.next());
                let message = json!({"messageId": id, "role": "ROLE_AGENT", "parts": [piece.value()], "contextId": self.record.context()});
                self.object(None, json!({"message": message}), true, word.done, is_taken, now_ms)
            }
            Said::Nothing => Heard::Taken(false),
        };
        if word.done && matches!(heard, Heard::Taken(_)) && !self.record.is_over() {
            if self.record.plain {
                self.close(State::Completed, None, now_ms);
            } else if !self.record.state().rests() {
                // the agent works on and says nothing more here
                self.push(Body::End, true, Settles::Task);
            }
            return Heard::Taken(true);
        }
        heard
    }

    fn push(&mut self, body: Body, last: bool, settles: Settles) {
        self.ring.push(body, last, settles);
        self.record.next = self.ring.next();
    }

    fn refused(&mut self, raw: Bytes, now_ms: u64) -> Heard {
        let text = document::parse_reply(&raw).ok().and_then(|e| e["message"].as_str().map(str::to_owned));
        self.push(Body::Error(raw), true, Settles::Itself);
        match (self.record.begun, self.record.exposed) {
            (false, false) => Heard::Gone,
            (false, true) => {
                self.close(State::Failed, text.as_deref(), now_ms);
                Heard::Taken(true)
            }
            (true, _) => Heard::Taken(true),
        }
    }

    /// A stream begins with its task.
    fn begin(&mut self) {
        if !std::mem::replace(&mut self.record.begun, true) {
            let task = Bytes::from(document::to_string(&json!({"task": self.record.task})));
            self.push(Body::Result { version: Version::V1, raw: task, whole: true }, false, Settles::No);
        }
    }

    /// The next piece of an artifact whose agent sends content and no events.
    fn piece(&mut self, piece: Part) -> Heard {
        self.begin();
        let append = std::mem::replace(&mut self.record.plain, true);
        let flow = self.flow.get_or_insert_with(|| Flow::new(&self.record.task));
        let raw = flow.event(&piece, append);
        if self.record.bytes + piece.content.len() <= TASK_BYTES_MAX {
            self.record.bytes += piece.content.len();
            self.record_bytes += piece.content.len();
            flow.keep(piece);
        }
        self.push(Body::Result { version: Version::V1, raw, whole: false }, false, Settles::No);
        Heard::Taken(false)
    }

    /// Puts into the record what has flowed into the task.
    pub(super) fn settle(&mut self) {
        if let Some(flow) = self.flow.take() {
            flow.pour(&mut self.record.task);
        }
    }

    /// The record with all that the task has.
    pub(super) fn whole(&self) -> Record {
        let mut record = self.record.clone();
        if let Some(flow) = &self.flow {
            flow.pour(&mut record.task);
        }
        record
    }

    /// A task, message or event in the shape of 1.0; `given`: the bytes that it came as.
    fn object(
        &mut self,
        given: Option<(Version, Bytes)>,
        mut value: Value,
        answers: bool,
        done: bool,
        is_taken: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> Heard {
        self.settle();
        let is_message = value.get("message").is_some();
        let Some(as_given) = self.identify(&mut value, is_taken) else { return Heard::Forged };
        if !as_given && let Some(update) = value.get_mut("statusUpdate") {
            stamp(update, now_ms);
        }
        let (version, raw) = match given.filter(|_| as_given) {
            Some(given) => given,
            None => (Version::V1, Bytes::from(document::to_string(&value))),
        };
        if is_message && !self.record.begun && self.record.exposed {
            // the client knows of a task: this is how it ends
            let said = value.get_mut("message").map(Value::take);
            self.record.begun = true;
            self.end(State::Completed, said, now_ms);
            return Heard::Taken(true);
        }
        if is_message && !self.record.begun {
            self.record.answer = value.get_mut("message").map(Value::take);
            self.record.changed_ms = now_ms;
            self.push(Body::Result { version, raw, whole: false }, true, Settles::Itself);
            return Heard::Taken(true);
        }
        let is_update = value.get("task").is_none() && !is_message;
        if is_update {
            self.begin();
        }
        self.record.begun = true;
        if self.record.bytes + raw.len() <= TASK_BYTES_MAX || value.get("artifactUpdate").is_none() {
            self.record.bytes += raw.len();
            merge(&mut self.record.task, &value, &mut self.artifacts);
            self.record_bytes = match value.get("task") {
                Some(_) => self.record.heap_bytes(),
                None => self.record_bytes + document::heap_bytes(&value),
            };
            stamp(&mut self.record.task, now_ms);
        }
        if value.get("artifactUpdate").is_none() {
            self.record.changed_ms = now_ms;
        }
        let rests = self.record.state().rests() && value.get("artifactUpdate").is_none();
        let last = rests || is_message || done;
        let settles = match (is_update, answers || last) {
            (_, false) => Settles::No,
            (true, true) => Settles::Task,
            (false, true) => Settles::Itself,
        };
        self.push(Body::Result { version, raw, whole: !is_update && !is_message }, last, settles);
        Heard::Taken(last || answers)
    }

    /// Makes the ids of an object those that the client knows. True: they were. None: it is about another task.
    fn identify(&mut self, value: &mut Value, is_taken: impl Fn(&str) -> bool) -> Option<bool> {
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
                    self.record.remote = Some(Remote { task: id.clone(), context: context.clone() });
                } else {
                    self.record.task["id"] = id.as_str().into();
                }
            }
            // a message need not name a task
            None if is_message => return Some(true),
            _ => {}
        }
        if !self.record.begun
            && !self.record.exposed
            && let Some(context) = &context
        {
            self.record.task["contextId"] = context.as_str().into();
        }
        let mut as_given = true;
        for (name, given, known) in
            [(name, &task, self.record.id()), ("contextId", &context, self.record.context())]
        {
            if given.as_deref() != Some(known) {
                inner[name] = known.into();
                as_given = false;
            }
        }
        Some(as_given)
    }

    /// The agent was asked, and this is the task. False: it is another one.
    pub(super) fn learn(&mut self, value: Value, now_ms: u64) -> bool {
        matches!(self.object(None, value, false, false, |_| true, now_ms), Heard::Taken(_))
    }

    /// The gateway ends the task itself.
    pub(super) fn close(&mut self, state: State, text: Option<&str>, now_ms: u64) {
        let id = format!("{}-{}", self.record.id(), self.ring.next());
        let message =
            text.map(|text| json!({"messageId": id, "role": "ROLE_AGENT", "parts": [{"text": text}]}));
        self.end(state, message, now_ms);
    }

    fn end(&mut self, state: State, message: Option<Value>, now_ms: u64) {
        let (id, context) = (self.record.id().to_owned(), self.record.context().to_owned());
        let mut status = json!({"state": state.new_name(), "timestamp": time_text(now_ms)});
        if let Some(mut message) = message {
            message["taskId"] = id.as_str().into();
            message["contextId"] = context.as_str().into();
            status["message"] = message;
        }
        let event = json!({"statusUpdate": {"taskId": id, "contextId": context, "status": status}});
        self.settle();
        merge(&mut self.record.task, &event, &mut self.artifacts);
        self.record.changed_ms = now_ms;
        let raw = Bytes::from(document::to_string(&event));
        self.push(Body::Result { version: Version::V1, raw, whole: false }, true, Settles::Task);
    }
}

/// Gives a status the time that its agent has left out.
fn stamp(object: &mut Value, now_ms: u64) {
    if let Some(Value::Object(status)) = object.get_mut("status") {
        status.entry("timestamp").or_insert_with(|| time_text(now_ms).into());
    }
}

#[cfg(test)]
#[path = "hear_tests.rs"]
mod tests;
