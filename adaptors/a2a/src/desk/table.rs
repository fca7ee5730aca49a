//! The table of agents and tasks. Every method holds the lock for a short time and never waits.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;
use tokio::sync::oneshot;
use uuid::Uuid;

use super::agent::Agent;
use super::follow::Follow;
use super::hear::{Heard, Task};
use super::page::{Filter, Page, keep_newest};
use super::record::{Call, Push, Record, Sent};
use super::usage::Usage;
use super::word::{Said, Word};
use crate::clock::ms_of;
use crate::document;
use crate::limits::CONVERSATION_BYTES_MAX;
use crate::rpc::{Fault, Wrong};
use crate::settings::Settings;
use crate::shape::State;

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) agents: BTreeMap<String, Agent>,
    /// Alive until, by their own word, in ms since the Unix epoch.
    pub(super) leases: HashMap<String, u64>,
    pub(super) tasks: HashMap<String, Task>,
    /// Task id to key.
    pub(super) ids: HashMap<String, String>,
    /// Request to key.
    pub(super) calls: HashMap<String, String>,
    /// Hash of (user, agent, message id) to key.
    pub(super) sent: HashMap<u64, String>,
    /// Requests whose answer somebody waits for, and that no task remembers.
    pub(super) asks: HashMap<String, oneshot::Sender<Said>>,
    pub(super) usage: Usage,
    /// Keys of evicted tasks, whose stored records the next sweep deletes.
    pub(super) evicted: Vec<String>,
}

/// See the top of the file.
#[derive(Debug)]
pub(crate) struct Desk {
    table: Mutex<Table>,
    pub(super) settings: Settings,
}

/// A message that a client sends.
pub(crate) struct Opening<'a> {
    pub(crate) agent: &'a str,
    pub(crate) owner: &'a str,
    /// The `Message` of 1.0.
    pub(crate) message: &'a Value,
    /// The client wants a stream.
    pub(crate) stream: bool,
    /// The client is told the task's id at once.
    pub(crate) exposed: bool,
    pub(crate) now_ms: u64,
}

/// What became of it.
pub(crate) enum Opened {
    /// The agent is to get it, with this id of the request.
    New(Found, String),
    /// It came before: this is what it led to.
    Again(Found),
}

/// A task of the caller.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) key: String,
    pub(crate) record: Record,
    /// What happens from now on, or from the message on.
    pub(crate) follow: Follow,
}

/// Where a request to an agent stands.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Stands {
    /// The agent has not answered it, or no task remembers it.
    New,
    /// The agent works on this task for it (its own id).
    Begun(String),
    /// Its task has ended.
    Over,
}

/// What the keeper writes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    pub(crate) version: u64,
    pub(crate) json: Vec<u8>,
}

/// Key of an agent in the keeper.
pub(crate) fn agent_key(name: &str) -> String {
    format!("agent:{name}")
}

fn hash(parts: &[&str]) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.hash(&mut hasher);
    hasher.finish()
}

impl Desk {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { table: Mutex::default(), settings }
    }

    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a task for a message, or continues the one that it names.
    ///
    /// # Errors
    /// The task is not the caller's, has ended, or there are too many.
    pub(crate) fn open(&self, opening: &Opening<'_>) -> Result<Opened, Fault> {
        let text = |name: &str| opening.message.get(name).and_then(Value::as_str).filter(|t| !t.is_empty());
        let (message_id, task, context) =
            (text("messageId").unwrap_or_default(), text("taskId"), text("contextId"));
        let now_ms = opening.now_ms;
        let name = hash(&[opening.owner, opening.agent, message_id]);
        let content = hash(&[&document::to_string(opening.message)]);
        let bytes = document::heap_bytes(opening.message);
        let mut table = self.table();
        let dedup_ms = ms_of(self.settings.dedup);
        if let Some(found) = table.again(name, message_id, content, now_ms, dedup_ms) {
            return Ok(Opened::Again(found));
        }
        let key = match task {
            Some(id) => {
                let key = table.continued(id, context, opening, bytes)?;
                table.make_room(&self.settings, bytes, now_ms)?;
                key
            }
            None => {
                table.check_counts(&self.settings, opening)?;
                table.make_room(&self.settings, bytes, now_ms)?;
                let key = Uuid::now_v7().to_string();
                let id = Uuid::new_v4().to_string();
                let new_context = context.is_none().then(|| Uuid::new_v4().to_string());
                let context = context.or(new_context.as_deref()).unwrap_or_default();
                let record = Record::new(key.clone(), opening.agent, opening.owner, &id, context, now_ms);
                table.add(Record { exposed: opening.exposed, ..record }, now_ms);
                key
            }
        };
        let call = Uuid::new_v4().to_string();
        table.calls.insert(call.clone(), key.clone());
        table.sent.insert(name, key.clone());
        let table = &mut *table;
        let Some(task) = table.tasks.get_mut(&key) else { return Err(Fault::no_task()) };
        let sent = Sent { message_id: message_id.to_owned(), content, at_ms: now_ms, from: task.ring.next() };
        let of = Call { id: call.clone(), stream: opening.stream, seq: None, heard: false };
        let closed = task.record.send(opening.message.clone(), of, sent);
        task.word_ms = now_ms;
        task.record_bytes += bytes;
        table.usage.update(task);
        let found = task.found(&key, task.ring.next());
        for call in closed {
            table.calls.remove(&call);
        }
        Ok(Opened::New(found, call))
    }

    /// A task that the caller may see.
    ///
    /// # Errors
    /// There is none.
    pub(crate) fn find(&self, owner: &str, agent: Option<&str>, id: &str) -> Result<Found, Fault> {
        let table = self.table();
        let (key, task) = table.visible(owner, agent, id).ok_or_else(Fault::no_task)?;
        Ok(task.found(key, task.ring.next()))
    }

    /// A task as it is now, for those who follow it.
    pub(crate) fn look(&self, key: &str) -> Option<Found> {
        self.table().tasks.get(key).map(|task| task.found(key, task.ring.next()))
    }

    /// Whether a task is still kept.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.table().tasks.contains_key(key)
    }

    /// Whether a task exists and has not ended.
    pub(crate) fn is_open(&self, key: &str) -> bool {
        self.table().tasks.get(key).is_some_and(|task| !task.is_over())
    }

    /// A client is about to see the id that the gateway gave. Gives the task as it is then.
    pub(crate) fn expose(&self, key: &str) -> Option<Record> {
        let mut table = self.table();
        let task = table.tasks.get_mut(key)?;
        task.record.exposed = true;
        Some(task.whole())
    }

    /// The caller's tasks.
    pub(crate) fn page(&self, owner: &str, filter: &Filter) -> Page {
        let mut table = self.table();
        table.tasks.values_mut().for_each(Task::settle);
        filter.page(table.tasks.values().map(|task| &task.record).filter(|record| record.owner == owner))
    }

    /// Views of a range of the owner's matching tasks, newest first, and the number of all that match.
    pub(crate) fn newest<T>(
        &self,
        owner: &str,
        matches: impl Fn(&Record) -> bool,
        range: Range<usize>,
        view: impl Fn(&Record) -> T,
    ) -> (Vec<T>, usize) {
        let table = self.table();
        let records = table.tasks.values().map(|task| &task.record);
        let mut all: Vec<&Record> =
            records.filter(|r| r.owner == owner && r.answer.is_none() && matches(r)).collect();
        let total = all.len();
        keep_newest(&mut all, range.end, |record| record.created_ms);
        (all.into_iter().skip(range.start).map(view).collect(), total)
    }

    /// Changes what is kept of a task.
    ///
    /// # Errors
    /// There is none, or what `change` says.
    pub(crate) fn change<T>(
        &self,
        key: &str,
        change: impl FnOnce(&mut Record) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let mut table = self.table();
        change(&mut table.tasks.get_mut(key).ok_or_else(Fault::no_task)?.record)
    }

    /// A push configuration, and what is to be posted by it; None: it is gone.
    pub(crate) fn pushing(&self, key: &str, name: &str) -> Option<(Push, Follow)> {
        let table = self.table();
        let task = table.tasks.get(key)?;
        let push = task.record.push.iter().find(|push| push.name == name)?;
        Some((push.clone(), Follow::new(&task.ring, push.next)))
    }

    /// Key and name of every push configuration that has something to post, or will have.
    pub(crate) fn pushes(&self) -> Vec<(String, String)> {
        let table = self.table();
        let records = table.tasks.values().map(|task| &task.record);
        let open = |record: &Record, push: &Push| !record.is_over() || push.next < record.next;
        records
            .flat_map(|record| {
                record
                    .push
                    .iter()
                    .filter(move |push| open(record, push))
                    .map(move |push| (record.key.clone(), push.name.clone()))
            })
            .collect()
    }

    /// The gateway ends a task, unless it has ended.
    pub(crate) fn close(&self, key: &str, state: State, now_ms: u64) {
        let table = &mut *self.table();
        if let Some(task) = table.tasks.get_mut(key).filter(|task| !task.record.is_over()) {
            task.close(state, None, now_ms);
            table.usage.update(task);
        }
    }

    /// Takes what an agent answered about a task (in the shape of 1.0) when it was asked. True: the task stands elsewhere now.
    pub(crate) fn learn(&self, key: &str, value: &Value, now_ms: u64) -> bool {
        let table = &mut *self.table();
        let Some(task) = table.tasks.get_mut(key).filter(|task| !task.record.is_over()) else { return false };
        let is_news = value.get("task").is_some_and(|new| State::of(new) != task.record.state());
        let changed = is_news && task.learn(value.clone(), now_ms);
        table.usage.update(task);
        changed
    }

    /// Where a request stands that comes to its agent, perhaps again.
    pub(crate) fn stands(&self, call: &str) -> Stands {
        let table = self.table();
        let Some(task) = table.calls.get(call).and_then(|key| table.tasks.get(key)) else {
            return Stands::New;
        };
        let record = &task.record;
        let is_heard = record.calls.iter().any(|known| known.id == call && known.heard);
        let id = record.remote.as_ref().map_or(record.id(), |remote| &remote.task);
        match (record.is_over(), record.begun && is_heard) {
            (true, _) => Stands::Over,
            (false, true) => Stands::Begun(id.to_owned()),
            (false, false) => Stands::New,
        }
    }

    /// The agent that has a request is there, though it says nothing.
    pub(crate) fn touch(&self, call: &str, now_ms: u64) {
        let mut table = self.table();
        let Table { tasks, calls, .. } = &mut *table;
        if let Some(task) = calls.get(call).and_then(|key| tasks.get_mut(key)) {
            task.word_ms = now_ms;
        }
    }

    /// Waits for the answer to a request that no task remembers.
    pub(crate) fn ask(&self) -> (String, oneshot::Receiver<Said>) {
        let (answer, answered) = oneshot::channel();
        let call = Uuid::new_v4().to_string();
        let mut table = self.table();
        table.asks.retain(|_, answer| !answer.is_closed());
        table.asks.insert(call.clone(), answer);
        (call, answered)
    }

    /// Takes a word of an agent; `reply`: its number in the reply queue. Gives the key of the task that it is about.
    pub(crate) fn hear(&self, word: Word, reply: u64, now_ms: u64) -> (Option<String>, Heard) {
        let mut table = self.table();
        if let Some(answer) = table.asks.remove(&word.call) {
            // who asked may be gone
            let _ = answer.send(word.said);
            return (None, Heard::Taken(false));
        }
        let Some(key) = table.calls.get(&word.call).cloned() else { return (None, Heard::Late) };
        let Table { tasks, ids, usage, .. } = &mut *table;
        let Some(task) = tasks.get_mut(&key) else { return (None, Heard::Late) };
        if reply <= task.heard {
            return (Some(key), Heard::Taken(false));
        }
        task.heard = reply;
        // an agent's first word may name the task
        let unnamed = (!task.record.begun).then(|| task.record.id().to_owned());
        let heard = task.hear(word, |id| ids.contains_key(id), now_ms);
        if let Some(old) = unnamed.filter(|old| task.record.id() != old) {
            ids.remove(&old);
            ids.insert(task.record.id().to_owned(), key.clone());
        }
        usage.update(task);
        if heard == Heard::Gone {
            table.forget(&key);
        } else if table.limit_output(&self.settings, &key, now_ms) {
            return (Some(key), Heard::Taken(true));
        }
        (Some(key), heard)
    }

    /// What is to be written under a key, as its next version; None: nothing is left.
    pub(crate) fn keep(&self, key: &str) -> Option<Kept> {
        let table = &mut *self.table();
        if let Some(task) = table.tasks.get_mut(key) {
            task.settle();
            task.record_bytes = task.record.heap_bytes();
            table.usage.update(task);
            task.record.version += 1;
            return Some(Kept { version: task.record.version, json: serde_json::to_vec(&task.record).ok()? });
        }
        let agent = table.agents.get(key.strip_prefix("agent:")?)?;
        Some(Kept { version: agent.version, json: serde_json::to_vec(agent).ok()? })
    }

    /// Takes what was kept, unless there is something newer.
    pub(crate) fn load(&self, key: &str, json: &[u8], now_ms: u64) -> Result<(), serde_json::Error> {
        let mut table = self.table();
        if key.starts_with("agent:") {
            let agent: Agent = serde_json::from_slice(json)?;
            if table.agents.get(&agent.name).is_none_or(|known| known.version < agent.version) {
                table.agents.insert(agent.name.clone(), agent);
            }
            return Ok(());
        }
        let record: Record = serde_json::from_slice(json)?;
        if table.tasks.get(key).is_none_or(|known| known.record.version < record.version) {
            table.forget(key);
            table.add(record, now_ms);
        }
        Ok(())
    }

    /// Forgets a task that could not be kept.
    pub(crate) fn forget(&self, key: &str) {
        self.table().forget(key);
    }
}

impl Task {
    fn found(&self, key: &str, from: u64) -> Found {
        Found { key: key.to_owned(), record: self.whole(), follow: Follow::new(&self.ring, from) }
    }
}

impl Table {
    fn add(&mut self, record: Record, now_ms: u64) {
        let key = record.key.clone();
        self.ids.insert(record.id().to_owned(), key.clone());
        self.calls.extend(record.calls.iter().map(|call| (call.id.clone(), key.clone())));
        for sent in &record.sent {
            self.sent.insert(hash(&[&record.owner, &record.agent, &sent.message_id]), key.clone());
        }
        let mut task = Task::new(record, now_ms);
        self.usage.update(&mut task);
        self.tasks.insert(key, task);
    }

    pub(super) fn forget(&mut self, key: &str) {
        let Some(mut task) = self.tasks.remove(key) else { return };
        self.usage.release(&mut task);
        let record = task.record;
        self.ids.remove(record.id());
        for call in &record.calls {
            self.calls.remove(&call.id);
        }
        for sent in &record.sent {
            self.sent.remove(&hash(&[&record.owner, &record.agent, &sent.message_id]));
        }
    }

    /// What a message led to when it came before.
    fn again(&self, name: u64, message_id: &str, content: u64, now_ms: u64, dedup_ms: u64) -> Option<Found> {
        let key = self.sent.get(&name)?;
        let task = self.tasks.get(key)?;
        let sent = task.record.sent.iter().rev().find(|sent| sent.message_id == message_id)?;
        let is_same = sent.content == content && now_ms.saturating_sub(sent.at_ms) < dedup_ms;
        is_same.then(|| task.found(key, sent.from))
    }

    fn visible(&self, owner: &str, agent: Option<&str>, id: &str) -> Option<(&String, &Task)> {
        let (key, task) = self.tasks.get_key_value(self.ids.get(id)?)?;
        let record = &task.record;
        let is_visible = record.owner == owner
            && agent.is_none_or(|agent| agent == record.agent)
            && record.answer.is_none();
        is_visible.then_some((key, task))
    }

    /// The key of the task that a message continues.
    fn continued(
        &self,
        id: &str,
        context: Option<&str>,
        opening: &Opening<'_>,
        bytes: usize,
    ) -> Result<String, Fault> {
        let (key, task) = self.visible(opening.owner, Some(opening.agent), id).ok_or_else(Fault::no_task)?;
        if context.is_some_and(|context| context != task.record.context()) {
            return Err(Fault::field("message.contextId", "is not the context of the task"));
        }
        if task.record.is_over() {
            let state = task.record.state().old_name();
            return Err(Fault::new(Wrong::Unsupported, format!("The task is in the terminal state {state}")));
        }
        let size = task.record_bytes + bytes;
        if size > CONVERSATION_BYTES_MAX {
            let text = format!("The task would grow to {size} bytes; the limit is {CONVERSATION_BYTES_MAX}");
            return Err(Fault::new(Wrong::Limit, text));
        }
        Ok(key.clone())
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
